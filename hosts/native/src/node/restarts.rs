//! Limits how often a node replaces an instance that has trapped.

use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Maximum number of restarts within `WINDOW`. Beyond this, the node exits so that its supervisor
/// notices.
const RESTARTS_MAX: usize = 5;
const WINDOW: Duration = Duration::from_secs(60);

/// The times of the recent restarts.
#[derive(Default)]
pub struct Restarts(VecDeque<Instant>);

impl Restarts {
    /// Records a restart attempt, and returns whether it is within the limit.
    pub fn admit(&mut self, now: Instant) -> bool {
        self.0.retain(|at| now.duration_since(*at) < WINDOW);
        self.0.push_back(now);
        self.0.len() <= RESTARTS_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_frequent_restarts_are_rejected() {
        let (mut restarts, start) = (Restarts::default(), Instant::now());
        assert!((0..20).all(|minute| restarts.admit(start + WINDOW * minute)));
        let admitted = (0..10).filter(|_| restarts.admit(start + WINDOW * 20)).count();
        assert_eq!(admitted, RESTARTS_MAX);
    }
}
