//! All cryptography of Dayfly: access tokens, and the sealing of frames and stored state. `docs/guides/security.md` describes both.
//!
//! The component verifies and seals with it, and the program makes tokens. It reads no clock and no randomness. No error repeats a key
//! or a token.

mod claims;
mod seal;
mod token;

pub use claims::{Claims, Grant, Right};
pub use seal::{ClusterKeys, NONCE_BYTES, OVERHEAD_BYTES, Opened, Place, Unopened};
pub use token::{TokenKeys, fingerprint, new_ed25519_keys, new_secret, read_unverified};

/// The shortest secret. RFC 7518, section 3.2, asks for 256 bits.
const SECRET_BYTES_MIN: usize = 32;

/// The keys of a setting, numbered from 1. Files of secrets come with line ends and byte-order marks.
fn listed(setting: &str) -> impl Iterator<Item = (usize, &str)> {
    (1..).zip(
        setting.trim_start_matches('\u{feff}').split([',', '\n', '\r']).map(str::trim).filter(|key| !key.is_empty()),
    )
}
