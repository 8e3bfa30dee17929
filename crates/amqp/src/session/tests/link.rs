//! Tests of [`SessionLink`] with a scripted AMQP library.

use proptest::prelude::*;

use super::*;
use crate::protocol_page::{assert_documented, yes_no};
use crate::{Ack, LOG_MARK, TAKE_OVER};
use TransportCommand::{Call, Connect, Disconnect};

const BIRTH: Birth = Birth { ms: 1_000, random: 5 };
const READY: SessionEvent = SessionEvent::Ready { backlog: 3, servers: 0 };
const NO_QUEUE: &str = "NOT_FOUND - no queue 'q' in vhost '/'";

fn connecting() -> SessionLink {
    connecting_to(options().address.into())
}

fn connecting_to(addresses: BrokerAddresses) -> SessionLink {
    connecting_with(addresses, None)
}

fn connecting_with(addresses: BrokerAddresses, setup_ms: Option<u64>) -> SessionLink {
    let SessionOptions { names, bounds, inbox_expires_ms, .. } = options();
    let (name, hints) = ("NAME".to_owned(), crate::Hints::GENERAL);
    let settings = LinkSettings {
        addresses,
        ca: None,
        names,
        bounds,
        name,
        inbox_expires_ms,
        has_exclusive_inbox: false,
        hints,
        setup_ms,
    };
    let mut link = SessionLink::new(settings, LinkTransport::Library);
    link.connect(BIRTH, 0);
    link
}

fn connected() -> SessionLink {
    let mut link = connecting();
    serve(&mut link, 0);
    assert_eq!(taken(&mut link), [READY]);
    link
}

fn suspended() -> SessionLink {
    let mut link = connected();
    link.suspend(0);
    serve(&mut link, 0);
    assert_eq!(taken(&mut link), [SessionEvent::Closed]);
    link
}

fn taken(link: &mut SessionLink) -> Vec<SessionEvent> {
    std::iter::from_fn(|| link.next_event()).collect()
}

/// Replies to the pending commands as a broker whose queues have this many consumers. Publishes
/// stay unconfirmed.
fn reply(link: &mut SessionLink, consumers: u32) -> Vec<TransportCommand> {
    reply_at(link, consumers, 0)
}

fn reply_at(link: &mut SessionLink, consumers: u32, now_ms: u64) -> Vec<TransportCommand> {
    let commands = link.take_commands();
    let current = commands.rsplit(|command| *command == Disconnect).next().unwrap_or_default();
    let replies = current.iter().filter_map(|command| match command {
        Connect => Some(TransportEvent::Opened { product: "RabbitMQ".to_owned(), version: "4.0".to_owned() }),
        Call(_, ChannelCall::Publish(_) | ChannelCall::Ack(_) | ChannelCall::Requeue(_)) | Disconnect => None,
        Call(number, _) => Some(TransportEvent::Channel(*number, ChannelReport::Replied { messages: 3, consumers })),
        TransportCommand::Close => Some(TransportEvent::Closed),
        TransportCommand::Write(_) => panic!("a library gets no bytes"),
    });
    link.handle(replies, now_ms);
    commands
}

fn serve(link: &mut SessionLink, consumers: u32) -> Vec<TransportCommand> {
    std::iter::repeat_with(|| reply(link, consumers)).take_while(|commands| !commands.is_empty()).flatten().collect()
}

fn report(link: &mut SessionLink, number: u16, report: ChannelReport) {
    link.handle([TransportEvent::Channel(number, report)], 0);
}

fn delivery(tag: u64) -> LibraryDelivery {
    LibraryDelivery { consumer: "inbox".to_owned(), tag, ..LibraryDelivery::default() }
}

fn reset() -> TransportEvent {
    TransportEvent::Ended(TransportFailure::Reset, "reset".to_owned())
}

