//! Dayfly's cryptography: access tokens, and the encryption (sealing) of frames and checkpoints.
//! Both are described in `docs/guides/security.md`.
//!
//! The component uses this crate to verify tokens and seal data, and the `dayfly` binary uses it to
//! issue tokens. Callers supply the time and randomness. Error messages never contain a key or a
//! token.

mod claims;
mod jwks;
mod jwt;
mod provider;
mod rule;
mod seal;
mod token;

pub use claims::{AccessClaims, AccessGrant, GRANTS_CLAIM, Right};
pub use jwks::JsonWebKeySet;
pub use jwt::UnverifiedJwt;
pub use provider::{IdentityProvider, ProviderTokenError};
pub use seal::{ClusterKeys, NONCE_BYTES, OVERHEAD_BYTES, Opened, SealDestination, UnsealError};
pub use token::{TokenKeys, fingerprint, new_ed25519_keys, new_secret, read_unverified};

/// Minimum length of a secret. RFC 7518, section 3.2, requires 256 bits.
const SECRET_BYTES_MIN: usize = 32;

/// Splits a setting into its keys, numbered from 1. Tolerates the line endings and byte order marks
/// that secret files often contain.
fn split_keys(setting: &str) -> impl Iterator<Item = (usize, &str)> {
    (1..).zip(
        setting.trim_start_matches('\u{feff}').split([',', '\n', '\r']).map(str::trim).filter(|key| !key.is_empty()),
    )
}
