//! Uses the Rust API that is promised to hosts, by its names in Dayfly 0.1.0. If a change makes
//! this crate fail to compile, add an alias to the library instead of editing this file.

#![allow(deprecated, reason = "the former names must keep working")]

use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

/// Every root export of `dayfly-driver`.
pub mod driver {
    pub use dayfly_driver::{
        Action, BATCH_BYTES_MAX, BATCH_MESSAGES_MAX, Backoff, Driver, Effects, FrameId, Grant, Host, Lease, Now,
        Policy, Receipt, Task, Timestamp, Verdict, Watch, awaits_lease, forget_lease,
    };
}

/// Every root export of `dayfly-engine`.
pub mod engine {
    pub use dayfly_engine::{
        AmqpBroker, AmqpConfig, Artefact, Attachment, Broker, BrokerError, Bus, BusConfig, BusLink, BusStats, Call,
        CallError, CallReply, Calls, Cause, Chance, Confirm, Delivery, DirectoryVault, Ended, Faults, FolderLock, Gate,
        Grant, Instance, InvokeError, Keys, LEAVE_PATIENCE, Latency, Lease, Limits, Link, LinkEvent, Loaded, LogReader,
        Lost, MemoryVault, Objects, Pass, Phase, Received, Replica, ReplicaOptions, Report, Runtime, RuntimeError,
        SERVED_MS, Secret, Sent, Source, StartError, SystemWorld, Target, Traffic, Vault, VaultError, VirtualClock,
        VirtualWorld, Volume, Watched, World, contract, first_name, usual_config,
    };
}

const PATH: &str = "/v1/data/gcounter/visits";
const INCREMENT: &[u8] = br#"{"increment":3}"#;

/// Returns the headers for a request that does not wait for the replica's bootstrap.
fn accept_incomplete() -> Vec<(String, String)> {
    vec![("prefer".to_owned(), "incomplete=accept".to_owned())]
}

/// Increments a counter on the engine, with checkpoints in memory, and returns the response body.
pub async fn write_on_the_engine(component: &[u8]) -> Result<Vec<u8>, Box<dyn Error>> {
    use engine::contract::Request;
    use engine::*;

    let runtime = Runtime::new(component, Limits::default())?;
    let vault: Arc<dyn Vault> = Arc::new(MemoryVault::default());
    let options = ReplicaOptions { vault: Some(vault), ..ReplicaOptions::standing(usual_config("outside")) };
    let replica = Replica::start(&runtime, Arc::new(Bus::new(BusConfig::default())), SystemWorld, options).await?;
    let (method, path, body) = ("POST".to_owned(), PATH.to_owned(), INCREMENT.to_vec());
    let response =
        replica.invoke(Request { method, path, query: String::new(), headers: accept_incomplete(), body }).await?;
    replica.leave().await;
    Ok(response.body)
}

/// Increments a counter on the core, and returns the response body.
pub fn write_on_the_core() -> Result<Vec<u8>, Box<dyn Error>> {
    use dayfly_core::config::Config;
    use dayfly_core::effect::{Receipt, Verdict};
    use dayfly_core::http::Request;
    use dayfly_core::replica::Replica;
    use dayfly_core::time::{Timestamp, Turn};

    let mut state = 1_u64;
    let mut chance = || {
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        state
    };
    let turn = &mut Turn { now: Timestamp(1_800_000_000_000), chance: &mut chance };
    let (mut replica, _) = Replica::start(Config::usual("outside"), turn)?;
    replica.wake(turn.now.plus_ms(60_000), turn);
    let (method, path, body) = ("POST".to_owned(), PATH.to_owned(), INCREMENT.to_vec());
    let response =
        replica.invoke(&Request { method, path, query: String::new(), headers: accept_incomplete(), body }, turn);
    let frames = replica.send_burst(turn).frames;
    let receipts: Vec<_> = frames.iter().map(|frame| Receipt { id: frame.id, verdict: Verdict::Confirmed }).collect();
    replica.settle(&receipts, turn);
    replica.receive(&[], turn);
    replica.tick(turn);
    replica.leave(turn);
    Ok(response.body)
}

/// The types of a host whose frames are only their ids.
pub struct OutsideHost;

impl driver::Host for OutsideHost {
    type Frame = driver::FrameId;
    type Body = Vec<u8>;
    type Request = ();
    type Answer = &'static str;

    fn frame_id(frame: &driver::FrameId) -> driver::FrameId {
        *frame
    }

    fn body_bytes(body: &Vec<u8>) -> usize {
        body.len()
    }
}

/// Returns a driver that holds one response until the broker confirms its frame.
pub fn waiting_driver() -> driver::Driver<OutsideHost> {
    let (second, now) = (Duration::from_secs(1), driver::Now { wall: Duration::ZERO, steady: Duration::ZERO });
    let policy = driver::Policy {
        lease: driver::Lease::Standing { lease_ms: 60_000 },
        confirm: second,
        settle: second,
        prompt: false,
        save_every: second,
        log_over_link: true,
        is_model: false,
    };
    let mut driver = driver::Driver::new(policy, now);
    driver.begin(now);
    driver.linked(0, now);
    driver.answer_after(1, "written", now);
    driver.retain_answers(|answer| *answer == "written");
    driver
}

#[cfg(test)]
mod tests {
    use super::*;

    const EXPECTED: &str = r#"{"key":"visits","type":"gcounter","value":3}"#;

    #[tokio::test(flavor = "multi_thread")]
    async fn engine_serves_a_write() {
        let body = write_on_the_engine(dayfly_embed::COMPONENT).await.unwrap();
        assert_eq!(String::from_utf8_lossy(&body), EXPECTED);
    }

    #[test]
    fn core_serves_a_write() {
        assert_eq!(String::from_utf8_lossy(&write_on_the_core().unwrap()), EXPECTED);
    }

    #[test]
    fn driver_holds_the_response() {
        let driver = waiting_driver();
        assert!(driver.unanswered() == 1 && !driver.is_parting());
    }
}
