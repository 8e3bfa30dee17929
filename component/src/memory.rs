//! A `memcmp` that compares eight bytes at a time.
//!
//! The compiler's built-in `memcmp` for WebAssembly compares byte by byte. Keys often share long
//! prefixes and every index lookup compares many of them, so bootstrapping would spend a third of
//! its time there.

use std::cmp::Ordering;

/// Overrides the compiler's weak `memcmp` symbol, which is called for all slice and string
/// comparisons.
///
/// # Safety
/// Both pointers must be valid for reading `length` bytes.
#[cfg(target_family = "wasm")]
#[unsafe(no_mangle)]
unsafe extern "C" fn memcmp(one: *const u8, other: *const u8, length: usize) -> i32 {
    // SAFETY: the caller guarantees that both ranges are readable. Pointers from empty slices are
    // also non-null.
    let (one, other) = unsafe { (std::slice::from_raw_parts(one, length), std::slice::from_raw_parts(other, length)) };
    compare(one, other) as i32
}

/// Compares two slices of equal length lexicographically. Must not use slice comparison itself,
/// which would recurse into `memcmp`.
#[cfg_attr(not(target_family = "wasm"), allow(dead_code, reason = "other targets have a quick one"))]
#[inline]
fn compare(one: &[u8], other: &[u8]) -> Ordering {
    let (ones, rest) = one.as_chunks::<8>();
    let (others, other_rest) = other.as_chunks::<8>();
    for (one, other) in ones.iter().zip(others) {
        let (one, other) = (u64::from_le_bytes(*one), u64::from_le_bytes(*other));
        if one != other {
            // Comparing whole words would need them in big-endian order, but WebAssembly has no
            // byte-swap instruction. Mask out all but the first differing byte, and compare that.
            let mask = 0xff << ((one ^ other).trailing_zeros() & !7);
            return (one & mask).cmp(&(other & mask));
        }
    }
    for (one, other) in rest.iter().zip(other_rest) {
        if one != other {
            return one.cmp(other);
        }
    }
    Ordering::Equal
}

#[cfg(test)]
mod tests {
    use super::compare;

    #[test]
    fn slices_are_ordered_as_the_standard_library_does() {
        let texts: [&[u8]; 8] =
            [b"", b"a", b"b", b"package/", b"package0", b"package/liba", b"package/libb", b"package/\xff\0\0\0"];
        for one in texts {
            for other in texts {
                let length = one.len().min(other.len());
                assert_eq!(compare(&one[..length], &other[..length]), one[..length].cmp(&other[..length]));
            }
        }
    }

    #[test]
    fn each_byte_counts() {
        for length in 0..40 {
            let zeros = vec![0_u8; length];
            assert!(compare(&zeros, &zeros).is_eq());
            for at in 0..length {
                let mut one = zeros.clone();
                one[at] = 200;
                assert!(compare(&one, &zeros).is_gt() && compare(&zeros, &one).is_lt(), "byte {at} of {length}");
            }
        }
    }
}
