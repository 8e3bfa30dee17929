//! Fuzzes the parser of tombstones. Whatever it accepts must survive encoding and parsing again.

#![no_main]

use dayfly_core::cell::DataType;
use dayfly_core::payload::{self, tombstone::Tombstone};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    if let Some(tombstone) = payload::check(DataType::Expiry, bytes).ok().and_then(|()| Tombstone::parse(bytes)) {
        assert_eq!(Tombstone::parse(&tombstone.payload()), Some(tombstone));
    }
});
