//! Parses the broker URL into an address and credentials.

use std::fmt;

use http::uri::Authority;

use crate::{has_bare_separator, masked};

/// A parsed broker URL of the form `amqp://user:password@host:port/vhost`.
///
/// Omitted parts default to `guest`, `guest`, `localhost`, 5672 and `/`. The user, password and
/// vhost are percent-encoded in the URL.
#[derive(Clone, PartialEq, Eq)]
pub struct BrokerAddress {
    /// The host name or IP address. IPv6 addresses have no brackets.
    pub host: String,
    /// The TCP port.
    pub port: u16,
    /// Whether the URL scheme is `amqps`.
    pub is_tls: bool,
    /// The user name.
    pub user: String,
    /// The user's password.
    pub password: String,
    /// The virtual host.
    pub vhost: String,
    /// The heartbeat interval in seconds from the URL's `?heartbeat=`, which overrides the default.
    /// 0 accepts the broker's proposal.
    pub heartbeat_s: Option<u16>,
}

/// The maximum length of an AMQP short string.
const VHOST_BYTES_MAX: usize = 255;

impl BrokerAddress {
    /// Parses a broker URL.
    ///
    /// # Errors
    /// Fails if the URL is malformed or uses unsupported options. The message explains the fix and
    /// does not contain the password.
    pub fn read(url: &str) -> Result<Self, String> {
        Self::parse(url, "variable")
    }

    /// Parses a broker URL for a host that has settings instead of Spin variables.
    ///
    /// # Errors
    /// Fails in the same cases as [`Self::read`].
    pub fn read_setting(url: &str) -> Result<Self, String> {
        Self::parse(url, "setting")
    }

    fn parse(url: &str, origin: &str) -> Result<Self, String> {
        let url = url.trim();
        let invalid = |reason: &str| {
            let shown = masked(url);
            format!(
                "the {origin} `broker` ({shown}) is not a valid broker URL such as \
                 amqp://user:password@host:5672/vhost: {reason}"
            )
        };
        let Some((scheme, rest)) = url.split_once("://") else {
            return Err(invalid("the URL does not begin with `amqp://`"));
        };
        let is_tls = match scheme.to_ascii_lowercase().as_str() {
            "amqp" => false,
            "amqps" => true,
            _ => return Err(invalid("the URL does not begin with `amqp://` or `amqps://`")),
        };
        if has_bare_separator(url) {
            return Err(invalid("the password seems to contain an unescaped /; write it as %2F"));
        }
        let (rest, query) = rest.split_once('?').map_or((rest, None), |(rest, query)| (rest, Some(query)));
        let (authority, path) = rest.split_once('/').unwrap_or((rest, ""));
        let (user_info, host_port) =
            authority.rsplit_once('@').map_or((None, authority), |(user, host_port)| (Some(user), host_port));
        let decode = |text: &str, what: &str| {
            decoded(text).ok_or_else(|| invalid(&format!("{what} has invalid percent-encoding")))
        };
        let (user, password) = match user_info {
            None => ("guest".to_owned(), "guest".to_owned()),
            Some(info) => {
                let (user, password) = info.split_once(':').unwrap_or((info, "guest"));
                (decode(user, "the user")?, decode(password, "the password")?)
            }
        };
        // Only the host is left to `http`, which rejects an empty one and many unescaped passwords.
        let default_host = if host_port.is_empty() || host_port.starts_with(':') { "localhost" } else { "" };
        let address: Authority = format!("{default_host}{host_port}")
            .parse()
            .map_err(|_| invalid("the host is not a name or an IP address"))?;
        let port = match address.as_str().strip_prefix(address.host()) {
            Some("") if is_tls => Some(5671),
            Some("") => Some(5672),
            rest => rest.and_then(|rest| rest.strip_prefix(':')?.parse().ok()),
        };
        let port = port.ok_or_else(|| invalid("the port is not a number from 0 to 65535"))?;
        let host = address.host().trim_matches(['[', ']']).to_owned();
        let vhost = if path.is_empty() { "/".to_owned() } else { decode(path, "the vhost")? };
        if vhost.len() > VHOST_BYTES_MAX {
            return Err(invalid("the vhost is longer than 255 bytes"));
        }
        // SASL PLAIN uses NUL as its field separator.
        if user.contains('\0') || password.contains('\0') {
            return Err(invalid("the user or password contains a NUL byte"));
        }
        let heartbeat_s = match query {
            None | Some("") => None,
            Some(query) => {
                let seconds = query.strip_prefix("heartbeat=").and_then(|seconds| seconds.parse().ok());
                Some(seconds.ok_or_else(|| invalid("the only supported query is `?heartbeat=SECONDS`"))?)
            }
        };
        Ok(Self { host, port, is_tls, user, password, vhost, heartbeat_s })
    }
}

