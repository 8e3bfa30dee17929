//! Compares byte strings without a call to `memcmp`, which in WebAssembly costs more than comparing
//! a typical key.

use std::cmp::Ordering;

/// Compares two byte strings lexicographically, eight bytes at a time. The component implements
/// `memcmp` with it, so it must not compare slices itself.
#[inline]
pub fn compare(one: &[u8], other: &[u8]) -> Ordering {
    let length = one.len().min(other.len());
    let ((ones, rest), (others, other_rest)) = (one[..length].as_chunks(), other[..length].as_chunks());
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
    one.len().cmp(&other.len())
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
                assert_eq!(compare(one, other), one.cmp(other));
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
