//! The bounded counter workload: clients decrement counters ("buy" from them) until they reach
//! zero. Each purchase is an atomic batch that decrements a counter and adds a unique receipt to a
//! set, so that set shows which purchases were applied.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use dayfly_core::cell::DataType;
use dayfly_core::http::Request;
use serde_json::{Value, json};

use super::canary;
use super::checkpoint::request_with_retries;
use super::finding::{Finding, FindingKind, Key, Reading};
use super::fleet::{Fleet, ReplicaIdentity, RequestTarget};
use super::report::NamedCounts;
use super::write::{ExpectedVisibility, SoakHost, SoakWriteAttempt, SoakWriteOutcome};
use crate::rng::SimRng;
use crate::simulation::client::read_request;

/// The number of bounded counters. There are more than the clients can decrement to zero in one
/// test round.
const COUNTERS: u64 = 24;
/// The time allowed for a dead replica's lease to expire, even if its clock was ahead.
const LEASE_EXPIRY_TIMEOUT: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(500);

/// Returns a bounded counter's initial value. The first counters start small, so that some reach
/// zero even in a short run.
fn supply(counter: u64) -> u64 {
    3 * (counter + 1)
}

/// Returns the name prefix of the bounded counters in test round `generation`.
pub fn prefix(generation: u64) -> String {
    format!("g{generation}.shop.")
}

fn key(generation: u64, counter: u64) -> Key {
    (format!("{}{counter}", prefix(generation)), DataType::BCounter)
}

fn receipts_key(generation: u64) -> Key {
    (format!("g{generation}.receipts"), DataType::GSet)
}

/// Returns the keys used in test round `generation`: the bounded counters, and the set that records
/// each applied decrement.
pub fn keys(generation: u64) -> impl Iterator<Item = Key> {
    (0..COUNTERS).map(move |counter| key(generation, counter)).chain([receipts_key(generation)])
}

/// A bounded counter decrement that has not been sent yet.
#[derive(Clone, Copy, Debug)]
pub struct PurchaseOrder {
    receipt: u64,
    counter: u64,
    amount: u64,
}

impl PurchaseOrder {
    /// Builds the atomic batch that decrements the counter and records the decrement in a set.
    pub fn request(self, generation: u64) -> Request {
        let batch = json!([
            {"type": "bcounter", "key": key(generation, self.counter).0, "decrement": self.amount},
            {"type": "gset", "key": receipts_key(generation).0, "add": [self.receipt]},
        ]);
        Request {
            method: "POST".into(),
            path: "/v1/batch".into(),
            headers: vec![("prefer".to_owned(), "return=minimal".to_owned())],
            body: batch.to_string().into(),
            ..Request::default()
        }
    }
}

/// The bounded counter decrements of all clients in the current test round.
#[derive(Debug, Default)]
pub struct Shop(Mutex<PurchaseHistory>);

#[derive(Debug, Default)]
struct PurchaseHistory {
    /// The index of the first bounded counter that is not known to have reached zero.
    on_sale: u64,
    receipts: u64,
    purchases: Vec<(PurchaseOrder, SoakWriteAttempt)>,
}

impl Shop {
    /// Sets the initial values of the bounded counters for test round `generation`, through the
    /// replica at `url`.
    ///
    /// # Errors
    /// Fails if the replica rejects the write.
    pub fn open(&self, url: &str, generation: u64) -> Result<()> {
        *self.history() = PurchaseHistory::default();
        let fill =
            |counter| json!({"type": "bcounter", "key": key(generation, counter).0, "increment": supply(counter)});
        canary::write(url, &(0..COUNTERS).map(fill).collect())
    }

    /// Picks a bounded counter to decrement. Sometimes picks one that has reached zero, since a
    /// lagging replica may still see a positive value.
    pub fn pick_counter(&self, rng: &mut SimRng) -> u64 {
        let back = if rng.below(4) == 0 { 1 + rng.below(3) } else { 0 };
        self.history().on_sale.saturating_sub(back)
    }

