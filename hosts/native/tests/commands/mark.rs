//! Tests `load --mark`, which stores the last loaded line number (the mark) with each batch. The
//! loader reads the mark to learn whether an in-doubt batch was applied, and to resume a load.

use std::time::{Duration, Instant};

use dayfly_test_support::poll::wait_for;
use serde_json::{Value, json};

use crate::commands::binary::{CommandOutcome, TemporaryFile, program, run, run_with_input, signal, wait_for_exit};
use crate::commands::cluster::{MockCluster, MockFault};

/// Returns `count` input lines that each increment the counter `n` by one.
fn increments(count: usize) -> String {
    "{\"type\":\"gcounter\",\"key\":\"n\",\"increment\":1}\n".repeat(count)
}

/// Runs `dayfly load` on `lines` in batches of ten, with `--settle 0.3` and with its progress
/// recorded in the key `m`.
fn load(cluster: &MockCluster, lines: &str, extra_args: &[&str]) -> CommandOutcome {
    let args = ["load", "-", "--batch", "10", "--mark", "m", "--settle", "0.3", "--json"];
    run_with_input(&cluster.url(), &[&args[..], extra_args].concat(), lines)
}

/// Returns the values of the counter `n` and of the key `m`, which holds the last loaded line
/// number.
fn counter_and_mark(cluster: &MockCluster) -> (Option<Value>, Option<Value>) {
    (cluster.value("gcounter", "n"), cluster.value("maxregister", "m"))
}

/// Builds the expected result of [`counter_and_mark`] from a counter value and the last loaded line
/// number.
fn expected_state(counter: u64, mark: u64) -> (Option<Value>, Option<Value>) {
    (Some(json!(counter)), Some(json!(mark)))
}

/// Asserts how many batches with an initially unknown outcome the load summary reports as applied
/// and as lost.
#[track_caller]
fn assert_in_doubt_counts(output: &CommandOutcome, applied: u64, lost: u64) {
    let summary = output.json();
    assert_eq!((&summary["doubts_applied"], &summary["doubts_lost"]), (&json!(applied), &json!(lost)), "{output:?}");
}

#[test]
fn each_batch_sets_mark_atomically() {
    let cluster = MockCluster::start();
    let output = load(&cluster, &format!("{}# the end\n", increments(25)), &[]);
    output.assert_exit(0, &[]);
    assert_in_doubt_counts(&output, 0, 0);
    let batches: Vec<Vec<Value>> =
        cluster.batches().iter().map(|request| serde_json::from_str(&request.body).expect("JSON")).collect();
    let marks: Vec<_> = batches.iter().map(|operations| operations.last().expect("some")["set"].clone()).collect();
    assert_eq!(marks, [10, 20, 26]);
    assert!(batches[..2].iter().all(|operations| operations.len() == 11));
    assert_eq!(counter_and_mark(&cluster), expected_state(25, 26));
}

#[test]
fn applied_in_doubt_batch_is_not_resent() {
    for fault in [MockFault::Lost, MockFault::BreakAfter, MockFault::LostLate(150)] {
        let cluster = MockCluster::start();
        cluster.fail([MockFault::None, fault]);
        let output = load(&cluster, &increments(30), &[]);
        output.assert_exit(0, &[]);
        assert_in_doubt_counts(&output, 1, 0);
        assert_eq!(counter_and_mark(&cluster), expected_state(30, 30), "{fault:?}");
        assert_eq!(cluster.batches().len(), 3, "{fault:?}");
        // The loader must read its progress key with the read-your-writes token of the last
        // acknowledged batch, so that the value is not stale.
        let reads = cluster.reads();
        let last = reads.last().expect("it was read");
        assert_eq!((last.line.as_str(), last.header("dayfly-after")), ("GET /v1/data/maxregister/m", Some("w1")));
    }
}

#[test]
fn lost_batch_is_resent_after_settle_time() {
    for fault in [MockFault::LostBefore, MockFault::BreakBefore] {
        let cluster = MockCluster::start();
        // Lose the first batch once and the second batch twice.
        cluster.fail([fault, MockFault::None, fault, fault]);
        let begun = Instant::now();
        let output = load(&cluster, &increments(30), &[]);
        output.assert_exit(0, &[]);
        assert_in_doubt_counts(&output, 0, 3);
        assert_eq!(counter_and_mark(&cluster), expected_state(30, 30), "{fault:?}");
        assert_eq!(cluster.batches().len(), 6, "{fault:?}");
        // The loader waits 300 ms (`--settle`) for writes in flight to arrive: once at the start,
        // and once for each of the three lost batches.
        assert!(begun.elapsed() >= Duration::from_millis(4 * 300), "{fault:?}: {:?}", begun.elapsed());
        assert_eq!(output.json()["in_doubt"], json!([]));
    }
}

