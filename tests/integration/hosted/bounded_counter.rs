//! Tests that many clients cannot oversell a bounded counter while its replicas fail.

use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, bail, ensure};
use dayfly_test_support::poll::await_that;
use dayfly_tests::node::{NodeProcess, fresh_cluster, settle};
use serde_json::{Value, json};

use crate::hosted::{expect, json_of, send_request};

const PATH: &str = "/v1/data/bcounter/tickets";
const STOCK: u64 = 300;
/// Clients per node.
const CLIENTS: u64 = 4;
const TIMEOUT: Duration = Duration::from_secs(180);

/// Decrements the counter until it is exhausted or, if `is_doomed` is set, until the node is
/// killed.
fn buy(url: &str, is_doomed: bool, sold: &AtomicU64) -> Result<()> {
    let until = Instant::now() + TIMEOUT;
    while Instant::now() < until {
        let response = match send_request(url, "POST", PATH, &[], &json!({"decrement": 1})) {
            Err(_) if is_doomed => return Ok(()),
            response => response?,
        };
        match (response.status, json_of(&response)["error"]["code"].as_str()) {
            // A decrement that the broker did not confirm has still been applied, so it counts as a
            // sale.
            (200, _) | (503, Some("unconfirmed")) => drop(sold.fetch_add(1, Ordering::SeqCst)),
            (409, Some("insufficient")) => return Ok(()),
            // The frozen node and the killed node may have reserved the remaining stock. The error
            // `no_rights` (no stock could be reserved) is therefore acceptable when little is left.
            (503, Some("no_rights")) if sold.load(Ordering::SeqCst) >= STOCK - 2 * CLIENTS => return Ok(()),
            (503, Some("no_rights")) => {}
            _ => bail!("{} {}", response.status, json_of(&response)),
        }
    }
    bail!("only {sold:?} are sold")
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn stock_is_not_oversold_when_nodes_freeze_or_die() -> Result<()> {
    let cluster = fresh_cluster("stock");
    let start = |name| NodeProcess::start(&cluster, name, &[]).and_then(|node| node.await_ready().map(|()| node));
    let (a, b, stopped, killed) = (start("a")?, start("b")?, start("stopped")?, start("killed")?);
    expect(a.url(), "POST", PATH, &json!({"increment": STOCK}), 200)?;
    settle(&[&a, &b, &stopped, &killed], TIMEOUT)?;
    let (sold, doomed_url) = (&AtomicU64::new(0), killed.url().to_owned());
    thread::scope(|scope| {
        let clients =
            |url, is_doomed| Vec::from_iter((0..CLIENTS).map(|_| scope.spawn(move || buy(url, is_doomed, sold))));
        let early = [clients(a.url(), false), clients(b.url(), false), clients(&doomed_url, true)];
        let late = clients(stopped.url(), false);
        await_that("the sale is under way", || Ok(sold.load(Ordering::SeqCst) >= STOCK / 10))?;
        stopped.freeze()?;
        killed.kill()?;
        let bought = early.into_iter().flatten().try_for_each(|client| client.join().expect("no panic"));
        // Resume the frozen node after the others have sold all that they could. It still has its
        // old claims on part of the stock, and must not oversell with them.
        stopped.thaw()?;
        late.into_iter().try_for_each(|client| client.join().expect("no panic")).and(bought)
    })?;
    settle(&[&a, &b, &stopped], TIMEOUT)?;
    let left = json_of(&expect(stopped.url(), "GET", PATH, &Value::Null, 200)?);
    let (sold, value) = (sold.load(Ordering::SeqCst), left["value"].as_u64().unwrap_or(u64::MAX));
    ensure!(sold <= STOCK && value <= STOCK - sold, "{sold} are sold, and {left} are left");
    ensure!(sold >= STOCK - 2 * CLIENTS, "only {sold} are sold, and {left} are left");
    // Each client of the killed node may have made one purchase without receiving the response.
    ensure!(sold + value + CLIENTS >= STOCK, "{sold} are sold, and only {left} are left");
    Ok(())
}
