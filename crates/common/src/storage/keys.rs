//! The names of a cluster's values in a key-value store.

const DELTA_SUFFIX: &str = "-delta";
/// Ends the stamp of a delta from a replica that had finished bootstrapping.
pub(super) const COMPLETE_MARK: &str = "-complete";
/// Ends the key of a merged delta, after its size.
const MERGED_SUFFIX: &str = "-bytes-delta";
/// Separates a pass's id from the cursor at which its next step begins.
const STEP_MARK: &str = "-pass-";
/// Stands for the cursor after the last step.
const END: &str = "end";

/// What a key holds. The steps of a pass sort from its last to its first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum KeyKind<'a> {
    /// A frame of writes, which older versions stored instead of a delta.
    Write,
    Delta,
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

/// Builds and classifies the keys of one cluster.
pub(super) struct StoreKeys {
    prefix: String,
    /// The prefix in a store from an early release. Such keys are only loaded and deleted.
    slash_prefix: String,
}

impl StoreKeys {
    pub(super) fn new(cluster: &str) -> Self {
        Self { prefix: format!("dayfly:{cluster}:"), slash_prefix: format!("dayfly/{cluster}/") }
    }

    pub(super) fn checkpoint(&self, stamp: &str) -> String {
        format!("{}state:{stamp}", self.prefix)
    }

    pub(super) fn delta(&self, stamp: &str) -> String {
        self.checkpoint(stamp) + DELTA_SUFFIX
    }

    /// The key states the size, because a listing does not.
    pub(super) fn merged_delta(&self, stamp: &str, bytes: usize) -> String {
        self.checkpoint(&format!("{stamp}-{bytes}{MERGED_SUFFIX}"))
    }

    /// The step's own `stamp` keeps two instances that take the same step from sharing a key.
    pub(super) fn step(&self, pass: &str, next: Option<&str>, stamp: &str) -> String {
        self.checkpoint(&format!("{pass}{STEP_MARK}{}_{stamp}", next.unwrap_or(END)))
    }

    pub(super) fn plan(&self, pass: &str) -> String {
        format!("{}plan:{pass}", self.prefix)
    }

    pub(super) fn lock(&self, at_ms: u64, stamp: &str) -> String {
        format!("{}lock:{at_ms}-{stamp}", self.prefix)
    }

    /// Returns the stamp in the key of a delta.
    pub(super) fn stamp_of_delta<'a>(&self, key: &'a str) -> Option<&'a str> {
        key.strip_prefix(&self.checkpoint(""))?.strip_suffix(DELTA_SUFFIX)
    }

    /// Returns `None` for a key that does not belong to this cluster.
    pub(super) fn kind<'a>(&self, key: &'a str) -> Option<KeyKind<'a>> {
        let split = |prefix: &str, separator: char| key.strip_prefix(prefix)?.split_once(separator);
        let (kind, name) = split(&self.prefix, ':').or_else(|| split(&self.slash_prefix, '/'))?;
        Some(match kind {
            "write" => KeyKind::Write,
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
    key.rsplit([':', '/', '_']).next().unwrap_or_default()
}

/// Returns the size of a merged delta, or `None` for any other key.
pub(super) fn merged_bytes(key: &str) -> Option<usize> {
    key.strip_suffix(MERGED_SUFFIX)?.rsplit('-').next()?.parse().ok()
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
                (keys.lock(at_ms, &stamp), KeyKind::Lock { at_ms }),
            ] {
                prop_assert_eq!(keys.kind(&key), Some(kind));
                prop_assert_eq!(StoreKeys::new("cc").kind(&key), None);
            }
            prop_assert_eq!(merged_bytes(&keys.merged_delta(&stamp, bytes)), Some(bytes));
            prop_assert_eq!(merged_bytes(&keys.delta(&stamp)), None);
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
