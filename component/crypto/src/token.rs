//! Signs and verifies access tokens, which are JSON Web Tokens that use HS256 or EdDSA.

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use ed25519_dalek::{Signature, Signer, SigningKey, Verifier, VerifyingKey};
use hmac::{Hmac, KeyInit, Mac};
use sha2::{Digest, Sha256};

use crate::{AccessClaims, GRANTS_CLAIM, SECRET_BYTES_MIN, UnverifiedJwt, split_keys};

/// The keys from the `token-keys` setting, each with its id. There is at least one.
pub struct TokenKeys(Vec<(String, TokenKey)>);

/// A signing or verification key. The key determines the algorithm, never the token's header.
/// Otherwise an attacker could use a public key as an HS256 secret.
enum TokenKey {
    Secret(Hmac<Sha256>),
    Public(VerifyingKey),
    Private(SigningKey),
}

impl TokenKey {
    fn parse(text: &str) -> Result<(String, Self), &'static str> {
        const FORM: &str = "must be ID:hs256:SECRET, ID:ed25519:PUBLIC-KEY or ID:ed25519-private:PRIVATE-KEY";
        const NO_KEY: &str = "must end in an Ed25519 key: 32 bytes in base64url";
        let (id, rest) = text.split_once(':').filter(|(id, _)| !id.is_empty()).ok_or(FORM)?;
        let bytes = |key: &str| <[u8; 32]>::try_from(URL_SAFE_NO_PAD.decode(key.trim_end_matches('=')).ok()?).ok();
        let key = match rest.split_once(':').ok_or(FORM)? {
            ("hs256", secret) if secret.len() < SECRET_BYTES_MIN => return Err("has a secret of fewer than 32 bytes"),
            ("hs256", secret) => Self::Secret(Hmac::new_from_slice(secret.as_bytes()).map_err(|_| FORM)?),
            ("ed25519", key) => {
                let key = bytes(key).and_then(|key| VerifyingKey::from_bytes(&key).ok());
                Self::Public(key.filter(|key| !key.is_weak()).ok_or(NO_KEY)?)
            }
            ("ed25519-private", key) => Self::Private(SigningKey::from_bytes(&bytes(key).ok_or(NO_KEY)?)),
            _ => return Err(FORM),
        };
        Ok((id.to_owned(), key))
    }

    fn algorithm(&self) -> &'static str {
        match self {
            Self::Secret(_) => "HS256",
            Self::Public(_) | Self::Private(_) => "EdDSA",
        }
    }

    /// Returns `None` for a public key.
    fn sign(&self, message: &[u8]) -> Option<Vec<u8>> {
        match self {
            Self::Secret(key) => Some(key.clone().chain_update(message).finalize().into_bytes().to_vec()),
            Self::Public(_) => None,
            Self::Private(key) => Some(key.sign(message).to_bytes().to_vec()),
        }
    }

    fn verify(&self, token: &UnverifiedJwt<'_>) -> Result<(), &'static str> {
        if self.algorithm() != token.algorithm() {
            return Err("its alg does not match the algorithm of the key");
        }
        let (message, signature) = (token.message, token.signature());
        let is_signed_by =
            |key: &VerifyingKey| Signature::from_slice(signature).is_ok_and(|it| key.verify(message, &it).is_ok());
        let is_valid = match self {
            Self::Secret(key) => key.clone().chain_update(message).verify_slice(signature).is_ok(),
            Self::Public(key) => is_signed_by(key),
            Self::Private(key) => is_signed_by(&key.verifying_key()),
        };
        is_valid.then_some(()).ok_or("its signature is invalid")
    }
}