#[test]
fn control_messages_are_documented() {
    let mut reader = connected();
    reader.read_log(LogCursor::default(), 0xab);
    for (mut link, id, id_form) in
        [(connecting(), "1000-5", "`TIME-RANDOM`"), (reader, "00000000000000ab", "16 random hexadecimal digits")]
    {
        let Some(Call(_, ChannelCall::Publish(message))) = serve(&mut link, 1).pop() else { panic!("no publish") };
        assert_eq!((message.id.as_deref(), message.exchange.as_str(), message.persistent), (Some(id), "", false));
        assert_documented(&format!(
            "| `{}` | `{}` | {id_form} | {} | {} | `{}` |",
            message.kind.expect("a control message has a type"),
            message.routing_key,
            message.expiration.as_deref().unwrap_or("none"),
            yes_no(message.mandatory),
            String::from_utf8_lossy(&message.body),
        ));
    }
    assert_documented(&format!("at most {LOG_BATCH_MESSAGES_MAX} messages and {LOG_BATCH_BYTES_MAX} bytes"));
}

#[test]
fn each_address_is_tried_before_a_failure_is_reported() {
    let read = |list| BrokerAddresses::read(list, 4, BrokerAddress::read);
    assert!(read("amqp://a/v,amqp://b/w").is_err_and(|reason| reason.contains("virtual hosts")));
    let mut link = connecting_to(read("amqp://a, amqp://b,amqp://c").unwrap());
    let host = |link: &SessionLink| link.settings().addresses.current().host.clone();
    assert_eq!((host(&link), link.take_commands()), ("b".to_owned(), vec![Connect]));
    link.handle([reset()], 0);
    assert_eq!(
        (host(&link), link.take_commands(), taken(&mut link)),
        ("c".to_owned(), vec![Disconnect, Connect], vec![])
    );
    // This node accepts the connection, but never responds.
    link.tick(link.next_tick_ms().unwrap());
    assert_eq!((host(&link), link.next_tick_ms(), taken(&mut link)), ("a".to_owned(), Some(6_000), vec![]));
    link.handle([reset()], 3_000);
    assert!(matches!(taken(&mut link)[..], [SessionEvent::Broken(_)]));

    link.connect(BIRTH, 0);
    serve(&mut link, 0);
    assert_eq!((host(&link), taken(&mut link)), ("b".to_owned(), vec![READY]));
    link.fail_unconfirmed(0);
    assert!(matches!(&taken(&mut link)[..], [SessionEvent::Broken(it)] if it.contains("b:5672 stopped confirming")));
    assert_eq!(host(&link), "c");
}

#[test]
fn confirms_and_returns_settle_frames_in_order() {
    let mut link = connected();
    (1..=3).for_each(|id| link.publish(frame(id, Route::Anyone, b"x")));
    report(&mut link, PUBLISH, ChannelReport::Nacked(Ack { tag: 3, multiple: false }));
    report(&mut link, PUBLISH, ChannelReport::Returned(Some("2".to_owned())));
    report(&mut link, PUBLISH, ChannelReport::Acked(Ack { tag: 2, multiple: true }));
    let outcomes = vec![(1, BrokerOutcome::Confirmed), (2, BrokerOutcome::Unroutable), (3, BrokerOutcome::Failed)];
    assert_eq!(taken(&mut link), [SessionEvent::Settled(outcomes)]);
}

#[test]
fn suspending_takes_one_request_and_resuming_declares_nothing() {
    let mut link = connected();
    for _ in 0..3 {
        report(&mut link, CONSUME, ChannelReport::Delivered(delivery(1)));
        assert!(matches!(taken(&mut link)[..], [SessionEvent::Delivered(_)]));
        link.acknowledge(&[1]);
        link.suspend(0);
        // The broker requeues this late delivery, so the host must not see it.
        report(&mut link, CONSUME, ChannelReport::Delivered(delivery(2)));
        let ack = ChannelCall::Ack(Ack { tag: 1, multiple: false });
        assert_eq!(reply(&mut link, 0), [Call(CONSUME, ack), Call(CONSUME, ChannelCall::Close)]);
        assert_eq!(taken(&mut link), [SessionEvent::Closed]);
        serve(&mut link, 0);
        link.connect(BIRTH, 0);
        let (checks, consumers) = (reply(&mut link, 0), reply(&mut link, 0));
        assert!(matches!(checks[..], [Call(_, ChannelCall::CheckQueue(_)), Call(_, ChannelCall::CheckQueue(_))]));
        assert!(matches!(consumers[..], [Call(_, ChannelCall::Consume { .. }), Call(_, ChannelCall::Consume { .. })]));
        assert_eq!(taken(&mut link), [READY]);
        assert!(!link.take_abandoned() && !link.take_log_doubt());
    }
}

