//! The advertisement counter as a program on the replicated data: the requests that set it up.

use dayfly_engine::contract::Request;
use serde_json::{Value, json};

use super::batch;
use crate::node::get;

/// The view of the advertisements to show.
pub const VIEW_PATH: &str = "/v1/views/to-show";
const STOCK_PREFIX: &str = "left-";

/// The bounded counter of an advertisement's remaining showings.
pub fn stock_name(advertisement: u32) -> String {
    format!("{STOCK_PREFIX}{advertisement}")
}

/// Contracts, their join with the advertisements, and a trigger for each that withdraws it after so many showings.
pub fn contracts(advertisements: u32, bound: u64) -> Vec<Request> {
    let names = || (0..advertisements).map(|number| number.to_string());
    let contracts: Value = names().map(|name| json!({ "advertisement": name, "showings": bound })).collect();
    let view = json!({
        "from": { "type": "orset", "key": "advertisements" },
        "steps": [
            { "product": { "from": { "type": "orset", "key": "contracts" } } },
            { "filter": { "/0": { "same_as": "/1/advertisement" } } },
            { "map": "/0" },
        ],
    });
    let trigger = |name: String| {
        let when = json!({ "type": "gcounter", "key": format!("shown-{name}"), "until": bound });
        let write = json!([{ "type": "orset", "key": "advertisements", "remove": [name] }]);
        define(&format!("/v1/triggers/withdraw-{name}"), &json!({ "when": when, "write": write }))
    };
    let added = batch(&[json!({ "type": "orset", "key": "contracts", "add": contracts })]);
    [added, define(VIEW_PATH, &view)].into_iter().chain(names().map(trigger)).collect()
}

/// Bounded counters of so many showings each, and the view of their names while they are above zero.
pub fn stocks(advertisements: u32, bound: u64) -> Vec<Request> {
    let fill = |number| json!({ "type": "bcounter", "key": stock_name(number), "increment": bound });
    let view = json!({
        "from": { "prefix": STOCK_PREFIX, "type": "bcounter" },
        "steps": [{ "filter": { "/value": { "gt": 0 } } }, { "map": "/key" }],
    });
    vec![batch(&(0..advertisements).map(fill).collect::<Vec<_>>()), define(VIEW_PATH, &view)]
}

fn define(path: &str, definition: &Value) -> Request {
    Request { method: "PUT".to_owned(), body: definition.to_string().into_bytes(), ..get(path) }
}
