//! Encrypts and authenticates frames and checkpoint parts with XChaCha20-Poly1305.
//!
//! | bytes | content |
//! |---|---|
//! | 1 | `MARK`, in the position of an unsealed frame's version |
//! | 1 | the destination, a [`SealDestination`] |
//! | 4 | the key id |
//! | 24 | the nonce |
//! | n + 16 | the ciphertext and authentication tag |
//!
//! The associated data is the first six bytes and the destination address. Nonces are random,
//! because a counter would repeat in a cloned or restored instance. At 192 bits, collisions are
//! negligible.

use std::borrow::Cow;

use chacha20poly1305::XChaCha20Poly1305;
use chacha20poly1305::aead::{Aead, AeadInOut, KeyInit, Payload};
use sha2::{Digest, Sha256};

use crate::{SECRET_BYTES_MIN, split_keys};

const MARK: u8 = 0xe5;
const HEAD_BYTES: usize = 6;
/// Length of the random nonce that each sealing operation needs.
pub const NONCE_BYTES: usize = 24;
/// Number of bytes by which sealed data is longer than its plaintext.
pub const OVERHEAD_BYTES: usize = HEAD_BYTES + NONCE_BYTES + 16;

/// The intended destination of encrypted data. It is authenticated with the data, so that the data
/// cannot be replayed to another destination. The discriminants are persisted, so they must never
/// change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SealDestination {
    /// A broadcast to the inboxes of all replicas and to the broker log.
    Everyone = 0,
    /// The inbox of one specific replica.
    Inbox = 1,
    /// The broker's `anyone` queue, for requests that any one replica may serve.
    Anyone = 2,
    /// The broker's `combiner` queue, for deltas that one replica merges into a single broadcast.
    Combiner = 3,
    /// The broker log only.
    Log = 4,
    /// A checkpoint store, such as a directory or a key-value store.
    Storage = 5,
}

/// The keys from the `cluster-keys` setting, of which there is at least one. The first key
/// encrypts, and any key can decrypt. A `None` entry stands for unencrypted data.
#[derive(Clone)]
pub struct ClusterKeys(Vec<Option<([u8; 4], XChaCha20Poly1305)>>);

/// Successfully decrypted data.
#[derive(Debug, PartialEq, Eq)]
pub struct Opened<'b> {
    /// The plaintext.
    pub bytes: Cow<'b, [u8]>,
    /// Whether the data needs to be encrypted again, because it was not encrypted with the current
    /// key (the first in `cluster-keys`).
    pub is_outdated: bool,
}

/// The reason why data could not be decrypted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnsealError {
    /// The data is not encrypted, and the `cluster-keys` setting lacks the `none` entry that
    /// permits plaintext.
    Unsealed,
    /// The data was sealed for the given destination with a key that is not configured.
    OtherKey(SealDestination),
    /// The data was modified, or was sealed for a different destination or address.
    Forged,
}

impl Default for ClusterKeys {
    /// Returns the keys used when `cluster-keys` is not set, which leave data unencrypted.
    fn default() -> Self {
        Self(vec![None])
    }
}