#[test]
fn settle_time_does_not_count_against_retry_time() {
    let cluster = MockCluster::start();
    cluster.fail([MockFault::LostBefore; 3]);
    load(&cluster, &increments(10), &["--retry", "0.5"]).assert_exit(0, &[]);
    assert_eq!(counter_and_mark(&cluster), expected_state(10, 10));
    cluster.fail([MockFault::LostBefore; 100]);
    let output = load(&cluster, &increments(20), &["--retry", "0.5"]);
    output.assert_exit(
        1,
        &["lines 11 to 20 rejected", "not applied, according to the mark", "resume with the same --mark"],
    );
    assert_eq!(counter_and_mark(&cluster), expected_state(10, 10));
}

/// Loads 30 increments, and calls `act` after the second batch has arrived but before the mock
/// cluster responds to it.
fn load_and_act(cluster: &MockCluster, extra_args: &[&str], act: impl FnOnce()) -> CommandOutcome {
    cluster.state().held_batch = Some(2);
    std::thread::scope(|scope| {
        let running = scope.spawn(|| load(cluster, &increments(30), extra_args));
        while !cluster.is_holding_a_batch() {
            assert!(!running.is_finished(), "it ended before the second batch");
            std::thread::sleep(Duration::from_millis(1));
        }
        act();
        cluster.state().held_batch = None;
        running.join().expect("it ends")
    })
}

#[test]
fn failed_mark_read_is_retried() {
    for (fault, counted) in [(MockFault::Lost, (1, 0)), (MockFault::LostBefore, (0, 1))] {
        let cluster = MockCluster::start();
        cluster.fail([MockFault::None, fault]);
        let read_faults = [
            MockFault::NoReplicaAwake,
            MockFault::NotYet,
            MockFault::BreakBefore,
            MockFault::BreakAfter,
            MockFault::LostBefore,
        ];
        let output = load_and_act(&cluster, &[], || {
            cluster.fail_reads(read_faults.into_iter().chain([MockFault::NoReplicaAwake; 3]))
        });
        output.assert_exit(0, &[]);
        assert_in_doubt_counts(&output, counted.0, counted.1);
        assert!(cluster.state().read_faults.is_empty());
        assert_eq!(counter_and_mark(&cluster), expected_state(30, 30), "{fault:?}");
    }
}

#[test]
fn mark_from_stale_replica_is_ignored() {
    type MakeStale = fn(&MockCluster);
    let cases: [(MakeStale, &str); 2] = [
        (|cluster| cluster.state().incomplete = true, "still bootstrapping"),
        (|cluster| cluster.state().data.clear(), "the mark went back from line 10 to line 0"),
    ];
    for (make_stale, part) in cases {
        let cluster = MockCluster::start();
        cluster.fail([MockFault::None, MockFault::LostBefore]);
        let output = load_and_act(&cluster, &["--retry", "0.5"], || make_stale(&cluster));
        output.assert_exit(
            5,
            &["lines 11 to 20 sent, but the outcome is unknown", "the --mark key cannot resolve the outcome", part],
        );
        assert_eq!(cluster.batches().len(), 2, "a batch with an unknown outcome is not resent");
    }
}

#[test]
fn next_run_resolves_batch_left_in_doubt() {
    for (fault, counter) in [(MockFault::Lost, 20), (MockFault::LostBefore, 10)] {
        let cluster = MockCluster::start();
        cluster.fail([MockFault::None, fault]);
        let output =
            load_and_act(&cluster, &["--retry", "4"], || cluster.fail_reads([MockFault::NoReplicaAwake; 1000]));
        output.assert_exit(
            5,
            &[
                "the key cannot be read yet: nobody is awake",
                "and the --mark key cannot resolve the outcome: nobody is awake (no_replica)",
                "every line before 11 is done",
                "lines 11 to 20 may or may not have been applied (all or nothing)",
                "resume with the same --mark",
            ],
        );
        assert!(!output.stderr.contains("--from-line"), "{output:?}");
        assert_eq!(output.json()["in_doubt"], json!([[11, 20]]));
        assert_eq!(cluster.value("gcounter", "n"), Some(json!(counter)));
        cluster.state().read_faults.clear();
        load(&cluster, &increments(30), &[]).assert_exit(0, &[&format!("lines up to {counter} are done")]);
        assert_eq!(counter_and_mark(&cluster), expected_state(30, 30), "{fault:?}");
    }
}