#[test]
fn connection_that_died_while_suspended_is_replaced_silently() {
    let failures: [fn(&mut SessionLink); 3] = [
        |link| link.handle([reset()], 0),
        |link| link.tick(2_000),
        |link| report(link, PUBLISH, ChannelReport::Rejected(404, NO_QUEUE.to_owned())),
    ];
    for fail in failures {
        let mut link = suspended();
        link.connect(BIRTH, 0);
        link.take_commands();
        fail(&mut link);
        assert_eq!(serve(&mut link, 0)[..2], [Disconnect, Connect]);
        assert_eq!(taken(&mut link), [READY]);
        assert!(!link.take_abandoned());
    }
    let mut link = suspended();
    link.connect(BIRTH, 40_000);
    assert_eq!(link.take_commands(), [Disconnect, Connect]);
}

#[test]
fn missing_earlier_inbox_casts_doubt_on_the_log() {
    let mut link = connected();
    link.handle([reset()], 0);
    link.connect(BIRTH, 0);
    reply(&mut link, 0);
    assert_eq!(link.take_commands()[3], Call(CONSUME, ChannelCall::CheckQueue("dayfly.c.node.NAME".to_owned())));
    for number in [PUBLISH, CONSUME, CONSUME] {
        report(&mut link, number, ChannelReport::Replied { messages: 0, consumers: 0 });
    }
    report(&mut link, CONSUME, ChannelReport::Rejected(404, NO_QUEUE.to_owned()));
    serve(&mut link, 0);
    assert_eq!(taken(&mut link), [READY]);
    assert!(link.take_log_doubt());
}

#[test]
fn unconfirmed_close_is_abandoned() {
    for stop in [SessionLink::suspend, SessionLink::close, SessionLink::retire] {
        for is_reset in [false, true] {
            let mut link = connected();
            stop(&mut link, 0);
            assert_eq!((link.is_closing(), link.next_tick_ms()), (true, Some(2_000)));
            if is_reset {
                link.handle([reset()], 0)
            } else {
                link.tick(2_000)
            }
            assert_eq!(taken(&mut link), [SessionEvent::Closed]);
            assert_eq!((link.take_abandoned(), link.take_commands()), (true, vec![Disconnect]));
        }
    }
}

#[test]
fn suspended_link_can_retire() {
    let mut link = suspended();
    link.retire(0);
    let delete = Call(PUBLISH, ChannelCall::DeleteQueue("dayfly.c.node.NAME".to_owned()));
    assert_eq!(serve(&mut link, 0), [delete, TransportCommand::Close, Disconnect]);
}

#[test]
fn probe_breaks_only_a_silent_connection() {
    let mut link = connected();
    link.probe(0);
    serve(&mut link, 0);
    link.tick(2_000);
    assert!(link.is_ready() && !link.is_probing());
    link.probe(2_000);
    link.tick(4_000);
    assert!(matches!(taken(&mut link)[..], [SessionEvent::Broken(_)]));
}

#[test]
fn own_work_does_not_count_towards_a_probe() {
    let mut link = connected();
    link.probe(0);
    link.note_busy(3_000);
    link.tick(4_999);
    assert!(link.is_probing());
    link.tick(5_000);
    assert!(matches!(taken(&mut link)[..], [SessionEvent::Broken(_)]));
}

