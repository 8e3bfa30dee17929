//! An identity provider's public keys, as a JSON Web Key Set (JWKS, RFC 7517).

use std::ops::RangeInclusive;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use p256::ecdsa::signature::Verifier;
use p256::ecdsa::{Signature, VerifyingKey};
use rsa::{BoxedUint, Pkcs1v15Sign, PublicKey};
use serde_json::Value;
use sha2::{Digest, Sha256};

use crate::jwt::{UnverifiedJwt, excerpt};

/// Maximum number of keys in a set. A token without a `kid` is tried with each of them.
const KEYS_MAX: usize = 64;
/// The allowed sizes of an RSA modulus. RFC 7518, section 3.3, sets the minimum.
const RSA_BITS: RangeInclusive<u32> = 2_048..=4_096;
const COORDINATE_BYTES: usize = 32;

/// The keys of a JWKS, each with its id. An unusable key does not invalidate the set. It is kept
/// with the reason, which is reported if a token names that key.
#[derive(Default, PartialEq)]
pub struct JsonWebKeySet(Vec<(Option<String>, Result<JsonWebKey, &'static str>)>);

#[derive(PartialEq)]
enum JsonWebKey {
    Rs256(PublicKey),
    Es256(VerifyingKey),
}

impl JsonWebKeySet {
    /// Parses a JWKS. An empty set is valid, so that a provider can withdraw its last key.
    pub fn parse(json: &str) -> Result<Self, String> {
        let document: Value = serde_json::from_str(json.trim_start_matches('\u{feff}'))
            .map_err(|error| format!("the JWKS is not JSON: {error}"))?;
        if document.get("jwks_uri").is_some() {
            return Err("found an OpenID configuration instead of a JWKS: use the URL in its jwks_uri".to_owned());
        }
        let keys = document["keys"].as_array().ok_or("the JWKS has no \"keys\" list")?;
        if keys.len() > KEYS_MAX {
            return Err(format!("the JWKS has more than {KEYS_MAX} keys"));
        }
        Ok(Self(keys.iter().map(|key| (key["kid"].as_str().map(str::to_owned), JsonWebKey::parse(key))).collect()))
    }

    /// Returns the number of keys that can verify tokens.
    pub fn usable_keys(&self) -> usize {
        self.0.iter().filter(|(_, key)| key.is_ok()).count()
    }

    /// Verifies a token's signature with the keys that its `kid` names, or with all keys if it has
    /// none.
    pub(crate) fn verify(&self, token: &UnverifiedJwt<'_>) -> Result<(), String> {
        let id = token.key_id();
        let (mut was_tried, mut unusable) = (false, None);
        for (_, key) in self.0.iter().filter(|(own, _)| id.is_none() || own.as_deref() == id) {
            match key {
                Err(reason) => unusable = Some(*reason),
                Ok(key) if key.algorithm() != token.algorithm() => unusable = Some("is for a different alg"),
                Ok(key) if key.verifies(token) => return Ok(()),
                Ok(_) => was_tried = true,
            }
        }
        Err(match (id.map(excerpt), unusable) {
            _ if was_tried => "its signature is invalid".to_owned(),
            (Some(id), Some(reason)) => format!("its key {id:?} in token-jwks {reason}"),
            (Some(id), None) => format!("its kid {id:?} does not match any key in token-jwks"),
            (None, _) => format!("token-jwks has no usable {} key", token.algorithm()),
        })
    }
}

impl JsonWebKey {
    fn parse(jwk: &Value) -> Result<Self, &'static str> {
        const MALFORMED: &str = "is malformed";
        // Some providers omit the leading zeros of a number, and others add one for the sign.
        let digits = |name: &str| {
            let bytes = jwk[name].as_str().and_then(|text| URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')).ok());
            bytes.map(|bytes| bytes.into_iter().skip_while(|byte| *byte == 0).collect::<Vec<u8>>()).ok_or(MALFORMED)
        };
        let may_verify = jwk["key_ops"].as_array().is_none_or(|operations| operations.iter().any(|it| it == "verify"));
        if !may_verify || jwk["use"].as_str().is_some_and(|purpose| purpose != "sig") {
            return Err("is not meant for verifying signatures");
        }
        match (jwk["kty"].as_str(), jwk["alg"].as_str()) {
            (Some("RSA"), None | Some("RS256")) => {
                let number = |name| digits(name).map(|digits| BoxedUint::from_be_slice_vartime(&digits));
                let modulus = number("n")?;
                if !RSA_BITS.contains(&modulus.bit_width()) {
                    return Err("must have 2048 to 4096 bits");
                }
                PublicKey::new(modulus, number("e")?).map(Self::Rs256).map_err(|_| MALFORMED)
            }
            (Some("EC"), None | Some("ES256")) if jwk["crv"] == "P-256" => {
                let coordinate = |name| {
                    let digits = digits(name)?;
                    let zeros = COORDINATE_BYTES.checked_sub(digits.len());
                    zeros.map(|zeros| [vec![0; zeros], digits].concat()).ok_or(MALFORMED)
                };
                // The tag 4 marks an uncompressed point (SEC 1, section 2.3.3).
                let point = [vec![4], coordinate("x")?, coordinate("y")?].concat();
                VerifyingKey::from_sec1_bytes(&point).map(Self::Es256).map_err(|_| MALFORMED)
            }
            _ => Err("is not an RS256 or ES256 key"),
        }
    }

    fn algorithm(&self) -> &'static str {
        match self {
            Self::Rs256(_) => "RS256",
            Self::Es256(_) => "ES256",
        }
    }

    fn verifies(&self, token: &UnverifiedJwt<'_>) -> bool {
        let (message, signature) = (token.message, token.signature());
        match self {
            Self::Rs256(key) => key.verify(Pkcs1v15Sign::new::<Sha256>(), &Sha256::digest(message), signature).is_ok(),
            Self::Es256(key) => Signature::from_slice(signature).is_ok_and(|it| key.verify(message, &it).is_ok()),
        }
    }
}

#[cfg(test)]
mod tests {
    use p256::ecdsa::SigningKey;

    use super::*;

    #[test]
    fn coordinate_may_have_fewer_or_more_leading_zeros() {
        let key_of = |seed: u32| *SigningKey::from_slice(&Sha256::digest(seed.to_be_bytes())).unwrap().verifying_key();
        let key = (0..).map(key_of).find(|key| key.to_sec1_point(false).as_bytes()[1] == 0).unwrap();
        let point = key.to_sec1_point(false);
        let [x, y] =
            [&point.as_bytes()[2..33], &[&[0], &point.as_bytes()[33..]].concat()].map(|it| URL_SAFE_NO_PAD.encode(it));
        let parsed = JsonWebKey::parse(&serde_json::json!({"kty": "EC", "crv": "P-256", "x": x, "y": y}));
        assert!(parsed == Ok(JsonWebKey::Es256(key)));
    }
}
