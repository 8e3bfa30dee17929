//! The WebAssembly component that wraps a replica. Each export in `wit/` forwards to
//! [`dayfly_core::replica::Replica`], passing the time and RNG that the host provides through WASI.
//! The exports are documented in `wit/` and implemented in the core.
//!
//! A panic traps, and indicates either a bug or a host that broke the contract in
//! `wit/lifecycle.wit`. The component cannot print the panic message, so the host sees only a
//! backtrace. Function names are therefore kept in the binary, and each function that panics is
//! named after the cause.

mod allocator;
mod bindings {
    wit_bindgen::generate!({ path: "../wit", world: "replica", generate_all });
}
mod conversion;
#[cfg(target_family = "wasm")]
mod memory;

use std::cell::{Cell, RefCell};

use bindings::exports::dayfly::replica::types::Effects;
use bindings::exports::dayfly::replica::{
    access, api, bucket, bursts, calls, changes, checkpoint, folding, idempotency, identity, inbox, journal, leases,
    lifecycle, log_check, moving, outbox, overlay, recovery, resends, shared_store,
};
use dayfly_core::api::{AuthGate, Authorized};
use dayfly_core::config::KeyLimits;
use dayfly_core::effect::{Part, Receipt};
use dayfly_core::keys::{ClusterKeys, IdentityProvider, TokenKeys};
use dayfly_core::replica::{KeyState, LogEnd, Replica, Scanned};
use dayfly_core::time::{Timestamp, Turn};
use dayfly_core::triggers::call::{TriggerCall, TriggerCallReply};
use dayfly_core::triggers::url::TriggerHosts;
use wasi::clocks::wall_clock;
use wasi::random::random::get_random_u64;

thread_local! {
    /// This instance's replica, or `None` until `start` succeeds. A component is single-threaded
    /// and its calls never overlap, so borrows cannot conflict.
    static REPLICA: RefCell<Option<Box<Replica>>> = const { RefCell::new(None) };
    /// The access token verifier, or `None` if authentication is disabled.
    static GATE: RefCell<Option<AuthGate>> = const { RefCell::new(None) };
    /// Whether the host has asked this replica to block folding across the cluster.
    static HOLDS_FOLDING: Cell<bool> = const { Cell::new(false) };
    /// Whether the replica runs on the log of a bucket.
    static USES_BUCKET: Cell<bool> = const { Cell::new(false) };
    /// If the host sets `KEY_LIMITS`, `TRIGGER_HOSTS` or `CLUSTER_KEYS` before the replica starts,
    /// the value is kept here and applied at startup.
    static KEY_LIMITS: Cell<Option<KeyLimits>> = const { Cell::new(None) };
    static TRIGGER_HOSTS: RefCell<Option<TriggerHosts>> = const { RefCell::new(None) };
    static CLUSTER_KEYS: RefCell<Option<ClusterKeys>> = const { RefCell::new(None) };
}

/// Implements the WIT exports. They take no `self`, so their state lives in [`REPLICA`].
struct ReplicaComponent;

// Export only on WebAssembly, because native linkers reject the WIT export names. Native builds of
// this crate are used only for linting.
#[cfg(target_family = "wasm")]
bindings::export!(ReplicaComponent with_types_in bindings);

impl lifecycle::Guest for ReplicaComponent {
    fn start(config: lifecycle::Config) -> Result<lifecycle::Started, String> {
        install_replica(|turn| Replica::start(config.into(), turn))
    }

    fn wake(awake_until: u64) -> Effects {
        with_replica(|replica, turn| replica.wake(Timestamp(awake_until), turn)).into()
    }

    fn tick() -> Effects {
        with_replica(Replica::tick).into()
    }

    fn suspend() -> Effects {
        with_replica(Replica::suspend).into()
    }

    fn leave() -> Effects {
        with_replica(Replica::leave).into()
    }
}

impl inbox::Guest for ReplicaComponent {
    fn receive(bodies: Vec<Vec<u8>>) -> Effects {
        with_replica(|replica, turn| replica.receive(&bodies, turn)).into()
    }
}

impl outbox::Guest for ReplicaComponent {
    fn settle(receipts: Vec<outbox::Receipt>) -> Effects {
        let receipts: Vec<Receipt> = receipts.into_iter().map(Receipt::from).collect();
        with_replica(|replica, turn| replica.settle(&receipts, turn)).into()
    }
}

