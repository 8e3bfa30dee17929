//! Dissemination of new writes. A write stays in the [`outbox`] until the broker confirms it, and
//! reaches the other replicas in one of three modes:
//!
//! - *Direct*: every replica broadcasts its own writes.
//! - *Combined*, when many replicas are awake: all send to one replica, which broadcasts the join
//!   ([`combining`]). [`share_watch`] detects a combiner that hangs.
//! - *Overlay*, when the host has set neighbours: each replica sends only to its neighbours, which
//!   forward the writes ([`overlay`]).
//!
//! The broker may also keep all broadcasts in a log. [`snapshot`] writes the full state to it, and
//! [`log_check`] refills a log that the broker has lost.

pub mod combining;
pub mod log_check;
pub mod outbox;
pub mod overlay;
pub mod share_watch;
pub mod snapshot;