#[test]
fn sigint_does_not_wait_for_mark() {
    let cluster = MockCluster::start();
    cluster.fail([MockFault::None, MockFault::LostBefore]);
    let file = TemporaryFile::with("interrupted-mark", &increments(30));
    let args = ["load", file.path(), "--batch", "10", "--mark", "m", "--settle", "1", "--json"];
    cluster.state().held_batch = Some(2);
    let child = program(&cluster.url(), &args).spawn().expect("the program can be started");
    wait_for(|| cluster.is_holding_a_batch(), || "the second batch did not arrive".to_owned());
    // Without its mark, the loader cannot resolve the lost batch before the signal arrives.
    cluster.fail_reads([MockFault::NoReplicaAwake; 1000]);
    let reads = cluster.reads().len();
    cluster.state().held_batch = None;
    wait_for(|| cluster.reads().len() > reads, || "the mark was not read".to_owned());
    signal(child.id(), "INT");
    let output = wait_for_exit(child);
    output.assert_exit(
        130,
        &["lines 11 to 20 may or may not have been applied (all or nothing)", "resume with the same --mark"],
    );
    assert_eq!(output.json()["in_doubt"], json!([[11, 20]]));
    cluster.state().read_faults.clear();
    run(&cluster.url(), &args).assert_exit(0, &["lines up to 10 are done"]);
    assert_eq!(counter_and_mark(&cluster), expected_state(30, 30));
}

#[test]
fn load_resumes_after_mark() {
    let cluster = MockCluster::start();
    let file = TemporaryFile::with("resumed", &increments(45));
    let args = ["load", file.path(), "--batch", "10", "--mark", "a/b c", "--settle", "0.1", "--json"];
    run(&cluster.url(), &[&args[..], &["--to-line", "25"]].concat()).assert_exit(0, &[]);
    assert_eq!(cluster.value("gcounter", "n"), Some(json!(25)));
    let output = run(&cluster.url(), &args);
    output.assert_exit(0, &["mark a/b c: lines up to 25 are done, resuming after them"]);
    assert_eq!((&output.json()["lines"], &output.json()["next_line"]), (&json!(20), &json!(46)));
    // The progress key (the mark) shows that all lines are loaded, so a rerun loads nothing, even
    // with a `--to-line` before the marked line.
    for extra_args in [&[][..], &["--to-line", "30"]] {
        let output = run(&cluster.url(), &[&args[..], extra_args].concat());
        output.assert_exit(0, &["lines up to 45 are done"]);
        assert_eq!(output.json()["lines"], json!(0));
    }
    assert_eq!(cluster.value("gcounter", "n"), Some(json!(45)));
    assert_eq!(cluster.value("maxregister", "a/b c"), Some(json!(45)));
}

#[test]
fn resume_waits_for_batch_from_earlier_run() {
    let cluster = MockCluster::start();
    load(&cluster, &increments(20), &["--to-line", "10"]).assert_exit(0, &[]);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            std::thread::sleep(Duration::from_millis(150));
            let mut mock = cluster.state();
            mock.data.insert(("gcounter".to_owned(), "n".to_owned()), json!(20));
            mock.data.insert(("maxregister".to_owned(), "m".to_owned()), json!(20));
        });
        let args = ["load", "-", "--mark", "m", "--settle", "1"];
        run_with_input(&cluster.url(), &args, &increments(20)).assert_exit(0, &["lines up to 20 are done"]);
    });
    assert_eq!(counter_and_mark(&cluster), expected_state(20, 20));
}

#[test]
fn foreign_mark_is_reported() {
    let cluster = MockCluster::start();
    load(&cluster, &increments(50), &[]).assert_exit(0, &[]);
    let before = cluster.batches().len();
    let output = load(&cluster, &increments(30), &[]);
    output.assert_exit(2, &["--mark m: the mark is at line 50, but the input has only 30 lines", "another file"]);
    assert_eq!(output.stdout, "");
    for value in [json!(2.5), json!(-3), json!("x")] {
        cluster.state().data.insert(("maxregister".to_owned(), "m".to_owned()), value);
        load(&cluster, &increments(30), &[]).assert_exit(2, &["--mark m: its value", "not a line number"]);
    }
    assert_eq!(cluster.batches().len(), before, "nothing was sent");
    // The loader must notice if another client advances its progress key (the mark) during the
    // load.
    let cluster = MockCluster::start();
    cluster.fail([MockFault::Lost]);
    let foreign = "{\"type\":\"maxregister\",\"key\":\"m\",\"set\":99}\n";
    load(&cluster, &format!("{foreign}{}", increments(19)), &[])
        .assert_exit(5, &["at line 99", "another client is writing to it"]);
}

