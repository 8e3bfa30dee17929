//! Tests that every host keeps acknowledged writes without a storage setting, and that it serves no
//! data before it has the database.

use std::thread;

use anyhow::{Context, Result, ensure};
use dayfly_conformance::http::{TestRequest, TestResponse};
use dayfly_test_support::poll::await_that;
use dayfly_tests::application::{SpinApplication, SpinRuntime, SpinStateDirectory};
use dayfly_tests::embedded;
use dayfly_tests::function::{FunctionCode, SimulatedFunction};
use dayfly_tests::node::{NodeProcess, broker_url, fresh_cluster};
use dayfly_tests::rejecting_proxy::Rejection;
use serde_json::{Value, json};

const COUNTER: &str = "/v1/data/gcounter/n";
const PAGE: &str = "/v1/data/lwwregister/page";
/// The smallest log, and the largest store that it is meant for.
const SMALL_LOG: [(&str, &str); 2] = [("broker-log-mib", "16"), ("store-mib", "2")];
/// This many writes to `PAGE` are more than that log holds.
const OVERFILLING_WRITES: usize = 320;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Host {
    Node,
    Embedded,
    Function,
    Layer,
    Spin,
}

enum Running {
    Process(NodeProcess),
    Function(Box<SimulatedFunction>),
    Spin { application: SpinApplication, _store: SpinStateDirectory },
}

impl Host {
    fn on_each(test: impl Fn(Self, &str) -> Result<()>) -> Result<()> {
        [Self::Node, Self::Embedded, Self::Function, Self::Layer, Self::Spin]
            .into_iter()
            .try_for_each(|host| test(host, &fresh_cluster("defaults")).with_context(|| format!("on {host:?}")))
    }

    /// Starts a replica on a new machine, which has nothing of an earlier one.
    fn start(self, broker: &str, cluster: &str, settings: &[(&str, &str)]) -> Result<Running> {
        let spelled = |spell: fn(&str) -> String| Vec::from_iter(settings.iter().map(|it| (spell(it.0), it.1)));
        match self {
            Self::Node | Self::Embedded => {
                let flags = Vec::from_iter(settings.iter().map(|(name, value)| format!("--{name}={value}")));
                let (flags, name) = (Vec::from_iter(flags.iter().map(String::as_str)), fresh_cluster("replica"));
                Ok(Running::Process(match self {
                    Self::Node => NodeProcess::start_at(broker, cluster, &name, &flags)?,
                    _ => embedded::start(cluster, &name, &[&["--broker", broker], &flags[..]].concat())?,
                }))
            }
            Self::Function | Self::Layer => {
                let variables = spelled(|name| format!("DAYFLY_{}", name.replace('-', "_").to_uppercase()));
                let mut variables = Vec::from_iter(variables.iter().map(|(name, value)| (&**name, *value)));
                variables.push(("DAYFLY_BROKER", broker));
                Ok(Running::Function(Box::new(match self {
                    Self::Function => SimulatedFunction::start(cluster, &variables)?,
                    _ => SimulatedFunction::start_code(&FunctionCode::layer_test_handler()?, cluster, &variables)?,
                })))
            }
            Self::Spin => {
                let (variables, store) = (spelled(|name| name.replace('-', "_")), SpinStateDirectory::new()?);
                let mut variables = Vec::from_iter(variables.iter().map(|(name, value)| (&**name, *value)));
                variables.extend([("broker", broker), ("broker_address", "127.0.0.1:*"), ("cluster", cluster)]);
                let application = SpinApplication::start_with(SpinRuntime::Emulator, &store, &variables, &[])?;
                Ok(Running::Spin { application, _store: store })
            }
        }
    }
}

impl Running {
    fn request(&self, request: &TestRequest) -> Result<TestResponse> {
        match self {
            Self::Process(process) => process.client()?.request(request),
            Self::Function(function) => function.request(request),
            Self::Spin { application, .. } => application.request(request),
        }
    }

    /// Repeats a request while the replica asks for that, and returns the value.
    fn call(&self, method: &str, path: &str, body: &Value) -> Result<Value> {
        let mut last = None;
        let is_served = await_that("the request is served", || {
            let response = last.insert(self.request(&request(method, path, body))?);
            Ok(!response.code().is_ok_and(|code| ["not_yet", "busy", "no_replica"].contains(&&*code)))
        });
        is_served.with_context(|| format!("{last:?}"))?;
        last.context("no response")?.value()
    }

    fn increment(&self) -> Result<Value> {
        self.call("POST", COUNTER, &json!({"increment": 1}))
    }

    fn overfill_log(&self) -> Result<()> {
        (0..OVERFILLING_WRITES).try_for_each(|number| self.call("POST", PAGE, &json!({"set": page(number)})).map(drop))
    }

    fn kill(self) -> Result<()> {
        match self {
            Self::Process(process) => process.kill(),
            Self::Function(function) => function.kill(),
            Self::Spin { application, .. } => application.kill(),
        }
    }
}

