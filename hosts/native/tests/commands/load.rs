//! Tests `dayfly load` against a mock cluster: batching, ordering, invalid lines, retries and
//! interruption.

use std::collections::BTreeMap;
use std::io::Write;
use std::process::Stdio;
use std::time::{Duration, Instant};

use dayfly_test_support::poll::wait_for;
use serde_json::{Value, json};

use crate::commands::binary::{TemporaryFile, program, run, run_with_input, signal, wait_for_exit};
use crate::commands::cluster::{MockCluster, MockFault, MockRequest};

/// Returns `count` input lines that each increment the counter `n` by one.
fn increments(count: usize) -> String {
    "{\"type\":\"gcounter\",\"key\":\"n\",\"increment\":1}\n".repeat(count)
}

/// Returns `count` input lines that each set the register `r` to the line number.
fn register_writes(count: usize) -> String {
    (1..=count).map(|line| format!("{{\"type\":\"lwwregister\",\"key\":\"r\",\"set\":{line}}}\n")).collect()
}

#[test]
fn load_matches_sequential_execution() {
    let cluster = MockCluster::start();
    let mut lines = String::from("# a comment\n\n");
    let mut expected: BTreeMap<(String, String), Value> = BTreeMap::new();
    let mut sets: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for number in 0..20_000_u64 {
        let key = format!("k{}", number * 7919 % 97);
        match number % 3 {
            0 => {
                lines.push_str(&format!("{{\"type\":\"gcounter\",\"key\":\"{key}\",\"increment\":{number}}}\n"));
                let value = expected.entry(("gcounter".to_owned(), key)).or_insert(json!(0));
                *value = json!(value.as_u64().expect("a number") + number);
            }
            1 => {
                lines.push_str(&format!("{{\"type\":\"orset\",\"key\":\"{key}\",\"add\":[\"e{}\"]}}\n", number % 50));
                let set = sets.entry(key).or_default();
                let element = format!("e{}", number % 50);
                if !set.contains(&element) {
                    set.push(element);
                }
            }
            _ => {
                lines.push_str(&format!("{{\"type\":\"lwwregister\",\"key\":\"{key}\",\"set\":{number}}}\n"));
                expected.insert(("lwwregister".to_owned(), key), json!(number));
            }
        }
    }
    for (key, mut set) in sets {
        set.sort_by_key(|element| format!("\"{element}\""));
        expected.insert(("orset".to_owned(), key), json!(set));
    }
    let file = TemporaryFile::with("sequential", &lines);
    let output = run(&cluster.url(), &["load", file.path(), "--json"]);
    output.assert_exit(0, &[]);
    let summary = output.json();
    assert_eq!(cluster.state().data, expected);
    assert_eq!((&summary["applied"], &summary["lines"]), (&json!(20_000), &json!(20_002)));
    assert_eq!(
        (&summary["bad"], &summary["complete"], &summary["next_line"]),
        (&json!(0), &json!(true), &json!(20_003))
    );
    let longest = cluster.batches().iter().map(|batch| batch.body.len()).max().expect("batches came");
    assert!(longest <= 56 * 1024 + 1, "{longest}");
}

#[test]
fn csv_rows_are_validated_and_loaded() {
    let cluster = MockCluster::start();
    let table = "type;key;operation;value\r\ngcounter;n;increment;3\r\nlwwregister;r;set;\"a; b\"\r\n";
    run_with_input(&cluster.url(), &["load", "-", "--csv"], &format!("\u{feff}{table}")).assert_exit(0, &[]);
    assert_eq!(cluster.value("gcounter", "n"), Some(json!(3)));
    assert_eq!(cluster.value("lwwregister", "r"), Some(json!("a; b")));

    // With a file, all rows are validated before any is sent, so the valid rows must not be
    // applied.
    let file = TemporaryFile::with("table.csv", &format!("{table}gcounter;n;increment;x\r\n"));
    run(&cluster.url(), &["load", file.path()]).assert_exit(1, &["line 4", "`x`"]);
    assert_eq!(cluster.value("gcounter", "n"), Some(json!(3)));
}

