//! The policy of all outbound HTTP requests for proxies and certificates.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use http::Uri;
use ureq::Proxy;
use ureq::tls::{Certificate, PemItem, RootCerts, TlsConfig, parse_pem};

use crate::settings::{SettingValues, table};

static CA_FILE: OnceLock<PathBuf> = OnceLock::new();

/// Makes this process trust the certificate authorities in the setting `ca-file`.
pub fn trust_ca_file(values: &SettingValues) {
    if let Some(path) = values.text_given(&table::CA_FILE) {
        CA_FILE.get_or_init(|| path.into());
    }
}

/// Returns whether `uri` names this machine, which a proxy could not reach.
pub fn is_loopback(uri: &Uri) -> bool {
    let host = uri.host().unwrap_or_default().trim_matches(['[', ']']).trim_end_matches('.').to_ascii_lowercase();
    host == "localhost"
        || host.ends_with(".localhost")
        || host.parse().is_ok_and(|address: IpAddr| address.to_canonical().is_loopback())
}

/// Returns the environment's proxy, unless `uri` is a loopback address. It observes `NO_PROXY`.
pub fn proxy_for(uri: &Uri) -> Option<Proxy> {
    Proxy::try_from_env().filter(|_| !is_loopback(uri))
}

/// Trusts the public certificate authorities, and those in `ca-file` and `SSL_CERT_FILE`. If `only`
/// names a PEM file, trusts just that.
pub fn tls(only: Option<&Path>) -> Result<TlsConfig, String> {
    let roots = only.map_or_else(default_roots, |file| certificates(file).map(RootCerts::from))?;
    #[expect(deprecated, reason = "the alternative, aws-lc, adds up to a second to a cold start")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    Ok(TlsConfig::builder().root_certs(roots).unversioned_rustls_crypto_provider(provider).build())
}

fn default_roots() -> Result<RootCerts, String> {
    // The variable may be meant for other programs, so an unusable file is no error.
    let mut all = std::env::var_os("SSL_CERT_FILE").and_then(|it| certificates(it.as_ref()).ok()).unwrap_or_default();
    if let Some(file) = CA_FILE.get() {
        all.extend(certificates(file).map_err(|reason| format!("ca-file {reason}"))?);
    }
    if all.is_empty() {
        return Ok(RootCerts::WebPki);
    }
    all.extend(webpki_root_certs::TLS_SERVER_ROOT_CERTS.iter().map(|der| Certificate::from_der(der)));
    Ok(all.into())
}

fn certificates(file: &Path) -> Result<Vec<Certificate<'static>>, String> {
    let unusable = |why: &dyn std::fmt::Display| format!("{}: {why}", file.display());
    let pem = std::fs::read(file).map_err(|error| unusable(&error))?;
    let mut certificates = Vec::new();
    for item in parse_pem(pem.strip_prefix("\u{feff}".as_bytes()).unwrap_or(&pem).trim_ascii()) {
        if let PemItem::Certificate(certificate) = item.map_err(|error| unusable(&error))? {
            certificates.push(certificate);
        }
    }
    if certificates.is_empty() {
        Err(unusable(&"the file contains no certificate in PEM format"))
    } else {
        Ok(certificates)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_this_machine_is_loopback() {
        let test = |host: &str| is_loopback(&format!("https://{host}:1/").parse().unwrap());
        for host in ["LocalHost", "localhost.", "db.localhost", "127.9.9.9", "[::1]", "[::ffff:127.0.0.1]"] {
            assert!(test(host), "{host}");
        }
        for host in ["localhost.example", "mylocalhost", "127.0.0.1.example", "192.0.2.1", "[2001:db8::1]"] {
            assert!(!test(host), "{host}");
        }
    }
}
