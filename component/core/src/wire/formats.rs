//! Member formats, with which a replica announces the rules that it follows.
//!
//! Each replica gossips a *host string* that names its platform. Its format is a suffix of that
//! string, as in `native+8`, so that a new format needs no new wire version.

/// A member format. Stored member records can have any earlier format, and 0 if they have no
/// suffix.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Formats(u8);

/// The maximum length in bytes of a platform name with its suffix, such as `native+8`.
const HOST_MAX_BYTES: usize = 32;
/// An extra suffix, as in `native+8+3`, with which a replica stops the cluster from folding.
const HOLDS_FOLDING: &str = "+3";

impl Formats {
    /// The format of 0.3.0, and of the releases back to 0.1.1.
    pub const PREVIOUS: Self = Self(7);
    /// The format of this build. Its entries are those of [`Self::PREVIOUS`].
    pub const OWN: Self = Self(8);

    /// Appends this format to the platform name `host`, as in `native+8`. Returns `host` unchanged
    /// if the result would be too long.
    pub fn tag_host(self, host: &str, holds_folding: bool) -> String {
        let tagged = format!("{host}+{}{}", self.0, if holds_folding { HOLDS_FOLDING } else { "" });
        if tagged.len() <= HOST_MAX_BYTES { tagged } else { host.to_owned() }
    }

    /// Returns whether the replica that announced `tagged` has disabled folding.
    pub fn holds_folding(tagged: &str) -> bool {
        tagged.ends_with(HOLDS_FOLDING)
    }

    /// Splits a string built by [`Self::tag_host`] into the platform name and the format.
    pub fn of_host(tagged: &str) -> (&str, Self) {
        let tagged = tagged.strip_suffix(HOLDS_FOLDING).unwrap_or(tagged);
        Self::split_suffix(tagged).unwrap_or((tagged, Self::default()))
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
        assert_eq!(Formats::OWN.tag_host("native", false), "native+8");
        let holding = Formats::OWN.tag_host("native", true);
        assert_eq!(Formats::of_host(&holding), ("native", Formats::OWN));
        assert_eq!([&*holding, "native+7+3", "native+7"].map(Formats::holds_folding), [true, true, false]);
        for host in ["", "native", "a+b", &"x".repeat(30)] {
            assert_eq!(Formats::of_host(&Formats::OWN.tag_host(host, false)), (host, Formats::OWN));
            assert_eq!(Formats::of_host(host), (host, Formats::default()));
        }
        let long = "x".repeat(31);
        assert_eq!(Formats::OWN.tag_host(&long, false), long, "members reject longer host strings");
    }
}
