//! Tests `dayfly keep` with AWS Lambda targets, against a mock of the Invoke API.

use std::process::Output;
use std::time::Duration;

use serde_json::{Value, json};

use crate::keep::invoke_api::{InvokeApi, MockFunctionBehaviour};
use crate::keep::process::{KeeperProcess, LONG_PERIOD, program};

const TARGET: &str = "lambda:f@eu-west-1";
const KEYS: [(&str, &str); 2] = [("AWS_ACCESS_KEY_ID", "AKIDTEST"), ("AWS_SECRET_ACCESS_KEY", "secret")];

fn is_event(name: &'static str) -> impl Fn(&Value) -> bool {
    move |event| event["event"] == name
}

#[test]
fn wake_invocations_are_signed_and_overlap() {
    let api = InvokeApi::start(MockFunctionBehaviour::Wakes(Duration::from_millis(150)));
    let args = [&format!("{TARGET}=2"), "--endpoint-url", &api.url(), "--seconds", "5", "--memory-mb", "512"];
    let mut keeper = KeeperProcess::start(&args, &KEYS);
    let status = keeper.wait_for_event("both replicas have handed over twice", |event| {
        event["event"] == "status" && event["targets"][0]["handed_on"].as_u64() >= Some(4)
    });
    let row = &status["targets"][0];
    assert_eq!((&row["wanted"], &row["failed"]), (&json!(2), &json!(0)), "{status}");
    assert!(row["gb_s"].as_f64() > Some(0.0) && status["total"]["month_usd"].as_f64() > Some(0.0), "{status}");
    keeper.signal("INT");
    let (ended, errors) = keeper.wait_for_exit();
    assert_eq!((ended.code(), errors.as_str()), (Some(0), ""));
    let woken = keeper.events_named("woken");
    assert_eq!((&woken[0]["root"], &woken[0]["filled_ms"]), (&json!("00ff"), &json!(75)));
    api.with(|api| {
        for invocation in &api.invocations {
            assert_eq!(invocation.body, json!({ "wake": { "seconds": 5 } }));
            let header = |name| invocation.headers[name].to_str().expect("text");
            // AWS requires every `x-amz-*` header to be signed, so `x-amz-date` must be the only
            // such header.
            let amz = invocation.headers.keys().filter(|name| name.as_str().starts_with("x-amz-")).count();
            assert_eq!(amz, 1, "{:?}", invocation.headers);
            let date = header("x-amz-date");
            assert!(date.len() == 16 && date.ends_with('Z'), "{date}");
            let scope = format!("AWS4-HMAC-SHA256 Credential=AKIDTEST/{}/eu-west-1/lambda/aws4_request, ", &date[..8]);
            let rest = header("authorization").strip_prefix(&scope).expect("the right scope");
            let signature = rest.strip_prefix("SignedHeaders=host;x-amz-date, Signature=").expect("the right headers");
            assert!(signature.len() == 64 && signature.bytes().all(|byte| byte.is_ascii_hexdigit()), "{signature}");
        }
    });
}

#[test]
fn throttling_causes_backoff_and_is_reported() {
    let api = InvokeApi::start(MockFunctionBehaviour::Wakes(Duration::ZERO));
    api.with(|api| api.concurrency = 0);
    let args = [&format!("{TARGET}=1"), "--endpoint-url", &api.url(), "--seconds", LONG_PERIOD];
    let mut keeper = KeeperProcess::start(&args, &KEYS);
    let failed = keeper.wait_for_event("it is throttled", is_event("failed"));
    assert_eq!((&failed["kind"], &failed["target"]), (&json!("throttled"), &json!(TARGET)));
    let message = failed["message"].as_str().expect("a text");
    assert!(message.contains("ReservedFunctionConcurrentInvocationLimitExceeded"), "{message}");
    keeper.wait_for_event("it is throttled again", is_event("failed"));
    api.with(|api| api.concurrency = 1);
    let status = keeper.wait_for_event("a replica is awake", |event| event["held"] == true);
    assert_eq!(status["targets"][0]["throttled"], keeper.events_named("failed").len(), "{status}");
    api.with(|api| {
        for pair in api.invocations.windows(2) {
            // The backoff after throttling is at least 250 ms.
            assert!(pair[1].at - pair[0].at >= Duration::from_millis(245), "{:?}", pair[1].at - pair[0].at);
        }
    });
}

