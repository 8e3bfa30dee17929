//! Shows that no rule for merging attempts can keep these three promises at once:
//!
//! 1. An acknowledged value disappears only through a later write or a deletion.
//! 2. A logout is final.
//! 3. A retried write takes effect once.
//!
//! The model has one register, three replicas, and no merge rule. Replicas remember everything
//! about every request, apart from the values that they have overwritten. The check tries each
//! result that any rule could then return. `docs/internals/storage.md` explains the history that it
//! finds.

use std::collections::BTreeSet;

use stateright::{Checker, Model, Property};

const REPLICAS: usize = 3;
const ATTEMPTS: usize = 4;
const HAS_RESULT: &str = "some result keeps all three promises";

#[derive(Clone, Copy, PartialEq, Eq)]
enum RetryDesign {
    /// A replica applies a write whose key it does not know, and frees the value that it replaces.
    Available,
    /// Overwritten values are kept for the whole idempotency window.
    KeepsHistory,
    /// A write waits until its replica has all earlier requests.
    Coordinated,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum SessionRequest {
    Login,
    Logout,
    /// The second attempt of the login with this index.
    Retry(usize),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SessionStep {
    Send { request: SessionRequest, to: usize },
    Replicate { from: usize, to: usize },
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct SessionAttempt {
    request: SessionRequest,
    /// The indexes of the attempts that its replica had.
    saw: BTreeSet<usize>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct SessionHistory {
    /// In the order of real time.
    attempts: Vec<SessionAttempt>,
    known: [BTreeSet<usize>; REPLICAS],
}

impl SessionHistory {
    fn indexes_of(&self, request: SessionRequest) -> impl Iterator<Item = usize> {
        (0..self.attempts.len()).filter(move |index| self.attempts[*index].request == request)
    }

    fn logins(&self) -> impl Iterator<Item = usize> {
        self.indexes_of(SessionRequest::Login)
    }

    fn attempts_of(&self, login: usize) -> impl Iterator<Item = usize> {
        [login].into_iter().chain(self.indexes_of(SessionRequest::Retry(login)))
    }

    /// Returns the first logout that saw an attempt of `login`.
    fn logout_of(&self, login: usize) -> Option<usize> {
        let mut logouts = self.indexes_of(SessionRequest::Logout);
        logouts.find(|logout| self.attempts_of(login).any(|attempt| self.attempts[*logout].saw.contains(&attempt)))
    }

    /// Returns the latest attempt at which `login` can have had its one effect.
    fn latest_effect(&self, login: usize) -> usize {
        let logout = self.logout_of(login).unwrap_or(usize::MAX);
        self.attempts_of(login).filter(|attempt| *attempt < logout).max().unwrap_or(login)
    }

    fn may_be_absent(&self, login: usize) -> bool {
        self.logout_of(login).is_some()
            || self.logins().any(|other| other != login && self.latest_effect(other) > login)
    }

    fn is_stored(&self, login: usize) -> bool {
        self.attempts_of(login).any(|attempt| self.attempts.iter().all(|other| !other.saw.contains(&attempt)))
    }

    /// Returns whether the register may read as this login, or as absent.
    fn allows(&self, result: Option<usize>) -> bool {
        result.is_none_or(|login| self.logout_of(login).is_none())
            && self.logins().all(|login| result == Some(login) || self.may_be_absent(login))
    }
}

impl RetryDesign {
    fn has_result(&self, history: &SessionHistory) -> bool {
        let mut stored = history.logins().filter(|login| *self == Self::KeepsHistory || history.is_stored(*login));
        history.allows(None) || stored.any(|login| history.allows(Some(login)))
    }
}

impl Model for RetryDesign {
    type State = SessionHistory;
    type Action = SessionStep;

    fn init_states(&self) -> Vec<SessionHistory> {
        vec![SessionHistory::default()]
    }

    fn actions(&self, history: &SessionHistory, steps: &mut Vec<SessionStep>) {
        if history.attempts.len() == ATTEMPTS {
            return;
        }
        for (to, known) in history.known.iter().enumerate() {
            steps.extend((0..REPLICAS).map(|from| SessionStep::Replicate { from, to }));
            steps.push(SessionStep::Send { request: SessionRequest::Logout, to });
            if *self == Self::Coordinated && known.len() < history.attempts.len() {
                continue;
            }
            steps.push(SessionStep::Send { request: SessionRequest::Login, to });
            for login in history.logins().filter(|login| history.attempts_of(*login).all(|own| !known.contains(&own))) {
                steps.push(SessionStep::Send { request: SessionRequest::Retry(login), to });
            }
        }
    }

    fn next_state(&self, history: &SessionHistory, step: SessionStep) -> Option<SessionHistory> {
        let mut next = history.clone();
        match step {
            SessionStep::Replicate { from, to } => next.known[to].extend(&history.known[from]),
            SessionStep::Send { request, to } => {
                next.known[to].insert(history.attempts.len());
                next.attempts.push(SessionAttempt { request, saw: history.known[to].clone() });
            }
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        vec![Property::always(HAS_RESULT, Self::has_result)]
    }
}

#[test]
fn no_merge_rule_keeps_all_promises() {
    use SessionRequest::{Login, Logout, Retry};
    let steps =
        [(Login, 0), (Logout, 0), (Login, 1), (Retry(0), 1)].map(|(request, to)| SessionStep::Send { request, to });
    let checked = RetryDesign::Available.checker().spawn_bfs().join();
    assert_eq!(checked.assert_any_discovery(HAS_RESULT).into_actions(), steps);
}

#[test]
fn keeping_history_or_coordinating_leaves_a_result() {
    for design in [RetryDesign::KeepsHistory, RetryDesign::Coordinated] {
        let checked = design.checker().spawn_bfs().join();
        println!("{} states", checked.unique_state_count());
        checked.assert_properties();
    }
}
