//! Tests `Runtime` and `Instance`: isolation of misbehaving guests, precompiled artifacts, and
//! memory use per instance.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use dayfly_engine::contract::{Config, Frame, Part, Receipt, Request, Verdict};
use dayfly_engine::{
    CallError, Cause, Instance, Limits, Lost, Runtime, RuntimeError, SystemWorld, Target, VirtualClock, VirtualWorld,
};

use crate::guest;

const MEMORY_BYTES: u64 = 16 << 20;

fn hostile() -> Instance {
    static RUNTIME: OnceLock<Runtime> = OnceLock::new();
    let limits = Limits { instances: 16, memory_bytes: MEMORY_BYTES, call_ms: 300 };
    let runtime = RUNTIME.get_or_init(|| Runtime::new(&guest::hostile_component(), limits).expect("it compiles"));
    let mut instance = runtime.instantiate(SystemWorld).expect("an instance slot is free");
    let started = instance.start(&guest::config("c", "a")).expect("it starts");
    assert_eq!(started.name, "");
    instance
}

/// Asserts that `outcome` failed with `cause` and `detail`, that later calls to `instance` fail in
/// the same way, and that other instances still work.
fn lost<T: std::fmt::Debug>(instance: &mut Instance, outcome: Result<T, Lost>, cause: Cause, detail: &str) {
    let error = outcome.expect_err("the guest is hostile");
    assert_eq!(error.cause, cause, "{error}");
    assert!(error.to_string().contains(detail), "{error}");
    assert_eq!(instance.lost(), Some(&error));
    assert_eq!(instance.receive(&[b"frame"]).expect_err("it is lost"), error);
    assert!(hostile().receive(&[b"frame"]).is_ok());
}

#[test]
fn write_batch_is_sent_on_host_request() {
    let limits = Limits { instances: 1, ..Limits::default() };
    let runtime = Runtime::new(&guest::replica_component(), limits).expect("it compiles");
    // The virtual clock never advances, so no timer can send the write batch.
    let mut instance =
        runtime.instantiate(VirtualWorld::new(VirtualClock::at_ms(NOW_MS), 1)).expect("an instance slot is free");
    instance.start(&Config { bootstrap_ms: 0, ..guest::config("c", "a") }).expect("it starts");
    instance.wake(NOW_MS + 60_000).expect("it wakes");
    let mut write = || {
        let request = Request {
            method: "POST".to_owned(),
            path: "/v1/data/gcounter/k".to_owned(),
            query: String::new(),
            headers: Vec::new(),
            body: br#"{"increment":1}"#.to_vec(),
        };
        let response = instance.invoke(&request).expect("the replica responds");
        (response.after.expect("it has written"), response.effects.frames)
    };
    let ids = |frames: &[Frame]| frames.iter().map(|frame| frame.id).collect::<Vec<_>>();
    let (first, frames) = write();
    assert_eq!(ids(&frames), [first], "the first write is sent at once");
    let (second, frames) = write();
    assert_eq!(frames, []);
    assert_eq!(write(), (second, Vec::new()), "it shares the frame");
    let mut send = || instance.send_burst().expect("the replica is running").frames;
    assert_eq!(ids(&send()), [second]);
    assert_eq!(send(), []);
}

#[test]
fn looping_guest_hits_time_limit() {
    let mut instance = hostile();
    let began = Instant::now();
    let outcome = instance.tick();
    let took = began.elapsed();
    lost(&mut instance, outcome, Cause::Overran, "300 ms");
    // The limit counts CPU time. On a busy machine a call may take up to ten times as long in
    // wall-clock time.
    assert!(took >= Duration::from_millis(290) && took < Duration::from_secs(4), "{took:?}");
}

#[test]
fn growing_guest_hits_memory_limit() {
    let mut instance = hostile();
    let outcome = instance.wake(0);
    lost(&mut instance, outcome, Cause::OutOfMemory, &MEMORY_BYTES.to_string());
}

#[test]
fn oversized_frame_kills_only_its_instance() {
    let mut instance = hostile();
    let body = vec![0; MEMORY_BYTES as usize];
    let outcome = instance.receive(&[&body]);
    lost(&mut instance, outcome, Cause::OutOfMemory, &MEMORY_BYTES.to_string());
}

#[test]
fn trap_kills_instance() {
    let mut instance = hostile();
    let outcome = instance.suspend();
    lost(&mut instance, outcome, Cause::Trapped, "unreachable");
}

#[test]
fn excessive_random_request_kills_instance() {
    let mut instance = hostile();
    let outcome = instance.leave();
    lost(&mut instance, outcome, Cause::Trapped, "random bytes");
}

