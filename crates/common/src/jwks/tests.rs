use proptest::prelude::*;

use super::JwksStep::{Fetch, Proceed, Unavailable, Wait};
use super::*;

const REFRESH_MS: u64 = 300_000;

fn fetched_at(now_ms: u64) -> JwksCache {
    let mut cache = JwksCache::new(REFRESH_MS);
    cache.finish_fetch(Ok("keys".to_owned()), now_ms);
    cache
}

#[test]
fn unknown_key_is_fetched_early_without_delaying_other_tokens() {
    let mut cache = fetched_at(0);
    assert_eq!([9_999, 10_000].map(|now| cache.step(false, now)), [Proceed, Fetch]);
    cache.begin_fetch(10_000);
    assert_eq!([true, false].map(|is_verified| cache.step(is_verified, 10_001)), [Proceed, Wait]);
    assert_eq!(cache.step(false, 20_000), Fetch, "the first fetch was abandoned");
}

#[test]
fn keys_are_refreshed_before_use_after_a_freeze_or_clock_change() {
    for now in [0, 2 * REFRESH_MS, 100 * REFRESH_MS] {
        let mut cache = fetched_at(REFRESH_MS);
        assert_eq!(cache.step(true, now), Fetch);
        cache.begin_fetch(now);
        assert_eq!(cache.step(true, now), Wait);
    }
}

#[test]
fn keys_survive_an_outage_for_one_hour() {
    let (mut cache, end) = (fetched_at(0), REFRESH_MS + 3_600_000);
    cache.finish_fetch(Err("down".to_owned()), end - 1);
    assert_eq!([end - 1, end].map(|now| cache.step(true, now)), [Proceed, Unavailable(load_error("down"))]);
}

proptest! {
    /// Every request runs in a new instance, which knows only the stored value. A fetch succeeds,
    /// fails or never finishes.
    #[test]
    fn fetches_are_limited_and_expired_keys_are_never_used(
        requests in prop::collection::vec(
            (prop_oneof![0..8_000u64, 0..3_000_000u64], any::<(bool, Option<bool>)>()),
            0..80,
        ),
    ) {
        let (entry, empty) = (JwksStoreEntry::new("url", None), JwksCache::new(REFRESH_MS));
        let (mut stored, mut now, mut began, mut succeeded) = (Vec::new(), 0, None::<u64>, None::<u64>);
        for (pause, (is_verified, succeeds)) in requests {
            now += pause;
            let mut cache = entry.decode_newer(&stored, &empty).unwrap_or_else(|| empty.clone());
            if cache.step(is_verified, now) == Fetch {
                prop_assert!(began.replace(now).is_none_or(|before| now - before >= 10_000));
                cache.begin_fetch(now);
                if let Some(succeeds) = succeeds {
                    cache.finish_fetch(if succeeds { Ok(String::new()) } else { Err(String::new()) }, now);
                    succeeded = succeeds.then_some(now).or(succeeded);
                }
                stored = entry.encode(&cache);
            }
            let is_usable = succeeded.is_some_and(|at| now - at < REFRESH_MS + 3_600_000);
            prop_assert!(is_usable || cache.step(is_verified, now) != Proceed);
        }
    }

    #[test]
    fn stored_value_is_authenticated(at: prop::sample::Index, flip in 1..=255u8) {
        let (secret, empty, cache) = ("secret".to_owned().into(), JwksCache::new(REFRESH_MS), fetched_at(7));
        let entry = JwksStoreEntry::new("url", Some(&secret));
        let mut value = entry.encode(&cache);
        prop_assert_eq!(entry.decode_newer(&value, &empty), Some(cache.clone()));
        *at.get_mut(&mut value) ^= flip;
        prop_assert_eq!(entry.decode_newer(&value, &empty), None);
        for other in [JwksStoreEntry::new("url", None), JwksStoreEntry::new("other", Some(&secret))] {
            prop_assert_eq!(entry.decode_newer(&other.encode(&cache), &empty), None);
        }
    }
}
