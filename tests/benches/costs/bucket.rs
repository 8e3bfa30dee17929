//! The object-store traffic of three replicas that get one increment a second, projected to a day.
//!
//! Time runs faster: increments and periodic saves keep their ratio of ten to one.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use anyhow::{Result, ensure};
use bytes::Bytes;
use dayfly_engine::broker::BoxFuture;
use dayfly_engine::contract::{Config, Request};
use dayfly_engine::{
    Bus, BusConfig, Chance, Confirm, Objects, Replica, ReplicaOptions, SystemWorld, VaultError, usual_config,
};
use dayfly_tests::component::runtime;
use serde_json::{Value, json};

use crate::Case;

/// The size is that of the state in kilobytes.
pub const CASES: [Case; 2] = [
    ("bucket", 220, |kilobytes| measure(kilobytes, Confirm::Broker)),
    ("bucket-stored", 220, |kilobytes| measure(kilobytes, Confirm::Stored)),
];

const SECOND_MS: u64 = 8;
/// An hour.
const INCREMENTS: u64 = 3_600;
const VALUE_BYTES: usize = 100;

#[derive(Default)]
struct Store(Mutex<State>);

#[derive(Default)]
struct State {
    objects: BTreeMap<String, Bytes>,
    traffic: Traffic,
}

#[derive(Clone, Copy, Default)]
struct Traffic {
    uploaded_bytes: u64,
    puts: u64,
    lists: u64,
    gets: u64,
}

impl Store {
    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock().expect("no thread panicked")
    }

    fn request<T: Send + 'static>(&self, work: impl FnOnce(&mut State) -> T) -> BoxFuture<'_, Result<T, VaultError>> {
        Box::pin(std::future::ready(Ok(work(&mut self.state()))))
    }
}

impl fmt::Display for Store {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("memory")
    }
}

impl Objects for Store {
    fn list(&self) -> BoxFuture<'_, Result<BTreeMap<String, usize>, VaultError>> {
        self.request(|state| {
            state.traffic.lists += 1;
            state.objects.iter().map(|(key, body)| (key.clone(), body.len())).collect()
        })
    }

    fn get(&self, key: String, _: usize) -> BoxFuture<'_, Result<Option<Bytes>, VaultError>> {
        self.request(|state| {
            state.traffic.gets += 1;
            state.objects.get(&key).cloned()
        })
    }

    fn put(&self, key: String, body: Bytes) -> BoxFuture<'_, Result<(), VaultError>> {
        self.request(|state| {
            state.traffic.puts += 1;
            state.traffic.uploaded_bytes += body.len() as u64;
            state.objects.insert(key, body);
        })
    }

    fn delete(&self, key: String) -> BoxFuture<'_, Result<(), VaultError>> {
        self.request(|state| drop(state.objects.remove(&key)))
    }
}

async fn write(replica: &Replica, batch: Value) -> Result<()> {
    let (method, path, body) = ("POST".into(), "/v1/batch".into(), batch.to_string().into_bytes());
    let response = replica.invoke(Request { method, path, query: String::new(), headers: Vec::new(), body }).await?;
    ensure!(response.status == 200, "{}", String::from_utf8_lossy(&response.body));
    Ok(())
}

#[tokio::main(flavor = "current_thread")]
async fn measure(kilobytes: usize, confirm: Confirm) -> Result<Value> {
    let (store, bus, mut replicas) = (Arc::new(Store::default()), Arc::new(Bus::new(BusConfig::default())), Vec::new());
    for name in ["a", "b", "c"] {
        let mut options =
            ReplicaOptions::standing(Config { name: Some(name.into()), bootstrap_ms: 0, ..usual_config("c") });
        options.objects = Some(store.clone());
        (options.confirm, options.save_every_ms) = (confirm, 10 * SECOND_MS);
        replicas.push(Replica::start(&runtime()?, bus.clone(), SystemWorld, options).await?);
    }
    // The same replica writes the state and the increments, so that they share checkpoint parts.
    for first in (0..kilobytes * 1000 / (VALUE_BYTES + 25)).step_by(80) {
        let set = |key: usize| json!({"type": "lwwregister", "key": key.to_string(), "set": "x".repeat(VALUE_BYTES)});
        write(&replicas[0], (first..first + 80).map(set).collect()).await?;
    }
    tokio::time::sleep(Duration::from_secs(2)).await;
    store.state().traffic = Traffic::default();
    let (mut seconds, mut random) = (tokio::time::interval(Duration::from_millis(SECOND_MS)), Chance::new(1));
    for _ in 0..INCREMENTS {
        seconds.tick().await;
        write(&replicas[0], json!([{"type": "gcounter", "key": random.below(100).to_string(), "increment": 1}]))
            .await?;
    }
    let state = store.state();
    let Traffic { uploaded_bytes, puts, lists, gets } = state.traffic;
    let [uploaded_bytes, puts, lists, gets] =
        [uploaded_bytes, puts, lists, gets].map(|count| count * 86_400 / INCREMENTS);
    let stored_bytes: usize = state.objects.values().map(Bytes::len).sum();
    Ok(
        json!({"uploaded_bytes": uploaded_bytes, "puts": puts, "lists": lists, "gets": gets, "stored_bytes": stored_bytes}),
    )
}
