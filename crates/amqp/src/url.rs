//! Splits a list of broker URLs, and redacts passwords and tickets from URLs before they are
//! printed.

/// The error for a list of broker URLs that would split the database.
pub const DIFFERENT_VHOSTS: &str =
    "the URLs in `broker` name different virtual hosts, but must all be nodes of one broker";

/// The timeout in milliseconds for logging in to one of several broker nodes, after which the next
/// one is tried.
pub const NODE_CONNECT_MS: u64 = 3_000;

/// Splits a comma-separated list of broker URLs. A comma that no scheme follows belongs to a
/// password or virtual host.
pub fn split_urls(list: &str) -> Vec<&str> {
    let (mut urls, mut start) = (Vec::new(), 0);
    for (comma, _) in list.match_indices(',') {
        let rest = list[comma + 1..].trim_start();
        let has_scheme = |scheme: &str| rest.get(..scheme.len()).is_some_and(|it| it.eq_ignore_ascii_case(scheme));
        if has_scheme("amqp://") || has_scheme("amqps://") {
            urls.push(list[start..comma].trim_end());
            start = list.len() - rest.len();
        }
    }
    urls.push(&list[start..]);
    urls
}

/// Returns whether a list of broker URLs has a host name of Amazon MQ, such as
/// `b-1234.mq.eu-west-1.on.aws`. Creating a stream there can lose data.
pub fn is_amazon_mq(list: &str) -> bool {
    split_urls(list).into_iter().any(|url| {
        let authority = url.split(['/', '?']).nth(2).unwrap_or_default();
        let address = authority.rsplit('@').next().unwrap_or_default();
        let host = address.split(':').next().unwrap_or_default().to_ascii_lowercase();
        let labels = Vec::from_iter(host.split('.'));
        matches!(labels[..], [_, "mq", _, "amazonaws", "com", ..] | [_, "mq", _, "on", "aws", ..])
    })
}

/// Returns `text` with URL passwords, and everything after `ticket=`, replaced by `***`.
pub fn masked(text: &str) -> String {
    let text = Vec::from_iter(split_urls(text).into_iter().map(without_password)).join(",");
    text.split_once("ticket=").map(|(before, _)| format!("{before}ticket=***")).unwrap_or(text)
}

/// Replaces the password in a URL with `***`.
///
/// A password that was not percent-encoded can contain URL separators. For broker URLs and URLs
/// without a scheme, everything between the first `:` and the last `@` is therefore masked.
fn without_password(text: &str) -> String {
    let (scheme, rest) = text.split_at(text.find(SLASHES).map_or(0, |at| at + SLASHES.len()));
    let authority = &rest[..rest.find(|c: char| "/?#".contains(c) || c.is_whitespace()).unwrap_or(rest.len())];
    let is_broker = scheme.is_empty() || scheme.ends_with("amqp://") || scheme.ends_with("amqps://");
    if is_broker || authority.contains('@') || !ends_with_port(authority) {
        let Some((credentials, host)) = rest.rsplit_once('@') else {
            // Without an `@`, `a:b` is either `host:port` or `user:password` with the host missing.
            let (bare, after) = rest.split_at(authority.trim_end_matches([':', ',', '.', ')', '`', '"']).len());
            return match bare.split_once(':').filter(|_| !scheme.is_empty() && !ends_with_port(bare)) {
                Some((user, _)) => format!("{scheme}{user}:***{after}"),
                None => text.to_owned(),
            };
        };
        return match credentials.split_once(':') {
            Some((user, _)) => format!("{scheme}{user}:***@{host}"),
            None => text.to_owned(),
        };
    }
    // This URL has no credentials, but the remaining text may contain another URL.
    let after = &rest[authority.len()..];
    format!("{scheme}{authority}{}", if after.contains(SLASHES) { masked(after) } else { after.to_owned() })
}

/// Returns whether the credentials in a broker URL appear to contain an unencoded `/`, `?` or `#`.
/// A URL parser would mistake the part before that character for the host.
pub fn has_bare_separator(url: &str) -> bool {
    let rest = url.split_once(SLASHES).map_or(url, |(_, rest)| rest);
    let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
    let behind = rest[authority.len()..].rsplit_once('@').map(|(_, host)| host);
    // An `@` after the first `/`, `?` or `#` either ends credentials that contain that character,
    // or is part of the vhost name. Assume that it ends the credentials only if a port or path
    // follows it.
    !authority.contains('@') && authority.contains(':') && behind.is_some_and(|host| host.contains([':', '/']))
}

