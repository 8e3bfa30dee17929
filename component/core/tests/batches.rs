//! Checks that a batch has the same effect as its operations one after another, for every type and
//! form of TTL, at its replica and at a peer.

use dayfly_common::Rng;
use dayfly_core::cell::DataType;
use dayfly_core::effect::{Effects, PublishOutcome, Receipt, Route};
use dayfly_core::http::Request;
use dayfly_core::replica::Replica;
use dayfly_core::time::Timestamp;
use serde_json::{Value, json};

use crate::stepped::{BEGIN, SteppedReplica};

const SEEDS_PER_TYPE: u64 = 100;
const NAMES: [&str; 2] = ["a", "b"];
const WRITER: usize = 0;
const PEER: usize = 1;
/// When the batch is sent. Random earlier writes precede it, at whole seconds.
const BATCH_AT: u64 = 6_500;
const TTLS_MS: [u64; 5] = [1, 2_000, 4_000, 8_000, 30_000];
/// When the key is read, counted from the batch: at each deadline, and after each collection.
const READS_MS: [u64; 11] = [0, 1, 2_000, 4_000, 8_000, 20_000, 25_000, 30_000, 50_000, 55_000, 75_000];

#[test]
fn batch_has_the_effect_of_its_operations_in_order() {
    for (index, data_type) in (0..).zip(DataType::ALL) {
        for seed in index * SEEDS_PER_TYPE..(index + 1) * SEEDS_PER_TYPE {
            let case = Case::draw(data_type, seed);
            let (accepted, expected) = case.run_separately(1);
            let check = |how: &str, reads: Vec<Value>| {
                for (read, expected) in reads.iter().zip(&expected) {
                    assert_eq!(read, expected, "{how}: {}", case.describe());
                }
            };
            check("in one millisecond", case.run_separately(0).1);
            check("as a batch", case.run_as_batch(&accepted));
        }
    }
}

#[test]
fn batch_keeps_its_last_ttl_if_two_replicas_apply_it() {
    for (data_type, write) in [
        (DataType::LwwRegister, json!({"set": 1})),
        (DataType::GCounter, json!({"increment": 1})),
        (DataType::OrSet, json!({"add": [1]})),
    ] {
        let mut cluster = TwoReplicas::start(data_type, 1);
        let expire = |seconds| json!({"expire": true, "expires_in": seconds});
        let mut request = cluster.batch(&[write, expire(2), expire(4), expire(30)]);
        request.headers.push(("idempotency-key".into(), "once".into()));
        assert_eq!([WRITER, PEER].map(|replica| cluster.send(replica, &request).0), [200; 2]);
        (1..10).for_each(|seconds| cluster.advance_to(seconds * 1_000));
        assert_eq!(cluster.deadlines(), [Some(30_000); 2], "{data_type:?}");
    }
}

#[test]
fn last_ttl_of_a_trigger_applies() {
    let mut cluster = TwoReplicas::start(DataType::LwwRegister, 1);
    let write =
        cluster.addressed(&[json!({"set": 1, "expires_in": 2}), json!({"set": 2, "expires_at": BEGIN + 30_000})]);
    let trigger = json!({"when": {"type": "gcounter", "key": "started", "until": 1}, "write": write});
    assert!(cluster.send(WRITER, &request("PUT", "/v1/triggers/t", &trigger)).0 < 300);
    (1..10).for_each(|seconds| cluster.advance_to(seconds * 1_000));
    assert_eq!(cluster.deadlines(), [Some(30_000); 2]);
}

#[test]
fn last_ttl_of_an_import_applies() {
    let mut cluster = TwoReplicas::start(DataType::OrSet, 1);
    let line = |ms: u64| json!({"type": "orset", "key": "k", "value": [ms], "key_expires_at": BEGIN + ms}).to_string();
    let (status, body) = cluster.send(WRITER, &request("POST", "/v1/import", &json!([line(2_000), line(30_000)])));
    assert_eq!(status, 200, "{body}");
    cluster.advance_to(4_000);
    assert_eq!(cluster.deadlines(), [Some(30_000); 2]);
}

#[test]
fn ttl_replaces_one_from_a_clock_that_is_far_ahead() {
    let mut cluster = TwoReplicas::start(DataType::LwwRegister, 1);
    cluster.now = 90_000;
    cluster.write(PEER, &json!({"set": 1, "expires_in": null}));
    cluster.now = 0;
    cluster.deliver();
    cluster.write(WRITER, &json!({"expire": true, "expires_at": BEGIN + 200_000}));
    cluster.deliver();
    assert_eq!(cluster.deadlines(), [Some(200_000); 2]);
}