#[test]
fn session_tokens_keep_batches_in_order() {
    let cluster = MockCluster::start();
    cluster.fail([MockFault::None, MockFault::NotYet, MockFault::None]);
    run_with_input(&cluster.url(), &["load", "-", "--batch", "2"], &register_writes(6)).assert_exit(0, &[]);
    let tokens: Vec<_> = cluster
        .batches()
        .iter()
        .map(|request| {
            (request.header("dayfly-context").map(str::to_owned), request.header("dayfly-after").map(str::to_owned))
        })
        .collect();
    let token = |text: &str| (Some(text.to_owned()), Some(text.to_owned()));
    assert_eq!(tokens, [(None, None), token("w1"), token("w1"), token("w1.w2")]);
    assert_eq!(cluster.value("lwwregister", "r"), Some(json!(6)));
}

#[test]
fn full_session_token_is_reset_without_reordering() {
    let cluster = MockCluster::start();
    cluster.fail([MockFault::None, MockFault::TokenFull]);
    run_with_input(&cluster.url(), &["load", "-", "--batch", "1"], &register_writes(3)).assert_exit(0, &[]);
    let batches = cluster.batches();
    assert_eq!((batches[2].header("dayfly-context"), batches[2].header("dayfly-after")), (None, Some("w1")));
    assert_eq!(batches[3].header("dayfly-after"), Some("w2"));
    assert_eq!(cluster.value("lwwregister", "r"), Some(json!(3)));
}

#[test]
fn unordered_load_does_not_wait_for_earlier_batches() {
    let cluster = MockCluster::start();
    for args in
        [&["load", "-", "--batch", "5", "--unordered"][..], &["load", "-", "--batch", "5", "--connections", "4"]]
    {
        run_with_input(&cluster.url(), args, &increments(200)).assert_exit(0, &[]);
    }
    let batches = cluster.batches();
    assert_eq!(batches.len(), 80);
    assert!(batches.iter().all(|request| request.header("dayfly-after").is_none()));
    assert_eq!(cluster.value("gcounter", "n"), Some(json!(400)));
}

#[test]
fn skip_bad_reports_and_skips_invalid_lines() {
    let cluster = MockCluster::start();
    let too_long = format!("{{\"type\":\"gset\",\"key\":\"s\",\"add\":[\"{}\"]}}", "x".repeat(1 << 20));
    let deep = format!("{{\"type\":\"gset\",\"key\":\"s\",\"add\":[{}{}]}}", "[".repeat(10_000), "]".repeat(10_000));
    let good = increments(1);
    let lines = format!(
        "{good}no JSON\n{good}{{\"type\":\"gcounter\",\"key\":\"n\",\"decrement\":1}}\n\n{good}{too_long}\n{deep}\n\
         {{\"type\":\"unheard\",\"key\":\"n\",\"increment\":1}}\n\
         {{\"type\":\"gcounter\",\"key\":\"n\",\"increment\":-1}}\n{good}"
    );
    let output = run_with_input(&cluster.url(), &["load", "-", "--skip-bad", "--json"], &lines);
    output.assert_exit(
        1,
        &[
            "line 2: not a JSON object",
            "line 4: a gcounter has no decrement (wrong_operation)",
            "line 7: longer than 1048576 bytes",
            "line 8: recursion limit exceeded",
            "line 9: there is no type unheard (unknown_type)",
            "line 10: not a value for increment (bad_value)",
        ],
    );
    let summary = output.json();
    assert_eq!((&summary["bad"], &summary["applied"], &summary["lines"]), (&json!(6), &json!(4), &json!(11)));
    assert_eq!(cluster.value("gcounter", "n"), Some(json!(4)));
}

