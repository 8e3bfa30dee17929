//! A bound for any server that answers a write when the broker has it.
//!
//! This one has no database, no parser of HTTP and no threads. For each request it only spins, for as long as makes it just as fast as Redis
//! when it answers at once. Then it waits for the broker instead, with frames of a fixed number of writes. A server that is faster than
//! Redis keeps less of its rate than this one, since the broker's work is a larger part of the whole.

use std::collections::VecDeque;
use std::io::{ErrorKind, Read, Write};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use amq_protocol::frame::AMQPFrame;
use amq_protocol::protocol::{AMQPClass, basic};
use anyhow::{Result, anyhow};
use mio::net::{TcpListener, TcpStream};
use mio::{Events, Interest, Poll, Token};
use serde::Serialize;

use crate::Extent;
use crate::contest::{CLIENTS, median};
use crate::plain_amqp::PlainAmqp;
use crate::wrk::Script;

/// Writes a frame; the better result counts. With fewer the broker has more to do, with more the server waits for it.
const FRAME_WRITES: [u64; 2] = [64, 96];
/// Rounds that only adjust the time of spinning.
const FIRST_ROUNDS: usize = 3;
const ANSWER: &[u8] = b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}";
const LISTENER: Token = Token(usize::MAX);
const BROKER: Token = Token(usize::MAX - 1);

/// Requests a second with the most clients.
#[derive(Serialize)]
pub struct Bound {
    pub redis: f64,
    pub at_once: f64,
    pub confirmed: f64,
}

#[derive(Default)]
struct Settings {
    spin_ns: AtomicU64,
    /// 0: it answers at once.
    frame_writes: AtomicU64,
}

/// `redis`: the URL of an increment there.
pub fn measure(broker: &str, redis: &str, extent: Extent) -> Result<Bound> {
    let (increments, gets) = (Script::increments()?, Script::gets()?);
    let listener = TcpListener::bind("127.0.0.1:0".parse()?)?;
    let (url, amqp) = (format!("http://{}/", listener.local_addr()?), PlainAmqp::open(broker)?);
    let settings = Arc::new(Settings::default());
    let server = std::thread::spawn({
        let settings = Arc::clone(&settings);
        move || serve(listener, amqp, &settings)
    });
    let rate = |script: &Script, url: &str| {
        anyhow::Ok(script.run(url, CLIENTS[CLIENTS.len() - 1], extent.seconds)?.requests_a_second)
    };
    let ideal = |frame_writes| {
        settings.frame_writes.store(frame_writes, Relaxed);
        rate(&increments, &url)
    };
    let mut rounds = Vec::new();
    for round in 0..FIRST_ROUNDS + extent.rounds {
        eprintln!("the ideal server, round {}", round + 1);
        let (redis, at_once) = (rate(&gets, redis)?, ideal(0)?);
        if round >= FIRST_ROUNDS {
            rounds.push([redis, at_once, ideal(FRAME_WRITES[0])?, ideal(FRAME_WRITES[1])?]);
        }
        // Later rounds correct by a part only, so that the noise of one does not spoil the next.
        let correction_ns = (1e9 / redis - 1e9 / at_once) * if round < FIRST_ROUNDS { 1.0 } else { 0.3 };
        settings.spin_ns.store((settings.spin_ns.load(Relaxed) as f64 + correction_ns) as u64, Relaxed);
    }
    drop(settings);
    server.join().map_err(|_| anyhow!("the ideal server panicked"))??;
    let [redis, at_once, few, many] = [0, 1, 2, 3].map(|at| median(rounds.iter().map(|round| round[at])));
    Ok(Bound { redis, at_once, confirmed: few.max(many) })
}

/// Serves until nobody else has the settings.
fn serve(mut listener: TcpListener, mut amqp: PlainAmqp, settings: &Arc<Settings>) -> Result<()> {
    // Few events at a time, so that confirmations are heard soon.
    let (mut poll, mut events) = (Poll::new()?, Events::with_capacity(8));
    poll.registry().register(&mut listener, LISTENER, Interest::READABLE)?;
    poll.registry().register(&mut amqp.stream, BROKER, Interest::READABLE)?;
    let mut clients: Vec<Option<TcpStream>> = Vec::new();
    // Clients, each with the number of the frame that it waits for.
    let mut waiting = VecDeque::new();
    let (mut published, mut confirmed, mut gathered) = (0, 0, 0);
    let mut request = [0; 1024];
    while Arc::strong_count(settings) > 1 {
        poll.poll(&mut events, Some(Duration::from_millis(1)))?;
        let frame_writes = settings.frame_writes.load(Relaxed);
        for token in events.iter().map(|event| event.token()).filter(|token| *token != BROKER) {
            if token == LISTENER {
                while let Ok((mut client, _)) = listener.accept() {
                    client.set_nodelay(true)?;
                    poll.registry().register(&mut client, Token(clients.len()), Interest::READABLE)?;
                    clients.push(Some(client));
                }
                continue;
            }
            // `wrk` sends one request at a time, in one piece.
            match clients[token.0].as_mut().map(|client| client.read(&mut request)) {
                Some(Ok(1..)) => {}
                Some(Err(error)) if error.kind() == ErrorKind::WouldBlock => continue,
                _ => {
                    clients[token.0] = None;
                    continue;
                }
            }
            let until = Instant::now() + Duration::from_nanos(settings.spin_ns.load(Relaxed));
            while Instant::now() < until {}
            if frame_writes == 0 {
                answer(&mut clients[token.0]);
                continue;
            }
            waiting.push_back((token.0, published + 1));
            gathered += 1;
            if gathered >= frame_writes {
                (published, gathered) = (amqp.publish()?, 0);
            }
        }
        if gathered > 0 && events.is_empty() && confirmed == published {
            (published, gathered) = (amqp.publish()?, 0);
        }
        while confirmed < published
            && let Some(frame) = amqp.next()?
        {
            if let AMQPFrame::Method(_, AMQPClass::Basic(basic::AMQPMethod::Ack(ack))) = frame {
                confirmed = confirmed.max(ack.delivery_tag);
            }
        }
        while let Some((client, _)) = waiting.pop_front_if(|(_, frame)| *frame <= confirmed) {
            answer(&mut clients[client]);
        }
    }
    Ok(())
}

fn answer(client: &mut Option<TcpStream>) {
    // At the end of a round it is gone.
    client.take_if(|client| client.write_all(ANSWER).is_err());
}