#[test]
fn request_outranks_every_ttl_of_an_earlier_batch() {
    for (data_type, operation) in [(DataType::GCounter, "increment"), (DataType::LwwRegister, "set")] {
        let mut cluster = TwoReplicas::start(data_type, 1);
        let write = |seconds| json!({operation: 1, "expires_in": seconds});
        cluster.send(WRITER, &cluster.batch(&vec![write(2); 8]));
        cluster.deliver();
        // The peer's copy of the batch's TTL survives the deletion, and competes with the next TTL.
        cluster.write(PEER, &json!({operation: 1}));
        cluster.write(WRITER, &json!({"delete": true}));
        cluster.write(WRITER, &write(30));
        cluster.advance_to(4_000);
        assert_eq!(cluster.deadlines(), [Some(30_000); 2], "{data_type:?}");
    }
}

/// Random operations on one key. Their `expires_in` counts from `BATCH_AT`, except in `history`.
struct Case {
    data_type: DataType,
    seed: u64,
    /// Earlier writes, one a second. They may be concurrent with each other, and may have expired.
    history: Vec<EarlierWrite>,
    operations: Vec<Value>,
    /// Writes that follow the operations within the same millisecond, each with its replica.
    sequel: Vec<(usize, Value)>,
}

struct EarlierWrite {
    replica: usize,
    operation: Value,
    is_delivered: bool,
}

impl Case {
    fn draw(data_type: DataType, seed: u64) -> Self {
        let rng = &mut Rng::new(seed);
        // One type of field makes the operations on a map or pair meet on the same items.
        let leaves = DataType::ALL.into_iter().filter(|leaf| !leaf.has_fields() && *leaf != DataType::BCounter);
        let leaf = leaves.cycle().nth(seed as usize).expect("the cycle is endless");
        let history = Vec::from_iter((0..rng.below(6)).map(|second| EarlierWrite {
            replica: pick(rng, &[WRITER, PEER]),
            operation: draw_operation(rng, data_type, leaf, second * 1_000),
            is_delivered: rng.happens(0.5),
        }));
        let operations = Vec::from_iter((0..2 + rng.below(7)).map(|_| draw_operation(rng, data_type, leaf, BATCH_AT)));
        let sequel =
            (0..rng.below(3)).map(|_| (pick(rng, &[WRITER, PEER]), draw_operation(rng, data_type, leaf, BATCH_AT)));
        Self { data_type, seed, history, operations, sequel: sequel.collect() }
    }

    fn describe(&self) -> String {
        let history = Vec::from_iter(self.history.iter().map(|it| json!([it.replica, it.operation, it.is_delivered])));
        let writes = json!({"history": history, "operations": self.operations, "sequel": self.sequel});
        format!("seed {}, {:?}, {writes}", self.seed, self.data_type)
    }

    /// Sends one request per operation, `gap_ms` apart. Returns the accepted ones, and the reads.
    fn run_separately(&self, gap_ms: u64) -> (Vec<Value>, Vec<Value>) {
        let (mut cluster, mut accepted) = (self.begin(), Vec::new());
        let mut early_ms = gap_ms * self.operations.len() as u64;
        for operation in &self.operations {
            early_ms -= gap_ms;
            cluster.now = BATCH_AT - early_ms;
            if cluster.write(WRITER, &lengthened(operation, early_ms)) == 200 {
                accepted.push(operation.clone());
            }
        }
        (accepted, self.finish(cluster))
    }

    /// Sends the `accepted` operations as a batch, and returns the reads.
    fn run_as_batch(&self, accepted: &[Value]) -> Vec<Value> {
        let mut cluster = self.begin();
        cluster.now = BATCH_AT;
        if accepted.len() < self.operations.len() {
            assert_ne!(cluster.send(WRITER, &cluster.batch(&self.operations)).0, 200, "{}", self.describe());
        }
        let mut rest = accepted;
        while !rest.is_empty() {
            let count = match self.data_type {
                DataType::BCounter => affordable(rest, cluster.read(WRITER)["value"].as_u64().unwrap_or(0)),
                _ => rest.len(),
            };
            if count < rest.len() {
                assert_ne!(cluster.send(WRITER, &cluster.batch(rest)).0, 200, "{}", self.describe());
            }
            let (status, body) = cluster.send(WRITER, &cluster.batch(&rest[..count]));
            assert_eq!(status, 200, "{body}: {}", self.describe());
            rest = &rest[count..];
        }
        self.finish(cluster)
    }

    fn begin(&self) -> TwoReplicas {
        let mut cluster = TwoReplicas::start(self.data_type, self.seed);
        for (second, write) in (0..).zip(&self.history) {
            cluster.now = second * 1_000;
            cluster.write(write.replica, &write.operation);
            if write.is_delivered {
                cluster.deliver();
            }
        }
        cluster.advance_to(BATCH_AT - 100);
        cluster
    }

