//! An AMQP session on a socket, with or without TLS.

use dayfly_amqp::session::Session;
use spin_sdk::wit_bindgen::StreamWriter;

use super::clock::now_ms;
use super::tls::Tls;

/// A connection to the broker.
pub struct BrokerConnection {
    pub number: u64,
    pub session: Session,
    pub tls: Option<Tls>,
    /// None while a task writes.
    pub writer: Option<StreamWriter<u8>>,
    pub is_ready: bool,
    /// How many replicas served the queue `anyone` when it was made.
    pub servers: u32,
}

impl BrokerConnection {
    /// Hands the session what the socket brought.
    pub fn take_in(&mut self, bytes: &[u8]) -> Result<(), String> {
        match &mut self.tls {
            Some(tls) => self.session.take_in(&tls.exchange(bytes, &[])?, now_ms()),
            None => self.session.take_in(bytes, now_ms()),
        }
        Ok(())
    }

    /// What is to be written to the socket.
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
