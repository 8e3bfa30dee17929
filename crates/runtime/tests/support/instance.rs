//! Implements the runtime's `Replica` with an instance of the component on wasmtime.

use dayfly_engine::Instance;
use dayfly_runtime::replica::{
    Call, Config, Effects, FrameId, LogEnd, Part, Pass, Receipt, Replica, Reply, Request, Response, Saved, Scanned,
    Slice, Started, Timestamp,
};

use super::convert::Convert;

pub struct WasmtimeReplica(pub Instance);

macro_rules! call {
    ($replica:ident, $interface:ident.$function:ident($($argument:expr),*)) => {
        $replica.0.call(|store, exports| exports.$interface().$function(store, $($argument),*)).expect("no trap").convert()
    };
}

impl Replica for WasmtimeReplica {
    fn set_keys(&mut self, cluster: &str, tokens: Option<&str>, seals: Option<&str>) -> Result<(), String> {
        call!(self, dayfly_replica_access.call_set_keys(cluster, tokens, seals))
    }

    fn check_access(&mut self, request: &Request) -> Result<Pass, Response> {
        call!(self, dayfly_replica_access.call_check(&request.clone().convert()))
    }

    fn needs_resealing(&mut self) -> Result<bool, String> {
        call!(self, dayfly_replica_access.call_needs_resealing())
    }

    fn invoke(&mut self, request: &Request) -> Response {
        call!(self, dayfly_replica_api.call_invoke(&request.clone().convert()))
    }

    fn enable_bucket(&mut self) {
        call!(self, dayfly_replica_bucket.call_enable())
    }

    fn merge_log(&mut self, parts: &[Vec<u8>], frames: &[Vec<u8>], end: Option<LogEnd>) -> Result<Effects, String> {
        call!(self, dayfly_replica_bucket.call_merge(parts, frames, end.convert()))
    }

    fn snapshot(&mut self) -> (Option<Vec<Vec<u8>>>, Effects) {
        call!(self, dayfly_replica_bucket.call_snapshot())
    }

    fn snapshot_removals(&mut self) -> (Option<Vec<Vec<u8>>>, Effects) {
        call!(self, dayfly_replica_bucket.call_snapshot_removals())
    }

    fn copy(&mut self, cursor: Option<&str>, max_bytes: u32) -> (Option<Slice>, Effects) {
        call!(self, dayfly_replica_bucket.call_copy(cursor, max_bytes))
    }

    fn discard(&mut self) -> Effects {
        call!(self, dayfly_replica_bucket.call_discard())
    }

    fn send_burst(&mut self) -> Effects {
        call!(self, dayfly_replica_bursts.call_send())
    }

    fn allow_calls(&mut self, hosts: &str) -> Result<(), String> {
        call!(self, dayfly_replica_calls.call_allow(hosts))
    }

    fn take_calls(&mut self) -> Vec<Call> {
        call!(self, dayfly_replica_calls.call_take())
    }

    fn settle_call(&mut self, id: u64, outcome: Result<&Reply, &str>) -> Effects {
        let reply = outcome.map(|reply| reply.clone().convert());
        call!(self, dayfly_replica_calls.call_settle(id, reply.as_ref().map_err(|error| *error)))
    }

    fn watch(&mut self, request: &Request) -> u64 {
        call!(self, dayfly_replica_changes.call_watch(&request.clone().convert()))
    }

    fn unwatch(&mut self, watch: u64) {
        call!(self, dayfly_replica_changes.call_unwatch(watch))
    }

    fn changed(&mut self) -> Vec<u64> {
        call!(self, dayfly_replica_changes.call_changed())
    }

    fn save(&mut self, since: u64) -> Saved {
        call!(self, dayfly_replica_checkpoint.call_save(since))
    }

    fn load(&mut self, chunk: &[u8]) -> Result<Effects, String> {
        call!(self, dayfly_replica_checkpoint.call_load(chunk))
    }

    fn replay(&mut self, bodies: &[Vec<u8>], is_end: bool) -> Effects {
        call!(self, dayfly_replica_checkpoint.call_replay(bodies, is_end))
    }

