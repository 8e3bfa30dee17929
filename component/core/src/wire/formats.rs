//! Member formats: the version of the features that a replica can decode.
//!
//! Replicas of the first release drop any frame with unknown content, even a new field in a member
//! record, but they relay a member's host string unchanged. The format is therefore announced as a
//! suffix of that string, as in `native+6`. No suffix means the format of the first release.

/// A member format version. Each version includes the features of all earlier ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Formats(u8);

/// The maximum length of a host string in bytes, including the suffix.
const HOST_MAX_BYTES: usize = 32;
/// A second suffix that marks a replica that has disabled folding. Older versions parse only this
/// suffix, and read it as the last format without folding.
const HOLDS_FOLDING: &str = "+3";

impl Formats {
    /// Adds expiry entries and write-once registers.
    pub const WITH_ENDS: Self = Self(1);
    /// Adds counter baselines and the `dayfly-observed` header, which earlier versions ignore.
    pub const WITH_OBSERVED: Self = Self(2);
    /// Adds the `idempotency-key` header and the entries that cancel a retried increment.
    pub const WITH_REPEATS: Self = Self(3);
    /// Adds folding, writer id handovers and abridged session tokens.
    pub const WITH_FOLDING: Self = Self(4);
    /// Adds views, triggers, and the types `bcounter`, `lexcounter`, `twopset` and `pair`.
    pub const WITH_PROGRAMS: Self = Self(5);
    /// Adds TTLs with spans, covers and generation cells, and scoped idempotency keys.
    pub const WITH_GENERATIONS: Self = Self(6);
    /// The format of this build.
    pub const OWN: Self = Self::WITH_GENERATIONS;

    /// Appends this format as a suffix to a host string. Returns `host` unchanged if the result
    /// would be too long.
    pub fn told_with(self, host: &str, holds_folding: bool) -> String {
        let told = format!("{host}+{}{}", self.0, if holds_folding { HOLDS_FOLDING } else { "" });
        if told.len() <= HOST_MAX_BYTES { told } else { host.to_owned() }
    }

    /// Returns whether the replica with this host string supports folding and has not disabled it.
    pub fn lets_fold(told: &str) -> bool {
        Self::last_of(told).is_some_and(|(_, formats)| formats >= Self::WITH_FOLDING)
    }

    /// Splits a host string built by [`Self::told_with`] into the host name and the format.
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
        assert_eq!(Formats::OWN.told_with(&long, false), long, "members reject longer host strings");
    }
}
