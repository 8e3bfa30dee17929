//! Unit tests of the simulated clients: their timing, requests and handling of responses.

use std::sync::Arc;

use super::{ClientPool, ResponseAction};
use crate::platform::InvocationTarget;
use crate::scenario::ExperimentScenario;
use crate::virtual_time::VirtualMicros;

/// Creates the client group described by `spec`, for three replicas in two regions.
fn clients(spec: &str) -> ClientPool {
    let text = format!(
        "title = 'x'\nseconds = 100\nwarmup_s = 10\n\
         places = [{{ region = 'eu', replicas = 2 }}, {{ region = 'us', replicas = 1 }}]\n\
         [[clients]]\nname = 'c'\n{spec}"
    );
    let scenario = Arc::new(ExperimentScenario::read(&text).unwrap_or_else(|error| panic!("{error}")));
    ClientPool::new(&scenario, &[0, 0, 1], 1)
}

/// Returns the method, path and body of a client's next request.
fn next_request(clients: &mut ClientPool, client: usize) -> (String, String, serde_json::Value) {
    let mut planned = clients.action(client);
    let request = planned.remove(0).request;
    let body = serde_json::from_slice(&request.body).unwrap_or_default();
    (request.method, request.path, body)
}

#[test]
fn clients_follow_their_placement_and_schedule() {
    let template = "does.requests = [{ type = 'gset', key = 'k' }]";
    let slots = |spec: &str| -> Vec<InvocationTarget> {
        let clients = clients(spec);
        (0..clients.len()).map(|client| clients.target(client)).collect()
    };
    assert_eq!(slots(&format!("every_ms = 10\n{template}")), [0, 1, 2].map(InvocationTarget::PlatformSlot));
    assert_eq!(slots(&format!("every_ms = 10\nat = 'first'\n{template}")), [InvocationTarget::PlatformSlot(0)]);
    assert_eq!(
        slots(&format!("every_ms = 10\nat = 'others'\nregion = 'eu'\n{template}")),
        [InvocationTarget::PlatformSlot(1)]
    );

    let mut steady = clients(&format!("every_ms = 1000\nstart_s = 5\nfor_s = 10\n{template}"));
    let first = steady.first(0).expect("there is time");
    assert!((15.0..16.0).contains(&first.as_s()), "{first:?}");
    assert_eq!(steady.next(0, first), Some(first + VirtualMicros::from_s(1.0)));
    assert_eq!(steady.next(0, VirtualMicros::from_s(24.5)), None, "its ten seconds are over");

    let mut twice = clients(&format!("every_ms = 1000\ndeeds = 2\n{template}"));
    twice.action(0);
    assert!(twice.next(0, VirtualMicros::from_s(20.0)).is_some());
    twice.action(0);
    assert_eq!(twice.next(0, VirtualMicros::from_s(21.0)), None);

    let mut random = clients(&format!("every_ms = 1000\nrhythm = 'poisson'\n{template}"));
    let at = VirtualMicros::from_s(20.0);
    let waits: Vec<f64> = (0..2_000).filter_map(|_| Some((random.next(0, at)? - at).as_s())).collect();
    let mean = waits.iter().sum::<f64>() / waits.len() as f64;
    assert!((0.93..1.07).contains(&mean), "{mean}");
}

#[test]
fn request_templates_are_expanded() {
    let spec = "every_ms = 10\ndoes.requests = [{ type = 'gset', key = 'a/{client}', operation = { add = ['{n}'] } }]";
    let mut clients = clients(spec);
    next_request(&mut clients, 2);
    let (method, path, body) = next_request(&mut clients, 2);
    assert_eq!((method.as_str(), path.as_str()), ("POST", "/v1/data/gset/a%2F2"));
    assert_eq!(body, serde_json::json!({ "add": ["1"] }));
}