    /// Creates a decrement of `counter` by `amount`, with a unique number that identifies it.
    pub fn order(&self, counter: u64, amount: u64) -> PurchaseOrder {
        let mut history = self.history();
        history.receipts += 1;
        PurchaseOrder { receipt: history.receipts, counter, amount }
    }

    /// Records a purchase's outcome, and whether it was rejected as `insufficient`.
    pub fn record(&self, order: PurchaseOrder, attempt: SoakWriteAttempt, was_insufficient: bool) {
        let mut history = self.history();
        if was_insufficient && order.amount == 1 && order.counter == history.on_sale {
            history.on_sale = (history.on_sale + 1).min(COUNTERS - 1);
        }
        history.purchases.push((order, attempt));
    }

    /// Decrements each bounded counter that clients have used by its whole unreserved value,
    /// sending the requests to each kind of host in turn. The replicas must have converged.
    ///
    /// # Errors
    /// Fails if a replica does not respond.
    pub fn sell_off(&self, fleet: &Fleet, rng: &mut SimRng, counts: &mut NamedCounts) -> Result<()> {
        let (on_sale, until) = (self.history().on_sale, Instant::now() + LEASE_EXPIRY_TIMEOUT);
        let mut hosts = SoakHost::ALL;
        rng.shuffle(&mut hosts);
        for (counter, host) in (0..=on_sale).zip(hosts.into_iter().cycle()) {
            let target = fleet.pick(host, rng).with_context(|| format!("no {} replica is available", host.name()))?;
            let (name, data_type) = key(fleet.generation(), counter);
            let mut label = "counters sold out under load";
            loop {
                let body = request_with_retries(fleet, &target, &read_request(&name, data_type))?.json()?;
                let locked = body["locked"].as_u64().unwrap_or(0);
                let free = body["value"].as_u64().with_context(|| format!("{name}: {body}"))?.saturating_sub(locked);
                if free == 0 {
                    counts.add(label, 1);
                    counts.add("rights left locked", locked);
                    break;
                }
                label = "counters sold out at a checkpoint";
                let Err(error) = self.buy(fleet, &target, self.order(counter, free)) else { continue };
                if Instant::now() >= until {
                    fleet.log.record_finding(
                        FindingKind::Unsold,
                        &name,
                        format!("{target:?} reads {body}, but a purchase fails with {error:#}"),
                    );
                    break;
                }
                thread::sleep(POLL);
            }
        }
        Ok(())
    }

    fn buy(&self, fleet: &Fleet, target: &RequestTarget, order: PurchaseOrder) -> Result<()> {
        let at_ms = fleet.log.now_ms();
        let bought = fleet.request(target, &order.request(fleet.generation())).and_then(canary::success);
        let outcome =
            if bought.is_ok() { SoakWriteOutcome::Confirmed { token: None } } else { SoakWriteOutcome::NoResponse };
        self.record(order, SoakWriteAttempt { host: target.host(), replica: None, at_ms, outcome }, false);
        bought
    }

