//! Tests that feed a session with scripted broker output, split at arbitrary points or corrupted.

mod frames;
mod link;

use crate::{Birth, Bounds, LOG_OFFSET, Names, Route, Source};
use amq_protocol::frame::{AMQPFrame, parse_frame};
use amq_protocol::protocol::basic::{AMQPMethod as Basic, AMQPProperties};
use amq_protocol::protocol::connection::AMQPMethod as Connecting;
use amq_protocol::protocol::{AMQPClass, basic, channel, connection, queue};

use self::frames::*;
use super::reader::FRAME_OVERHEAD;
use super::*;

const LOG_RANDOM: u64 = 7;

fn options() -> SessionOptions {
    SessionOptions {
        address: BrokerAddress::read("amqp://u:s3cret@h/v").expect("it is a URL"),
        names: Names::new("c").expect("it is a name"),
        bounds: Bounds { log_bytes: 32 << 20, ..Bounds::default() },
        name: "a".to_owned(),
        inbox_expires_ms: 60_000,
        heartbeat_s: 10,
        connect_ms: 5_000,
        birth: Birth { ms: 1_000, random: 5 },
    }
}

fn events(session: &mut AmqpSession) -> Vec<SessionEvent> {
    std::iter::from_fn(|| session.next_event()).collect()
}

fn ready() -> AmqpSession {
    let mut session = AmqpSession::new(options(), 0);
    session.receive(&until_ready(), 0);
    assert_eq!(events(&mut session), [SessionEvent::Ready { backlog: 3, servers: 2 }]);
    session.outgoing();
    session
}

/// Takes the session's outgoing bytes and decodes them into frames.
fn sent(session: &mut AmqpSession) -> Vec<AMQPFrame> {
    let bytes = session.outgoing();
    let (mut rest, mut frames) = (bytes.as_slice(), Vec::new());
    while !rest.is_empty() {
        let (left, frame) = parse_frame(rest).expect("it is AMQP");
        frames.push(frame);
        rest = left;
    }
    frames
}

fn frame(id: u64, route: Route<&str>, body: &[u8]) -> SessionFrame<'static> {
    let route = match route {
        Route::Anyone => Route::Anyone,
        Route::Log => Route::Log,
        _ => Route::Everyone,
    };
    SessionFrame { id, route, body: body.to_vec(), ttl_ms: None, stored_with: None }
}

/// Returns broker output that exercises most frame types, and the non-delivery events that it
/// should produce.
fn conversation() -> (Vec<u8>, Vec<SessionEvent>) {
    let long: Vec<u8> = (0..2_500_u32).map(|number| number.to_le_bytes()[0]).collect();
    let bytes = [
        until_ready(),
        plain("inbox", 1, b"one"),
        encode(&AMQPFrame::Heartbeat(0)),
        plain("combiner", 2, &long),
        returned("2"),
        acked(PUBLISH, 3, true),
        plain("inbox", 3, b""),
        connection_close(320, "CONNECTION_FORCED"),
    ]
    .concat();
    let settled = vec![(1, BrokerOutcome::Confirmed), (2, BrokerOutcome::Unroutable), (3, BrokerOutcome::Confirmed)];
    let broken = "consuming: CONNECTION_FORCED".to_owned();
    let events = vec![
        SessionEvent::Ready { backlog: 3, servers: 2 },
        SessionEvent::Settled(settled),
        SessionEvent::Broken(broken),
    ];
    (bytes, events)
}

/// Feeds `pieces` to a new session and returns its events. Deliveries are returned separately,
/// because the session discards those not taken before it ends.
fn run_session(pieces: &[&[u8]]) -> (Vec<SessionEvent>, Vec<SessionDelivery>) {
    let mut session = AmqpSession::new(options(), 0);
    for id in 1..=3 {
        session.publish(frame(id, Route::Anyone, b"x"));
    }
    let (mut actual, mut delivered) = (Vec::new(), Vec::new());
    for piece in pieces {
        session.receive(piece, 1);
        for event in events(&mut session) {
            match event {
                SessionEvent::Delivered(delivery) => delivered.push(delivery),
                event => actual.push(event),
            }
        }
    }
    (actual, delivered)
}

