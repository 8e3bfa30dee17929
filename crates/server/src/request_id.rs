//! Request ids, which correlate log lines with responses.

use std::sync::LazyLock;
use std::sync::atomic::{AtomicU64, Ordering};

use dayfly_engine::{Rng, SystemWorld, World};
use hyper::http::{HeaderMap, HeaderName, HeaderValue};

/// The header that carries the request id, in both requests and responses.
pub static HEADER: HeaderName = HeaderName::from_static("x-request-id");

/// The maximum length of a client-supplied id, which keeps log lines short.
const CHARS_MAX: usize = 64;

/// Returns the client's request id if it is short and printable, and otherwise generates one.
pub fn of(headers: &HeaderMap) -> HeaderValue {
    let fits = |value: &&HeaderValue| {
        (1..=CHARS_MAX).contains(&value.len()) && value.as_bytes().iter().all(u8::is_ascii_graphic)
    };
    headers.get(&HEADER).filter(fits).cloned().unwrap_or_else(|| {
        // Seed from the OS only once, to avoid a system call per request.
        static SEED: LazyLock<AtomicU64> = LazyLock::new(|| AtomicU64::new(SystemWorld.random_u64()));
        let name = format!("{:016x}", Rng::new(SEED.fetch_add(1, Ordering::Relaxed)).next_u64());
        HeaderValue::try_from(name).expect("hex digits are a valid header value")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_short_printable_ids_are_accepted() {
        let named = |value: &str| {
            let mut headers = HeaderMap::new();
            headers.insert(&HEADER, HeaderValue::from_bytes(value.as_bytes()).expect("the value is valid"));
            of(&headers)
        };
        assert_eq!(named("abc-1"), "abc-1");
        for wrong in ["", "a b", "ü", &"x".repeat(65)] {
            let made = named(wrong);
            assert!(made.len() == 16 && made != wrong, "{wrong}");
        }
        assert_ne!(of(&HeaderMap::new()), of(&HeaderMap::new()));
    }
}
