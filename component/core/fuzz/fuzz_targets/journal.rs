//! Fuzzes the journals of a data directory, alone and after a valid record.

#![no_main]

use dayfly_common::storage::{BundlePart, journal};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    if let Some(parts) = journal::decode(bytes, Some(bytes.len())) {
        assert_eq!(journal::decode(bytes, None), Some(parts));
    }
    let first = BundlePart { key: "01-delta".to_owned(), chunk: bytes.to_vec() };
    let file = [&journal::encode(vec![first.clone()]), bytes].concat();
    assert!(journal::decode(&file, None).is_none_or(|parts| parts[0] == first));
});
