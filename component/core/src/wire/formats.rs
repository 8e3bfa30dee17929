//! Which formats a replica understands.
//!
//! Replicas of the first version drop a frame that holds anything unknown to them, even a field of a record; the text that names a
//! member's host they pass on as it is. So that text tells it: `native+6`. Who says nothing there understands the first version's.

/// The formats of a version. Each has those of the versions before.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Formats(u8);

/// The most bytes of a host's text.
const HOST_MAX_BYTES: usize = 32;
/// Follows the formats of a replica that holds folding back. Earlier versions read only this, as the last format without folding.
const HOLDS_FOLDING: &str = "+3";

impl Formats {
    /// Statements on when something ends, and registers that are set once.
    pub const WITH_ENDS: Self = Self(1);
    /// Baselines of counters, and the header `dayfly-observed`, which earlier versions ignore.
    pub const WITH_OBSERVED: Self = Self(2);
    /// The header `idempotency-key`, with entries that undo a repeated increment.
    pub const WITH_REPEATS: Self = Self(3);
    /// Folding, writer ids that are handed on, and abridged tokens.
    pub const WITH_FOLDING: Self = Self(4);
    /// Views, triggers, and the types `bcounter`, `lexcounter`, `twopset` and `pair`.
    pub const WITH_PROGRAMS: Self = Self(5);
    /// TTLs with spans, covers and generation cells, and idempotency keys with a scope.
    pub const WITH_GENERATIONS: Self = Self(6);
    /// Those of this version.
    pub const OWN: Self = Self::WITH_GENERATIONS;

    /// The text of a host whose replica understands these. Where there is no room it says nothing.
    pub fn told_with(self, host: &str, holds_folding: bool) -> String {
        let told = format!("{host}+{}{}", self.0, if holds_folding { HOLDS_FOLDING } else { "" });
        if told.len() <= HOST_MAX_BYTES { told } else { host.to_owned() }
    }

    /// Whether the replica that tells this text lets the cluster fold.
    pub fn lets_fold(told: &str) -> bool {
        Self::last_of(told).is_some_and(|(_, formats)| formats >= Self::WITH_FOLDING)
    }

    /// The host, and what its replica understands, by the text that [`Self::told_with`] made.
    pub fn of_host(told: &str) -> (&str, Self) {
        let holding = told.strip_suffix(HOLDS_FOLDING).and_then(Self::last_of);
        let holding = holding.filter(|(_, formats)| *formats >= Self::WITH_PROGRAMS);
        holding.or_else(|| Self::last_of(told)).unwrap_or((told, Self::default()))
    }

    fn last_of(told: &str) -> Option<(&str, Self)> {
        told.rsplit_once('+').and_then(|(host, formats)| Some((host, Self(formats.parse().ok()?))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_tells_what_it_understands() {
        assert_eq!(Formats::OWN.told_with("native", false), "native+6");
        let holding = Formats::OWN.told_with("native", true);
        assert_eq!(Formats::of_host(&holding), ("native", Formats::OWN));
        assert_eq!([&*holding, "native+3", "native+4", "native+5"].map(Formats::lets_fold), [false, false, true, true]);
        for host in ["", "native", "a+b", &"x".repeat(30)] {
            assert_eq!(Formats::of_host(&Formats::OWN.told_with(host, false)), (host, Formats::OWN));
            assert_eq!(Formats::of_host(host), (host, Formats::default()));
        }
        let long = "x".repeat(31);
        assert_eq!(Formats::OWN.told_with(&long, false), long, "no member takes a longer one");
    }
}
