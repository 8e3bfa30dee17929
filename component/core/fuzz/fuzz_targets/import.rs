//! Fuzzes the parsers for the lines and the cursors of an export. No input may cause a panic, and
//! whatever was imported must be exported as valid lines.

#![no_main]

use dayfly_core::config::Config;
use dayfly_core::http::Request;
use dayfly_core::json;
use dayfly_core::replica::Replica;
use dayfly_core::time::{Timestamp, Turn};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|text: &str| {
    let mut drawn = 0_u64;
    let mut rng = || {
        drawn = drawn.wrapping_add(0x9e37_79b9_7f4a_7c15);
        drawn
    };
    let mut turn = Turn { now: Timestamp(1 << 40), chance: &mut rng };
    let (mut replica, _) = Replica::start(Config { bootstrap_ms: 0, ..Config::with_defaults("fuzz") }, &mut turn)
        .expect("the default configuration is valid");
    replica.wake(Timestamp(1 << 41), &mut turn);
    replica.tick(&mut turn);
    let mut send = |method: &str, path: &str, query: &str, body: &str| {
        let (method, path, query, body) = (method.into(), path.into(), query.into(), body.into());
        replica.invoke(&Request { method, path, query, body, ..Request::default() }, &mut turn)
    };
    for line in text.lines() {
        for query in ["whole=true", "replace=true", &format!("whole=true&after={line}")] {
            send("POST", "/v1/import", query, &format!("[{}]", json::text(line)));
        }
        send("GET", "/v1/export", &format!("after={line}"), "");
    }
    let export = String::from_utf8(send("GET", "/v1/export", "", "").body).expect("responses are UTF-8");
    let lines = json::member(&export, "lines").expect("the export succeeds");
    assert_eq!(send("POST", "/v1/import", "dry_run=true", lines).status, 200);
});
