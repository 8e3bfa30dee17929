//! Tests that each version loads the checkpoints that the other wrote to a bucket, with no peer
//! running.

use std::sync::Arc;

use anyhow::{Result, ensure};
use dayfly_engine::contract::Config;
use dayfly_engine::{Bus, BusConfig, Confirm, Replica, ReplicaOptions, SystemWorld, default_config};
use dayfly_test_support::poll::TIMEOUT;
use dayfly_tests::objects::MemoryObjects;
use serde_json::{Value, json};

use crate::cluster::{Side, get, post};
use crate::earlier::EarlierComponent;
use crate::scenarios::block_on;

/// Alternates the two versions on one bucket. Each overwrites and removes data that the other
/// stored.
pub fn shared_bucket(earlier: &EarlierComponent) -> Result<()> {
    block_on(async {
        let (bucket, mut expected) = (Arc::new(MemoryObjects::default()), None);
        for (round, side) in [Side::Current, Side::Earlier].repeat(3).into_iter().enumerate() {
            let replica = start(earlier, side, &bucket).await?;
            let found = contents(&replica).await?;
            ensure!(expected.is_none_or(|expected| found == expected), "{side:?} reads other data in round {round}");
            // Write a large value first, so that the small writes below are stored as deltas. A
            // delta is stored only if it is much smaller than the checkpoint part that it updates.
            let large = json!({"set": "x".repeat(50_000)});
            write(&replica, &format!("/v1/data/lwwregister/large-{round}"), &large).await?;
            for number in 0..10 {
                let batch = json!([
                    {"type": "gcounter", "key": "visits", "increment": 1},
                    {"type": "lwwregister", "key": number.to_string(), "set": round},
                    {"type": "orset", "key": "members", "add": [[round + 1, number]]},
                    {"type": "orset", "key": "members", "remove": [[round, 2 * number]]},
                ]);
                write(&replica, "/v1/batch", &batch).await?;
            }
            expected = Some(contents(&replica).await?);
            replica.kill();
            let has_deltas = bucket.bodies().iter().any(|body| String::from_utf8_lossy(body).contains("-delta"));
            ensure!(has_deltas || side == Side::Earlier, "no delta was stored in round {round}");
        }
        Ok(())
    })
}

async fn start(earlier: &EarlierComponent, side: Side, bucket: &Arc<MemoryObjects>) -> Result<Replica> {
    let mut options = ReplicaOptions::standing(Config { bootstrap_ms: 0, ..default_config("upgrade") });
    options.objects = Some(bucket.clone());
    (options.confirm, options.confirm_ms, options.save_every_ms) = (Confirm::Stored, TIMEOUT.as_millis() as u64, 0);
    Ok(Replica::start(&earlier.runtime(side)?, Arc::new(Bus::new(BusConfig::default())), SystemWorld, options).await?)
}

async fn contents(replica: &Replica) -> Result<Value> {
    Ok(get(replica, "/v1/data").await?["values"].take())
}

async fn write(replica: &Replica, path: &str, body: &Value) -> Result<()> {
    let response = replica.invoke(post(path, &body.to_string())).await?;
    ensure!(response.status == 200, "{path}: {}", String::from_utf8_lossy(&response.body));
    Ok(())
}