#[test]
fn retry_after_header_is_respected() {
    let api = InvokeApi::start(MockFunctionBehaviour::Wakes(Duration::ZERO));
    api.with(|api| (api.concurrency, api.retry_after) = (0, Some(3)));
    // Have `dayfly keep` maintain only one replica. With several, it would send invocations in
    // parallel, and one of them could arrive just after the test raises the concurrency limit.
    let mut keeper = KeeperProcess::start(&[&format!("{TARGET}=1"), "--endpoint-url", &api.url()], &KEYS);
    let failed = keeper.wait_for_event("it is throttled", is_event("failed"));
    assert!((2_900..=3_000).contains(&failed["retry_ms"].as_u64().expect("a number")), "{failed}");
    api.with(|api| api.concurrency = 6);
    keeper.wait_for_event("it is awake", |event| event["event"] == "status" && event["targets"][0]["awake"] == 1);
    api.with(|api| {
        let throttled = api.invocations.iter().filter(|invocation| invocation.status == 429);
        let last = throttled.map(|invocation| invocation.at).max().expect("there was such an invocation");
        let first =
            api.invocations.iter().find(|invocation| invocation.status == 200).expect("there was such an invocation");
        assert!(first.at - last >= Duration::from_millis(2_900), "{:?}", first.at - last);
    });
}

#[test]
fn failures_are_classified_and_retried() {
    let api = InvokeApi::start(MockFunctionBehaviour::Fails);
    let mut keeper = KeeperProcess::start(&[&format!("{TARGET}=1"), "--endpoint-url", &api.url()], &[]);
    let failed = keeper.wait_for_event("it fails", is_event("failed"));
    assert_eq!(failed["kind"], "function_error");
    assert_eq!(failed["message"], "f failed: Runtime.ExitError: exit status 1");
    api.with(|api| api.behaviour = MockFunctionBehaviour::SaysHello);
    let failed = keeper.wait_for_event("it is foreign", |event| event["kind"] == "foreign");
    assert!(failed["message"].as_str().expect("a text").contains("hello"), "{failed}");
    api.with(|api| api.behaviour = MockFunctionBehaviour::Wakes(Duration::ZERO));
    keeper.wait_for_event("it wakes", is_event("woken"));
    let status = keeper.wait_for_event("a status", is_event("status"));
    assert!(status["targets"][0]["failed"].as_u64() >= Some(2), "{status}");
}

fn run_to_exit(args: &[&str], environment: &[(&str, &str)]) -> (Option<i32>, String) {
    let Output { status, stderr, .. } =
        program(args).envs(environment.iter().copied()).output().expect("the program runs");
    (status.code(), String::from_utf8(stderr).expect("UTF-8"))
}

#[test]
fn permanent_errors_exit_with_advice() {
    let api = InvokeApi::start(MockFunctionBehaviour::Wakes(Duration::ZERO));
    let at = ["--endpoint-url", &api.url()];
    let (code, errors) = run_to_exit(&[&["lambda:nosuch@eu-west-1=1"], &at[..]].concat(), &KEYS);
    assert_eq!(code, Some(1), "{errors}");
    assert!(errors.contains("there is no function nosuch in eu-west-1"), "{errors}");
    api.with(|api| api.reject_with = Some((403, "AccessDeniedException")));
    let (code, errors) = run_to_exit(&[&[&format!("{TARGET}=2")[..]], &at[..]].concat(), &KEYS);
    assert_eq!(code, Some(1), "{errors}");
    assert!(errors.contains("may not invoke f: they need the IAM action lambda:InvokeFunction"), "{errors}");
    // Without credentials, `dayfly keep` must fail before it sends a request to AWS.
    let (code, errors) = run_to_exit(&[&format!("{TARGET}=1")], &[]);
    assert_eq!(code, Some(1), "{errors}");
    assert!(errors.contains("no AWS credentials found: set AWS_ACCESS_KEY_ID"), "{errors}");
    assert!(errors.contains("credential_process, export a key pair"), "{errors}");
    let (code, errors) = run_to_exit(&["lambda:f=1"], &KEYS);
    assert_eq!(code, Some(2), "{errors}");
    assert!(errors.contains("the region is missing"), "{errors}");
    let (code, errors) = run_to_exit(&[&format!("{TARGET}=1"), &format!("{TARGET}=2")], &KEYS);
    assert_eq!(code, Some(2), "{errors}");
    assert!(errors.contains("is given twice"), "{errors}");
}

