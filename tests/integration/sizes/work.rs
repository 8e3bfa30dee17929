//! Counts the work of the commonest calls: the component's Wasmtime fuel, which is about one unit
//! per instruction, and the core's allocations. Neither may rise by more than a tenth.

use std::collections::BTreeMap;

use dayfly_common::Rng;
use dayfly_core::config::Config;
use dayfly_core::effect::{FrameId, PublishOutcome, Receipt};
use dayfly_core::http::Request;
use dayfly_core::replica::Replica;
use dayfly_core::time::{Timestamp, Turn};
use dayfly_engine::contract;
use serde_json::{Value, json};
use wasmtime::component::{Component, ComponentType, Linker, Lower};
use wasmtime::{Engine, OptLevel, Store, StoreContextMut};

use crate::sizes::{ALLOCATIONS, golden};

const CLUSTER: &str = "work";
const NOW_MS: u64 = 1_800_000_000_000;
const KEYS: u64 = 1_000;
const CLIENTS: u64 = 128;
const GROUP_CALLS: u64 = 50;
const WINDOW_WRITERS: u64 = 24;

/// A replica whose work is counted. Its clock stands still, and each write gets a separate frame.
trait CountedReplica {
    /// Serves a request, and returns its session token and the ids and bodies of its frames.
    fn invoke(&mut self, request: Request) -> (Option<String>, Vec<(u64, Vec<u8>)>);
    fn confirm(&mut self, frame: u64);
    fn receive(&mut self, body: Vec<u8>);
    /// Returns the work done so far.
    fn count(&self) -> u64;
}

