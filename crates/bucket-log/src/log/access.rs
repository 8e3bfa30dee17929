//! Finds out whether and how the store accepts this replica's writes.
//!
//! A replica whose writes are rejected is *read-only*. It still makes the corrections that every
//! replica makes, but drops their frames. So it discards its state when it becomes read-only, and
//! again when it stops being so, unless it has published no write in between.

use std::time::Duration;

use dayfly_amqp::BrokerOutcome;

use super::{BucketLog, LogEvent};
use crate::conditions::{ConditionCheck, EtagForm, OWN_ETAG_REJECTED};
use crate::object::ObjectOutcome;

/// How long a read-only replica rejects writes without testing the store again.
const RECHECK_AFTER: Duration = Duration::from_secs(1);
/// How often a form of the ETag must fail before the next is tried. Once may be a stale read.
const MISMATCHES_MAX: u32 = 2;

#[derive(Debug)]
pub(super) struct WriteAccess {
    pub check: ConditionCheck,
    /// Whether a write that has not been applied yet waits for the check.
    pub is_check_wanted: bool,
    /// Why the store has rejected a write, and when.
    pub rejection: Option<(String, Duration)>,
    pub form: EtagForm,
    /// Whether a commit has succeeded with that form.
    pub is_form_proven: bool,
    mismatches: u32,
}

impl WriteAccess {
    pub fn new(form: EtagForm) -> Self {
        let check = ConditionCheck::of_replacement(form);
        Self { check, is_check_wanted: false, rejection: None, form, is_form_proven: false, mismatches: 0 }
    }

    /// Returns from when a new write must wait for the check.
    pub fn check_after(&self) -> Option<Duration> {
        let after = self.rejection.as_ref().map_or(Duration::ZERO, |(_, at)| *at + RECHECK_AFTER);
        (!self.check.has_passed()).then_some(after)
    }
}

impl BucketLog {
    /// Tests that the store accepts writes and enforces their conditions, unless that is known.
    pub fn check_writes(&mut self) {
        self.access.is_check_wanted = !self.access.check.has_passed();
    }

    pub(super) fn continue_check(&mut self, outcome: ObjectOutcome) -> Result<(), String> {
        self.access.check.advance(outcome)?;
        if self.access.check.has_passed() {
            (self.access.is_check_wanted, self.contention.throttling) = (false, None);
            if self.access.rejection.take().is_some() {
                self.discard_writes();
            }
        }
        Ok(())
    }

    /// Makes the replica read-only.
    pub(super) fn reject_writes(&mut self, reason: String, now: Duration) {
        if self.access.rejection.is_none() {
            self.events.push_back(LogEvent::Warning(format!("the bucket rejects this replica's writes: {reason}")));
            self.discard_writes();
        }
        self.settled.extend(self.queue.drain(..).filter_map(|frame| Some((frame.id?, BrokerOutcome::Confirmed))));
        self.abandon_compaction();
        (self.access, self.failures) = (WriteAccess::new(EtagForm::default()), 0);
        self.access.rejection = Some((reason, now));
    }

    fn discard_writes(&mut self) {
        if std::mem::take(&mut self.has_published_writes) {
            self.queue.clear();
            self.events.extend([LogEvent::Settled(std::mem::take(&mut self.settled)), LogEvent::Discard]);
        }
    }

    /// Handles a commit whose condition has failed although the head seems unchanged.
    pub(super) fn note_etag_rejected(&mut self, now: Duration) {
        if self.access.is_form_proven {
            let outcome = ObjectOutcome::Failed("the store returns an outdated head".to_owned());
            return self.retry(outcome, Duration::ZERO, now);
        }
        self.access.mismatches += 1;
        if self.access.mismatches < MISMATCHES_MAX {
            return;
        }
        // The store might ignore a condition in another form, so that is checked too.
        match self.head.as_ref().and_then(|(_, etag)| self.access.form.next(etag)) {
            Some(form) => self.access = WriteAccess::new(form),
            None => self.reject_writes(OWN_ETAG_REJECTED.to_owned(), now),
        }
    }
}
