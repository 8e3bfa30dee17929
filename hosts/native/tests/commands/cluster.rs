//! A mock cluster for the client command tests. It is an in-process HTTP server that implements
//! part of `docs/reference/http-api.md`, keeps values in memory, and injects scripted faults.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::Router;
use axum::body::{Body, to_bytes};
use axum::extract::{Request, State};
use axum::http::HeaderMap;
use axum::response::Response;
use serde_json::{Value, json};

/// A fault that the mock cluster injects into one request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MockFault {
    /// Handles the request normally.
    None,
    /// Returns 503 `busy` without applying the request.
    Busy,
    /// Returns 503 `no_rights` without applying the request, as when a replica lacks the quota to
    /// decrement a bounded counter.
    NoRights,
    /// Returns 409 `insufficient` without applying the request.
    Insufficient,
    /// Returns 503 `not_yet` without applying the request, as when a replica has not received the
    /// client's earlier writes.
    NotYet,
    /// Returns a retryable 503 `no_replica`, as when no replica is awake.
    NoReplicaAwake,
    /// Returns 503 `no_replica`, as if the replica died before applying the request.
    LostBefore,
    /// Returns 503 `no_replica` as if the replica died, then applies the request after this many
    /// milliseconds.
    LostLate(u64),
    /// Applies the request, then returns 503 `no_replica` as if the replica died.
    Lost,
    /// Applies the request, then returns 503 `unconfirmed`.
    Unconfirmed,
    /// Closes the connection without applying the request.
    BreakBefore,
    /// Applies the request, then closes the connection without responding.
    BreakAfter,
    /// Returns 400 `bad_context`, as when a client's read-your-writes token lists too many writer
    /// ids.
    TokenFull,
    /// Returns 507 `store_full` without applying the request.
    StoreFull,
    /// Does not apply the request, and delays the response for longer than any test waits.
    Hang,
}

/// An HTTP request that the mock cluster received.
#[derive(Clone, Debug)]
pub struct MockRequest {
    pub line: String,
    pub headers: HeaderMap,
    pub body: String,
}

impl MockRequest {
    pub fn header(&self, name: &str) -> Option<&str> {
        self.headers.get(name).and_then(|value| value.to_str().ok())
    }
}

/// The mock cluster's data, request log and scripted faults.
#[derive(Debug, Default)]
pub struct MockClusterState {
    pub data: BTreeMap<(String, String), Value>,
    pub requests: Vec<MockRequest>,
    /// Faults for the next `POST` requests, one per request. Requests succeed once the queue is
    /// empty.
    pub faults: VecDeque<MockFault>,
    /// Faults for the next batches that `dayfly load` sends only for validation, one per request.
    pub check_faults: VecDeque<MockFault>,
    /// Faults for the next reads of a key, one per request.
    pub read_faults: VecDeque<MockFault>,
    /// Faults for the next `GET /v1/status` requests that have a `dayfly-after` header, one per
    /// request.
    pub status_faults: VecDeque<MockFault>,
    /// Maximum number of operations per batch. `None` means 10,000.
    pub max_operations: Option<usize>,
    /// Delay before each `POST` is handled, except for validation-only batches.
    pub delay: Duration,
    /// The number of a batch, counted from 1, that is not handled until this is cleared.
    pub held_batch: Option<usize>,
    /// If set, responses carry `dayfly-complete: false`, as from a bootstrapping replica.
    pub incomplete: bool,
    writes: u64,
}

/// A handle to a running mock cluster. The server runs until the test process exits.
#[derive(Clone, Debug)]
pub struct MockCluster {
    address: SocketAddr,
    state: Arc<Mutex<MockClusterState>>,
}

