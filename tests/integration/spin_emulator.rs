//! Tests the Spin emulator's instance management, using a minimal guest whose behavior depends on
//! the request method.
//!
//! The guest's response status is 200 plus the number of requests that its instance has received,
//! which shows whether an instance was reused.

use std::fs;
use std::net::{Ipv4Addr, SocketAddr};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use dayfly_spin_emulator::{Addresses, EmulatorSettings, ReusePolicy, start};
use dayfly_test_support::ScratchPath;
use dayfly_test_support::poll::await_that;
use dayfly_tests::client::RawHttpClient;
use dayfly_tests::function::tokio;
use serde_json::Value;
use wit_component::{ComponentEncoder, StringEncoding, embed_component_metadata};
use wit_parser::Resolve;

/// The subset of WASI 0.3 clocks that the guest imports.
const CLOCKS: &str = "
    package wasi:clocks@0.3.0;
    interface types { type duration = u64; }
    interface monotonic-clock {
        use types.{duration};
        wait-for: async func(how-long: duration);
    }
";
const HTTP: &str = "
    package wasi:http@0.3.0;
    interface types {
        variant method { get, head, post, put, delete, connect, options, trace, patch, other(string) }
        record DNS-error-payload { rcode: option<string>, info-code: option<u16> }
        record TLS-alert-received-payload { alert-id: option<u8>, alert-message: option<string> }
        record field-size-payload { field-name: option<string>, field-size: option<u32> }
        variant error-code {
            DNS-timeout, DNS-error(DNS-error-payload), destination-not-found, destination-unavailable,
            destination-IP-prohibited, destination-IP-unroutable, connection-refused, connection-terminated,
            connection-timeout, connection-read-timeout, connection-write-timeout, connection-limit-reached,
            TLS-protocol-error, TLS-certificate-error, TLS-alert-received(TLS-alert-received-payload),
            HTTP-request-denied, HTTP-request-length-required, HTTP-request-body-size(option<u64>),
            HTTP-request-method-invalid, HTTP-request-URI-invalid, HTTP-request-URI-too-long,
            HTTP-request-header-section-size(option<u32>), HTTP-request-header-size(option<field-size-payload>),
            HTTP-request-trailer-section-size(option<u32>), HTTP-request-trailer-size(field-size-payload),
            HTTP-response-incomplete, HTTP-response-header-section-size(option<u32>),
            HTTP-response-header-size(field-size-payload), HTTP-response-body-size(option<u64>),
            HTTP-response-trailer-section-size(option<u32>), HTTP-response-trailer-size(field-size-payload),
            HTTP-response-transfer-coding(option<string>), HTTP-response-content-coding(option<string>),
            HTTP-response-timeout, HTTP-upgrade-failed, HTTP-protocol-error, loop-detected, configuration-error,
            internal-error(option<string>)
        }
        resource fields { constructor(); }
        type headers = fields;
        type trailers = fields;
        resource request { get-method: func() -> method; }
        resource response {
            new: static func(
                headers: headers,
                contents: option<stream<u8>>,
                trailers: future<result<option<trailers>, error-code>>
            ) -> tuple<response, future<result<_, error-code>>>;
            set-status-code: func(status-code: u16) -> result;
        }
    }
    interface handler {
        use types.{request, response, error-code};
        handle: async func(request: request) -> result<response, error-code>;
    }
";
const WORLD: &str = "
    package t:guest;
    world guest {
        import wasi:clocks/monotonic-clock@0.3.0;
        export wasi:http/handler@0.3.0;
    }
";