#[test]
fn bad_lines_do_not_move_the_mark_of_their_batch() {
    let wrong = "{\"type\":\"gcounter\",\"key\":\"n\",\"decrement\":1}\n";
    let last = "{\"type\":\"gcounter\",\"key\":\"n\",\"increment\":-1}\n";
    let lines = format!("{}{wrong}no JSON\n{}{last}{}", increments(3), increments(4), increments(10));
    let cluster = MockCluster::start();
    // The first batch takes four attempts: two are rejected for an invalid line each, one is lost,
    // and the last is applied but gets no response.
    cluster.fail([MockFault::None, MockFault::None, MockFault::LostBefore, MockFault::Lost]);
    let output = load(&cluster, &lines, &["--skip-bad"]);
    output.assert_exit(
        1,
        &["line 4: a gcounter has no decrement", "line 5: not a JSON", "line 10: not a value for increment"],
    );
    assert_in_doubt_counts(&output, 1, 1);
    assert_eq!((&output.json()["bad"], &output.json()["applied"]), (&json!(3), &json!(17)));
    assert_eq!(counter_and_mark(&cluster), expected_state(17, 20));
    let bodies: Vec<_> = cluster.batches().into_iter().map(|request| request.body).collect();
    let mark = "{\"key\":\"m\",\"set\":11,\"type\":\"maxregister\"}]";
    assert!(bodies[..4].iter().all(|body| body.ends_with(mark)), "{bodies:?}");

    // When a batch is split in two or cut short at an invalid line, each piece must record its own
    // last line number in the progress key.
    let cluster = MockCluster::start();
    cluster.state().max_operations = Some(6);
    load(&cluster, &increments(10), &[]).assert_exit(0, &[]);
    let marks: Vec<_> = cluster.batches().iter().map(|request| request.body.contains("\"set\":5,")).collect();
    assert_eq!((marks, counter_and_mark(&cluster)), (vec![false, true, false], expected_state(10, 10)));
    let cluster = MockCluster::start();
    let output = load(&cluster, &lines, &[]);
    output.assert_exit(1, &["line 4: ", "every line before 4 is done", "resume with the same --mark"]);
    assert_eq!(counter_and_mark(&cluster), expected_state(3, 3));
    let corrected = lines.replace(wrong, "\n").replace("no JSON", "").replace(last, "\n");
    load(&cluster, &corrected, &[]).assert_exit(0, &["lines up to 3 are done"]);
    assert_eq!(counter_and_mark(&cluster), expected_state(17, 20));
}

#[test]
fn unconfirmed_batch_is_not_counted_as_in_doubt() {
    let cluster = MockCluster::start();
    cluster.fail([MockFault::None, MockFault::Unconfirmed]);
    let output = load(&cluster, &increments(30), &[]);
    output.assert_exit(5, &["lines 11 to 20: applied on one replica"]);
    assert_in_doubt_counts(&output, 0, 0);
    assert_eq!(counter_and_mark(&cluster), expected_state(30, 30));
}

#[test]
fn flags_incompatible_with_mark_are_rejected() {
    let cluster = MockCluster::start();
    let cases: [(&[&str], &str); 6] = [
        (&["--connections", "2"], "one connection"),
        (&["--unordered"], "--unordered"),
        (&["--from-line", "3"], "--from-line"),
        (&["--retry-ambiguous"], "--retry-ambiguous"),
        (&["--mark", ""], "1 to 1,024 bytes"),
        (&["--settle", "1"], "--mark"),
    ];
    for (extra_args, part) in cases {
        let own = extra_args.iter().any(|arg| ["--mark", "--settle"].contains(arg));
        let mark: &[&str] = if own { &[] } else { &["--mark", "m"] };
        let output = run(&cluster.url(), &[&["load", "-"], mark, extra_args].concat());
        output.assert_exit(2, &[part]);
    }
    assert!(cluster.state().requests.is_empty(), "no request was sent");
}
