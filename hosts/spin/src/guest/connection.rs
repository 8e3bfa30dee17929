//! Connects an AMQP session to the byte stream of a socket, with optional TLS in between.

use dayfly_amqp::session::AmqpSession;
use spin_sdk::wit_bindgen::StreamWriter;

use super::clock::now_ms;
use super::tls::Tls;

/// A connection to the broker.
pub struct BrokerConnection {
    pub number: u64,
    pub session: AmqpSession,
    pub tls: Option<Tls>,
    /// The socket's write half. `None` while a writer task holds it.
    pub writer: Option<StreamWriter<u8>>,
    pub is_ready: bool,
    /// The number of peers that could supply a copy of the database when this connection was
    /// opened. It is the consumer count of the shared request queue (`anyone`).
    pub bootstrap_peers: u32,
}

impl BrokerConnection {
    /// Feeds bytes from the socket to the AMQP session, decrypting them first if TLS is used.
    pub fn receive(&mut self, bytes: &[u8]) -> Result<(), String> {
        match &mut self.tls {
            Some(tls) => self.session.receive(&tls.exchange(bytes, &[])?, now_ms()),
            None => self.session.receive(bytes, now_ms()),
        }
        Ok(())
    }

    /// Takes the bytes to write to the socket, encrypted if TLS is used.
    pub fn outgoing(&mut self) -> Vec<u8> {
        let plain = self.session.outgoing();
        let Some(tls) = &mut self.tls else { return plain };
        if !plain.is_empty()
            && let Err(reason) = tls.exchange(&[], &plain)
        {
            self.session.socket_ended(&reason);
        }
        std::mem::take(&mut tls.outgoing)
    }
}