#[test]
fn stack_overflow_kills_instance() {
    let mut instance = hostile();
    let request = Request {
        method: "GET".to_owned(),
        path: "/v1/status".to_owned(),
        query: String::new(),
        headers: Vec::new(),
        body: Vec::new(),
    };
    let outcome = instance.invoke(&request);
    lost(&mut instance, outcome, Cause::Trapped, "stack");
}

#[test]
fn out_of_bounds_results_trap() {
    let mut instance = hostile();
    let outcome = instance.settle(&[Receipt { id: 1, verdict: Verdict::Confirmed }]);
    lost(&mut instance, outcome, Cause::Trapped, "");
    let mut instance = hostile();
    let outcome = instance.save(0);
    lost(&mut instance, outcome, Cause::Trapped, "");
}

#[test]
fn invalid_utf8_result_traps() {
    let mut instance = hostile();
    let outcome = instance.load(&Part { key: "a".to_owned(), chunk: vec![1] });
    let Err(CallError::Lost(cause)) = outcome else { panic!("{outcome:?}") };
    lost(&mut instance, Err::<(), _>(cause), Cause::Trapped, "utf-8");
}

#[test]
fn invalid_component_or_limits_are_rejected() {
    let limits = Limits { instances: 1, ..Limits::default() };
    let compile = Runtime::new(b"\0asm", limits).expect_err("no component");
    assert!(matches!(compile, RuntimeError::Compile(_)), "{compile}");
    let empty = wat::parse_str("(component)").expect("a component");
    let contract = Runtime::new(&empty, limits).expect_err("no replica");
    assert!(matches!(contract, RuntimeError::Contract(_)), "{contract}");
    let limits = Limits { call_ms: 9, ..limits };
    assert_eq!(
        Runtime::new(&empty, limits).expect_err("no limit"),
        RuntimeError::Limits("call_ms must be 0 or 10 to 600000")
    );
}

/// Creates an empty temporary directory for the test `name`.
fn empty_directory(name: &str) -> PathBuf {
    let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("artefact-{name}"));
    match fs::remove_dir_all(&directory) {
        Err(error) if error.kind() != ErrorKind::NotFound => panic!("{error}"),
        _ => fs::create_dir_all(&directory).expect("the directory can be created"),
    }
    directory
}

#[test]
fn artefact_loads_only_with_same_memory_layout() {
    let limits = Limits { instances: 2, memory_bytes: MEMORY_BYTES, call_ms: 300 };
    let component = guest::hostile_component();
    let directory = empty_directory("layout");
    let make = |limits| Runtime::precompile(&component, limits, Target::Host).expect("it compiles").write(&directory);
    make(limits).expect("it is written");
    // Limits that keep the memory layout can reuse the artifact, and the limits passed to `map` are
    // the ones enforced.
    for limits in [limits, Limits { instances: 1, memory_bytes: 2 * MEMORY_BYTES, call_ms: 200 }] {
        // SAFETY: the artifact in this directory was written by `precompile` above.
        let runtime = unsafe { Runtime::map(&directory, limits) }.expect("it loads");
        assert_eq!(runtime.component_hash(), dayfly_engine::artefact::hash_hex(&component));
        let mut instance = runtime.instantiate(SystemWorld).expect("an instance slot is free");
        assert!(instance.start(&guest::config("c", "a")).is_ok());
        let outcome = instance.wake(0);
        lost(&mut instance, outcome, Cause::OutOfMemory, &limits.memory_bytes.to_string());
    }

    // With this many instances, each can reserve only as much address space as its memory limit, so
    // memory accesses need bounds checks. The artifact was compiled without them, so loading it
    // must fail.
    let other = Limits { instances: 100_000, ..limits };
    // SAFETY: the artifact in this directory was written by `precompile` above.
    let error = unsafe { Runtime::map(&directory, other) }.expect_err("another layout");
    let RuntimeError::Artefact(reason) = error else { panic!("{error}") };
    assert!(reason.contains("slots of 16777216 bytes") && reason.contains("precompile it again"), "{reason}");
    make(other).expect("it is written");
    // SAFETY: the artifact in this directory was just rewritten by `precompile`.
    let runtime = unsafe { Runtime::map(&directory, other) }.expect("it loads");
    let mut instance = runtime.instantiate(SystemWorld).expect("an instance slot is free");
    assert!(instance.start(&guest::config("c", "a")).is_ok());
    let outcome = instance.wake(0);
    lost(&mut instance, outcome, Cause::OutOfMemory, &MEMORY_BYTES.to_string());
}