impl TokenKeys {
    /// Parses the `token-keys` setting. The caller must prefix the error text with the setting's
    /// name.
    pub fn parse(setting: &str) -> Result<Self, String> {
        let mut keys: Vec<(String, TokenKey)> = Vec::new();
        for (number, text) in split_keys(setting) {
            let (id, key) = TokenKey::parse(text).map_err(|reason| format!("is invalid: key {number} {reason}"))?;
            if keys.iter().any(|(other, _)| *other == id) {
                return Err(format!("is invalid: key {number} has the same id as an earlier key"));
            }
            keys.push((id, key));
        }
        if keys.is_empty() { Err("has no key".to_owned()) } else { Ok(Self(keys)) }
    }

    /// Creates a token with `claims`, signed by the first key.
    pub fn sign(&self, claims: &AccessClaims) -> Result<String, String> {
        let (id, key) = &self.0[0];
        let header = serde_json::json!({ "alg": key.algorithm(), "kid": id }).to_string();
        let claims = serde_json::to_string(claims).map_err(|error| error.to_string())?;
        let message = [header, claims].map(|part| URL_SAFE_NO_PAD.encode(part)).join(".");
        let signature = key
            .sign(message.as_bytes())
            .ok_or("the first key in token-keys is a public key; signing requires the private key")?;
        Ok(format!("{message}.{}", URL_SAFE_NO_PAD.encode(signature)))
    }

    /// Verifies a token's signature and returns its claims. Uses the key named by `kid`, or tries
    /// all keys if there is none. The caller must check `exp` and `nbf`.
    pub fn verify(&self, token: &str) -> Result<AccessClaims, String> {
        self.verify_decoded(&UnverifiedJwt::parse(token)?)
    }

    /// Like [`Self::verify`], for a token that is already decoded.
    pub fn verify_decoded(&self, token: &UnverifiedJwt<'_>) -> Result<AccessClaims, String> {
        if !matches!(token.algorithm(), "HS256" | "EdDSA") {
            return Err(token.algorithm_error());
        }
        let mut reason = "its kid does not match any key in token-keys";
        for (_, key) in self.0.iter().filter(|(own, _)| token.key_id().is_none_or(|id| id == own)) {
            match key.verify(token) {
                Ok(()) => return token.access_claims(Some(GRANTS_CLAIM)),
                Err(error) => reason = error,
            }
        }
        Err(reason.to_owned())
    }
}

/// Returns a token's key id and claims without verifying its signature. The result must not be
/// trusted.
pub fn read_unverified(token: &str) -> Result<(Option<String>, AccessClaims), String> {
    let token = UnverifiedJwt::parse(token)?;
    Ok((token.key_id().map(str::to_owned), token.access_claims(Some(GRANTS_CLAIM))?))
}

/// Returns the SHA-256 hash of a token, for use as a cache key. Comparing raw tokens would leak
/// their prefixes through timing.
pub fn fingerprint(token: &str) -> [u8; 32] {
    Sha256::digest(token).into()
}

/// Formats random bytes as a secret for HS256 or as a cluster key.
pub fn new_secret(random: [u8; 32]) -> String {
    hex::encode(random)
}

