//! Applies the identity provider's settings in the commands of the `dayfly` binary.

use dayfly_common::jwks::load_error;
use dayfly_common::settings::{ProviderSettings, SettingError, SettingValues};
use dayfly_crypto::{IdentityProvider, JsonWebKeySet};
use dayfly_engine::{Gate, Runtime, jwks};

/// Creates a server's access token checker, or returns `None` if requests need no token.
pub fn gate(values: &SettingValues, runtime: &Runtime) -> Result<Option<Gate>, SettingError> {
    Gate::with_provider(runtime, ProviderSettings::new(values)?, jwks::LOADER).map_err(SettingError)
}

/// Validates the settings, and returns a verifier that has no keys yet.
pub fn verifier(settings: &ProviderSettings) -> Result<IdentityProvider, SettingError> {
    IdentityProvider::new(&settings.issuer, &settings.audiences, &settings.rules, settings.claim.as_deref())
        .map_err(SettingError)
}

/// Fetches and parses the provider's keys.
pub fn fetch_keys(settings: &ProviderSettings) -> Result<JsonWebKeySet, String> {
    jwks::fetch(&settings.jwks).and_then(|json| JsonWebKeySet::parse(&json)).map_err(|reason| load_error(&reason))
}
