//! The bounded counter workload: clients buy from counters until they are sold out. A purchase is a
//! batch of a decrement and a receipt, so the receipts show which purchases were applied.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use dayfly_core::cell::DataType;
use dayfly_core::http::Request;
use serde_json::{Value, json};

use super::checkpoint::ask;
use super::finding::{Finding, Key, Kind, Reading};
use super::fleet::{Fleet, Place, Target};
use super::report::Counts;
use super::stock;
use super::write::{Due, Host, Made, Outcome};
use crate::chance::Chance;
use crate::simulation::client::read_request;

/// The number of bounded counters, which is more than one round sells out.
const COUNTERS: u64 = 24;
/// The time allowed for a dead replica's counter lease to expire, even if its clock was ahead.
const PATIENCE: Duration = Duration::from_secs(120);
const POLL: Duration = Duration::from_millis(500);

/// Returns a counter's initial value. The first counters are small, so that a short run sells some
/// out.
fn supply(counter: u64) -> u64 {
    3 * (counter + 1)
}

/// Returns the name prefix of a generation's bounded counters.
pub fn prefix(generation: u64) -> String {
    format!("g{generation}.shop.")
}

fn key(generation: u64, counter: u64) -> Key {
    (format!("{}{counter}", prefix(generation)), DataType::BCounter)
}

fn receipts_key(generation: u64) -> Key {
    (format!("g{generation}.receipts"), DataType::GSet)
}

/// Returns the keys of a generation's bounded counters and of its set of receipts.
pub fn keys(generation: u64) -> impl Iterator<Item = Key> {
    (0..COUNTERS).map(move |counter| key(generation, counter)).chain([receipts_key(generation)])
}

/// A purchase that has not been sent yet.
#[derive(Clone, Copy, Debug)]
pub struct Order {
    receipt: u64,
    counter: u64,
    amount: u64,
}

impl Order {
    /// Builds the batch request for the purchase.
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

/// The purchases of all clients since the last checkpoint.
#[derive(Debug, Default)]
pub struct Shop(Mutex<Books>);

#[derive(Debug, Default)]
struct Books {
    /// The index of the first counter that is not known to be sold out.
    on_sale: u64,
    receipts: u64,
    purchases: Vec<(Order, Made)>,
}

impl Shop {
    /// Stocks the counters of a generation through the replica at `url`.
    ///
    /// # Errors
    /// Fails if the replica rejects the write.
    pub fn open(&self, url: &str, generation: u64) -> Result<()> {
        *self.books() = Books::default();
        let fill =
            |counter| json!({"type": "bcounter", "key": key(generation, counter).0, "increment": supply(counter)});
        stock::write(url, &(0..COUNTERS).map(fill).collect())
    }

    /// Picks a counter to buy from. Sometimes picks one that is sold out, which a lagging replica
    /// may not know yet.
    pub fn draw(&self, chance: &mut Chance) -> u64 {
        let back = if chance.below(4) == 0 { 1 + chance.below(3) } else { 0 };
        self.books().on_sale.saturating_sub(back)
    }

    /// Creates an order with a unique receipt number.
    pub fn order(&self, counter: u64, amount: u64) -> Order {
        let mut books = self.books();
        books.receipts += 1;
        Order { receipt: books.receipts, counter, amount }
    }

    /// Records a purchase's outcome, and whether it was rejected as `insufficient`.
    pub fn ended(&self, order: Order, made: Made, was_insufficient: bool) {
        let mut books = self.books();
        if was_insufficient && order.amount == 1 && order.counter == books.on_sale {
            books.on_sale = (books.on_sale + 1).min(COUNTERS - 1);
        }
        books.purchases.push((order, made));
    }

    /// Buys the remaining unlocked stock of every counter that was on sale, rotating through the
    /// hosts. The replicas must have converged.
    ///
    /// # Errors
    /// Fails if a replica does not respond.
    pub fn sell_off(&self, fleet: &Fleet, chance: &mut Chance, counts: &mut Counts) -> Result<()> {
        let (on_sale, until) = (self.books().on_sale, Instant::now() + PATIENCE);
        let mut hosts = Host::ALL;
        chance.shuffle(&mut hosts);
        for (counter, host) in (0..=on_sale).zip(hosts.into_iter().cycle()) {
            let target =
                fleet.pick(host, chance).with_context(|| format!("no {} replica is available", host.name()))?;
            let (name, data_type) = key(fleet.generation(), counter);
            let mut ended = "counters sold out under load";
            loop {
                let told = ask(fleet, &target, &read_request(&name, data_type))?.json()?;
                let locked = told["locked"].as_u64().unwrap_or(0);
                let free = told["value"].as_u64().with_context(|| format!("{name}: {told}"))?.saturating_sub(locked);
                if free == 0 {
                    counts.add(ended, 1);
                    counts.add("rights left locked", locked);
                    break;
                }
                ended = "counters sold out at a checkpoint";
                let Err(refusal) = self.buy(fleet, &target, self.order(counter, free)) else { continue };
                if Instant::now() >= until {
                    fleet.diary.found(
                        Kind::Unsold,
                        &name,
                        format!("{target:?} reads {told}, but a purchase fails with {refusal:#}"),
                    );
                    break;
                }
                thread::sleep(POLL);
            }
        }
        Ok(())
    }

