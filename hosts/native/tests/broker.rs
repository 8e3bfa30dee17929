//! Tests the exit codes and messages of `doctor`, `purge`, `node` and `up` when the broker is
//! unreachable or there is no terminal to prompt on.

use std::io::{BufRead, BufReader};
use std::process::{Command, Output, Stdio};

use serde_json::Value;

/// A broker URL that refuses connections, since nothing listens on the reserved port 1.
const UNREACHABLE_BROKER: &str = "amqp://me:secret@127.0.0.1:1/";

fn run(args: &[&str]) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_dayfly"));
    command.args(args).env_remove("DAYFLY_BROKER").stdin(Stdio::null());
    command.output().expect("the program can be started")
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8(bytes.to_vec()).expect("UTF-8")
}

#[test]
fn doctor_reports_unreachable_broker_with_advice() {
    let output = run(&["doctor", "--broker", UNREACHABLE_BROKER]);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    let stdout = text(&output.stdout);
    assert!(stdout.starts_with("fail") && stdout.contains("127.0.0.1:1") && stdout.contains("→"), "{stdout}");
    let output = run(&["doctor", "--broker", UNREACHABLE_BROKER, "--json"]);
    let stdout: Value = serde_json::from_slice(&output.stdout).expect("JSON");
    assert_eq!((output.status.code(), &stdout["healthy"]), (Some(1), &Value::Bool(false)));
    assert_eq!(stdout["checks"][0]["verdict"], "fail");
    assert!(stdout["checks"][0]["advice"].is_string(), "{stdout}");
}

#[test]
fn purge_without_terminal_requires_yes() {
    let output = run(&["purge", "--broker", UNREACHABLE_BROKER, "--cluster", "c"]);
    assert_eq!(output.status.code(), Some(2), "{output:?}");
    assert!(text(&output.stderr).contains("--yes"), "{output:?}");
    let output = run(&["purge", "--broker", UNREACHABLE_BROKER, "--cluster", "c", "--yes"]);
    assert_eq!(output.status.code(), Some(3), "the broker is unreachable: {output:?}");
}

#[test]
fn node_exits_if_broker_is_unreachable() {
    let output = run(&["node", "--broker", UNREACHABLE_BROKER, "--listen", "127.0.0.1:0"]);
    assert_eq!(output.status.code(), Some(3), "{output:?}");
    let stderr = text(&output.stderr);
    assert!(stderr.contains("127.0.0.1:1") && stderr.contains("dayfly doctor"), "{stderr}");
    let output = run(&["node", "--listen", "127.0.0.1:0"]);
    assert_eq!(output.status.code(), Some(2), "{output:?}");
    let output = run(&["up", "--broker", UNREACHABLE_BROKER, "--listen", "127.0.0.1:0"]);
    assert!(!output.status.success() && text(&output.stderr).contains("127.0.0.1:1"), "{output:?}");
}

#[test]
fn doctor_checks_storage_and_certificates_without_a_broker() {
    let directory = tempfile::tempdir().unwrap();
    let path = |name| directory.path().join(name).display().to_string();
    let output = run(&["doctor", "--data", &path("new/data")]);
    assert!(output.status.success() && text(&output.stdout).contains("data can be stored"), "{output:?}");
    assert_eq!(directory.path().read_dir().unwrap().count(), 0);
    std::fs::write(path("file"), "text").unwrap();
    for (flag, expected) in [("--data", "data cannot be stored"), ("--ca-file", "no certificate")] {
        let output = run(&["doctor", flag, &path("file")]);
        assert!(output.status.code() == Some(1) && text(&output.stdout).contains(expected), "{output:?}");
    }
}

#[test]
fn jwks_is_fetched_with_a_private_certificate_authority_and_without_a_proxy() {
    let directory = tempfile::tempdir().unwrap();
    let openssl = |arguments: &str| {
        let mut command = Command::new("openssl");
        command.args(arguments.split(' ')).current_dir(&directory).stdout(Stdio::piped()).stderr(Stdio::null());
        command
    };
    let create = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=id -keyout key.pem -out ca.pem \
        -addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE";
    assert!(openssl(create).status().unwrap().success());
    std::fs::write(directory.path().join("jwks"), include_str!("../../../tests/fixtures/provider/jwks.json")).unwrap();
    let mut server = openssl("s_server -WWW -accept 127.0.0.1:0 -cert ca.pem -key key.pem").spawn().unwrap();
    let mut lines = BufReader::new(server.stdout.take().unwrap()).lines().map(Result::unwrap);
    let url = lines.find_map(|line| Some(format!("https://{}/jwks", line.strip_prefix("ACCEPT ")?))).unwrap();
    let outputs = ["UNUSED", "DAYFLY_CA_FILE", "SSL_CERT_FILE"].map(|variable| {
        let mut doctor = Command::new(env!("CARGO_BIN_EXE_dayfly"));
        doctor.args([
            "doctor",
            "--token-jwks",
            &url,
            "--token-issuer=i",
            "--token-audience=a",
            "--token-rules=read=a/",
        ]);
        doctor.env_clear().env("HTTPS_PROXY", "http://127.0.0.1:1").env(variable, directory.path().join("ca.pem"));
        text(&doctor.output().unwrap().stdout)
    });
    server.kill().and_then(|()| server.wait()).unwrap();
    assert_eq!(outputs.each_ref().map(|it| it.contains("usable keys")), [false, true, true], "{outputs:?}");
}
