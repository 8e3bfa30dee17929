//! Fuzzes the event parser of `dayfly conformance`. Its result must not depend on how the stream is
//! split into reads.

#![no_main]

#[path = "../../../../crates/conformance/src/stream/event.rs"]
mod event;

use std::io::BufReader;
use std::time::{Duration, Instant};

use libfuzzer_sys::fuzz_target;

fuzz_target!(|stream: &[u8]| {
    let deadline = Instant::now() + Duration::from_secs(3_600);
    let read = |capacity| event::read_event(&mut BufReader::with_capacity(capacity, stream), deadline).ok();
    assert_eq!(read(1), read(4_096));
});
