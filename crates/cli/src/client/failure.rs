//! Why a command failed, and with which exit code.

use super::refusal::Refusal;

/// An error whose exit code is promised to scripts.
#[expect(missing_docs, reason = "`url` and `reason` need no words")]
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// The arguments make no sense; nothing was sent.
    #[error("{0}")]
    Usage(String),
    /// No connection came about, so nothing was done.
    #[error("cannot connect to {url}: start a cluster with `dayfly up`, or set --url ({reason})")]
    Unreachable { url: String, reason: String },
    /// The answer to a request that changes nothing did not come.
    #[error("no response from {url}: {reason}; nothing was changed")]
    NoAnswer { url: String, reason: String },
    /// A write was sent, and whether it is applied is not known.
    #[error("the write was sent, but may or may not have been applied: {0}. Read the data before you retry")]
    InDoubt(String),
    /// The cluster refused and changed nothing.
    #[error("{0}")]
    Refused(Refusal),
    /// The write is applied on one replica, which will send it again; the broker has not confirmed it yet.
    #[error("the write was applied on one replica, which will republish it to the broker; do not repeat it ({0})")]
    Unconfirmed(Refusal),
    /// The write is applied; what came behind that in the answer is missing.
    #[error("the write was applied, so do not repeat it, but its result could not be read: {0}")]
    Unanswered(String),
    /// What answered does not answer as Dayfly does.
    #[error("not a valid Dayfly response: {0}")]
    Foreign(String),
    /// It was not done, since it would do harm; the text tells what to do.
    #[error("{0}")]
    Denied(String),
    /// The broker cannot be reached.
    #[error("{0} (run `dayfly doctor` for details)")]
    NoBroker(String),
    /// The broker takes no replica, or not this one.
    #[error("{0} (run `dayfly doctor` for details)")]
    BrokerRefused(String),
    /// Another replica took this one's name.
    #[error("{0}")]
    TakenOver(String),
}

impl Failure {
    /// As `dayfly --help` lists them.
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Refused(Refusal { code: Some(code), .. })
                if matches!(code.as_str(), "no_such_key" | "no_such_view" | "no_such_trigger") =>
            {
                4
            }
            Self::Refused(_) | Self::Foreign(_) | Self::Denied(_) | Self::BrokerRefused(_) => 1,
            Self::Usage(_) => 2,
            Self::Unreachable { .. } | Self::NoAnswer { .. } | Self::NoBroker(_) => 3,
            Self::InDoubt(_) | Self::Unconfirmed(_) | Self::Unanswered(_) => 5,
            Self::TakenOver(_) => 6,
        }
    }
}
