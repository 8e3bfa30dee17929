//! The names of a cluster's values in a key-value store or a directory.

use super::part_files;

const DELTA_SUFFIX: &str = "-delta";
/// Ends the stamp of a delta from a replica that had finished bootstrapping.
pub(super) const COMPLETE_MARK: &str = "-complete";
/// Follows the size of a value in its key.
const SIZE_SUFFIX: &str = "-bytes";
/// Windows does not allow colons in file names.
const FILE_SEPARATOR: char = '+';
/// Separates a pass's id from the cursor at which its next step begins.
const STEP_MARK: &str = "-pass-";
/// Stands for the cursor after the last step.
const END: &str = "end";

/// What a key holds. The steps of a pass sort from its last to its first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum KeyKind<'a> {
    /// A frame of writes, which older versions stored instead of a delta.
    Write,
    /// A file that an older binary wrote.
    PartFile,
    /// A file without data that is deleted after the part files.
    Leftover,
    Delta,
    /// A journal to which its writer may still append.
    Journal {
        id: &'a str,
    },
    /// A sealed journal, with its length if its writer sealed it.
    Sealed {
        bytes: Option<usize>,
    },
    Checkpoint,
    /// One step of a pass. `next` is `None` for its last.
    Step {
        pass: &'a str,
        next: Option<&'a str>,
    },
    /// The keys that an unfinished pass replaces.
    Plan {
        pass: &'a str,
    },
    /// A claim to compact, made at this Unix time.
    Lock {
        at_ms: u64,
    },
}

impl KeyKind<'_> {
    pub(super) fn is_delta(self) -> bool {
        matches!(self, Self::Delta | Self::Sealed { .. })
    }

    pub(super) fn is_checkpoint(self) -> bool {
        matches!(self, Self::PartFile | Self::Checkpoint | Self::Step { .. })
    }
}

/// Builds and classifies the keys of one cluster.
#[derive(Clone)]
pub(super) struct StoreKeys {
    cluster: String,
    separator: char,
    prefix: String,
    /// The prefix in a store from an early release. Such keys are only loaded and deleted.
    slash_prefix: String,
}

impl StoreKeys {
    pub(super) fn new(cluster: &str) -> Self {
        Self::with_separator(cluster, ':')
    }

    pub(super) fn in_directory(cluster: &str) -> Self {
        Self::with_separator(cluster, FILE_SEPARATOR)
    }

    fn with_separator(cluster: &str, separator: char) -> Self {
        let prefix = format!("dayfly{separator}{cluster}{separator}");
        Self { cluster: cluster.to_owned(), separator, prefix, slash_prefix: format!("dayfly/{cluster}/") }
    }

    pub(super) fn is_directory(&self) -> bool {
        self.separator == FILE_SEPARATOR
    }

    pub(super) fn cluster(&self) -> &str {
        &self.cluster
    }

    fn key(&self, kind: &str, name: &str) -> String {
        format!("{}{kind}{}{name}", self.prefix, self.separator)
    }

    pub(super) fn journal(&self, id: &str) -> String {
        self.key("journal", id)
    }

    pub(super) fn sealed(&self, id: &str, bytes: Option<usize>) -> String {
        self.key("sealed", &bytes.map_or_else(|| id.to_owned(), |bytes| format!("{id}-{bytes}{SIZE_SUFFIX}")))
    }

    pub(super) fn adopting(&self, id: &str) -> String {
        self.key("adopting", id)
    }

    pub(super) fn checkpoint(&self, stamp: &str) -> String {
        self.key("state", stamp)
    }

    pub(super) fn delta(&self, stamp: &str) -> String {
        self.checkpoint(stamp) + DELTA_SUFFIX
    }

    /// The key states the size, because a listing does not.
    pub(super) fn merged_delta(&self, stamp: &str, bytes: usize) -> String {
        self.delta(&format!("{stamp}-{bytes}{SIZE_SUFFIX}"))
    }

    /// The step's own `stamp` keeps two instances that take the same step from sharing a key.
    pub(super) fn step(&self, pass: &str, next: Option<&str>, stamp: &str) -> String {
        self.checkpoint(&format!("{pass}{STEP_MARK}{}_{stamp}", next.unwrap_or(END)))
    }

    pub(super) fn plan(&self, pass: &str) -> String {
        self.key("plan", pass)
    }