/// How long the guest keeps working after it responds to a POST.
const BACKGROUND: Duration = Duration::from_secs(2);
/// The guest in WebAssembly text. GET responds immediately. POST responds and keeps working for two
/// seconds, PATCH for an hour. PUT responds after an hour. DELETE traps.
const GUEST: &str = r#"(module
    (import "wasi:http/types@0.3.0" "[method]request.get-method" (func $method (param i32 i32)))
    (import "wasi:http/types@0.3.0" "[resource-drop]request" (func $drop_request (param i32)))
    (import "wasi:http/types@0.3.0" "[constructor]fields" (func $fields (result i32)))
    (import "wasi:http/types@0.3.0" "[static]response.new" (func $response (param i32 i32 i32 i32 i32)))
    (import "wasi:http/types@0.3.0" "[method]response.set-status-code" (func $status (param i32 i32) (result i32)))
    (import "wasi:http/types@0.3.0" "[future-new-1][static]response.new" (func $trailers (result i64)))
    (import "wasi:http/types@0.3.0" "[async-lower][future-write-1][static]response.new"
        (func $write_trailers (param i32 i32) (result i32)))
    (import "wasi:http/types@0.3.0" "[future-drop-readable-2][static]response.new" (func $drop_sent (param i32)))
    (import "wasi:clocks/monotonic-clock@0.3.0" "[async-lower]wait-for" (func $wait_for (param i64) (result i32)))
    (import "$root" "[waitable-set-new]" (func $set_new (result i32)))
    (import "$root" "[waitable-join]" (func $join (param i32 i32)))
    (import "$root" "[subtask-drop]" (func $drop_subtask (param i32)))
    (import "$root" "[context-set-0]" (func $owe (param i32)))
    (import "$root" "[context-get-0]" (func $owed (result i32)))
    (import "[export]wasi:http/handler@0.3.0" "[task-return]handle"
        (func $return (param i32 i32 i32 i64 i32 i32 i32 i32)))
    (memory (export "memory") 1)
    (global $requests (mut i32) (i32.const 0))

    ;; At 0: a method. At 16: a response and the future of its sending. At 1024: no trailers, without an error.
    ;; Returns the future of the trailers if its write is still pending, and otherwise 0.
    (func $respond (result i32)
        (local $ends i64) (local $writer i32)
        (local.set $ends (call $trailers))
        (call $response (call $fields) (i32.const 0) (i32.const 0) (i32.wrap_i64 (local.get $ends)) (i32.const 16))
        (drop (call $status (i32.load (i32.const 16)) (i32.add (i32.const 200) (global.get $requests))))
        (call $return (i32.const 0) (i32.load (i32.const 16)) (i32.const 0) (i64.const 0) (i32.const 0) (i32.const 0)
            (i32.const 0) (i32.const 0))
        (call $drop_sent (i32.load (i32.const 20)))
        (local.set $writer (i32.wrap_i64 (i64.shr_u (local.get $ends) (i64.const 32))))
        (select (local.get $writer) (i32.const 0)
            (i32.eq (call $write_trailers (local.get $writer) (i32.const 1024)) (i32.const -1))))

    ;; Schedules the callback to run once $waitable has an event. Ends the task if $waitable is 0.
    (func $await (param $waitable i32) (result i32)
        (local $set i32)
        (if (i32.eqz (local.get $waitable)) (then (return (i32.const 0))))
        (local.set $set (call $set_new))
        (call $join (local.get $waitable) (local.get $set))
        (i32.or (i32.const 2) (i32.shl (local.get $set) (i32.const 4))))

    ;; Schedules the callback to run after $ns nanoseconds.
    (func $after (param $ns i64) (result i32)
        (call $await (i32.shr_u (call $wait_for (local.get $ns)) (i32.const 4))))

    (func (export "[async-lift]wasi:http/handler@0.3.0#handle") (param $request i32) (result i32)
        (local $method i32) (local $pending i32)
        (call $method (local.get $request) (i32.const 0))
        (call $drop_request (local.get $request))
        (local.set $method (i32.load8_u (i32.const 0)))
        (global.set $requests (i32.add (global.get $requests) (i32.const 1)))
        (if (i32.eq (local.get $method) (i32.const 4)) (then (unreachable)))
        (if (i32.eq (local.get $method) (i32.const 3))
            (then (call $owe (i32.const 1)) (return (call $after (i64.const 3600_000_000_000)))))
        (local.set $pending (call $respond))
        (if (i32.eq (local.get $method) (i32.const 2)) (then (return (call $after (i64.const 2_000_000_000)))))
        (if (i32.eq (local.get $method) (i32.const 8)) (then (return (call $after (i64.const 3600_000_000_000)))))
        (call $await (local.get $pending)))

    (func (export "[callback][async-lift]wasi:http/handler@0.3.0#handle")
        (param $event i32) (param $subtask i32) (param $state i32) (result i32)
        ;; Event 1 is the end of a wait. Otherwise the trailers have been read.
        (if (i32.ne (local.get $event) (i32.const 1)) (then (return (i32.const 0))))
        (call $drop_subtask (local.get $subtask))
        (if (call $owed) (then (return (call $await (call $respond)))))
        (i32.const 0))

    ;; Called for methods that have no number, which no test sends.
    (func (export "cabi_realloc") (param i32 i32 i32 i32) (result i32) (unreachable)))"#;

