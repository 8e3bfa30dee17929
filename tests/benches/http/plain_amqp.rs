//! The least that publishes with confirmations: a socket and the codec, without the threads of lapin.

use std::io::{ErrorKind, Read, Write};

use amq_protocol::frame::{AMQPContentHeader, AMQPFrame, ProtocolVersion, WriteContext, gen_frame, parse_frame};
use amq_protocol::protocol::basic::AMQPProperties;
use amq_protocol::protocol::{AMQPClass, basic, channel, confirm, connection, queue};
use anyhow::{Context, Result, anyhow, bail};
use mio::net::TcpStream;

use crate::bare::{BYTES, PERSISTENT, address_of};

const QUEUE: &str = "dayfly-bench-ideal";
const CHANNEL: u16 = 1;
/// AMQP's number of the class `basic`.
const BASIC: u16 = 60;

/// Publishes to a durable queue that nobody consumes.
pub struct PlainAmqp {
    pub stream: TcpStream,
    received: Vec<u8>,
    message: Vec<u8>,
    published: u64,
}

impl PlainAmqp {
    pub fn open(broker: &str) -> Result<Self> {
        let address = address_of(broker)?;
        let stream = std::net::TcpStream::connect((address.authority.host.as_str(), address.authority.port))?;
        stream.set_nodelay(true)?;
        let blocking = stream.try_clone()?;
        let publish = basic::Publish { routing_key: QUEUE.into(), ..Default::default() };
        let properties = AMQPProperties::default().with_delivery_mode(PERSISTENT);
        let message = encode(&[
            AMQPFrame::Method(CHANNEL, AMQPClass::Basic(basic::AMQPMethod::Publish(publish))),
            AMQPFrame::Header(CHANNEL, AMQPContentHeader { class_id: BASIC, body_size: BYTES as u64, properties }),
            AMQPFrame::Body(CHANNEL, vec![0; BYTES]),
        ])?;
        let mut amqp = Self { stream: TcpStream::from_std(stream), received: Vec::new(), message, published: 0 };

        let user = &address.authority.userinfo;
        let response = format!("\0{}\0{}", user.username, user.password).into();
        let login = connection::StartOk { mechanism: "PLAIN".into(), response, ..Default::default() };
        let tune = connection::TuneOk { channel_max: CHANNEL, frame_max: 131_072, heartbeat: 0 };
        let open = connection::Open { virtual_host: address.vhost.as_str().into() };
        let declare = queue::Declare { queue: QUEUE.into(), durable: true, ..Default::default() };
        let of_connection = |method| AMQPFrame::Method(0, AMQPClass::Connection(method));
        let of_channel = |class| vec![AMQPFrame::Method(CHANNEL, class)];
        for question in [
            vec![AMQPFrame::ProtocolHeader(ProtocolVersion::amqp_0_9_1())],
            vec![of_connection(connection::AMQPMethod::StartOk(login))],
            vec![
                of_connection(connection::AMQPMethod::TuneOk(tune)),
                of_connection(connection::AMQPMethod::Open(open)),
            ],
            of_channel(AMQPClass::Channel(channel::AMQPMethod::Open(Default::default()))),
            of_channel(AMQPClass::Confirm(confirm::AMQPMethod::Select(Default::default()))),
            of_channel(AMQPClass::Queue(queue::AMQPMethod::Declare(declare))),
        ] {
            amqp.stream.write_all(&encode(&question)?)?;
            amqp.next()?.context("the broker did not answer")?;
        }
        blocking.set_nonblocking(true)?;
        Ok(amqp)
    }

    /// Gives the number by which the broker confirms the message.
    pub fn publish(&mut self) -> Result<u64> {
        self.stream.write_all(&self.message)?;
        self.published += 1;
        Ok(self.published)
    }

    /// The next frame that has come.
    pub fn next(&mut self) -> Result<Option<AMQPFrame>> {
        let mut piece = [0; 1024];
        loop {
            match parse_frame(self.received.as_slice()) {
                Ok((rest, frame)) => {
                    self.received.drain(..self.received.len() - rest.len());
                    return Ok(Some(frame));
                }
                Err(error) if error.is_incomplete() => {}
                Err(error) => bail!("the broker sent no frame: {error:?}"),
            }
            match self.stream.read(&mut piece) {
                Ok(0) => bail!("the broker closed the connection"),
                Ok(count) => self.received.extend_from_slice(&piece[..count]),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(None),
                Err(error) => return Err(error.into()),
            }
        }
    }
}

fn encode(frames: &[AMQPFrame]) -> Result<Vec<u8>> {
    let append = |bytes, frame| gen_frame(frame)(bytes).map_err(|error| anyhow!("{frame:?}: {error}"));
    Ok(frames.iter().try_fold(WriteContext::from(Vec::new()), append)?.into_inner().0)
}
