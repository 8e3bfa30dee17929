//! Tests `dayfly export`, `dayfly import` and `dayfly delete --prefix` against real clusters.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpListener;
use std::process::{Command, Stdio};
use std::time::Duration;
use std::{fs, thread};

use serde_json::{Value, json};

use super::cluster::UpTestCluster;

fn command(cluster: &UpTestCluster, arguments: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_dayfly"));
    command.args(arguments).env("DAYFLY_URL", format!("http://{}", cluster.address));
    command
}

fn stdout(command: &mut Command) -> String {
    let output = command.output().expect("it runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("it is UTF-8")
}

fn assert_fails(command: &mut Command, code: i32, message: &str) {
    let output = command.output().expect("it runs");
    assert!(
        output.status.code() == Some(code) && String::from_utf8_lossy(&output.stderr).contains(message),
        "{output:?}"
    );
}

#[test]
fn killed_import_is_repeated_without_doubling_counters_or_firing_triggers() {
    let (source, target) = (UpTestCluster::start(&["--replicas", "1"]), UpTestCluster::start(&["--replicas", "3"]));
    // `again` is not in the export, so only a second firing can create it in the target.
    let write = json!([{"type": "gcounter", "key": "again", "increment": 1}]);
    let trigger = json!({"when": {"type": "gcounter", "key": "c/0", "until": 1}, "write": write});
    for cluster in [&source, &target] {
        assert_eq!(cluster.send("PUT", "/v1/triggers/t", &trigger).status, 204);
    }
    for first in (0..15_000).step_by(1_000) {
        let counters =
            (first..first + 1_000).map(|it| json!({"type": "gcounter", "key": format!("c/{it}"), "increment": 2}));
        assert_eq!(source.send("POST", "/v1/batch", &counters.collect::<Value>()).status, 200);
    }
    source.wait_for_response("/v1/triggers/t", |it| it.json()["state"] == "done");
    stdout(&mut command(&source, &["delete", "gcounter", "again"]));
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("backup.jsonl");
    stdout(command(&source, &["export", "--output"]).arg(&file));

    let mut import = command(&target, &["import"]).arg(&file).stdout(Stdio::null()).spawn().unwrap();
    target.wait_for_response("/v1/data/gcounter/c%2F0", |it| it.status == 200);
    import.kill().unwrap();
    import.wait().unwrap();
    let summary = stdout(command(&target, &["import", "-"]).stdin(fs::File::open(&file).unwrap()));
    assert_eq!(summary, "imported 15,001 items, skipped 0 expired\n");
    target.send("PUT", "/v1/views/sum", &json!({"from": {"prefix": "c/"}, "steps": [{"sum": "/value"}]}));
    target.wait_for_response("/v1/views/sum", |it| it.json() == json!({"view": "sum", "value": 30_000}));
    assert_eq!(target.get("/v1/data/gcounter/again").status, 404);

    let listed = stdout(&mut command(&source, &["delete", "--prefix", "c/999", "--dry-run"]));
    assert!(listed.starts_with("gcounter c/999\n") && listed.ends_with("would delete 11 keys\n"), "{listed}");
    assert_fails(&mut command(&source, &["delete", "--prefix", ""]), 2, "every key");
    assert_fails(&mut command(&source, &["delete", "gcounter", "c/0", "--dry-run"]), 2, "--dry-run");
    assert_eq!(stdout(&mut command(&source, &["delete", "--prefix", "c/1"])), "deleted 6,111 keys\n");
    assert_eq!(source.get("/v1/data?count=true").json()["count"], 15_000 - 6_111);
}

#[test]
fn replace_restores_large_keys_under_a_prefix() {
    let cluster = UpTestCluster::start(&["--replicas", "3"]);
    let add = |key: &str, elements: std::ops::Range<u32>| {
        for part in elements.collect::<Vec<_>>().chunks(2_000) {
            let batch = json!([{"type": "orset", "key": key, "add": part}]);
            assert_eq!(cluster.send("POST", "/v1/batch", &batch).status, 200);
        }
    };
    let has_size = |key: &str, size: u32| {
        cluster.wait_for_response(&format!("/v1/data/orset?key={key}&size=true"), |it| it.json()["size"] == size);
    };
    let keys = ["a/1", "a/2", "b"];
    keys.iter().for_each(|key| add(key, 0..5_000));
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("backup.jsonl");
    stdout(command(&cluster, &["export", "--fresh", "--output"]).arg(&file));
    keys.iter().for_each(|key| add(key, 5_000..40_000));
    keys.iter().for_each(|key| has_size(key, 40_000));

    let summary = stdout(command(&cluster, &["import", "--replace", "--prefix", "a/"]).arg(&file));
    assert_eq!(summary, "imported 10,000 items, skipped 0 expired\n");
    for (key, size) in keys.into_iter().zip([5_000, 5_000, 40_000]) {
        has_size(key, size);
    }
}

#[test]
fn import_checks_the_whole_file_and_the_rights_first() {
    const KEYS: &str = "a:hs256:made-up-secret-for-the-export-test-0123";
    let cluster = UpTestCluster::start(&["--replicas", "1", "--token-keys", KEYS]);
    let with = |rights: &str, arguments: &[&str]| {
        let make = ["token", "make", "--may", rights, "--prefix", "a/"];
        let token = stdout(command(&cluster, &make).env("DAYFLY_TOKEN_KEYS", KEYS));
        command(&cluster, &[arguments, &["--token", &token]].concat())
    };
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("backup.jsonl").display().to_string();
    let (header, end) = ("{\"dayfly_export\":1}\n", "{\"end\":true}\n");
    let line = "{\"type\":\"gcounter\",\"key\":\"a/c\",\"value\":1}\n";
    let start = format!("{header}{}", line.repeat(1_000));
    for (text, message) in [
        (String::new(), "empty"),
        (start.clone(), "incomplete"),
        ("REDIS0011\u{fa}".to_owned(), "moving-data.md"),
        ("SET a 1\n".to_owned(), "moving-data.md"),
        ("[\n  {\"key\": \"a\", \"value\": \"b\"}\n]".to_owned(), "moving-data.md"),
        ("{\"key\":\"a\",\"value\":\"b\"}\n".to_owned(), "moving-data.md"),
        (format!("{start}{{\"type\":"), "line 1002: the line is cut off"),
        (format!("{start}{header}{end}"), "line 1002: the export before this line is incomplete"),
        (format!("{line}{end}"), "line 1: no export header"),
        ("{\"type\":\"gcounter\",\"key\":\"a/c\",\"increment\":1}".to_owned(), "dayfly load"),
        (format!("{}{end}", header.replace('1', "2")), "format version"),
        (format!("{start}{}{end}", line.replace('1', "1.5")), "line 1002: the value of a gcounter"),
        (format!("{start}{}{end}", line.replace("a/", "b/")), "line 1002: the token lacks the right write"),
        (format!("{start}{}{end}", line.replace('1', "20000000000000000000")), "right admin"),
        (
            format!("{start}{}\n{end}", json!({"view": "a/v", "definition": {"from": {"prefix": ""}, "steps": []}})),
            "right admin",
        ),
    ] {
        fs::write(&file, text).unwrap();
        assert_fails(&mut with("write,delete", &["import", &file]), 1, message);
    }
    let edited = format!("\u{feff}{header}\n{line}{}{}", line.replace('1', "2,\"expires_at\":1"), end.trim());
    fs::write(&file, edited.replace('\n', "\r\n")).unwrap();
    assert_fails(&mut with("write", &["import", &file]), 1, "right delete");
    assert_fails(&mut with("read", &["export", "--prefix", "a/", "--definitions"]), 1, "right admin");
    // A failed export must leave the file intact for the import below.
    assert_fails(&mut with("read", &["export", "--output", &file]), 1, "right read");
    assert_eq!(fs::read_dir(&directory).unwrap().count(), 1);
    stdout(&mut with("write,delete", &["import", &file, "--dry-run"]));
    assert_eq!(stdout(&mut with("read", &["export", "--prefix", "a/"])), format!("{header}{end}"));
    assert_eq!(stdout(&mut with("write,delete", &["import", &file])), "imported 1 item, skipped 1 expired\n");
    assert_eq!(stdout(&mut with("read", &["export", "--prefix", "a/"])), format!("{header}{line}{end}"));
}

/// Exports through a proxy that makes a new trigger increment `a` after the first page was read.
/// Returns the command's stderr.
fn export_while_trigger_fires(cluster: &UpTestCluster, name: &str, arguments: &[&str]) -> String {
    let proxy = TcpListener::bind("127.0.0.1:0").unwrap();
    proxy.set_nonblocking(true).unwrap();
    let mut export = command(cluster, &["export", "--url", &format!("http://{}", proxy.local_addr().unwrap())]);
    let mut export = export.args(arguments).stdout(Stdio::null()).stderr(Stdio::piped()).spawn().unwrap();
    while export.try_wait().unwrap().is_none() {
        let Ok((mut stream, _)) = proxy.accept() else {
            thread::sleep(Duration::from_millis(5));
            continue;
        };
        stream.set_nonblocking(false).unwrap();
        let head: Vec<_> =
            BufReader::new(&stream).lines().map(Result::unwrap).take_while(|it| !it.is_empty()).collect();
        let target = head[0].split(' ').nth(1).unwrap();
        if target.contains("after=") {
            let write = json!([{"type": "gcounter", "key": "a", "increment": 1}]);
            let trigger = json!({"when": {"type": "gcounter", "key": "a", "until": 1}, "write": write});
            let path = format!("/v1/triggers/{name}");
            cluster.send("PUT", &path, &trigger);
            cluster.wait_for_response(&path, |it| it.json()["state"] == "done");
        }
        let body = cluster.get(target).json().to_string();
        write!(stream, "HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}", body.len()).unwrap();
    }
    let output = export.wait_with_output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn trigger_that_fires_during_an_export_restarts_it_or_is_reported() {
    let cluster = UpTestCluster::start(&["--replicas", "1"]);
    cluster.send("POST", "/v1/data/gcounter/a", &json!({"increment": 1}));
    for number in 0..12 {
        cluster.send("POST", &format!("/v1/data/lwwregister/b{number}"), &json!({"set": "x".repeat(60_000)}));
    }
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("backup.jsonl").display().to_string();
    assert_eq!(export_while_trigger_fires(&cluster, "first", &["--quiet", "--output", &file]), "");
    let text = fs::read_to_string(&file).unwrap();
    assert_eq!(text.lines().nth(1), Some(r#"{"type":"gcounter","key":"a","value":2}"#));
    assert!(text == stdout(&mut command(&cluster, &["export"])));

    let warning = export_while_trigger_fires(&cluster, "second", &["--quiet"]);
    assert!(warning.contains("trigger second fired during") && !warning.contains("first"), "{warning}");
}