    /// Checks the bounded counters in `reading`, and the set that lists the applied decrements,
    /// against the decrements that the clients sent.
    pub fn check(
        &self,
        generation: u64,
        reading: &Reading,
        is_alive: &dyn Fn(&ReplicaIdentity) -> bool,
    ) -> Vec<Finding> {
        let receipts = reading.get(&receipts_key(generation)).and_then(Value::as_array);
        let receipts: BTreeSet<u64> = receipts.into_iter().flatten().filter_map(Value::as_u64).collect();
        let (history, mut findings) = (self.history(), Vec::new());
        for counter in 0..COUNTERS {
            let (key, supply) = (key(generation, counter), supply(counter));
            let mut found = |kind, message| findings.push(Finding::of_key(kind, &key, message));
            let (mut applied, mut sales) = (0, Vec::new());
            for (PurchaseOrder { receipt, amount, .. }, attempt) in
                history.purchases.iter().filter(|it| it.0.counter == counter)
            {
                let is_there = receipts.contains(receipt);
                match attempt.outcome.visibility(is_alive) {
                    ExpectedVisibility::Applied if !is_there => {
                        found(FindingKind::Lost, format!("receipt {receipt} is missing: {attempt}"))
                    }
                    ExpectedVisibility::NotApplied if is_there => {
                        found(FindingKind::Surplus, format!("receipt {receipt} is unexpectedly present: {attempt}"))
                    }
                    ExpectedVisibility::Applied | ExpectedVisibility::NotApplied | ExpectedVisibility::Either => {}
                }
                applied += if is_there { *amount } else { 0 };
                // Count a confirmed decrement even if it was later lost: its client believes that
                // it succeeded, so the same units must not be sold again.
                if is_there || matches!(attempt.outcome, SoakWriteOutcome::Confirmed { .. }) {
                    sales.push((*amount, attempt));
                }
            }
            let sold: u64 = sales.iter().map(|(amount, _)| amount).sum();
            if sold > supply {
                let sales: Vec<String> = sales.iter().map(|(amount, attempt)| format!("{amount} {attempt}")).collect();
                found(FindingKind::Oversold, format!("{sold} of {supply} are sold: {}", sales.join("; ")));
            }
            let (value, left) = (reading.get(&key).unwrap_or(&Value::Null), supply.saturating_sub(applied));
            if *value != left {
                found(FindingKind::Wrong, format!("the value is {value}, but the receipts leave {left} of {supply}"));
            }
        }
        findings
    }

    fn history(&self) -> MutexGuard<'_, PurchaseHistory> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONFIRMED: SoakWriteOutcome = SoakWriteOutcome::Confirmed { token: None };

    /// Returns the violations detected after `purchases`, which are decrements of a bounded counter
    /// with initial value 3. `receipts` lists the applied decrements, numbered from 1, and `value`
    /// is the counter's final value.
    fn found(purchases: &[(u64, SoakWriteOutcome)], receipts: &[u64], value: u64) -> Vec<FindingKind> {
        let shop = Shop::default();
        for (amount, outcome) in purchases {
            let attempt =
                SoakWriteAttempt { host: SoakHost::Native, replica: None, at_ms: 0, outcome: outcome.clone() };
            shop.record(shop.order(0, *amount), attempt, false);
        }
        let mut reading: Reading = (0..COUNTERS).map(|counter| (key(1, counter), json!(supply(counter)))).collect();
        reading.extend([(key(1, 0), json!(value)), (receipts_key(1), json!(receipts))]);
        shop.check(1, &reading, &|_| true).into_iter().map(|finding| finding.kind).collect()
    }

    #[test]
    fn a_purchase_in_doubt_may_be_applied_or_not() {
        let purchases = [(2, CONFIRMED), (1, SoakWriteOutcome::NoResponse), (1, SoakWriteOutcome::Rejected)];
        assert_eq!(found(&purchases, &[1], 1), []);
        assert_eq!(found(&purchases, &[1, 2], 0), []);
    }

    #[test]
    fn overselling_is_found_even_at_zero() {
        assert_eq!(found(&[(2, CONFIRMED), (2, CONFIRMED)], &[1, 2], 0), [FindingKind::Oversold]);
        assert_eq!(found(&[(3, CONFIRMED), (1, SoakWriteOutcome::NoResponse)], &[1, 2], 0), [FindingKind::Oversold]);
        assert_eq!(found(&[(3, CONFIRMED), (3, CONFIRMED)], &[2], 0), [FindingKind::Lost, FindingKind::Oversold]);
    }

    #[test]
    fn surplus_receipt_and_wrong_value_are_found() {
        assert_eq!(found(&[(1, SoakWriteOutcome::Rejected)], &[1], 2), [FindingKind::Surplus]);
        assert_eq!(found(&[(1, CONFIRMED)], &[1], 3), [FindingKind::Wrong]);
        assert_eq!(found(&[(1, SoakWriteOutcome::NoResponse)], &[], 2), [FindingKind::Wrong]);
    }
}
