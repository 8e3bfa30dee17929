//! Tests that `dayfly` warns when token keys are missing and never prints a secret.

use std::fs::{self, File};
use std::process::Command;

use anyhow::{Result, ensure};
use dayfly_engine::Rng;
use dayfly_tests::application::SpinStateDirectory;
use dayfly_tests::node::broker_url;
use dayfly_tests::process::{DayflyProcess, program_file};

use crate::security::{run, send_request, stdout_of};

/// Listens on a documentation address (RFC 5737), so that no port is actually opened.
const BEYOND_LOOPBACK: &str = "--listen 192.0.2.1:8080";

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn non_loopback_listener_without_keys_is_rejected() -> Result<()> {
    let keyed = format!("--token-keys {}", stdout_of("token key")?);
    for command in ["up".to_owned(), format!("doctor --broker {}", broker_url()?)] {
        for keys in ["", &keyed] {
            let output = format!("{:?}", run(&format!("{command} {BEYOND_LOOPBACK} {keys}"))?);
            ensure!(output.contains("would open the database") == keys.is_empty(), "{output}");
        }
    }
    Ok(())
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn no_command_prints_valid_or_malformed_secrets() -> Result<()> {
    let (mut rng, directory) = (Rng::new(24), SpinStateDirectory::new()?);
    let (file, unused_port) = (directory.state().join("dayfly.toml"), dayfly_test_support::port::free_port()?);
    for _ in 0..40 {
        let marker = format!("{:016x}", rng.next_u64());
        let rest: String = (0..rng.below(40)).map(|_| char::from(b'!' + rng.below(94) as u8)).collect();
        let secret = format!("{}{marker}{rest}", ["", "a:hs256:", "a:ed25519-private:"][rng.below(3) as usize]);
        fs::write(&file, format!("cluster-keys = [\"{secret}\"]"))?;
        for command in [
            format!("config --token-keys {secret}"),
            format!("config --json --cluster-keys {secret}"),
            format!("config --config {}", file.display()),
            format!("doctor --token-keys {secret}"),
            format!("token make --may all --token-keys {secret}"),
            format!("token explain {secret}"),
            format!("status --url http://127.0.0.1:{unused_port} --token {secret}"),
            format!("status --url http://127.0.0.1:{unused_port}/?ticket={secret}"),
        ] {
            let output = run(&command)?;
            ensure!(output.stdout.len() + output.stderr.len() > 0, "{command} printed nothing");
            ensure!(!format!("{output:?}").contains(&marker), "{command}: {output:?}");
        }
    }
    Ok(())
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn logs_and_responses_show_no_key_token_or_ticket() -> Result<()> {
    let (key, sealing, directory) =
        (stdout_of("token key")?, stdout_of("token key cluster")?, SpinStateDirectory::new()?);
    let (log, mut command) = (directory.state().join("log"), Command::new(program_file()?));
    command.env("DAYFLY_TOKEN_KEYS", &key).env("DAYFLY_CLUSTER_KEYS", &sealing).stderr(File::create(&log)?);
    let cluster = DayflyProcess::listening_in_process_group(
        command,
        &["up", "--json", "--listen", "127.0.0.1:0", "--log-level", "trace"],
    )?;
    let token = stdout_of(&format!("token make --may all --token-keys {key}"))?;
    let mut output = Vec::new();
    for request in ["GET /metrics", "GET /v1/status", &format!("GET /v1/keys?ticket={token}")] {
        output.extend(send_request(cluster.url(), request, &[("authorization", &format!("Bearer {token}"))])?.body);
    }
    let output = format!("{:?}{}{}", cluster.shut_down()?, String::from_utf8(output)?, fs::read_to_string(log)?);
    ensure!(output.contains("/v1/keys") && output.contains("dayfly_"), "requests are not logged: {output}");
    ensure!([key, sealing, token].iter().all(|secret| !output.contains(&secret[secret.len() - 16..])), "{output}");
    Ok(())
}