    fn buy(&self, fleet: &Fleet, target: &Target, order: Order) -> Result<()> {
        let at_ms = fleet.diary.now_ms();
        let bought = fleet.ask(target, &order.request(fleet.generation())).and_then(stock::success);
        let outcome = if bought.is_ok() { Outcome::Confirmed { token: None } } else { Outcome::Unanswered };
        self.ended(order, Made { host: target.host(), replica: None, at_ms, outcome }, false);
        bought
    }

    /// Checks the counters and receipts in `reading` against the recorded purchases.
    pub fn check(&self, generation: u64, reading: &Reading, lives: &dyn Fn(&Place) -> bool) -> Vec<Finding> {
        let receipts = reading.get(&receipts_key(generation)).and_then(Value::as_array);
        let receipts: BTreeSet<u64> = receipts.into_iter().flatten().filter_map(Value::as_u64).collect();
        let (books, mut findings) = (self.books(), Vec::new());
        for counter in 0..COUNTERS {
            let (key, supply) = (key(generation, counter), supply(counter));
            let mut found = |kind, told| findings.push(Finding::of_key(kind, &key, told));
            let (mut applied, mut sales) = (0, Vec::new());
            for (Order { receipt, amount, .. }, made) in books.purchases.iter().filter(|it| it.0.counter == counter) {
                let is_there = receipts.contains(receipt);
                match made.outcome.due(lives) {
                    Due::Applied if !is_there => found(Kind::Lost, format!("receipt {receipt} is missing: {made}")),
                    Due::NotApplied if is_there => {
                        found(Kind::Surplus, format!("receipt {receipt} is unexpectedly present: {made}"))
                    }
                    Due::Applied | Due::NotApplied | Due::Either => {}
                }
                applied += if is_there { *amount } else { 0 };
                // A confirmed purchase counts as sold, even if its decrement was lost.
                if is_there || matches!(made.outcome, Outcome::Confirmed { .. }) {
                    sales.push((*amount, made));
                }
            }
            let sold: u64 = sales.iter().map(|(amount, _)| amount).sum();
            if sold > supply {
                let sales: Vec<String> = sales.iter().map(|(amount, made)| format!("{amount} {made}")).collect();
                found(Kind::Oversold, format!("{sold} of {supply} are sold: {}", sales.join("; ")));
            }
            let (value, left) = (reading.get(&key).unwrap_or(&Value::Null), supply.saturating_sub(applied));
            if *value != left {
                found(Kind::Wrong, format!("the value is {value}, but the receipts leave {left} of {supply}"));
            }
        }
        findings
    }

    fn books(&self) -> MutexGuard<'_, Books> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONFIRMED: Outcome = Outcome::Confirmed { token: None };

    /// Returns the findings after these purchases from the first counter, which holds 3. Receipts
    /// are numbered from 1.
    fn found(purchases: &[(u64, Outcome)], receipts: &[u64], value: u64) -> Vec<Kind> {
        let shop = Shop::default();
        for (amount, outcome) in purchases {
            let made = Made { host: Host::Native, replica: None, at_ms: 0, outcome: outcome.clone() };
            shop.ended(shop.order(0, *amount), made, false);
        }
        let mut reading: Reading = (0..COUNTERS).map(|counter| (key(1, counter), json!(supply(counter)))).collect();
        reading.extend([(key(1, 0), json!(value)), (receipts_key(1), json!(receipts))]);
        shop.check(1, &reading, &|_| true).into_iter().map(|finding| finding.kind).collect()
    }

    #[test]
    fn a_purchase_in_doubt_may_be_applied_or_not() {
        let purchases = [(2, CONFIRMED), (1, Outcome::Unanswered), (1, Outcome::Refused)];
        assert_eq!(found(&purchases, &[1], 1), []);
        assert_eq!(found(&purchases, &[1, 2], 0), []);
    }

    #[test]
    fn overselling_is_found_though_the_counter_reads_zero() {
        assert_eq!(found(&[(2, CONFIRMED), (2, CONFIRMED)], &[1, 2], 0), [Kind::Oversold]);
        assert_eq!(found(&[(3, CONFIRMED), (1, Outcome::Unanswered)], &[1, 2], 0), [Kind::Oversold]);
        assert_eq!(found(&[(3, CONFIRMED), (3, CONFIRMED)], &[2], 0), [Kind::Lost, Kind::Oversold]);
    }

    #[test]
    fn a_refused_purchase_that_is_applied_and_a_value_against_the_receipts_are_found() {
        assert_eq!(found(&[(1, Outcome::Refused)], &[1], 2), [Kind::Surplus]);
        assert_eq!(found(&[(1, CONFIRMED)], &[1], 3), [Kind::Wrong]);
        assert_eq!(found(&[(1, Outcome::Unanswered)], &[], 2), [Kind::Wrong]);
    }
}
