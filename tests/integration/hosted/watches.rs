//! Checks for event streams and long polls, which run against every host.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use dayfly_conformance::http::TestResponse;
use dayfly_test_support::poll::await_that;
use serde_json::{Value, json};

use crate::hosted::{expect, json_of, send_request};

pub fn streams_report_changes(url: &str) -> Result<()> {
    let key = "/v1/data/gcounter/likes%2Fanna";
    let add = || increment(url, key, 7).map(drop);
    let first = subscribe_until(url, (key, ""), add, |event| event["value"] == 7)?;
    ensure!(first == json!({"key": "likes/anna", "type": "gcounter", "value": null}), "{first}");
    subscribe_until(url, ("/v1/data?prefix=likes%2F", ""), add, |event| event["values"][0]["value"] == 14)?;
    subscribe_until(url, ("/v1/members", ""), || Ok(()), |event| event["members"][0]["name"].is_string())?;

    let definition = json!({"from": {"prefix": "score/"}, "steps": [{"sum": "/value"}]});
    expect(url, "PUT", "/v1/views/total", &definition, 204)?;
    await_that(
        "the view exists",
        || Ok(send_request(url, "GET", "/v1/views/total", &[], &Value::Null)?.status == 200),
    )?;
    let score = || increment(url, "/v1/data/gcounter/score%2Fanna", 7).map(drop);
    let first = subscribe_until(url, ("/v1/views/total", ""), score, |event| event["value"] == 7)?;
    ensure!(first["value"] == 0, "{first}");

    let list = json!({"watches": [{"path": "/v1/data/gcounter/unchanged"}, {"path": key}]}).to_string();
    let first = subscribe_until(url, ("/v1/watch", &list), add, |event| event["changes"][1]["body"]["value"] == 21)?;
    ensure!(first["changes"][1]["body"]["value"] == 14, "{first}");
    Ok(())
}

/// Subscribes to `path`, by POST if there is a body. Calls `change` after the first event, and
/// reads until an event satisfies `is_wanted`. Returns the first event. Like a browser, it
/// reconnects when the stream closes, since Lambda sends one event per stream.
fn subscribe_until(
    url: &str,
    (path, body): (&str, &str),
    change: impl Fn() -> Result<()>,
    is_wanted: impl Fn(&Value) -> bool,
) -> Result<Value> {
    let (address, mut last_id, mut events) = (url.replace("http://", ""), String::new(), Vec::new());
    let received = await_that(path, || {
        let mut stream = TcpStream::connect(&address)?;
        stream.set_read_timeout(Some(Duration::from_secs(60)))?;
        let headers = format!("host: {address}\r\naccept: text/event-stream\r\nconnection: close\r\n{last_id}");
        let method = if body.is_empty() { "GET" } else { "POST" };
        write!(stream, "{method} {path} HTTP/1.1\r\ncontent-length: {}\r\n{headers}\r\n{body}", body.len())?;
        for line in BufReader::new(stream).lines() {
            let line = line?;
            if let Some(id) = line.strip_prefix("id: ") {
                last_id = format!("last-event-id: {id}\r\n");
            }
            let Some(event) = line.strip_prefix("data: ") else { continue };
            events.push(serde_json::from_str::<Value>(event)?);
            if events.len() == 1 {
                change()?;
            }
            if events.last().is_some_and(&is_wanted) {
                return Ok(true);
            }
        }
        Ok(false)
    });
    received.with_context(|| format!("{events:?}"))?;
    Ok(events.swap_remove(0))
}

pub fn long_polls_wait(url: &str) -> Result<()> {
    let key = "/v1/data/gcounter/awaited";
    let wait = ("prefer", "wait=20");
    let changed = read_during_increment(url, key, key, &[wait, ("if-none-match", "\"absent\"")])?;
    ensure!(json_of(&changed)["value"] == 1, "{changed:?}");
    let reached = read_during_increment(url, key, &format!("{key}?until=2"), &[wait])?;
    ensure!(json_of(&reached)["value"] == 2, "{reached:?}");

    let written = increment(url, key, 1)?;
    let after = ("dayfly-after", written.header("dayfly-context").context("a write has a token")?);
    let read = send_request(url, "GET", key, &[wait, after], &Value::Null)?;
    ensure!(json_of(&read)["value"] == 3, "{read:?}");

    // Long polls that time out.
    let (wait, etag) = (("prefer", "wait=2"), read.header("etag").context("a read has an etag")?);
    let unchanged = send_request(url, "GET", key, &[wait, after, ("if-none-match", etag)], &Value::Null)?;
    ensure!(unchanged.status == 304, "{unchanged:?}");
    let unreached = send_request(url, "GET", &format!("{key}?until=4"), &[wait], &Value::Null)?;
    ensure!(unreached.status == 503, "{unreached:?}");
    Ok(())
}

pub fn shared_watches_wait(url: &str) -> Result<()> {
    let path = |n: usize| format!("/v1/data/gcounter/shared-{n}");
    let poll = |list: &Value, wait| {
        Ok::<_, anyhow::Error>(json_of(&send_request(url, "POST", "/v1/watch", &[("prefer", wait)], list)?))
    };
    let mut list = json!({"watches": (0..300).map(|n| json!({"path": path(n)})).collect::<Value>()});
    let first = poll(&list, "wait=20")?;
    (0..300).for_each(|n| list["watches"][n]["etag"] = first["changes"][n]["etag"].clone());
    let changed = thread::scope(|threads| {
        let waiting = threads.spawn(|| poll(&list, "wait=25"));
        let unchanged = poll(&list, "wait=1")?;
        ensure!(unchanged == json!({"changes": []}) || unchanged["error"]["code"] == "not_yet", "{unchanged}");
        increment(url, &path(200), 1)?;
        waiting.join().expect("polling does not panic")
    })?;
    let changes = &changed["changes"];
    ensure!(changes[0]["index"] == 200 && changes[0]["body"]["value"] == 1 && changes[1].is_null(), "{changed}");
    Ok(())
}

/// Sends a read, increments `key` one second later, and returns the response to the read.
fn read_during_increment(url: &str, key: &str, path: &str, headers: &[(&str, &str)]) -> Result<TestResponse> {
    thread::scope(|threads| {
        let reading = threads.spawn(|| send_request(url, "GET", path, headers, &Value::Null));
        thread::sleep(Duration::from_secs(1));
        increment(url, key, 1)?;
        reading.join().expect("reading does not panic")
    })
}

fn increment(url: &str, key: &str, by: u64) -> Result<TestResponse> {
    expect(url, "POST", key, &json!({"increment": by}), 200)
}