fn request(method: &str, path: &str, body: &Value) -> TestRequest {
    let body = if body.is_null() { Vec::new() } else { body.to_string().into_bytes() };
    TestRequest { method: method.into(), path: path.into(), body, ..TestRequest::default() }
}

fn page(number: usize) -> String {
    format!("{number:60000}")
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn write_survives_killing_every_replica_right_after_the_response() -> Result<()> {
    Host::on_each(|host, cluster| {
        for count in 1..=3 {
            let replica = host.start(&broker_url()?, cluster, &[])?;
            let value = replica.increment()?;
            replica.kill()?;
            ensure!(value == count, "{value} instead of {count}");
        }
        Ok(())
    })
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn write_survives_a_full_log() -> Result<()> {
    Host::on_each(|host, cluster| {
        let first = host.start(&broker_url()?, cluster, &SMALL_LOG)?;
        first.increment()?;
        first.overfill_log()?;
        first.kill()?;
        let second = host.start(&broker_url()?, cluster, &SMALL_LOG)?;
        ensure!(second.increment()? == 2 && second.call("GET", PAGE, &Value::Null)? == page(OVERFILLING_WRITES - 1));
        Ok(())
    })
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn replica_moves_to_an_address_that_has_the_log() -> Result<()> {
    // Each replica picks its first address at random.
    let mut addresses = (0..7).map(|_| Rejection::LogConsumer.start_proxy()).collect::<Result<Vec<_>>>()?;
    addresses.push(broker_url()?);
    Host::on_each(|host, cluster| {
        ensure!(Host::Node.start(&broker_url()?, cluster, &[])?.increment()? == 1);
        ensure!(host.start(&addresses.join(","), cluster, &[("queue-type", "classic")])?.increment()? == 2);
        Ok(())
    })
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn combiner_that_cannot_read_the_log_gives_up_its_role() -> Result<()> {
    for host in [Host::Node, Host::Embedded] {
        let cluster = fresh_cluster("defaults");
        let first = Host::Node.start(&broker_url()?, &cluster, &SMALL_LOG)?;
        first.increment()?;
        let combiner = host.start(&Rejection::LogConsumer.start_proxy()?, &cluster, &SMALL_LOG)?;
        ensure!(combiner.increment()? == 2);
        first.kill()?;
        Host::Node.start(&broker_url()?, &cluster, &SMALL_LOG)?.overfill_log().with_context(|| format!("{host:?}"))?;
        ensure!(combiner.increment()? == 3);
    }
    Ok(())
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn no_replica_starts_without_streams_unless_the_log_is_off() -> Result<()> {
    let broker = Rejection::Stream.start_proxy()?;
    Host::on_each(|host, cluster| {
        match (host.start(&broker, cluster, &[]), host) {
            (started, Host::Node | Host::Embedded) => ensure!(started.is_err(), "the replica has started"),
            (started, _) => {
                let response = started?.request(&request("POST", COUNTER, &json!({"increment": 1})))?;
                let text = String::from_utf8_lossy(&response.body);
                ensure!(response.status == 503 && text.contains("has no streams"), "{text}");
            }
        }
        ensure!(host.start(&broker, cluster, &[("broker-log", "false")])?.increment()? == 1);
        Ok(())
    })
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn bootstrapping_replica_waits_and_then_rejects_requests() -> Result<()> {
    Host::on_each(|host, cluster| {
        // With a log, a new replica would not need its peer.
        let start = |fill_ms| host.start(&broker_url()?, cluster, &[("broker-log", "false"), ("fill-ms", fill_ms)]);
        let peer = NodeProcess::start(cluster, "peer", &["--broker-log=false"])?;
        peer.await_ready()?;
        ensure!(peer.client()?.request(&request("POST", COUNTER, &json!({"increment": 1})))?.status == 200);
        // The broker still lists the frozen peer, so new replicas wait for it.
        peer.freeze()?;
        // A function stays awake until it gives up on its peer, so each request gets a new replica.
        let hastily = |request: &TestRequest| {
            let hasty = start("100")?;
            let response = hasty.request(request)?;
            hasty.kill().map(|()| response)
        };
        for method in ["GET", "DELETE"] {
            let response = hastily(&request(method, COUNTER, &Value::Null))?;
            ensure!(response.status == 503 && response.code()? == "not_yet", "{response:?}");
        }
        let headers = vec![("prefer".to_owned(), "incomplete=accept".to_owned())];
        let partial = hastily(&TestRequest { headers, ..request("GET", COUNTER, &Value::Null) })?;
        ensure!(partial.status == 404 && partial.header("dayfly-complete") == Some("false"), "{partial:?}");

        let patient = start("60000")?;
        thread::scope(|scope| {
            let thaw = scope.spawn(|| {
                thread::sleep(std::time::Duration::from_millis(500));
                peer.thaw()
            });
            let response = patient.request(&request("GET", COUNTER, &Value::Null))?;
            ensure!(response.value()? == 1, "{response:?}");
            thaw.join().expect("the thread does not panic")
        })
    })
}