/// Returns the mean work of each kind of call.
fn measure(mut writer: impl CountedReplica, mut reader: impl CountedReplica) -> [(&'static str, u64); 6] {
    let mut totals = [0; 4];
    let [read, write, keyed_write, merge] = &mut totals;
    let mut token = None;
    // The first two rounds create the keys and the clients' records.
    for (round, number) in (0..4).flat_map(|round| (0..KEYS).map(move |key| (round, round * KEYS + key))) {
        let path = format!("/v1/data/gcounter/key-{}", number * 7_919 % KEYS);
        let is_keyed = round % 2 == 1;
        let mut headers = vec![("content-type".to_owned(), "application/json".to_owned())];
        if is_keyed {
            headers.push(("idempotency-key".into(), sequenced_key(number)));
            headers.extend(token.take().map(|token| ("dayfly-after".to_owned(), token)));
        }
        let body = br#"{"increment":1}"#.to_vec();
        let increment = Request { method: "POST".into(), path: path.clone(), query: String::new(), headers, body };
        let mut counts = [0; 3];
        let (context, frames) = counted(&mut writer, &mut counts[0], |it| it.invoke(increment));
        assert_eq!(frames.len(), 1);
        token = context;
        for (id, body) in frames {
            counted(&mut writer, &mut counts[0], |it| it.confirm(id));
            counted(&mut reader, &mut counts[1], |it| it.receive(body));
        }
        // This fails unless the merge has created the key.
        let get = Request { method: "GET".into(), path, ..Request::default() };
        counted(&mut reader, &mut counts[2], |it| it.invoke(get));
        match round {
            2 => (*write, *merge, *read) = (*write + counts[0], *merge + counts[1], *read + counts[2]),
            3 => *keyed_write += counts[0],
            _ => {}
        }
    }
    let [read, write, keyed_write, merge] = totals.map(|total| total.div_ceil(KEYS));
    let grouped_write = mean_work(&mut writer, (0..KEYS / GROUP_CALLS).map(group));
    // The first round creates the keys.
    let [_, ttl_write] = [(); 2].map(|()| mean_work(&mut writer, (0..KEYS).map(rate_limit_hit)));
    [
        ("read", read),
        ("write", write),
        ("keyed_write", keyed_write),
        ("merge", merge),
        ("grouped_write", grouped_write),
        ("ttl_write", ttl_write),
    ]
}

fn sequenced_key(number: u64) -> String {
    format!("dayfly-seq:{:024x}:{number}", dayfly_core::digest::mix(number % CLIENTS))
}

fn post(path: String, body: String) -> Request {
    Request { method: "POST".into(), path, body: body.into(), ..Request::default() }
}

/// Returns a group of increments with idempotency keys.
fn group(index: u64) -> Request {
    let call = |number| {
        let path = format!("/v1/data/gcounter/key-{}", number * 7_919 % KEYS);
        let headers = json!({"idempotency-key": sequenced_key(4 * KEYS + number)});
        json!({"method": "POST", "path": path, "headers": headers, "body": {"increment": 1}})
    };
    let calls = (index * GROUP_CALLS..(index + 1) * GROUP_CALLS).map(call);
    post("/v1/group/writes".into(), Value::from_iter(calls).to_string())
}

fn rate_limit_hit(key: u64) -> Request {
    post(format!("/v1/data/pncounter/hits-{key}"), r#"{"increment":1,"expires_in":600,"ttl_if_none":true}"#.into())
}

/// Returns the work per key of requests that together write `KEYS` keys.
fn mean_work(writer: &mut impl CountedReplica, requests: impl Iterator<Item = Request>) -> u64 {
    let mut total = 0;
    for request in requests {
        let (_, frames) = counted(writer, &mut total, |it| it.invoke(request));
        assert_eq!(frames.len(), 1);
        counted(writer, &mut total, |it| it.confirm(frames[0].0));
    }
    total.div_ceil(KEYS)
}

fn counted<R: CountedReplica, T>(replica: &mut R, total: &mut u64, call: impl FnOnce(&mut R) -> T) -> T {
    let before = replica.count();
    let result = call(replica);
    *total += replica.count() - before;
    result
}

fn session_token(status: u16, headers: Vec<(String, String)>) -> Option<String> {
    assert_eq!(status, 200);
    headers.into_iter().find(|(name, _)| name == "dayfly-context").map(|(_, token)| token)
}

/// The core, compiled natively. Counts allocations.
struct NativeReplica(Replica);

fn turn<T>(call: impl FnOnce(&mut Turn<'_>) -> T) -> T {
    call(&mut Turn { now: Timestamp(NOW_MS), chance: &mut || 1 << 40 })
}

impl NativeReplica {
    fn start(name: &str) -> Self {
        let config = Config { name: Some(name.into()), bootstrap_ms: 0, burst_ms: 0, ..Config::with_defaults(CLUSTER) };
        let (mut replica, _) = turn(|turn| Replica::start(config, turn)).expect("a valid configuration");
        turn(|turn| replica.wake(Timestamp(NOW_MS + 60_000), turn));
        Self(replica)
    }
}

impl CountedReplica for NativeReplica {
    fn invoke(&mut self, request: Request) -> (Option<String>, Vec<(u64, Vec<u8>)>) {
        let response = turn(|turn| self.0.invoke(&request, turn));
        let frames = response.effects.frames.into_iter().map(|frame| (frame.id.0, frame.body));
        (session_token(response.status, response.headers), frames.collect())
    }

    fn confirm(&mut self, frame: u64) {
        turn(|turn| self.0.settle(&[Receipt { id: FrameId(frame), verdict: PublishOutcome::Confirmed }], turn));
    }

    fn receive(&mut self, body: Vec<u8>) {
        turn(|turn| self.0.receive(&[body], turn));
    }

    fn count(&self) -> u64 {
        ALLOCATIONS.get()
    }
}

/// The component. Counts fuel.
struct ComponentReplica(Store<Rng>, contract::Replica);

/// Mirrors the record `wasi:clocks/wall-clock.datetime`.
#[derive(ComponentType, Lower)]
#[component(record)]
struct Datetime {
    seconds: u64,
    nanoseconds: u32,
}

impl ComponentReplica {
    fn start(component: &Component, name: &str, seed: u64) -> wasmtime::Result<Self> {
        let (mut linker, mut store) = (Linker::new(component.engine()), Store::new(component.engine(), Rng::new(seed)));
        let mut clock = linker.instance("wasi:clocks/wall-clock@0.2.0")?;
        clock.func_wrap("now", |_, ()| Ok((Datetime { seconds: NOW_MS / 1_000, nanoseconds: 0 },)))?;
        let mut random = linker.instance("wasi:random/random@0.2.0")?;
        random.func_wrap("get-random-u64", |mut store: StoreContextMut<'_, Rng>, ()| {
            Ok((store.data_mut().next_u64(),))
        })?;
        store.set_fuel(u64::MAX)?;
        let replica = contract::Replica::instantiate(&mut store, component, &linker)?;
        let defaults = dayfly_engine::default_config(CLUSTER);
        let config = contract::Config { name: Some(name.into()), bootstrap_ms: 0, burst_ms: 0, ..defaults };
        replica.dayfly_replica_lifecycle().call_start(&mut store, &config)?.expect("a valid configuration");
        replica.dayfly_replica_lifecycle().call_wake(&mut store, NOW_MS + 60_000)?;
        Ok(Self(store, replica))
    }
}

impl CountedReplica for ComponentReplica {
    fn invoke(&mut self, request: Request) -> (Option<String>, Vec<(u64, Vec<u8>)>) {
        let Request { method, path, query, headers, body } = request;
        let request = contract::Request { method, path, query, headers, body };
        let response = self.1.dayfly_replica_api().call_invoke(&mut self.0, &request).expect("no trap");
        let frames = response.effects.frames.into_iter().map(|frame| (frame.id, frame.body));
        (session_token(response.status, response.headers), frames.collect())
    }

    fn confirm(&mut self, id: u64) {
        let receipt = contract::Receipt { id, verdict: contract::Verdict::Confirmed };
        self.1.dayfly_replica_outbox().call_settle(&mut self.0, &[receipt]).expect("no trap");
    }

    fn receive(&mut self, body: Vec<u8>) {
        self.1.dayfly_replica_inbox().call_receive(&mut self.0, &[body]).expect("no trap");
    }

    fn count(&self) -> u64 {
        u64::MAX - self.0.get_fuel().expect("fuel is enabled")
    }
}

/// Returns the mean fuel of a login, of its renewal, and of a hit in a window with many writers.
fn ttl_fuel(component: &Component) -> wasmtime::Result<[(&'static str, u64); 3]> {
    let mut writer = ComponentReplica::start(component, "a", 1)?;
    let session =
        |body: &'static str| (0..KEYS).map(move |key| post(format!("/v1/data/lwwregister/s{key}"), body.into()));
    let login = mean_work(&mut writer, session(r#"{"set":{"user":"anna"},"expires_in":600}"#));
    let renewal = mean_work(&mut writer, session(r#"{"expire":true,"expires_in":900}"#));

    let (_, window) = writer.invoke(rate_limit_hit(0));
    writer.confirm(window[0].0);
    for seed in 2..=WINDOW_WRITERS {
        let mut other = ComponentReplica::start(component, &format!("w{seed}"), seed)?;
        other.receive(window[0].1.clone());
        other.invoke(rate_limit_hit(0)).1.into_iter().for_each(|(_, body)| writer.receive(body));
    }
    let hit = mean_work(&mut writer, (0..KEYS).map(|_| rate_limit_hit(0)));
    Ok([("login", login), ("renewal", renewal), ("shared_ttl_write", hit)])
}

#[test]
#[ignore = "measures the shipped component: cargo xtask test --ci"]
fn common_calls_do_at_most_a_tenth_more_work_than_recorded() -> wasmtime::Result<()> {
    let engine = Engine::new(wasmtime::Config::new().consume_fuel(true).cranelift_opt_level(OptLevel::None))?;
    let component = Component::new(&engine, dayfly_embed::COMPONENT)?;
    let fuel = measure(ComponentReplica::start(&component, "a", 1)?, ComponentReplica::start(&component, "b", 1)?);
    let allocations = measure(NativeReplica::start("a"), NativeReplica::start("b"));
    let mut counts = BTreeMap::new();
    for (unit, measured) in [("fuel", fuel), ("allocations", allocations)] {
        counts.extend(measured.map(|(call, count)| (format!("{call}_{unit}"), count)));
    }
    counts.extend(ttl_fuel(&component)?.map(|(call, count)| (format!("{call}_fuel"), count)));
    println!("{counts:#?}");
    let recorded = golden("work", &counts);
    assert!(recorded.keys().eq(counts.keys()), "the golden file has other counts");
    let has_risen = |(name, count): &(&String, &u64)| 10 * **count > 11 * recorded[*name];
    let risen: Vec<_> = counts.iter().filter(has_risen).collect();
    assert!(risen.is_empty(), "{risen:?} exceed {recorded:?}; if this is intended, run `cargo xtask test --bless`");
    Ok(())
}
