//! Measures the object-store traffic of three replicas that receive one increment per second, and
//! extrapolates it to a day.
//!
//! Time is accelerated, keeping the ratio of ten increments per periodic save.

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Result, ensure};
use bytes::Bytes;
use dayfly_engine::contract::{Config, Request};
use dayfly_engine::{Bus, BusConfig, Confirm, Replica, ReplicaOptions, Rng, SystemWorld, default_config};
use dayfly_tests::component::runtime;
use dayfly_tests::objects::{BilledTraffic, MemoryObjects};
use serde_json::{Value, json};

use crate::CostCase;

/// The object-store cases. Their size parameter is the size of the state in kilobytes.
pub const CASES: [CostCase; 2] = [
    ("bucket", 220, |kilobytes| measure(kilobytes, Confirm::Broker)),
    ("bucket-stored", 220, |kilobytes| measure(kilobytes, Confirm::Stored)),
];

const SECOND_MS: u64 = 8;
/// One simulated hour at one increment per second.
const INCREMENTS: u64 = 3_600;
const VALUE_BYTES: usize = 100;

async fn write(replica: &Replica, batch: Value) -> Result<()> {
    let (method, path, body) = ("POST".into(), "/v1/batch".into(), batch.to_string().into_bytes());
    let response = replica.invoke(Request { method, path, query: String::new(), headers: Vec::new(), body }).await?;
    ensure!(response.status == 200, "{}", String::from_utf8_lossy(&response.body));
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn measure(kilobytes: usize, confirm: Confirm) -> Result<Value> {
    let (store, bus, mut replicas) =
        (Arc::new(MemoryObjects::default()), Arc::new(Bus::new(BusConfig::default())), Vec::new());
    for name in ["a", "b", "c"] {
        let mut options =
            ReplicaOptions::standing(Config { name: Some(name.into()), bootstrap_ms: 0, ..default_config("c") });
        options.objects = Some(store.clone());
        (options.confirm, options.save_every_ms) = (confirm, 10 * SECOND_MS);
        replicas.push(Replica::start(&runtime()?, bus.clone(), SystemWorld, options).await?);
    }
    // Write the initial data at the replica that later receives the increments, so that both are
    // stored in the same checkpoint parts.
    for first in (0..kilobytes * 1000 / (VALUE_BYTES + 25)).step_by(80) {
        let set = |key: usize| json!({"type": "lwwregister", "key": key.to_string(), "set": "x".repeat(VALUE_BYTES)});
        write(&replicas[0], (first..first + 80).map(set).collect()).await?;
    }
    tokio::time::sleep(Duration::from_secs(2)).await;
    store.take_traffic();
    let (mut seconds, mut random) = (tokio::time::interval(Duration::from_millis(SECOND_MS)), Rng::new(1));
    for _ in 0..INCREMENTS {
        seconds.tick().await;
        write(&replicas[0], json!([{"type": "gcounter", "key": random.below(100).to_string(), "increment": 1}]))
            .await?;
    }
    let BilledTraffic { uploaded_bytes, puts, lists, gets } = store.take_traffic();
    let [uploaded_bytes, puts, lists, gets] =
        [uploaded_bytes, puts, lists, gets].map(|count| count * 86_400 / INCREMENTS);
    let stored_bytes: usize = store.bodies().iter().map(Bytes::len).sum();
    Ok(
        json!({"uploaded_bytes": uploaded_bytes, "puts": puts, "lists": lists, "gets": gets, "stored_bytes": stored_bytes}),
    )
}