impl resends::Guest for ReplicaComponent {
    fn latest() -> Vec<(u64, u64)> {
        with_replica(|replica, _| replica.latest_resend().iter().map(|(former, new)| (former.0, new.0)).collect())
    }
}

impl bursts::Guest for ReplicaComponent {
    fn send() -> Effects {
        with_replica(Replica::send_burst).into()
    }
}

impl moving::Guest for ReplicaComponent {
    fn pack() -> Option<Vec<Vec<u8>>> {
        with_replica(|replica, turn| replica.pack(turn.now))
    }

    fn unpack(config: lifecycle::Config, pieces: Vec<Vec<u8>>) -> Result<Effects, String> {
        install_replica(|turn| Replica::unpack(config.into(), &pieces, turn)).map(|started| started.effects)
    }
}

impl api::Guest for ReplicaComponent {
    fn invoke(request: api::Request) -> api::Response {
        with_replica(|replica, turn| replica.invoke(&request.into(), turn)).into()
    }
}

impl access::Guest for ReplicaComponent {
    fn set_keys(cluster: String, token_keys: Option<String>, cluster_keys: Option<String>) -> Result<(), String> {
        if REPLICA.with_borrow(Option::is_some) {
            return Err("token keys and cluster keys must be set before the replica starts".to_owned());
        }
        if GATE.with_borrow(|gate| gate.as_ref().is_some_and(AuthGate::has_provider)) {
            return Err("token keys and cluster keys must be set before the identity provider".to_owned());
        }
        let token_keys = token_keys.as_deref().map(TokenKeys::parse).transpose();
        let token_keys = token_keys.map_err(|reason| format!("token-keys {reason}"))?;
        let cluster_keys = cluster_keys.as_deref().map(ClusterKeys::parse).transpose();
        CLUSTER_KEYS.set(cluster_keys.map_err(|reason| format!("cluster-keys {reason}"))?);
        GATE.set(token_keys.map(|keys| AuthGate::new(cluster, keys)));
        Ok(())
    }

    #[expect(clippy::result_large_err, reason = "the type is that of the interface")]
    fn check(request: api::Request) -> Result<access::Pass, api::Response> {
        GATE.with_borrow_mut(|gate| {
            let Some(gate) = gate else { return Ok(access::Pass { query: request.query, until: None }) };
            let Authorized { query, until } =
                with_turn(|turn| gate.check(request.into(), turn.now)).map_err(|response| *response)?;
            Ok(access::Pass { query, until: until.map(|at| at.0) })
        })
    }

    fn needs_resealing() -> Result<bool, String> {
        REPLICA.with_borrow(|replica| match replica.as_deref().map(Replica::key_state) {
            None | Some(KeyState::Current) => Ok(false),
            Some(KeyState::Outdated) => Ok(true),
            Some(KeyState::Missing(reason)) => Err(reason.clone()),
        })
    }
}

impl identity::Guest for ReplicaComponent {
    fn set_provider(
        issuer: String,
        audiences: Vec<String>,
        rules: Vec<String>,
        claim: Option<String>,
    ) -> Result<(), String> {
        let provider = IdentityProvider::new(&issuer, &audiences, &rules, claim.as_deref())?;
        // The cluster name matters only for tokens that are signed with token keys.
        let keyless = || AuthGate::without_keys(String::new());
        GATE.with_borrow_mut(|gate| gate.get_or_insert_with(keyless).set_provider(provider));
        Ok(())
    }

    fn set_jwks(json: String) -> Result<(), String> {
        GATE.with_borrow_mut(|gate| gate.as_mut().ok_or("no identity provider is set")?.set_jwks(&json))
    }

    fn verified() -> Option<bool> {
        GATE.with_borrow(|gate| gate.as_ref()?.provider_verified())
    }
}

impl changes::Guest for ReplicaComponent {
    fn watch(request: api::Request) -> u64 {
        with_replica(|replica, _| replica.watch(&request.into()))
    }

    fn unwatch(watch: u64) {
        with_replica(|replica, _| replica.unwatch(watch));
    }

    fn changed() -> Vec<u64> {
        with_replica(|replica, turn| replica.changed(turn))
    }
}

impl checkpoint::Guest for ReplicaComponent {
    fn save(since: u64) -> checkpoint::Saved {
        with_replica(|replica, turn| {
            let mut saved = replica.save(since);
            for part in &mut saved.parts {
                part.chunk = replica.seal_part(std::mem::take(&mut part.chunk), turn);
            }
            saved.into()
        })
    }

