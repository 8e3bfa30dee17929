//! Soak test scripts for the sections "Retries" and "Deleting a counter" of
//! docs/reference/guarantees.md.
//!
//! A duplicate may be visible until some replica has received all attempts, so the value of a
//! retried write is checked only at the next checkpoint.

use std::thread;
use std::time::{Duration, Instant};

use dayfly_core::cell::DataType;
use dayfly_core::http::Request;
use dayfly_engine::world::system_now_ms;

use super::Record;
use super::client::{Case, Exchange, FROZEN_TIMEOUT, RETRY_PAUSE, Reply, Stop, with_header};
use super::item::{Class, Item};
use super::model::{State, Ttl};
use crate::chance::Chance;
use crate::simulation::drawn::pick;
use crate::soak::finding::Kind;
use crate::soak::fleet::{Fleet, PATIENCE, Target};

/// How long a write with an idempotency key is retried. This outlasts most broker outages.
const RETRY_FOR: Duration = Duration::from_secs(25);
/// The amounts or values of a script's three writes: before the retried write, the retried write
/// itself, and after it.
const EARLIER: i64 = 1_000;
const RETRIED: i64 = 1;
const LATER: i64 = 100;

/// The operation that a script performs after the retried write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sequel {
    Nothing,
    /// Another write to the item: a new value, a removal from the set, or a further increment.
    Write(i64),
    RemoveField,
    Delete,
    DeleteObserved,
}

pub fn run(fleet: &Fleet, rng: &mut Chance, name: String) -> Record {
    let item = Item::random(rng, name);
    let mut case = Case::new(fleet, rng, item);
    let (Ok(()) | Err(Stop)) = match case.rng.below(6) {
        0 => retry_after_deadline(&mut case),
        1 | 2 if case.item().leaf == DataType::BCounter => retry_after_selling_out(&mut case),
        _ => retry_after_timeout(&mut case),
    };
    case.finish()
}

/// Checks that a retry succeeds although its `expires_at` has passed, and that the item stays
/// absent (rule 2 of "Retries").
fn retry_after_deadline(case: &mut Case<'_>) -> Result<(), Stop> {
    case.depend_on_clocks();
    let request = write_once(case, RETRIED, Ttl::At(system_now_ms() + 2_000))?;
    let deadline = case.state()?.deadline.ok_or(Stop)?;
    case.sleep_past(deadline);
    repeat(case, request, "retries after their expires_at")
}

/// Checks that retrying a decrement succeeds although the first attempt emptied the bounded counter
/// (rule 2 of "Retries").
fn retry_after_selling_out(case: &mut Case<'_>) -> Result<(), Stop> {
    case.write(EARLIER, Ttl::Keep)?;
    let request = write_once(case, -EARLIER, Ttl::Keep)?;
    repeat(case, request, "retries after the counter ran out")
}

/// Sends a write with an idempotency key so that a single replica applies it. Returns the request.
fn write_once(case: &mut Case<'_>, number: i64, ttl: Ttl) -> Result<Request, Stop> {
    let (request, before) = (keyed(case, number, ttl), case.state()?);
    case.fleet.cases.results().attempts += 1;
    case.write_as(request.clone(), number, ttl)?;
    if case.state()? == before {
        // The deadline had passed before the write was accepted.
        return Err(Stop);
    }
    case.record.keyed_write = Some((request.clone(), system_now_ms()));
    Ok(request)
}

/// Retries a confirmed write at a replica that has already seen it, then checks the item's value.
fn repeat(case: &mut Case<'_>, request: Request, situation: &'static str) -> Result<(), Stop> {
    match case.send(request).reply {
        Reply::Confirmed(_) => case.count(situation),
        Reply::InDoubt | Reply::Unavailable => {}
        Reply::Rejected(code) if code == "bad_context" => {}
        Reply::Rejected(code) => {
            return Err(case.fail(Kind::Answer, &format!("the retry of an applied write is rejected with {code}")));
        }
    }
    case.read()
}

fn keyed(case: &Case<'_>, number: i64, ttl: Ttl) -> Request {
    with_header(case.item().write(number, ttl), "idempotency-key", Some(&case.item().name))
}