/// The separator between a URL's scheme and its authority.
const SLASHES: &str = "://";

/// Returns whether `authority` has no colon, or only digits after it. Anything else after the colon
/// may be the start of a password.
fn ends_with_port(authority: &str) -> bool {
    let after_address = authority.rsplit(']').next().unwrap_or_default();
    after_address.split_once(':').is_none_or(|(_, port)| port.bytes().all(|byte| byte.is_ascii_digit()))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::{has_bare_separator, is_amazon_mq, masked, split_urls};

    proptest! {
        #[test]
        fn a_list_is_split_and_each_password_is_masked(
            passwords in prop::collection::vec("[ -~é]{1,9}", 1..4),
            separator in " ?, ?",
        ) {
            let url = |password: &str| format!("amqp://me:{password}@host:1/v");
            let urls = Vec::from_iter(passwords.iter().map(|password| url(password)));
            let list = urls.join(&separator);
            prop_assert_eq!(masked(&list), vec![url("***"); urls.len()].join(","));
            prop_assert_eq!(split_urls(&list), urls);
        }
    }

    #[test]
    fn amazon_mq_is_recognized_by_its_host_name() {
        for url in [
            "amqps://u:p@b-1.mq.eu-north-1.on.aws:5671",
            "amqps://B-1.MQ.us-east-1.amazonaws.com/v",
            "amqp://h,amqps://u:p@b-1.mq.cn-north-1.amazonaws.com.cn",
        ] {
            assert!(is_amazon_mq(url), "{url}");
        }
        for url in ["amqp://a.mq.example.com", "amqp://u:b.mq.x.on.aws@h", "amqp://ec2-1.compute.amazonaws.com/a.mq."] {
            assert!(!is_amazon_mq(url), "{url}");
        }
    }

    #[test]
    fn unencoded_separator_in_password_is_detected() {
        for url in
            ["amqp://guest:/secret@h:5672/", "amqp://guest:12/34@h/", "amqp://guest:a?b@h:1", "amqps://u:#@h:1/v"]
        {
            assert!(has_bare_separator(url), "{url}");
        }
        for url in
            ["amqp://h:5672/v@x", "amqp://u:p@h:5672/v@x", "amqp://h", "amqp://u:%2Fp@h:1/", "amqp://[::1]:5672/v"]
        {
            assert!(!has_bare_separator(url), "{url}");
        }
    }

    #[test]
    fn only_passwords_are_masked() {
        for (text, shown) in [
            ("amqp://me:secret@host:5673/vhost", "amqp://me:***@host:5673/vhost"),
            ("amqp://me@host/", "amqp://me@host/"),
            ("amqp://host:5672/", "amqp://host:5672/"),
            ("http://me:se/cret@host", "http://me:***@host"),
            (
                "no http://[::1]:80/v1/data/gset/a@b and http://d:e@f",
                "no http://[::1]:80/v1/data/gset/a@b and http://d:***@f",
            ),
            ("me:secret@host", "me:***@host"),
            ("amqp://me:secret", "amqp://me:***"),
            ("amqp://me:secret/vhost", "amqp://me:***/vhost"),
            ("amqp://host:5672: no answer", "amqp://host:5672: no answer"),
            ("wrong: nothing", "wrong: nothing"),
            ("http://h:80/v1/data/gset/a:b@c", "http://h:80/v1/data/gset/a:b@c"),
            ("nothing", "nothing"),
            ("user@host: no", "user@host: no"),
        ] {
            assert_eq!(masked(text), shown);
        }
    }

    #[test]
    fn passwords_with_special_characters_are_masked() {
        for password in ["s3cret", "Xk3/VZ=", "a b", "a#b?c", "p@ss", "%", "a:b", "http://x@y:z", "\n", "7/7"] {
            for scheme in ["amqp", "amqps"] {
                let shown = masked(&format!("{scheme}://me:{password}@host:1/v"));
                assert_eq!(shown, format!("{scheme}://me:***@host:1/v"), "{password}");
            }
        }
    }
}