    fn hold_folding(&mut self) {
        call!(self, dayfly_replica_folding.call_hold())
    }

    fn folding_generation(&mut self) -> u64 {
        call!(self, dayfly_replica_folding.call_generation())
    }

    fn retired(&mut self, keys: &[String]) -> Vec<String> {
        call!(self, dayfly_replica_folding.call_retired(keys))
    }

    fn limit_keys(&mut self, window_ms: u64, budget_bytes: Option<u64>) -> Result<(), String> {
        call!(self, dayfly_replica_idempotency.call_set_limits(window_ms, budget_bytes))
    }

    fn set_provider(
        &mut self,
        issuer: &str,
        audiences: &[String],
        rules: &[String],
        claim: Option<&str>,
    ) -> Result<(), String> {
        call!(self, dayfly_replica_identity.call_set_provider(issuer, audiences, rules, claim))
    }

    fn set_jwks(&mut self, json: &str) -> Result<(), String> {
        call!(self, dayfly_replica_identity.call_set_jwks(json))
    }

    fn provider_verified(&mut self) -> Option<bool> {
        call!(self, dayfly_replica_identity.call_verified())
    }

    fn receive(&mut self, bodies: &[Vec<u8>]) -> Effects {
        call!(self, dayfly_replica_inbox.call_receive(bodies))
    }

    fn reset_journal(&mut self) {
        call!(self, dayfly_replica_journal.call_reset())
    }

    fn take_journal(&mut self) -> Option<Vec<Part>> {
        call!(self, dayfly_replica_journal.call_take())
    }

    fn reconnected(&mut self) {
        call!(self, dayfly_replica_leases.call_reconnected())
    }

    fn start(&mut self, config: &Config) -> Result<Started, String> {
        call!(self, dayfly_replica_lifecycle.call_start(&config.clone().convert()))
    }

    fn wake(&mut self, awake_until: Timestamp) -> Effects {
        call!(self, dayfly_replica_lifecycle.call_wake(awake_until))
    }

    fn tick(&mut self) -> Effects {
        call!(self, dayfly_replica_lifecycle.call_tick())
    }

    fn suspend(&mut self) -> Effects {
        call!(self, dayfly_replica_lifecycle.call_suspend())
    }

    fn leave(&mut self) -> Effects {
        call!(self, dayfly_replica_lifecycle.call_leave())
    }

    fn doubt_log(&mut self) -> Effects {
        call!(self, dayfly_replica_log_check.call_doubt())
    }

    fn settle(&mut self, receipts: &[Receipt]) -> Effects {
        let receipts: Vec<_> = receipts.to_vec().convert();
        call!(self, dayfly_replica_outbox.call_settle(&receipts))
    }

    fn has_writer(&mut self, part_key: Option<&str>) -> bool {
        call!(self, dayfly_replica_recovery.call_has_writer(part_key))
    }

    fn has_seen(&mut self, chunk: &[u8]) -> bool {
        call!(self, dayfly_replica_recovery.call_has_seen(chunk))
    }

    fn latest_resend(&mut self) -> Vec<(FrameId, FrameId)> {
        call!(self, dayfly_replica_resends.call_latest())
    }

    fn note_stored_frame(&mut self, body: &[u8]) {
        call!(self, dayfly_replica_shared_store.call_note_frame(body))
    }

    fn note_stored_part(&mut self, chunk: &[u8]) {
        call!(self, dayfly_replica_shared_store.call_note_part(chunk))
    }

    fn finish_bootstrap(&mut self) -> Effects {
        call!(self, dayfly_replica_shared_store.call_finish_bootstrap())
    }

    fn end_search(&mut self) -> Effects {
        call!(self, dayfly_replica_shared_store.call_end_search())
    }

    fn merge_chunks(&mut self, chunks: &[Vec<u8>]) -> Result<Vec<u8>, String> {
        call!(self, dayfly_replica_shared_store.call_merge(chunks))
    }

    fn scan(&mut self, cursor: Option<&str>, max_bytes: u32) -> Scanned {
        call!(self, dayfly_replica_shared_store.call_scan(cursor, max_bytes))
    }
}
