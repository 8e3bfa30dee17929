//! Reads an identity provider's JSON Web Key Set from a URL or a file.

use std::fs::File;
use std::io::Read;
use std::time::Duration;

use dayfly_common::jwks::{FETCH_TIMEOUT_MS, JWKS_BYTES_MAX, check_status, decode_body, load_error};
use dayfly_common::settings::JwksSource;

use crate::access::JwksLoader;
use crate::webhook::agent;

/// Loads keys with [`fetch`], and logs failures as warnings.
pub const LOADER: JwksLoader = JwksLoader { fetch, report: |reason| tracing::warn!("{}", load_error(reason)) };

/// Returns the text of a JWKS, blocking until it is read. Errors omit the URL and the path, because
/// unauthenticated clients see them.
pub fn fetch(source: &JwksSource) -> Result<String, String> {
    match source {
        JwksSource::Inline(json) => Ok(json.clone()),
        JwksSource::File(path) => read(File::open(path).map_err(|error| format!("cannot open the file: {error}"))?),
        JwksSource::Url(uri) => {
            let request = agent(uri, Duration::from_millis(FETCH_TIMEOUT_MS))
                .map_err(|_| "ca-file is not a readable PEM file")?
                .get(uri);
            let response = request.call().map_err(|error| match error {
                ureq::Error::Timeout(_) => format!("no response within {} s", FETCH_TIMEOUT_MS / 1_000),
                ureq::Error::BadUri(_) => "the URL is malformed".to_owned(),
                error => format!("no response: {error}"),
            })?;
            check_status(response.status().as_u16())?;
            read(response.into_body().into_reader())
        }
    }
}

fn read(reader: impl Read) -> Result<String, String> {
    let mut bytes = Vec::new();
    reader
        .take(JWKS_BYTES_MAX as u64 + 1)
        .read_to_end(&mut bytes)
        .map_err(|error| format!("cannot read the JWKS: {error}"))?;
    decode_body(bytes)
}
