//! Which formats a replica understands.
//!
//! Replicas of the first version drop a frame that holds anything unknown to them, even a field of a record; the text that names a
//! member's host they pass on as it is. So that text tells it: `native+5`. Who says nothing there understands the first version's.

/// The formats of a version. Each has those of the versions before.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Formats(u8);

/// The most bytes of a host's text.
const HOST_MAX_BYTES: usize = 32;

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
    /// Those of this version.
    pub const OWN: Self = Self::WITH_PROGRAMS;

    /// The text of a host whose replica understands these. Where there is no room it says nothing.
    /// A leading zero, which earlier versions read past, says that the replica holds folding back.
    pub fn told_with(self, host: &str, holds_folding: bool) -> String {
        let told = format!("{host}+{}{}", if holds_folding { "0" } else { "" }, self.0);
        if told.len() <= HOST_MAX_BYTES { told } else { host.to_owned() }
    }

    /// Whether the replica that tells this text lets the cluster fold.
    pub fn lets_fold(told: &str) -> bool {
        let (host, formats) = Self::of_host(told);
        formats >= Self::WITH_FOLDING && !told[host.len()..].starts_with("+0")
    }

    /// The host, and what its replica understands, by the text that [`Self::told_with`] made.
    pub fn of_host(told: &str) -> (&str, Self) {
        let parts = told.rsplit_once('+').and_then(|(host, formats)| Some((host, Self(formats.parse().ok()?))));
        parts.unwrap_or((told, Self::default()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_tells_what_it_understands() {
        assert_eq!(Formats::OWN.told_with("native"), "native+4");
        for host in ["", "native", "a+b", &"x".repeat(30)] {
            assert_eq!(Formats::of_host(&Formats::OWN.told_with(host)), (host, Formats::OWN));
            assert_eq!(Formats::of_host(host), (host, Formats::default()));
        }
        let long = "x".repeat(31);
        assert_eq!(Formats::OWN.told_with(&long), long, "no member takes a longer one");
    }
}
