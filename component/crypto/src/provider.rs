//! Verifies the tokens of an identity provider, and derives their grants.

use crate::jwt::{UnverifiedJwt, excerpt};
use crate::rule::GrantRule;
use crate::{AccessClaims, JsonWebKeySet};

/// Google issues tokens under both spellings.
const GOOGLE_ISSUERS: [&str; 2] = ["https://accounts.google.com", "accounts.google.com"];
/// Keycloak's own services, which it lists in `aud` whichever application requested the token.
const KEYCLOAK_AUDIENCES: [&str; 3] = ["account", "broker", "realm-management"];

/// The trusted identity provider. It rejects every token until its keys are set.
pub struct IdentityProvider {
    issuer: String,
    audiences: Vec<String>,
    rules: Vec<GrantRule>,
    claim: Option<String>,
    keys: JsonWebKeySet,
}

/// The reason why a provider's token was rejected.
#[derive(Debug, PartialEq, Eq)]
pub enum ProviderTokenError {
    /// The claims are unacceptable, whichever key signed them.
    Claims(String),
    /// No current key verifies the signature. A newer key set might.
    Signature(String),
}

impl IdentityProvider {
    /// Creates a provider from the settings `token-issuer`, `token-audience`, `token-rules` and
    /// `token-claim`. An error names the invalid setting.
    pub fn new(issuer: &str, audiences: &[String], rules: &[String], claim: Option<&str>) -> Result<Self, String> {
        if issuer.is_empty() || audiences.is_empty() {
            return Err("token-issuer and token-audience must not be empty".to_owned());
        }
        let parse = |rule: &String| {
            GrantRule::parse(rule).map_err(|reason| format!("token-rules is invalid: the rule {rule:?} {reason}"))
        };
        Ok(Self {
            issuer: issuer.to_owned(),
            audiences: audiences.to_vec(),
            rules: rules.iter().map(parse).collect::<Result<_, _>>()?,
            claim: claim.map(str::to_owned),
            keys: JsonWebKeySet::default(),
        })
    }

    /// Replaces the keys, and returns whether they changed.
    pub fn set_keys(&mut self, keys: JsonWebKeySet) -> bool {
        std::mem::replace(&mut self.keys, keys) != self.keys
    }

    /// Returns the name of the claim that contains grants, if one is configured.
    pub fn grants_claim(&self) -> Option<&str> {
        self.claim.as_deref()
    }

    /// Verifies a token's issuer, audience and signature. The returned claims include the grants of
    /// the rules, and have no `aud`. The caller must check `exp` and `nbf`.
    pub fn verify(&self, token: &UnverifiedJwt<'_>) -> Result<AccessClaims, ProviderTokenError> {
        // Check the claims first, so that another issuer's token is reported as such, and does not
        // make the host fetch the keys again.
        let claims = self.claims(token).map_err(ProviderTokenError::Claims)?;
        self.keys.verify(token).map_err(ProviderTokenError::Signature)?;
        Ok(claims)
    }

    fn claims(&self, token: &UnverifiedJwt<'_>) -> Result<AccessClaims, String> {
        let issuer: String = token.claim("iss")?.ok_or("the token has no iss claim")?;
        if issuer != self.issuer && ![&*issuer, &self.issuer].iter().all(|it| GOOGLE_ISSUERS.contains(it)) {
            return Err(format!("its iss claim is {:?}, but token-issuer is {:?}", excerpt(&issuer), self.issuer));
        }
        let mut claims = token.access_claims(self.grants_claim())?;
        self.check_audience(token, claims.aud.take())?;
        let subject = token.claim::<String>("sub")?.filter(|subject| !subject.is_empty());
        let subject = subject.ok_or("its sub claim is missing or empty")?;
        claims.grants.extend(self.rules.iter().map(|rule| rule.grant(&subject)));
        Ok(claims)
    }

    /// Checks whom the token was issued for. The application that requested it counts only if `aud`
    /// names no other API, which could otherwise replay the token here.
    fn check_audience(&self, token: &UnverifiedJwt<'_>, audiences: Option<Vec<String>>) -> Result<(), String> {
        let is_accepted = |values: &[String]| values.iter().any(|it| self.audiences.contains(it));
        let is_keycloak =
            |values: &[String]| !values.is_empty() && values.iter().all(|it| KEYCLOAK_AUDIENCES.contains(&&**it));
        let client = |name| token.claim::<String>(name).map(|value| value.map(|it| (name, vec![it])));
        let (name, values) = match audiences {
            Some(values) if is_keycloak(&values) && !is_accepted(&values) => client("azp")?.unwrap_or(("aud", values)),
            Some(values) => ("aud", values),
            // Amazon Cognito's access tokens have `client_id`, and Clerk's have `azp`.
            None if let Some(found) = client("client_id")? => found,
            None => client("azp")?.ok_or("the token has no aud, client_id or azp claim")?,
        };
        match is_accepted(&values) {
            true => Ok(()),
            false => Err(format!("its {name} claim {:?} does not match token-audience", excerpt(&values.join(", ")))),
        }
    }
}

