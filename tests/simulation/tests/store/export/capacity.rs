//! Tests that whatever is exported fits in a store of the same size, and in its frames.

use dayfly_core::config::Config;
use serde_json::{Value, json};

use crate::store::cluster::{StoreHarness, config, json_of};

fn small_cluster() -> StoreHarness {
    StoreHarness::new(2, &Config { store_bytes: 1 << 20, ..config() })
}

impl StoreHarness {
    /// Sends the requests for one key, and returns whether all succeeded.
    fn write_key(&mut self, path: &str, requests: &[Value]) -> bool {
        requests.iter().all(|body| self.post(0, path, &body.to_string()).status == 200)
    }

    /// Checks the lines in small batches, as `dayfly import` does. Returns the last status.
    fn dry_run(&mut self, lines: &[String]) -> u16 {
        let mut bytes = 0;
        for batch in lines.chunks(200) {
            let query = format!("dry_run=true&earlier_bytes={bytes}");
            let response = self.post(0, &format!("/v1/import?{query}"), &json!(batch).to_string());
            let Some(added) = json_of(&response)["bytes"].as_u64() else { return response.status };
            bytes += added;
        }
        200
    }

    /// Writes registers until the store is full. Returns the lines of its export.
    fn fill(&mut self, prefix: &str) -> Vec<String> {
        let write = [json!({ "set": "x".repeat(2_000) })];
        (0..).find(|number| !self.write_key(&format!("/v1/data/lwwregister/{prefix}{number}"), &write));
        self.export()
    }
}

#[test]
fn largest_element_is_imported_with_its_ttls() {
    for data_type in ["orset", "twopset"] {
        let path = format!("/v1/data/{data_type}/k");
        let requests =
            |bytes| [json!({"add": ["e".repeat(bytes)], "expires_in": 60}), json!({"expire": true, "expires_in": 90})];
        let mut source = small_cluster();
        assert!((36_000..37_000).rev().step_by(8).any(|bytes| source.write_key(&path, &requests(bytes))));
        let (lines, mut target) = (source.export(), small_cluster());
        assert_eq!(target.dry_run(&lines), 200);
        target.import(0, &lines);
        assert!(target.export() == lines, "{data_type}");
    }
}

#[test]
fn full_store_fits_in_one_of_the_same_size() {
    let mut source = small_cluster();
    // Each replica fills its store before it learns of the other's writes.
    source.lose_broadcast(0);
    assert!(source.write_key("/v1/data/lwwregister/first", &[json!({ "set": "x".repeat(60_000) })]));
    source.fill("k");
    let write = json!({ "set": "x".repeat(50_000) }).to_string();
    assert_eq!(source.post(1, "/v1/data/lwwregister/second", &write).status, 200);
    source.converge();
    let (lines, mut target) = (source.export(), small_cluster());
    assert_eq!(target.dry_run(&lines), 200);
    target.import(0, &lines);
    assert!(target.export() == lines);
}

#[test]
fn dry_run_predicts_a_full_store_and_writes_nothing() {
    let (lines, mut target) = (small_cluster().fill("a"), small_cluster());
    let before = target.fill("b");
    assert_eq!(target.dry_run(&before), 200, "data that is already there needs no room");
    assert_eq!(target.dry_run(&lines), 507);
    assert!(target.export() == before);
    let statuses = lines.iter().map(|line| target.post(0, "/v1/import", &json!([line]).to_string()).status);
    assert_eq!(statuses.max(), Some(507));
}
