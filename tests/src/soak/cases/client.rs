//! Sends the requests of one test script and checks the responses. Each request carries a session
//! token that covers all earlier ones, so the script is sequential even though it uses many
//! replicas.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use dayfly_conformance::http::TestResponse;
use dayfly_core::cell::DataType;
use dayfly_core::http::Request;
use dayfly_engine::world::system_now_ms;
use serde_json::{Value, json};

use super::item::CaseItem;
use super::model::{CaseItemState, CaseTtl, ExpiryPhase, MARGIN_MS};
use super::{CaseRecord, view_path};
use crate::rng::SimRng;
use crate::simulation::client::get_request;
use crate::simulation::generate::pick;
use crate::soak::finding::FindingKind;
use crate::soak::fleet::{Fleet, REQUEST_TIMEOUT, RequestTarget};
use crate::soak::timeline::WallClockSpan;
use crate::soak::write::{SoakHost, SoakWriteOutcome};

/// How long a request is retried while replicas report that they are unavailable.
const RETRY_FOR: Duration = Duration::from_secs(10);
pub const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// The timeout of a request to a frozen replica. It outlasts a short freeze.
pub const FROZEN_TIMEOUT: Duration = Duration::from_secs(13);

/// Returned to end a test script early. The key's expected state stays recorded for later
/// verification.
pub struct StopCase;

/// The outcome of a write.
#[derive(Debug)]
pub enum CaseWriteReply {
    Confirmed(TestResponse),
    /// The write may or may not be applied, now or later.
    InDoubt,
    /// The write was not applied, but a retry may succeed.
    Unavailable,
    /// The write was rejected with this error code.
    Rejected(String),
}

/// The result and timing of one attempt to send a write.
#[derive(Debug)]
pub struct Exchange {
    pub reply: CaseWriteReply,
    pub span: WallClockSpan,
    /// A description of the attempt, printed if the test script fails.
    pub line: String,
}

impl Exchange {
    pub fn send(fleet: &Fleet, target: &RequestTarget, request: &Request, timeout: Duration) -> Self {
        let (sent_ms, run_ms) = (system_now_ms(), fleet.log.now_ms());
        let response = fleet.request_with_timeout(timeout, target, request);
        let span = WallClockSpan::since(sent_ms);
        let line = format!(
            "{:.3} s ({sent_ms} +{} ms) {} {} at {}",
            run_ms as f64 / 1e3,
            span.to_ms.saturating_sub(sent_ms),
            request.method,
            String::from_utf8_lossy(&request.body),
            describe(target, &response),
        );
        let reply = match (SoakWriteOutcome::of(target, &response), response) {
            (Some(SoakWriteOutcome::Unconfirmed(_) | SoakWriteOutcome::NoResponse), _) => CaseWriteReply::InDoubt,
            (Some(SoakWriteOutcome::Confirmed { .. }), Ok(response)) => CaseWriteReply::Confirmed(response),
            (_, Ok(response)) if response.status != 503 => {
                CaseWriteReply::Rejected(response.code().unwrap_or_default())
            }
            _ => CaseWriteReply::Unavailable,
        };
        Self { reply, span, line }
    }
}

fn describe(target: &RequestTarget, response: &Result<TestResponse>) -> String {
    let Ok(response) = response else { return format!("{:?}: no response", target.identity()) };
    let replica = response.header("dayfly-replica").unwrap_or_default();
    format!("{} {replica}: {} {}", target.host().name(), response.status, response.code().unwrap_or_default())
}

pub fn with_header(mut request: Request, name: &str, value: Option<&str>) -> Request {
    request.headers.extend(value.map(|value| (name.to_owned(), value.to_owned())));
    request
}

/// The state of a running case script.
pub struct SoakCase<'a> {
    pub fleet: &'a Fleet,
    pub rng: &'a mut SimRng,
    pub record: CaseRecord,
    /// The session token that covers all of the case's confirmed writes.
    pub token: Option<String>,
}

impl<'a> SoakCase<'a> {
    pub fn new(fleet: &'a Fleet, rng: &'a mut SimRng, item: CaseItem) -> Self {
        Self { fleet, rng, record: CaseRecord::new(item), token: None }
    }

    pub fn item(&self) -> &CaseItem {
        &self.record.item
    }

    /// Returns the item's expected state, or stops the script if that is no longer known exactly.
    pub fn state(&self) -> Result<CaseItemState, StopCase> {
        match &self.record.states[..] {
            [state] => Ok(state.clone()),
            _ => Err(StopCase),
        }
    }

    pub fn count(&self, situation: &'static str) {
        self.fleet.cases.count(situation);
    }

    pub fn one_in(&mut self, times: u64) -> bool {
        self.rng.below(times) == 0
    }

    /// Records that, from now on, a replica with a wrong clock could change this script's result.
    pub fn depend_on_clocks(&mut self) {
        self.record.clock_span = Some(WallClockSpan { from_ms: system_now_ms(), to_ms: u64::MAX });
    }