#[test]
fn events_do_not_depend_on_chunk_boundaries() {
    let (bytes, expected) = conversation();
    let before_the_end = bytes.len() - connection_close(320, "CONNECTION_FORCED").len();
    let (actual, all) = run_session(&[&bytes[..before_the_end], &bytes[before_the_end..]]);
    assert_eq!(actual, expected);
    let shape: Vec<_> = all.iter().map(|it| (it.tag, it.source, it.body.len(), it.redelivered)).collect();
    let expected_shape =
        [(1, Source::Inbox, 3, false), (2, Source::Combiner, 2_500, true), (3, Source::Inbox, 0, false)];
    assert_eq!(shape, expected_shape);
    for cut in 1..before_the_end {
        let (actual, delivered) = run_session(&[&bytes[..cut], &bytes[cut..before_the_end], &bytes[before_the_end..]]);
        assert_eq!(actual, expected, "cut at {cut}");
        assert_eq!(delivered, all, "cut at {cut}");
    }
    let bytewise: Vec<&[u8]> = bytes.chunks(1).collect();
    assert_eq!(run_session(&bytewise), (expected, all));
}

#[test]
fn corrupt_input_does_not_panic() {
    let (bytes, _) = conversation();
    // A fixed-seed xorshift generator is enough for fuzzing.
    let mut state = 0x2545_F491_4F6C_DD1D_u64;
    let mut random = || {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state
    };
    for _ in 0..3_000 {
        let mut bytes = bytes.clone();
        for _ in 0..=random() % 4 {
            let at = usize::try_from(random()).unwrap_or(0) % bytes.len();
            bytes[at] = random().to_le_bytes()[0];
        }
        let cut = usize::try_from(random()).unwrap_or(0) % bytes.len();
        run_session(&[&bytes[..cut], &bytes[cut..]]);
    }
    for length in 0..200 {
        let noise: Vec<u8> = (0..length).map(|_| random().to_le_bytes()[0]).collect();
        run_session(&[&noise]);
        run_session(&[&until_ready(), &noise]);
    }
}

/// Encodes a field table nested `depth` levels deep.
fn nested(depth: usize) -> Vec<u8> {
    let mut table = Vec::new();
    for _ in 0..depth {
        let mut outer = vec![1, b'k', b'F'];
        outer.extend(u32::try_from(table.len()).expect("the length fits in u32").to_be_bytes());
        outer.extend(table);
        table = outer;
    }
    table
}

fn raw(kind: u8, channel: u16, payload: &[u8]) -> Vec<u8> {
    let mut bytes = vec![kind];
    bytes.extend(channel.to_be_bytes());
    bytes.extend(u32::try_from(payload.len()).expect("the length fits in u32").to_be_bytes());
    bytes.extend(payload);
    bytes.push(0xCE);
    bytes
}

#[test]
fn nested_tables_do_not_overflow_the_stack() {
    let table = nested(15_000);
    let length = u32::try_from(table.len()).expect("the length fits in u32").to_be_bytes();
    let mut payload = vec![0, 10, 0, 10, 0, 9];
    payload.extend(length);
    payload.extend(&table);
    payload.extend([0, 0, 0, 5]);
    payload.extend(b"PLAIN");
    payload.extend([0, 0, 0, 0]);
    let mut session = AmqpSession::new(options(), 0);
    session.outgoing();
    session.receive(&raw(1, 0, &payload), 0);
    session.receive(&[tune(128 << 10, 0), open_ok(), declared(0, 0, 0), both_consuming()].concat(), 0);
    assert_eq!(events(&mut session), [SessionEvent::Ready { backlog: 0, servers: 0 }]);

    // Put the nested table in a message's `headers`, which precede the `message-id` that we parse.
    let mut payload = vec![0, 60, 0, 0];
    payload.extend(1_u64.to_be_bytes());
    payload.extend((1_u16 << 13 | 1 << 7).to_be_bytes());
    payload.extend(length);
    payload.extend(&table);
    payload.extend([1, b'i']);
    let deliver = basic::Deliver { consumer_tag: "inbox".into(), delivery_tag: 1, ..Default::default() };
    session.receive(&method(CONSUME, AMQPClass::Basic(Basic::Deliver(deliver))), 0);
    session.receive(&raw(2, CONSUME, &payload), 0);
    session.receive(&raw(3, CONSUME, b"b"), 0);
    let actual = events(&mut session);
    assert!(matches!(actual.as_slice(), [SessionEvent::Delivered(delivery)] if delivery.body == b"b"), "{actual:?}");
}

