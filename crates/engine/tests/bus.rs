//! Tests the routes, size limits and failure modes of `Bus`, the in-process broker.

use dayfly_engine::broker::{BATCH_BYTES_MAX, BATCH_MESSAGES_MAX};
use dayfly_engine::contract::{Frame, Receipt, Route, Verdict};
use dayfly_engine::{
    Attachment, Broker, BrokerError, Bus, BusConfig, BusLink, Delivery, Faults, Link, LinkEvent, Source, VirtualClock,
};

const RETENTION_MS: u64 = 10_000;
/// Bytes that each message counts towards a queue's size limit, in addition to its body.
const OVERHEAD: usize = 64;

struct BusFixture {
    bus: Bus,
    clock: VirtualClock,
    next_id: u64,
}

impl BusFixture {
    fn new(config: BusConfig) -> Self {
        let clock = VirtualClock::at_ms(1_000);
        let reader = clock.clone();
        Self {
            bus: Bus::with_clock(config, move || std::time::Duration::from_millis(reader.now_ms())),
            clock,
            next_id: 0,
        }
    }

    fn with_defaults() -> Self {
        Self::new(BusConfig::default())
    }

    fn connect(&self, name: &str) -> BusLink {
        self.bus.connect(&Attachment { name: name.to_owned(), retention_ms: RETENTION_MS })
    }

    /// Publishes one frame with an optional TTL, and returns its publish outcome.
    fn publish_with(&mut self, from: &mut BusLink, route: Route, body: &[u8], ttl_ms: Option<u32>) -> Verdict {
        self.next_id += 1;
        from.publish(vec![Frame { id: self.next_id, route, body: body.to_vec(), ttl_ms }]);
        match from.try_next() {
            Some(LinkEvent::Settled(receipts)) => {
                assert_eq!(receipts.len(), 1);
                assert_eq!(receipts[0].id, self.next_id);
                receipts[0].verdict
            }
            other => panic!("a receipt comes first, not {other:?}"),
        }
    }

    fn publish(&mut self, from: &mut BusLink, route: Route, body: &[u8]) -> Verdict {
        self.publish_with(from, route, body, None)
    }
}

/// Returns all pending deliveries of `link` without acknowledging them.
fn take(link: &mut BusLink) -> Vec<Delivery> {
    let mut all = Vec::new();
    while let Some(event) = link.try_next() {
        match event {
            LinkEvent::Delivered(deliveries) => all.extend(deliveries),
            other => panic!("only deliveries are awaited, not {other:?}"),
        }
    }
    all
}

/// Acknowledges all pending deliveries of `link` and returns their bodies.
fn bodies(link: &mut BusLink) -> Vec<Vec<u8>> {
    let deliveries = take(link);
    link.acknowledge(&deliveries.iter().map(|delivery| delivery.tag).collect::<Vec<_>>());
    deliveries.into_iter().map(|delivery| delivery.body.to_vec()).collect()
}

fn one(name: &str) -> Route {
    Route::One(name.to_owned())
}

#[test]
fn broadcast_reaches_every_inbox_including_sender() {
    let mut fixture = BusFixture::with_defaults();
    let (mut a, mut b, mut c) = (fixture.connect("a"), fixture.connect("b"), fixture.connect("c"));
    assert_eq!(fixture.publish(&mut a, Route::Everyone, b"hello"), Verdict::Confirmed);
    for link in [&mut a, &mut b, &mut c] {
        assert_eq!(bodies(link), [b"hello"]);
    }
}

#[test]
fn unicast_delivers_in_order() {
    let mut fixture = BusFixture::with_defaults();
    let (mut a, mut b) = (fixture.connect("a"), fixture.connect("b"));
    for body in [b"1", b"2", b"3"] {
        assert_eq!(fixture.publish(&mut a, one("b"), body), Verdict::Confirmed);
    }
    assert_eq!(bodies(&mut b), [b"1", b"2", b"3"]);
    assert!(bodies(&mut a).is_empty());
}

