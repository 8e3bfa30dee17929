//! Exhaustive checks of small protocol models, with Stateright.

mod folding;
mod retries;
