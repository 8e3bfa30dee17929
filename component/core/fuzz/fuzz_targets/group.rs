//! Fuzzes `POST /v1/group/KIND`, with the input as the whole body, and as a call's path and body.
//! No input may cause a panic or a response that is not JSON.

#![no_main]

use dayfly_core::config::Config;
use dayfly_core::http::Request;
use dayfly_core::replica::Replica;
use dayfly_core::time::{Timestamp, Turn};
use libfuzzer_sys::fuzz_target;

fuzz_target!(|text: &str| {
    let mut turn = Turn { now: Timestamp(1 << 40), chance: &mut || 7 };
    let (mut replica, _) = Replica::start(Config { bootstrap_ms: 0, ..Config::with_defaults("fuzz") }, &mut turn)
        .expect("the default configuration is valid");
    replica.wake(Timestamp(1 << 41), &mut turn);
    let bodies = [
        text.to_owned(),
        format!(r#"[{{"method":"GET","path":"/v1/{text}"}}]"#),
        format!(r#"[{{"method":"POST","path":"/v1/batch","body":{text}}}]"#),
    ];
    for path in ["/v1/group/reads", "/v1/group/writes", "/v1/group/mixed"] {
        for body in &bodies {
            let request =
                Request { method: "POST".into(), path: path.into(), body: body.clone().into(), ..Request::default() };
            let response = replica.invoke(&request, &mut turn).body;
            assert!(dayfly_core::json::check(str::from_utf8(&response).expect("responses are UTF-8")).is_ok());
        }
    }
});
