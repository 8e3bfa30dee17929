//! Measures the cost of one write in the component while a view covers all keys, at several store
//! sizes.

use std::time::Instant;

use anyhow::{Result, ensure};
use clap::Parser;
use dayfly_benches::BenchmarkArguments;
use dayfly_engine::contract::{Config, Frame, Receipt, Request, Verdict};
use dayfly_engine::{Instance, Limits, Rng, Runtime, SystemWorld, World, default_config};
use serde_json::{Value, json};

const ROUNDS: usize = 15;
const CHANGES: usize = 200;
const BATCH: u64 = 500;

fn main() -> Result<()> {
    let arguments = BenchmarkArguments::parse();
    let limits = Limits { instances: 1, memory_bytes: 4 << 30, ..Limits::default() };
    let runtime = Runtime::new(dayfly_embed::COMPONENT, limits)?;
    let small = json!({"from": {"prefix": "k000000"}, "steps": [{"map": "/key"}]});
    let views = [
        ("none", Value::Null),
        ("filter", json!([{"filter": {"/value": {"gte": 50}}}, {"map": "/key"}])),
        ("sum", json!([{"sum": "/value"}])),
        ("max", json!([{"max": "/value"}])),
        ("top", json!([{"top": 10, "by": "/value"}])),
        ("group", json!([{"count": true, "group_by": "/value"}])),
        ("union", json!([{"union": small}])),
    ];
    let mut measured = Vec::new();
    for keys in [1_000, 100_000, 1_000_000].into_iter().take(if arguments.quick { 2 } else { 3 }) {
        let mut instance = with_keys(&runtime, keys)?;
        for (view, steps) in views.iter().filter(|(view, _)| arguments.is_selected(&format!("views/{view}/{keys}"))) {
            let began = Instant::now();
            if !steps.is_null() {
                send_request(&mut instance, "PUT", "/v1/views/it", &json!({"from": {"prefix": "k"}, "steps": steps}))?;
            }
            while views_status(&mut instance)?["filling"] != 0 {
                instance.tick()?;
            }
            let (fill_ms, change_us) = (began.elapsed().as_secs_f64() * 1e3, change_us(&mut instance, keys)?);
            let status = views_status(&mut instance)?;
            ensure!(
                status["filling"] == 0 && steps.is_null() == (status["bytes"] == 0),
                "the view did not keep up: {status}"
            );
            if !arguments.json {
                println!(
                    "views/{view}/{keys}: increment {change_us:.1} µs, backfill {fill_ms:.0} ms, estimated memory {} bytes",
                    status["bytes"]
                );
            }
            measured.push(json!({"view": view, "keys": keys, "change_us": change_us, "fill_ms": fill_ms, "bytes": status["bytes"]}));
            send_request(&mut instance, "DELETE", "/v1/views/it", &Value::Null)?;
        }
    }
    if arguments.json {
        println!("{}", Value::from(measured));
    }
    Ok(())
}

fn with_keys(runtime: &Runtime, keys: u64) -> Result<Instance> {
    let mut instance = runtime.instantiate(SystemWorld)?;
    instance.start(&Config { bootstrap_ms: 0, store_bytes: 1 << 30, ..default_config("views") })?;
    instance.wake(SystemWorld.now_ms() + 3_000_000)?;
    for first in (0..keys).step_by(BATCH as usize) {
        let counter = |key| json!({"type": "gcounter", "key": format!("k{key:07}"), "increment": 1 + key % 100});
        send_request(&mut instance, "POST", "/v1/batch", &(first..first + BATCH).map(counter).collect())?;
    }
    Ok(instance)
}

/// Returns the median time in microseconds to increment a random key, including the view update.
fn change_us(instance: &mut Instance, keys: u64) -> Result<f64> {
    let (mut rng, increment, mut rounds) = (Rng::new(1), json!({"increment": 1}), Vec::new());
    for _ in 0..ROUNDS {
        let began = Instant::now();
        for _ in 0..CHANGES {
            send_request(instance, "POST", &format!("/v1/data/gcounter/k{:07}", rng.below(keys)), &increment)?;
        }
        rounds.push(began.elapsed().as_secs_f64() * 1e6 / CHANGES as f64);
    }
    rounds.sort_by(f64::total_cmp);
    Ok(rounds[ROUNDS / 2])
}

fn views_status(instance: &mut Instance) -> Result<Value> {
    Ok(serde_json::from_slice::<Value>(&send_request(instance, "GET", "/v1/status", &Value::Null)?)?["views"].take())
}

fn send_request(instance: &mut Instance, method: &str, path: &str, body: &Value) -> Result<Vec<u8>> {
    let body = if body.is_null() { Vec::new() } else { body.to_string().into_bytes() };
    let response = instance.invoke(&Request {
        method: method.into(),
        path: path.into(),
        query: String::new(),
        headers: Vec::new(),
        body,
    })?;
    ensure!(response.status < 300, "{method} {path}: {}", String::from_utf8_lossy(&response.body));
    let mut frames: Vec<Frame> = response.effects.frames;
    while let Some(frame) = frames.pop() {
        frames.extend(instance.settle(&[Receipt { id: frame.id, verdict: Verdict::Confirmed }])?.frames);
    }
    Ok(response.body)
}
