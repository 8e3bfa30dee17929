//! A `memcmp` that compares eight bytes at a time.
//!
//! The compiler's built-in `memcmp` for WebAssembly compares byte by byte. Keys often share long
//! prefixes and every index lookup compares many of them, so bootstrapping would spend a third of
//! its time there.

use std::ffi::c_void;

/// Overrides the compiler's weak `memcmp` symbol, which is called for all slice and string
/// comparisons.
///
/// # Safety
/// Both pointers must be valid for reading `length` bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn memcmp(one: *const c_void, other: *const c_void, length: usize) -> i32 {
    // SAFETY: the caller guarantees that both ranges are readable. Pointers from empty slices are
    // also non-null.
    let (one, other) =
        unsafe { (std::slice::from_raw_parts(one.cast(), length), std::slice::from_raw_parts(other.cast(), length)) };
    dayfly_core::compare_bytes(one, other) as i32
}