/// Derives an Ed25519 key pair from `random`. Returns the private and the public key in the
/// `token-keys` format.
pub fn new_ed25519_keys(id: &str, random: [u8; 32]) -> [String; 2] {
    let public = SigningKey::from_bytes(&random).verifying_key().to_bytes();
    [("ed25519-private", random), ("ed25519", public)]
        .map(|(kind, key)| format!("{id}:{kind}:{}", URL_SAFE_NO_PAD.encode(key)))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::{ClusterKeys, Right};

    const SECRET: &str = "a:hs256:0123456789abcdef0123456789abcdef";

    fn keys(setting: &str) -> TokenKeys {
        TokenKeys::parse(setting).unwrap()
    }

    fn claims() -> AccessClaims {
        AccessClaims { exp: 2_000_000_000, nbf: Some(7), ..AccessClaims::default() }
    }

    /// These tokens were generated by PyJWT. The first has no `kid`.
    #[test]
    fn tokens_of_another_library_are_verified() {
        let both = keys(&format!("\u{feff}{}\r\n{SECRET}\r\n", new_ed25519_keys("b", [7; 32])[1]));
        for token in [
            "eyJhbGciOiJIUzI1NiIsInR5cCI6IkpXVCJ9.\
             eyJleHAiOjIwMDAwMDAwMDAsImF1ZCI6Im1haW4iLCJzdWIiOiJhbm5hIiwiZGF5Zmx5IjpbeyJtYXkiOlsicmVhZCJdLCJwcmVmaXgiOiJjYXJ0LyJ9XX0.\
             UctrY-tDmIdRm-TPIg-pxwY44gyQajgHUL2ZJBp6NjY",
            "eyJhbGciOiJFZERTQSIsImtpZCI6ImIiLCJ0eXAiOiJKV1QifQ.\
             eyJleHAiOjIwMDAwMDAwMDAsImF1ZCI6Im1haW4iLCJzdWIiOiJhbm5hIiwiZGF5Zmx5IjpbeyJtYXkiOlsicmVhZCJdLCJwcmVmaXgiOiJjYXJ0LyJ9XX0.\
             Z-yIv3YbsD3Nh3OpXYjly4kn8VLfzh0-mOz8h5g8e7n1_l01SvmI8viWi5Wd6e1bwFSLFKbh7S_uzCmdv2NADQ",
        ] {
            let claims = both.verify(token).unwrap();
            assert_eq!((claims.exp, claims.aud.clone()), (2_000_000_000, Some(vec!["main".to_owned()])));
            assert!(claims.permit(Right::Read, "cart/anna", None) && !claims.permit(Right::Read, "cart", None));
        }
    }

    #[test]
    fn a_token_cannot_choose_its_algorithm() {
        let [_, public] = new_ed25519_keys("a", [7; 32]);
        let forged = keys(&public.replace("ed25519", "hs256")).sign(&claims()).unwrap();
        assert_eq!(keys(&public).verify(&forged).unwrap_err(), "its alg does not match the algorithm of the key");
        let [header, body] = [r#"{"alg":"none"}"#, r#"{"exp":2000000000}"#].map(|part| URL_SAFE_NO_PAD.encode(part));
        assert_eq!(
            keys(SECRET).verify(&format!("{header}.{body}.")).unwrap_err(),
            "its alg \"none\" is not supported: use RS256, ES256, HS256 or EdDSA"
        );
    }

    #[test]
    fn unknown_grant_member_is_rejected() {
        let parts = [r#"{"alg":"HS256"}"#, r#"{"exp":1,"dayfly":[{"may":["read"],"prefixes":["a"]}]}"#, ""];
        let token = parts.map(|part| URL_SAFE_NO_PAD.encode(part)).join(".");
        assert!(read_unverified(&token).unwrap_err().contains("prefixes"));
    }

    proptest! {
        #[test]
        fn modified_token_is_rejected(is_secret: bool, at: prop::sample::Index, other in "[ -~]?") {
            let keys = keys(&if is_secret { SECRET.to_owned() } else { new_ed25519_keys("a", [7; 32])[0].clone() });
            let token = keys.sign(&claims()).unwrap();
            let (at, mut changed) = (at.index(token.len()), token.clone());
            changed.replace_range(at..=at, &other);
            prop_assert_eq!(keys.verify(&token), Ok(claims()));
            prop_assert_eq!(keys.verify(&changed).is_ok(), changed == token);
        }

        #[test]
        fn errors_never_contain_a_key(form in "(a?:(hs256|ed25519|ed25519-private|rsa):)?", secret in "[A-Z]{8,50}") {
            let setting = format!("{form}{secret},{form}{secret}");
            let errors = TokenKeys::parse(&setting).err().into_iter().chain(ClusterKeys::parse(&setting).err());
            let errors: Vec<String> = errors.collect();
            prop_assert!(!errors.is_empty() && !errors.concat().contains(&secret[..8]));
        }
    }
}
