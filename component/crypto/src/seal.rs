//! Frames and stored parts, encrypted and authenticated by XChaCha20-Poly1305.
//!
//! | bytes | |
//! |---|---|
//! | 1 | `MARK`, where an unsealed frame has its version |
//! | 1 | the [`Place`] that it is for |
//! | 4 | the id of the key |
//! | 24 | the nonce |
//! | n + 16 | the ciphertext and its tag |
//!
//! The first six bytes and the address are the associated data. Nonces are random: a counter would repeat in a cloned or restored
//! instance, and 192 bits do not collide.

use std::borrow::Cow;

use chacha20poly1305::aead::{Aead, AeadInPlace, KeyInit, Payload};
use chacha20poly1305::{XChaCha20Poly1305, XNonce};
use sha2::{Digest, Sha256};

use crate::{SECRET_BYTES_MIN, listed};

const MARK: u8 = 0xe5;
const HEAD_BYTES: usize = 6;
/// How much randomness sealing takes.
pub const NONCE_BYTES: usize = 24;
/// What sealing adds.
pub const OVERHEAD_BYTES: usize = HEAD_BYTES + NONCE_BYTES + 16;

/// Where sealed bytes belong. The numbers are stored: never change one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// The inboxes of all replicas, and the log.
    Everyone = 0,
    /// The inbox of one replica.
    Inbox = 1,
    /// The queue `anyone`.
    Anyone = 2,
    /// The queue `combiner`.
    Combiner = 3,
    /// The log alone.
    Log = 4,
    /// A folder or a key-value store.
    Storage = 5,
}

/// The keys of the setting `cluster-keys`; at least one. The first seals, and all open. `None` stands for what is not sealed.
#[derive(Clone)]
pub struct ClusterKeys(Vec<Option<([u8; 4], XChaCha20Poly1305)>>);

/// What was sealed.
#[derive(Debug, PartialEq, Eq)]
pub struct Opened<'b> {
    /// The plaintext.
    pub bytes: Cow<'b, [u8]>,
    /// Whether another key than the first had sealed it.
    pub is_outdated: bool,
}

/// Why bytes cannot be opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unopened {
    /// They are not sealed, and `none` is not among the keys.
    Unsealed,
    /// They name a key that is not here, and this place.
    OtherKey(Place),
    /// They were changed, or are for another place or address.
    Forged,
}

impl Default for ClusterKeys {
    /// Without the setting nothing is sealed.
    fn default() -> Self {
        Self(vec![None])
    }
}

impl ClusterKeys {
    /// Reads the setting. An error continues a sentence that begins with the setting's name.
    pub fn parse(setting: &str) -> Result<Self, String> {
        let key = |(number, secret): (usize, &str)| match secret {
            "none" => Ok(None),
            _ if secret.len() < SECRET_BYTES_MIN => Err(format!("is invalid: key {number} has fewer than 32 bytes")),
            _ => {
                let derived = |purpose: &str| Sha256::new().chain_update(purpose).chain_update(secret).finalize();
                let id = derived("dayfly key id\0");
                Ok(Some(([id[0], id[1], id[2], id[3]], XChaCha20Poly1305::new(&derived("dayfly cluster key\0")))))
            }
        };
        let keys: Vec<_> = listed(setting).map(key).collect::<Result<_, _>>()?;
        if keys.is_empty() { Err("has no key".to_owned()) } else { Ok(Self(keys)) }
    }

    /// Seals bytes for a place, and for the cluster and the replica of `address`. `nonce` gives fresh randomness.
    pub fn seal(
        &self,
        plain: Vec<u8>,
        place: Place,
        address: [&str; 2],
        nonce: impl FnOnce() -> [u8; NONCE_BYTES],
    ) -> Vec<u8> {
        let Some((id, cipher)) = &self.0[0] else { return plain };
        let (nonce, mut sealed) = (nonce(), Vec::with_capacity(plain.len() + OVERHEAD_BYTES));
        [&[MARK, place as u8][..], id, &nonce, &plain].into_iter().for_each(|part| sealed.extend_from_slice(part));
        let associated = associated(&sealed[..HEAD_BYTES], place, address);
        let tag = cipher.encrypt_in_place_detached(&nonce.into(), &associated, &mut sealed[HEAD_BYTES + NONCE_BYTES..]);
        sealed.extend_from_slice(&tag.expect("only more than 256 GiB are refused"));
        sealed
    }

