//! Member formats: the version of the features that a replica can decode.
//!
//! Replicas of the oldest builds drop any frame with unknown content, even a new field in a member
//! record, but they relay a member's host string unchanged. The format is therefore announced as a
//! suffix of that string, as in `native+6`. No suffix means the format of those builds.

/// The version of the features that a replica can decode. Each version includes the features of all
/// earlier ones.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Formats(u8);

/// The maximum length of a host string in bytes, including the suffix.
const HOST_MAX_BYTES: usize = 32;
/// A second suffix, added to the host string by a replica that has disabled folding (garbage
/// collection of dead writers). Older versions read only the last suffix, so they take the replica
/// for format 3, which does not support folding.
const HOLDS_FOLDING: &str = "+3";

impl Formats {
    /// Adds expiry entries and write-once registers.
    pub const WITH_EXPIRY: Self = Self(1);
    /// Adds the `dayfly-observed` header, which earlier versions ignore, and counter baselines
    /// (records of deleted amounts).
    pub const WITH_OBSERVED: Self = Self(2);
    /// Adds the `idempotency-key` header and the entries that cancel a retried increment.
    pub const WITH_IDEMPOTENCY: Self = Self(3);
    /// Adds garbage collection of dead writers, transfers of writer ids and shortened session
    /// tokens.
    pub const WITH_FOLDING: Self = Self(4);
    /// Adds views, triggers, and the types `bcounter`, `lexcounter`, `twopset` and `pair`.
    pub const WITH_PROGRAMS: Self = Self(5);
    /// Adds the TTL encoding that separates an item's successive lifetimes (generations), and
    /// idempotency keys scoped to an access token's subject.
    pub const WITH_GENERATIONS: Self = Self(6);
    /// The format of this build.
    pub const OWN: Self = Self::WITH_GENERATIONS;

    /// Appends this format as a suffix to a host string. Returns `host` unchanged if the result
    /// would be too long.
    pub fn tag_host(self, host: &str, holds_folding: bool) -> String {
        let tagged = format!("{host}+{}{}", self.0, if holds_folding { HOLDS_FOLDING } else { "" });
        if tagged.len() <= HOST_MAX_BYTES { tagged } else { host.to_owned() }
    }

    /// Returns whether the replica with this host string supports the garbage collection of dead
    /// writers and has not disabled it.
    pub fn allows_folding(tagged: &str) -> bool {
        Self::split_suffix(tagged).is_some_and(|(_, formats)| formats >= Self::WITH_FOLDING)
    }

    /// Splits a host string built by [`Self::tag_host`] into the host name and the format.
    pub fn of_host(tagged: &str) -> (&str, Self) {
        let holding = tagged.strip_suffix(HOLDS_FOLDING).and_then(Self::split_suffix);
        let holding = holding.filter(|(_, formats)| *formats >= Self::WITH_PROGRAMS);
        holding.or_else(|| Self::split_suffix(tagged)).unwrap_or((tagged, Self::default()))
    }

    fn split_suffix(tagged: &str) -> Option<(&str, Self)> {
        tagged.rsplit_once('+').and_then(|(host, formats)| Some((host, Self(formats.parse().ok()?))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_round_trips_through_host_string() {
        assert_eq!(Formats::OWN.tag_host("native", false), "native+6");
        let holding = Formats::OWN.tag_host("native", true);
        assert_eq!(Formats::of_host(&holding), ("native", Formats::OWN));
        assert_eq!(
            [&*holding, "native+3", "native+4", "native+5"].map(Formats::allows_folding),
            [false, false, true, true]
        );
        for host in ["", "native", "a+b", &"x".repeat(30)] {
            assert_eq!(Formats::of_host(&Formats::OWN.tag_host(host, false)), (host, Formats::OWN));
            assert_eq!(Formats::of_host(host), (host, Formats::default()));
        }
        let long = "x".repeat(31);
        assert_eq!(Formats::OWN.tag_host(&long, false), long, "members reject longer host strings");
    }
}