/// Sends a write to one replica, retries it at others without waiting, and then performs a
/// follow-up operation. The first attempt may be applied at any later time (rules 1 and 3 of
/// "Retries").
fn retry_after_timeout(case: &mut Case<'_>) -> Result<(), Stop> {
    let sequel = random_sequel(case);
    let mut number = RETRIED;
    // Add an earlier write only if no deletion follows. If an attempt races with the deletion, its
    // writer's earlier total may survive.
    if case.item().class() == Class::Counter && matches!(sequel, Sequel::Nothing | Sequel::Write(_)) {
        case.write(EARLIER, Ttl::Keep)?;
        number = if case.item().can_decrement() && case.one_in(2) { -RETRIED } else { RETRIED };
    }
    let ttl = pick(case.rng, &[Ttl::Keep, Ttl::Keep, Ttl::LONG]);
    let request = keyed(case, number, ttl);
    let frozen = case.frozen_target().filter(|_| !case.one_in(3));
    let situation =
        if frozen.is_some() { "retries after a frozen replica" } else { "retries racing the first attempt" };
    let (fleet, first_request) = (case.fleet, case.in_session(request.clone()));
    let first_target = frozen.unwrap_or_else(|| case.target());
    thread::scope(|scope| {
        // The connection stays open, since a replica may drop a request whose client has left.
        let first = scope.spawn(|| Exchange::send(fleet, &first_target, &first_request, FROZEN_TIMEOUT));
        fleet.cases.results().attempts += 1;
        thread::sleep(Duration::from_millis(pick(case.rng, &[0, 0, 2, 20])));
        let mut sequel_ms = u64::MAX;
        let result = retry(case, &request, number, &first_target).and_then(|retries_in_doubt| {
            case.count(situation);
            sequel_ms = system_now_ms();
            follow_up(case, sequel).map(|()| retries_in_doubt)
        });
        let first = first.join().expect("sending does not panic");
        case.record.history.push(format!("first attempt: {}", first.line));
        let is_first_late = first.span.to_ms >= sequel_ms;
        if is_first_late && matches!(first.reply, Reply::Confirmed(_)) {
            case.count("first attempts confirmed after the retry");
        }
        if case.item().class() == Class::Counter && case.record.states.contains(&State::default()) {
            // An attempt that arrives after the deletion may be subtracted instead of removed.
            case.record.allow(State::of(&[0]));
        }
        let may_be_late = is_first_late || matches!(first.reply, Reply::InDoubt) || !matches!(result, Ok(0));
        if may_be_late && matches!(sequel, Sequel::Write(_)) && case.item().class() != Class::Counter {
            // A documented limitation: a late attempt may overwrite the later write. Since the
            // attempt itself counts as overwritten, the item is then absent.
            case.record.allow(State::default());
        }
        result.map(drop)
    })
}

fn random_sequel(case: &mut Case<'_>) -> Sequel {
    let item = case.item();
    let write = match (item.class(), item.leaf) {
        (_, DataType::GSet | DataType::IVar | DataType::MaxRegister | DataType::MinRegister) => Sequel::Nothing,
        (Class::Counter | Class::Register, _) => Sequel::Write(LATER),
        (Class::Set | Class::Flag, _) => Sequel::Write(-LATER),
    };
    let removal = if item.parent == Some(DataType::Map) { Sequel::RemoveField } else { Sequel::Delete };
    pick(
        case.rng,
        &[Sequel::Nothing, write, write, removal, Sequel::Delete, Sequel::DeleteObserved, Sequel::DeleteObserved],
    )
}

