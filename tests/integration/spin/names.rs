//! Tests broker URLs with host names, which Spin does not resolve.

use std::io::{Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::{env, fs, thread};

use anyhow::{Result, ensure};
use dayfly_conformance::http::TestResponse;
use dayfly_test_support::poll::await_that;
use dayfly_test_support::throttle::OutageProxy;
use dayfly_tests::application::{SpinApplication, SpinRuntime, SpinStateDirectory, broker_address};
use dayfly_tests::node::{broker_url, fresh_cluster};

use super::{add, add_once};

const NAME: &str = "mq.dayfly.test";
const LOOPBACK_NETWORK: &str = "127.0.0.0/8:*";

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn named_broker_is_reached_at_broker_address() -> Result<()> {
    let address = broker_address(&broker_url()?)?;
    let localhost = named_url(&address.replace("127.0.0.1", "localhost"))?;
    SpinRuntime::on_each(|runtime| {
        for (url, allowed) in [(&named_url(NAME)?, &*address), (&localhost, &address), (&localhost, LOOPBACK_NETWORK)] {
            let response = first_write(runtime, &[("broker", url), ("broker_address", allowed)], add)?;
            ensure!(response.status == 200, "{url} at {allowed}: {}", text(&response));
        }
        Ok(())
    })
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn certificate_is_verified_against_the_name_in_the_url() -> Result<()> {
    let (url, authority) =
        (env::var("DAYFLY_TEST_BROKER_TLS")?, fs::read_to_string(env::var("DAYFLY_TEST_BROKER_CA")?)?);
    let address = broker_address(&url.replace("localhost", "127.0.0.1"))?;
    let (url, wrong) =
        (url.replace("127.0.0.1", "localhost"), url.replace("127.0.0.1", NAME).replace("localhost", NAME));
    SpinRuntime::on_each(|runtime| {
        let variables = |url| [("broker", url), ("broker_address", &*address), ("broker_ca", &*authority)];
        let accepted = first_write(runtime, &variables(&*url), add)?;
        let rejected = first_write(runtime, &variables(&*wrong), add_once)?;
        ensure!(accepted.status == 200, "{}", text(&accepted));
        ensure!(rejected.status == 503 && text(&rejected).contains("not valid for the host"), "{}", text(&rejected));
        Ok(())
    })
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn replica_follows_a_broker_whose_address_changes() -> Result<()> {
    let broker: SocketAddr = broker_address(&broker_url()?)?.parse()?;
    SpinRuntime::on_each(|runtime| {
        let [old_ip, new_ip, unused_ip] = [2, 3, 4].map(|last| Ipv4Addr::new(127, 0, 0, last));
        let old = OutageProxy::at((old_ip, 0).into(), broker)?;
        let _new = OutageProxy::at((new_ip, old.address().port()).into(), broker)?;
        let (dns, state) = (TestDnsServer::start(vec![old_ip])?, SpinStateDirectory::new()?);
        let url = named_url(&format!("{NAME}:{}", old.address().port()))?;
        let variables = [("broker", &*url), ("broker_address", LOOPBACK_NETWORK), ("dns_address", &dns.address)];
        let application = start(runtime, &state, &variables)?;
        application.begin_linger(120)?;
        add(&application, "before")?.value()?;
        *dns.answer.lock().unwrap() = vec![unused_ip, new_ip];
        old.cut();
        await_that("a write is confirmed at the new address", || Ok(add(&application, "after")?.status == 200))
    })
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn error_for_an_unresolved_name_says_what_to_set() -> Result<()> {
    let url = named_url(NAME)?;
    // The kernel accepts connections for this listener, but nothing ever responds.
    let silent = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let (silent_address, empty) = (silent.local_addr()?.to_string(), TestDnsServer::start(Vec::new())?);
    // A missing setting stops the replica. DNS failures are outages, in which it cannot bootstrap.
    let cases = [
        (vec![], "no_replica", "Spin does not look up names"),
        (vec![("broker_address", "mq.dayfly.test:5672")], "no_replica", "Spin does not look up names"),
        (vec![("dns_address", &*empty.address)], "not_yet", "no such name"),
        (vec![("dns_address", &*silent_address)], "not_yet", "did not respond"),
    ];
    SpinRuntime::on_each(|runtime| {
        let check = |(variables, code, cause): &(Vec<(&str, &str)>, &str, &str)| {
            let state = SpinStateDirectory::new()?;
            let application = start(runtime, &state, &[&[("broker", &*url)], &variables[..]].concat())?;
            // The first attempts to connect give up earlier than the DNS query.
            await_that(cause, || {
                let response = add_once(&application, "x")?;
                let error = text(&response);
                ensure!(response.status == 503 && response.code()? == *code, "{variables:?}: {error}");
                Ok([NAME, cause, "broker_address", "dns_address"].iter().all(|it| error.contains(it)))
            })
        };
        thread::scope(|scope| {
            let running: Vec<_> = cases.iter().map(|case| scope.spawn(move || check(case))).collect();
            running.into_iter().try_for_each(|case| case.join().expect("no case panics"))
        })
    })
}

/// Returns the test broker's URL with `authority` in place of its address.
fn named_url(authority: &str) -> Result<String> {
    let url = broker_url()?;
    Ok(url.replace(&broker_address(&url)?, authority))
}

fn start(runtime: SpinRuntime, state: &SpinStateDirectory, variables: &[(&str, &str)]) -> Result<SpinApplication> {
    SpinApplication::start_with(runtime, state, &[variables, &[("cluster", &fresh_cluster("spin"))]].concat(), &[])
}

/// Starts an application and returns the response to its first write.
fn first_write(
    runtime: SpinRuntime,
    variables: &[(&str, &str)],
    write: fn(&SpinApplication, &str) -> Result<TestResponse>,
) -> Result<TestResponse> {
    let state = SpinStateDirectory::new()?;
    write(&start(runtime, &state, variables)?, "x")
}

fn text(response: &TestResponse) -> String {
    String::from_utf8_lossy(&response.body).into_owned()
}

/// A DNS server on TCP that resolves every name to `answer`, or reports that the name does not
/// exist if `answer` is empty. It runs until the process exits.
struct TestDnsServer {
    address: String,
    answer: Arc<Mutex<Vec<Ipv4Addr>>>,
}

impl TestDnsServer {
    fn start(answer: Vec<Ipv4Addr>) -> Result<Self> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let server = Self { address: listener.local_addr()?.to_string(), answer: Arc::new(Mutex::new(answer)) };
        let answer = Arc::clone(&server.answer);
        thread::spawn(move || {
            for client in listener.incoming().map_while(Result::ok) {
                let answer = answer.lock().unwrap().clone();
                // A failure means that the client has gone.
                let _ = respond(client, &answer);
            }
        });
        Ok(server)
    }
}

/// Reads one query and responds to it, in the format of RFC 1035, section 4.
fn respond(mut client: TcpStream, answer: &[Ipv4Addr]) -> Result<()> {
    let mut length = [0; 2];
    client.read_exact(&mut length)?;
    let mut message = vec![0; u16::from_be_bytes(length).into()];
    client.read_exact(&mut message)?;
    let records = if message.ends_with(&[0, 1, 0, 1]) { answer } else { &[] };
    let code = if answer.is_empty() { 3 } else { 0 };
    (message[2], message[3], message[7]) = (0x81, 0x80 | code, records.len() as u8);
    for ip in records {
        message.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 30, 0, 4].into_iter().chain(ip.octets()));
    }
    client.write_all(&(message.len() as u16).to_be_bytes())?;
    Ok(client.write_all(&message)?)
}
