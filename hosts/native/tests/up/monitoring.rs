//! Tests the monitoring features of `dayfly up`: metrics, readiness and request ids.

use serde_json::json;

use super::cluster::UpTestCluster;
use super::exposition;
use super::http::RawHttpResponse;
use super::increment;

#[test]
fn metrics_are_well_formed_and_count_requests() {
    let cluster = UpTestCluster::start(&["--replicas", "2"]);
    for _ in 0..3 {
        assert_eq!(increment(&cluster).status, 200);
    }
    assert_eq!(cluster.get("/v1/data/nosuchtype/x").status, 400);
    let response = cluster.get("/metrics");
    assert_eq!(response.header("content-type"), Some("text/plain; version=0.0.4; charset=utf-8"));
    let samples = exposition::read(&response.text());
    let sample = |series: &str| *samples.get(series).unwrap_or_else(|| panic!("no {series}: {}", response.text()));
    assert_eq!(sample("dayfly_requests_total{status=\"2xx\"}"), 3.0);
    assert_eq!(sample("dayfly_requests_total{status=\"4xx\"}"), 1.0);
    assert_eq!(sample("dayfly_operations_total"), 3.0);
    assert_eq!(sample("dayfly_members{state=\"awake\"}"), 2.0);
    assert!(sample("dayfly_process_resident_memory_bytes") > 1e6);
    let mut sent = 0.0;
    for replica in ["local-1", "local-2"] {
        assert_eq!(sample(&format!("dayfly_connected{{replica=\"{replica}\"}}")), 1.0);
        sent += sample(&format!("dayfly_frames_total{{replica=\"{replica}\",direction=\"sent\",route=\"everyone\"}}"));
        let count = sample(&format!("dayfly_confirm_seconds_count{{replica=\"{replica}\"}}"));
        assert_eq!(sample(&format!("dayfly_confirm_seconds_bucket{{replica=\"{replica}\",le=\"+Inf\"}}")), count);
    }
    assert!(sent >= 3.0, "each write was confirmed: {sent}");
    let writing = cluster.send("POST", "/metrics", &json!({}));
    assert_eq!((writing.status, writing.header("allow")), (405, Some("GET, HEAD")));
}

#[test]
fn only_failures_count_as_server_errors() {
    let cluster = UpTestCluster::start(&["--replicas", "1", "--store-mib", "1"]);
    cluster.wait_for_response("/readyz", |response| response.status == 200);
    assert_eq!(cluster.get("/v1/data/gcounter/n?until=1").status, 503);
    let large = json!({"set": "x".repeat(60_000)});
    assert!((0..100).any(|n| cluster.send("POST", &format!("/v1/data/lwwregister/{n}"), &large).status == 507));
    let samples = exposition::read(&cluster.get("/metrics").text());
    assert_eq!(samples["dayfly_requests_total{status=\"5xx\"}"], 1.0);
    assert_eq!(samples["dayfly_request_failures_total{code=\"store_full\"}"], 1.0);
    assert!(samples["dayfly_requests_total{status=\"expected\"}"] >= 1.0);
}

#[test]
fn metrics_of_many_replicas_are_aggregated() {
    let cluster = UpTestCluster::start(&["--replicas", "65"]);
    // Replicas connect one at a time, so wait until all are connected.
    cluster.wait_for_response("/metrics", |response| {
        exposition::read(&response.text()).get("dayfly_connected") == Some(&65.0)
    });
    let page = cluster.get("/metrics").text();
    let samples = exposition::read(&page);
    assert!(!page.contains("replica=\""), "{page}");
    // When many replicas are awake, a new one does not broadcast its arrival itself. It sends the
    // message to the combiner, so count that route too.
    let sent = |route: &str| samples[&format!("dayfly_frames_total{{direction=\"sent\",route=\"{route}\"}}")];
    assert!(sent("everyone") + sent("combiner") >= 65.0, "each said that it is awake: {page}");
}

#[test]
fn a_cluster_is_ready_once_a_replica_is_complete() {
    let cluster = UpTestCluster::start(&["--replicas", "2"]);
    cluster.wait_for_response("/readyz", |response| response.status == 200);
    assert_eq!(cluster.get("/healthz").body, b"ok\n");
}

#[test]
fn request_id_is_echoed_or_generated() {
    let cluster = UpTestCluster::start(&["--replicas", "1"]);
    let get_status = |header: &str| -> RawHttpResponse {
        let mut connection = cluster.connect();
        connection.write(
            format!("GET /v1/status HTTP/1.1\r\nhost: localhost\r\n{header}connection: close\r\n\r\n").as_bytes(),
        );
        connection.read_response()
    };
    assert_eq!(get_status("x-request-id: mine-1\r\n").header("x-request-id"), Some("mine-1"));
    let generated = get_status("").header("x-request-id").expect("one is made").to_owned();
    assert_eq!(generated.len(), 16);
    let long = format!("x-request-id: {}\r\n", "x".repeat(65));
    assert_eq!(get_status(&long).header("x-request-id").map(str::len), Some(16));
}