#[cfg(test)]
mod tests {
    use base64::Engine;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD;
    use proptest::prelude::*;
    use serde_json::{Value, json};

    use super::*;

    /// PyJWT generated the keys and tokens. They have no `kid`.
    const JWKS: &str = include_str!("../../../tests/fixtures/provider/jwks.json");
    const TOKENS: [&str; 2] = [
        include_str!("../../../tests/fixtures/provider/rs256.jwt"),
        include_str!("../../../tests/fixtures/provider/es256.jwt"),
    ];

    fn verify(jwks: &str, token: &str) -> Option<AccessClaims> {
        let mut provider = IdentityProvider::new("issuer", &["app".into()], &["users/{sub}/".into()], None).unwrap();
        provider.set_keys(JsonWebKeySet::parse(jwks).ok()?);
        provider.verify(&UnverifiedJwt::parse(token).ok()?).ok()
    }

    fn replace_byte(text: &str, at: prop::sample::Index, other: &str) -> String {
        let at = at.index(text.len());
        [&text[..at], other, &text[at + 1..]].concat()
    }

    #[test]
    fn keys_for_other_purposes_verify_nothing() {
        let token = TOKENS[1].trim();
        assert_eq!(verify(JWKS, token).unwrap().grants[0].prefix, "users/bert/");
        for member in [r#""use":"enc""#, r#""key_ops":["deriveKey"]"#, r#""alg":"ECDH-ES""#] {
            assert_eq!(verify(&JWKS.replace("\"crv\"", &format!("{member},\"crv\"")), token), None);
        }
    }

    /// Returns whether the claims are accepted, in a token with headers that Dayfly does not use.
    fn accepts(issuer: &str, mut claims: Value) -> bool {
        (claims["sub"], claims["exp"]) = ("ann".into(), 1.into());
        let header = json!({"alg": "RS256", "cty": "JWT", "x5t": "?", "x5t#S256": 5, "jku": [], "typ": 1});
        let [header, claims] = [header, claims].map(|it| URL_SAFE_NO_PAD.encode(it.to_string()));
        let provider = IdentityProvider::new(issuer, &["app".into()], &[], None).unwrap();
        provider.claims(&UnverifiedJwt::parse(&format!("{header}.{claims}.AAAA")).unwrap()).is_ok()
    }

    #[test]
    fn requesting_application_counts_only_without_another_audience() {
        for (mut claims, expected) in [
            (json!({"azp": "app"}), true),
            (json!({"aud": "account", "azp": "app"}), true),
            (json!({"aud": "app", "azp": "other"}), true),
            (json!({}), false),
            (json!({"azp": "other"}), false),
            (json!({"aud": "account"}), false),
            (json!({"aud": "account", "azp": "other"}), false),
            (json!({"aud": ["account", "billing"], "azp": "app"}), false),
            (json!({"aud": [], "azp": "app"}), false),
            (json!({"client_id": "other", "azp": "app"}), false),
        ] {
            claims["iss"] = "issuer".into();
            assert_eq!(accepts("issuer", claims.clone()), expected, "{claims}");
        }
    }

    #[test]
    fn only_google_has_two_issuer_spellings() {
        let [long, short] = GOOGLE_ISSUERS;
        let pairs = [(long, short), (short, long), ("https://id.example", "id.example"), ("issuer", short)];
        assert_eq!(pairs.map(|(own, iss)| accepts(own, json!({"iss": iss, "aud": "app"}))), [true, true, false, false]);
    }

    #[test]
    fn only_nbf_has_leeway() {
        let claims = AccessClaims { nbf: Some(100), exp: 200, ..AccessClaims::default() };
        assert_eq!([39, 40, 199, 200].map(|now_s| claims.check_times(now_s).is_ok()), [false, true, true, false]);
    }

    proptest! {
        #[test]
        fn modified_token_is_rejected(index in 0..2usize, at: prop::sample::Index, other in "[ -~]?") {
            let token = TOKENS[index].trim();
            let changed = replace_byte(token, at, &other);
            prop_assert!(verify(JWKS, token).is_some());
            prop_assert_eq!(verify(JWKS, &changed).is_some(), changed == token);
        }

        #[test]
        fn damaged_key_does_not_affect_the_other(at: prop::sample::Index, other in "\\PC?") {
            let changed = replace_byte(JWKS, at, &other);
            let is_any_valid = TOKENS.iter().any(|token| verify(&changed, token.trim()).is_some());
            prop_assert_eq!(is_any_valid, JsonWebKeySet::parse(&changed).is_ok());
        }
    }
}
