//! The keys of a run, and clients that write to them and retry as the client libraries do.

use dayfly_core::http::Request;
use serde_json::{Value, json};

use super::history::{Action, RADIX, Reading, TtlScope};
use crate::client::get_request;
use crate::generate::pick;
use crate::rng::SimRng;

/// The most values that one key gets. It keeps a counter below 2^53.
const VALUES_MAX: u32 = 24;
const FIELD: &str = "f";

/// A key's type, and the type of its only field if it is a map.
const SHAPES: [(&str, Option<&str>); 7] = [
    ("lwwregister", None),
    ("mvregister", None),
    ("orset", None),
    ("gcounter", None),
    ("pncounter", None),
    ("map", Some("lwwregister")),
    ("map", Some("gcounter")),
];

const TTLS_MS: [u64; 4] = [8_000, 30_000, 30_000, 90_000];
const LONG_TTLS_MS: [u64; 4] = [8_000, 30_000, 200_000, 500_000];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TtlUse {
    Never,
    /// Some writes set the TTL of their item, and `expire` renews it, as in a sliding session.
    Sliding,
    /// Every write has `ttl_if_none`, as in a rate limiter.
    IfNone,
}

#[derive(Clone, Debug)]
pub struct Key {
    name: String,
    data_type: &'static str,
    field_type: Option<&'static str>,
    /// Whether TTLs are set on the whole set or map.
    is_whole: bool,
    ttl_use: TtlUse,
    has_deletions: bool,
    values: u32,
    /// Whether some TTLs outlast folding, and `expire` in a write's batch also sets those of items.
    pub has_long_ttls: bool,
}

/// A request, and what the history needs to know of it.
#[derive(Clone, Debug)]
pub struct Drawn {
    pub action: Action,
    pub ttl_ms: Option<u64>,
    pub http: Request,
}

impl Key {
    pub fn draw(rng: &mut SimRng, index: usize) -> Self {
        let (data_type, field_type) = pick(rng, &SHAPES);
        // The two types differ only in decrements, which no client sends.
        let data_type = if data_type == "pncounter" && index % 2 == 1 { "bcounter" } else { data_type };
        Self {
            name: format!("k{index}"),
            data_type,
            field_type,
            is_whole: data_type == "orset" || (field_type.is_some() && rng.below(2) == 0),
            ttl_use: pick(rng, &[TtlUse::Never, TtlUse::Never, TtlUse::Sliding, TtlUse::IfNone]),
            has_deletions: rng.below(3) > 0,
            values: 0,
            has_long_ttls: false,
        }
    }

    fn leaf(&self) -> &'static str {
        self.field_type.unwrap_or(self.data_type)
    }

    pub fn overwrites(&self) -> bool {
        self.leaf().ends_with("register")
    }

    pub fn ttl_scope(&self) -> TtlScope {
        match self.ttl_use {
            TtlUse::IfNone if !self.overwrites() && !self.is_whole => TtlScope::Window,
            TtlUse::IfNone | TtlUse::Sliding | TtlUse::Never => TtlScope::Item,
        }
    }

    pub fn draw_request(&mut self, rng: &mut SimRng) -> Option<Drawn> {
        let kind = rng.below(10);
        let lengths = if self.has_long_ttls { LONG_TTLS_MS } else { TTLS_MS };
        let ms = pick(rng, &lengths) + 125 * rng.below(8);
        let uses_expire =
            self.is_whole || (self.has_long_ttls && self.ttl_use == TtlUse::Sliding && ms.is_multiple_of(250));
        let expire =
            json!({ "expire": if self.is_whole || self.field_type.is_none() { json!(true) } else { json!([FIELD]) } });
        let (action, mut operations, has_ttl) = match (kind, self.ttl_use) {
            (0..2, _) if self.has_deletions => (Action::Delete, vec![json!({ "delete": true })], false),
            (2..4, TtlUse::Sliding) => (Action::Expire, vec![expire], true),
            _ if self.values == VALUES_MAX => return None,
            _ => {
                let has_ttl = self.ttl_use == TtlUse::IfNone || (self.ttl_use == TtlUse::Sliding && kind < 6);
                let operations = [self.write()].into_iter().chain((has_ttl && uses_expire).then_some(expire));
                self.values += 1;
                (Action::Write(self.values - 1), operations.collect(), has_ttl)
            }
        };
        if let Some(last) = operations.last_mut().filter(|_| has_ttl) {
            last["expires_in"] = json!(ms as f64 / 1_000.0);
            last["ttl_if_none"] = json!(self.ttl_use == TtlUse::IfNone);
        }
        for operation in &mut operations {
            (operation["type"], operation["key"]) = (self.data_type.into(), self.name.as_str().into());
        }
        let body = Value::from(operations).to_string().into_bytes();
        let http = Request { method: "POST".into(), path: "/v1/batch".into(), body, ..Request::default() };
        Some(Drawn { action, ttl_ms: has_ttl.then_some(ms), http })
    }

    fn write(&self) -> Value {
        let mut write = match self.leaf() {
            "orset" => json!({ "add": [self.values] }),
            _ if self.overwrites() => json!({ "set": self.values }),
            _ => json!({ "increment": RADIX.pow(self.values) }),
        };
        let Some(field_type) = self.field_type else { return write };
        write["type"] = field_type.into();
        json!({ "update": { FIELD: write } })
    }

    pub fn read_request(&self) -> Request {
        Request { query: "ttls=true".into(), ..get_request(&format!("/v1/data/{}/{}", self.data_type, self.name)) }
    }

    pub fn parse(&self, body: &Value) -> Reading {
        let value = self.field_type.map_or(&body["value"], |it| &body["value"][FIELD][it]);
        let numbers = value.as_array().map_or(std::slice::from_ref(value), Vec::as_slice);
        let mut numbers = numbers.iter().filter_map(Value::as_u64);
        let values = if self.leaf().ends_with("counter") {
            let sum = numbers.next().unwrap_or(0);
            (0..self.values).filter(|digit| !(sum / RADIX.pow(*digit)).is_multiple_of(RADIX)).collect()
        } else {
            numbers.filter_map(|it| it.try_into().ok()).collect()
        };
        Reading { values, deadline: body["expires_at"].as_u64().or(body["ttls"][0]["expires_at"].as_u64()) }
    }
}

/// How a client makes its idempotency keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyStyle {
    /// It sends none, and never retries.
    Absent,
    Caller,
    Sequenced,
}

#[derive(Clone, Debug)]
pub struct Client {
    pub style: KeyStyle,
    id: u64,
    number: u64,
}

impl Client {
    pub fn new(style: KeyStyle, rng: &mut SimRng) -> Self {
        Self { style, id: rng.number(), number: 1 }
    }

    /// Returns the headers of an attempt of the client's current request.
    pub fn headers(&self, is_retry: bool) -> Vec<(String, String)> {
        let Self { style, id, number } = self;
        let key = match style {
            KeyStyle::Absent => return Vec::new(),
            KeyStyle::Caller => format!("{id:x}-{number}"),
            KeyStyle::Sequenced => format!("dayfly-seq:{id:016x}:{number}"),
        };
        let retry = (is_retry && *style == KeyStyle::Sequenced).then(|| ("dayfly-retry".into(), "true".into()));
        [("idempotency-key".into(), key)].into_iter().chain(retry).collect()
    }

    /// Moves on to the next request. The id changes unless the first attempt has succeeded.
    pub fn finish(&mut self, is_clean: bool, rng: &mut SimRng) {
        *self = if is_clean { Self { number: self.number + 1, ..*self } } else { Self::new(self.style, rng) };
    }
}
