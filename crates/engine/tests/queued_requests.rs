//! Tests the order of the requests that wait at a replica.

use std::sync::Arc;

use dayfly_engine::contract::Config;
use dayfly_engine::{Bus, BusConfig, Replica, ReplicaOptions, SystemWorld};
use futures_util::future::join_all;

use crate::guest;
use crate::replica::{call, increment, runtime, text};

async fn start() -> Replica {
    let options = ReplicaOptions::standing(Config { bootstrap_ms: 0, ..guest::config("c", "a") });
    Replica::start(&runtime(), Arc::new(Bus::new(BusConfig::default())), SystemWorld, options).await.expect("it starts")
}

// These tests have one thread, so all requests are queued before the replica runs.
#[tokio::test]
async fn waiting_requests_keep_their_order() {
    let replica = start().await;
    increment(&replica).await;
    let responses = join_all((0..30).map(|_| increment(&replica))).await;
    for (value, response) in (2..).zip(responses) {
        assert!(text(&response).ends_with(&format!(":{value}}}")), "{}", text(&response));
    }
}

#[tokio::test]
async fn requests_behind_large_responses_run_once_and_in_order() {
    let (replica, large) = (start().await, "/v1/data/lwwregister/large");
    call(&replica, "POST", large, &format!(r#"{{"set":"{}"}}"#, "x".repeat(60_000))).await;
    let pairs = (0..15).map(|_| async { tokio::join!(call(&replica, "GET", large, ""), increment(&replica)) });
    for (value, (read, written)) in (1..).zip(join_all(pairs).await) {
        assert!(read.body.len() > 60_000);
        assert!(text(&written).ends_with(&format!(":{value}}}")), "{}", text(&written));
    }
}

#[tokio::test]
async fn decrements_that_wait_together_do_not_oversell() {
    let (replica, stock) = (start().await, "/v1/data/bcounter/stock");
    call(&replica, "POST", stock, r#"{"increment":7}"#).await;
    let responses = join_all((0..20).map(|_| call(&replica, "POST", stock, r#"{"decrement":1}"#))).await;
    assert_eq!(responses.iter().filter(|response| response.status == 200).count(), 7);
}
