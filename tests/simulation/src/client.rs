//! Simulated clients. They send random requests for a few keys, so that writes conflict, and track
//! their sessions to check read-your-writes.

use anyhow::{Context, Result, ensure};
use dayfly_core::cell::DataType;
use dayfly_core::effect::FrameId;
use dayfly_core::http::{Request, Response};
use serde_json::{Value, json};

use super::cluster::{SimCluster, SimEvent};
use super::generate;
use super::node::{SimNodeId, SimNodePhase};
use super::plan::SimPlan;
use super::types::{KeyAction, SimOperation};
use crate::rng::SimRng;

/// Key names: a plain one, one with a slash, and one with other characters that a URL must escape.
const NAMES: [&str; 3] = ["k", "a/b", "ü %"];

/// One client's session token and the acknowledged writes that the token covers.
#[derive(Clone, Debug, Default)]
struct SimSession {
    token: String,
    writes: Vec<usize>,
    /// The write that awaits acknowledgement: its node, the frame that the broker must confirm, the
    /// new session token, and its index in the history.
    pending: Option<(SimNodeId, FrameId, String, Option<usize>)>,
}

/// The sessions and statistics of all simulated clients.
#[derive(Clone, Debug)]
pub struct SimClients {
    rng: SimRng,
    sessions: [SimSession; 3],
    /// Number of reads with `dayfly-after` that were served.
    pub after_served: u64,
    /// Number of reads with `dayfly-after` that were rejected with 503.
    pub after_rejected: u64,
    /// Number of times a read-your-writes request (`dayfly-after`) was served while an entry that
    /// the same client had removed was still live.
    pub after_torn: u64,
}

impl SimClients {
    /// Creates clients with empty sessions.
    pub fn new(seed: u64) -> Self {
        Self {
            rng: SimRng::new(seed, "client"),
            sessions: Default::default(),
            after_served: 0,
            after_rejected: 0,
            after_torn: 0,
        }
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        generate::pick(&mut self.rng, choices)
    }

    fn operation(&mut self, plan: &SimPlan) -> SimOperation {
        let deletes = plan.deletes;
        let counts = plan.counts && self.rng.below(16) > 0;
        let data_type =
            if counts { self.pick(&[DataType::GCounter, DataType::PnCounter]) } else { self.pick(&DataType::ALL) };
        let name = self.pick(&NAMES).to_owned();
        let action = match self.rng.below(40) {
            0 if deletes => KeyAction::Delete,
            1 if data_type == DataType::PnCounter => KeyAction::Count(i64::MAX / 3),
            _ => generate::random_action(&mut self.rng, data_type, deletes, 0),
        };
        SimOperation { name, data_type, action }
    }
}

/// Percent-encodes a key name for use in a URL path.
fn percent_encode(name: &str) -> String {
    let byte = |byte: u8| match byte {
        b'a'..=b'z' => char::from(byte).to_string(),
        _ => format!("%{byte:02X}"),
    };
    name.bytes().map(byte).collect()
}

/// Builds the HTTP request for `operations`, using `/v1/batch` unless there is exactly one.
pub fn write_request(operations: &[SimOperation]) -> Request {
    let (path, body) = match operations {
        [SimOperation { name, data_type, action: KeyAction::Delete }] => {
            let path = format!("/v1/data/{}/{}", data_type.name(), percent_encode(name));
            return Request { method: "DELETE".into(), path, ..Request::default() };
        }
        [SimOperation { name, data_type, action }] => {
            (format!("/v1/data/{}/{}", data_type.name(), percent_encode(name)), Value::Object(action.to_json()))
        }
        several => {
            let item = |operation: &SimOperation| {
                let mut item = operation.action.to_json();
                item.insert("type".into(), operation.data_type.name().into());
                item.insert("key".into(), operation.name.clone().into());
                Value::Object(item)
            };
            ("/v1/batch".to_owned(), several.iter().map(item).collect())
        }
    };
    Request { method: "POST".into(), path, body: body.to_string().into_bytes(), ..Request::default() }
}

/// Builds the GET request that reads a key.
pub fn read_request(name: &str, data_type: DataType) -> Request {
    let path = format!("/v1/data/{}/{}", data_type.name(), percent_encode(name));
    Request { method: "GET".into(), path, ..Request::default() }
}