    fn load(chunk: Vec<u8>) -> Result<Effects, String> {
        let loaded = with_replica(|replica, turn| replica.load(&chunk, turn));
        loaded.map(Effects::from).map_err(|error| error.to_string())
    }

    fn replay(bodies: Vec<Vec<u8>>, end: bool) -> Effects {
        with_replica(|replica, turn| replica.replay(&bodies, end, turn)).into()
    }
}

impl bucket::Guest for ReplicaComponent {
    fn enable() {
        USES_BUCKET.set(true);
    }

    fn merge(parts: Vec<Vec<u8>>, frames: Vec<Vec<u8>>, end: Option<bucket::LogEnd>) -> Result<Effects, String> {
        let end = end.map(|it| LogEnd { read_at: Timestamp(it.read_at), bucket_time: it.bucket_time.map(Timestamp) });
        with_replica(|replica, turn| replica.merge_log((&parts, &frames), end, turn)).map(Effects::from)
    }

    fn snapshot() -> (Option<Vec<Vec<u8>>>, Effects) {
        let (parts, effects) = with_replica(Replica::snapshot);
        (parts, effects.into())
    }

    fn snapshot_removals() -> (Option<Vec<Vec<u8>>>, Effects) {
        let (parts, effects) = with_replica(Replica::snapshot_removals);
        (parts, effects.into())
    }

    fn copy(cursor: Option<String>, max_bytes: u32) -> (Option<bucket::Slice>, Effects) {
        let (slice, effects) = with_replica(|replica, turn| replica.copy(cursor.as_deref(), max_bytes as usize, turn));
        (slice.map(|it| bucket::Slice { frame: it.frame, next: it.next }), effects.into())
    }

    fn discard() -> Effects {
        with_replica(Replica::discard).into()
    }
}

impl journal::Guest for ReplicaComponent {
    fn reset() {
        with_replica(|replica, _| replica.reset_journal());
    }

    fn take() -> Option<Vec<checkpoint::Part>> {
        with_replica(|replica, turn| replica.take_journal().map(|parts| seal_parts(replica, parts, turn)))
    }
}

impl shared_store::Guest for ReplicaComponent {
    fn note_frame(body: Vec<u8>) {
        with_replica(|replica, turn| replica.note_stored_frame(&body, turn.now));
    }

    fn note_part(chunk: Vec<u8>) {
        with_replica(|replica, _| replica.note_stored_part(&chunk));
    }

    fn finish_bootstrap() -> Effects {
        with_replica(Replica::finish_bootstrap).into()
    }

    fn end_search() -> Effects {
        with_replica(Replica::end_search).into()
    }

    fn merge(chunks: Vec<Vec<u8>>) -> Result<Vec<u8>, String> {
        with_replica(|replica, turn| replica.merge_parts(&chunks).map(|chunk| replica.seal_part(chunk, turn)))
            .map_err(|error| error.to_string())
    }

    fn scan(cursor: Option<String>, max_bytes: u32) -> shared_store::Scanned {
        with_replica(|replica, turn| {
            let Scanned { parts, next } = replica.scan(cursor.as_deref(), max_bytes as usize);
            shared_store::Scanned { parts: seal_parts(replica, parts, turn), next }
        })
    }
}

fn seal_parts(replica: &Replica, parts: Vec<Part>, turn: &mut Turn<'_>) -> Vec<checkpoint::Part> {
    let seal = |Part { key, chunk }| checkpoint::Part { key, chunk: replica.seal_part(chunk, turn) };
    parts.into_iter().map(seal).collect()
}

impl folding::Guest for ReplicaComponent {
    fn hold() {
        HOLDS_FOLDING.set(true);
        REPLICA.with_borrow_mut(|replica| replica.as_deref_mut().map(Replica::hold_folding));
    }

    fn generation() -> u64 {
        with_replica(|replica, _| replica.folding_generation())
    }

    fn retired(keys: Vec<String>) -> Vec<String> {
        with_replica(|replica, _| keys.into_iter().filter(|key| replica.is_part_retired(key)).collect())
    }
}

impl idempotency::Guest for ReplicaComponent {
    fn set_limits(window_ms: u64, budget_bytes: Option<u64>) -> Result<(), String> {
        if REPLICA.with_borrow(Option::is_some) {
            return Err("idempotency key limits must be set before the replica starts".to_owned());
        }
        let limits = KeyLimits { window_ms, budget_bytes }.check().map_err(|error| error.to_string())?;
        KEY_LIMITS.set(Some(limits));
        Ok(())
    }
}