    /// Picks a random replica that is not frozen.
    pub fn target(&mut self) -> RequestTarget {
        let functions = [SoakHost::Lambda, SoakHost::Layer];
        let hosts = [[SoakHost::Native; 5].as_slice(), &[SoakHost::Spin; 4], &[SoakHost::Embedded; 2], &functions];
        let host = pick(self.rng, &hosts.concat());
        self.fleet.pick(host, self.rng).unwrap_or(RequestTarget::Function(SoakHost::Lambda))
    }

    pub fn frozen_target(&mut self) -> Option<RequestTarget> {
        let mut targets = self.fleet.frozen_targets();
        self.rng.shuffle(&mut targets);
        targets.pop()
    }

    /// Adds the session token to a write.
    pub fn in_session(&self, request: Request) -> Request {
        let request = with_header(request, "dayfly-after", self.token.as_deref());
        with_header(request, "dayfly-context", self.token.as_deref())
    }

    /// Adds a write attempt to the history, and adopts its session token if it was confirmed.
    pub fn log(&mut self, exchange: &Exchange) {
        self.record.history.push(exchange.line.clone());
        if let CaseWriteReply::Confirmed(response) = &exchange.reply
            && let Some(token) = response.header("dayfly-context")
        {
            self.token = Some(token.to_owned());
        }
    }

    /// Sends a write, retrying at random replicas until one is available or `RETRY_FOR` has passed.
    pub fn send(&mut self, request: Request) -> Exchange {
        let (request, until) = (self.in_session(request), Instant::now() + RETRY_FOR);
        loop {
            let exchange = Exchange::send(self.fleet, &self.target(), &request, REQUEST_TIMEOUT);
            if !matches!(exchange.reply, CaseWriteReply::Unavailable) || Instant::now() >= until {
                self.log(&exchange);
                return exchange;
            }
            thread::sleep(RETRY_PAUSE);
        }
    }

    /// Writes to the item, and checks the response against the model.
    pub fn write(&mut self, number: i64, ttl: CaseTtl) -> Result<(), StopCase> {
        let request = self.item().write(number, ttl);
        self.write_as(request, number, ttl)
    }

    /// Like [`Self::write`], but sends a prepared request, which may have additional headers.
    pub fn write_as(&mut self, request: Request, number: i64, ttl: CaseTtl) -> Result<(), StopCase> {
        let before = self.state()?;
        let Exchange { reply, span, .. } = self.send(request);
        let phase = before.phase(span);
        let is_sale = self.item().leaf == DataType::BCounter && number < 0;
        let is_sold_out = is_sale && (phase == ExpiryPhase::Expired || before.writes.is_empty());
        let is_ttl_over = matches!(ttl, CaseTtl::At(deadline_ms) if span.to_ms + MARGIN_MS >= deadline_ms);
        let response = match reply {
            CaseWriteReply::Confirmed(_) if is_sold_out => {
                return Err(self.fail(FindingKind::Oversold, "a decrement succeeded after the deadline"));
            }
            CaseWriteReply::Confirmed(response) => response,
            CaseWriteReply::InDoubt => return Err(self.give_up("cases ended by a write in doubt")),
            CaseWriteReply::Unavailable => return Err(StopCase),
            CaseWriteReply::Rejected(code) => {
                return match code.as_str() {
                    "insufficient" if is_sold_out => {
                        self.count("sales rejected after the deadline");
                        Ok(())
                    }
                    "insufficient" if is_sale && phase == ExpiryPhase::Unknown => Ok(()),
                    // This decrement needs the counter's entire value. A replica that died during
                    // an earlier attempt may still have part of that value reserved, so the
                    // rejection is valid.
                    "insufficient" if is_sale && before.writes.iter().sum::<i64>() == -number => Err(StopCase),
                    "bad_value" if is_ttl_over => Ok(()),
                    "bad_context" => Err(StopCase),
                    _ => Err(self.fail(FindingKind::Response, &format!("a write is rejected with {code}"))),
                };
            }
        };
        let Some(after) = before.after(number, ttl, span) else {
            return Err(self.give_up("cases ended by a write at the deadline"));
        };
        match (phase, before.deadline) {
            (ExpiryPhase::Expired, _) => self.count("writes that started a new generation"),
            (_, Some(_)) if ttl == CaseTtl::Keep => self.count("writes that kept the deadline"),
            (_, Some(old)) if after.deadline.is_none_or(|new| new.from_ms > old.to_ms) => {
                self.count("TTL extensions");
                self.record.extensions.push(WallClockSpan { from_ms: span.from_ms, to_ms: old.to_ms });
            }
            _ => {}
        }
        self.record.states = vec![after];
        let value = self.item().value_in(&response.value().unwrap_or_default());
        self.expect(&value, span, "the response to the last write")
    }