#[test]
fn frames_are_settled_individually_in_order() {
    let fixture = BusFixture::with_defaults();
    let (mut a, mut b) = (fixture.connect("a"), fixture.connect("b"));
    let frame = |id, to| Frame { id, route: one(to), body: vec![id as u8], ttl_ms: None };
    a.publish(vec![frame(1, "b"), frame(2, "nobody"), frame(3, "b")]);
    let receipt = |id, outcome| Receipt { id, verdict: outcome };
    assert_eq!(
        a.try_next(),
        Some(LinkEvent::Settled(vec![
            receipt(1, Verdict::Confirmed),
            receipt(2, Verdict::Unroutable),
            receipt(3, Verdict::Confirmed)
        ]))
    );
    assert_eq!(bodies(&mut b), [[1], [3]]);
}

#[test]
fn inbox_buffers_messages_while_detached() {
    let mut fixture = BusFixture::with_defaults();
    let (mut a, b) = (fixture.connect("a"), fixture.connect("b"));
    drop(b);
    assert_eq!(fixture.publish(&mut a, Route::Everyone, b"while b is frozen"), Verdict::Confirmed);
    fixture.clock.advance_ms(RETENTION_MS - 1);
    let mut b = fixture.connect("b");
    assert_eq!(b.backlog(), 1);
    assert_eq!(bodies(&mut b), [b"while b is frozen"]);
}

#[test]
fn unused_inbox_expires_and_becomes_unroutable() {
    let mut fixture = BusFixture::with_defaults();
    let (mut a, b) = (fixture.connect("a"), fixture.connect("b"));
    drop(b);
    assert_eq!(fixture.publish(&mut a, one("b"), b"lost"), Verdict::Confirmed);
    fixture.clock.advance_ms(RETENTION_MS);
    assert_eq!(fixture.publish(&mut a, one("b"), b"too late"), Verdict::Unroutable);
    assert_eq!(fixture.bus.stats().expired_inboxes, 1);
    let mut b = fixture.connect("b");
    assert_eq!(b.backlog(), 0);
    assert!(bodies(&mut b).is_empty());
    // The recreated inbox has a consumer, so it does not expire.
    fixture.clock.advance_ms(2 * RETENTION_MS);
    assert_eq!(fixture.publish(&mut a, one("b"), b"here"), Verdict::Confirmed);
}

#[test]
fn unknown_inbox_is_unroutable() {
    let mut fixture = BusFixture::with_defaults();
    let mut a = fixture.connect("a");
    assert_eq!(fixture.publish(&mut a, one("nobody"), b"?"), Verdict::Unroutable);
}

#[tokio::test]
async fn retire_deletes_inbox() {
    let mut fixture = BusFixture::with_defaults();
    let (mut a, b) = (fixture.connect("a"), fixture.connect("b"));
    (Box::new(b) as Box<dyn Link>).retire().await;
    assert_eq!(fixture.publish(&mut a, one("b"), b"?"), Verdict::Unroutable);
}

#[test]
fn full_inbox_drops_oldest_message_and_confirms() {
    let mut fixture = BusFixture::new(BusConfig { inbox_bytes: 3 * (100 + OVERHEAD), ..BusConfig::default() });
    let (mut a, mut b) = (fixture.connect("a"), fixture.connect("b"));
    for number in 0..5 {
        assert_eq!(fixture.publish(&mut a, one("b"), &[number; 100]), Verdict::Confirmed);
    }
    assert_eq!(fixture.bus.inbox_load("b"), Some((3, 3 * (100 + OVERHEAD))));
    assert_eq!(bodies(&mut b), [[2; 100], [3; 100], [4; 100]]);
    assert_eq!(fixture.bus.stats().dropped, 2);
}

#[test]
fn message_larger_than_inbox_is_dropped() {
    let mut fixture = BusFixture::new(BusConfig { inbox_bytes: 1_000, ..BusConfig::default() });
    let (mut a, mut b) = (fixture.connect("a"), fixture.connect("b"));
    assert_eq!(fixture.publish(&mut a, one("b"), &[0; 2_000]), Verdict::Confirmed);
    assert_eq!(fixture.bus.inbox_load("b"), Some((0, 0)));
    assert!(bodies(&mut b).is_empty());
}