impl ClusterKeys {
    /// Parses the `cluster-keys` setting. The caller must prefix the error text with the setting's
    /// name.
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
        let keys: Vec<_> = split_keys(setting).map(key).collect::<Result<_, _>>()?;
        if keys.is_empty() { Err("has no key".to_owned()) } else { Ok(Self(keys)) }
    }

    /// Encrypts `plain` with the first key, bound to `destination` and to `address` (cluster and
    /// replica name). `nonce` must return fresh random bytes.
    pub fn seal(
        &self,
        plain: Vec<u8>,
        destination: SealDestination,
        address: [&str; 2],
        nonce: impl FnOnce() -> [u8; NONCE_BYTES],
    ) -> Vec<u8> {
        let Some((id, cipher)) = &self.0[0] else { return plain };
        let (nonce, mut sealed) = (nonce(), Vec::with_capacity(plain.len() + OVERHEAD_BYTES));
        [&[MARK, destination as u8][..], id, &nonce, &plain]
            .into_iter()
            .for_each(|part| sealed.extend_from_slice(part));
        let associated = associated(&sealed[..HEAD_BYTES], destination, address);
        let tag =
            cipher.encrypt_inout_detached(&nonce.into(), &associated, (&mut sealed[HEAD_BYTES + NONCE_BYTES..]).into());
        sealed.extend_from_slice(&tag.expect("encryption fails only above 256 GiB"));
        sealed
    }

    /// Decrypts `bytes`, which must have been sealed for one of `destinations` and for `address`
    /// (cluster and replica name).
    pub fn open<'b>(
        &self,
        bytes: &'b [u8],
        destinations: &[SealDestination],
        address: [&str; 2],
    ) -> Result<Opened<'b>, UnsealError> {
        if bytes.len() < OVERHEAD_BYTES || bytes[0] != MARK {
            let index = self.0.iter().position(Option::is_none).ok_or(UnsealError::Unsealed)?;
            return Ok(Opened { bytes: bytes.into(), is_outdated: index > 0 });
        }
        let (head, rest) = bytes.split_at(HEAD_BYTES);
        let (nonce, msg) = rest.split_first_chunk::<NONCE_BYTES>().ok_or(UnsealError::Forged)?;
        let destination =
            *destinations.iter().find(|destination| **destination as u8 == head[1]).ok_or(UnsealError::Forged)?;
        let mut keys = self.0.iter().enumerate().filter_map(|(index, key)| Some((index, key.as_ref()?)));
        let (index, (_, cipher)) =
            keys.find(|(_, (id, _))| *id == head[2..]).ok_or(UnsealError::OtherKey(destination))?;
        let plain = cipher.decrypt(nonce.into(), Payload { msg, aad: &associated(head, destination, address) });
        Ok(Opened { bytes: plain.map_err(|_| UnsealError::Forged)?.into(), is_outdated: index > 0 })
    }
}

fn associated(head: &[u8], destination: SealDestination, [cluster, replica]: [&str; 2]) -> Vec<u8> {
    match destination {
        // Checkpoints are not bound to the cluster name, so that they can be restored into another
        // cluster.
        SealDestination::Storage => head.to_vec(),
        SealDestination::Inbox => [head, cluster.as_bytes(), b"/", replica.as_bytes()].concat(),
        SealDestination::Everyone | SealDestination::Anyone | SealDestination::Combiner | SealDestination::Log => {
            [head, cluster.as_bytes()].concat()
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    const KEY: &str = "0123456789abcdef0123456789abcdef";

    /// The expected bytes were produced by libsodium from the layout in the module docs. Existing
    /// checkpoints depend on this format.
    #[test]
    fn the_format_is_as_described() {
        let sealed =
            ClusterKeys::parse(KEY).unwrap().seal(b"dayfly".to_vec(), SealDestination::Inbox, ["c", "r"], || [9; 24]);
        let hex: String = hex::encode(&sealed);
        assert_eq!(
            hex,
            "e501f31906f2090909090909090909090909090909090909090909090909332950deef932e7e813714b7e748cd2b1b999e30f0d9"
        );
    }

    proptest! {
        #[test]
        fn modified_or_misaddressed_data_is_rejected(plain: Vec<u8>, nonce: [u8; 24], at: prop::sample::Index, bit in 0..8) {
            let keys = ClusterKeys::parse(KEY).unwrap();
            let destinations =
                [SealDestination::Inbox, SealDestination::Everyone, SealDestination::Combiner, SealDestination::Storage];
            let mut sealed = keys.seal(plain.clone(), SealDestination::Inbox, ["c", "r"], || nonce);
            prop_assert_eq!(sealed.len(), plain.len() + 46);
            prop_assert_eq!(keys.open(&sealed, &destinations, ["c", "r"]).unwrap().bytes, plain);
            let wrong = [(&destinations[1..], ["c", "r"]), (&destinations, ["d", "r"]), (&destinations, ["c", "s"])];
            for (destinations, address) in wrong {
                prop_assert_eq!(keys.open(&sealed, destinations, address), Err(UnsealError::Forged));
            }
            let at = at.index(sealed.len());
            prop_assert!(keys.open(&sealed[..at], &destinations, ["c", "r"]).is_err());
            sealed[at] ^= 1_u8 << bit;
            prop_assert!(keys.open(&sealed, &destinations, ["c", "r"]).is_err());
        }
    }
}
