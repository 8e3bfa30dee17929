//! The runtime component, which exports the host runtime through `wit/runtime`.

// Native linkers reject the WIT export names. Native builds serve only lints and unit tests.
#![cfg_attr(not(target_family = "wasm"), allow(dead_code))]

mod options;

use std::cell::RefCell;
use std::time::Duration;

use dayfly_common::http::HostError;
use dayfly_common::settings::unknown_variables;
use dayfly_runtime::replica::{ImportedReplica, Request};
use dayfly_runtime::wasi::WasiClocks;
use dayfly_runtime::{HostRuntime, RuntimeSettings, parse_headers, wit};

thread_local! {
    /// `None` until `start` succeeds. Calls never overlap, so borrows cannot conflict.
    static RUNTIME: RefCell<Option<HostRuntime>> = const { RefCell::new(None) };
}

fn with_started_runtime<T>(call: impl FnOnce(&mut HostRuntime) -> T) -> T {
    RUNTIME.with_borrow_mut(|runtime| call(runtime.as_mut().expect("the host must call `start` first")))
}

fn start_with(
    read: fn(&wit::Options) -> Result<RuntimeSettings, String>,
    options: wit::Options,
) -> Result<String, String> {
    RUNTIME.with_borrow_mut(|runtime| match runtime {
        Some(_) => Err("this instance has already been started".to_owned()),
        None => {
            let runtime = runtime.insert(HostRuntime::new(read(&options)?, ImportedReplica, WasiClocks)?);
            for warning in unknown_variables(options.environment.into_iter().map(|(name, _)| name)) {
                runtime.log("warn", warning);
            }
            Ok(runtime.name().to_owned())
        }
    })
}

struct HostComponent;

#[cfg(target_family = "wasm")]
dayfly_runtime::bindings::export!(HostComponent with_types_in dayfly_runtime::bindings);

impl wit::Guest for HostComponent {
    fn start(options: wit::Options) -> Result<String, String> {
        start_with(options::read, options)
    }

    fn start_on_demand(options: wit::Options) -> Result<String, String> {
        start_with(options::read_on_demand, options)
    }

    fn use_home(role: wit::HomeRole) {
        with_started_runtime(|runtime| runtime.use_home(role));
    }

    fn setting(name: String) -> Option<String> {
        with_started_runtime(|runtime| options::shown(&runtime.settings().values, &name))
    }

    fn closed_reason(caller: wit::Caller) -> Option<String> {
        with_started_runtime(|runtime| runtime.closed_error(caller).map(|error| error.message))
    }

    fn request(
        id: u32,
        caller: wit::Caller,
        method: String,
        target: String,
        headers: String,
        body: Vec<u8>,
    ) -> Option<wit::Response> {
        let Some(headers) = parse_headers(&headers) else {
            return Some(dayfly_runtime::error_response(
                id,
                HostError::new(400, "bad_request", "a header line has no colon"),
            ));
        };
        let request = Request { headers, ..dayfly_runtime::request(method, target, body) };
        with_started_runtime(|runtime| runtime.request(id, caller, request))
    }

    fn cancel(id: u32) {
        with_started_runtime(|runtime| runtime.cancel(id));
    }

    fn pause_stream(id: u32, paused: bool) {
        with_started_runtime(|runtime| runtime.pause_stream(id, paused));
    }

    fn track_read(target: String) -> u64 {
        with_started_runtime(|runtime| runtime.track_read(target))
    }

    fn untrack_read(id: u64) {
        with_started_runtime(|runtime| runtime.untrack_read(id));
    }

    fn outdated_reads() -> Option<Vec<u64>> {
        with_started_runtime(HostRuntime::outdated_reads)
    }

    fn complete(id: u32, outcome: wit::Outcome) {
        with_started_runtime(|runtime| runtime.complete(id, outcome));
    }

    fn complete_fetch(id: u32, status: u16, headers: String, body: Vec<u8>) {
        with_started_runtime(|runtime| runtime.complete_fetch(id, status, &headers, body));
    }

    fn report(events: Vec<wit::BrokerEvent>) {
        with_started_runtime(|runtime| runtime.report(events));
    }

    fn poll() -> wit::Turn {
        with_started_runtime(HostRuntime::poll)
    }

    fn begin_invocation(remaining_ms: u32) {
        with_started_runtime(|runtime| runtime.begin_invocation(remaining_ms.into()));
    }

    fn end_invocation() {
        with_started_runtime(HostRuntime::end_invocation);
    }

    fn suspend(timeout_ms: u32) {
        with_started_runtime(|runtime| runtime.suspend(Duration::from_millis(timeout_ms.into())));
    }

    fn leave(timeout_ms: u32) {
        with_started_runtime(|runtime| runtime.leave(Duration::from_millis(timeout_ms.into())));
    }
}