#[test]
fn ack_waits_for_the_next_publish_or_a_second() {
    let mut link = connected();
    let ack = |tag| Call(CONSUME, ChannelCall::Ack(Ack { tag, multiple: false }));
    for tag in [1, 2] {
        report(&mut link, CONSUME, ChannelReport::Delivered(delivery(tag)));
    }
    link.acknowledge(&[1]);
    assert_eq!(link.take_commands(), []);
    link.publish(frame(1, Route::Everyone, b"x"));
    assert!(matches!(&link.take_commands()[..], [first, Call(PUBLISH, ChannelCall::Publish(_))] if *first == ack(1)));
    link.acknowledge(&[2]);
    assert_eq!((link.take_commands(), link.next_tick_ms()), (vec![], Some(1_000)));
    link.tick(1_000);
    assert_eq!(link.take_commands(), [ack(2)]);
    assert_ne!(link.next_tick_ms(), Some(1_000));
}

#[test]
fn blocked_connection_holds_frames() {
    let mut link = connected();
    link.handle([TransportEvent::Blocked(Some("low on memory".to_owned()))], 0);
    link.publish(frame(1, Route::Everyone, b"x"));
    link.probe(0);
    assert_eq!((link.take_commands(), link.blocked()), (vec![], Some("low on memory")));
    link.handle([TransportEvent::Blocked(None)], 0);
    assert!(matches!(link.take_commands()[..], [Call(PUBLISH, ChannelCall::Publish(_))]));
}

proptest! {
    #[test]
    fn link_recovers_from_any_sequence_of_calls(steps in prop::collection::vec((0..24_u8, 0..5_u16), 0..60)) {
        let mut link = connected();
        for (step, number) in steps {
            let tag = u64::from(number);
            let control = |kind: &str, id: &str| {
                let (kind, id) = (Some(kind.to_owned()), Some(id.to_owned()));
                ChannelReport::Delivered(LibraryDelivery { kind, id, ..delivery(1) })
            };
            match step {
                0 | 1 => link.connect(BIRTH, 0),
                2 => link.suspend(0),
                3 => link.retire(0),
                4 => link.probe(0),
                5 => link.tick(tag * 1_000),
                6 => link.read_log(LogCursor::default(), 0),
                7 => link.serve_anyone(number > 1),
                8 => link.acknowledge(&[tag]),
                9 => link.publish(frame(tag, Route::Anyone, b"x")),
                10 => link.handle([reset()], 0),
                11 => link.handle([TransportEvent::Received(until_ready())], 0),
                12 => report(&mut link, CONSUME, ChannelReport::Delivered(delivery(tag))),
                13 => report(&mut link, number, ChannelReport::Acked(Ack { tag, multiple: true })),
                14 => report(&mut link, number, ChannelReport::Rejected(404, NO_QUEUE.to_owned())),
                15 => report(&mut link, number, control(TAKE_OVER, "2000-1")),
                16 => report(&mut link, number, control(LOG_MARK, "0000000000000000")),
                17 | 18 => drop(taken(&mut link)),
                _ => drop(reply(&mut link, 0)),
            }
        }
        link.close(0);
        link.connect(BIRTH, 0);
        link.tick(2_000);
        serve(&mut link, 0);
        prop_assert_eq!(taken(&mut link), [READY]);
    }
}

#[test]
fn a_slow_setup_continues_while_the_broker_responds() {
    let mut link = connecting_with(options().address.into(), Some(2_000));
    for now_ms in [0, 1_500, 3_000] {
        link.tick(now_ms);
        assert_eq!(taken(&mut link), []);
        reply_at(&mut link, 0, now_ms);
    }
    serve(&mut link, 0);
    assert_eq!(taken(&mut link), [READY]);
}

#[test]
fn the_setup_limit_counts_from_a_response() {
    let mut link = connecting_with(options().address.into(), Some(2_000));
    link.tick(4_000);
    link.handle([TransportEvent::Opened { product: "RabbitMQ".to_owned(), version: "4.0".to_owned() }], 4_000);
    link.tick(5_999);
    assert_eq!(taken(&mut link), []);
    link.tick(6_000);
    assert!(matches!(taken(&mut link)[..], [SessionEvent::Broken(_)]));
}
