//! An exhaustive model check of the rules in `ttl/README.md`.
//!
//! Histories are one request shorter unless `DAYFLY_MODEL_FULL` is set, which takes minutes.

mod bits;
mod cluster;
mod item;
mod properties;
mod requests;

use stateright::{Checker, HasDiscoveries, Model};

use self::cluster::{Scenario, Workload};
use self::item::{ItemType, PlantedFault};
use self::requests::Operation::{self, Delete, Expire, Write};
use self::requests::Ttl::{IfNone, In, Never};

const ALL_OPERATIONS: &[Operation] = &[
    Write(None),
    Write(Some(In(1))),
    Write(Some(In(3))),
    Write(Some(IfNone(2))),
    Expire(In(1)),
    Expire(In(3)),
    Expire(IfNone(2)),
    Expire(Never),
    Delete,
];

/// Every operation, with a retry.
fn mixed(item_type: ItemType) -> Scenario {
    Scenario {
        item_type,
        workload: Workload::Any(ALL_OPERATIONS),
        requests: 3,
        retries: 1,
        last_tick: 2,
        fault: None,
        property: None,
    }
}

/// Enough requests for a deletion that races with a TTL, and a value that follows it.
fn recreation(item_type: ItemType) -> Scenario {
    let workload = Workload::Any(&[Write(None), Write(Some(In(2))), Expire(In(2)), Delete]);
    Scenario { item_type, workload, requests: 4, retries: 0, last_tick: 0, fault: None, property: None }
}

fn rate_limiter() -> Scenario {
    let workload = Workload::Any(&[Write(Some(IfNone(2))), Delete]);
    Scenario {
        item_type: ItemType::Counter,
        workload,
        requests: 3,
        retries: 1,
        last_tick: 3,
        fault: None,
        property: None,
    }
}

fn redis_counter() -> Scenario {
    let workload = Workload::ExpireAfterFirstIncrement;
    Scenario {
        item_type: ItemType::Counter,
        workload,
        requests: 4,
        retries: 0,
        last_tick: 3,
        fault: None,
        property: None,
    }
}

fn assert_holds(mut scenario: Scenario) {
    scenario.requests -= usize::from(std::env::var_os("DAYFLY_MODEL_FULL").is_none());
    let checked = scenario.checker().finish_when(HasDiscoveries::AnyFailures).spawn_dfs().join();
    println!("{} states", checked.unique_state_count());
    checked.assert_properties();
}

#[test]
fn register_follows_the_rules() {
    assert_holds(mixed(ItemType::Register));
}

#[test]
fn counter_follows_the_rules() {
    assert_holds(mixed(ItemType::Counter));
}

#[test]
fn deletion_ends_the_ttl() {
    assert_holds(recreation(ItemType::Register));
    assert_holds(recreation(ItemType::Counter));
}

#[test]
fn rate_limit_counts_only_its_window() {
    assert_holds(rate_limiter());
}

#[test]
fn counter_that_is_ported_from_redis_resets() {
    assert_holds(redis_counter());
}

#[test]
fn each_planted_fault_breaks_a_property() {
    for (fault, scenario, property) in [
        (PlantedFault::ReusesNames, rate_limiter(), properties::WINDOW_IS_EXACT),
        (PlantedFault::KeepsValuesWithoutDeadline, mixed(ItemType::Counter), properties::VALUE_EXPIRES),
        (PlantedFault::AppliesDeadlinesBeforeWrites, mixed(ItemType::Counter), properties::VALUE_SURVIVES),
        (PlantedFault::RevealsLosers, mixed(ItemType::Register), properties::NOTHING_IS_RESTORED),
        (PlantedFault::KeepsBothAttempts, mixed(ItemType::Counter), properties::RETRY_COUNTS_ONCE),
        (PlantedFault::NeverCaptures, redis_counter(), properties::COUNTER_RESETS),
        (PlantedFault::CapturesWithoutFounders, recreation(ItemType::Counter), properties::DELETION_ENDS_TTL),
    ] {
        let checker = Scenario { fault: Some(fault), ..scenario }.checker();
        let checked = checker.finish_when(HasDiscoveries::AnyOf([property].into())).spawn_dfs().join();
        println!("{fault:?}: {:?}", checked.assert_any_discovery(property).into_actions());
    }
}

/// A register without TTLs, and one retry.
fn retried_login(operations: &'static [Operation]) -> Scenario {
    Scenario { workload: Workload::Any(operations), last_tick: 0, ..mixed(ItemType::Register) }
}

#[test]
fn latest_attempt_can_undo_a_logout() {
    let scenario =
        Scenario { property: Some(properties::retry_respects_logout), ..retried_login(&[Write(None), Delete]) };
    let checked = scenario.checker().spawn_bfs().join();
    println!("{:?}", checked.assert_any_discovery(properties::RETRY_RESPECTS_LOGOUT).into_actions());
    Scenario { fault: Some(PlantedFault::RemovesBothAttempts), ..scenario }
        .checker()
        .spawn_bfs()
        .join()
        .assert_properties();
}

#[test]
fn removing_both_attempts_can_lose_an_acknowledged_value() {
    let scenario = Scenario { property: Some(properties::a_value_remains), ..retried_login(&[Write(None)]) };
    scenario.checker().spawn_bfs().join().assert_properties();
    let checked = Scenario { fault: Some(PlantedFault::RemovesBothAttempts), ..scenario }.checker().spawn_bfs().join();
    println!("{:?}", checked.assert_any_discovery(properties::A_VALUE_REMAINS).into_actions());
}