/// A user who corrects a rejected file and reruns the same command must not get any line applied
/// twice.
#[test]
fn invalid_file_loads_nothing_until_corrected() {
    let good = increments(1);
    let bad = [
        ("no JSON", "not a JSON object"),
        ("{\"type\":\"gcounter\",\"key\":\"n\",\"decrement\":1}", "a gcounter has no decrement (wrong_operation)"),
        ("{\"type\":\"unheard\",\"key\":\"n\",\"increment\":1}", "there is no type unheard (unknown_type)"),
        ("{\"type\":\"gcounter\",\"key\":\"n\",\"increment\":-1}", "not a value for increment (bad_value)"),
    ];
    let lines = |at: &dyn Fn(usize) -> String| {
        (0..bad.len()).map(|index| format!("{}{}\n", good.repeat(100), at(index))).collect::<String>()
    };
    let (wrong, corrected) = (lines(&|index| bad[index].0.to_owned()), lines(&|_| good.trim_end().to_owned()));
    for extra_args in [&[][..], &["--mark", "m", "--settle", "0.1"], &["--connections", "3"]] {
        for redirected in [false, true] {
            let cluster = MockCluster::start();
            let load = |content: &str| {
                let file = TemporaryFile::with("corrected", content);
                let name = if redirected { "-" } else { file.path() };
                let mut command =
                    program(&cluster.url(), &[&["load", name, "--batch", "30", "--json"], extra_args].concat());
                if redirected {
                    command.stdin(std::fs::File::open(&file.0).expect("it is there"));
                }
                wait_for_exit(command.spawn().expect("the program can be started"))
            };
            let expected_errors: Vec<_> =
                (0..).zip(&bad).map(|(at, (_, why))| format!("line {}: {why}", 101 * (at + 1))).collect();
            let expected_errors: Vec<&str> =
                expected_errors.iter().map(String::as_str).chain(["nothing was loaded"]).collect();
            let output = load(&wrong);
            output.assert_exit(1, &expected_errors);
            assert_eq!((&output.json()["bad"], &output.json()["applied"]), (&json!(4), &json!(0)));
            assert_eq!(cluster.batches().len(), 0);
            load(&corrected).assert_exit(0, &[]);
            assert_eq!(cluster.value("gcounter", "n"), Some(json!(404)), "{extra_args:?}");
        }
    }
}

#[test]
fn validation_stops_after_twenty_invalid_lines() {
    let cluster = MockCluster::start();
    let file = TemporaryFile::with("all-bad", &"no JSON\n".repeat(1000));
    let output = run(&cluster.url(), &["load", file.path()]);
    output.assert_exit(1, &["line 20: not a JSON", "perhaps more than these"]);
    assert!(!output.stderr.contains("line 21:"), "{output:?}");
}

#[test]
fn validation_is_retried_on_transient_errors() {
    let cluster = MockCluster::start();
    let file = TemporaryFile::with("checked-late", &increments(30));
    cluster.state().check_faults.extend([
        MockFault::NoReplicaAwake,
        MockFault::Busy,
        MockFault::Lost,
        MockFault::BreakBefore,
    ]);
    run(&cluster.url(), &["load", file.path()]).assert_exit(0, &[]);
    assert!(cluster.state().check_faults.is_empty());
    cluster.state().check_faults.extend([MockFault::NoReplicaAwake; 1000]);
    let output = run(&cluster.url(), &["load", file.path(), "--retry", "0.5"]);
    output.assert_exit(1, &["lines 1 to 30 rejected: nobody is awake (no_replica)", "every line before 1 is done"]);
    assert_eq!(cluster.value("gcounter", "n"), Some(json!(30)));
}