#[test]
fn artefact_targets_requested_cpu_not_build_machine() {
    let limits = Limits { instances: 2, memory_bytes: MEMORY_BYTES, call_ms: 300 };
    let component = guest::hostile_component();
    let code = |target| Runtime::precompile(&component, limits, target).map(|artefact| artefact.code);
    let generic = code(Target::X86_64).expect("it compiles");
    // The artifact stores the compiler's target settings by name, so they can be found with a byte
    // search.
    let names = |name: &str| generic.windows(name.len()).any(|window| window == name.as_bytes());
    assert!(names("has_avx2") && names("x86_64"), "the artifact does not name its target");

    match code(Target::Arm64) {
        Ok(code) => assert_ne!(code, generic),
        Err(RuntimeError::Engine(reason)) => assert!(reason.contains("compiler-arm64"), "{reason}"),
        Err(error) => panic!("{error}"),
    }
}

#[test]
fn incomplete_artefact_error_names_the_problem() {
    let limits = Limits { instances: 1, ..Limits::default() };
    let directory = empty_directory("broken");
    let map_error = || {
        // SAFETY: the directory never holds a valid artifact, so `map` fails before any code runs.
        match unsafe { Runtime::map(&directory, limits) } {
            Err(RuntimeError::Artefact(reason)) => reason,
            other => panic!("{other:?}"),
        }
    };
    assert!(map_error().contains("replica.sha256"), "{}", map_error());
    fs::write(directory.join("replica.sha256"), "abc").expect("it is written");
    assert!(map_error().contains("64 hex digits"), "{}", map_error());
    fs::write(directory.join("replica.sha256"), "0".repeat(64)).expect("it is written");
    assert!(map_error().contains("replica.cwasm"), "{}", map_error());
    fs::write(directory.join("replica.cwasm"), [0; 100]).expect("it is written");
    assert!(map_error().contains("precompile it again"), "{}", map_error());
}

#[test]
fn instance_limit_is_enforced_and_slots_are_reused() {
    let limits = Limits { instances: 2, memory_bytes: MEMORY_BYTES, call_ms: 300 };
    let runtime = Runtime::new(&guest::hostile_component(), limits).expect("it compiles");
    let first = runtime.instantiate(SystemWorld).expect("an instance slot is free");
    let _second = runtime.instantiate(SystemWorld).expect("an instance slot is free");
    assert_eq!(runtime.instantiate(SystemWorld).expect_err("there is none").cause, Cause::NotStarted);
    drop(first);
    assert!(runtime.instantiate(SystemWorld).is_ok());
}

#[test]
fn start_can_be_retried_after_invalid_config() {
    let limits = Limits { instances: 1, ..Limits::default() };
    let runtime = Runtime::new(&guest::replica_component(), limits).expect("it compiles");
    let mut replica = runtime
        .instantiate(VirtualWorld::new(VirtualClock::at_ms(1_700_000_000_000), 1))
        .expect("an instance slot is free");
    let error = replica.start(&guest::config("Not A Name", "a")).expect_err("no name");
    let CallError::Refused(reason) = error else { panic!("{error}") };
    assert!(reason.starts_with("cluster must be"), "{reason}");
    let started = replica.start(&guest::config("c", "a")).expect("it starts");
    assert_eq!(started.name, "a");
}

/// Returns the resident bytes of this process that no file backs. Its share of mapped files changes
/// by megabytes when other processes that map them start or exit.
#[cfg(target_os = "linux")]
fn resident_bytes() -> u64 {
    let rollup = std::fs::read_to_string("/proc/self/smaps_rollup").expect("Linux provides smaps_rollup");
    let kib =
        rollup.lines().find_map(|line| line.strip_prefix("Anonymous:")?.strip_suffix("kB")?.trim().parse::<u64>().ok());
    kib.expect("a number of KiB") * 1024
}