impl leases::Guest for ReplicaComponent {
    fn reconnected() {
        with_replica(|replica, _| replica.reconnected());
    }
}

impl log_check::Guest for ReplicaComponent {
    fn doubt() -> Effects {
        with_replica(Replica::doubt_log).into()
    }
}

impl recovery::Guest for ReplicaComponent {
    fn has_writer(key: Option<String>) -> bool {
        with_replica(|replica, _| replica.has_writer(key.as_deref()))
    }

    fn has_seen(chunk: Vec<u8>) -> bool {
        with_replica(|replica, _| replica.has_seen_part(&chunk))
    }
}

impl calls::Guest for ReplicaComponent {
    fn allow(hosts: String) -> Result<(), String> {
        if REPLICA.with_borrow(Option::is_some) {
            return Err("trigger-hosts must be set before the replica starts".to_owned());
        }
        TriggerHosts::parse(&hosts).map(|hosts| TRIGGER_HOSTS.set(Some(hosts)))
    }

    fn take() -> Vec<calls::Call> {
        let calls =
            REPLICA.with_borrow_mut(|replica| replica.as_deref_mut().map(Replica::take_calls)).unwrap_or_default();
        let convert =
            |TriggerCall { id, url, headers, body, aws_region }| calls::Call { id, url, headers, body, aws_region };
        calls.into_iter().map(convert).collect()
    }

    fn settle(id: u64, outcome: Result<calls::Reply, String>) -> Effects {
        let outcome = outcome.map(|calls::Reply { status, location }| TriggerCallReply { status, location });
        with_replica(|replica, turn| replica.settle_call(id, outcome, turn)).into()
    }
}

impl overlay::Guest for ReplicaComponent {
    fn set_neighbours(neighbours: Vec<String>, interval_ms: u32) -> Result<Effects, String> {
        let set = with_replica(|replica, turn| replica.set_neighbours(&neighbours, interval_ms, turn));
        set.map(Effects::from).map_err(|error| error.to_string())
    }

    fn elements(body: Vec<u8>) -> Option<u64> {
        with_replica(|replica, _| replica.elements(&body))
    }
}

/// Creates this instance's replica with `make`, and applies the settings that the host supplied
/// earlier.
fn install_replica<E: ToString>(
    make: impl FnOnce(&mut Turn<'_>) -> Result<(Replica, dayfly_core::effect::Effects), E>,
) -> Result<lifecycle::Started, String> {
    REPLICA.with_borrow_mut(|cell| {
        if cell.is_some() {
            panic_was_started_again();
        }
        // Box the replica immediately: every move of the large struct touches stack pages, which
        // then stay resident.
        let (mut replica, effects) = with_turn(|turn| match make(turn) {
            Ok((made, effects)) => Ok((Box::new(made), effects)),
            Err(error) => Err(error.to_string()),
        })?;
        replica.set_cluster_keys(CLUSTER_KEYS.take().unwrap_or_default());
        replica.allow_calls(TRIGGER_HOSTS.take().unwrap_or_default());
        replica.limit_keys(KEY_LIMITS.take().unwrap_or_default());
        if HOLDS_FOLDING.get() {
            replica.hold_folding();
        }
        if USES_BUCKET.get() {
            replica.use_bucket();
        }
        let (name, incarnation) = (replica.name().to_owned(), replica.incarnation());
        *cell = Some(replica);
        Ok(lifecycle::Started { name, incarnation, effects: effects.into() })
    })
}

/// Runs `call` on the replica. Panics if the replica has not been started.
fn with_replica<T>(call: impl FnOnce(&mut Replica, &mut Turn<'_>) -> T) -> T {
    REPLICA.with_borrow_mut(|cell| match cell {
        Some(replica) => with_turn(|turn| call(replica, turn)),
        None => panic_called_before_start(),
    })
}

/// Runs `call` with the host's current time and RNG.
fn with_turn<T>(call: impl FnOnce(&mut Turn<'_>) -> T) -> T {
    let now = wall_clock::now();
    let now_ms = now.seconds.saturating_mul(1000).saturating_add(u64::from(now.nanoseconds / 1_000_000));
    call(&mut Turn { now: Timestamp(now_ms), chance: &mut get_random_u64 })
}

#[cold]
#[inline(never)]
fn panic_called_before_start() -> ! {
    panic!("lifecycle.start must have succeeded before any other call")
}

#[cold]
#[inline(never)]
fn panic_was_started_again() -> ! {
    panic!("lifecycle.start or moving.unpack was called after one of them had succeeded in starting the replica")
}