#[test]
fn empty_messages_count_towards_size_limit() {
    let mut fixture = BusFixture::new(BusConfig { inbox_bytes: 1_000, ..BusConfig::default() });
    let (mut a, _b) = (fixture.connect("a"), fixture.connect("b"));
    for _ in 0..100 {
        fixture.publish(&mut a, one("b"), b"");
    }
    assert_eq!(fixture.bus.inbox_load("b"), Some((1_000 / OVERHEAD, 1_000 / OVERHEAD * OVERHEAD)));
}

#[test]
fn expired_messages_are_not_delivered() {
    let mut fixture = BusFixture::with_defaults();
    let (mut a, mut b) = (fixture.connect("a"), fixture.connect("b"));
    b.serve_anyone(true);
    fixture.publish_with(&mut a, one("b"), b"short", Some(50));
    fixture.publish_with(&mut a, one("b"), b"long", Some(5_000));
    fixture.publish_with(&mut a, one("b"), b"for good", None);
    fixture.publish_with(&mut a, Route::Anyone, b"short, anyone", Some(50));
    fixture.clock.advance_ms(50);
    assert_eq!(bodies(&mut b), [b"long".to_vec(), b"for good".to_vec()]);
    // The expired message must not occupy one of the consumer's prefetch slots.
    for _ in 0..BusConfig::default().anyone_prefetch {
        fixture.publish(&mut a, Route::Anyone, b"again");
    }
    assert_eq!(bodies(&mut b).len(), BusConfig::default().anyone_prefetch);
}

#[test]
fn unacknowledged_messages_are_redelivered_and_flagged() {
    let mut fixture = BusFixture::with_defaults();
    let (mut a, mut b) = (fixture.connect("a"), fixture.connect("b"));
    for body in [b"1", b"2", b"3"] {
        fixture.publish(&mut a, one("b"), body);
    }
    let first = take(&mut b);
    assert!(first.iter().all(|delivery| !delivery.redelivered && delivery.source == Source::Inbox));
    b.acknowledge(&[first[1].tag, 9_999]);
    // Dropping the connection simulates a crash.
    drop(b);
    fixture.publish(&mut a, one("b"), b"4");
    let mut b = fixture.connect("b");
    assert_eq!(b.backlog(), 3);
    let again: Vec<_> =
        take(&mut b).into_iter().map(|delivery| (delivery.body.to_vec(), delivery.redelivered)).collect();
    assert_eq!(again, [(b"1".to_vec(), true), (b"3".to_vec(), true), (b"4".to_vec(), false)]);
}

#[test]
fn acknowledged_messages_are_not_redelivered() {
    let mut fixture = BusFixture::with_defaults();
    let (mut a, mut b) = (fixture.connect("a"), fixture.connect("b"));
    fixture.publish(&mut a, one("b"), b"1");
    assert_eq!(bodies(&mut b).len(), 1);
    drop(b);
    assert!(bodies(&mut fixture.connect("b")).is_empty());
}

#[test]
fn anyone_queue_is_round_robin() {
    let mut fixture = BusFixture::with_defaults();
    let (mut a, mut b, mut c, mut d) =
        (fixture.connect("a"), fixture.connect("b"), fixture.connect("c"), fixture.connect("d"));
    for link in [&mut b, &mut c, &mut d] {
        link.serve_anyone(true);
        // Subscribing twice must not double a consumer's share of the messages.
        link.serve_anyone(true);
    }
    for number in 0..6 {
        assert_eq!(fixture.publish(&mut a, Route::Anyone, &[number]), Verdict::Confirmed);
    }
    assert!(bodies(&mut a).is_empty());
    assert_eq!(bodies(&mut b), [[0], [3]]);
    assert_eq!(bodies(&mut c), [[1], [4]]);
    let held = take(&mut d);
    assert!(held.iter().all(|delivery| delivery.source == Source::Anyone));
    assert_eq!(held.len(), 2);
}