/// Retries the write at other replicas until one confirms it. Returns the number of retries with an
/// unknown outcome.
fn retry(case: &mut Case<'_>, request: &Request, number: i64, first_target: &Target) -> Result<u64, Stop> {
    let applied = State::of(&[&case.state()?.writes[..], &[number]].concat());
    case.record.allow(applied.clone());
    let (in_session, until) = (case.in_session(request.clone()), Instant::now() + RETRY_FOR);
    let mut in_doubt = 0;
    while Instant::now() < until {
        let target = case.target();
        if target.url().is_some() && target.url() == first_target.url() {
            continue;
        }
        let exchange = Exchange::send(case.fleet, &target, &in_session, PATIENCE);
        if !matches!(exchange.reply, Reply::Unavailable) {
            case.log(&exchange);
            case.fleet.cases.results().attempts += 1;
        }
        match exchange.reply {
            Reply::Confirmed(_) => {
                case.record.states = vec![applied];
                case.record.keyed_write = Some((request.clone(), exchange.span.to_ms));
                return Ok(in_doubt);
            }
            Reply::InDoubt => {
                case.count("retries in doubt");
                in_doubt += 1;
                thread::sleep(10 * RETRY_PAUSE);
            }
            Reply::Unavailable => thread::sleep(RETRY_PAUSE),
            Reply::Rejected(code) if code == "bad_context" => break,
            Reply::Rejected(code) => return Err(case.fail(Kind::Answer, &format!("a retry is rejected with {code}"))),
        }
    }
    Err(Stop)
}

fn follow_up(case: &mut Case<'_>, sequel: Sequel) -> Result<(), Stop> {
    let (item, applied) = (case.item().clone(), case.state()?);
    let with = |number: i64| State::of(&[&applied.writes[..], &[number]].concat());
    if sequel == Sequel::Nothing {
        return Ok(());
    }
    let observed = observe(case)?;
    match sequel {
        Sequel::Nothing => Ok(()),
        Sequel::Write(number) => {
            let situation = match item.class() {
                Class::Counter => "retried, then incremented",
                Class::Set => "retried, then removed from the set",
                Class::Register | Class::Flag => "retried, then overwritten",
            };
            change(case, item.write(number, Ttl::Keep), with(number), situation)
        }
        Sequel::RemoveField => {
            change(case, item.remove_field(), State::default(), "retried, then removed from the map")
        }
        Sequel::Delete => change(case, item.delete(), State::default(), "retried, then deleted"),
        Sequel::DeleteObserved => {
            let mut rest = State::default();
            if item.class() == Class::Counter && case.one_in(2) {
                change(case, item.write(LATER, Ttl::Keep), with(LATER), "increments between read and deletion")?;
                rest = State::of(&[LATER]);
            }
            let request = with_header(item.delete(), "dayfly-observed", Some(&observed));
            change(case, request, rest, "retried, then deleted as observed")
        }
    }
}

/// Reads the item and continues the session from that read, so that the next write is ordered after
/// the attempt, whichever replica applied it. Returns the read's session token.
fn observe(case: &mut Case<'_>) -> Result<String, Stop> {
    let (response, _, source) = case.fetch(case.item().read()).ok_or(Stop)?;
    let value = case.item().value_in(&response.value().unwrap_or_default());
    case.record.history.push(format!("{source}{value}"));
    // Stop if the item is absent. A counter with an earlier write is present even at a replica that
    // lacks every attempt, but its follow-up is an increment, for which order does not matter.
    let context = response.header("dayfly-context").filter(|_| !value.is_null()).ok_or(Stop)?;
    case.token = Some(context.to_owned());
    Ok(context.to_owned())
}

/// Sends a write without an idempotency key, which should put the item in the state `next`.
fn change(case: &mut Case<'_>, request: Request, next: State, situation: &'static str) -> Result<(), Stop> {
    match case.send(request).reply {
        Reply::Confirmed(_) => {
            case.count(situation);
            case.record.states = vec![next];
            return Ok(());
        }
        Reply::InDoubt => {
            case.record.allow(next);
            // Folding may discard a write that arrives too late, while the value that it replaced
            // stays removed.
            if case.item().class() != Class::Counter {
                case.record.allow(State::default());
            }
        }
        Reply::Unavailable => {}
        // The session token has too many writers, or the `dayfly-observed` token is too old.
        Reply::Rejected(code) if code == "bad_context" => {}
        Reply::Rejected(code) => return Err(case.fail(Kind::Answer, &format!("a write is rejected with {code}"))),
    }
    Err(Stop)
}