#[test]
#[cfg(target_os = "linux")]
#[ignore = "measures the shipped component: cargo xtask test --ci"]
fn a_thousand_replicas_fit_a_small_process() {
    const REPLICAS: u32 = 1_000;
    const ALONE: &str = "DAYFLY_TEST_ALONE";
    if std::env::var_os(ALONE).is_none() {
        // Rerun this test in a child process, so that concurrent tests do not affect the memory
        // measurement.
        let program = std::env::current_exe().expect("it runs");
        let mut child = std::process::Command::new(program);
        child
            .args(["--exact", "instance::a_thousand_replicas_fit_a_small_process", "--ignored", "--nocapture"])
            .env(ALONE, "1");
        let output = child.output().expect("it runs once more");
        let stdout = String::from_utf8_lossy(&output.stdout);
        assert!(
            output.status.success() && stdout.contains("1 passed"),
            "{stdout}{}",
            String::from_utf8_lossy(&output.stderr)
        );
        return;
    }
    let limits = Limits { instances: 10_000, ..Limits::default() };
    let runtime = Runtime::new(&guest::replica_component(), limits).expect("it compiles");
    let start = |index: u32| {
        let mut replica = runtime.instantiate(SystemWorld).expect("an instance slot is free");
        let name = format!("replica-{index}");
        let started = replica.start(&guest::config("c", &name)).expect("it starts");
        assert_eq!(started.name, name);
        replica
    };
    // The first replica pages in the machine code that all share, if it comes from the cache.
    let _first = start(REPLICAS);
    let before = resident_bytes();
    let began = Instant::now();
    let replicas: Vec<Instance> = (0..REPLICAS).map(start).collect();
    let took = began.elapsed();
    let each = (resident_bytes() - before) / u64::from(REPLICAS);
    println!("{REPLICAS} replicas started in {took:?}, {each} bytes each");
    drop(replicas);
    assert!(each < 70_000, "{each} bytes a replica");
}

/// The name of a component export, and a function that calls it.
type NamedCall = (&'static str, fn(&mut Instance) -> Result<(), CallError>);

/// The calls that are valid only after `start`, apart from `invoke`, which the test adds itself.
const STEPS: [NamedCall; 9] = [
    ("wake", |replica| Ok(replica.wake(NOW_MS + 1_000).map(drop)?)),
    ("tick", |replica| Ok(replica.tick().map(drop)?)),
    ("suspend", |replica| Ok(replica.suspend().map(drop)?)),
    ("leave", |replica| Ok(replica.leave().map(drop)?)),
    ("receive", |replica| Ok(replica.receive(&[]).map(drop)?)),
    ("settle", |replica| Ok(replica.settle(&[]).map(drop)?)),
    ("save", |replica| Ok(replica.save(0).map(drop)?)),
    ("replay", |replica| Ok(replica.replay(&[], true).map(drop)?)),
    ("load", |replica| match replica.load(&Part { key: "a".to_owned(), chunk: Vec::new() }) {
        // The empty part is invalid, but rejecting it is a normal return and not a trap.
        Ok(_) | Err(CallError::Refused(_)) => Ok(()),
        Err(lost) => Err(lost),
    }),
];
const NOW_MS: u64 = 1_700_000_000_000;

fn status(replica: &mut Instance) -> Result<u16, Lost> {
    let request = Request {
        method: "GET".to_owned(),
        path: "/v1/status".to_owned(),
        query: String::new(),
        headers: Vec::new(),
        body: Vec::new(),
    };
    replica.invoke(&request).map(|response| response.status)
}

#[test]
fn call_before_start_or_second_start_traps() {
    let limits = Limits { instances: 4, ..Limits::default() };
    let runtime = Runtime::new(&guest::replica_component(), limits).expect("it compiles");
    let fresh = |seed| {
        let world = VirtualWorld::new(VirtualClock::at_ms(NOW_MS), seed);
        runtime.instantiate(world).expect("an instance slot is free")
    };
    let mut good = fresh(1);
    good.start(&guest::config("c", "good")).expect("it starts");

    let invoke: NamedCall = ("invoke", |replica| Ok(status(replica).map(drop)?));
    for (seed, (name, step)) in (2..).zip(STEPS.into_iter().chain([invoke])) {
        let mut replica = fresh(seed);
        let early = step(&mut replica).expect_err(name);
        assert!(matches!(&early, CallError::Lost(Lost { cause: Cause::Trapped, .. })), "{name}: {early}");
        assert!(replica.lost().is_some(), "{name}");
        // A trapped instance cannot be recovered by calling `start`.
        assert_eq!(replica.start(&guest::config("c", "a")).expect_err(name), early, "{name}");
        assert_eq!(status(&mut good).expect("the other lives"), 200, "after {name}");
        // The same call succeeds on an instance that was started first.
        let mut replica = fresh(seed);
        replica.start(&guest::config("c", "a")).expect("it starts");
        assert_eq!(step(&mut replica), Ok(()), "{name}");
    }

    let mut replica = fresh(100);
    let first = replica.start(&guest::config("Not A Name", "a")).expect_err("no name");
    assert!(matches!(first, CallError::Refused(_)), "{first}");
    replica.start(&guest::config("c", "a")).expect("a rejected start can be retried");
    let second = replica.start(&guest::config("c", "a")).expect_err("it was started");
    assert!(matches!(&second, CallError::Lost(Lost { cause: Cause::Trapped, .. })), "{second}");
    assert!(status(&mut replica).is_err());
    assert_eq!(status(&mut good).expect("the other lives"), 200);
}
