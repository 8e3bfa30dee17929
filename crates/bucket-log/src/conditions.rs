//! Tests that a store enforces conditional writes. One that ignores them would report success to
//! all racing writers, and keep the writes of only one.

use crate::object::{CHECK_KEY, Condition, ObjectOutcome, ObjectRequest};

const WRONG_ETAG: &str = "W/\"00000000000000000000000000000000\"";
const IGNORED: &str = "the store ignores conditional writes, so concurrent writes would be lost: use a store that \
    enforces If-Match and If-None-Match, such as Amazon S3, MinIO or SeaweedFS, or use RabbitMQ";
pub(crate) const OWN_ETAG_REJECTED: &str = "the store rejects If-Match with its own ETag, so no write can commit";

/// How an ETag is written in `If-Match`. Stores differ in the form that they accept.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum EtagForm {
    /// Without the mark of a weak ETag, which a proxy or compression may have added.
    #[default]
    Strong,
    Verbatim,
    Unquoted,
}

impl EtagForm {
    pub fn condition(self, etag: &str) -> Condition {
        let strong = etag.trim_start_matches("W/");
        Condition::Matches(String::from(match self {
            Self::Strong => strong,
            Self::Verbatim => etag,
            Self::Unquoted => strong.trim_matches('"'),
        }))
    }

    /// Returns a condition that no object meets.
    pub fn wrong_condition(self) -> Condition {
        self.condition(WRONG_ETAG)
    }

    /// Returns the form to try after the store has rejected this form of `etag`.
    pub fn next(self, etag: &str) -> Option<Self> {
        match self {
            Self::Strong if etag.starts_with("W/") => Some(Self::Verbatim),
            Self::Strong | Self::Verbatim => Some(Self::Unquoted),
            Self::Unquoted => None,
        }
    }
}

/// Returns a PUT of the object on which conditions are tested.
pub(crate) fn check_request(condition: Condition) -> ObjectRequest {
    ObjectRequest::Put(CHECK_KEY.to_owned(), b"dayfly\n".to_vec(), condition)
}

/// Sends PUTs whose preconditions do not hold.
#[derive(Debug)]
pub(crate) struct ConditionCheck {
    /// The conditions that remain to be tested, last first.
    remaining: Vec<Condition>,
    /// Whether a PUT has succeeded. The first one may, if the object did not exist.
    has_stored: bool,
}

impl ConditionCheck {
    /// Tests the conditions for creating and for replacing an object.
    pub fn full() -> Self {
        Self { remaining: vec![EtagForm::Strong.wrong_condition(), Condition::Absent], has_stored: false }
    }

    /// Tests only the condition for replacing an object.
    pub fn of_replacement(form: EtagForm) -> Self {
        Self { remaining: vec![form.wrong_condition()], has_stored: false }
    }

    /// Returns the next request, or `None` once the store has passed.
    pub fn request(&self) -> Option<ObjectRequest> {
        self.remaining.last().cloned().map(check_request)
    }

    pub fn has_passed(&self) -> bool {
        self.remaining.is_empty()
    }

    /// Handles the outcome of the request. Fails if the store must not be used.
    pub fn advance(&mut self, outcome: ObjectOutcome) -> Result<(), String> {
        match outcome {
            ObjectOutcome::Done(..) if self.has_stored => return Err(IGNORED.to_owned()),
            ObjectOutcome::Done(..) => self.has_stored = true,
            ObjectOutcome::Mismatch | ObjectOutcome::Missing => drop(self.remaining.pop()),
            other => return Err(other.into_error()),
        }
        Ok(())
    }
}
