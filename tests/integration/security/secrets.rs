//! Tests that `dayfly` warns when token keys are missing and never prints a secret.

use std::fs::{self, File};
use std::process::Command;

use anyhow::{Result, ensure};
use dayfly_engine::Chance;
use dayfly_tests::application::StateFolder;
use dayfly_tests::node::broker_url;
use dayfly_tests::process::{Process, program_file};

use crate::{ask, printed, run};

/// Listens on a documentation address (RFC 5737), so that no port is actually opened.
const BEYOND_LOOPBACK: &str = "--listen 192.0.2.1:8080";

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --all"]
fn listening_beyond_loopback_without_a_key_is_warned_of() -> Result<()> {
    let keyed = format!("--token-keys {}", printed("token key")?);
    for command in ["up".to_owned(), format!("doctor --broker {}", broker_url()?)] {
        for keys in ["", &keyed] {
            let output = format!("{:?}", run(&format!("{command} {BEYOND_LOOPBACK} {keys}"))?);
            ensure!(output.contains("without --token-keys") == keys.is_empty(), "{output}");
        }
    }
    Ok(())
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --all"]
fn no_command_prints_a_secret_whether_it_is_well_formed_or_not() -> Result<()> {
    let (mut chance, folder) = (Chance::new(24), StateFolder::new()?);
    let (file, nobody) = (folder.state().join("dayfly.toml"), dayfly_test_support::port::free_port()?);
    for _ in 0..40 {
        let telling = format!("{:016x}", chance.next_u64());
        let rest: String = (0..chance.below(40)).map(|_| char::from(b'!' + chance.below(94) as u8)).collect();
        let secret = format!("{}{telling}{rest}", ["", "a:hs256:", "a:ed25519-private:"][chance.below(3) as usize]);
        fs::write(&file, format!("cluster-keys = [\"{secret}\"]"))?;
        for command in [
            format!("config --token-keys {secret}"),
            format!("config --json --cluster-keys {secret}"),
            format!("config --config {}", file.display()),
            format!("doctor --token-keys {secret}"),
            format!("token make --may all --token-keys {secret}"),
            format!("token explain {secret}"),
            format!("status --url http://127.0.0.1:{nobody} --token {secret}"),
            format!("status --url http://127.0.0.1:{nobody}/?ticket={secret}"),
        ] {
            let output = run(&command)?;
            ensure!(output.stdout.len() + output.stderr.len() > 0, "{command} printed nothing");
            ensure!(!format!("{output:?}").contains(&telling), "{command}: {output:?}");
        }
    }
    Ok(())
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --all"]
fn logs_and_answers_show_no_key_token_or_ticket() -> Result<()> {
    let (key, sealing, folder) = (printed("token key")?, printed("token key cluster")?, StateFolder::new()?);
    let (log, mut command) = (folder.state().join("log"), Command::new(program_file()?));
    command.env("DAYFLY_TOKEN_KEYS", &key).env("DAYFLY_CLUSTER_KEYS", &sealing).stderr(File::create(&log)?);
    let cluster =
        Process::listening_apart(command, &["up", "--json", "--listen", "127.0.0.1:0", "--log-level", "trace"])?;
    let token = printed(&format!("token make --may all --token-keys {key}"))?;
    let mut shown = Vec::new();
    for request in ["GET /metrics", "GET /v1/status", &format!("GET /v1/keys?ticket={token}")] {
        shown.extend(ask(cluster.url(), request, &[("authorization", &format!("Bearer {token}"))])?.body);
    }
    let shown = format!("{:?}{}{}", cluster.end()?, String::from_utf8(shown)?, fs::read_to_string(log)?);
    ensure!(shown.contains("/v1/keys") && shown.contains("dayfly_"), "requests are not logged: {shown}");
    ensure!([key, sealing, token].iter().all(|secret| !shown.contains(&secret[secret.len() - 16..])), "{shown}");
    Ok(())
}