#[test]
fn oversized_frame_is_rejected_from_its_header() {
    let mut session = ready();
    session.receive(&[3, 0, 2, 0xFF, 0xFF, 0xFF, 0xFF], 0);
    let actual = events(&mut session);
    assert!(matches!(actual.as_slice(), [SessionEvent::Broken(reason)] if reason.contains("exceeds")), "{actual:?}");

    // A content header that declares a huge body is accepted, because no memory is reserved for the
    // declared size.
    let mut session = ready();
    let deliver = basic::Deliver { consumer_tag: "inbox".into(), delivery_tag: 1, ..Default::default() };
    session.receive(&method(CONSUME, AMQPClass::Basic(Basic::Deliver(deliver))), 0);
    let mut payload = vec![0, 60, 0, 0];
    payload.extend(u64::MAX.to_be_bytes());
    payload.extend([0, 0]);
    session.receive(&raw(2, CONSUME, &payload), 0);
    session.receive(&raw(3, CONSUME, b"b"), 0);
    assert_eq!(events(&mut session), []);
}

#[test]
fn non_amqp_server_is_detected() {
    for bytes in [&b"HTTP/1.1 400 Bad Request\r\n"[..], b"AMQP\0\0\x09\x01", b"\x15\x03\x03\0\x02\x02", b"H"] {
        let mut session = AmqpSession::new(options(), 0);
        session.receive(bytes, 0);
        let actual = events(&mut session);
        assert!(
            matches!(actual.as_slice(), [SessionEvent::Refused(it)] if it.contains("does not speak AMQP")),
            "{actual:?}"
        );
    }
    let mut session = AmqpSession::new(options(), 0);
    session.socket_ended("reset");
    let actual = events(&mut session);
    assert!(matches!(actual.as_slice(), [SessionEvent::Broken(it)] if it.contains("TLS")), "{actual:?}");
}

#[test]
fn queued_frames_are_split_and_published_when_ready() {
    let mut session = AmqpSession::new(options(), 0);
    let body: Vec<u8> = (0..10_000_u32).map(|number| number.to_be_bytes()[3]).collect();
    session.publish(frame(1, Route::Everyone, &body));
    session.publish(frame(2, Route::Anyone, b""));
    assert_eq!(session.outgoing(), b"AMQP\0\0\x09\x01");
    session.receive(&until_ready(), 0);
    let frames = sent(&mut session);
    let at = frames.iter().position(|it| matches!(it, AMQPFrame::Header(PUBLISH, ..))).expect("it is published");
    let AMQPFrame::Header(_, _, header) = &frames[at] else { panic!("expected a header frame") };
    assert_eq!(header.body_size, 10_000);
    assert_eq!(header.properties.delivery_mode(), &Some(2));
    let pieces: Vec<&Vec<u8>> = frames[at + 1..]
        .iter()
        .map_while(|it| if let AMQPFrame::Body(PUBLISH, piece) = it { Some(piece) } else { None })
        .collect();
    assert_eq!(pieces.len(), 3);
    assert!(pieces.iter().all(|piece| piece.len() <= 4_096 - FRAME_OVERHEAD));
    assert_eq!(pieces.into_iter().flatten().copied().collect::<Vec<u8>>(), body);
    // The last message has an empty body, so its content header is the final frame. The message is
    // `mandatory`, so its message id must be its confirm sequence number, 2. That id identifies the
    // message if the broker returns it.
    let Some(AMQPFrame::Header(_, _, last)) = frames.last() else { panic!("expected a header frame last") };
    assert_eq!(last.properties.message_id().as_ref().map(|id| id.as_str()), Some("2"));
    assert_eq!(session.in_flight(), 2);
    session.receive(&acked(PUBLISH, 2, true), 0);
    let actual = vec![(1, BrokerOutcome::Confirmed), (2, BrokerOutcome::Confirmed)];
    assert_eq!(events(&mut session), [SessionEvent::Ready { backlog: 3, servers: 2 }, SessionEvent::Settled(actual)]);
    assert_eq!(session.in_flight(), 0);
}

#[test]
fn publishing_pauses_while_blocked() {
    let mut session = ready();
    session.receive(&connecting(Connecting::Blocked(connection::Blocked { reason: "low on disk".into() })), 0);
    assert_eq!(session.blocked(), Some("low on disk"));
    session.publish(frame(1, Route::Everyone, b"x"));
    assert_eq!(session.outgoing(), b"");
    assert_eq!(session.in_flight(), 1);
    session.receive(&connecting(Connecting::Unblocked(connection::Unblocked {})), 0);
    assert_eq!(session.blocked(), None);
    assert_eq!(sent(&mut session).len(), 3);
}

