//! Tracks which member records still have to be sent to a peer, such as an overlay neighbour.

use std::collections::BTreeSet;

pub enum News {
    Of(BTreeSet<String>),
    OfAll,
}

/// The maximum number of individual names. Above it, the whole member list is sent.
const NEWS_MAX: usize = 1_000;

impl Default for News {
    fn default() -> Self {
        Self::Of(BTreeSet::new())
    }
}

impl News {
    pub fn is_empty(&self) -> bool {
        matches!(self, Self::Of(names) if names.is_empty())
    }

    pub fn add(&mut self, name: &str) {
        match self {
            Self::Of(names) if names.len() < NEWS_MAX => drop(names.insert(name.to_owned())),
            Self::Of(_) | Self::OfAll => *self = Self::OfAll,
        }
    }
}
