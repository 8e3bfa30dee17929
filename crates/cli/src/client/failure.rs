//! Why a command failed, and with which exit code.

use std::fmt;

use super::refusal::Refusal;

/// An error whose exit code is promised to scripts.
#[expect(missing_docs, reason = "`url` and `reason` need no words")]
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Failure {
    /// The arguments make no sense; nothing was sent.
    Usage(String),
    /// No connection came about, so nothing was done.
    Unreachable { url: String, reason: String },
    /// The answer to a request that changes nothing did not come.
    NoAnswer { url: String, reason: String },
    /// A write was sent, and whether it is applied is not known.
    InDoubt(String),
    /// The cluster refused and changed nothing.
    Refused(Refusal),
    /// The write is applied on one replica, which will send it again; the broker has not confirmed it yet.
    Unconfirmed(Refusal),
    /// The write is applied; what came behind that in the answer is missing.
    Unanswered(String),
    /// What answered does not answer as Dayfly does.
    Foreign(String),
    /// It was not done, since it would do harm; the text tells what to do.
    Denied(String),
    /// The broker cannot be reached.
    NoBroker(String),
    /// The broker takes no replica, or not this one.
    BrokerRefused(String),
    /// Another replica took this one's name.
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

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Usage(what) | Self::Denied(what) | Self::TakenOver(what) => f.write_str(what),
            Self::NoBroker(what) | Self::BrokerRefused(what) => write!(f, "{what} (`dayfly doctor` tells more)"),
            Self::Unreachable { url, reason } => {
                write!(f, "nothing listens at {url}: start a cluster with `dayfly up`, or set --url ({reason})")
            }
            Self::NoAnswer { url, reason } => write!(f, "no answer from {url}: {reason}; nothing was changed"),
            Self::InDoubt(reason) => {
                write!(
                    f,
                    "the write was sent, and may have been applied or not: {reason}. Read before you send it again"
                )
            }
            Self::Refused(refusal) => write!(f, "{refusal}"),
            Self::Unconfirmed(refusal) => {
                write!(f, "applied on one replica, which will send it again; do not repeat the write ({refusal})")
            }
            Self::Unanswered(what) => write!(f, "the write is applied, do not repeat it; but {what}"),
            Self::Foreign(what) => write!(f, "this is no answer of Dayfly's: {what}"),
        }
    }
}

impl std::error::Error for Failure {}
