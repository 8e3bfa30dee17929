//! Checks how long a fresh read waits for a bucket.

use dayfly_core::http::{Request, Response};
use dayfly_core::replica::{LogEnd, Replica};
use dayfly_core::time::Timestamp;

use crate::stepped::{BEGIN, SteppedReplica, bodies};

const LEASE: &str = "dayfly-lease";

fn read_log(stepped: &mut SteppedReplica, at: u64) {
    let end = LogEnd { read_at: Timestamp(BEGIN + at), bucket_time: None };
    stepped.call(at, |replica, turn| replica.merge_log((&[], &[]), Some(end), turn)).unwrap();
}

/// Returns the response to a fresh read, if the bucket is silent for `silent_ms`.
fn read_after_silence(silent_ms: u64) -> Response {
    let mut stepped = SteppedReplica::start("a", 32, 1);
    stepped.replica.use_bucket();
    read_log(&mut stepped, 0);
    stepped.call(0, |replica, turn| replica.wake(Timestamp(BEGIN + 60_000), turn));
    let headers = vec![("dayfly-fresh".to_owned(), "true".to_owned())];
    let mut read = Request { method: "GET".into(), path: "/v1/data/gcounter/n".into(), headers, ..Request::default() };
    let held = stepped.call(0, |replica, turn| replica.invoke(&read, turn));
    let mut probes = bodies(&held.effects);
    read.headers.push(held.headers.into_iter().find(|(name, _)| name == LEASE).unwrap());
    for at in (0..silent_ms).step_by(250) {
        probes.extend(bodies(&stepped.call(at, Replica::tick)));
    }
    read_log(&mut stepped, silent_ms);
    stepped.call(silent_ms, |replica, turn| replica.receive(&probes, turn));
    stepped.call(silent_ms, |replica, turn| replica.invoke(&read, turn))
}

#[test]
fn fresh_read_outlasts_one_lost_request_but_not_two() {
    assert_eq!(read_after_silence(4_200).status, 404);
    let failed = read_after_silence(8_200);
    assert_eq!(failed.status, 503);
    assert!(failed.headers.iter().all(|(name, _)| name != LEASE));
}
