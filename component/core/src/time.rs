//! The time and randomness that the host passes to each call. This crate never reads a clock or a
//! system RNG itself.

/// Wall-clock time in milliseconds since 1970-01-01 UTC.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Timestamp(pub u64);

impl Timestamp {
    /// Adds a duration in milliseconds, saturating on overflow.
    pub fn plus_ms(self, span_ms: u64) -> Self {
        Self(self.0.saturating_add(span_ms))
    }

    /// Returns the milliseconds from `earlier` to this time, or 0 if `earlier` is later.
    pub fn since_ms(self, earlier: Self) -> u64 {
        self.0.saturating_sub(earlier.0)
    }
}

/// The current time and the source of randomness for one call on a replica.
pub struct Turn<'a> {
    /// The wall-clock time, which may jump in either direction.
    pub now: Timestamp,
    /// Returns 64 random bits per call. Replica names, writer ids and session ids derive from it,
    /// so two replicas must never share a generator state.
    pub chance: &'a mut dyn FnMut() -> u64,
}
