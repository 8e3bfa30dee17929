//! The runtime's calls into the replica component. `wit/` documents them and their types.

#![allow(clippy::result_large_err, reason = "`wit/` defines the results")]

use std::any::Any;

pub use self::wit::access::Pass;
pub use self::wit::api::{Request, Response};
pub use self::wit::bucket::{LogEnd, Slice};
pub use self::wit::calls::{Call, Reply};
pub use self::wit::checkpoint::{Part, Saved};
pub use self::wit::lifecycle::{Config, Started};
pub use self::wit::outbox::{Receipt, Verdict};
pub use self::wit::shared_store::Scanned;
pub use self::wit::types::{Effects, Frame, FrameId, Route, Timestamp};
use crate::bindings::dayfly::replica as wit;

/// The replica whose interfaces a WebAssembly component imports.
pub struct ImportedReplica;

/// Declares each method of [`Replica`], and the import with which [`ImportedReplica`] implements
/// it.
macro_rules! calls {
    ($($method:ident = $interface:ident::$function:ident($($name:ident: $type:ty),*) $(-> $result:ty)?;)*) => {
        /// One instance of the replica component.
        ///
        /// In WebAssembly, a trap ends the runtime too. A native instance that has trapped may
        /// return anything, so its host must discard the runtime and the commands of that turn.
        pub trait Replica: Any + Send {
            $(
                #[doc = concat!("Calls `", stringify!($interface), ".", stringify!($function), "`.")]
                fn $method(&mut self, $($name: $type),*) $(-> $result)?;
            )*
        }

        impl Replica for ImportedReplica {
            $(
                fn $method(&mut self, $($name: $type),*) $(-> $result)? {
                    wit::$interface::$function($($name),*)
                }
            )*
        }
    };
}

calls! {
    set_keys = access::set_keys(cluster: &str, tokens: Option<&str>, seals: Option<&str>) -> Result<(), String>;
    check_access = access::check(request: &Request) -> Result<Pass, Response>;
    needs_resealing = access::needs_resealing() -> Result<bool, String>;
    invoke = api::invoke(request: &Request) -> Response;
    enable_bucket = bucket::enable();
    merge_log = bucket::merge(parts: &[Vec<u8>], frames: &[Vec<u8>], end: Option<LogEnd>) -> Result<Effects, String>;
    snapshot = bucket::snapshot() -> (Option<Vec<Vec<u8>>>, Effects);
    snapshot_removals = bucket::snapshot_removals() -> (Option<Vec<Vec<u8>>>, Effects);
    copy = bucket::copy(cursor: Option<&str>, max_bytes: u32) -> (Option<Slice>, Effects);
    discard = bucket::discard() -> Effects;
    send_burst = bursts::send() -> Effects;
    allow_calls = calls::allow(hosts: &str) -> Result<(), String>;
    take_calls = calls::take() -> Vec<Call>;
    settle_call = calls::settle(id: u64, outcome: Result<&Reply, &str>) -> Effects;
    watch = changes::watch(request: &Request) -> u64;
    unwatch = changes::unwatch(watch: u64);
    changed = changes::changed() -> Vec<u64>;
    save = checkpoint::save(since: u64) -> Saved;
    load = checkpoint::load(chunk: &[u8]) -> Result<Effects, String>;
    replay = checkpoint::replay(bodies: &[Vec<u8>], is_end: bool) -> Effects;
    hold_folding = folding::hold();
    folding_generation = folding::generation() -> u64;
    retired = folding::retired(keys: &[String]) -> Vec<String>;
    limit_keys = idempotency::set_limits(window_ms: u64, budget_bytes: Option<u64>) -> Result<(), String>;
    set_provider = identity::set_provider(issuer: &str, audiences: &[String], rules: &[String], claim: Option<&str>)
        -> Result<(), String>;
    set_jwks = identity::set_jwks(json: &str) -> Result<(), String>;
    provider_verified = identity::verified() -> Option<bool>;
    receive = inbox::receive(bodies: &[Vec<u8>]) -> Effects;
    reset_journal = journal::reset();
    take_journal = journal::take() -> Option<Vec<Part>>;
    reconnected = leases::reconnected();
    start = lifecycle::start(config: &Config) -> Result<Started, String>;
    wake = lifecycle::wake(awake_until: Timestamp) -> Effects;
    tick = lifecycle::tick() -> Effects;
    suspend = lifecycle::suspend() -> Effects;
    leave = lifecycle::leave() -> Effects;
    doubt_log = log_check::doubt() -> Effects;
    settle = outbox::settle(receipts: &[Receipt]) -> Effects;
    has_writer = recovery::has_writer(part_key: Option<&str>) -> bool;
    has_seen = recovery::has_seen(chunk: &[u8]) -> bool;
    latest_resend = resends::latest() -> Vec<(FrameId, FrameId)>;
    note_stored_frame = shared_store::note_frame(body: &[u8]);
    note_stored_part = shared_store::note_part(chunk: &[u8]);
    finish_bootstrap = shared_store::finish_bootstrap() -> Effects;
    end_search = shared_store::end_search() -> Effects;
    merge_chunks = shared_store::merge(chunks: &[Vec<u8>]) -> Result<Vec<u8>, String>;
    scan = shared_store::scan(cursor: Option<&str>, max_bytes: u32) -> Scanned;
}