#[test]
fn advertisements_are_shown_and_removed_at_limit() {
    let mut viewers = clients("every_ms = 10\ndoes.advertise.advertisements = 2");
    let mut planned = viewers.action(0);
    assert_eq!(planned.remove(0).then, ResponseAction::Show);
    let now = VirtualMicros::ZERO;
    let shown = viewers.follow_up(0, ResponseAction::Show, true, br#"{"value":["1"]}"#, now);
    assert_eq!(shown[0].request.path, "/v1/data/gcounter/shown-1");
    assert_eq!(shown[0].request.body, br#"{"increment":1}"#);
    assert!(viewers.follow_up(0, ResponseAction::Show, false, b"", now).is_empty(), "none is left");

    // An advertisement's impression limit is `shown_per_replica` (2.5) times the 3 replicas,
    // rounded to 8.
    let mut watch = clients("every_ms = 10\ndoes.take-down = { advertisements = 2, shown_per_replica = 2.5 }");
    assert_eq!(watch.advertised(), Some((2, 8)));
    let looks = watch.follow_up(0, ResponseAction::ReadCounters, true, br#"{"value":["0","1"]}"#, now);
    assert_eq!(looks.len(), 2);
    let check_limit = looks[1].then.clone();
    assert!(watch.follow_up(0, check_limit.clone(), true, br#"{"value":7}"#, now).is_empty());
    let taken = watch.follow_up(0, check_limit, true, br#"{"value":8}"#, now);
    assert_eq!(taken[0].request.body, br#"{"remove":["1"]}"#);
}

#[test]
fn client_changes_only_its_own_map_keys() {
    let mut clients = clients("every_ms = 10\ndoes.change-map = { keys = 10, percent = 50 }");
    let (_, _, body) = next_request(&mut clients, 1);
    // The 10 map keys are dealt out to three clients, so client 1 owns keys 1, 4 and 7. It updates
    // 50 % of them, which rounds to two.
    let fields = body["update"].as_object().expect("an object");
    assert_eq!(fields.len(), 2);
    assert!(fields.keys().all(|key| ["k1", "k4", "k7"].contains(&key.as_str())), "{fields:?}");
}

#[test]
fn post_updates_wall_and_follower_timelines() {
    let retwis = "{ users = 10, zipf = 1, follow = 0, post = 100, post_bytes = 270, id_bytes = 31 }";
    let mut clients = clients(&format!("every_ms = 10\ndoes.retwis = {retwis}"));
    let planned = clients.action(0).remove(0);
    let ResponseAction::Post { user, action: 0 } = planned.then else { panic!("{planned:?}") };
    let posts = clients.follow_up(
        0,
        ResponseAction::Post { user, action: 0 },
        true,
        br#"{"value":["3","4"]}"#,
        VirtualMicros::ZERO,
    );
    let body: serde_json::Value = serde_json::from_slice(&posts[0].request.body).expect("JSON");
    assert_eq!((posts[0].request.path.as_str(), body.as_array().map(Vec::len)), ("/v1/batch", Some(3)));
    let wall = body[0]["update"].as_object().expect("an object");
    let (id, value) = wall.iter().next().expect("one post");
    assert_eq!((id.len(), value["set"].as_str().map(str::len)), (31, Some(270)));
    assert_eq!(body[1]["key"], "timeline-3");
}

#[test]
fn fill_workload_writes_all_entries() {
    let mut clients = clients("at = 'first'\nevery_ms = 10\ndoes.fill = { entries = 5, bytes = 20, batch = 2 }");
    let sizes: Vec<usize> = (0..4)
        .map(|_| {
            clients.action(0).first().map_or(0, |planned| {
                let body: serde_json::Value = serde_json::from_slice(&planned.request.body).expect("JSON");
                assert_eq!(body[0]["set"].as_str().map(str::len), Some(20));
                body.as_array().map_or(0, Vec::len)
            })
        })
        .collect();
    assert_eq!(sizes, [2, 2, 1, 0]);
}
