//! Sends valid requests near every documented limit to the real component, with a nearly full store
//! and the memory limit that hosts use. Each request must return a result or a clear error, and
//! none may trap.

use dayfly_engine::contract::{Config, Receipt, Request, Verdict};
use dayfly_engine::{Instance, KeyLimits, Limits, Runtime, VirtualClock, VirtualWorld};
use serde_json::{Value, json};

use crate::guest;

const BODY_BYTES_MAX: usize = 2 << 20;
const PAYLOAD_BYTES: usize = 65_000;

struct LimitsTestClient {
    instance: Instance,
    /// No broker returns any frame, so in real time a slow run would look like an outage.
    clock: VirtualClock,
    random: u64,
    /// Counter that makes every generated element, field and key unique.
    serial: u64,
}

impl LimitsTestClient {
    fn start(runtime: &Runtime, store_bytes: u64, seed: u64) -> Self {
        let clock = VirtualClock::at_ms(1_800_000_000_000);
        let mut instance =
            runtime.instantiate(VirtualWorld::new(clock.clone(), seed)).expect("an instance slot is free");
        instance.start(&Config { store_bytes, bootstrap_ms: 0, burst_ms: 0, ..guest::config("c", "a") }).unwrap();
        instance.wake(u64::MAX).unwrap();
        Self { instance, clock, random: seed, serial: 0 }
    }