#[test]
fn password_is_only_sent_to_the_broker() {
    let mut session = AmqpSession::new(options(), 0);
    assert!(!format!("{session:?}").contains("s3cret"));
    session.outgoing();
    session.receive(&start(), 0);
    let actual = session.outgoing();
    assert!(actual.windows(9).any(|window| window == b"\0u\0s3cret"));
    session.receive(&connection_close(403, "ACCESS_REFUSED"), 0);
    let actual = events(&mut session);
    let [SessionEvent::Refused(reason)] = actual.as_slice() else { panic!("{actual:?}") };
    assert!(reason.contains("`broker`") && reason.contains("user u") && !reason.contains("s3cret"), "{reason}");
    assert_eq!(sent(&mut session).len(), 1, "close-ok is sent");
}

#[test]
fn error_names_request_and_setting() {
    let upto = [start(), tune(0, 0), open_ok()].concat();
    let bind_ok = method(CONSUME, AMQPClass::Queue(queue::AMQPMethod::BindOk(queue::BindOk {})));
    let all = declared(0, 0, 0);
    let before_inbox = all.len() - declare_ok("dayfly.c.node.a", 0, 0).len() - bind_ok.len();
    let mut session = AmqpSession::new(options(), 0);
    session.receive(&upto, 0);
    session.receive(&all[..before_inbox], 0);
    session.receive(&channel_close(CONSUME, 406, "inequivalent arg 'x-expires'"), 0);
    let actual = events(&mut session);
    let [SessionEvent::Refused(reason)] = actual.as_slice() else { panic!("{actual:?}") };
    assert!(reason.contains("declaring the queue dayfly.c.node.a") && reason.contains("`inbox_mib`"), "{reason}");

    let mut session = ready();
    session.publish(frame(4, Route::Everyone, b"x"));
    session.receive(&channel_close(PUBLISH, 404, "no exchange"), 0);
    assert_eq!(events(&mut session), [SessionEvent::Broken("publishing: no exchange".to_owned())]);
    assert_eq!(session.take_unsettled(), [4]);
}

#[test]
fn existing_queue_keeps_its_type() {
    let mut session = AmqpSession::new(options(), 0);
    session.receive(&[start(), tune(0, 0), open_ok()].concat(), 0);
    let bind_ok = method(CONSUME, AMQPClass::Queue(queue::AMQPMethod::BindOk(queue::BindOk {})));
    let all = declared(0, 0, 0);
    session.receive(&all[..all.len() - declare_ok("dayfly.c.node.a", 0, 0).len() - bind_ok.len()], 0);
    let reply_text = "PRECONDITION_FAILED - inequivalent arg 'x-queue-type' for queue 'dayfly.c.node.a' in vhost 'v'";
    let types = |session: &mut AmqpSession| -> Vec<(String, bool)> {
        let declared = sent(session).into_iter().filter_map(|frame| match frame {
            AMQPFrame::Method(CONSUME, AMQPClass::Queue(queue::AMQPMethod::Declare(declare))) => Some(declare),
            _ => None,
        });
        declared
            .filter(|it| !it.passive)
            .map(|it| (it.queue.to_string(), it.arguments.contains_key("x-queue-type")))
            .collect()
    };
    let named = |inbox: bool| {
        [("anyone", true), ("combiner", true), ("log", true), ("node.a", inbox)]
            .map(|(name, has_type)| (format!("dayfly.c.{name}"), has_type))
    };
    assert_eq!(types(&mut session), named(true));
    session.receive(&channel_close(CONSUME, 406, reply_text), 0);
    assert_eq!(types(&mut session), named(false));
    session.receive(&[channel_open_ok(CONSUME), all_declared(3, 0, 2), both_consuming()].concat(), 0);
    assert_eq!(events(&mut session), [SessionEvent::Ready { backlog: 3, servers: 2 }]);
}

