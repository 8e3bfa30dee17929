//! Tests the guest's AMQP session against a real RabbitMQ over plain TCP, covering every route,
//! publish outcome and connection error. `cargo xtask test` starts the broker and sets
//! `DAYFLY_TEST_BROKER`.

use std::collections::VecDeque;
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use dayfly_amqp::session::{
    AmqpSession, BrokerAddress, BrokerOutcome, SessionDelivery, SessionEvent, SessionFrame, SessionOptions,
};
use dayfly_amqp::{Birth, Bounds, Names, QueueType, Route, Source};

/// Timeout for any expected event, generous enough for a loaded machine.
const TIMEOUT: Duration = Duration::from_secs(30);
/// How long to wait when checking that no event arrives.
const QUIET_PERIOD: Duration = Duration::from_millis(400);
/// Socket read timeout, short so that the session's timers are serviced between reads.
const READ_TIMEOUT: Duration = Duration::from_millis(10);

fn url() -> String {
    std::env::var("DAYFLY_TEST_BROKER").unwrap_or_else(|_| {
        panic!("DAYFLY_TEST_BROKER is not set: these tests need a private RabbitMQ, which `cargo xtask test` starts")
    })
}

/// Returns a number that is unique across tests and processes, built from a counter, the time and
/// the process id.
fn unique() -> u64 {
    static COUNT: AtomicU64 = AtomicU64::new(0);
    let since = SystemTime::now().duration_since(UNIX_EPOCH).expect("the clock is after 1970");
    (u64::from(since.subsec_nanos()) << 20 | COUNT.fetch_add(1, Ordering::Relaxed))
        ^ u64::from(std::process::id()) << 50
}

/// Returns session options with a unique cluster name, which isolates the test. Its queues are not
/// cleaned up, since the broker is temporary.
fn opening(test: &str) -> SessionOptions {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).expect("the clock is after 1970");
    let ms = u64::try_from(since.as_millis()).expect("milliseconds fit in u64");
    SessionOptions {
        address: BrokerAddress::read(&url()).expect("valid broker URL"),
        names: Names::new(&format!("spin-{test}-{:016x}", unique())).expect("valid cluster name"),
        bounds: Bounds::default(),
        name: "a".to_owned(),
        inbox_expires_ms: 60_000,
        heartbeat_s: 20,
        connect_ms: 20_000,
        birth: Birth { ms, random: unique() },
    }
}

fn with_name(opening: &SessionOptions, name: &str) -> SessionOptions {
    SessionOptions { name: name.to_owned(), ..opening.clone() }
}

/// A session with its socket and the events that the test has not consumed yet.
struct TestSession {
    session: AmqpSession,
    socket: TcpStream,
    began: Instant,
    events: VecDeque<SessionEvent>,
    next_id: u64,
}

impl TestSession {
    /// Acknowledges a delivery, and advances the session's timer so that the delayed ack is sent
    /// now.
    fn acknowledge(&mut self, tag: u64) {
        self.session.acknowledge(&[tag]);
        let due_ms = self.session.next_tick_ms().expect("a delayed ack sets a timer");
        self.session.tick(due_ms);
        self.write();
    }

    fn new(opening: SessionOptions) -> Self {
        let socket =
            TcpStream::connect((opening.address.host.as_str(), opening.address.port)).expect("connect to the broker");
        socket.set_read_timeout(Some(READ_TIMEOUT)).expect("set the read timeout");
        socket.set_nodelay(true).expect("set TCP_NODELAY");
        let session = AmqpSession::new(opening, 0);
        Self { session, socket, began: Instant::now(), events: VecDeque::new(), next_id: 1 }
    }

    /// Opens a session and waits until it is ready. Also returns the number of messages in its
    /// inbox, and the number of consumers on the queue that all replicas share.
    fn ready(opening: SessionOptions) -> (Self, u32, u32) {
        let mut peer = Self::new(opening);
        match peer.next() {
            SessionEvent::Ready { backlog, servers } => (peer, backlog, servers),
            other => panic!("{other:?}"),
        }
    }

    fn open(opening: &SessionOptions) -> Self {
        Self::ready(opening.clone()).0
    }

    fn now_ms(&self) -> u64 {
        u64::try_from(self.began.elapsed().as_millis()).expect("milliseconds fit in u64")
    }

    fn write(&mut self) {
        let bytes = self.session.outgoing();
        // Ignore write errors: the broker may close the socket after rejecting the connection.
        let _ = self.socket.write_all(&bytes);
    }