    /// Opens bytes that were sealed for one of these places, and for this cluster and replica.
    pub fn open<'b>(&self, bytes: &'b [u8], places: &[Place], address: [&str; 2]) -> Result<Opened<'b>, Unopened> {
        if bytes.len() < OVERHEAD_BYTES || bytes[0] != MARK {
            let index = self.0.iter().position(Option::is_none).ok_or(Unopened::Unsealed)?;
            return Ok(Opened { bytes: bytes.into(), is_outdated: index > 0 });
        }
        let (head, rest) = bytes.split_at(HEAD_BYTES);
        let (nonce, msg) = rest.split_at(NONCE_BYTES);
        let place = *places.iter().find(|place| **place as u8 == head[1]).ok_or(Unopened::Forged)?;
        let mut keys = self.0.iter().enumerate().filter_map(|(index, key)| Some((index, key.as_ref()?)));
        let (index, (_, cipher)) = keys.find(|(_, (id, _))| *id == head[2..]).ok_or(Unopened::OtherKey(place))?;
        let plain = cipher.decrypt(XNonce::from_slice(nonce), Payload { msg, aad: &associated(head, place, address) });
        Ok(Opened { bytes: plain.map_err(|_| Unopened::Forged)?.into(), is_outdated: index > 0 })
    }
}

fn associated(head: &[u8], place: Place, [cluster, replica]: [&str; 2]) -> Vec<u8> {
    match place {
        // A folder may be restored into a cluster of another name.
        Place::Storage => head.to_vec(),
        Place::Inbox => [head, cluster.as_bytes(), b"/", replica.as_bytes()].concat(),
        Place::Everyone | Place::Anyone | Place::Combiner | Place::Log => [head, cluster.as_bytes()].concat(),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const KEY: &str = "0123456789abcdef0123456789abcdef";

    /// Made by libsodium, after the table above. Stored data depends on it.
    #[test]
    fn the_format_is_as_described() {
        let sealed = ClusterKeys::parse(KEY).unwrap().seal(b"dayfly".to_vec(), Place::Inbox, ["c", "r"], || [9; 24]);
        let hex: String = hex::encode(&sealed);
        assert_eq!(
            hex,
            "e501f31906f2090909090909090909090909090909090909090909090909332950deef932e7e813714b7e748cd2b1b999e30f0d9"
        );
    }

    proptest! {
        #[test]
        fn only_what_is_unchanged_and_in_its_place_opens(plain: Vec<u8>, nonce: [u8; 24], at: prop::sample::Index, bit in 0..8) {
            let keys = ClusterKeys::parse(KEY).unwrap();
            let places = [Place::Inbox, Place::Everyone, Place::Combiner, Place::Storage];
            let mut sealed = keys.seal(plain.clone(), Place::Inbox, ["c", "r"], || nonce);
            prop_assert_eq!(sealed.len(), plain.len() + 46);
            prop_assert_eq!(keys.open(&sealed, &places, ["c", "r"]).unwrap().bytes, plain);
            for (places, address) in [(&places[1..], ["c", "r"]), (&places, ["d", "r"]), (&places, ["c", "s"])] {
                prop_assert_eq!(keys.open(&sealed, places, address), Err(Unopened::Forged));
            }
            let at = at.index(sealed.len());
            prop_assert!(keys.open(&sealed[..at], &places, ["c", "r"]).is_err());
            sealed[at] ^= 1_u8 << bit;
            prop_assert!(keys.open(&sealed, &places, ["c", "r"]).is_err());
        }
    }
}
