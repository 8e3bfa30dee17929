//! A long poll ends when its value changes or its time is up, and no sooner.

use dayfly_runtime::{parse_headers, request};

use crate::support::Host;

const KEY: &str = "/v1/data/lwwregister/k";

/// Writes the key, and starts a long poll of it.
fn poll_after(host: &mut Host, write: &str, seconds: u32) -> u32 {
    assert_eq!(host.call("POST", KEY, write).status, 200);
    let headers = parse_headers(&host.call("GET", KEY, "").headers).expect("the headers are valid");
    let (_, etag) = headers.into_iter().find(|(name, _)| name == "etag").expect("a read has an ETag");
    let mut poll = request("GET".to_owned(), KEY.to_owned(), Vec::new());
    poll.headers = vec![("if-none-match".to_owned(), etag), ("prefer".to_owned(), format!("wait={seconds}"))];
    host.send(poll)
}

#[test]
fn unchanged_value_ends_the_poll_at_its_timeout() {
    let mut host = Host::start();
    let id = poll_after(&mut host, r#"{"set":1}"#, 20);
    let began_ms = host.now_ms();
    assert_eq!(host.wait_for(id).status, 304);
    assert!((20_000..20_100).contains(&(host.now_ms() - began_ms)), "{} ms", host.now_ms() - began_ms);
}

#[test]
fn expiry_ends_the_poll() {
    let mut host = Host::start();
    let began_ms = host.now_ms();
    let id = poll_after(&mut host, r#"{"set":1,"expires_in":5}"#, 20);
    assert_eq!(host.wait_for(id).status, 404);
    assert!((5_000..5_500).contains(&(host.now_ms() - began_ms)), "{} ms", host.now_ms() - began_ms);
}

#[test]
fn poll_shows_a_write_only_once_it_is_stored() {
    let mut host = Host::start();
    let id = poll_after(&mut host, r#"{"set":1}"#, 20);
    host.run_for(1_000);
    host.is_disk_stalled = true;
    host.post(KEY, r#"{"set":2}"#);
    host.run_for(2_000);
    assert!(host.responses.is_empty(), "{:?}", host.responses);

    host.is_disk_stalled = false;
    assert!(host.wait_for(id).body.contains(r#""value":2"#));
}