    /// Does one round of socket I/O and collects the session's events.
    fn poll_once(&mut self) {
        self.write();
        let mut buffer = [0; 9_999];
        match self.socket.read(&mut buffer) {
            Ok(0) => self.session.socket_ended("it was closed"),
            Ok(length) => self.session.receive(&buffer[..length], self.now_ms()),
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {}
            Err(error) => self.session.socket_ended(&error.to_string()),
        }
        if self.session.next_tick_ms().is_some_and(|tick_ms| self.now_ms() >= tick_ms) {
            self.session.tick(self.now_ms());
        }
        self.events.extend(std::iter::from_fn(|| self.session.next_event()));
        self.write();
    }

    fn next_within(&mut self, limit: Duration) -> Option<SessionEvent> {
        let until = Instant::now() + limit;
        while self.events.is_empty() && Instant::now() < until && !self.session.is_over() {
            self.poll_once();
        }
        self.events.pop_front()
    }

    fn next(&mut self) -> SessionEvent {
        self.next_within(TIMEOUT).expect("an event before the timeout")
    }

    /// Waits for the next event that `pick` accepts, and leaves other events queued.
    fn find<T>(&mut self, what: &str, pick: impl Fn(&SessionEvent) -> Option<T>) -> T {
        let until = Instant::now() + TIMEOUT;
        let mut others = VecDeque::new();
        while Instant::now() < until {
            let Some(event) = self.next_within(READ_TIMEOUT) else { continue };
            match pick(&event) {
                Some(found) => {
                    others.append(&mut self.events);
                    self.events = others;
                    return found;
                }
                None => others.push_back(event),
            }
        }
        panic!("timed out waiting for {what}: {others:?}");
    }

    fn delivered(&mut self) -> SessionDelivery {
        self.find("delivery", |event| if let SessionEvent::Delivered(it) = event { Some(it.clone()) } else { None })
    }

    fn bodies(&mut self, count: usize) -> Vec<Vec<u8>> {
        let deliveries: Vec<SessionDelivery> = (0..count).map(|_| self.delivered()).collect();
        self.session.acknowledge(&deliveries.iter().map(|it| it.tag).collect::<Vec<_>>());
        self.write();
        deliveries.into_iter().map(|it| it.body).collect()
    }

    fn publish_all(&mut self, frames: Vec<(Route<&str>, Vec<u8>)>) -> Vec<BrokerOutcome> {
        let (first, count) = (self.next_id, frames.len());
        for (route, body) in frames {
            self.session.publish(SessionFrame { id: self.next_id, route, body, ttl_ms: None, stored_with: None });
            self.next_id += 1;
        }
        let mut settled = Vec::new();
        while settled.len() < count {
            settled.extend(
                self.find(
                    "outcome",
                    |event| if let SessionEvent::Settled(it) = event { Some(it.clone()) } else { None },
                ),
            );
        }
        let ids: Vec<u64> = settled.iter().map(|(id, _)| *id).collect();
        assert_eq!(ids, (first..self.next_id).collect::<Vec<_>>(), "each is settled once, in order");
        assert_eq!(self.session.in_flight(), 0);
        settled.into_iter().map(|(_, outcome)| outcome).collect()
    }

    fn publish(&mut self, route: Route<&str>, body: &[u8]) -> BrokerOutcome {
        self.publish_all(vec![(route, body.to_vec())])[0]
    }

    fn assert_no_event(&mut self) {
        let event = self.next_within(QUIET_PERIOD);
        assert_eq!(event, None);
    }

    fn serve(&mut self) {
        self.session.serve_anyone(true);
        self.write();
    }