#[test]
fn anyone_queue_buffers_and_fails_over() {
    let mut fixture = BusFixture::with_defaults();
    let (mut a, mut b, mut c) = (fixture.connect("a"), fixture.connect("b"), fixture.connect("c"));
    assert_eq!(fixture.publish(&mut a, Route::Anyone, b"1"), Verdict::Confirmed);
    assert_eq!(fixture.publish(&mut a, Route::Anyone, b"2"), Verdict::Confirmed);
    assert!(take(&mut b).is_empty());
    b.serve_anyone(true);
    assert_eq!(take(&mut b).len(), 2);
    c.serve_anyone(true);
    assert!(take(&mut c).is_empty());
    drop(b);
    let redelivered: Vec<_> =
        take(&mut c).into_iter().map(|delivery| (delivery.body.to_vec(), delivery.redelivered)).collect();
    assert_eq!(redelivered, [(b"1".to_vec(), true), (b"2".to_vec(), true)]);
}

#[test]
fn cancelled_anyone_consumer_requeues_unread_messages() {
    let mut fixture = BusFixture::with_defaults();
    let (mut a, mut b, mut c) = (fixture.connect("a"), fixture.connect("b"), fixture.connect("c"));
    b.serve_anyone(true);
    fixture.publish(&mut a, Route::Anyone, b"1");
    fixture.publish(&mut a, Route::Anyone, b"2");
    b.serve_anyone(false);
    assert!(take(&mut b).is_empty());
    c.serve_anyone(true);
    let got: Vec<_> = take(&mut c).into_iter().map(|delivery| (delivery.body.to_vec(), delivery.redelivered)).collect();
    assert_eq!(got, [(b"1".to_vec(), false), (b"2".to_vec(), false)]);
}

#[test]
fn anyone_queue_skips_busy_consumer() {
    let mut fixture = BusFixture::new(BusConfig { anyone_prefetch: 1, ..BusConfig::default() });
    let (mut a, mut b, mut c) = (fixture.connect("a"), fixture.connect("b"), fixture.connect("c"));
    b.serve_anyone(true);
    c.serve_anyone(true);
    fixture.publish(&mut a, Route::Anyone, b"1");
    fixture.publish(&mut a, Route::Anyone, b"2");
    let held = take(&mut b);
    assert_eq!(bodies(&mut c), [b"2"]);
    for body in [b"3", b"4"] {
        fixture.publish(&mut a, Route::Anyone, body);
        assert!(take(&mut b).is_empty());
        assert_eq!(bodies(&mut c), [body]);
    }
    b.acknowledge(&[held[0].tag]);
    fixture.publish(&mut a, Route::Anyone, b"5");
    assert_eq!(bodies(&mut b), [b"5"]);
}

#[test]
fn anyone_queue_is_bounded() {
    let bound = 2 * (10 + OVERHEAD);
    let mut fixture = BusFixture::new(BusConfig { anyone_bytes: bound, anyone_prefetch: 1, ..BusConfig::default() });
    let (mut a, mut b) = (fixture.connect("a"), fixture.connect("b"));
    for _ in 0..2 {
        assert_eq!(fixture.publish_with(&mut a, Route::Anyone, &[0; 10], Some(100)), Verdict::Confirmed);
    }
    // The queue is full and has no consumer, so the frame is unroutable.
    assert_eq!(fixture.publish(&mut a, Route::Anyone, &[1; 10]), Verdict::Unroutable);
    // Expired messages no longer count towards the size limit.
    fixture.clock.advance_ms(100);
    for _ in 0..2 {
        assert_eq!(fixture.publish(&mut a, Route::Anyone, &[2; 10]), Verdict::Confirmed);
    }
    // The new consumer prefetches one message, which frees space for exactly one more.
    b.serve_anyone(true);
    assert_eq!(fixture.publish(&mut a, Route::Anyone, &[3; 10]), Verdict::Confirmed);
    assert_eq!(fixture.publish(&mut a, Route::Anyone, &[4; 10]), Verdict::Failed);
}

