//! `dayfly doctor`: checks the configured broker, storage and keys, and suggests a fix for each
//! problem.

mod bucket;

use std::io::{self, Write};
use std::path::Path;
use std::process::ExitCode;

use clap::Args;
use dayfly_cli::{TextTable, text};
use dayfly_common::http::outbound;
use dayfly_common::settings::{Durability, ProviderSettings, SettingValues, durability, table};
use dayfly_engine::amqp::{
    self, BrokerNode, DeliveryLimit, FiniteLimits, Flaw, Found, Inspection, LogAccess, Permission,
};
use dayfly_engine::{AmqpConfig, BrokerError};
use serde_json::json;

use crate::replica;
use crate::settings::{Doctor, SettingsArgs, masked};

const HELP: &str = "\
Checks whatever is configured: the broker, the directory or bucket, certificates and keys.

Inspects the broker, makes the requests of a starting replica on temporary queues, and reads the broker
log at every address. It does not change the cluster's queues or data. If the broker is a bucket, it
tests conditional writes on the object `check`, and loads the database.

Each line starts with a result:
  ok    the check passed
  warn  a cluster can run, but read the advice
  fail  a cluster cannot run, or the broker drops confirmed writes

AMQP cannot list queues, so only the inboxes named by --inbox are checked.

Examples:
  dayfly doctor --broker amqp://me:secret@broker.example/
  dayfly doctor --json | jq -r '.checks[] | select(.verdict != \"ok\") | .what'

