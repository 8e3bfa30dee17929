//! Finds the id of the database, and creates the database if its prefix is empty.
//!
//! The head is created first, and then the object with its id. No frame is appended before both
//! exist, so a database that has lost its head never looks empty.

use crate::conditions::ConditionCheck;
use crate::format;
use crate::head::Head;
use crate::object::{CHECK_KEY, Condition, DATABASE_KEY, HEAD_KEY, ObjectOutcome, ObjectRequest};

/// Racing with other replicas takes three rounds at most.
const ROUNDS_MAX: u32 = 6;

pub(crate) const HEAD_MISSING: &str = "the object `head` has been deleted: restore it, or use an empty prefix and \
    import a backup";
pub(crate) const HEAD_FOREIGN: &str = "the object `head` has been replaced by that of another database: restore it";
pub(crate) const UNLISTED: &str = "the bucket cannot be listed";

#[derive(Debug, Default)]
enum OpeningStep {
    #[default]
    ReadId,
    ReadHead,
    List,
    Check(ConditionCheck),
    CreateHead,
    WriteId(u64),
}

#[derive(Debug, Default)]
pub(crate) struct Opening {
    step: OpeningStep,
    rounds: u32,
}

impl Opening {
    /// Returns the next request. `new_id` becomes the id of a new database.
    pub fn request(&self, new_id: u64) -> ObjectRequest {
        let create = |key: &str, body| ObjectRequest::Put(key.to_owned(), body, Condition::Absent);
        match &self.step {
            OpeningStep::ReadId => ObjectRequest::get(DATABASE_KEY),
            OpeningStep::ReadHead => ObjectRequest::get(HEAD_KEY),
            OpeningStep::List => ObjectRequest::List,
            OpeningStep::Check(check) => check.request().expect("a check that has passed is left at once"),
            OpeningStep::CreateHead => create(HEAD_KEY, Head { database: new_id, ..Head::default() }.encode()),
            OpeningStep::WriteId(id) => create(DATABASE_KEY, format::encode(id)),
        }
    }

    /// Handles the outcome of the request, and returns the database's id once it is known.
    pub fn advance(&mut self, outcome: ObjectOutcome) -> Result<Option<u64>, String> {
        self.step = match (std::mem::take(&mut self.step), outcome) {
            (OpeningStep::ReadId, ObjectOutcome::Done(_, body)) => {
                return format::decode(&body).map(Some).map_err(|reason| unreadable(DATABASE_KEY, reason));
            }
            (OpeningStep::ReadId | OpeningStep::CreateHead, _) if self.rounds >= ROUNDS_MAX => {
                return Err("the store does not return the objects that were just written to it".to_owned());
            }
            (OpeningStep::ReadId | OpeningStep::CreateHead, _) => {
                self.rounds += 1;
                OpeningStep::ReadHead
            }
            (OpeningStep::ReadHead, ObjectOutcome::Done(_, body)) => {
                OpeningStep::WriteId(Head::decode(&body).map_err(|reason| unreadable(HEAD_KEY, reason))?.database)
            }
            (OpeningStep::ReadHead, _) => OpeningStep::List,
            (OpeningStep::List, ObjectOutcome::Listed(keys)) => after_listing(&keys)?,
            (OpeningStep::List, _) => return Err(UNLISTED.to_owned()),
            (OpeningStep::Check(mut check), outcome) => {
                check.advance(outcome)?;
                if check.has_passed() { OpeningStep::CreateHead } else { OpeningStep::Check(check) }
            }
            (OpeningStep::WriteId(id), ObjectOutcome::Done(..)) => return Ok(Some(id)),
            (OpeningStep::WriteId(_), _) => OpeningStep::ReadId,
        };
        Ok(None)
    }
}

/// Returns whether a prefix with these keys has a database, or why none can be created there.
pub(crate) fn has_database(keys: &[String]) -> Result<bool, String> {
    Ok(!matches!(after_listing(keys)?, OpeningStep::Check(_)))
}

fn after_listing(keys: &[String]) -> Result<OpeningStep, String> {
    if keys.iter().any(|key| key == HEAD_KEY || key == DATABASE_KEY) {
        return Ok(OpeningStep::ReadId);
    }
    // A console stores a directory as an object with the prefix as its key.
    match keys.iter().find(|key| *key != CHECK_KEY && !key.is_empty()) {
        None => Ok(OpeningStep::Check(ConditionCheck::full())),
        Some(key) if key.starts_with("segment-") || key.starts_with("snapshot-") => Err(HEAD_MISSING.to_owned()),
        Some(key) => Err(format!(
            "a new database needs an empty prefix, but this one has the object {key:?}; to move a cluster that \
             saves its `data` here, export it and import it into another prefix"
        )),
    }
}

pub(crate) fn unreadable(key: &str, reason: &str) -> String {
    format!("the object `{key}` {reason}")
}