    /// Sends a read with the session token, retrying until a fully bootstrapped replica responds.
    pub fn fetch(&mut self, request: Request) -> Option<(TestResponse, WallClockSpan, String)> {
        let request = with_header(request, "dayfly-after", self.token.as_deref());
        let until = Instant::now() + RETRY_FOR;
        while Instant::now() < until {
            let (target, sent_ms) = (self.target(), system_now_ms());
            let response = self.fleet.request(&target, &request);
            let span = WallClockSpan::since(sent_ms);
            let source = format!("GET {} ({sent_ms}) at {}", request.path, describe(&target, &response));
            if let Ok(response) = response
                && response.header("dayfly-complete") != Some("false")
                && (response.status == 200 || response.code().is_ok_and(|code| code == "no_such_key"))
            {
                return Some((response, span, source));
            }
            thread::sleep(RETRY_PAUSE);
        }
        None
    }

    /// Reads the item directly, in a listing or through a view, and checks it against the model.
    pub fn read(&mut self) -> Result<(), StopCase> {
        let (item, state) = (self.item().clone(), self.state()?);
        let listing = Request { query: format!("prefix={}", item.name), ..get_request("/v1/data") };
        let (request, rows, when_expired) = match self.rng.below(4) {
            0 => (listing, Some("values"), "listings after the deadline"),
            1 => (get_request(&view_path(self.fleet.generation())), Some("value"), "view reads after the deadline"),
            _ => (item.read(), None, "key reads after the deadline"),
        };
        let (response, span, source) = self.fetch(request).ok_or(StopCase)?;
        let body = response.json().unwrap_or_default();
        let value = rows.map_or_else(|| item.value_in(&body["value"]), |rows| item.value_in_rows(&body[rows]));
        self.count(match state.phase(span) {
            ExpiryPhase::Live => "reads of a live item",
            ExpiryPhase::Expired => when_expired,
            ExpiryPhase::Unknown => "reads at the deadline",
        });
        self.expect(&value, span, &source)?;
        let has_deadline_field = rows.is_none() && item.is_whole_key() && !value.is_null();
        if has_deadline_field && !state.allows_expires_at(body["expires_at"].as_u64(), span) {
            return Err(
                self.fail(FindingKind::Wrong, &format!("{source} has {body}, with a deadline of {:?}", state.deadline))
            );
        }
        Ok(())
    }

    fn expect(&mut self, value: &Value, span: WallClockSpan, source: &str) -> Result<(), StopCase> {
        match self.record.mismatch(value, span) {
            Some((kind, message)) => Err(self.fail(kind, &format!("{message}, in {source}"))),
            None => Ok(()),
        }
    }

    /// Sleeps until just after `deadline`, so that an immediate read detects an item that expires
    /// late.
    pub fn sleep_past(&mut self, deadline: WallClockSpan) {
        let until_ms = deadline.to_ms + 1 + self.rng.below(600);
        thread::sleep(Duration::from_millis(until_ms.saturating_sub(system_now_ms())));
    }

    /// Defines a trigger that fires when the item, a counter, reaches `bound`. The trigger is
    /// expected to write `writes` times.
    pub fn define_trigger(&mut self, bound: i64, writes: u64) {
        let (item, name) = (self.item(), self.item().trigger_counter().name);
        let definition = json!({
            "when": {"type": item.leaf.name(), "key": item.name, "until": bound},
            "write": [{"type": "gcounter", "key": name, "increment": 1}],
        });
        let path = format!("/v1/triggers/{name}");
        let request = Request { method: "PUT".into(), body: definition.to_string().into(), ..get_request(&path) };
        // The trigger's write stores an idempotency key. Count it, so that the leak check allows
        // for the store entries of that key.
        self.fleet.cases.results().attempts += 1;
        if matches!(self.send(request).reply, CaseWriteReply::Confirmed(_)) {
            self.record.trigger_writes = Some(writes);
        }
    }

    /// Ends the script, because the documented guarantees no longer determine which value to
    /// expect.
    pub fn give_up(&mut self, situation: &'static str) -> StopCase {
        self.count(situation);
        self.record.states.clear();
        StopCase
    }

    /// Reports a failed check and ends the case.
    pub fn fail(&mut self, kind: FindingKind, message: &str) -> StopCase {
        self.record.report(self.fleet, kind, message);
        self.record.states.clear();
        StopCase
    }

    pub fn finish(mut self) -> CaseRecord {
        /// How long after an item's expiry time a wrong clock can still affect the result. Replicas
        /// free an expired item within 20 s, but a replica whose clock is 30 s behind treats it as
        /// live for 30 s.
        const AFTERMATH_MS: u64 = 30_000;
        let now_ms = system_now_ms();
        let deadlines = self.record.states.iter().filter_map(|state| state.deadline);
        // A script that stopped early may have left expiry times in the near future, and a wrong
        // clock matters until they have passed. Find those less than a minute away.
        let short = deadlines.chain(self.record.extensions.iter().copied()).filter(|it| it.to_ms < now_ms + 60_000);
        let last_ms = short.map(|deadline| deadline.to_ms).fold(now_ms, u64::max);
        if let Some(span) = &mut self.record.clock_span {
            span.to_ms = last_ms + AFTERMATH_MS;
        }
        self.record
    }
}
