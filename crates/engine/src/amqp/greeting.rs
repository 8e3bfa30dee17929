//! Reads the broker's product and version from the AMQP `connection.start` frame, which lapin does
//! not expose.

use std::io;

use amq_protocol::frame::{AMQPFrame, ProtocolVersion, WriteContext, gen_frame, parse_frame};
use amq_protocol::protocol::{AMQPClass, connection};
use dayfly_amqp::DeliveryLimit;
use futures_util::{AsyncReadExt, AsyncWriteExt};
use lapin::tcp::{AMQPUriTcpExt, OwnedTLSConfig};
use lapin::types::{AMQPValue, FieldTable};
use lapin::uri::{AMQPScheme, AMQPUri};

use super::error;
use crate::broker::BrokerError;

/// Maximum number of bytes to read while waiting for `connection.start`.
const GREETING_BYTES_MAX: usize = 1 << 16;

/// A broker's product and version.
#[derive(Clone, Default)]
pub(super) struct Greeting {
    pub(super) product: String,
    pub(super) version: String,
}

impl Greeting {
    /// Returns the delivery limit that means "unlimited" on this broker.
    pub(super) fn unlimited(&self) -> DeliveryLimit {
        DeliveryLimit::unlimited_on(&self.product, &self.version)
    }
}

/// Reads the greeting of the node at `uri`. `address` names it in errors.
pub(super) async fn read(uri: &AMQPUri, address: &str, tls: OwnedTLSConfig) -> Result<Greeting, BrokerError> {
    let on_socket = |error| error::socket_error(&error, address, uri.scheme == AMQPScheme::AMQPS);
    let runtime = lapin::runtime::default_runtime()
        .map_err(|error| BrokerError::Refused(format!("no async runtime is available: {}", error::describe(&error))))?;
    let stream = uri.connect_with_config_async(tls.as_ref(), &runtime).await;
    let mut stream = stream.map_err(on_socket)?;
    let header = AMQPFrame::ProtocolHeader(ProtocolVersion::amqp_0_9_1());
    let (hello, _) = gen_frame(&header)(WriteContext::from(Vec::new()))
        .map_err(|error| BrokerError::Refused(format!("cannot encode the AMQP protocol header: {error}")))?
        .into_inner();
    stream.write_all(&hello).await.map_err(on_socket)?;
    stream.flush().await.map_err(on_socket)?;

    let mut received = Vec::new();
    let mut buffer = [0; 4096];
    while received.len() < GREETING_BYTES_MAX {
        let length = stream.read(&mut buffer).await.map_err(on_socket)?;
        if length == 0 {
            return Err(on_socket(io::ErrorKind::UnexpectedEof.into()));
        }
        received.extend_from_slice(&buffer[..length]);
        match parse_frame(received.as_slice()) {
            Ok((_, AMQPFrame::Method(0, AMQPClass::Connection(connection::AMQPMethod::Start(start))))) => {
                let text = |key: &str| text_of(&start.server_properties, key);
                return Ok(Greeting { product: text("product"), version: text("version") });
            }
            Err(error) if error.is_incomplete() => {}
            Ok(_) | Err(_) => break,
        }
    }
    Err(error::no_amqp(address))
}

fn text_of(properties: &FieldTable, key: &str) -> String {
    match properties.inner().get(key) {
        Some(AMQPValue::LongString(text)) => text.to_string(),
        _ => "unknown".to_owned(),
    }
}
