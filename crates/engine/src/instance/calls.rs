//! Lets the host runtime call an instance.
//!
//! After a trap, each call returns a placeholder. The event loop discards the turn that has used
//! it.

use dayfly_runtime::replica::{
    Call, Config, Effects, FrameId, LogEnd, Part, Pass, Receipt, Replica, Reply, Request, Response, Saved, Scanned,
    Slice, Started, Timestamp,
};

use super::Instance;
use crate::contract::{self, Convert};

/// Maximum number of part keys passed per call, to bound the component's memory, which never
/// shrinks.
const KEYS_PER_CALL: usize = 1_024;

/// Implements each method with a function of the contract. A method that returns a `Result` names
/// its placeholder.
macro_rules! calls {
    (@or) => { Default::default() };
    (@or $placeholder:expr) => { $placeholder };
    ($($method:ident($($name:ident: $type:ty),*) $(-> $result:ty)?
        = $interface:ident.$function:ident($($argument:expr),*) $(or $placeholder:expr)?;)*) => {$(
        fn $method(&mut self, $($name: $type),*) $(-> $result)? {
            match self.call(|store, exports| exports.$interface().$function(store, $($argument),*)) {
                Ok(result) => result.convert(),
                Err(_) => calls!(@or $($placeholder)?),
            }
        }
    )*};
}

fn lost<T, E: Default>() -> Result<T, E> {
    Err(E::default())
}

impl Replica for Instance {
    calls! {
        set_keys(cluster: &str, tokens: Option<&str>, seals: Option<&str>) -> Result<(), String>
            = dayfly_replica_access.call_set_keys(cluster, tokens, seals) or lost();
        check_access(request: &Request) -> Result<Pass, Response>
            = dayfly_replica_access.call_check(&request.clone().convert()) or lost();
        needs_resealing() -> Result<bool, String> = dayfly_replica_access.call_needs_resealing() or lost();
        invoke(request: &Request) -> Response = dayfly_replica_api.call_invoke(&request.clone().convert());
        enable_bucket() = dayfly_replica_bucket.call_enable();
        merge_log(parts: &[Vec<u8>], frames: &[Vec<u8>], end: Option<LogEnd>) -> Result<Effects, String>
            = dayfly_replica_bucket.call_merge(parts, frames, end.convert()) or lost();
        snapshot() -> (Option<Vec<Vec<u8>>>, Effects) = dayfly_replica_bucket.call_snapshot();
        snapshot_removals() -> (Option<Vec<Vec<u8>>>, Effects) = dayfly_replica_bucket.call_snapshot_removals();
        copy(cursor: Option<&str>, max_bytes: u32) -> (Option<Slice>, Effects)
            = dayfly_replica_bucket.call_copy(cursor, max_bytes);
        discard() -> Effects = dayfly_replica_bucket.call_discard();
        send_burst() -> Effects = dayfly_replica_bursts.call_send();
        allow_calls(hosts: &str) -> Result<(), String> = dayfly_replica_calls.call_allow(hosts) or lost();
        take_calls() -> Vec<Call> = dayfly_replica_calls.call_take();
        settle_call(id: u64, outcome: Result<&Reply, &str>) -> Effects
            = dayfly_replica_calls.call_settle(id, outcome.map(|it| it.clone().convert()).as_ref().map_err(|it| *it));
        watch(request: &Request) -> u64 = dayfly_replica_changes.call_watch(&request.clone().convert());
        unwatch(watch: u64) = dayfly_replica_changes.call_unwatch(watch);
        changed() -> Vec<u64> = dayfly_replica_changes.call_changed();
        save(since: u64) -> Saved = dayfly_replica_checkpoint.call_save(since);
        load(chunk: &[u8]) -> Result<Effects, String> = dayfly_replica_checkpoint.call_load(chunk) or lost();
        replay(bodies: &[Vec<u8>], is_end: bool) -> Effects = dayfly_replica_checkpoint.call_replay(bodies, is_end);
        hold_folding() = dayfly_replica_folding.call_hold();
        folding_generation() -> u64 = dayfly_replica_folding.call_generation();
        limit_keys(window_ms: u64, budget_bytes: Option<u64>) -> Result<(), String>
            = dayfly_replica_idempotency.call_set_limits(window_ms, budget_bytes) or lost();
        set_provider(issuer: &str, audiences: &[String], rules: &[String], claim: Option<&str>) -> Result<(), String>
            = dayfly_replica_identity.call_set_provider(issuer, audiences, rules, claim) or lost();
        set_jwks(json: &str) -> Result<(), String> = dayfly_replica_identity.call_set_jwks(json) or lost();
        provider_verified() -> Option<bool> = dayfly_replica_identity.call_verified();
        receive(bodies: &[Vec<u8>]) -> Effects = dayfly_replica_inbox.call_receive(bodies);
        reset_journal() = dayfly_replica_journal.call_reset();
        take_journal() -> Option<Vec<Part>> = dayfly_replica_journal.call_take();
        reconnected() = dayfly_replica_leases.call_reconnected();
        start(config: &Config) -> Result<Started, String>
            = dayfly_replica_lifecycle.call_start(&config.clone().convert()) or lost();
        wake(awake_until: Timestamp) -> Effects = dayfly_replica_lifecycle.call_wake(awake_until);
        tick() -> Effects = dayfly_replica_lifecycle.call_tick();
        suspend() -> Effects = dayfly_replica_lifecycle.call_suspend();
        leave() -> Effects = dayfly_replica_lifecycle.call_leave();
        doubt_log() -> Effects = dayfly_replica_log_check.call_doubt();
        settle(receipts: &[Receipt]) -> Effects
            = dayfly_replica_outbox.call_settle(&Convert::<Vec<contract::Receipt>>::convert(receipts.to_vec()));
        has_writer(part_key: Option<&str>) -> bool = dayfly_replica_recovery.call_has_writer(part_key);
        has_seen(chunk: &[u8]) -> bool = dayfly_replica_recovery.call_has_seen(chunk);
        latest_resend() -> Vec<(FrameId, FrameId)> = dayfly_replica_resends.call_latest();
        note_stored_frame(body: &[u8]) = dayfly_replica_shared_store.call_note_frame(body);
        note_stored_part(chunk: &[u8]) = dayfly_replica_shared_store.call_note_part(chunk);
        finish_bootstrap() -> Effects = dayfly_replica_shared_store.call_finish_bootstrap();
        end_search() -> Effects = dayfly_replica_shared_store.call_end_search();
        merge_chunks(chunks: &[Vec<u8>]) -> Result<Vec<u8>, String>
            = dayfly_replica_shared_store.call_merge(chunks) or lost();
        scan(cursor: Option<&str>, max_bytes: u32) -> Scanned = dayfly_replica_shared_store.call_scan(cursor, max_bytes);
    }

    fn retired(&mut self, keys: &[String]) -> Vec<String> {
        let retired = |keys| self.call(|store, exports| exports.dayfly_replica_folding().call_retired(store, keys));
        keys.chunks(KEYS_PER_CALL).flat_map(retired).flatten().collect()
    }
}