type MockError = (u16, &'static str, String);

impl MockCluster {
    /// Starts a mock cluster on a free loopback port.
    pub fn start() -> Self {
        let state = Arc::new(Mutex::new(MockClusterState::default()));
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("loopback has a free port");
        listener.set_nonblocking(true).expect("a socket can be non-blocking");
        let address = listener.local_addr().expect("a bound socket has an address");
        let cluster = Self { address, state };
        let router = Router::new().fallback(handle_request).with_state(cluster.clone());
        std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
            runtime.block_on(async {
                let listener = tokio::net::TcpListener::from_std(listener).expect("the socket is non-blocking");
                axum::serve(listener, router).await.expect("serving never ends");
            });
        });
        cluster
    }

    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    pub fn state(&self) -> MutexGuard<'_, MockClusterState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn value(&self, type_name: &str, key: &str) -> Option<Value> {
        self.state().data.get(&(type_name.to_owned(), key.to_owned())).cloned()
    }

    /// Queues `faults` for the next reads of a key.
    pub fn fail_reads(&self, faults: impl IntoIterator<Item = MockFault>) {
        self.state().read_faults.extend(faults);
    }

    /// Returns the key read requests received so far.
    pub fn reads(&self) -> Vec<MockRequest> {
        self.state().requests.iter().filter(|request| request.line.starts_with("GET /v1/data/")).cloned().collect()
    }

    /// Queues `faults` for the next write requests.
    pub fn fail(&self, faults: impl IntoIterator<Item = MockFault>) {
        self.state().faults.extend(faults);
    }

    /// Returns the batch requests received so far, except validation-only batches.
    pub fn batches(&self) -> Vec<MockRequest> {
        let is_real_batch = |request: &&MockRequest| request.line == "POST /v1/batch" && !is_check(&request.body);
        self.state().requests.iter().filter(is_real_batch).cloned().collect()
    }

    /// Returns whether the batch that [`MockClusterState::held_batch`] names has arrived.
    pub fn is_holding_a_batch(&self) -> bool {
        let held_batch = self.state().held_batch;
        held_batch.is_some_and(|number| self.batches().len() >= number)
    }
}

/// Returns whether `body` is a validation-only batch. The loader ends these with an invalid `null`
/// operation, so that nothing is applied.
fn is_check(body: &str) -> bool {
    body.ends_with(",null]")
}