#[test]
fn missing_log_is_created_and_reported_once() {
    assert!(!ready().take_absent_log());
    let mut session = AmqpSession::new(options(), 0);
    session.receive(&[start(), tune(0, 0), open_ok(), channels_open()].concat(), 0);
    session.receive(&channel_close(CONSUME, 404, "NOT_FOUND - no queue 'dayfly.c.log' in vhost 'v'"), 0);
    session.receive(&[channel_open_ok(CONSUME), all_declared(3, 0, 2), both_consuming()].concat(), 0);
    assert_eq!(events(&mut session), [SessionEvent::Ready { backlog: 3, servers: 2 }]);
    assert!(session.take_absent_log() && !session.take_absent_log());
}

#[test]
fn ready_precedes_early_deliveries() {
    let mut session = AmqpSession::new(options(), 0);
    session.receive(&[start(), tune(0, 0), open_ok(), declared(3, 0, 2)].concat(), 0);
    // The broker sends each `consume-ok` only after the queue has registered the consumer. Simulate
    // the inbox's `consume-ok` arriving after the replies to later requests.
    let qos_ok = || method(CONSUME, AMQPClass::Basic(Basic::QosOk(basic::QosOk {})));
    let consume_ok = |tag: &str| {
        let ok = basic::ConsumeOk { consumer_tag: tag.into() };
        method(CONSUME, AMQPClass::Basic(Basic::ConsumeOk(ok)))
    };
    let early = [qos_ok(), qos_ok(), consume_ok("combiner"), plain("combiner", 1, b"x")].concat();
    session.receive(&early, 0);
    assert_eq!(events(&mut session), []);
    session.receive(&consume_ok("inbox"), 0);
    let actual = events(&mut session);
    assert!(matches!(actual.as_slice(), [SessionEvent::Ready { .. }, SessionEvent::Delivered(_)]), "{actual:?}");
}

#[test]
fn newer_session_takes_over_inbox() {
    let mut session = AmqpSession::new(options(), 0);
    session.receive(&[start(), tune(0, 0), open_ok()].concat(), 0);
    session.outgoing();
    session.receive(&declared(1, 1, 0), 100);
    let frames = sent(&mut session);
    let id = frames.iter().find_map(|it| match it {
        AMQPFrame::Header(PUBLISH, _, header) => header.properties.message_id().as_ref().map(|id| id.to_string()),
        _ => None,
    });
    assert_eq!(id.as_deref(), Some("1000-5"));
    // Simulate an older connection that never stops consuming the inbox. The session must keep
    // polling the inbox's consumer count until its wait for that connection times out.
    let mut now_ms = 100;
    let mut polls = 0;
    loop {
        now_ms = session.next_tick_ms().expect("a timer is pending").max(now_ms);
        session.tick(now_ms);
        let frames = sent(&mut session);
        if !frames.iter().any(|it| matches!(it, AMQPFrame::Method(_, AMQPClass::Queue(_)))) {
            break;
        }
        polls += 1;
        session.receive(&declare_ok("dayfly.c.node.a", 7, 1), now_ms);
    }
    assert!(now_ms >= 1_100 && polls > 10, "{polls} polls until {now_ms} ms");
    session.receive(&both_consuming(), now_ms);
    assert_eq!(events(&mut session), [SessionEvent::Ready { backlog: 7, servers: 0 }]);

    // A connection claims an inbox by sending a `dayfly.take-over` message whose id is its creation
    // time and a random number. This session's id is `1000-5`. It must ignore an older sender
    // (`1000-4`) and give up the inbox to a newer one (`1000-6`).
    let actual = |id: &str| AMQPProperties::default().with_type("dayfly.take-over".into()).with_message_id(id.into());
    session.receive(&delivery(CONSUME, "inbox", 1, actual("1000-4"), b"x"), now_ms);
    assert_eq!(events(&mut session), []);
    session.receive(&delivery(CONSUME, "inbox", 2, actual("1000-6"), b"x"), now_ms);
    assert_eq!(events(&mut session), [SessionEvent::TakenOver]);
}

#[test]
fn forwarded_messages_are_delivered_and_reported_once() {
    use amq_protocol::types::{AMQPValue, FieldArray, FieldTable};
    let mut session = ready();
    for (tag, name, warns) in [(1, "x-other", false), (2, "x-received-from", true), (3, "x-received-from", false)] {
        let mut headers = FieldTable::default();
        headers.insert(name.into(), AMQPValue::FieldArray(FieldArray::default()));
        session.receive(&delivery(CONSUME, "inbox", tag, AMQPProperties::default().with_headers(headers), b"x"), 0);
        assert_eq!(session.take_warning().is_some(), warns, "delivery {tag}");
        assert_eq!(events(&mut session).len(), 1);
    }
}