    fn below(&mut self, bound: u64) -> u64 {
        self.random = self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.random >> 33) % bound
    }

    fn name(&mut self, bytes: usize) -> String {
        self.serial += 1;
        format!("{:0bytes$}", self.serial)
    }

    fn send(&mut self, method: &str, target: &str, body: String) -> u16 {
        assert!(body.len() <= BODY_BYTES_MAX, "hosts reject a larger body");
        let (path, query) = target.split_once('?').unwrap_or((target, ""));
        let mut headers = vec![("idempotency-key".to_owned(), self.name(255))];
        headers.extend((self.below(20) > 0).then(|| ("prefer".to_owned(), "return=minimal".to_owned())));
        let (method, path, query) = (method.to_owned(), path.to_owned(), query.to_owned());
        let mut request = Request { method, path, query, headers, body: body.into_bytes() };
        let response = loop {
            let response = self.instance.invoke(&request).unwrap_or_else(|lost| panic!("{target}: {lost}"));
            if !dayfly_driver::awaits_lease(&response.headers, &mut request.headers) {
                break response;
            }
            self.clock.advance_ms(100);
            let ticked = self.instance.tick().unwrap_or_else(|lost| panic!("during {target}: {lost}"));
            self.confirm(&[response.effects.frames, ticked.frames].concat());
        };
        if response.status >= 400 {
            let error: Value = serde_json::from_slice(&response.body).expect("an error is JSON");
            assert!(error["error"]["message"].is_string(), "{target}: {error}");
            // The output is shown if a status turns out to be wrong.
            println!("{target:.40}: {:.200}", error.to_string());
        }
        self.confirm(&response.effects.frames);
        response.status
    }

    fn confirm(&mut self, frames: &[dayfly_engine::contract::Frame]) {
        let receipts: Vec<_> = frames.iter().map(|it| Receipt { id: it.id, verdict: Verdict::Confirmed }).collect();
        self.instance.settle(&receipts).unwrap_or_else(|lost| panic!("while settling: {lost}"));
    }

    /// Sends a write that grows the store, and returns its status. `shape` selects large set
    /// elements, many small set elements, map fields or registers.
    fn grow(&mut self, shape: u64) -> u16 {
        let (path, body) = match shape {
            0 => ("orset/large".to_owned(), json!({"add": [self.name(PAYLOAD_BYTES)]})),
            1 => ("orset/large".to_owned(), json!({"add": (0..2_000).map(|_| self.name(8)).collect::<Vec<_>>()})),
            2 => {
                let fields = (0..200).map(|_| (self.name(8), json!({"type": "gcounter", "increment": 1})));
                ("map/large".to_owned(), json!({"update": fields.collect::<Value>(), "expires_in": 600}))
            }
            _ => (format!("lwwregister/{}", self.name(1_024)), json!({"set": self.name(PAYLOAD_BYTES)})),
        };
        self.send("POST", &format!("/v1/data/{path}"), body.to_string())
    }

    fn send_extreme(&mut self, kind: u64) {
        let repeat = |item: &str, bytes: usize| vec![item; bytes / (item.len() + 1)].join(",");
        let nearly_all = BODY_BYTES_MAX - 200;
        let everything = json!({"from": {"prefix": ""}});
        let (method, target, body) = match kind {
            0 => ("POST", "/v1/data/orset/x", format!(r#"{{"add":[{}]}}"#, repeat("0", nearly_all))),
            1 => ("POST", "/v1/data/lwwregister/x", format!(r#"{{"set":[{}]}}"#, repeat("[0]", nearly_all))),
            2 => ("POST", "/v1/data/lwwregister/x", format!(r#"{{"set":[{}]}}"#, repeat(r#"{"":0}"#, nearly_all))),
            3 => {
                let operation = format!(r#"{{"type":"orset","key":"x","add":[{}]}}"#, repeat("0", 170));
                ("POST", "/v1/batch", format!("[{}]", vec![operation; 10_000].join(",")))
            }
            4 => {
                let fields: Vec<_> = (0..50_000).map(|it| format!(r#""{it}":{{"type":"gset","add":[0]}}"#)).collect();
                ("POST", "/v1/data/map/x", format!(r#"{{"update":{{{}}}}}"#, fields.join(",")))
            }
            5 => ("POST", "/v1/read", json!(vec![json!({"type": "orset", "key": "large"}); 1_000]).to_string()),
            6 => ("GET", "/v1/data/orset/large", String::new()),
            7 => ("GET", "/v1/data/map/large", String::new()),
            8 => ("GET", "/v1/data?limit=1000", String::new()),
            9 => ("GET", "/v1/usage?limit=1000", String::new()),
            10 => ("GET", "/v1/openapi.json", String::new()),
            11 => ("PUT", "/v1/views/all", everything.to_string()),
            12 => (
                "PUT",
                "/v1/views/pairs",
                json!({"from": {"prefix": ""}, "steps": [{"product": everything}]}).to_string(),
            ),
            13 => ("PUT", "/v1/views/set", json!({"from": {"type": "orset", "key": "large"}}).to_string()),
            14 => ("GET", "/v1/views/all", String::new()),
            15 => ("GET", "/v1/views/pairs", String::new()),
            _ => ("GET", "/v1/views/set", String::new()),
        };
        self.send(method, target, body);
    }
}

#[test]
fn no_valid_request_traps_a_nearly_full_replica() {
    let component = guest::replica_component();
    for store_bytes in [1 << 20, 10 << 20] {
        let memory_bytes = Limits::memory_for(store_bytes, KeyLimits::default());
        let runtime = Runtime::new(&component, Limits { instances: 1, memory_bytes, call_ms: 0 }).expect("it compiles");
        for seed in 0..4 {
            let mut client = LimitsTestClient::start(&runtime, store_bytes, seed);
            let statuses = std::iter::repeat_with(|| client.grow(seed));
            assert_eq!(statuses.take(10_000).find(|status| *status >= 300), Some(507), "seed {seed}");
            let mut kinds: Vec<u64> = (0..17).chain(0..17).collect();
            while !kinds.is_empty() {
                let index = client.below(kinds.len() as u64);
                client.send_extreme(kinds.swap_remove(index as usize));
            }
            for path in ["/v1/data/orset/large", "/v1/data/map/large"] {
                assert_eq!(client.send("DELETE", path, String::new()), 204, "seed {seed}: {path}");
            }
            println!("store {store_bytes}, seed {seed}: {} of {memory_bytes} bytes", client.instance.memory_bytes());
        }
    }
}