#[test]
fn combiner_has_one_consumer_at_a_time_and_fails_over() {
    let mut fixture = BusFixture::with_defaults();
    let (mut a, mut b, mut c) = (fixture.connect("a"), fixture.connect("b"), fixture.connect("c"));
    for body in [b"1", b"2"] {
        assert_eq!(fixture.publish(&mut b, Route::Combiner, body), Verdict::Confirmed);
    }
    let held = take(&mut a);
    assert_eq!(held.len(), 2);
    assert!(held.iter().all(|delivery| delivery.source == Source::Combiner));
    assert!(take(&mut b).is_empty() && take(&mut c).is_empty());
    a.acknowledge(&[held[0].tag]);
    fixture.publish(&mut b, Route::Combiner, b"3");
    drop(a);
    let redelivered: Vec<_> =
        take(&mut b).into_iter().map(|delivery| (delivery.body.to_vec(), delivery.redelivered)).collect();
    assert_eq!(redelivered, [(b"2".to_vec(), true), (b"3".to_vec(), false)]);
    assert!(take(&mut c).is_empty());
}

#[test]
fn combiner_queue_buffers_up_to_its_limit() {
    let mut fixture =
        BusFixture::new(BusConfig { combiner_bytes: 2 * (1 + OVERHEAD), prefetch: 1, ..BusConfig::default() });
    let mut a = fixture.connect("a");
    let outcomes: Vec<_> = (0..4).map(|number| fixture.publish(&mut a, Route::Combiner, &[number])).collect();
    // The consumer prefetches one message and the queue holds two, so the fourth frame is rejected.
    assert_eq!(outcomes, [Verdict::Confirmed, Verdict::Confirmed, Verdict::Confirmed, Verdict::Failed]);
    drop(a);
    let mut b = fixture.connect("b");
    let mut got = Vec::new();
    loop {
        let batch = bodies(&mut b);
        if batch.is_empty() {
            break;
        }
        got.extend(batch);
    }
    assert_eq!(got, [[0], [1], [2]]);
}

#[test]
fn batches_are_bounded_in_number_and_bytes() {
    let mut fixture = BusFixture::with_defaults();
    let (mut a, mut b) = (fixture.connect("a"), fixture.connect("b"));
    for _ in 0..=BATCH_MESSAGES_MAX {
        fixture.publish(&mut a, one("b"), b"small");
    }
    let Some(LinkEvent::Delivered(batch)) = b.try_next() else { panic!("messages wait") };
    assert_eq!(batch.len(), BATCH_MESSAGES_MAX);
    assert_eq!(take(&mut b).len(), 1);

    let large = vec![0; BATCH_BYTES_MAX * 2 / 5];
    for _ in 0..3 {
        fixture.publish(&mut a, one("b"), &large);
    }
    let Some(LinkEvent::Delivered(batch)) = b.try_next() else { panic!("messages wait") };
    assert_eq!(batch.len(), 2);
    assert_eq!(take(&mut b).len(), 1);
    // A message that exceeds the batch size limit is delivered in a batch by itself.
    fixture.publish(&mut a, one("b"), &vec![0; BATCH_BYTES_MAX * 2]);
    fixture.publish(&mut a, one("b"), b"small");
    let Some(LinkEvent::Delivered(batch)) = b.try_next() else { panic!("messages wait") };
    assert_eq!(batch.len(), 1);
    assert_eq!(take(&mut b).len(), 1);
}

#[test]
fn prefetch_limits_unacknowledged_deliveries() {
    let mut fixture = BusFixture::new(BusConfig { prefetch: 10, ..BusConfig::default() });
    let (mut a, mut b) = (fixture.connect("a"), fixture.connect("b"));
    for _ in 0..25 {
        fixture.publish(&mut a, one("b"), b"x");
    }
    let held = take(&mut b);
    assert_eq!(held.len(), 10);
    b.acknowledge(&held.iter().map(|delivery| delivery.tag).collect::<Vec<_>>());
    assert_eq!(take(&mut b).len(), 10);
}

