//! Feature versions, which identify the data that a replica can decode.
//!
//! Each replica gossips a *host string* that names its platform, such as `native`. The oldest
//! builds drop any frame with unknown content, even a new membership field, but they relay this
//! string unchanged. The version is therefore announced as a suffix, as in `native+7`. A string
//! without a suffix comes from one of those builds.

/// The version of the features that a replica can decode. Each version includes the features of all
/// earlier ones.
///
/// Releases announce 0, 5 or 7, and stored data also has members of versions 2 and 6. A feature
/// that first appeared between two of these requires the later one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Formats(u8);

/// The maximum length in bytes of a platform name with its version suffix, such as `native+7`.
const HOST_MAX_BYTES: usize = 32;
/// An extra version suffix, as in `native+7+3`, added by a replica that has disabled folding. Older
/// builds read only the last suffix, so they assume version 3, which does not support folding.
const HOLDS_FOLDING: &str = "+3";

impl Formats {
    /// Adds TTLs and write-once registers.
    pub const WITH_EXPIRY: Self = Self(2);
    /// The same version adds baselines and the `dayfly-observed` header.
    pub const WITH_OBSERVED: Self = Self::WITH_EXPIRY;
    /// Adds views, triggers, and the types `bcounter`, `lexcounter`, `twopset` and `pair`.
    pub const WITH_PROGRAMS: Self = Self(5);
    /// The same version adds the `idempotency-key` header and repeat entries.
    pub const WITH_IDEMPOTENCY: Self = Self::WITH_PROGRAMS;
    /// The same version adds folding, transfers of writer ids and shortened session tokens.
    pub const WITH_FOLDING: Self = Self::WITH_PROGRAMS;
    /// Adds a TTL encoding that distinguishes an expired item from its later re-creation, and
    /// separate idempotency keys for each access token subject.
    pub const WITH_GENERATIONS: Self = Self(6);
    /// Adds the `expire` operation, `ttl_if_none`, and TTLs of whole sets, maps and pairs.
    pub const WITH_KEY_TTLS: Self = Self(7);
    /// The same version adds the option `order` in view definitions.
    pub const WITH_VIEW_ORDER: Self = Self::WITH_KEY_TTLS;
    /// The feature version of this build.
    pub const OWN: Self = Self::WITH_KEY_TTLS;

    /// Appends this version to the platform name `host`, as in `native+7`. Returns `host` unchanged
    /// if the result would be too long.
    pub fn tag_host(self, host: &str, holds_folding: bool) -> String {
        let tagged = format!("{host}+{}{}", self.0, if holds_folding { HOLDS_FOLDING } else { "" });
        if tagged.len() <= HOST_MAX_BYTES { tagged } else { host.to_owned() }
    }

    /// Returns whether the replica that announced `tagged` (such as `native+7`) supports folding
    /// and has not disabled it.
    pub fn allows_folding(tagged: &str) -> bool {
        Self::split_suffix(tagged).is_some_and(|(_, formats)| formats >= Self::WITH_FOLDING)
    }

    /// Splits a string built by [`Self::tag_host`], such as `native+7`, into the platform name and
    /// the feature version.
    pub fn of_host(tagged: &str) -> (&str, Self) {
        let holding = tagged.strip_suffix(HOLDS_FOLDING).and_then(Self::split_suffix);
        let holding = holding.filter(|(_, formats)| *formats >= Self::WITH_PROGRAMS);
        holding.or_else(|| Self::split_suffix(tagged)).unwrap_or((tagged, Self::default()))
    }

    fn split_suffix(tagged: &str) -> Option<(&str, Self)> {
        // This runs several times per request, and `rsplit_once` is slow on short strings.
        let at = tagged.bytes().rposition(|byte| byte == b'+')?;
        Some((&tagged[..at], Self(tagged[at + 1..].parse().ok()?)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_round_trips_through_host_string() {
        assert_eq!(Formats::OWN.tag_host("native", false), "native+7");
        let holding = Formats::OWN.tag_host("native", true);
        assert_eq!(Formats::of_host(&holding), ("native", Formats::OWN));
        assert_eq!(
            [&*holding, "native+3", "native+5", "native+7"].map(Formats::allows_folding),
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