    pub(super) fn lock(&self, at_ms: u64, stamp: &str) -> String {
        self.key("lock", &format!("{at_ms}-{stamp}"))
    }

    /// Returns the stamp in the key of a delta.
    pub(super) fn stamp_of_delta<'a>(&self, key: &'a str) -> Option<&'a str> {
        key.strip_prefix(&self.checkpoint(""))?.strip_suffix(DELTA_SUFFIX)
    }

    /// Returns `None` for a key that does not belong to this cluster.
    pub(super) fn kind<'a>(&self, key: &'a str) -> Option<KeyKind<'a>> {
        let split = |prefix: &str, separator: char| key.strip_prefix(prefix)?.split_once(separator);
        let (kind, name) = match split(&self.prefix, self.separator) {
            Some(fields) => fields,
            None if !self.is_directory() => split(&self.slash_prefix, '/')?,
            None if part_files::is_leftover(key) => return Some(KeyKind::Leftover),
            None => return part_files::part_key(key).map(|_| KeyKind::PartFile),
        };
        Some(match kind {
            "write" => KeyKind::Write,
            "adopting" => KeyKind::Leftover,
            "journal" => KeyKind::Journal { id: name },
            "sealed" => KeyKind::Sealed { bytes: stated_bytes(name) },
            "plan" => KeyKind::Plan { pass: name },
            "lock" => KeyKind::Lock { at_ms: name.split('-').next()?.parse().ok()? },
            "state" if name.ends_with(DELTA_SUFFIX) => KeyKind::Delta,
            "state" => match name.split_once(STEP_MARK) {
                Some((pass, rest)) => KeyKind::Step { pass, next: rest.split('_').next().filter(|it| *it != END) },
                None => KeyKind::Checkpoint,
            },
            _ => return None,
        })
    }
}

/// Returns the end of a key, which begins with the stamp of its value.
pub(super) fn stamp(key: &str) -> &str {
    key.rsplit([':', FILE_SEPARATOR, '/', '_']).next().unwrap_or_default()
}

/// Returns the size that the key of a merged delta or a sealed journal states.
pub(super) fn stated_bytes(key: &str) -> Option<usize> {
    key.trim_end_matches(DELTA_SUFFIX).strip_suffix(SIZE_SUFFIX)?.rsplit('-').next()?.parse().ok()
}

/// Returns the cluster to which a file in a directory belongs.
pub(super) fn cluster_of_file(name: &str) -> Option<&str> {
    Some(name.strip_prefix("dayfly+")?.split_once(FILE_SEPARATOR)?.0)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn keys_round_trip(stamp in "[0-9a-f]{16}-[0-9a-f]{1,4}", next in prop::option::of("[0-9a-f]{32}-[0-9a-f]{16}"), at_ms: u64, bytes: usize) {
            let (keys, pass, next) = (StoreKeys::new("c"), &*stamp, next.as_deref());
            for (key, kind) in [
                (keys.checkpoint(&stamp), KeyKind::Checkpoint),
                (keys.delta(&stamp), KeyKind::Delta),
                (keys.merged_delta(&stamp, bytes), KeyKind::Delta),
                (keys.step(pass, next, &stamp), KeyKind::Step { pass, next }),
                (keys.plan(pass), KeyKind::Plan { pass }),
                (keys.journal(&stamp), KeyKind::Journal { id: &stamp }),
                (keys.sealed(&stamp, None), KeyKind::Sealed { bytes: None }),
                (keys.sealed(&stamp, Some(bytes)), KeyKind::Sealed { bytes: Some(bytes) }),
                (keys.lock(at_ms, &stamp), KeyKind::Lock { at_ms }),
            ] {
                prop_assert_eq!(keys.kind(&key), Some(kind));
                prop_assert_eq!(StoreKeys::new("cc").kind(&key), None);
            }
            prop_assert_eq!(stated_bytes(&keys.merged_delta(&stamp, bytes)), Some(bytes));
            prop_assert_eq!(stated_bytes(&keys.delta(&stamp)), None);
        }

        #[test]
        fn any_state_key_is_loaded(name in ".*") {
            let key = format!("dayfly:c:state:{name}");
            let kind = StoreKeys::new("c").kind(&key);
            let is_state = matches!(kind, Some(KeyKind::Checkpoint | KeyKind::Delta | KeyKind::Step { .. }));
            prop_assert!(is_state);
        }
    }
}
