//! Decides who may use the HTTP API.
//!
//! Without access tokens, the API is served only where its callers are known to be trusted: on a
//! loopback port that Dayfly has opened, behind AWS IAM, and to a Spin application's components.

use std::net::SocketAddr;

use super::table::{ALLOW_ANONYMOUS, ALLOW_HOST, LISTEN, TOKEN_JWKS, TOKEN_KEYS};
use super::{SettingError, SettingValues};
use crate::http::HostError;

/// Returns whether the settings say who may use the API: the holders of tokens, or everyone.
fn is_decided(values: &SettingValues) -> bool {
    values.is_given(&TOKEN_KEYS) || values.is_given(&TOKEN_JWKS) || values.switch(&ALLOW_ANONYMOUS)
}

fn advice(values: &SettingValues) -> String {
    format!(
        "make a key with `dayfly token key` or makeKey() of the JavaScript module `tokens`, and set {} to it; or set \
         {} to let anyone read and write everything",
        values.name(&TOKEN_KEYS),
        values.name(&ALLOW_ANONYMOUS)
    )
}

/// Returns the response to callers that could be anyone, or `None` if they are served.
pub fn closed_error(values: &SettingValues) -> Option<HostError> {
    let message = || format!("the HTTP API is closed, because it has no access control: {}", advice(values));
    (!is_decided(values)).then(|| HostError::new(403, "forbidden", message()))
}

/// Returns whether the settings show that a proxy passes other machines' requests to loopback.
pub fn is_behind_proxy(values: &SettingValues) -> bool {
    values.list_given(&ALLOW_HOST).is_some_and(|hosts| !hosts.is_empty())
}

/// Checks that a server may listen on `address`.
///
/// # Errors
/// Fails if other machines could reach the server, and the API is closed to them.
pub fn check_listener(values: &SettingValues, address: SocketAddr) -> Result<(), SettingError> {
    let setting = match address.ip().is_loopback() {
        _ if is_decided(values) => return Ok(()),
        true if is_behind_proxy(values) => &ALLOW_HOST,
        true => return Ok(()),
        false => &LISTEN,
    };
    Err(values.reject(setting, &format!("would open the database to other machines: {}", advice(values))))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::{NATIVE, SettingOrigin};

    fn values(given: &[(&str, &str)]) -> SettingValues {
        let lookup = |name: &str| {
            let (_, text) = given.iter().find(|(key, _)| *key == name)?;
            Some(((*text).to_owned(), SettingOrigin::Variable(name.to_owned())))
        };
        SettingValues::read(NATIVE, lookup).unwrap()
    }

    #[test]
    fn only_a_private_listener_needs_no_decision() {
        let check = |given: &[(&str, &str)]| {
            let values = values(given);
            check_listener(&values, values.address(&LISTEN))
        };
        assert_eq!(check(&[]), Ok(()));
        assert_eq!(check(&[("listen", "[::1]:1")]), Ok(()));
        for public in [("listen", "0.0.0.0:1"), ("listen", "[::]:1"), ("listen", "10.0.0.5:1"), ("allow-host", "a.b")] {
            let error = check(&[public, ("allow-anonymous", "false")]).unwrap_err().0;
            assert!(error.starts_with(public.0) && error.contains("dayfly token key"), "{error}");
            for decision in [("token-keys", "k"), ("token-jwks", "{}"), ("allow-anonymous", "true")] {
                assert_eq!(check(&[public, decision]), Ok(()));
            }
        }
    }
}