#[test]
fn untaken_anyone_deliveries_are_requeued() {
    let mut session = ready();
    session.serve_anyone(true);
    assert_eq!(sent(&mut session).len(), 2);
    session.receive(&consuming(CONSUME, "anyone"), 0);
    session.receive(&[plain("anyone", 1, b"a"), plain("inbox", 2, b"b"), plain("anyone", 3, b"c")].concat(), 0);
    let first = session.next_event();
    assert!(
        matches!(first, Some(SessionEvent::Delivered(SessionDelivery { tag: 1, source: Source::Anyone, .. }))),
        "{first:?}"
    );
    session.serve_anyone(false);
    session.receive(&plain("anyone", 4, b"d"), 0);
    let nacked: Vec<u64> = sent(&mut session)
        .iter()
        .filter_map(|it| match it {
            AMQPFrame::Method(_, AMQPClass::Basic(Basic::Nack(nack))) => Some(nack.delivery_tag),
            _ => None,
        })
        .collect();
    assert_eq!(nacked, [3, 4]);
    let rest = events(&mut session);
    assert!(matches!(rest.as_slice(), [SessionEvent::Delivered(SessionDelivery { tag: 2, .. })]), "{rest:?}");
    // Tag 99 was never delivered. The session must ignore it, since acknowledging it would make the
    // broker close the channel.
    session.acknowledge(&[1, 2, 99]);
    let ack = basic::Ack { delivery_tag: 2, multiple: true };
    assert_eq!(session.outgoing(), b"", "the ack is deferred");
    let due_ms = session.next_tick_ms().expect("the ack has a deadline");
    session.tick(due_ms);
    assert_eq!(sent(&mut session), [AMQPFrame::Method(CONSUME, AMQPClass::Basic(Basic::Ack(ack)))]);
    // Resume consuming the shared request queue while the broker has not yet confirmed the earlier
    // cancel. The session must send nothing until `cancel-ok` arrives.
    session.serve_anyone(true);
    assert_eq!(session.outgoing(), b"");
    let ok = basic::CancelOk { consumer_tag: "anyone".into() };
    session.receive(&method(CONSUME, AMQPClass::Basic(Basic::CancelOk(ok))), 0);
    assert_eq!(sent(&mut session).len(), 2);
}

#[test]
fn unexpected_cancel_breaks_session() {
    let cancel = |tag: &str| {
        let cancel = basic::Cancel { consumer_tag: tag.into(), nowait: true };
        method(CONSUME, AMQPClass::Basic(Basic::Cancel(cancel)))
    };
    let mut session = ready();
    session.receive(&cancel("combiner"), 0);
    let actual = events(&mut session);
    assert!(matches!(actual.as_slice(), [SessionEvent::Broken(it)] if it.contains("dayfly.c.combiner")), "{actual:?}");
    let mut session = ready();
    session.delete_inbox();
    session.receive(&cancel("inbox"), 0);
    assert_eq!(events(&mut session), []);
}

#[test]
fn heartbeats_are_sent_and_time_out() {
    let mut session = ready();
    assert_eq!(session.next_tick_ms(), Some(5_000));
    session.tick(4_999);
    assert_eq!(session.outgoing(), b"");
    session.tick(5_000);
    assert_eq!(sent(&mut session), [AMQPFrame::Heartbeat(0)]);
    assert_eq!(session.next_tick_ms(), Some(10_000));
    session.receive(&encode(&AMQPFrame::Heartbeat(0)), 9_000);
    session.tick(28_999);
    assert_eq!(events(&mut session), []);
    session.tick(29_000);
    let actual = events(&mut session);
    assert!(
        matches!(actual.as_slice(), [SessionEvent::Broken(it)] if it.contains("missed its heartbeats")),
        "{actual:?}"
    );
    assert_eq!(session.next_tick_ms(), None);
}

#[test]
fn handshake_times_out() {
    let mut session = AmqpSession::new(options(), 1_000);
    session.receive(&start(), 2_000);
    assert_eq!(session.next_tick_ms(), Some(6_000));
    session.tick(6_000);
    let actual = events(&mut session);
    assert!(matches!(actual.as_slice(), [SessionEvent::Broken(it)] if it.contains("5000 ms")), "{actual:?}");
}

