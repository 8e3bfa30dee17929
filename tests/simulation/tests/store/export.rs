//! Tests of export and import through the HTTP API, on a virtual clock.

mod capacity;
mod cases;
mod replace;
mod round_trip;

use dayfly_core::http::{Request, Response};
use serde_json::{Value, json};

use crate::store::cluster::{StoreHarness, config, json_of, request};

impl StoreHarness {
    fn of_two() -> Self {
        Self::new(2, &config())
    }

    /// Sends a body as text, because `Value` would round its numbers.
    fn post(&mut self, replica: usize, path: &str, body: &str) -> Response {
        self.send(replica, &Request { body: body.into(), ..request("POST", path, &Value::Null, &[]) })
    }

    fn text(&mut self, replica: usize, target: &str) -> String {
        String::from_utf8(self.send(replica, &request("GET", target, &Value::Null, &[])).body).unwrap()
    }

    fn converge(&mut self) {
        self.advance(120_000);
        let [one, other] = [0, 1].map(|it| json_of(&self.send(it, &request("GET", "/v1/status", &Value::Null, &[]))));
        assert_eq!(one["root"], other["root"]);
    }

    /// Reads the pages of an export from each replica in turn.
    fn export(&mut self) -> Vec<String> {
        let (mut lines, mut after, mut replica) = (Vec::new(), String::new(), 0);
        loop {
            let text = self.text(replica, &format!("/v1/export?after={after}"));
            assert!(text.len() < 1 << 20);
            let page: Value = serde_json::from_str(&text).unwrap();
            lines.extend(page["lines"].as_array().expect(&text).iter().map(|it| it.as_str().unwrap().to_owned()));
            let Some(next) = page["next"].as_str() else { return lines };
            (after, replica) = (next.to_owned(), 1 - replica);
        }
    }

    /// Like `import` with `replace`. Takes the position before the lines, and returns the one
    /// after.
    fn replace(&mut self, replica: usize, lines: &[String], after: String) -> String {
        let path = format!("/v1/import?replace=true&after={after}");
        let response = self.post(replica, &path, &json!(lines).to_string());
        if response.status == 413 && lines.len() > 1 {
            return lines.chunks(lines.len().div_ceil(2)).fold(after, |after, half| self.replace(replica, half, after));
        }
        json_of(&response)["next"].as_str().unwrap_or_else(|| panic!("{}", json_of(&response))).to_owned()
    }

    /// Imports the lines, halving requests that are too large. Returns the number of expired items.
    fn import(&mut self, replica: usize, lines: &[String]) -> u64 {
        let response = self.post(replica, "/v1/import", &json!(lines).to_string());
        if response.status == 413 && lines.len() > 1 {
            return lines.chunks(lines.len().div_ceil(2)).map(|half| self.import(replica, half)).sum();
        }
        json_of(&response)["expired"].as_u64().unwrap_or_else(|| panic!("{}", json_of(&response)))
    }
}