#[test]
fn success_requires_complete_replica_with_all_writes() {
    for extra_args in [&[][..], &["--connections", "2"], &["--mark", "m", "--settle", "0.1"]] {
        let args = [&["load", "-", "--batch", "10", "--retry", "0.7", "--json"], extra_args].concat();
        let cluster = MockCluster::start();
        cluster.state().status_faults.extend([MockFault::NotYet, MockFault::NoReplicaAwake, MockFault::BreakBefore]);
        run_with_input(&cluster.url(), &args, &increments(30)).assert_exit(0, &[]);
        assert!(cluster.state().status_faults.is_empty(), "the status is polled until a replica has all writes");
        let is_status_check =
            |request: &&MockRequest| request.line == "GET /v1/status" && request.header("dayfly-after").is_some();
        let last = cluster.state().requests.iter().rfind(is_status_check).cloned().expect("the status was requested");
        assert!(last.header("dayfly-after").is_some_and(|token| token.contains('w')));

        cluster.state().status_faults.extend([MockFault::NotYet; 1000]);
        let output = run_with_input(&cluster.url(), &args, &increments(60));
        output.assert_exit(
            5,
            &["applied, but no complete replica confirmed that it has all", "(not_yet)", "may be lost"],
        );
        assert!(!output.stderr.contains("resume with"), "{output:?}");
        assert_eq!(output.json()["complete"], json!(false));
    }
    // The load must also end with an error if the replica is still bootstrapping, because such a
    // replica cannot confirm that the cluster has all writes.
    let cluster = MockCluster::start();
    cluster.state().incomplete = true;
    let output = run_with_input(&cluster.url(), &["load", "-", "--retry", "0.3"], &increments(30));
    output.assert_exit(5, &["lines 1 to 30 applied", "still bootstrapping"]);
}

