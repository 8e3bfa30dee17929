//! Fuzzes the header parser of the host runtime. Parsed headers must survive a round trip.

#![no_main]

// The module is included by path, because the runtime does not export the formatter.
#[path = "../../../../crates/runtime/src/header_block.rs"]
mod header_block;

use header_block::{format_headers, parse_headers};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|block: &str| {
    if let Some(headers) = parse_headers(block) {
        assert_eq!(parse_headers(&format_headers(&headers)), Some(headers));
    }
});