    fn finish(&self, mut cluster: TwoReplicas) -> Vec<Value> {
        let mut reads = vec![cluster.read_both_at(BATCH_AT)];
        for (replica, operation) in &self.sequel {
            cluster.write(*replica, operation);
            cluster.deliver();
        }
        reads.extend(READS_MS.map(|ms| cluster.read_both_at(BATCH_AT + ms)));
        cluster.replicas.iter().for_each(|stepped| stepped.replica.store().assert_invariants());
        reads
    }
}

/// Returns how many operations fit in one batch on a bounded counter that has `stock`. A batch
/// cannot spend units that it adds itself.
fn affordable(operations: &[Value], mut stock: u64) -> usize {
    let is_affordable = |operation: &&Value| {
        let rest = stock.checked_sub(operation["decrement"].as_u64().unwrap_or(0));
        stock = rest.filter(|_| operation["delete"].is_null()).unwrap_or(0);
        rest.is_some()
    };
    operations.iter().take_while(is_affordable).count()
}

/// Adds `ms` to each `expires_in`, so that an earlier request has the same deadlines.
fn lengthened(operation: &Value, ms: u64) -> Value {
    let Value::Object(members) = operation else { return operation.clone() };
    let lengthen = |(name, value): (&String, &Value)| match value.as_f64() {
        Some(seconds) if name == "expires_in" => (name.clone(), json!(seconds + ms as f64 / 1_000.0)),
        _ => (name.clone(), lengthened(value, ms)),
    };
    members.iter().map(lengthen).collect()
}

fn pick<T: Copy>(rng: &mut Rng, choices: &[T]) -> T {
    choices[rng.below(choices.len() as u64) as usize]
}

/// Draws an operation for a key. If the key has fields, they are maps or of the type `leaf`.
fn draw_operation(rng: &mut Rng, data_type: DataType, leaf: DataType, now: u64) -> Value {
    if rng.below(10) == 0 { json!({"delete": true}) } else { draw_update(rng, data_type, leaf, now) }
}

fn draw_update(rng: &mut Rng, data_type: DataType, leaf: DataType, now: u64) -> Value {
    use DataType::*;
    let (number, is_negative) = (rng.below(3), rng.below(3) == 0);
    let (elements, field) = (pick(rng, &[&[0][..], &[0], &[1], &[0, 1]]), pick(rng, &["fst", "fst", "snd"]));
    if rng.below(3) == 0 {
        let items = match data_type {
            Map | Pair if is_negative => json!([field]),
            GSet | OrSet | RwSet | TwoPSet if is_negative => json!(elements),
            _ => json!(true),
        };
        return with_ttl(rng, json!({"expire": items}), now);
    }
    let operation = match data_type {
        OrSet if is_negative => return json!({"remove": elements}),
        Map if is_negative && number == 0 => return json!({"remove": [field]}),
        BCounter if is_negative && number == 0 => return json!({"unlock": true}),
        PnCounter | BCounter | LexCounter if is_negative => json!({"decrement": number}),
        GCounter | PnCounter | BCounter | LexCounter => json!({"increment": 2 * number}),
        RwSet | TwoPSet if is_negative => json!({"remove": elements}),
        GSet | OrSet | RwSet | TwoPSet => json!({"add": elements}),
        LwwRegister | MvRegister | IVar | MaxRegister | MinRegister => json!({"set": number}),
        EwFlag | DwFlag => json!({if is_negative { "disable" } else { "enable" }: true}),
        Map | Pair => {
            let field_type = if rng.below(5) == 0 { Map } else { leaf };
            let mut inner = draw_update(rng, field_type, leaf, now);
            inner["type"] = field_type.name().into();
            if data_type == Map { json!({"update": {field: inner}}) } else { json!({field: inner}) }
        }
        Expiry | Baseline | Repeat | Fold | Catalog => unreachable!("no key has this type"),
    };
    if rng.below(3) == 0 { operation } else { with_ttl(rng, operation, now) }
}

fn with_ttl(rng: &mut Rng, mut operation: Value, now: u64) -> Value {
    let (name, ms) = (pick(rng, &["expires_in", "expires_at"]), pick(rng, &TTLS_MS));
    if rng.below(5) == 0 {
        operation[name] = Value::Null;
        return operation;
    }
    operation[name] = if name == "expires_in" { json!(ms as f64 / 1_000.0) } else { json!(BEGIN + now + ms) };
    operation["ttl_if_none"] = (rng.below(3) == 0).into();
    operation
}