#[test]
fn later_connection_takes_over_inbox() {
    let mut fixture = BusFixture::with_defaults();
    let (mut a, mut earlier) = (fixture.connect("a"), fixture.connect("b"));
    fixture.publish(&mut a, one("b"), b"1");
    assert_eq!(take(&mut earlier).len(), 1);
    let mut later = fixture.connect("b");
    assert_eq!(earlier.try_next(), Some(LinkEvent::Broken(BrokerError::TakenOver)));
    assert_eq!(earlier.try_next(), None);
    earlier.publish(vec![Frame { id: 1, route: Route::Everyone, body: vec![1], ttl_ms: None }]);
    assert_eq!(bodies(&mut later), [b"1"]);
    // Dropping the replaced connection must not start the inbox's expiry timer.
    drop(earlier);
    fixture.clock.advance_ms(RETENTION_MS);
    assert_eq!(fixture.publish(&mut a, one("b"), b"2"), Verdict::Confirmed);
    assert_eq!(bodies(&mut later), [b"2"]);
}

#[test]
fn cut_connection_reports_error_and_can_reattach() {
    let mut fixture = BusFixture::with_defaults();
    let (mut a, mut b) = (fixture.connect("a"), fixture.connect("b"));
    fixture.publish(&mut a, one("b"), b"1");
    assert_eq!(take(&mut b).len(), 1);
    assert!(fixture.bus.cut("b"));
    assert!(matches!(b.try_next(), Some(LinkEvent::Broken(BrokerError::Unreachable(_)))));
    drop(b);
    assert!(!fixture.bus.cut("b"));
    assert_eq!(bodies(&mut fixture.connect("b")), [b"1"]);
}

#[test]
fn injected_faults_are_deterministic_per_seed() {
    const FRAMES: u64 = 1_000;
    let run = |seed: u64| {
        let faults = Faults { seed, drop: 0.1, duplicate: 0.1, fail: 0.1 };
        let mut fixture = BusFixture::with_defaults();
        fixture.bus.set_faults(faults);
        let (mut a, mut b) = (fixture.connect("a"), fixture.connect("b"));
        let mut failed = Vec::new();
        let mut got: Vec<u64> = Vec::new();
        let number = |body: Vec<u8>| u64::from_le_bytes(body.try_into().expect("eight bytes"));
        for index in 0..FRAMES {
            if fixture.publish(&mut a, one("b"), &index.to_le_bytes()) == Verdict::Failed {
                failed.push(index);
            }
            got.extend(bodies(&mut b).into_iter().map(number));
        }
        (failed, got)
    };
    let (failed, got) = run(7);
    assert_eq!(run(7), (failed.clone(), got.clone()));
    assert_ne!(run(8), (failed.clone(), got.clone()));
    let times = |index: u64| got.iter().filter(|other| **other == index).count();
    let (failed_arrived, failed_lost): (Vec<u64>, Vec<u64>) =
        failed.iter().copied().partition(|index| times(*index) > 0);
    assert!(failed_arrived.len() > 20 && failed_lost.len() > 20, "{} and {}", failed_arrived.len(), failed_lost.len());
    let lost = (0..FRAMES).filter(|index| times(*index) == 0 && !failed.contains(index)).count();
    let twice = (0..FRAMES).filter(|index| times(*index) == 2).count();
    for (what, count) in [("lost", lost), ("twice", twice)] {
        assert!((40..=250).contains(&count), "{what}: {count}");
    }
}

#[tokio::test]
async fn delivery_wakes_waiting_consumer() {
    let bus = Bus::new(BusConfig::default());
    let attachment = |name: &str| Attachment { name: name.to_owned(), retention_ms: RETENTION_MS };
    let mut a = bus.attach(attachment("a")).await.expect("the bus is there");
    let mut b = bus.attach(attachment("b")).await.expect("the bus is there");
    let waiting = tokio::spawn(async move { b.next().await });
    tokio::task::yield_now().await;
    a.publish(vec![Frame { id: 1, route: one("b"), body: vec![1], ttl_ms: None }]);
    let LinkEvent::Delivered(deliveries) = waiting.await.expect("it ends") else { panic!("a delivery") };
    assert_eq!(deliveries[0].body.as_ref(), [1]);
}