async fn handle_request(State(cluster): State<MockCluster>, request: Request) -> Response {
    let (parts, body) = request.into_parts();
    let body = to_bytes(body, 2 << 20).await.expect("no test sends more");
    let body = String::from_utf8(body.to_vec()).expect("the client sends UTF-8");
    let path = parts.uri.path().strip_prefix("/replicas/r1").unwrap_or(parts.uri.path()).to_owned();
    let line = format!("{} {}", parts.method, parts.uri);
    let (fault, delay) = {
        let mut state = cluster.state();
        state.requests.push(MockRequest { line, headers: parts.headers.clone(), body: body.clone() });
        let fault = match parts.method.as_str() {
            "POST" if is_check(&body) => state.check_faults.pop_front(),
            "POST" => state.faults.pop_front(),
            _ if path.starts_with("/v1/data/") => state.read_faults.pop_front(),
            _ if path == "/v1/status" && parts.headers.contains_key("dayfly-after") => state.status_faults.pop_front(),
            _ => None,
        };
        (fault.unwrap_or(MockFault::None), state.delay)
    };
    if parts.method == "POST" && !is_check(&body) {
        tokio::time::sleep(delay).await;
        while cluster.is_holding_a_batch() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
    let reject = |status, code, message: &str| Err((status, code, message.to_owned()));
    const LOST: &str = "the replica ended while it answered: a write may or may not have been applied";
    let mut state = cluster.state();
    let result = match fault {
        MockFault::Busy => reject(503, "busy", "the broker does not keep up"),
        MockFault::NoRights => reject(503, "no_rights", "others hold the last rights"),
        MockFault::Insufficient => reject(409, "insufficient", "it has 0"),
        MockFault::NotYet => reject(503, "not_yet", "this replica has not seen that much"),
        MockFault::NoReplicaAwake => reject(503, "no_replica", "nobody is awake"),
        MockFault::LostBefore => reject(503, "no_replica", LOST),
        MockFault::LostLate(after) => {
            let (cluster, method) = (cluster.clone(), parts.method.to_string());
            tokio::spawn(async move {
                tokio::time::sleep(Duration::from_millis(after)).await;
                cluster.state().handle_request(&method, &path, "", &body).expect("the late write is good");
            });
            reject(503, "no_replica", LOST)
        }
        MockFault::TokenFull => reject(400, "bad_context", "more than 16 writers"),
        MockFault::StoreFull => reject(507, "store_full", "operation 0: the store is full"),
        // Unwinding out of the handler closes the connection. Unlike `panic!`, `resume_unwind`
        // prints nothing.
        MockFault::BreakBefore => std::panic::resume_unwind(Box::new(())),
        MockFault::Hang => {
            drop(state);
            tokio::time::sleep(Duration::from_secs(600)).await;
            return Response::new(Body::empty());
        }
        MockFault::None | MockFault::Lost | MockFault::Unconfirmed | MockFault::BreakAfter => {
            let query = parts.uri.query().unwrap_or_default();
            let result = state.handle_request(parts.method.as_str(), &path, query, &body);
            match fault {
                MockFault::Lost => reject(503, "no_replica", LOST),
                MockFault::Unconfirmed => reject(503, "unconfirmed", "the broker did not confirm in time"),
                MockFault::BreakAfter => std::panic::resume_unwind(Box::new(())),
                _ => result,
            }
        }
    };
    let mut response = Response::builder().header("dayfly-replica", "r1");
    if state.incomplete {
        response = response.header("dayfly-complete", "false");
    }
    let body = match result {
        Ok(body) => {
            if parts.method != "GET" {
                state.writes += 1;
                let joined = parts.headers.get("dayfly-context").and_then(|value| value.to_str().ok());
                let token =
                    format!("{}w{}", joined.map_or_else(String::new, |token| format!("{token}.")), state.writes);
                response = response.header("dayfly-context", token);
            }
            response = response.status(if body.is_null() { 204 } else { 200 });
            if body.is_null() { String::new() } else { body.to_string() }
        }
        Err((status, code, message)) => {
            response = response.status(status);
            // Like the real hosts, omit `retry-after` if the write may have been applied.
            let in_doubt = [MockFault::Lost, MockFault::LostBefore, MockFault::Unconfirmed].contains(&fault);
            if status == 503 && !in_doubt && !matches!(fault, MockFault::LostLate(_)) {
                response = response.header("retry-after", "1");
            }
            json!({"error": {"code": code, "message": message}}).to_string()
        }
    };
    response.body(Body::from(body)).expect("the parts above are well formed")
}

impl MockClusterState {
    /// Handles a request and returns the response body. `Value::Null` stands for 204 No Content.
    fn handle_request(&mut self, method: &str, path: &str, query: &str, body: &str) -> Result<Value, MockError> {
        let parameter = |name: &str| {
            query
                .split('&')
                .filter_map(|pair| pair.split_once('='))
                .find(|(key, _)| *key == name)
                .map(|(_, v)| percent_decode(v))
        };
        let key_in_query = query.split('&').find_map(|pair| pair.strip_prefix("key="));
        match (method, path.split('/').skip(1).chain(key_in_query).collect::<Vec<_>>().as_slice()) {
            ("GET", ["v1", "data", type_name, key]) => {
                let key = (percent_decode(type_name), percent_decode(key));
                let value = self.data.get(&key).ok_or((404, "no_such_key", format!("there is no {}", key.1)))?;
                Ok(json!({"key": key.1, "type": key.0, "value": value}))
            }
            ("POST", ["v1", "data", type_name, key]) => {
                let key = (percent_decode(type_name), percent_decode(key));
                let operation = serde_json::from_str(body).map_err(|e| (400, "bad_json", e.to_string()))?;
                let value = apply_operation(self.data.get(&key), &key.0, &operation)?;
                self.data.insert(key.clone(), value.clone());
                Ok(json!({"key": key.1, "type": key.0, "value": value}))
            }
            ("DELETE", ["v1", "data", type_name, key]) => {
                self.data.remove(&(percent_decode(type_name), percent_decode(key)));
                Ok(Value::Null)
            }
            ("POST", ["v1", "batch"]) => self.batch(body),
            ("GET", ["v1", "keys"]) => {
                let limit: usize = parameter("limit").map_or(100, |limit| limit.parse().expect("a number"));
                let (prefix, after) = (parameter("prefix").unwrap_or_default(), parameter("after").unwrap_or_default());
                assert!((1..=1000).contains(&limit), "the client keeps to the bounds");
                let mut keys: Vec<_> = self.data.keys().map(|(type_name, key)| (key, type_name)).collect();
                keys.sort();
                keys.retain(|(key, type_name)| key.starts_with(&prefix) && format!("{key}/{type_name}") > after);
                let more = keys.len() > limit;
                keys.truncate(limit);
                let next = keys.last().filter(|_| more).map(|(key, type_name)| format!("{key}/{type_name}"));
                let rows: Vec<_> = keys.iter().map(|(key, type_name)| json!({"key": key, "type": type_name})).collect();
                let mut whole = json!({"keys": rows});
                if let Some(next) = next {
                    whole["next"] = Value::from(next);
                }
                Ok(whole)
            }
            ("GET", ["v1", "members"]) => {
                let row = |name: &str, state: &str, awake_until: u64| {
                    json!({"name": name, "state": state, "host": "native", "region": "eu", "zone": "a",
                           "awake_until": awake_until, "incarnation": 7})
                };
                Ok(match parameter("after").as_deref() {
                    None => json!({"members": [row("r1", "awake", 4_000_000_000_000)], "next": "r1"}),
                    Some(_) => json!({"members": [row("r2", "gone", 86_400_000)]}),
                })
            }
            ("GET", ["v1", "status"]) => Ok(json!({"name": "r1", "cluster": "test", "root": "00ff",
                "entries": self.data.len(), "complete": true, "repair": {"sessions": 0}})),
            _ => Err((404, "no_such_path", format!("there is no {path}"))),
        }
    }

    /// Applies a batch atomically: if any operation fails, the data is unchanged.
    fn batch(&mut self, body: &str) -> Result<Value, MockError> {
        let operations: Vec<Value> = serde_json::from_str(body).map_err(|e| (400, "bad_json", e.to_string()))?;
        let max_operations = self.max_operations.unwrap_or(10_000);
        if operations.len() > max_operations {
            return Err((413, "batch_too_large", format!("at most {max_operations} operations")));
        }
        assert!(!operations.is_empty(), "no empty batch is sent");
        let mut data = self.data.clone();
        for (index, operation) in operations.iter().enumerate() {
            let no_object = || (400, "bad_request", format!("operation {index}: it must be an object"));
            let mut operation = operation.as_object().ok_or_else(no_object)?.clone();
            let member = |value: Option<Value>| value.and_then(|v| v.as_str().map(str::to_owned)).expect("checked");
            let key = (member(operation.remove("type")), member(operation.remove("key")));
            if operation.contains_key("delete") {
                data.remove(&key);
                continue;
            }
            let value = apply_operation(data.get(&key), &key.0, &Value::Object(operation))
                .map_err(|(status, code, message)| (status, code, format!("operation {index}: {message}")))?;
            data.insert(key, value);
        }
        self.data = data;
        Ok(json!({"applied": operations.len()}))
    }
}

/// Returns the result of applying `operation` to `value`, which is `None` for a new key.
fn apply_operation(value: Option<&Value>, type_name: &str, operation: &Value) -> Result<Value, MockError> {
    let (verb, argument) = match operation.as_object().map(|members| members.iter().collect::<Vec<_>>()).as_deref() {
        Some([(verb, argument)]) => (verb.as_str(), *argument),
        _ => return Err((400, "bad_request", "exactly one operation".to_owned())),
    };
    let bad_value = || (422, "bad_value", format!("not a value for {verb}"));
    let elements = || argument.as_array().cloned().ok_or_else(bad_value);
    let held = || value.and_then(Value::as_array).cloned().unwrap_or_default();
    let count = |sign: i64| {
        let by = argument.as_i64().filter(|by| *by >= 0).ok_or_else(bad_value)?;
        Ok(Value::from(value.and_then(Value::as_i64).unwrap_or(0) + sign * by))
    };
    match (type_name, verb) {
        ("gcounter" | "pncounter", "increment") => count(1),
        ("pncounter", "decrement") => count(-1),
        ("gset" | "orset", "add") => {
            let mut all = held();
            all.extend(elements()?.into_iter().filter(|element| !held().contains(element)));
            all.sort_by_key(Value::to_string);
            Ok(Value::from(all))
        }
        ("orset", "remove") => {
            let removed = elements()?;
            Ok(Value::from(held().into_iter().filter(|element| !removed.contains(element)).collect::<Vec<_>>()))
        }
        ("lwwregister", "set") => Ok(argument.clone()),
        ("maxregister", "set") => {
            let set = argument.as_u64().ok_or_else(bad_value)?;
            Ok(Value::from(value.and_then(Value::as_u64).map_or(set, |held| held.max(set))))
        }
        ("ewflag", "enable") => Ok(Value::from(true)),
        ("map", "update") => Ok(argument.clone()),
        ("gcounter" | "pncounter" | "gset" | "orset" | "lwwregister" | "maxregister" | "ewflag" | "map", _) => {
            Err((422, "wrong_operation", format!("a {type_name} has no {verb}")))
        }
        _ => Err((400, "unknown_type", format!("there is no type {type_name}"))),
    }
}

/// Decodes a percent-encoded URL component.
fn percent_decode(text: &str) -> String {
    percent_encoding::percent_decode_str(text).decode_utf8().expect("the client sends UTF-8").into_owned()
}