fn request(method: &str, path: &str, body: &Value) -> Request {
    Request { method: method.into(), path: path.into(), body: body.to_string().into(), ..Request::default() }
}

/// Two replicas that write to one key, and a broker that confirms frames at once.
struct TwoReplicas {
    data_type: DataType,
    replicas: [SteppedReplica; 2],
    inboxes: [Vec<Vec<u8>>; 2],
    now: u64,
}

impl TwoReplicas {
    fn start(data_type: DataType, seed: u64) -> Self {
        let replicas = [WRITER, PEER].map(|index| SteppedReplica::start(NAMES[index], 32, 2 * seed + index as u64));
        let mut cluster = Self { data_type, replicas, inboxes: Default::default(), now: 0 };
        for index in [WRITER, PEER] {
            let effects =
                cluster.replicas[index].call(0, |replica, turn| replica.wake(Timestamp(BEGIN + 600_000), turn));
            cluster.publish(index, effects);
        }
        cluster.advance_to(0);
        for index in [WRITER, PEER] {
            // The first write draws the writer id, which must be the same in every run of a seed.
            cluster.send(index, &request("POST", "/v1/data/gcounter/started", &json!({"increment": 1})));
        }
        cluster.deliver();
        cluster
    }

    fn addressed(&self, operations: &[Value]) -> Value {
        let mut operations = operations.to_vec();
        for operation in &mut operations {
            (operation["type"], operation["key"]) = (self.data_type.name().into(), "k".into());
        }
        operations.into()
    }

    fn batch(&self, operations: &[Value]) -> Request {
        request("POST", "/v1/batch", &self.addressed(operations))
    }

    fn path(&self) -> String {
        format!("/v1/data/{}/k", self.data_type.name())
    }

    /// Sends one operation in a request of its own, and returns the status.
    fn write(&mut self, index: usize, operation: &Value) -> u16 {
        let (status, body) = match operation.get("delete") {
            Some(_) => self.send(index, &Request { method: "DELETE".into(), path: self.path(), ..Request::default() }),
            None => self.send(index, &request("POST", &self.path(), operation)),
        };
        assert!(matches!(status, 200 | 204 | 409), "{operation}: {body}");
        if status == 204 { 200 } else { status }
    }

    /// Sends a request, and repeats it as a host does while it waits for a counter lease.
    fn send(&mut self, index: usize, request: &Request) -> (u16, Value) {
        let mut repeated = request.clone();
        for _ in 0..10 {
            let response = self.replicas[index].call(self.now, |replica, turn| replica.invoke(&repeated, turn));
            self.publish(index, response.effects);
            let Some(lease) = response.headers.into_iter().find(|(name, _)| name == "dayfly-lease") else {
                return (response.status, serde_json::from_slice(&response.body).unwrap_or_default());
            };
            repeated.headers = request.headers.iter().cloned().chain([lease]).collect();
            self.advance_to(self.now);
        }
        panic!("the request still waits for its lease");
    }

    fn read(&mut self, index: usize) -> Value {
        let query = "ttls=true".into();
        self.send(index, &Request { method: "GET".into(), path: self.path(), query, ..Request::default() }).1
    }

    fn read_both_at(&mut self, at: u64) -> Value {
        self.advance_to(at);
        let [at_writer, at_peer] = [WRITER, PEER].map(|index| self.read(index));
        assert_eq!(at_writer, at_peer);
        json!({"at": at, "read": at_writer})
    }

    fn deadlines(&mut self) -> [Option<u64>; 2] {
        [WRITER, PEER].map(|index| Some(self.read(index)["expires_at"].as_u64()? - BEGIN))
    }

    fn advance_to(&mut self, at: u64) {
        self.deliver();
        self.now = at;
        for index in [WRITER, PEER] {
            let effects = self.replicas[index].call(at, Replica::tick);
            self.publish(index, effects);
        }
        self.deliver();
    }

    fn deliver(&mut self) {
        while let Some(index) = self.inboxes.iter().position(|inbox| !inbox.is_empty()) {
            let bodies = std::mem::take(&mut self.inboxes[index]);
            let effects = self.replicas[index].call(self.now, |replica, turn| replica.receive(&bodies, turn));
            self.publish(index, effects);
        }
    }

    fn publish(&mut self, sender: usize, effects: Effects) {
        for frame in effects.frames {
            let is_own = frame.route == Route::One(NAMES[sender].into());
            self.inboxes[if is_own { sender } else { 1 - sender }].push(frame.body);
            let receipt = Receipt { id: frame.id, verdict: PublishOutcome::Confirmed };
            let effects = self.replicas[sender].call(self.now, |replica, turn| replica.settle(&[receipt], turn));
            self.publish(sender, effects);
        }
    }
}