    fn close(mut self) {
        self.session.close();
        self.find("end", |event| (*event == SessionEvent::Closed).then_some(()));
    }
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test --ci"]
fn broadcast_reaches_every_session() {
    let opening = opening("everyone");
    let (mut a, mut b) = (TestSession::open(&opening), TestSession::open(&with_name(&opening, "b")));
    // Send one body that spans several AMQP frames, and one empty body.
    let large: Vec<u8> = (0..600_000_u32).map(|number| number.to_le_bytes()[1]).collect();
    let frames = vec![(Route::Everyone, large.clone()), (Route::Everyone, Vec::new())];
    assert_eq!(a.publish_all(frames), [BrokerOutcome::Confirmed; 2]);
    for peer in [&mut a, &mut b] {
        let bodies = peer.bodies(2);
        assert!(bodies[0] == large && bodies[1].is_empty());
    }
    a.close();
    b.close();
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test --ci"]
fn unicast_to_missing_inbox_is_unroutable() {
    let opening = opening("one");
    let (mut a, mut b) = (TestSession::open(&opening), TestSession::open(&with_name(&opening, "b")));
    let frames = [("b", "1"), ("nobody", "2"), ("b", "3"), ("nobody", "4")]
        .map(|(name, body)| (Route::One(name), body.as_bytes().to_vec()));
    let outcomes = a.publish_all(frames.to_vec());
    assert_eq!(
        outcomes,
        [BrokerOutcome::Confirmed, BrokerOutcome::Unroutable, BrokerOutcome::Confirmed, BrokerOutcome::Unroutable]
    );
    assert_eq!(b.bodies(2), [b"1", b"3"]);
    // This cluster has no broker log, so a frame addressed to the log is unroutable. The results
    // must still be reported in publishing order.
    let outcomes = a.publish_all(vec![(Route::Log, vec![1]), (Route::One("b"), vec![2])]);
    assert_eq!(outcomes, [BrokerOutcome::Unroutable, BrokerOutcome::Confirmed]);
    b.bodies(1);
    b.session.delete_inbox();
    b.close();
    assert_eq!(a.publish(Route::One("b"), b"5"), BrokerOutcome::Unroutable);
    a.assert_no_event();
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test --ci"]
fn anyone_route_reaches_one_serving_session() {
    let opening = opening("anyone");
    let (mut a, _, servers) = TestSession::ready(opening.clone());
    assert_eq!(servers, 0);
    assert_eq!(a.publish(Route::Anyone, b"waits"), BrokerOutcome::Confirmed);
    a.assert_no_event();
    a.serve();
    let delivery = a.delivered();
    assert_eq!((delivery.body.as_slice(), delivery.source), (&b"waits"[..], Source::Anyone));
    a.session.acknowledge(&[delivery.tag]);
    let (mut b, _, servers) = TestSession::ready(with_name(&opening, "b"));
    assert_eq!(servers, 1);

    // When `a` stops consuming the queue that all replicas share (`anyone`), it must requeue a
    // message that it has read from the socket but not yet reported as a delivery.
    assert_eq!(b.publish(Route::Anyone, b"1"), BrokerOutcome::Confirmed);
    let until = Instant::now() + TIMEOUT;
    let mut buffer = [0; 4_096];
    let length = loop {
        assert!(Instant::now() < until, "timed out waiting for the delivery");
        if let Ok(length) = a.socket.read(&mut buffer) {
            break length;
        }
    };
    a.session.receive(&buffer[..length], 1);
    a.session.serve_anyone(false);
    b.serve();
    a.poll_once();
    let delivery = b.delivered();
    assert_eq!(delivery.body, b"1");
    b.session.acknowledge(&[delivery.tag]);
    a.assert_no_event();
    // `a` can resume consuming the queue that all replicas share (`anyone`).
    a.serve();
    b.session.serve_anyone(false);
    b.poll_once();
    assert_eq!(a.publish(Route::Anyone, b"2"), BrokerOutcome::Confirmed);
    let mut both = [&mut a, &mut b];
    let until = Instant::now() + TIMEOUT;
    let taken = loop {
        assert!(Instant::now() < until, "timed out waiting for the delivery");
        let found = both.iter_mut().find_map(|peer| peer.next_within(READ_TIMEOUT));
        if let Some(SessionEvent::Delivered(delivery)) = found {
            break delivery;
        }
    };
    assert_eq!(taken.body, b"2");
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test --ci"]
fn publish_to_full_queue_fails() {
    let mut opening = opening("full");
    opening.bounds.anyone_bytes = 1_000;
    let mut a = TestSession::open(&opening);
    let outcomes = a.publish_all((0..40).map(|_| (Route::Anyone, vec![0; 100])).collect());
    assert!(outcomes.contains(&BrokerOutcome::Confirmed) && outcomes.contains(&BrokerOutcome::Failed), "{outcomes:?}");
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test --ci"]
fn combiner_has_one_consumer_and_fails_over() {
    let opening = opening("combiner");
    let (mut a, mut b) = (TestSession::open(&opening), TestSession::open(&with_name(&opening, "b")));
    assert_eq!(
        b.publish_all(vec![(Route::Combiner, vec![1]), (Route::Combiner, vec![2])]),
        [BrokerOutcome::Confirmed; 2]
    );
    let first = a.delivered();
    assert_eq!((first.body.as_slice(), first.source, first.redelivered), (&[1][..], Source::Combiner, false));
    let second = a.delivered();
    assert_eq!(second.body, [2]);
    b.assert_no_event();
    // When the active consumer of the `combiner` queue dies, its unacknowledged messages go to the
    // next consumer.
    a.acknowledge(first.tag);
    a.assert_no_event();
    drop(a);
    let again = b.delivered();
    assert_eq!((again.body.as_slice(), again.source, again.redelivered), (&[2][..], Source::Combiner, true));
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test --ci"]
fn a_dropped_socket_loses_nothing() {
    let opening = opening("dropped");
    let mut a = TestSession::open(&opening);
    let mut b = TestSession::open(&with_name(&opening, "b"));
    assert_eq!(
        b.publish_all((1..=3).map(|number| (Route::One("a"), vec![number])).collect()),
        [BrokerOutcome::Confirmed; 3]
    );
    let first = a.delivered();
    a.delivered();
    a.acknowledge(first.tag);
    a.delivered();
    a.assert_no_event();
    drop(a);
    assert_eq!(b.publish(Route::One("a"), &[4]), BrokerOutcome::Confirmed);
    // The broker may not have noticed the closed socket, and so may not have requeued the
    // unacknowledged messages yet. Only the message just published is sure to count in `backlog`.
    let later = Birth { ms: opening.birth.ms + 1, ..opening.birth };
    let (mut a, backlog, _) = TestSession::ready(SessionOptions { birth: later, ..opening });
    assert!((1..=3).contains(&backlog), "{backlog}");
    let mut deliveries: Vec<(u8, bool)> =
        (0..3).map(|_| a.delivered()).map(|it| (it.body[0], it.redelivered)).collect();
    deliveries.sort_unstable();
    // The last message may have been sent to the dead socket first, so it can be marked as
    // redelivered.
    let last_redelivered = deliveries[2].1;
    assert_eq!(deliveries, [(2, true), (3, true), (4, last_redelivered)]);
    a.assert_no_event();
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test --ci"]
fn newer_session_takes_over_the_inbox() {
    let opening = opening("take-over");
    let mut early = TestSession::open(&opening);
    let later = Birth { ms: opening.birth.ms + 1, ..opening.birth };
    let mut late = TestSession::new(SessionOptions { birth: later, ..opening.clone() });
    let until = Instant::now() + TIMEOUT;
    while late.events.is_empty() {
        assert!(Instant::now() < until, "timed out waiting for the session to open");
        late.poll_once();
        if !early.session.is_over() {
            early.poll_once();
        }
    }
    assert!(matches!(late.next(), SessionEvent::Ready { .. }));
    assert_eq!(early.next(), SessionEvent::TakenOver);
    assert_eq!(late.publish(Route::One("a"), b"mine"), BrokerOutcome::Confirmed);
    assert_eq!(late.bodies(1), [b"mine"]);

    // A newer session can become the inbox's consumer even if the current session is frozen and
    // never responds. The frozen session learns that it was replaced when it next reads its socket.
    let latest = Birth { ms: opening.birth.ms + 2, ..opening.birth };
    let mut latest = TestSession::open(&SessionOptions { birth: latest, ..opening });
    assert_eq!(late.next(), SessionEvent::TakenOver);
    assert_eq!(latest.publish(Route::Everyone, b"mine"), BrokerOutcome::Confirmed);
    assert_eq!(latest.bodies(1), [b"mine"]);
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test --ci"]
fn log_is_read_completely_and_in_order() {
    let mut opening = opening("log");
    opening.bounds.log_bytes = 32 << 20;
    let mut a = TestSession::open(&opening);
    let read = |peer: &mut TestSession| {
        peer.session.read_log(dayfly_amqp::LogCursor::default(), unique());
        let mut bodies = Vec::new();
        loop {
            let batch = peer.find("log", |event| match event {
                SessionEvent::LogBatch(batch, _) => Some(Some(batch.clone())),
                SessionEvent::LogEnd(_) => Some(None),
                _ => None,
            });
            match batch {
                Some(batch) => bodies.extend(batch),
                None => return bodies,
            }
        }
    };
    assert!(read(&mut a).is_empty());
    let count = 1_500_u32;
    let frames = (0..count).map(|number| (Route::Everyone, number.to_be_bytes().to_vec())).collect();
    assert!(a.publish_all(frames).iter().all(|outcome| *outcome == BrokerOutcome::Confirmed));
    assert_eq!(a.publish(Route::Log, b"into the log alone"), BrokerOutcome::Confirmed);
    let mut expected: Vec<Vec<u8>> = (0..count).map(|number| number.to_be_bytes().to_vec()).collect();
    expected.push(b"into the log alone".to_vec());
    let mut b = TestSession::open(&with_name(&opening, "b"));
    assert!(read(&mut b) == expected, "the whole log is read in order");
    assert!(read(&mut b) == expected, "the log can be read again");
    assert_eq!(b.publish(Route::One("b"), b"goes on"), BrokerOutcome::Confirmed);
    assert_eq!(b.bodies(1), [b"goes on"]);
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test --ci"]
fn heartbeats_keep_a_session_open() {
    let mut opening = opening("alive");
    opening.heartbeat_s = 1;
    let (mut a, mut silent) = (TestSession::open(&opening), TestSession::open(&with_name(&opening, "silent")));
    // The session `silent` reads but sends no heartbeats, so the broker disconnects it after a
    // little over two heartbeat intervals.
    let until = Instant::now() + TIMEOUT;
    let mut buffer = [0; 4_096];
    loop {
        assert!(Instant::now() < until, "the broker did not close the silent session");
        if a.next_within(READ_TIMEOUT).is_some() || a.session.is_over() {
            panic!("the session that sends heartbeats was interrupted");
        }
        match silent.socket.read(&mut buffer) {
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {}
            Ok(0) | Err(_) => break,
            Ok(_) => {}
        }
    }
    assert_eq!(a.publish(Route::One("a"), b"alive"), BrokerOutcome::Confirmed);
}

/// Opens a session that the broker must reject, and returns the reason.
fn rejection_reason(opening: SessionOptions) -> String {
    let mut peer = TestSession::new(opening);
    match peer.next() {
        SessionEvent::Refused(reason) => reason,
        other => panic!("{other:?}"),
    }
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test --ci"]
fn wrong_password_is_reported_but_not_echoed() {
    let mut opening = opening("password");
    opening.address.password = "s3cret".to_owned();
    let reason = rejection_reason(opening);
    assert!(reason.contains("password") && reason.contains("user guest") && reason.contains("`broker`"), "{reason}");
    assert!(!reason.contains("s3cret"), "{reason}");
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test --ci"]
fn unknown_vhost_is_reported() {
    let mut opening = opening("vhost");
    opening.address.vhost = "no-such-vhost".to_owned();
    let reason = rejection_reason(opening);
    assert!(reason.contains("vhost no-such-vhost") && reason.contains("`broker`"), "{reason}");
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test --ci"]
fn conflicting_queue_settings_are_reported() {
    let opening = opening("settings");
    TestSession::open(&opening).close();
    let reason = rejection_reason(SessionOptions { inbox_expires_ms: 30_000, ..opening.clone() });
    let queue = opening.names.inbox("a");
    assert!(reason.contains(&queue) && reason.contains("x-expires") && reason.contains("`retention`"), "{reason}");
    let mut other = with_name(&opening, "b");
    other.bounds.combiner_bytes = 5_000;
    let reason = rejection_reason(other);
    assert!(reason.contains(".combiner") && reason.contains("x-max-length-bytes"), "{reason}");
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test --ci"]
fn deleting_the_inbox_breaks_the_session() {
    let opening = opening("deleted");
    let mut a = TestSession::open(&opening);
    // A second session opens the same inbox queue as the first, and then deletes the queue.
    let mut b = TestSession::open(&SessionOptions { birth: Birth { ms: 0, ..opening.birth }, ..opening.clone() });
    b.session.delete_inbox();
    b.close();
    let reason = a.find("end", |event| if let SessionEvent::Broken(it) = event { Some(it.clone()) } else { None });
    assert!(reason.contains(&opening.names.inbox("a")) && reason.contains("deleted"), "{reason}");
    let mut a = TestSession::open(&opening);
    assert_eq!(a.publish(Route::Everyone, b"again"), BrokerOutcome::Confirmed);
    assert_eq!(a.bodies(1), [b"again"]);
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test --ci"]
fn quorum_queues_redeliver_without_limit() {
    let bounds = Bounds { queue_type: QueueType::Quorum, ..Bounds::default() };
    let opening = SessionOptions { bounds, ..opening("quorum") };
    let mut peer = TestSession::open(&opening);
    let frames = vec![(Route::Everyone, b"inbox".to_vec()), (Route::Combiner, b"combiner".to_vec())];
    assert_eq!(peer.publish_all(frames), [BrokerOutcome::Confirmed; 2]);
    // Redeliver more often than RabbitMQ 4's default delivery limit of 20.
    for _ in 0..25 {
        let mut bodies = [peer.delivered().body, peer.delivered().body];
        bodies.sort();
        assert_eq!(bodies, [&b"combiner"[..], b"inbox"]);
        // Closing the socket requeues both messages.
        drop(peer);
        peer = TestSession::open(&opening);
    }
}
