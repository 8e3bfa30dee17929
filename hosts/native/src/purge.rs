//! `dayfly purge`: deletes a cluster's queues and exchange from the broker, after confirmation.

use std::io::{self, BufRead, IsTerminal, Write};
use std::process::ExitCode;
use std::time::Duration;

use anyhow::ensure;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use clap::Args;
use dayfly_cli::{Failure, parse_url, percent_decoded, text};
use dayfly_common::http::outbound;
use dayfly_engine::AmqpConfig;
use dayfly_engine::amqp::{self, Found};
use serde_json::{Value, json};

use crate::replica;
use crate::settings::{Purge, SettingsArgs, masked};

const HELP: &str = "\
Deletes the cluster's exchange, its `anyone` and `combiner` queues, its broker log and its inboxes, with
all messages in them. Writes that no replica has received are lost. If the broker log holds the only copy
of the database, the database is lost too.

AMQP cannot list queues, so name the inboxes with --inbox, or use --management to find all of them. Any
other inbox expires once it has been unused for the retention period.

The command fails while replicas are connected, unless you pass --force. Running replicas declare the
queues that they need again.

Examples:
  dayfly purge --cluster test
  dayfly purge --cluster test --management http://me:secret@broker.example:15672 --yes

With --json, the output is {\"removed\":[{\"name\",\"messages\"},…]}.

Exit codes: 0 success, or nothing to delete; 1 not confirmed, or replicas are connected; 2 usage error;
3 unreachable";

/// Delete a cluster's queues and messages from the broker, after confirmation
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct PurgeArgs {
    /// Also delete the inbox of the replica with this name; repeatable
    #[arg(long, value_name = "NAME")]
    inbox: Vec<String>,

    /// URL of RabbitMQ's management API, used to find all inboxes: http://USER:PASSWORD@HOST:PORT.
    /// The user and password default to those of --broker
    #[arg(long, value_name = "URL", env = "DAYFLY_MANAGEMENT", hide_env_values = true)]
    management: Option<String>,

    /// Skip the confirmation prompt
    #[arg(long, short = 'y')]
    yes: bool,

    /// Delete even while replicas are connected
    #[arg(long)]
    force: bool,

    /// Print JSON
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    given: SettingsArgs<Purge>,
}

const MANAGEMENT_MAX: Duration = Duration::from_secs(30);
const MANAGEMENT_BYTES_MAX: u64 = 64 << 20;

pub fn run(args: &PurgeArgs) -> anyhow::Result<ExitCode> {
    let values = crate::settings::load(&args.given)?;
    let config = replica::require_amqp(&values)?;
    // Fail before contacting the broker if the confirmation prompt cannot be shown.
    let reason =
        "cannot prompt for confirmation because standard input is not a terminal: pass --yes to skip the prompt";
    ensure!(args.yes || io::stdin().is_terminal(), Failure::Usage(reason.to_owned()));
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let inspection = runtime.block_on(amqp::inspect(&config)).map_err(|error| replica::broker_failure(&error))?;
    let mut inboxes = args.inbox.clone();
    if let Some(url) = &args.management {
        for (name, consumers) in Management::new(url, &config)?.inboxes(&config.cluster)? {
            let what = || format!("the inbox of {name} has a consumer, or had one a few seconds ago");
            ensure!(consumers == 0 || args.force, replicas_connected(&what()));
            if !inboxes.contains(&name) {
                inboxes.push(name);
            }
        }
    }
    for Found { name, consumers, .. } in &inspection.found {
        let consumers = consumers.unwrap_or(0);
        ensure!(consumers == 0 || args.force, replicas_connected(&format!("{name} has {consumers} consumers")));
    }
    if !args.yes && !confirmed(&config, &inspection.found, &inboxes)? {
        eprintln!("dayfly: nothing was removed");
        return Ok(ExitCode::FAILURE);
    }
    let purged = runtime.block_on(amqp::purge(&config, &inboxes)).map_err(|error| replica::broker_failure(&error))?;
    report(&purged.removed, args.json)?;
    if args.management.is_none() && !args.json {
        eprintln!(
            "dayfly: any inboxes not named by --inbox will expire once they have been unused for the \
             retention period (use --management to delete all of them)"
        );
    }
    Ok(ExitCode::SUCCESS)
}

fn replicas_connected(what: &str) -> Failure {
    Failure::Denied(format!("replicas are connected ({what}): stop them first, or pass --force"))
}

fn confirmed(config: &AmqpConfig, found: &[Found], inboxes: &[String]) -> io::Result<bool> {
    let mut out = io::stderr().lock();
    writeln!(out, "The broker {} holds these resources for the cluster {}:", masked(&config.url), config.cluster)?;
    for found in found.iter().filter(|found| found.exists) {
        let messages = found.messages.map_or_else(String::new, |messages| format!(", {messages} messages"));
        writeln!(out, "  {}{messages}", text::printable(&found.name))?;
    }
    if !inboxes.is_empty() {
        writeln!(out, "  and the inboxes of {}", text::printable(&inboxes.join(", ")))?;
    }
    write!(out, "To delete these resources and their messages, type the cluster's name: ")?;
    out.flush()?;
    let mut input = String::new();
    io::stdin().lock().read_line(&mut input)?;
    Ok(input.trim() == config.cluster)
}

fn report(removed: &[Found], json: bool) -> io::Result<()> {
    let mut out = io::stdout().lock();
    if json {
        let removed: Vec<Value> =
            removed.iter().map(|found| json!({ "name": found.name, "messages": found.messages })).collect();
        return writeln!(out, "{}", json!({ "removed": removed }));
    }
    for found in removed {
        let messages = found.messages.map_or_else(String::new, |messages| format!(" and {messages} messages"));
        writeln!(out, "removed {}{messages}", text::printable(&found.name))?;
    }
    if removed.is_empty() {
        writeln!(out, "nothing to remove")?;
    }
    Ok(())
}

struct Management {
    /// Base URL of the management API, without credentials.
    base: String,
    authorization: String,
    /// The percent-encoded name of the RabbitMQ virtual host.
    vhost: String,
}

impl Management {
    fn new(url: &str, config: &AmqpConfig) -> Result<Self, Failure> {
        let wrong = || Failure::Usage("--management must be http://USER:PASSWORD@HOST:PORT".to_owned());
        parse_url(url).map_err(|_| wrong())?;
        let rest = url.strip_prefix("http://").ok_or_else(wrong)?;
        let (own, host) = rest.rsplit_once('@').map_or((None, rest), |(credentials, host)| (Some(credentials), host));
        let host = host.trim_end_matches('/');
        if host.is_empty() {
            return Err(wrong());
        }
        let broker = amqp::split_urls(&config.url)[0].split_once("://").map_or("", |(_, rest)| rest);
        let broker = broker.split('?').next().unwrap_or_default();
        let (authority, vhost) = broker.split_once('/').unwrap_or((broker, ""));
        let credentials =
            own.or_else(|| authority.rsplit_once('@').map(|(credentials, _)| credentials)).unwrap_or("guest:guest");
        let decoded = percent_decoded(credentials).ok_or_else(wrong)?;
        Ok(Self {
            base: format!("http://{host}"),
            authorization: format!("Basic {}", BASE64_STANDARD.encode(decoded)),
            vhost: if vhost.is_empty() { "%2F".to_owned() } else { vhost.to_owned() },
        })
    }

    /// Lists the cluster's inboxes as pairs of replica name and consumer count.
    fn inboxes(&self, cluster: &str) -> Result<Vec<(String, u64)>, Failure> {
        let url = format!("{}/api/queues/{}?columns=name,consumers", self.base, self.vhost);
        let failed = |reason: String| Failure::NoResponse { url: self.base.clone(), reason };
        let agent: ureq::Agent = ureq::Agent::config_builder()
            .timeout_global(Some(MANAGEMENT_MAX))
            .http_status_as_error(false)
            .proxy(url.parse().ok().and_then(|uri| outbound::proxy_for(&uri)))
            .tls_config(outbound::tls(None).map_err(Failure::Usage)?)
            .build()
            .into();
        let response = agent.get(&url).header("authorization", &self.authorization).call();
        let mut response = response.map_err(|error| failed(error.to_string()))?;
        let status = response.status().as_u16();
        if status != 200 {
            return Err(failed(format!(
                "HTTP status {status}: {}",
                match status {
                    401 => "wrong user or password, or the user lacks the `management` tag",
                    404 => "no such vhost, or no management plug-in",
                    _ => "see the broker's log",
                }
            )));
        }
        let body = response.body_mut().with_config().limit(MANAGEMENT_BYTES_MAX).read_to_string();
        let queues: Value = serde_json::from_str(&body.map_err(|error| failed(error.to_string()))?)
            .map_err(|_| failed("the response is not a list of queues".to_owned()))?;
        let prefix = format!("dayfly.{cluster}.node.");
        let inbox = |queue: &Value| {
            let name = queue["name"].as_str()?.strip_prefix(&prefix)?;
            Some((name.to_owned(), queue["consumers"].as_u64().unwrap_or(0)))
        };
        Ok(queues.as_array().into_iter().flatten().filter_map(inbox).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn management_api_defaults_to_broker_credentials() {
        let broker = AmqpConfig::new("amqp://me:p%40ss@h:1/v%2Fh", "c");
        let management = Management::new("http://m:15672/", &broker).expect("valid URL");
        assert_eq!(management.base, "http://m:15672");
        assert_eq!(management.vhost, "v%2Fh");
        assert_eq!(management.authorization, "Basic bWU6cEBzcw==");
        let own = Management::new("http://a:b@m:1", &AmqpConfig::new("amqp://h", "c")).expect("valid URL");
        assert_eq!((own.authorization.as_str(), own.vhost.as_str()), ("Basic YTpi", "%2F"));
        let with_query =
            Management::new("http://m", &AmqpConfig::new("amqp://h/v?heartbeat=9", "c")).expect("valid URL");
        assert_eq!(with_query.vhost, "v");
        for wrong in ["https://m", "m:15672", "http://", "http://a:%zz@m", "http://m:156720"] {
            assert!(Management::new(wrong, &broker).is_err(), "{wrong}");
        }
    }
}
