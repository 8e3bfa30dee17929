//! The confirmation of one write, as chosen with the preferences `confirm` and `outage`.

use super::{HostError, preference};

/// The values of the preference `confirm`.
pub const LEVELS: [&str; 4] = ["local", "best-effort", "broker", "stored"];

/// How long a response waits for the broker to confirm its write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum BrokerWait {
    /// Not at all.
    Never,
    /// Briefly. The write succeeds without the confirm too.
    Briefly,
    /// Until the confirm arrives. Only in an outage does the write succeed without it.
    AcceptingOutage,
    /// Until the confirm arrives. The write fails without it.
    Fully,
    /// The same, but the write fails as soon as an outage is known.
    FailingInOutage,
}

impl BrokerWait {
    /// Returns whether a write that the broker has not confirmed succeeds.
    pub fn succeeds_unconfirmed(self, has_outage: bool) -> bool {
        self <= Self::Briefly || (self == Self::AcceptingOutage && has_outage)
    }
}

/// What a response waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Confirmation {
    /// The wait for the broker.
    pub broker: BrokerWait,
    /// Whether the response waits for the checkpoint store.
    pub is_stored: bool,
}

impl Confirmation {
    /// Creates the confirmation that a server's `confirm` setting stands for.
    pub fn new(waits_for_broker: bool, is_stored: bool) -> Self {
        Self { broker: if waits_for_broker { BrokerWait::Fully } else { BrokerWait::Never }, is_stored }
    }
}

/// The confirmations that a server offers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConfirmRules {
    /// The confirmation of reads, and of writes without a preference.
    pub default: Confirmation,
    /// Whether the server has a checkpoint store.
    pub can_store: bool,
    /// Whether a write may not ask for less than `default`.
    pub is_strict: bool,
    /// Whether the broker is a bucket, so that a confirmed write is stored.
    pub is_bucket_only: bool,
}

impl ConfirmRules {
    /// Returns the confirmation of a write with these headers.
    ///
    /// # Errors
    /// Fails if the requested level is unknown, forbidden or not available.
    pub fn for_write(&self, headers: &[(String, String)]) -> Result<Confirmation, HostError> {
        let chosen = preferred(headers, "confirm").map_or(Ok(self.default), |level| self.of_level(level))?;
        let broker = match (chosen.broker, preferred(headers, "outage")) {
            (BrokerWait::Briefly, Some("accept")) => BrokerWait::AcceptingOutage,
            (BrokerWait::Fully, Some("fail")) => BrokerWait::FailingInOutage,
            (broker, _) => broker,
        };
        Ok(Confirmation { broker, ..chosen })
    }

    fn of_level(&self, level: &str) -> Result<Confirmation, HostError> {
        let reject = |status, code, reason: &str| {
            Err(HostError::new(status, code, format!("the preference `confirm` {reason}; nothing was applied")))
        };
        let chosen = match level {
            "local" => Confirmation::new(false, false),
            "best-effort" => Confirmation { broker: self.default.broker.min(BrokerWait::Briefly), ..self.default },
            "broker" => Confirmation::new(true, false),
            "stored" if self.is_bucket_only => Confirmation::new(true, false),
            "stored" if self.can_store => Confirmation::new(true, true),
            "stored" => return reject(409, "no_storage", "can be `stored` only on a server with the setting `data`"),
            _ => return reject(400, "bad_request", &format!("must be one of {}", LEVELS.join(", "))),
        };
        let is_weaker = chosen.broker < self.default.broker || (self.default.is_stored && !chosen.is_stored);
        if is_weaker && self.is_strict {
            let reason = format!("cannot be `{level}`, because this server has the setting `strict-confirm`");
            return reject(403, "confirm_forbidden", &reason);
        }
        Ok(chosen)
    }
}

/// Returns whether a fresh read with these headers asks to fail at once in an outage.
pub fn fails_in_outage(headers: &[(String, String)]) -> bool {
    preferred(headers, "outage") == Some("fail")
}

fn preferred<'h>(headers: &'h [(String, String)], name: &str) -> Option<&'h str> {
    let mut preferences = headers.iter().filter(|(header, _)| header.eq_ignore_ascii_case("prefer"));
    preferences.find_map(|(_, value)| preference(value, name))
}

/// Removes the session token from the response to a best-effort write that the broker has not
/// confirmed. Other replicas would make the client wait for a write that cannot reach them.
pub fn drop_session_token(headers: &mut Vec<(String, String)>) {
    headers.retain(|(name, _)| name != "dayfly-context");
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chosen(rules: ConfirmRules, prefer: &str) -> Result<(BrokerWait, bool), (u16, &'static str)> {
        let headers = [("prefer", "return=minimal"), ("prefer", prefer)].map(|it| (it.0.to_owned(), it.1.to_owned()));
        rules.for_write(&headers).map(|it| (it.broker, it.is_stored)).map_err(|it| (it.status, it.code))
    }

    #[test]
    fn a_write_chooses_among_the_levels_that_the_server_offers() {
        let plain = ConfirmRules {
            default: Confirmation::new(true, false),
            can_store: false,
            is_strict: false,
            is_bucket_only: false,
        };
        let stored = ConfirmRules { default: Confirmation::new(true, true), can_store: true, ..plain };
        let local = ConfirmRules { default: Confirmation::new(false, false), ..plain };
        let strict = ConfirmRules { is_strict: true, can_store: true, ..plain };
        for (rules, prefer, expected) in [
            (plain, "wait=5", Ok((BrokerWait::Fully, false))),
            (plain, "wait=5, Confirm = \"local\"", Ok((BrokerWait::Never, false))),
            (plain, "confirm=best-effort", Ok((BrokerWait::Briefly, false))),
            (local, "confirm=best-effort", Ok((BrokerWait::Never, false))),
            (plain, "confirm=best-effort, outage=accept", Ok((BrokerWait::AcceptingOutage, false))),
            (plain, "outage=accept", Ok((BrokerWait::Fully, false))),
            (plain, "outage=fail", Ok((BrokerWait::FailingInOutage, false))),
            (local, "confirm=best-effort, outage=accept", Ok((BrokerWait::Never, false))),
            (strict, "confirm=best-effort, outage=accept", Err((403, "confirm_forbidden"))),
            (plain, "confirm=stored", Err((409, "no_storage"))),
            (ConfirmRules { is_bucket_only: true, ..plain }, "confirm=stored", Ok((BrokerWait::Fully, false))),
            (plain, "confirm=never", Err((400, "bad_request"))),
            (stored, "confirm=best-effort", Ok((BrokerWait::Briefly, true))),
            (stored, "confirm=broker", Ok((BrokerWait::Fully, false))),
            (strict, "confirm=stored", Ok((BrokerWait::Fully, true))),
            (strict, "confirm=local", Err((403, "confirm_forbidden"))),
            (strict, "confirm=best-effort", Err((403, "confirm_forbidden"))),
            (ConfirmRules { is_strict: true, ..stored }, "confirm=broker", Err((403, "confirm_forbidden"))),
        ] {
            assert_eq!(chosen(rules, prefer), expected, "{prefer} with {rules:?}");
        }
    }
}
