//! Requests that set up the advertisement counter workload with views, triggers and bounded
//! counters.

use dayfly_engine::contract::Request;
use serde_json::{Value, json};

use super::batch;
use crate::node::get;

/// Path of the view that lists the advertisements that may still be shown.
pub const VIEW_PATH: &str = "/v1/views/to-show";
const STOCK_PREFIX: &str = "left-";

/// Returns the key of the bounded counter that holds an advertisement's remaining impressions.
pub fn stock_name(advertisement: u32) -> String {
    format!("{STOCK_PREFIX}{advertisement}")
}

/// Returns the requests that add one contract per advertisement, define a view joining
/// advertisements with contracts, and define triggers that remove each advertisement after `bound`
/// impressions.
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

/// Returns the requests that set each advertisement's bounded counter to `bound` and define a view
/// of the counters that are above zero.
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