fn guest() -> Vec<u8> {
    let mut resolve = Resolve::default();
    for wit in [CLOCKS, HTTP] {
        resolve.push_str("wasi.wit", wit).expect("the WIT is valid");
    }
    let package = resolve.push_str("guest.wit", WORLD).expect("the WIT is valid");
    let world = resolve.select_world(&[package], Some("guest")).expect("the world exists");
    let mut module = wat::parse_str(GUEST).expect("the WAT is valid");
    embed_component_metadata(&mut module, &resolve, world, StringEncoding::UTF8, false).expect("the world is sound");
    ComponentEncoder::default()
        .validate(true)
        .module(&module)
        .and_then(|encoder| encoder.encode())
        .expect("the module matches the world")
}

/// A running emulator with the guest in a temporary directory, which is removed on drop.
struct EmulatedApplication {
    _directory: ScratchPath,
    at: Addresses,
}

impl EmulatedApplication {
    fn start(policy: ReusePolicy) -> Result<Self> {
        let directory = ScratchPath::new("application");
        fs::create_dir_all(&directory)?;
        fs::write(directory.join("guest.wasm"), guest())?;
        let manifest = "spin_manifest_version = 2\n[application]\nname = \"t\"\n\
                        [component.t]\nsource = \"guest.wasm\"\n\
                        [[trigger.http]]\nroute = \"/here/...\"\ncomponent = \"t\"\n";
        fs::write(directory.join("spin.toml"), manifest)?;
        let settings = EmulatorSettings {
            directory: directory.to_path_buf(),
            listen: SocketAddr::from((Ipv4Addr::LOCALHOST, 0)),
            variables: Default::default(),
            state: None,
            compiled: None,
            policy,
        };
        Ok(Self { at: tokio().block_on(start(&settings))?, _directory: directory })
    }

    /// Sends a request with `method`, and returns the response status.
    fn send(&self, method: &str) -> Result<u16> {
        send(self.at, method)
    }

    /// Returns the counter `name` from the emulator's `/stats`.
    fn count(&self, name: &str) -> Result<u64> {
        let response = RawHttpClient::new(&format!("http://{}", self.at.control))?.get("/stats")?;
        let stats: Value = serde_json::from_slice(&response.body)?;
        stats[name].as_u64().with_context(|| format!("{name} in {stats}"))
    }

    fn evict(&self) -> Result<Value> {
        let response = RawHttpClient::new(&format!("http://{}", self.at.control))?.send("POST", "/evict", &[], b"")?;
        Ok(serde_json::from_slice(&response.body)?)
    }

    fn await_no_instances(&self) -> Result<()> {
        await_that("all instances are dropped", || Ok(self.count("instances")? == 0))
    }
}

fn send(at: Addresses, method: &str) -> Result<u16> {
    Ok(RawHttpClient::new(&format!("http://{}", at.listening))?.send(method, "/here/x", &[], b"")?.status)
}