#[test]
fn bom_crlf_and_utf16_are_accepted() {
    let cluster = MockCluster::start();
    let lines = increments(3);
    for content in [
        format!("\u{feff}{lines}"),
        lines.replace('\n', "\r\n"),
        lines.replace('\n', "\n\n"),
        lines.trim_end().to_owned(),
    ] {
        let before = cluster.value("gcounter", "n").and_then(|n| n.as_u64()).unwrap_or(0);
        let file = TemporaryFile::with("foreign", &content);
        run(&cluster.url(), &["load", file.path()]).assert_exit(0, &[]);
        assert_eq!(cluster.value("gcounter", "n"), Some(json!(before + 3)), "{content:?}");
    }
    let file = TemporaryFile::with("utf-16", "");
    let wide: Vec<u8> = format!("\u{feff}{lines}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    std::fs::write(&file.0, wide).expect("it can be written");
    let before = cluster.value("gcounter", "n").and_then(|n| n.as_u64()).expect("it has been loaded");
    run(&cluster.url(), &["load", file.path()]).assert_exit(0, &[]);
    assert_eq!(cluster.value("gcounter", "n"), Some(json!(before + 3)));
}

#[test]
fn piped_input_is_applied_up_to_first_invalid_line() {
    let rejected_line = "{\"type\":\"gcounter\",\"key\":\"n\",\"decrement\":1}\n";
    for (bad, reason) in [("no JSON\n", "not a JSON object"), (rejected_line, "wrong_operation")] {
        for before in [0, 1, 10] {
            let cluster = MockCluster::start();
            let lines = format!("\n{}\n{bad}{}", increments(before), increments(10));
            let output = run_with_input(&cluster.url(), &["load", "-", "--json"], &lines);
            let line = before + 3;
            output.assert_exit(1, &[&format!("line {line}: "), reason, &format!("resume with --from-line {line}")]);
            assert_eq!(cluster.value("gcounter", "n"), (before > 0).then(|| json!(before)), "{before} {reason}");
            assert_eq!(output.json()["next_line"], json!(line), "{before} {reason}");
            assert_eq!(output.json()["bad"], json!(1));
        }
    }
}

#[test]
fn transient_errors_are_retried() {
    let cluster = MockCluster::start();
    cluster.fail([
        MockFault::Busy,
        MockFault::NoReplicaAwake,
        MockFault::NotYet,
        MockFault::None,
        MockFault::NoReplicaAwake,
    ]);
    let output = run_with_input(&cluster.url(), &["load", "-", "--batch", "10", "--json"], &increments(20));
    output.assert_exit(0, &[]);
    assert_eq!(output.json()["retries"], json!(4));
    assert_eq!(cluster.value("gcounter", "n"), Some(json!(20)));
}

#[test]
fn oversized_batch_halves_batch_size() {
    let cluster = MockCluster::start();
    cluster.state().max_operations = Some(100);
    let output = run_with_input(&cluster.url(), &["load", "-", "--json"], &increments(5000));
    output.assert_exit(0, &[]);
    assert_eq!(cluster.value("gcounter", "n"), Some(json!(5000)));
    assert!(cluster.batches().len() < 150, "{} requests", cluster.batches().len());
    run_with_input(&cluster.url(), &["load", "-", "--batch", "800"], &register_writes(800)).assert_exit(0, &[]);
    assert_eq!(cluster.value("lwwregister", "r"), Some(json!(800)), "the parts keep their order");
    cluster.state().max_operations = Some(0);
    let output = run_with_input(&cluster.url(), &["load", "-", "--skip-bad"], &increments(2));
    output.assert_exit(1, &["line 1: at most 0 operations (batch_too_large)", "line 2: "]);
}

#[test]
fn unconfirmed_batch_is_not_resent() {
    let cluster = MockCluster::start();
    cluster.fail([MockFault::None, MockFault::Unconfirmed]);
    let output = run_with_input(&cluster.url(), &["load", "-", "--batch", "10", "--json"], &increments(30));
    output.assert_exit(5, &["lines 11 to 20: applied on one replica", "not confirmed yet"]);
    let summary = output.json();
    assert_eq!(
        (&summary["unconfirmed"], &summary["applied"], &summary["complete"]),
        (&json!(10), &json!(30), &json!(true))
    );
    assert_eq!(cluster.value("gcounter", "n"), Some(json!(30)));
}

#[test]
fn in_doubt_increments_stop_load_with_resume_hint() {
    for (fault, applied) in [(MockFault::BreakBefore, 10), (MockFault::BreakAfter, 20), (MockFault::Lost, 20)] {
        let cluster = MockCluster::start();
        cluster.fail([MockFault::None, fault]);
        let file = TemporaryFile::with("doubt", &increments(30));
        let args = ["load", file.path(), "--batch", "10", "--json"];
        let output = run(&cluster.url(), &args);
        output.assert_exit(
            5,
            &[
                "every line before 11 is done",
                "lines 11 to 20 may or may not have been applied (all or nothing)",
                "if they were not applied, resume with --from-line 11, otherwise with --from-line 21",
            ],
        );
        assert_eq!(cluster.value("gcounter", "n"), Some(json!(applied)), "{fault:?}");
        assert_eq!(output.json()["in_doubt"], json!([[11, 20]]));
        // Resume as the error message advises: at line 21 if the second batch was applied, and at
        // line 11 if it was not.
        let from = if applied == 20 { "21" } else { "11" };
        run(&cluster.url(), &["load", file.path(), "--from-line", from]).assert_exit(0, &[]);
        assert_eq!(cluster.value("gcounter", "n"), Some(json!(30)), "{fault:?}");
    }
}

#[test]
fn only_idempotent_batches_are_retried_by_default() {
    let cluster = MockCluster::start();
    cluster.fail([MockFault::BreakAfter, MockFault::BreakBefore, MockFault::Lost]);
    let output = run_with_input(&cluster.url(), &["load", "-", "--batch", "10"], &register_writes(20));
    output.assert_exit(0, &[]);
    assert!(output.stdout.contains("3 requests repeated"), "{output:?}");
    assert_eq!(cluster.value("lwwregister", "r"), Some(json!(20)));
    assert_eq!(cluster.batches().len(), 5);
    cluster.fail([MockFault::BreakAfter, MockFault::BreakBefore]);
    let args = ["load", "-", "--batch", "10", "--retry-ambiguous"];
    let output = run_with_input(&cluster.url(), &args, &increments(10));
    output.assert_exit(0, &[]);
    assert!(output.stdout.contains("2 requests repeated"), "{output:?}");
    assert_eq!(cluster.value("gcounter", "n"), Some(json!(20)), "counted twice, as --help says");
}

#[test]
fn retries_stop_at_deadline() {
    let cluster = MockCluster::start();
    cluster.fail([MockFault::None]);
    cluster.fail([MockFault::NoReplicaAwake; 1000]);
    let output = run_with_input(&cluster.url(), &["load", "-", "--batch", "10", "--retry", "0.5"], &increments(30));
    output.assert_exit(1, &["lines 11 to 20 rejected: nobody is awake (no_replica)", "resume with --from-line 11"]);
    let cluster = MockCluster::start();
    cluster.fail([MockFault::BreakAfter; 1000]);
    let output =
        run_with_input(&cluster.url(), &["load", "-", "--retry", "0.5", "--timeout", "5"], &register_writes(30));
    output.assert_exit(
        5,
        &["lines 1 to 30 sent, but the outcome is unknown", "lines 1 to 30 may or may not have been applied"],
    );
}

#[test]
fn full_store_stops_load() {
    let cluster = MockCluster::start();
    cluster.fail([MockFault::None, MockFault::StoreFull]);
    let output = run_with_input(&cluster.url(), &["load", "-", "--batch", "10"], &increments(30));
    output.assert_exit(1, &["lines 11 to 20 rejected: the store is full (store_full)", "resume with --from-line 11"]);
    assert_eq!(cluster.value("gcounter", "n"), Some(json!(10)));
}

#[test]
fn a_range_of_lines_is_loaded() {
    let cluster = MockCluster::start();
    let file = TemporaryFile::with("range", &register_writes(100));
    run(&cluster.url(), &["load", file.path(), "--from-line", "31", "--to-line", "60"]).assert_exit(0, &[]);
    assert_eq!(cluster.value("lwwregister", "r"), Some(json!(60)));
    let bodies: Vec<_> = cluster.batches().into_iter().map(|request| request.body).collect();
    assert_eq!(bodies.len(), 1);
    assert!(bodies[0].starts_with("[{\"type\":\"lwwregister\",\"key\":\"r\",\"set\":31}"));
    run(&cluster.url(), &["load", file.path(), "--from-line", "200"]).assert_exit(0, &["only 100 lines"]);
    run(&cluster.url(), &["load", file.path(), "--from-line", "5", "--to-line", "4"])
        .assert_exit(2, &["before --from-line"]);
}

#[test]
fn parallel_load_reports_unapplied_lines_as_gaps() {
    let cluster = MockCluster::start();
    cluster.state().delay = Duration::from_millis(30);
    cluster.fail([MockFault::None, MockFault::None, MockFault::None, MockFault::None, MockFault::BreakBefore]);
    let args = ["load", "-", "--batch", "10", "--connections", "4", "--json"];
    let output = run_with_input(&cluster.url(), &args, &increments(1000));
    assert_eq!(output.code, 5, "{output:?}");
    let summary = output.json();
    let applied = cluster.value("gcounter", "n").and_then(|n| n.as_u64()).expect("some were applied");
    // Every input line must be accounted for: it was applied, is in a range listed in `gaps`, or is
    // at or after `next_line`.
    let doubt = summary["in_doubt"].as_array().expect("a list");
    assert_eq!(doubt.len(), 1, "{summary}");
    let gaps: u64 = summary["gaps"]
        .as_array()
        .expect("a list")
        .iter()
        .map(|gap| gap[1].as_u64().expect("a line") - gap[0].as_u64().expect("a line") + 1)
        .sum();
    let next = summary["next_line"].as_u64().expect("a line");
    assert_eq!(applied + gaps + (1000 - (next - 1)), 1000, "{summary}");
}

#[test]
fn sigint_waits_for_response_and_reports_next_line() {
    let cluster = MockCluster::start();
    cluster.state().delay = Duration::from_millis(100);
    let file = TemporaryFile::with("interrupt", &increments(10_000));
    let args = ["load", file.path(), "--batch", "10", "--json"];
    let child = program(&cluster.url(), &args).spawn().expect("the program can be started");
    while cluster.batches().len() < 3 {
        std::thread::sleep(Duration::from_millis(5));
    }
    signal(child.id(), "INT");
    let output = wait_for_exit(child);
    assert_eq!(output.code, 130, "{output:?}");
    let applied = cluster.value("gcounter", "n").and_then(|n| n.as_u64()).expect("some were applied");
    assert_eq!(output.json()["next_line"], json!(applied + 1));
    assert_eq!(output.json()["in_doubt"], json!([]));
    let from = (applied + 1).to_string();
    cluster.state().delay = Duration::ZERO;
    run(&cluster.url(), &["load", file.path(), "--from-line", &from]).assert_exit(0, &[]);
    assert_eq!(cluster.value("gcounter", "n"), Some(json!(10_000)));
}

#[test]
fn second_signal_exits_immediately() {
    let cluster = MockCluster::start();
    cluster.fail([MockFault::None, MockFault::Hang]);
    let file = TemporaryFile::with("twice", &increments(30));
    let args = ["load", file.path(), "--batch", "10", "--json"];
    let begun = Instant::now();
    let child = program(&cluster.url(), &args).spawn().expect("the program can be started");
    wait_for(|| cluster.batches().len() >= 2, || "too few batches".to_owned());
    signal(child.id(), "TERM");
    std::thread::sleep(Duration::from_millis(300));
    signal(child.id(), "INT");
    let output = wait_for_exit(child);
    output.assert_exit(130, &["lines 11 to 20 may or may not have been applied (all or nothing)"]);
    assert_eq!(output.json()["in_doubt"], json!([[11, 20]]));
    assert!(begun.elapsed() < Duration::from_secs(20));
}

#[test]
fn slow_input_does_not_wait_for_full_batch() {
    let cluster = MockCluster::start();
    let mut child = program(&cluster.url(), &["load", "-"]).stdin(Stdio::piped()).spawn().expect("it can be started");
    let mut stdin = child.stdin.take().expect("it is piped");
    let begun = Instant::now();
    for count in 1..=3 {
        stdin.write_all(increments(1).as_bytes()).expect("the program reads");
        while cluster.value("gcounter", "n") != Some(json!(count)) {
            assert!(begun.elapsed() < Duration::from_secs(20), "line {count} did not arrive");
            std::thread::sleep(Duration::from_millis(5));
        }
    }
    // SIGINT must stop the loader even though its stdin is still open.
    signal(child.id(), "INT");
    let output = wait_for_exit(child);
    output.assert_exit(130, &["every line before 4 is done"]);
    drop(stdin);
}

#[test]
fn progress_is_printed_without_terminal_unless_quiet() {
    let cluster = MockCluster::start();
    cluster.state().delay = Duration::from_millis(700);
    let file = TemporaryFile::with("progress", &increments(100));
    let args = ["load", file.path(), "--batch", "10"];
    let quiet = program(&cluster.url(), &[&args[..], &["--quiet"]].concat()).spawn().expect("it can be started");
    let loud = run(&cluster.url(), &args);
    assert!(loud.stderr.contains(" operations, ") && loud.stderr.lines().count() <= 2, "{loud:?}");
    assert_eq!(wait_for_exit(quiet).ok().split(" in ").next(), Some("100 operations applied from 100 lines"));
}

#[test]
fn unreadable_input_is_reported() {
    let cluster = MockCluster::start();
    run(&cluster.url(), &["load", "no/such/file"]).assert_exit(2, &["cannot read no/such/file"]);
    run(&cluster.url(), &["load", "."]).assert_exit(2, &["it is a directory"]);
    run(&cluster.url(), &["load", "-", "--batch", "10001"]).assert_exit(2, &["10000"]);
    run(&cluster.url(), &["load", "-", "--replica", "r9"]).assert_exit(1, &["no_such_path"]);
    assert!(run_with_input(&cluster.url(), &["load", "-"], "").ok().starts_with("0 operations applied from 0 lines"));
}
