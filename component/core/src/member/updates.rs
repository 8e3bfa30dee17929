//! Tracks which member records still have to be sent to a peer, such as an overlay neighbour.

use std::collections::BTreeSet;

pub enum MemberUpdates {
    Named(BTreeSet<String>),
    All,
}

/// The maximum number of individual names. Above it, the whole member list is sent.
const NAMES_MAX: usize = 1_000;

impl Default for MemberUpdates {
    fn default() -> Self {
        Self::Named(BTreeSet::new())
    }
}

impl MemberUpdates {
    pub fn is_empty(&self) -> bool {
        matches!(self, Self::Named(names) if names.is_empty())
    }

    pub fn add(&mut self, name: &str) {
        match self {
            Self::Named(names) if names.len() < NAMES_MAX => drop(names.insert(name.to_owned())),
            Self::Named(_) | Self::All => *self = Self::All,
        }
    }
}