#[test]
fn failing_target_does_not_stop_others() {
    let api = InvokeApi::start(MockFunctionBehaviour::Wakes(Duration::ZERO));
    let args = ["lambda:nosuch@eu-west-1=1", &format!("{TARGET}=1"), "--endpoint-url", &api.url(), "--seconds", "5"];
    let mut keeper = KeeperProcess::start(&args, &KEYS);
    keeper.wait_for_event("one is refused", |event| event["event"] == "failed" && event["kind"] == "refused");
    keeper
        .wait_for_event("the other target hands over", |event| event["event"] == "woken" && event["handed_on"] == true);
}

#[test]
fn replica_counts_can_be_changed_on_stdin() {
    let api = InvokeApi::start(MockFunctionBehaviour::Wakes(Duration::ZERO));
    let mut keeper =
        KeeperProcess::start(&[&format!("{TARGET}=1"), "--endpoint-url", &api.url(), "--seconds", LONG_PERIOD], &KEYS);
    keeper.wait_for_event("one is awake", |event| event["targets"][0]["awake"] == 1);
    keeper.write_line(&format!("{TARGET}=3"));
    keeper.wait_for_event("the change", |event| event["event"] == "wanted" && event["wanted"] == 3);
    keeper.wait_for_event("three are awake", |event| event["targets"][0]["awake"] == 3);
    keeper.write_line("lambda:f@us-east-1=1");
    keeper.wait_for_event("another target", |event| event["targets"][1]["awake"] == 1);
    keeper.write_line("nonsense");
    let note = keeper.wait_for_event("a note", is_event("note"));
    assert!(note["message"].as_str().expect("a text").starts_with("nonsense: the number is missing"), "{note}");
    keeper.write_line(&format!("{TARGET}=0"));
    keeper.write_line("lambda:f@us-east-1=0");
    keeper.wait_for_event("no replica is wanted", |event| {
        event["targets"][0]["wanted"] == 0 && event["targets"][1]["wanted"] == 0
    });
}

#[test]
fn only_first_signal_waits_for_responses() {
    let api = InvokeApi::start(MockFunctionBehaviour::Wakes(Duration::ZERO));
    api.with(|api| api.holds_responses.send_replace(true));
    let args = [&format!("{TARGET}=1"), "--endpoint-url", &api.url(), "--seconds", LONG_PERIOD];
    let mut keeper = KeeperProcess::start(&args, &KEYS);
    keeper.wait_for_event("one is on its way", |event| event["targets"][0]["waking"] == 1);
    keeper.signal("TERM");
    let ending = keeper.wait_for_event("it ends", is_event("ending"));
    assert_eq!(ending["waking"], 1);
    keeper.wait_for_event("it is still waiting", |event| event["targets"][0]["waking"] == 1);
    api.with(|api| api.holds_responses.send_replace(false));
    let (ended, _) = keeper.wait_for_exit();
    assert_eq!(ended.code(), Some(0));
    assert_eq!(keeper.events_named("woken").len(), 1);
    assert_eq!(keeper.received.last().expect("it said so")["awake"], 1);

    api.with(|api| api.holds_responses.send_replace(true));
    let mut keeper = KeeperProcess::start(&args, &KEYS);
    keeper.wait_for_event("one is on its way", |event| event["targets"][0]["waking"] == 1);
    keeper.signal("INT");
    keeper.wait_for_event("it ends", is_event("ending"));
    keeper.signal("INT");
    assert_eq!(keeper.wait_for_exit().0.code(), Some(130));
}
