//! The tests of `dayfly doctor`. Each takes a function that sends a request, and retries it while
//! the failure may pass.

use crate::conditions::{ConditionCheck, EtagForm, OWN_ETAG_REJECTED, check_request};
use crate::format;
use crate::head::Head;
use crate::object::{CHECK_KEY, DATABASE_KEY, HEAD_KEY, ObjectOutcome, ObjectRequest};
use crate::opening::{HEAD_FOREIGN, HEAD_MISSING, UNLISTED, has_database, unreadable};

/// Tests that a conditional write succeeds exactly if its condition holds. Only the object `check`
/// is written.
pub fn check_conditions(send: impl Fn(ObjectRequest) -> ObjectOutcome) -> Result<(), String> {
    run_check(ConditionCheck::full(), &send)?;
    let etag = match send(ObjectRequest::get(CHECK_KEY)) {
        ObjectOutcome::Done(etag, _) if etag.is_empty() => return Err("a response of the store has no ETag".to_owned()),
        ObjectOutcome::Done(etag, _) => etag,
        other => return Err(other.into_error()),
    };
    for form in std::iter::successors(Some(EtagForm::default()), |form| form.next(&etag)) {
        match send(check_request(form.condition(&etag))) {
            ObjectOutcome::Done(..) => return run_check(ConditionCheck::of_replacement(form), &send),
            ObjectOutcome::Mismatch => {}
            other => return Err(other.into_error()),
        }
    }
    Err(OWN_ETAG_REJECTED.to_owned())
}

fn run_check(mut check: ConditionCheck, send: impl Fn(ObjectRequest) -> ObjectOutcome) -> Result<(), String> {
    while let Some(request) = check.request() {
        check.advance(send(request))?;
    }
    Ok(())
}

/// Tests the right to replace an existing head, with a condition that does not hold. The store must
/// have passed [`check_conditions`].
pub fn check_commits(send: impl Fn(ObjectRequest) -> ObjectOutcome) -> Result<(), String> {
    let ObjectOutcome::Done(_, head) = send(ObjectRequest::get(HEAD_KEY)) else { return Ok(()) };
    match send(ObjectRequest::Put(HEAD_KEY.to_owned(), head, EtagForm::default().wrong_condition())) {
        ObjectOutcome::Rejected(reason) => Err(unreadable(HEAD_KEY, &format!("cannot be written: {reason}"))),
        _ => Ok(()),
    }
}

/// Returns whether there is a database, or why a replica could not read its head. Nothing is
/// written.
pub fn inspect(send: impl Fn(ObjectRequest) -> ObjectOutcome) -> Result<bool, String> {
    let run = |request| match send(request) {
        failure @ (ObjectOutcome::Failed(_) | ObjectOutcome::Rejected(_) | ObjectOutcome::Throttled(_)) => {
            Err(failure.into_error())
        }
        outcome => Ok(outcome),
    };
    let ObjectOutcome::Listed(keys) = run(ObjectRequest::List)? else { return Err(UNLISTED.to_owned()) };
    if !has_database(&keys)? {
        return Ok(false);
    }
    let ObjectOutcome::Done(_, head) = run(ObjectRequest::get(HEAD_KEY))? else { return Err(HEAD_MISSING.to_owned()) };
    let head = Head::decode(&head).map_err(|reason| unreadable(HEAD_KEY, reason))?;
    match run(ObjectRequest::get(DATABASE_KEY))? {
        ObjectOutcome::Done(_, id) if format::decode(&id) != Ok(head.database) => Err(HEAD_FOREIGN.to_owned()),
        _ => Ok(true),
    }
}
