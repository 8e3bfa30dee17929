//! A proxy in front of RabbitMQ that rejects one kind of request, as some other broker would.

use std::collections::BTreeSet;
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;

use anyhow::{Context, Result};

use crate::node::broker_url;

const METHOD_FRAME: u8 = 1;
const FRAME_END: u8 = 0xce;
/// The class and method ids with which the payload of a method frame starts.
const BASIC_CONSUME: &[u8] = &[0, 60, 0, 20];
const QUEUE_DECLARE: &[u8] = &[0, 50, 0, 10];
const CHANNEL_CLOSE: &[u8] = &[0, 20, 0, 40];
/// The arguments of a passive `queue.declare` of a missing queue, which closes the channel.
const MISSING_QUEUE: &[u8] = b"\0\0\x0edayfly.missing\x01\0\0\0\0";
const PRECONDITION_FAILED: u16 = 406;

/// The request that the proxy rejects.
#[derive(Clone, Copy, Debug)]
pub enum Rejection {
    /// Consuming the broker log, as at a RabbitMQ node that was added after the stream was created.
    LogConsumer,
    /// Declaring a stream, as in RabbitMQ 3.8.
    Stream,
    /// A consumer priority above 32 bits, as in LavinMQ.
    Priority,
}

impl Rejection {
    fn applies_to(self, method: &[u8]) -> bool {
        let (id, argument): (_, &[u8]) = match self {
            Self::LogConsumer => (BASIC_CONSUME, b"x-stream-offset"),
            Self::Stream => (QUEUE_DECLARE, b"\0\x06stream"),
            Self::Priority => (BASIC_CONSUME, b"x-priority"),
        };
        method.starts_with(id) && contains(method, argument)
    }

    /// Returns the payload of the `channel.close` that the client receives.
    fn reply(self) -> Vec<u8> {
        let (id, text) = match self {
            Self::LogConsumer => (BASIC_CONSUME, "stream queue 'q' does not have a running replica on the local node"),
            Self::Stream => (QUEUE_DECLARE, "invalid arg 'x-queue-type' for queue 'q': {invalid_queue_type,stream}"),
            Self::Priority => (BASIC_CONSUME, "x-priority out of bounds, must fit a 32-bit integer"),
        };
        [CHANNEL_CLOSE, &PRECONDITION_FAILED.to_be_bytes(), &[text.len() as u8], text.as_bytes(), id].concat()
    }

    /// Starts a proxy to the tests' broker that runs until the process exits, and returns its URL.
    pub fn start_proxy(self) -> Result<String> {
        let url = broker_url()?;
        let broker = url.rsplit('@').next().and_then(|rest| rest.split('/').next()).context("no address")?.to_owned();
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let own_url = url.replace(&broker, &listener.local_addr()?.to_string());
        thread::spawn(move || listener.incoming().try_for_each(|client| self.connect(client?, &broker)));
        Ok(own_url)
    }

    /// The broker has to close the channel itself, so the proxy replaces a request with one that
    /// fails, and then replaces the reason.
    fn connect(self, mut client: TcpStream, broker: &str) -> io::Result<()> {
        let mut server = TcpStream::connect(broker)?;
        let (to_client, from_server) = (client.try_clone()?, server.try_clone()?);
        let rejected = Arc::new(Mutex::new(BTreeSet::new()));
        let closing = Arc::clone(&rejected);
        thread::spawn(move || {
            // The protocol header comes before the first frame.
            let _ = io::copy(&mut (&mut client).take(8), &mut server);
            forward(client, server, |channel, method| {
                self.applies_to(method).then(|| {
                    rejected.lock().unwrap_or_else(PoisonError::into_inner).insert(channel);
                    [QUEUE_DECLARE, MISSING_QUEUE].concat()
                })
            })
        });
        thread::spawn(move || {
            forward(from_server, to_client, |channel, method| {
                let was_rejected = || closing.lock().unwrap_or_else(PoisonError::into_inner).remove(&channel);
                // The broker may close the channel for an earlier request instead.
                let names_missing_queue = || contains(method, b"dayfly.missing");
                (method.starts_with(CHANNEL_CLOSE) && was_rejected() && names_missing_queue()).then(|| self.reply())
            })
        });
        Ok(())
    }
}

fn contains(bytes: &[u8], part: &[u8]) -> bool {
    bytes.windows(part.len()).any(|window| window == part)
}

/// Copies frames until either side closes. `replace` gets the channel and payload of each method.
fn forward(mut from: TcpStream, mut to: TcpStream, replace: impl Fn([u8; 2], &[u8]) -> Option<Vec<u8>>) {
    let _ = to.set_nodelay(true);
    while forward_frame(&mut from, &mut to, &replace).is_ok() {}
    let _ = to.shutdown(Shutdown::Both);
}

fn forward_frame(
    from: &mut TcpStream,
    to: &mut TcpStream,
    replace: impl Fn([u8; 2], &[u8]) -> Option<Vec<u8>>,
) -> io::Result<()> {
    let mut head = [0; 7];
    from.read_exact(&mut head)?;
    let [kind, high, low, size @ ..] = head;
    let mut payload = vec![0; u32::from_be_bytes(size) as usize + 1];
    from.read_exact(&mut payload)?;
    payload.pop();
    let payload = if kind == METHOD_FRAME { replace([high, low], &payload).unwrap_or(payload) } else { payload };
    to.write_all(&[&[kind, high, low][..], &(payload.len() as u32).to_be_bytes(), &payload, &[FRAME_END]].concat())
}
