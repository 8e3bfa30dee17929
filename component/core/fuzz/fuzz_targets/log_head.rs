//! Fuzzes the objects of a bucket's log. The input gets a valid hash, so that its content is decoded.

#![no_main]
// The modules are included by path, so that fuzzing does not build the driver.
#![allow(dead_code)]

#[path = "../../../../crates/bucket-log/src/format.rs"]
mod format;
#[path = "../../../../crates/bucket-log/src/head.rs"]
mod head;
#[path = "../../../../crates/bucket-log/src/home.rs"]
mod home;

use head::Head;
use libfuzzer_sys::fuzz_target;
use sha2::{Digest, Sha256};

fuzz_target!(|content: &[u8]| {
    let mut object = [b"dayfly-log-1\n", content].concat();
    object.extend(Sha256::digest(&object));
    if let Ok(head) = Head::decode(&object) {
        assert!(head.keys().all(|key| !head.is_garbage(&key)));
        assert_eq!(Head::decode(&head.encode()), Ok(head));
    }
    assert_eq!(format::decode(&object), format::decode_list(object));
});