/// Formats the address as `host:port`, without credentials.
impl fmt::Display for BrokerAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.host.contains(':') {
            write!(f, "[{}]:{}", self.host, self.port)
        } else {
            write!(f, "{}:{}", self.host, self.port)
        }
    }
}

// Implemented manually to omit the password.
impl fmt::Debug for BrokerAddress {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Address")
            .field("host", &self.host)
            .field("port", &self.port)
            .field("user", &self.user)
            .field("vhost", &self.vhost)
            .field("heartbeat_s", &self.heartbeat_s)
            .finish_non_exhaustive()
    }
}

/// Percent-decodes `text`. Returns `None` if the result is not UTF-8 or a `%` is not followed by
/// two hex digits.
fn decoded(text: &str) -> Option<String> {
    let is_escape = |rest: &str| rest.get(..2).is_some_and(|digits| digits.bytes().all(|it| it.is_ascii_hexdigit()));
    let decoded = percent_encoding::percent_decode_str(text).decode_utf8().ok()?;
    text.split('%').skip(1).all(is_escape).then(|| decoded.into_owned())
}

#[cfg(test)]
mod tests {
    use super::BrokerAddress;

    fn read(url: &str) -> BrokerAddress {
        BrokerAddress::read(url).expect("it is a URL")
    }

    #[test]
    fn omitted_parts_use_defaults() {
        let address = read("amqp://");
        assert_eq!((address.host.as_str(), address.port), ("localhost", 5672));
        assert_eq!((address.user.as_str(), address.password.as_str()), ("guest", "guest"));
        assert_eq!((address.vhost.as_str(), address.heartbeat_s), ("/", None));
        assert_eq!((address.is_tls, read("amqps://h").is_tls, read("amqps://h").port), (false, true, 5671));
        assert_eq!(read("amqp://h/").vhost, "/");
        assert_eq!(read("amqp://u@h").password, "guest");
    }

    #[test]
    fn all_parts_are_read_and_decoded() {
        let address = read("amqp://u%40x:p%3aq@h.example:1234/v%2Fw?heartbeat=7");
        assert_eq!((address.host.as_str(), address.port), ("h.example", 1234));
        assert_eq!((address.user.as_str(), address.password.as_str()), ("u@x", "p:q"));
        assert_eq!((address.vhost.as_str(), address.heartbeat_s), ("v/w", Some(7)));
        assert_eq!(address.to_string(), "h.example:1234");
        assert_eq!(read("amqp://h/%2f").vhost, "/");
        let address = read("amqp://u:p@[::1]:5/");
        assert_eq!((address.host.as_str(), address.port), ("::1", 5));
        assert_eq!(address.to_string(), "[::1]:5");
        assert_eq!(read("amqp://[::1]").port, 5672);
    }

    #[test]
    fn invalid_urls_are_rejected_without_leaking_password() {
        for url in [
            "h:5672",
            "u:s3cret@h:5672",
            "http://u:s3cret@h",
            "amqp://u:s3cret@h:99999",
            "amqp://u:s3cret@h:x/",
            "amqp://u:s3cret%zz@h",
            "amqp://u:s3cret@[::1",
            "amqp://u:s3cret@[::1]5",
            "amqp://u:s3cret@h/%ff",
            "amqp://u:s3cret%00@h/",
            "amqp://u:s3cret@h/v?frame_max=1",
            &format!("amqp://u:s3cret@h/{}", "v".repeat(256)),
        ] {
            let reason = BrokerAddress::read(url).err().unwrap_or_else(|| panic!("{url} was accepted"));
            assert!(reason.contains("`broker`") && reason.contains("is not a valid broker URL"), "{reason}");
            assert!(!reason.contains("s3cret"), "{reason}");
        }
        assert!(!format!("{:?}", read("amqp://u:s3cret@h/")).contains("s3cret"));
    }
}