/// Builds a GET request without a query or body.
pub fn get_request(path: &str) -> Request {
    Request { method: "GET".into(), path: path.into(), ..Request::default() }
}

/// Builds a request with a JSON body.
pub fn json_request(method: &str, path: &str, body: &Value) -> Request {
    Request { method: method.into(), body: body.to_string().into_bytes(), ..get_request(path) }
}

/// Returns the value of the response header `name`.
pub fn header<'r>(response: &'r Response, name: &str) -> Option<&'r str> {
    response.headers.iter().find(|(header, _)| header == name).map(|(_, value)| value.as_str())
}

impl SimCluster<'_> {
    /// Sends one random request to a random awake node.
    pub fn send_random_request(&mut self) -> Result<()> {
        let pause_ms = self.random_delay(self.plan.request_ms);
        self.schedule(pause_ms, SimEvent::Client);
        let awake = self.in_phase(SimNodePhase::Awake);
        if awake.is_empty() {
            return Ok(());
        }
        let id = awake[self.client.rng.below(awake.len() as u64) as usize];
        match self.client.rng.below(20) {
            0..12 => self.random_write(id),
            12..16 => self.random_read(id),
            16 | 17 => self.read_own_writes(id),
            18 => self.list_keys(id),
            _ => self.list_members(id),
        }
    }

    fn random_write(&mut self, id: SimNodeId) -> Result<()> {
        let count = if self.client.rng.below(5) == 0 { 2 + self.client.rng.below(3) } else { 1 };
        let operations: Vec<SimOperation> = (0..count).map(|_| self.client.operation(&self.plan)).collect();
        let mut request = write_request(&operations);
        let at = self.client.rng.below(3) as usize;
        let session = &mut self.client.sessions[at];
        // The client gives up on its previous write if that is still unacknowledged.
        session.pending = None;
        if !session.token.is_empty() {
            request.headers.push(("Dayfly-Context".into(), session.token.clone()));
        }
        self.log(|| format!("{} receives the request {}", self.node(id).name, String::from_utf8_lossy(&request.body)));
        let (response, write) = self.operate(id, &request, &operations)?;
        let session = &mut self.client.sessions[at];
        if response.status == 400 {
            // The session token names too many writers, so the client must start a new session.
            *session = SimSession::default();
        } else if let Some(after) = response.after {
            let token =
                header(&response, "dayfly-context").context("a write response has no session token")?.to_owned();
            session.pending = Some((id, after, token, write));
        }
        Ok(())
    }

    /// Acknowledges the writes that were waiting for the broker to confirm `frame`, and updates
    /// their clients' session tokens.
    pub fn acknowledge_clients(&mut self, id: SimNodeId, frame: FrameId) {
        for session in &mut self.client.sessions {
            match session.pending.take() {
                Some((node, after, token, write)) if (node, after) == (id, frame) => {
                    session.token = token;
                    session.writes.extend(write);
                }
                pending => session.pending = pending,
            }
        }
    }

    fn random_read(&mut self, id: SimNodeId) -> Result<()> {
        let (name, data_type) = (self.client.pick(&NAMES), self.client.pick(&DataType::ALL));
        self.read(id, name, data_type)
    }

    /// Reads a key and, if the oracle is enabled, checks the value against the model.
    pub fn read(&mut self, id: SimNodeId, name: &str, data_type: DataType) -> Result<()> {
        let response = self.query(id, &read_request(name, data_type))?;
        match &self.oracle {
            Some(oracle) => oracle.read(id.0, name, data_type, &response),
            None => Ok(()),
        }
    }

    fn read_own_writes(&mut self, id: SimNodeId) -> Result<()> {
        let (name, data_type) = (self.client.pick(&NAMES), self.client.pick(&DataType::ALL));
        let at = self.client.rng.below(3) as usize;
        let mut request = read_request(name, data_type);
        let token = self.client.sessions[at].token.clone();
        if token.is_empty() {
            return Ok(());
        }
        request.headers.push(("dayfly-after".into(), token));
        let response = self.query(id, &request)?;
        if response.status == 503 {
            self.client.after_rejected += 1;
            // The session's writes have not arrived yet, or were lost with the only replica that
            // had them. Reset the session occasionally so that it cannot stay stuck.
            if self.client.rng.below(10) == 0 {
                self.client.sessions[at] = SimSession::default();
            }
            return Ok(());
        }
        self.client.after_served += 1;
        let Some(oracle) = &self.oracle else { return Ok(()) };
        oracle.read(id.0, name, data_type, &response)?;
        let mut torn = 0;
        for write in &self.client.sessions[at].writes {
            let (write, view) = (&oracle.history.writes[*write], oracle.view(id.0));
            let unseen: Vec<_> = write.own_dots().filter(|dot| !view.has_seen(*dot)).collect();
            let still_live: Vec<_> = write.drops.iter().filter(|dot| view.is_live(**dot)).collect();
            if unseen.is_empty() && !still_live.is_empty() && !self.has_causal_delivery() {
                torn += 1;
                continue;
            }
            ensure!(
                unseen.is_empty() && still_live.is_empty(),
                "node {} served a request with dayfly-after, but has not seen {unseen:?}, and has {still_live:?} live, of {write:?}",
                id.0
            );
        }
        self.client.after_torn += torn;
        Ok(())
    }

    /// Returns whether a replica always learns of a write's removals together with the write's dot.
    /// This holds if the run has no lost or reordered frames, kills, checkpoints or merging of
    /// deltas. Otherwise the dot can arrive first, in a repair response or in a later write that
    /// removed it.
    fn has_causal_delivery(&self) -> bool {
        let plan = &self.plan;
        let is_orderly = plan.loss == 0 && plan.lateness == 0 && plan.failure == 0 && self.broker.counts().dropped == 0;
        is_orderly && !plan.kills && !plan.checkpoints && !plan.combines()
    }

    fn list_keys(&mut self, id: SimNodeId) -> Result<()> {
        let response = self.query(id, &Request { query: "limit=1000".into(), ..get_request("/v1/keys") })?;
        let Some(oracle) = &self.oracle else { return Ok(()) };
        let view = oracle.view(id.0);
        // Skip keys without a value. A deleted counter can leave behind an entry that records the
        // deleted amount, but the key must not be listed.
        let cells = view.cells().filter(|cell| view.read(&cell.name, cell.key_type).is_some());
        let mut keys: Vec<(String, &str)> = cells.map(|cell| (cell.name.to_string(), cell.key_type.name())).collect();
        keys.sort_by_key(|(name, data_type)| (name.clone(), DataType::from_name(data_type)));
        keys.dedup();
        let keys: Vec<Value> =
            keys.into_iter().map(|(name, data_type)| json!({"key": name, "type": data_type})).collect();
        let body: Value = serde_json::from_slice(&response.body).context("the key listing is not JSON")?;
        ensure!(body == json!({ "keys": keys }), "the keys are {body}, not {keys:?}");
        Ok(())
    }

    /// Lists a node's members, and checks that each member's state agrees with the time until which
    /// that member announced it would keep running.
    fn list_members(&mut self, id: SimNodeId) -> Result<()> {
        let response = self.query(id, &get_request("/v1/members"))?;
        let body: Value = serde_json::from_slice(&response.body).context("the member listing is not JSON")?;
        let now = self.node(id).clock(self.now).0;
        let config = &self.plan.config;
        for member in body["members"].as_array().context("members are an array")? {
            let name = member["name"].as_str().context("a member has a name")?;
            let incarnation = member["incarnation"].as_u64().context("a member has an incarnation")?;
            let until = member["awake_until"].as_u64().context("a member has a lease")?;
            let announced = self.announced.get(&(name.to_owned(), incarnation));
            ensure!(
                announced.is_some_and(|times| times.contains(&until)),
                "{member} is shown, but it announced {announced:?}"
            );
            let state = member["state"].as_str().context("a member has a state")?;
            ensure!(now <= until + config.retention_ms + config.skew_ms, "{member} is shown at {now}: resurrected");
            let is_right = match state {
                "awake" => now <= until + config.skew_ms,
                "dormant" => now > until + config.skew_ms,
                "gone" => self.nodes.iter().any(|node| node.name == name && node.is_leaving),
                _ => false,
            };
            ensure!(is_right, "{member} is shown at {now}");
        }
        Ok(())
    }
}
