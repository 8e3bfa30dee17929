//! How new writes reach all replicas. Each waits in the [`outbox`] until the broker has it, and goes one of three ways:
//!
//! - *directly*: every replica sends its writes to everyone;
//! - *combined*, where many are awake: all send to one replica, which joins what it gets and sends that to everyone
//!   ([`combining`]; [`share_watch`] notices if it does not);
//! - *along an overlay*, if the host has named neighbours: each replica sends to those alone, and they pass it on ([`overlay`]).
//!
//! A broker may also keep what was sent to everyone, as a log ([`snapshot`]; [`log_check`] fills one that the broker has lost).

pub mod combining;
pub mod log_check;
pub mod outbox;
pub mod overlay;
pub mod share_watch;
pub mod snapshot;
