//! Builds the HTTP requests and frames for the replica and component benchmarks.

use dayfly_core::chunk::Chunk;
use dayfly_core::digest::Digest;
use dayfly_core::dot::Era;
use dayfly_core::frame::{Frame, FrameBody};
use dayfly_core::http::Request;
use dayfly_core::member::MemberRecord;
use dayfly_core::snapshot::LogGrowth;
use dayfly_core::time::Timestamp;

use crate::database::{COUNTER_KEY, LARGE_KEY, NOW, SMALL_KEY};

/// The cluster name.
pub const CLUSTER: &str = "bench";
/// Clock advance between timed batches. It exceeds the write-batching delay, so that each batch
/// includes the cost of encoding the previous batch's frame.
pub const PAUSE_MS: u64 = 10;

fn post(type_name: &str, key: &str, body: String) -> Request {
    Request {
        method: "POST".to_owned(),
        path: format!("/v1/data/{type_name}/{key}"),
        headers: vec![("prefer".to_owned(), "return=minimal".to_owned())],
        body: body.into_bytes(),
        ..Request::default()
    }
}

/// Returns a request that adds `element` to the large set.
pub fn add(element: &str) -> Request {
    post("orset", LARGE_KEY, format!(r#"{{"add":[{element}]}}"#))
}

/// Returns a request that removes `elements` from the large set.
pub fn remove(elements: &[String]) -> Request {
    post("orset", LARGE_KEY, format!(r#"{{"remove":[{}]}}"#, elements.join(",")))
}

/// Returns a request that increments the counter.
pub fn increment() -> Request {
    post("gcounter", COUNTER_KEY, r#"{"increment":1}"#.to_owned())
}

fn get(type_name: &str, key: &str) -> Request {
    Request { method: "GET".to_owned(), path: format!("/v1/data/{type_name}/{key}"), ..Request::default() }
}

/// Returns a request that reads the counter.
pub fn read_counter() -> Request {
    get("gcounter", COUNTER_KEY)
}

/// Returns a request that reads the small set.
pub fn read_set() -> Request {
    get("orset", SMALL_KEY)
}

/// Encodes `chunk` as a delta frame from another replica.
pub fn frame(chunk: Chunk) -> Vec<u8> {
    let sender = MemberRecord {
        name: "another".to_owned(),
        incarnation: 1,
        left: false,
        awake_until: Timestamp(NOW.0 + 60_000),
        host: "".into(),
        region: "".into(),
        zone: "".into(),
    };
    let frame = Frame {
        era: Era::at(NOW),
        sender,
        complete: true,
        root: Digest::default(),
        log: LogGrowth::default(),
        body: FrameBody::Delta(chunk),
    };
    frame.encode(CLUSTER)
}
