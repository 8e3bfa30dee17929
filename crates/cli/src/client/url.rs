//! Validates and normalizes cluster URLs given on the command line.

use ureq::http::Uri;

/// The default cluster URL, where `dayfly up` listens.
pub const DEFAULT_URL: &str = "http://127.0.0.1:8080";

/// Validates a cluster's base URL, and returns it parsed and as text without trailing slashes.
///
/// An empty string selects the default URL, because container files often set a variable to the
/// empty string instead of leaving it unset.
pub fn parse(text: &str) -> Result<(Uri, String), &'static str> {
    let text = if text.is_empty() { DEFAULT_URL } else { text.trim_end_matches('/') };
    let uri: Uri = text.parse().map_err(|_| "expected a URL such as http://127.0.0.1:8080")?;
    if !matches!(uri.scheme_str(), Some("http" | "https")) {
        return Err("expected a URL that begins with http:// or https://");
    }
    let authority = uri.authority().map(|authority| authority.as_str()).unwrap_or_default();
    if uri.host().is_none_or(str::is_empty) || uri.query().is_some() {
        return Err("expected a URL with only a host, a port and an optional path");
    }
    // `Uri` ignores an invalid port, which would send requests to the scheme's default port and
    // possibly to an unrelated server.
    let after_address = authority.rsplit(['@', ']']).next().unwrap_or_default();
    let port = after_address.rsplit_once(':').map(|(_, port)| port).filter(|port| !port.is_empty());
    if port.is_some_and(|port| !matches!(port.parse::<u16>(), Ok(1..))) {
        return Err("the port must be a number from 1 to 65535");
    }
    Ok((uri, text.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_urls_are_rejected_with_reason() {
        for url in ["http://a", "http://a:80/b/", "https://u:p%40@[::1]:8080", "http://[::1]", "http://a:"] {
            assert_eq!(parse(url).map(|(_, base)| base), Ok(url.trim_end_matches('/').to_owned()));
        }
        assert_eq!(parse("").map(|(_, base)| base), Ok(DEFAULT_URL.to_owned()));
        for (url, part) in [
            ("127.0.0.1:8080", "http://"),
            ("ftp://a", "http://"),
            ("http://a?b=c", "an optional path"),
            ("http://127.0.0.1:220800", "the port"),
            ("http://127.0.0.1:2208O", "the port"),
            ("http://a:0", "the port"),
            ("http://a:b@c:99999/d", "the port"),
        ] {
            assert!(parse(url).is_err_and(|why| why.contains(part)), "{url}: {:?}", parse(url));
        }
    }
}
