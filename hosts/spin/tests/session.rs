//! Tests the guest's AMQP session against a real RabbitMQ over plain TCP, covering every route,
//! publish outcome and connection error. `cargo xtask test --all` starts the broker and sets
//! `DAYFLY_TEST_BROKER`.

use std::collections::VecDeque;
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use dayfly_amqp::session::{Address, Delivery, Frame, Opening, Session, SessionEvent, Verdict};
use dayfly_amqp::{Birth, Bounds, Names, QueueType, Route, Source};

/// Timeout for any expected event, generous enough for a loaded machine.
const PATIENCE: Duration = Duration::from_secs(30);
/// How long to wait when checking that no event arrives.
const A_WHILE: Duration = Duration::from_millis(400);
/// Socket read timeout, short so that the session's timers are serviced between reads.
const GLANCE: Duration = Duration::from_millis(10);

fn url() -> String {
    std::env::var("DAYFLY_TEST_BROKER").unwrap_or_else(|_| {
        panic!(
            "DAYFLY_TEST_BROKER is not set: these tests need a private RabbitMQ, which `cargo xtask test --all` starts"
        )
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
fn opening(test: &str) -> Opening {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).expect("the clock is after 1970");
    let ms = u64::try_from(since.as_millis()).expect("milliseconds fit in u64");
    Opening {
        address: Address::read(&url()).expect("valid broker URL"),
        names: Names::new(&format!("spin-{test}-{:016x}", unique())).expect("valid cluster name"),
        bounds: Bounds::default(),
        name: "a".to_owned(),
        inbox_expires_ms: 60_000,
        heartbeat_s: 20,
        connect_ms: 20_000,
        birth: Birth { ms, random: unique() },
    }
}

fn called(opening: &Opening, name: &str) -> Opening {
    Opening { name: name.to_owned(), ..opening.clone() }
}

/// A session with its socket and the events that the test has not consumed yet.
struct Peer {
    session: Session,
    socket: TcpStream,
    began: Instant,
    events: VecDeque<SessionEvent>,
    next_id: u64,
}

impl Peer {
    /// Acknowledges a delivery, and advances the session's timer so that the delayed ack is sent
    /// now.
    fn acknowledge(&mut self, tag: u64) {
        self.session.acknowledge(&[tag]);
        let due_ms = self.session.next_tick_ms().expect("a delayed ack sets a timer");
        self.session.tick(due_ms);
        self.write();
    }

    fn new(opening: Opening) -> Self {
        let socket =
            TcpStream::connect((opening.address.host.as_str(), opening.address.port)).expect("connect to the broker");
        socket.set_read_timeout(Some(GLANCE)).expect("set the read timeout");
        socket.set_nodelay(true).expect("set TCP_NODELAY");
        let session = Session::new(opening, 0);
        Self { session, socket, began: Instant::now(), events: VecDeque::new(), next_id: 1 }
    }

    /// Opens a session and waits until it is ready. Also returns the inbox backlog and the number
    /// of consumers on `anyone`.
    fn ready(opening: Opening) -> (Self, u32, u32) {
        let mut peer = Self::new(opening);
        match peer.next() {
            SessionEvent::Ready { backlog, servers } => (peer, backlog, servers),
            other => panic!("{other:?}"),
        }
    }

    fn of(opening: &Opening) -> Self {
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
    fn turn(&mut self) {
        self.write();
        let mut piece = [0; 9_999];
        match self.socket.read(&mut piece) {
            Ok(0) => self.session.socket_ended("it was closed"),
            Ok(length) => self.session.take_in(&piece[..length], self.now_ms()),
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
            self.turn();
        }
        self.events.pop_front()
    }

    fn next(&mut self) -> SessionEvent {
        self.next_within(PATIENCE).expect("an event before the timeout")
    }

    /// Waits for the next event that `pick` accepts, and leaves other events queued.
    fn find<T>(&mut self, what: &str, pick: impl Fn(&SessionEvent) -> Option<T>) -> T {
        let until = Instant::now() + PATIENCE;
        let mut others = VecDeque::new();
        while Instant::now() < until {
            let Some(event) = self.next_within(GLANCE) else { continue };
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

    fn delivered(&mut self) -> Delivery {
        self.find("delivery", |event| if let SessionEvent::Delivered(it) = event { Some(it.clone()) } else { None })
    }

    fn bodies(&mut self, count: usize) -> Vec<Vec<u8>> {
        let deliveries: Vec<Delivery> = (0..count).map(|_| self.delivered()).collect();
        self.session.acknowledge(&deliveries.iter().map(|it| it.tag).collect::<Vec<_>>());
        self.write();
        deliveries.into_iter().map(|it| it.body).collect()
    }

    fn publish_all(&mut self, frames: Vec<(Route<&str>, Vec<u8>)>) -> Vec<Verdict> {
        let (first, count) = (self.next_id, frames.len());
        for (route, body) in frames {
            self.session.publish(Frame { id: self.next_id, route, body, ttl_ms: None });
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
        settled.into_iter().map(|(_, verdict)| verdict).collect()
    }

    fn publish(&mut self, route: Route<&str>, body: &[u8]) -> Verdict {
        self.publish_all(vec![(route, body.to_vec())])[0]
    }

    fn nothing_comes(&mut self) {
        let came = self.next_within(A_WHILE);
        assert_eq!(came, None);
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
#[ignore = "needs RabbitMQ: cargo xtask test --all"]
fn everyone_hears_what_is_for_everyone() {
    let opening = opening("everyone");
    let (mut a, mut b) = (Peer::of(&opening), Peer::of(&called(&opening, "b")));
    // Send one body that spans several AMQP frames, and one empty body.
    let large: Vec<u8> = (0..600_000_u32).map(|number| number.to_le_bytes()[1]).collect();
    let frames = vec![(Route::Everyone, large.clone()), (Route::Everyone, Vec::new())];
    assert_eq!(a.publish_all(frames), [Verdict::Confirmed; 2]);
    for peer in [&mut a, &mut b] {
        let bodies = peer.bodies(2);
        assert!(bodies[0] == large && bodies[1].is_empty());
    }
    a.close();
    b.close();
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test --all"]
fn one_is_one_inbox_and_tells_when_it_is_gone() {
    let opening = opening("one");
    let (mut a, mut b) = (Peer::of(&opening), Peer::of(&called(&opening, "b")));
    let frames = [("b", "1"), ("nobody", "2"), ("b", "3"), ("nobody", "4")]
        .map(|(name, body)| (Route::One(name), body.as_bytes().to_vec()));
    let verdicts = a.publish_all(frames.to_vec());
    assert_eq!(verdicts, [Verdict::Confirmed, Verdict::Unroutable, Verdict::Confirmed, Verdict::Unroutable]);
    assert_eq!(b.bodies(2), [b"1", b"3"]);
    // Without a broker log, a frame for the log is unroutable, and its outcome is still reported in
    // order.
    let verdicts = a.publish_all(vec![(Route::Log, vec![1]), (Route::One("b"), vec![2])]);
    assert_eq!(verdicts, [Verdict::Unroutable, Verdict::Confirmed]);
    b.bodies(1);
    b.session.delete_inbox();
    b.close();
    assert_eq!(a.publish(Route::One("b"), b"5"), Verdict::Unroutable);
    a.nothing_comes();
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test --all"]
fn anyone_is_some_one_who_serves() {
    let opening = opening("anyone");
    let (mut a, _, servers) = Peer::ready(opening.clone());
    assert_eq!(servers, 0);
    assert_eq!(a.publish(Route::Anyone, b"waits"), Verdict::Confirmed);
    a.nothing_comes();
    a.serve();
    let delivery = a.delivered();
    assert_eq!((delivery.body.as_slice(), delivery.source), (&b"waits"[..], Source::Anyone));
    a.session.acknowledge(&[delivery.tag]);
    let (mut b, _, servers) = Peer::ready(called(&opening, "b"));
    assert_eq!(servers, 1);

    // When `a` stops serving `anyone`, it must requeue a message that it has received but not yet
    // passed on.
    assert_eq!(b.publish(Route::Anyone, b"1"), Verdict::Confirmed);
    let until = Instant::now() + PATIENCE;
    let mut piece = [0; 4_096];
    let length = loop {
        assert!(Instant::now() < until, "timed out waiting for the delivery");
        if let Ok(length) = a.socket.read(&mut piece) {
            break length;
        }
    };
    a.session.take_in(&piece[..length], 1);
    a.session.serve_anyone(false);
    b.serve();
    a.turn();
    let delivery = b.delivered();
    assert_eq!(delivery.body, b"1");
    b.session.acknowledge(&[delivery.tag]);
    a.nothing_comes();
    // `a` can resume serving `anyone` after it has stopped.
    a.serve();
    b.session.serve_anyone(false);
    b.turn();
    assert_eq!(a.publish(Route::Anyone, b"2"), Verdict::Confirmed);
    let mut both = [&mut a, &mut b];
    let until = Instant::now() + PATIENCE;
    let taken = loop {
        assert!(Instant::now() < until, "timed out waiting for the delivery");
        let found = both.iter_mut().find_map(|peer| peer.next_within(GLANCE));
        if let Some(SessionEvent::Delivered(delivery)) = found {
            break delivery;
        }
    };
    assert_eq!(taken.body, b"2");
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test --all"]
fn what_does_not_fit_is_refused() {
    let mut opening = opening("full");
    opening.bounds.anyone_bytes = 1_000;
    let mut a = Peer::of(&opening);
    let verdicts = a.publish_all((0..40).map(|_| (Route::Anyone, vec![0; 100])).collect());
    assert!(verdicts.contains(&Verdict::Confirmed) && verdicts.contains(&Verdict::Failed), "{verdicts:?}");
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test --all"]
fn one_combines_at_a_time_and_another_goes_on() {
    let opening = opening("combiner");
    let (mut a, mut b) = (Peer::of(&opening), Peer::of(&called(&opening, "b")));
    assert_eq!(b.publish_all(vec![(Route::Combiner, vec![1]), (Route::Combiner, vec![2])]), [Verdict::Confirmed; 2]);
    let first = a.delivered();
    assert_eq!((first.body.as_slice(), first.source, first.redelivered), (&[1][..], Source::Combiner, false));
    let second = a.delivered();
    assert_eq!(second.body, [2]);
    b.nothing_comes();
    // When the combiner dies, its unacknowledged messages go to the next consumer.
    a.acknowledge(first.tag);
    a.nothing_comes();
    drop(a);
    let again = b.delivered();
    assert_eq!((again.body.as_slice(), again.source, again.redelivered), (&[2][..], Source::Combiner, true));
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test --all"]
fn a_dropped_socket_loses_nothing() {
    let opening = opening("dropped");
    let mut a = Peer::of(&opening);
    let mut b = Peer::of(&called(&opening, "b"));
    assert_eq!(b.publish_all((1..=3).map(|number| (Route::One("a"), vec![number])).collect()), [Verdict::Confirmed; 3]);
    let first = a.delivered();
    a.delivered();
    a.acknowledge(first.tag);
    a.delivered();
    a.nothing_comes();
    drop(a);
    assert_eq!(b.publish(Route::One("a"), &[4]), Verdict::Confirmed);
    // The broker may not have noticed the closed socket yet, so only the undelivered message is
    // certain to be in the backlog.
    let later = Birth { ms: opening.birth.ms + 1, ..opening.birth };
    let (mut a, backlog, _) = Peer::ready(Opening { birth: later, ..opening });
    assert!((1..=3).contains(&backlog), "{backlog}");
    let mut deliveries: Vec<(u8, bool)> =
        (0..3).map(|_| a.delivered()).map(|it| (it.body[0], it.redelivered)).collect();
    deliveries.sort_unstable();
    // The last message may have been sent to the dead socket first, so it can be marked as
    // redelivered.
    let last_redelivered = deliveries[2].1;
    assert_eq!(deliveries, [(2, true), (3, true), (4, last_redelivered)]);
    a.nothing_comes();
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test --all"]
fn the_later_of_two_takes_the_inbox() {
    let opening = opening("take-over");
    let mut early = Peer::of(&opening);
    let later = Birth { ms: opening.birth.ms + 1, ..opening.birth };
    let mut late = Peer::new(Opening { birth: later, ..opening.clone() });
    let until = Instant::now() + PATIENCE;
    while late.events.is_empty() {
        assert!(Instant::now() < until, "timed out waiting for the session to open");
        late.turn();
        if !early.session.is_over() {
            early.turn();
        }
    }
    assert!(matches!(late.next(), SessionEvent::Ready { .. }));
    assert_eq!(early.next(), SessionEvent::TakenOver);
    assert_eq!(late.publish(Route::One("a"), b"mine"), Verdict::Confirmed);
    assert_eq!(late.bodies(1), [b"mine"]);

    // A takeover does not wait forever for a frozen session, which learns of it when it resumes
    // reading.
    let latest = Birth { ms: opening.birth.ms + 2, ..opening.birth };
    let mut latest = Peer::of(&Opening { birth: latest, ..opening });
    assert_eq!(late.next(), SessionEvent::TakenOver);
    assert_eq!(latest.publish(Route::Everyone, b"mine"), Verdict::Confirmed);
    assert_eq!(latest.bodies(1), [b"mine"]);
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test --all"]
fn the_log_is_read_from_its_beginning_to_its_end() {
    let mut opening = opening("log");
    opening.bounds.log_bytes = 32 << 20;
    let mut a = Peer::of(&opening);
    let read = |peer: &mut Peer| {
        peer.session.read_log(unique());
        let mut bodies = Vec::new();
        loop {
            let batch = peer.find("log", |event| match event {
                SessionEvent::LogBatch(batch) => Some(Some(batch.clone())),
                SessionEvent::LogEnd => Some(None),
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
    assert!(a.publish_all(frames).iter().all(|verdict| *verdict == Verdict::Confirmed));
    assert_eq!(a.publish(Route::Log, b"into the log alone"), Verdict::Confirmed);
    let mut expected: Vec<Vec<u8>> = (0..count).map(|number| number.to_be_bytes().to_vec()).collect();
    expected.push(b"into the log alone".to_vec());
    let mut b = Peer::of(&called(&opening, "b"));
    assert!(read(&mut b) == expected, "the whole log is read in order");
    assert!(read(&mut b) == expected, "the log can be read again");
    assert_eq!(b.publish(Route::One("b"), b"goes on"), Verdict::Confirmed);
    assert_eq!(b.bodies(1), [b"goes on"]);
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test --all"]
fn a_session_that_gives_signs_of_life_is_kept_and_a_silent_one_is_not() {
    let mut opening = opening("alive");
    opening.heartbeat_s = 1;
    let (mut a, mut silent) = (Peer::of(&opening), Peer::of(&called(&opening, "silent")));
    // `silent` reads but sends no heartbeats, so the broker disconnects it after a little over two
    // intervals.
    let until = Instant::now() + PATIENCE;
    let mut piece = [0; 4_096];
    loop {
        assert!(Instant::now() < until, "the broker did not close the silent session");
        if a.next_within(GLANCE).is_some() || a.session.is_over() {
            panic!("the session that sends heartbeats was interrupted");
        }
        match silent.socket.read(&mut piece) {
            Err(error) if matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {}
            Ok(0) | Err(_) => break,
            Ok(_) => {}
        }
    }
    assert_eq!(a.publish(Route::One("a"), b"alive"), Verdict::Confirmed);
}

/// Opens a session that the broker must reject, and returns the reason.
fn refused(opening: Opening) -> String {
    let mut peer = Peer::new(opening);
    match peer.next() {
        SessionEvent::Refused(reason) => reason,
        other => panic!("{other:?}"),
    }
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test --all"]
fn a_wrong_password() {
    let mut opening = opening("password");
    opening.address.password = "s3cret".to_owned();
    let reason = refused(opening);
    assert!(reason.contains("password") && reason.contains("user guest") && reason.contains("`broker`"), "{reason}");
    assert!(!reason.contains("s3cret"), "{reason}");
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test --all"]
fn an_unknown_vhost() {
    let mut opening = opening("vhost");
    opening.address.vhost = "no-such-vhost".to_owned();
    let reason = refused(opening);
    assert!(reason.contains("vhost no-such-vhost") && reason.contains("`broker`"), "{reason}");
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test --all"]
fn queues_that_exist_with_other_settings() {
    let opening = opening("settings");
    Peer::of(&opening).close();
    let reason = refused(Opening { inbox_expires_ms: 30_000, ..opening.clone() });
    let queue = opening.names.inbox("a");
    assert!(reason.contains(&queue) && reason.contains("x-expires") && reason.contains("`retention`"), "{reason}");
    let mut other = called(&opening, "b");
    other.bounds.combiner_bytes = 5_000;
    let reason = refused(other);
    assert!(reason.contains(".combiner") && reason.contains("x-max-length-bytes"), "{reason}");
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test --all"]
fn a_queue_that_is_deleted_breaks_the_session() {
    let opening = opening("deleted");
    let mut a = Peer::of(&opening);
    // A second session declares the same inbox and then deletes it.
    let mut b = Peer::of(&Opening { birth: Birth { ms: 0, ..opening.birth }, ..opening.clone() });
    b.session.delete_inbox();
    b.close();
    let reason = a.find("end", |event| if let SessionEvent::Broken(it) = event { Some(it.clone()) } else { None });
    assert!(reason.contains(&opening.names.inbox("a")) && reason.contains("deleted"), "{reason}");
    let mut a = Peer::of(&opening);
    assert_eq!(a.publish(Route::Everyone, b"again"), Verdict::Confirmed);
    assert_eq!(a.bodies(1), [b"again"]);
}

#[test]
#[ignore = "needs RabbitMQ: cargo xtask test --all"]
fn quorum_queues_redeliver_without_limit() {
    let bounds = Bounds { queue_type: QueueType::Quorum, ..Bounds::default() };
    let opening = Opening { bounds, ..opening("quorum") };
    let mut peer = Peer::of(&opening);
    let frames = vec![(Route::Everyone, b"inbox".to_vec()), (Route::Combiner, b"combiner".to_vec())];
    assert_eq!(peer.publish_all(frames), [Verdict::Confirmed; 2]);
    // Redeliver more often than RabbitMQ 4's default delivery limit of 20.
    for _ in 0..25 {
        let mut bodies = [peer.delivered().body, peer.delivered().body];
        bodies.sort();
        assert_eq!(bodies, [&b"combiner"[..], b"inbox"]);
        // Closing the socket requeues both messages.
        drop(peer);
        peer = Peer::of(&opening);
    }
}
