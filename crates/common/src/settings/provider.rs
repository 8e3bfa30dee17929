//! The settings of an identity provider.

use std::net::IpAddr;
use std::path::PathBuf;

use http::Uri;

use super::table::{JWKS_REFRESH_SECONDS, TOKEN_AUDIENCE, TOKEN_CLAIM, TOKEN_ISSUER, TOKEN_JWKS, TOKEN_RULES};
use super::{SettingError, SettingValues};

/// The identity provider whose tokens a host accepts. The component parses the rules.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the settings table documents them")]
pub struct ProviderSettings {
    pub jwks: JwksSource,
    pub issuer: String,
    pub audiences: Vec<String>,
    pub rules: Vec<String>,
    pub claim: Option<String>,
    pub refresh_ms: u64,
}

/// The location of a provider's JSON Web Key Set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum JwksSource {
    /// An HTTPS URL, or an HTTP URL on loopback.
    Url(Uri),
    /// A local file.
    File(PathBuf),
    /// The JSON text itself.
    Inline(String),
}

impl ProviderSettings {
    /// Returns the provider's settings, or `None` if none of them is set. An incomplete set is an
    /// error, since ignoring it could leave the database without authentication.
    pub fn new(values: &SettingValues) -> Result<Option<Self>, SettingError> {
        let Some(jwks) = values.text_given(&TOKEN_JWKS) else {
            let dependent = [&TOKEN_ISSUER, &TOKEN_AUDIENCE, &TOKEN_RULES, &TOKEN_CLAIM];
            return match dependent.into_iter().find(|setting| values.is_given(setting)) {
                Some(setting) => Err(values.reject(setting, &format!("requires {}", values.name(&TOKEN_JWKS)))),
                None => Ok(None),
            };
        };
        let text = |setting| values.text_given(setting).filter(|text| !text.is_empty()).map(str::to_owned);
        let list = |setting| values.list_given(setting).unwrap_or_default().to_vec();
        let requires = |names: String| values.reject(&TOKEN_JWKS, &format!("requires {names}"));
        let settings = Self {
            jwks: JwksSource::parse(jwks).map_err(|reason| values.reject(&TOKEN_JWKS, reason))?,
            issuer: text(&TOKEN_ISSUER).ok_or_else(|| requires(values.name(&TOKEN_ISSUER)))?,
            audiences: list(&TOKEN_AUDIENCE),
            rules: list(&TOKEN_RULES),
            claim: text(&TOKEN_CLAIM),
            refresh_ms: 1_000 * values.number(&JWKS_REFRESH_SECONDS),
        };
        if settings.audiences.is_empty() {
            return Err(requires(values.name(&TOKEN_AUDIENCE)));
        }
        if settings.rules.is_empty() && settings.claim.is_none() {
            return Err(requires(format!("{} or {}", values.name(&TOKEN_RULES), values.name(&TOKEN_CLAIM))));
        }
        Ok(Some(settings))
    }
}

impl JwksSource {
    fn parse(text: &str) -> Result<Self, &'static str> {
        let text = text.trim_start_matches('\u{feff}').trim();
        if text.starts_with('{') {
            return Ok(Self::Inline(text.to_owned()));
        }
        if !text.contains("://") {
            return Ok(Self::File(text.into()));
        }
        let uri: Uri = text.parse().map_err(|_| "is not a valid URL")?;
        if uri.authority().is_some_and(|authority| authority.as_str().contains('@')) {
            return Err("must not contain a user name or password");
        }
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let is_loopback = host == "localhost" || host.parse().is_ok_and(|address: IpAddr| address.is_loopback());
        match uri.scheme_str() {
            Some("https") => Ok(Self::Url(uri)),
            Some("http") if is_loopback => Ok(Self::Url(uri)),
            _ => Err("must use https://, or http:// with a loopback address"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::{NATIVE, SettingOrigin};

    #[test]
    fn plain_http_is_accepted_only_on_loopback() {
        for url in ["https://id.example/k", "http://localhost:1/k", "http://127.0.0.1/k", "http://[::1]:1/k"] {
            assert!(matches!(JwksSource::parse(url), Ok(JwksSource::Url(_))), "{url}");
        }
        for url in ["http://id.example", "http://127.0.0.1.example", "https://a:b@id.example", "ftp://localhost"] {
            assert!(JwksSource::parse(url).is_err(), "{url}");
        }
    }

    #[test]
    fn each_missing_setting_is_named() {
        let required = ["token-jwks", "token-issuer", "token-audience", "token-rules"];
        for missing in required {
            let lookup = |name: &str| {
                (name != missing && required.contains(&name))
                    .then(|| ("x".to_owned(), SettingOrigin::Variable(name.to_owned())))
            };
            let error = ProviderSettings::new(&SettingValues::read(NATIVE, lookup).unwrap()).unwrap_err();
            assert!(error.0.contains(&format!("requires {missing}")), "{error}");
        }
    }
}
