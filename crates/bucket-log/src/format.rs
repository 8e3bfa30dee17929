//! The envelope of the head, the segments and the snapshots: a line with the format's version, the
//! content, and the SHA-256 hash of both.

use bincode::config::standard;
use bincode::error::DecodeError;
use bincode::{Decode, Encode};
use sha2::{Digest, Sha256};

pub(crate) const NAME: &[u8] = b"dayfly-log-";
const VERSION: &[u8] = b"1\n";
const HASH_BYTES: usize = 32;
/// Bounds the memory that a length in an object can claim. It exceeds the largest store.
const DECODED_MAX: usize = 2_000 << 20;
/// A list of this size is freed while its items are copied out.
const LARGE_BYTES: usize = 1 << 20;

pub(crate) const CORRUPT: &str = "is corrupt";

pub(crate) fn encode(content: impl Encode) -> Vec<u8> {
    let mut object = bincode::encode_to_vec(content, standard()).expect("encoding to memory cannot fail");
    object.reserve_exact(NAME.len() + VERSION.len() + HASH_BYTES);
    object.splice(..0, [NAME, VERSION].concat());
    object.extend(Sha256::digest(&object));
    object
}

/// An error continues a sentence that begins with the object's name.
pub(crate) fn decode<T: Decode<()>>(object: &[u8]) -> Result<T, &'static str> {
    let content = content(object)?;
    whole(content, bincode::decode_from_slice(content, standard().with_limit::<DECODED_MAX>()))
}

/// Decodes a segment or a snapshot, with little more memory than the object has.
pub(crate) fn decode_list(mut object: Vec<u8>) -> Result<Vec<Vec<u8>>, &'static str> {
    let content = content(&object)?;
    let decoded = bincode::borrow_decode_from_slice(content, standard().with_limit::<DECODED_MAX>());
    let items: Vec<&[u8]> = whole(content, decoded)?;
    let spans = Vec::from_iter(items.iter().map(|item| (item.as_ptr().addr() - object.as_ptr().addr(), item.len())));
    let mut list = Vec::with_capacity(spans.len());
    for (start, length) in spans.into_iter().rev() {
        list.push(object[start..start + length].to_vec());
        if start >= LARGE_BYTES {
            object.truncate(start);
            object.shrink_to_fit();
        }
    }
    list.reverse();
    Ok(list)
}

fn content(object: &[u8]) -> Result<&[u8], &'static str> {
    let rest = object.strip_prefix(NAME).ok_or("was not written by Dayfly")?;
    let rest = rest.strip_prefix(VERSION).ok_or("has a newer format: upgrade this replica")?;
    let (content, hash) = rest.split_last_chunk::<HASH_BYTES>().ok_or(CORRUPT)?;
    if Sha256::digest(&object[..object.len() - HASH_BYTES])[..] == hash[..] { Ok(content) } else { Err(CORRUPT) }
}

fn whole<T>(content: &[u8], decoded: Result<(T, usize), DecodeError>) -> Result<T, &'static str> {
    match decoded {
        Ok((value, used)) if used == content.len() => Ok(value),
        Ok(_) | Err(_) => Err(CORRUPT),
    }
}

/// Continues the hash of a log with more frames.
pub(crate) fn chain<'f>(hash: u64, frames: impl IntoIterator<Item = &'f Vec<u8>>) -> u64 {
    frames.into_iter().fold(hash, |hash, frame| {
        let digest = Sha256::new().chain_update(hash.to_be_bytes()).chain_update(frame).finalize();
        u64::from_be_bytes(*digest.first_chunk().expect("the digest has 32 bytes"))
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 32, ..ProptestConfig::default() })]

        #[test]
        fn list_round_trips(sizes in prop::collection::vec(prop_oneof![0..3_usize, Just(LARGE_BYTES)], 0..5)) {
            let list = Vec::from_iter((0_u8..).zip(sizes).map(|(byte, size)| vec![byte; size]));
            prop_assert_eq!(decode_list(encode(&list)), Ok(list));
        }

        #[test]
        fn every_flipped_bit_and_truncation_is_detected(list: [[u8; 4]; 2]) {
            let object = encode(Vec::from(list.map(Vec::from)));
            for bit in 0..8 * object.len() {
                let mut flipped = object.clone();
                flipped[bit / 8] ^= 1 << (bit % 8);
                prop_assert!(decode_list(flipped).is_err() && decode_list(object[..bit / 8].to_vec()).is_err());
            }
        }

        #[test]
        fn any_content_decodes_as_it_does_in_general(content: [u8; 3]) {
            let object = encode(content.map(|byte| byte % 3));
            prop_assert_eq!(decode(&object), decode_list(object));
        }
    }
}