/// Returns the defaults of `spin up`, with an idle timeout that no test reaches even on a slow
/// machine.
fn long_idle() -> ReusePolicy {
    ReusePolicy { idle: Duration::from_secs(600), ..ReusePolicy::default() }
}

fn idle(milliseconds: u64) -> ReusePolicy {
    ReusePolicy { idle: Duration::from_millis(milliseconds), ..ReusePolicy::default() }
}

#[test]
fn instance_is_replaced_after_max_requests() -> Result<()> {
    let application = EmulatedApplication::start(ReusePolicy { max_requests: 3, ..long_idle() })?;
    for status in [201, 202, 203, 201, 202] {
        assert_eq!(application.send("GET")?, status);
    }
    assert_eq!(application.count("started")?, 2);
    assert_eq!(application.count("requests")?, 5);
    await_that("the first is dropped", || Ok(application.count("ended")? == 1))
}

#[test]
fn an_idle_instance_is_dropped() -> Result<()> {
    let application = EmulatedApplication::start(idle(50))?;
    assert_eq!(application.send("GET")?, 201);
    application.await_no_instances()?;
    assert_eq!(application.send("GET")?, 201);
    assert_eq!(application.count("started")?, 2);
    Ok(())
}

#[test]
fn work_in_the_background_keeps_an_instance() -> Result<()> {
    let application = EmulatedApplication::start(idle(50))?;
    let begun = Instant::now();
    assert_eq!(application.send("POST")?, 201);
    application.await_no_instances()?;
    assert!(begun.elapsed() >= BACKGROUND, "dropped after {:?}", begun.elapsed());
    Ok(())
}

#[test]
fn background_work_is_dropped_when_configured() -> Result<()> {
    let application = EmulatedApplication::start(ReusePolicy { drops_background_work: true, ..idle(50) })?;
    // After a PATCH, the guest would keep working for an hour.
    assert_eq!(application.send("PATCH")?, 201);
    application.await_no_instances()
}

#[test]
fn background_work_is_dropped_after_the_last_request() -> Result<()> {
    let application =
        EmulatedApplication::start(ReusePolicy { drops_background_work: true, max_requests: 2, ..long_idle() })?;
    // After a PATCH, the guest would keep working for an hour.
    assert_eq!(application.send("PATCH")?, 201);
    assert_eq!(application.count("instances")?, 1);
    assert_eq!(application.send("GET")?, 202);
    application.await_no_instances()
}

#[test]
fn instance_respects_max_concurrent() -> Result<()> {
    for (max_concurrent, status, started) in [(1, 201, 2), (2, 202, 1)] {
        let application = EmulatedApplication::start(ReusePolicy { max_concurrent, ..long_idle() })?;
        let at = application.at;
        let waiting = thread::spawn(move || send(at, "PUT"));
        await_that("the request is taken", || Ok(application.count("requests")? == 1))?;
        assert_eq!(application.send("GET")?, status);
        assert_eq!(application.count("started")?, started);
        // Eviction drops all instances at once, and their pending requests fail.
        assert_eq!(application.evict()?["evicted"], started);
        assert_eq!(application.count("instances")?, 0);
        assert_eq!(waiting.join().expect("the client thread panicked")?, 500);
    }
    Ok(())
}

#[test]
fn trap_drops_only_its_instance() -> Result<()> {
    let application = EmulatedApplication::start(long_idle())?;
    assert_eq!(application.send("GET")?, 201);
    assert_eq!(application.send("DELETE")?, 500);
    assert_eq!(application.send("GET")?, 201);
    assert_eq!((application.count("started")?, application.count("ended")?), (2, 1));
    Ok(())
}

#[test]
fn paths_that_are_not_routed_are_not_found() -> Result<()> {
    let application = EmulatedApplication::start(long_idle())?;
    let response = RawHttpClient::new(&format!("http://{}", application.at.listening))?.get("/there")?;
    assert_eq!(response.status, 404);
    assert_eq!(application.count("started")?, 0);
    Ok(())
}