With --json, the output is {\"healthy\",\"checks\":[{\"verdict\",\"what\",\"advice\"},…]}.
advice is null if no action is needed.

Exit codes: 0 no check failed, 1 a check failed, 2 usage error";

/// Check the configured broker, storage and keys, and suggest fixes
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct DoctorArgs {
    /// Also check the inbox of the replica with this name; repeatable
    #[arg(long, value_name = "NAME")]
    inbox: Vec<String>,

    /// Print JSON
    #[arg(long)]
    json: bool,

    #[command(flatten)]
    given: SettingsArgs<Doctor>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CheckStatus {
    Ok,
    Warn,
    Fail,
}

impl CheckStatus {
    fn label(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Warn => "warn",
            Self::Fail => "fail",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Check {
    status: CheckStatus,
    what: String,
    advice: Option<String>,
}

fn ok(what: String) -> Check {
    Check { status: CheckStatus::Ok, what, advice: None }
}

fn warn(what: String, advice: &str) -> Check {
    Check { status: CheckStatus::Warn, ..fail(what, advice) }
}

fn fail(what: String, advice: &str) -> Check {
    Check { status: CheckStatus::Fail, what, advice: Some(advice.to_owned()) }
}

/// The oldest RabbitMQ version that has the queue and stream features that Dayfly needs.
const VERSION_MIN: (u32, u32) = (3, 10);
/// Channels needed per connection: one permanent channel, and a temporary one to probe the
/// connection.
const CHANNELS_MIN: u16 = 2;
/// Recommended AMQP heartbeat interval in seconds. A longer one delays the redelivery of a dead
/// replica's messages, and a shorter one disconnects busy replicas.
const HEARTBEAT_S: std::ops::RangeInclusive<u16> = 5..=120;
/// A queue with more pending messages than this triggers a backlog warning.
const BACKLOG_WARNING: u32 = 1_000;

pub fn run(args: &DoctorArgs) -> anyhow::Result<ExitCode> {
    let values = crate::settings::load(&args.given)?;
    let mut checks = match replica::amqp(&values) {
        _ if args.inbox.is_empty()
            && let Some(bucket) = replica::bucket_broker(&values)? =>
        {
            bucket::check(&values, &bucket)
        }
        None if args.inbox.is_empty() => vec![warn(
            "no broker is configured, so only `dayfly up` can run".to_owned(),
            "set --broker to connect several processes",
        )],
        _ => match Durability::new(&values) {
            Ok(durability) => check_broker(&values, &durability, &args.inbox)?,
            Err(error) => vec![fail(error.to_string(), "change the settings")],
        },
    };
    checks.extend(durability::data(&values).map(|data| check_storage(&values, data)));
    checks.extend(values.is_given(&table::CA_FILE).then(|| match outbound::tls(None) {
        Ok(_) => ok("ca-file has certificates".to_owned()),
        Err(reason) => fail(reason, "pass a PEM file of certificate authorities"),
    }));
    // Loading the settings has parsed these keys.
    for (setting, name) in [(&table::TOKEN_KEYS, "token-keys"), (&table::CLUSTER_KEYS, "cluster-keys")] {
        checks.extend(values.is_given(setting).then(|| ok(format!("{name} is valid"))));
    }
    let closed = dayfly_common::settings::access::check_listener(&values, values.address(&table::LISTEN)).err();
    checks.extend(closed.map(|error| fail(error.0, "change the settings")));
    checks.extend(ProviderSettings::new(&values)?.as_ref().map(check_jwks));
    let healthy = checks.iter().all(|check| check.status != CheckStatus::Fail);
    print(&checks, healthy, args.json)?;
    Ok(if healthy { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

fn check_broker(values: &SettingValues, durability: &Durability, inboxes: &[String]) -> anyhow::Result<Vec<Check>> {
    let config = &replica::with_queue_settings(values, durability, replica::require_amqp(values)?);
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    Ok(match runtime.block_on(amqp::inspect_with_inboxes(config, inboxes)) {
        Ok((mut inspection, limits)) => {
            let mut checks = vec![ok(format!("connected to {} ({})", masked(&config.url), inspection.product))];
            if durability.confirm_without_log.is_some() {
                checks.extend(excuse_missing_streams(&mut inspection));
            }
            checks.extend(examine(&inspection, &limits, config));
            checks.extend(broker_nodes(&runtime.block_on(amqp::inspect_nodes(config))?));
            checks.extend(runtime.block_on(amqp::inspect_log(config))?.iter().map(log_access));
            checks.push(federation(runtime.block_on(amqp::is_federated(config))));
            checks
        }
        Err(error) => vec![connection_failure(config, &error)],
    })
}

/// Replaces the failure to declare a stream, for a cluster that then runs without a log.
fn excuse_missing_streams(inspection: &mut Inspection) -> Option<Check> {
    let lacks_streams = |it: &Permission| {
        it.what == Permission::STREAM && it.refused.as_ref().is_some_and(|reason| reason.contains("has no streams"))
    };
    inspection.permissions.remove(inspection.permissions.iter().position(lacks_streams)?);
    Some(ok("the broker has no streams, so the cluster runs without a broker log".to_owned()))
}

fn log_access(LogAccess { address, error }: &LogAccess) -> Check {
    match error {
        None => ok(format!("the broker log can be read at {address}")),
        Some(error) => fail(
            format!("the broker log cannot be read at {address}: {error}"),
            "correct that, or remove the address from --broker",
        ),
    }
}

fn check_storage(values: &SettingValues, data: &str) -> Check {
    let (outcome, advice) = match replica::directory(values) {
        Some(directory) => (try_writing(Path::new(directory)), "choose a directory that this user can write to"),
        None => (replica::bucket(values).map(drop), "check the bucket's name, the credentials and their rights"),
    };
    match outcome {
        Ok(()) => ok(format!("data can be stored in {data}")),
        Err(error) => fail(format!("data cannot be stored in {}: {error:#}", masked(data)), advice),
    }
}

/// Writes a temporary file in `directory`, or in the ancestor in which a replica would create it.
fn try_writing(directory: &Path) -> anyhow::Result<()> {
    let existing = directory.ancestors().find(|it| it.exists()).unwrap_or(Path::new("."));
    let mut file = tempfile::tempfile_in(existing)?;
    Ok(file.write_all(b"dayfly").and_then(|()| file.sync_all())?)
}

fn check_jwks(provider: &ProviderSettings) -> Check {
    match crate::provider::fetch_keys(provider).map(|keys| keys.usable_keys()) {
        Ok(0) => fail("token-jwks has no usable key".to_owned(), "make the provider sign with RS256 or ES256"),
        Ok(count) => ok(format!("usable keys in token-jwks: {count}")),
        Err(reason) => fail(reason, "check --token-jwks, and that this machine can reach it"),
    }
}

fn print(checks: &[Check], healthy: bool, json: bool) -> io::Result<()> {
    let mut out = io::stdout().lock();
    if json {
        let checks: Vec<_> = checks
            .iter()
            .map(|check| json!({ "verdict": check.status.label(), "what": check.what, "advice": check.advice }))
            .collect();
        return writeln!(out, "{}", json!({ "healthy": healthy, "checks": checks }));
    }
    let mut table = TextTable::bare();
    for check in checks {
        let advice = check.advice.as_deref().map_or_else(String::new, |advice| format!("→ {advice}"));
        table.push([check.status.label().to_owned(), text::printable(&check.what), advice]);
    }
    write!(out, "{table}")
}

fn connection_failure(config: &AmqpConfig, error: &BrokerError) -> Check {
    let advice = match error {
        BrokerError::Unreachable(reason) if reason.contains("is blocking publishers") => Some(
            "free memory or disk on the broker's machine, or raise its limits (vm_memory_high_watermark, disk_free_limit)",
        ),
        // The error message already names the connection limit, so no advice is needed.
        BrokerError::Unreachable(reason) if reason.contains("takes no more connections") => None,
        BrokerError::Unreachable(_) => {
            Some("check that the broker is running, and that --broker has the right host and port")
        }
        BrokerError::Refused(_) => {
            Some("check the user and password, the vhost (the path of the URL) and the certificates")
        }
        BrokerError::TakenOver => Some("stop the other replica that uses the same name"),
    };
    let detail = match error {
        // The broker is reachable but at a resource limit, so omit the "unreachable" wording.
        BrokerError::Unreachable(reason) if reason.contains("takes no ") => reason.clone(),
        other => other.to_string(),
    };
    // The engine's error messages never contain the password, so only the URL needs masking.
    let what = format!("{}: {detail}", masked(&config.url));
    Check { status: CheckStatus::Fail, what, advice: advice.map(str::to_owned) }
}

fn examine(inspection: &Inspection, limits: &FiniteLimits, config: &AmqpConfig) -> Vec<Check> {
    let mut checks = vec![version(&inspection.product, &inspection.version)];
    checks.extend(inspection.permissions.iter().map(permission));
    let channels = inspection.channel_max;
    checks.push(if channels == 0 || channels >= CHANNELS_MIN {
        let bound = if channels == 0 { "any number of".to_owned() } else { format!("{channels}") };
        ok(format!("{bound} channels per connection: a replica needs {CHANNELS_MIN}"))
    } else {
        fail(format!("{channels} channels per connection"), "set the broker's channel_max to at least 2")
    });
    checks.push(ok(format!(
        "AMQP frame size of {} bytes: longer messages are split and reassembled",
        inspection.frame_max
    )));
    let heartbeat = inspection.heartbeat_s;
    checks.push(if HEARTBEAT_S.contains(&heartbeat) {
        ok(format!("a heartbeat of {heartbeat} s"))
    } else if heartbeat == 0 {
        warn(
            "no heartbeat".to_owned(),
            "set the broker's heartbeat to 20; without heartbeats, messages held by a dead replica are not \
             redelivered until the broker notices the lost connection",
        )
    } else {
        warn(format!("a heartbeat of {heartbeat} s"), "set the broker's heartbeat to between 5 and 120 seconds")
    });
    checks.extend(inspection.found.iter().map(|found| match limits.get(&found.name) {
        Some(limit) => finite_delivery_limit(found, *limit),
        None => check_existing_resource(found, &config.cluster),
    }));
    checks
}

/// Checks that several addresses all belong to one broker.
fn broker_nodes(nodes: &[BrokerNode]) -> Vec<Check> {
    let check = |BrokerNode { address, shares_queues }: &BrokerNode| match shares_queues {
        Ok(true) => ok(format!("{address} is a node of this broker")),
        Ok(false) => fail(
            format!("{address} belongs to another broker"),
            "two brokers split the database: list only the nodes of one RabbitMQ cluster",
        ),
        Err(error) => warn(error.to_string(), "start that node, or remove it from --broker"),
    };
    nodes.iter().map(check).collect()
}

fn federation(is_federated: Result<bool, BrokerError>) -> Check {
    let advice = "a cluster needs one logical broker, or replicas miss data and bounded counters are oversold: connect \
                  all replicas to the same virtual host, and exclude `^dayfly\\.` from federation and shovels";
    match is_federated {
        Ok(false) => ok("no message from another broker was seen: a cluster needs one logical broker".to_owned()),
        Ok(true) => warn("federation or a shovel delivered messages in the last 10 minutes".to_owned(), advice),
        Err(error) => warn(format!("cannot check for messages from another broker: {error}"), advice),
    }
}

fn version(product: &str, version: &str) -> Check {
    let mut numbers = version.split('.').map(|part| part.parse::<u32>().ok());
    let parsed = numbers.next().flatten().zip(numbers.next().flatten());
    let what = format!("version {version}");
    let Some(parsed) = parsed.filter(|_| product.eq_ignore_ascii_case("rabbitmq")) else {
        return warn(format!("{product} {version}"), "only RabbitMQ 3.10 and later are known to work with Dayfly");
    };
    if parsed >= VERSION_MIN {
        ok(what)
    } else {
        fail(what, "install RabbitMQ 3.10 or later: earlier versions lack stream and queue behaviour that Dayfly needs")
    }
}

fn permission(permission: &Permission) -> Check {
    match &permission.refused {
        None => ok(format!("this user may {}", permission.what)),
        Some(reason) => {
            let advice = if permission.what == Permission::STREAM {
                "enable streams (RabbitMQ 3.10 or later, feature flag stream_queue), or set --data to a bucket"
            } else if permission.what == Permission::REPLICA {
                "no replica can run on this broker as it is: correct any other failure, or use RabbitMQ 3.10 or later"
            } else if reason.contains("overflow") {
                "apply a higher-priority policy without `overflow` to the queues matching `^dayfly\\..*\\.node\\.`"
            } else {
                "grant the user configure and read on `^dayfly\\..*`, and write on `^(dayfly\\..*|amq\\.default)$` (rabbitmqctl \
                 set_permissions)"
            };
            fail(format!("{}: {reason}", permission.what), advice)
        }
    }
}

fn check_existing_resource(found: &Found, cluster: &str) -> Check {
    let name = &found.name;
    if !found.exists {
        return ok(format!("{name} does not exist yet: the first replica will declare it"));
    }
    match &found.flaw {
        Some(Flaw::Down(detail)) => {
            let advice = "restart the broker node that hosts the queue. With --queue-type quorum and three broker nodes, a cluster keeps \
                 working while one is down";
            return fail(format!("{name} is unavailable: {detail}"), advice);
        }
        Some(Flaw::OtherType) => {
            let advice = format!(
                "the queue still works. To recreate it with the type in --queue-type, run `dayfly purge \
                 --cluster {cluster}` including all inboxes. Add --force if replicas are running: they \
                 declare their queues again, but the broker log is deleted too"
            );
            return warn(format!("{name} already exists with a different queue type, which it keeps"), &advice);
        }
        None => {}
    }
    let (Some(messages), Some(consumers)) = (found.messages, found.consumers) else {
        return ok(format!("{name} exists"));
    };
    let what = format!("{name}: {messages} messages, {consumers} consumers");
    // The `.log` stream retains past broadcasts by design, and only bootstrapping replicas read it,
    // so a backlog is normal.
    if name.ends_with(".log") {
        return ok(what);
    }
    if consumers == 0 && messages > 0 {
        let advice = format!(
            "no replica is consuming these messages; start one to apply them, or run `dayfly purge --cluster \
                 {cluster}` to delete them"
        );
        return warn(what, &advice);
    }
    if messages > BACKLOG_WARNING {
        return warn(what, "the replicas are not keeping up: add replicas, or increase --burst-ms");
    }
    ok(what)
}

/// Reports that a RabbitMQ quorum queue has a delivery limit, beyond which it drops a redelivered
/// message.
fn finite_delivery_limit(found: &Found, limit: DeliveryLimit) -> Check {
    let (queue, messages) = (&found.name, found.messages.unwrap_or(0));
    let fix = format!(
        "while the replicas are running and the queue is empty, run `rabbitmqctl delete_queue {queue}` (with \
         -p VHOST unless it is /); the replicas then recreate the queue. Do the same for their inboxes: check them with --inbox NAME, \
         or list them with `rabbitmqctl list_queues name arguments`"
    );
    match limit {
        DeliveryLimit::MinusOne => fail(
            format!(
                "{queue} ({messages} messages) has x-delivery-limit -1, so RabbitMQ 3 drops a message instead of \
                 redelivering it: confirmed writes can be lost"
            ),
            &format!("upgrade every replica to this version. Then, {fix}"),
        ),
        // Only warn, because a RabbitMQ policy may have lifted the default limit, and policies
        // cannot be inspected over AMQP.
        DeliveryLimit::Unset => warn(
            format!(
                "{queue} ({messages} messages) has no x-delivery-limit, so RabbitMQ 4 drops a message after 20 \
                 redeliveries unless a policy sets another limit"
            ),
            &fix,
        ),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn versions_are_compared_by_their_numbers() {
        for (number, status) in [
            ("3.9.27", CheckStatus::Fail),
            ("3.10.8", CheckStatus::Ok),
            ("4.0.1-rc.1", CheckStatus::Ok),
            ("four", CheckStatus::Warn),
        ] {
            assert_eq!(version("RabbitMQ", number).status, status, "{number}");
        }
        assert_eq!(version("Other", "5.0").status, CheckStatus::Warn);
    }

    fn found(name: &str, exists: bool, held: Option<(u32, u32)>, flaw: Option<Flaw>) -> Found {
        let (messages, consumers) = held.unzip();
        Found { name: name.to_owned(), exists, messages, consumers, flaw }
    }

    #[test]
    fn every_problem_has_advice() {
        let inspection = Inspection {
            product: "RabbitMQ".to_owned(),
            version: "3.8.0".to_owned(),
            frame_max: 131_072,
            channel_max: 1,
            heartbeat_s: 0,
            found: vec![
                found("dayfly.c.everyone", true, None, None),
                found("dayfly.c.anyone", true, Some((7, 0)), None),
                found("dayfly.c.log", true, Some((7, 0)), None),
                found("dayfly.c.combiner", false, None, None),
                found("dayfly.c.anyone", true, Some((0, 1)), Some(Flaw::OtherType)),
                found("dayfly.c.anyone", true, None, Some(Flaw::Down("no node".to_owned()))),
            ],
            permissions: vec![
                Permission { what: "declare a queue", refused: None },
                Permission { what: Permission::STREAM, refused: Some("no".to_owned()) },
            ],
        };
        let checks = examine(&inspection, &FiniteLimits::new(), &AmqpConfig::new("amqp://h", "c"));
        let statuses: Vec<CheckStatus> = checks.iter().map(|check| check.status).collect();
        use CheckStatus::{Fail, Ok, Warn};
        assert_eq!(statuses, [Fail, Ok, Fail, Fail, Ok, Warn, Ok, Warn, Ok, Ok, Warn, Fail]);
        for check in checks {
            assert_eq!(check.advice.is_some(), check.status != Ok, "{check:?}");
        }
    }

    #[test]
    fn a_password_in_an_error_is_hidden() {
        let config = AmqpConfig::new("amqp://me:secret@h/", "c");
        let check = connection_failure(&config, &BrokerError::Unreachable("no route".to_owned()));
        assert!(!check.what.contains("secret") && check.what.contains("me:***@h"), "{}", check.what);
    }
}
