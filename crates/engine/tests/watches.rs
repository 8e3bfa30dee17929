//! Tests that watches on a real replica share responses, see their own writes, and free their
//! responses when the last subscriber leaves.

use std::sync::{Arc, LazyLock};
use std::time::Duration;

use dayfly_engine::contract::{Config, Request};
use dayfly_engine::{Bus, BusConfig, Limits, PlainResponse, Replica, ReplicaOptions, Runtime, SystemWorld, Watched};
use serde_json::Value;
use tokio::time::timeout;

use crate::guest;

const VISITS: &str = "/v1/data/gcounter/visits";
const OTHER: &str = "/v1/data/gcounter/other";

async fn start() -> Replica {
    static RUNTIME: LazyLock<Runtime> = LazyLock::new(|| {
        Runtime::new(&guest::replica_component(), Limits { instances: 16, ..Limits::default() }).expect("it compiles")
    });
    let options = ReplicaOptions::standing(Config { bootstrap_ms: 0, ..guest::config("c", "a") });
    Replica::start(&RUNTIME, Arc::new(Bus::new(BusConfig::default())), SystemWorld, options).await.expect("it starts")
}

fn request(method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> Request {
    let headers = headers.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    Request { method: method.into(), path: path.into(), query: String::new(), headers, body: body.into() }
}

/// Posts `operation` to `path` and returns the session token of the write.
async fn write(replica: &Replica, path: &str, operation: &str) -> String {
    let response = replica.invoke(request("POST", path, &[], operation)).await.expect("it runs");
    response.headers.into_iter().find(|(name, _)| name == "dayfly-context").expect("the write succeeds").1
}

async fn increment(replica: &Replica, path: &str) -> String {
    write(replica, path, r#"{"increment":1}"#).await
}

async fn stream(replica: &Replica, path: &str, token: &str) -> Watched {
    let headers = [("accept", "text/event-stream"), ("dayfly-after", token)];
    replica.watch_read(request("GET", path, &headers, "")).await.expect("it runs")
}

async fn next(watched: &mut Watched) -> Arc<PlainResponse> {
    timeout(Duration::from_secs(60), watched.next()).await.expect("a response arrives").expect("it runs")
}

fn value(response: &PlainResponse) -> Value {
    serde_json::from_slice::<Value>(&response.body).expect("it is JSON")["value"].take()
}

#[tokio::test]
async fn streams_share_response_only_with_satisfied_tokens() {
    let replica = start().await;
    let mut first = stream(&replica, VISITS, &increment(&replica, VISITS).await).await;
    let mut second = stream(&replica, VISITS, &increment(&replica, OTHER).await).await;
    assert!(Arc::ptr_eq(&next(&mut first).await, &next(&mut second).await));

    let unsatisfied = increment(&start().await, VISITS).await;
    assert_eq!(next(&mut stream(&replica, VISITS, &unsatisfied).await).await.status, 503);
    assert_eq!(next(&mut stream(&replica, VISITS, "malformed").await).await.status, 400);

    drop(first);
    increment(&replica, VISITS).await;
    assert_eq!(value(&*next(&mut second).await), 2);
}

#[tokio::test]
async fn stream_joining_throttled_watch_reads_own_write() {
    const PATH: &str = "/v1/data/lwwregister/latest";
    let (replica, mut streams) = (start().await, Vec::new());
    let token = increment(&replica, OTHER).await;
    // Many subscribers make the engine throttle re-evaluations of this watch.
    for _ in 0..3_000 {
        streams.push(stream(&replica, PATH, &token).await);
    }
    for number in [1, 2, 2, 3, 3, 4] {
        let token = write(&replica, PATH, &format!(r#"{{"set":{number}}}"#)).await;
        assert_eq!(value(&*next(&mut stream(&replica, PATH, &token).await).await), number);
    }
}

#[tokio::test]
async fn response_is_freed_with_last_subscriber() {
    let replica = start().await;
    let mut watched = stream(&replica, VISITS, &increment(&replica, VISITS).await).await;
    let response = Arc::downgrade(&next(&mut watched).await);
    increment(&replica, OTHER).await;
    assert_ne!(response.strong_count(), 0);
    drop(watched);
    increment(&replica, OTHER).await;
    assert_eq!(response.strong_count(), 0);
}

#[tokio::test]
async fn write_overtakes_shared_poll() {
    let replica = start().await;
    increment(&replica, VISITS).await;
    let poll = request("POST", "/v1/watch", &[], &format!(r#"{{"watches":[{{"path":"{VISITS}"}}]}}"#));
    // The test has one thread, so both requests are queued before the replica runs.
    let (response, _) = tokio::join!(replica.invoke(poll), increment(&replica, VISITS));
    let body: Value = serde_json::from_slice(&response.expect("it runs").body).expect("it is JSON");
    assert_eq!(body["changes"][0]["body"]["value"], 2, "{body}");
}