#[test]
fn log_is_read_in_batches_up_to_marker() {
    let mut session = ready();
    let closed = method(LOG, AMQPClass::Channel(channel::AMQPMethod::CloseOk(channel::CloseOk {})));
    let at = |offset: u64| {
        let mut headers = amq_protocol::types::FieldTable::default();
        headers.insert(LOG_OFFSET.into(), amq_protocol::types::AMQPValue::LongLongInt(offset as i64));
        AMQPProperties::default().with_headers(headers)
    };
    let mark = |offset, random: u64| {
        at(offset).with_type("dayfly.log-end".into()).with_message_id(format!("{random:016x}").into())
    };
    session.read_log(LogCursor::OLDEST, LOG_RANDOM);
    assert_eq!(sent(&mut session).len(), 7);
    session.receive(&[channel_open_ok(LOG), select_ok(LOG), consuming(LOG, "log"), acked(LOG, 1, false)].concat(), 0);
    session.receive(&[delivery(LOG, "log", 1, mark(364, LOG_RANDOM), b"end"), closed.clone()].concat(), 0);
    assert_eq!(events(&mut session), [SessionEvent::LogBatch(Vec::new(), LogCursor::OLDEST)]);
    assert_eq!(sent(&mut session).len(), 4, "the channel is replaced");
    session.receive(&[channel_open_ok(LOG), consuming(LOG, "log")].concat(), 0);
    (1..=64).for_each(|tag| session.receive(&delivery(LOG, "log", tag, mark(tag - 1, 6), b"end"), 0));
    assert_eq!(sent(&mut session).len(), 1, "foreign marks are acknowledged");
    (65..=364).for_each(|tag| session.receive(&delivery(LOG, "log", tag, at(tag - 1), b"m"), 0));
    assert_eq!(session.outgoing(), b"", "nothing has been taken");
    for (length, last) in [(LOG_BATCH_MESSAGES_MAX, 319), (300 - LOG_BATCH_MESSAGES_MAX, 363)] {
        let Some(SessionEvent::LogBatch(batch, cursor)) = session.next_event() else { panic!("no batch") };
        assert_eq!((batch.len(), cursor.position()), (length, Some(LogPosition::new(last, None, b"m"))));
    }
    let ack = basic::Ack { delivery_tag: 364, multiple: true };
    assert_eq!(sent(&mut session), [AMQPFrame::Method(LOG, AMQPClass::Basic(Basic::Ack(ack)))]);
    session.receive(&delivery(LOG, "log", 365, mark(364, LOG_RANDOM), b"end"), 0);
    session.receive(&delivery(LOG, "log", 366, at(365), b"later"), 0);
    assert!(matches!(events(&mut session)[..], [SessionEvent::LogEnd(_)]));
    // Request another log read while the previous read's channel is still closing. The new read
    // must start only after `close-ok` arrives.
    session.outgoing();
    session.read_log(LogCursor::OLDEST, LOG_RANDOM);
    assert_eq!(session.outgoing(), b"");
    session.receive(&closed, 0);
    assert_eq!(sent(&mut session).len(), 7);
}

#[test]
fn graceful_close_discards_deliveries() {
    let mut session = ready();
    session.receive(&plain("inbox", 1, b"late"), 0);
    session.close();
    assert_eq!(sent(&mut session).len(), 1);
    session.receive(&plain("inbox", 2, b"later"), 0);
    session.receive(&connecting(Connecting::CloseOk(connection::CloseOk {})), 0);
    assert_eq!(events(&mut session), [SessionEvent::Closed]);
    session.close();
    session.socket_ended("done");
    session.receive(&[1, 2, 3], 0);
    assert_eq!(events(&mut session), []);
}

/// An ack must be held back and written together with the next publish. If it were sent alone,
/// Nagle's algorithm would delay that publish.
#[test]
fn deferred_ack_precedes_next_publish() {
    let mut session = ready();
    session.receive(&plain("inbox", 1, b"a"), 0);
    assert_eq!(events(&mut session).len(), 1);
    session.acknowledge(&[1]);
    assert_eq!(session.outgoing(), b"");
    session.publish(frame(7, Route::Everyone, b"x"));
    let sent = sent(&mut session);
    assert!(matches!(&sent[0], AMQPFrame::Method(CONSUME, AMQPClass::Basic(Basic::Ack(_)))), "{sent:?}");
    assert!(matches!(&sent[1], AMQPFrame::Method(PUBLISH, AMQPClass::Basic(Basic::Publish(_)))), "{sent:?}");
}
