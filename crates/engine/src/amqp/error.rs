//! Converts lapin errors into messages that explain how to fix the problem. No message contains a
//! password: the broker's texts have none, and URLs are masked.

use std::io;

use dayfly_amqp::{Hints, Refusal};
use lapin::protocol::AMQPErrorKind;
use lapin::{Error, ErrorKind};

use crate::broker::BrokerError;

/// Advice that native hosts append to broker errors.
const HINTS: Hints = Hints::GENERAL;

impl From<Refusal> for BrokerError {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Refused(reason) => Self::Refused(reason),
            Refusal::Unreachable(reason) => Self::Unreachable(reason),
        }
    }
}

impl From<BrokerError> for Refusal {
    fn from(error: BrokerError) -> Self {
        match error {
            BrokerError::Unreachable(reason) => Self::Unreachable(reason),
            BrokerError::Refused(reason) => Self::Refused(reason),
            BrokerError::TakenOver => Self::Refused(error.to_string()),
        }
    }
}

/// Extension trait that converts the error of a lapin request into a `BrokerError`.
pub(super) trait BrokerContext<T> {
    /// Converts the error. `operation` describes the request, such as "declaring the queue x".
    fn broker_context(self, operation: impl FnOnce() -> String) -> Result<T, BrokerError>;
}

impl<T> BrokerContext<T> for Result<T, Error> {
    fn broker_context(self, operation: impl FnOnce() -> String) -> Result<T, BrokerError> {
        self.map_err(|error| request_error(&error, &operation()))
    }
}

/// Returns the reply code and text if the error came from the broker.
pub(super) fn broker_reply(error: &Error) -> Option<(u16, &str)> {
    match error.kind() {
        ErrorKind::ProtocolError(protocol) => Some((protocol.kind().get_id(), protocol.get_message().as_str())),
        _ => None,
    }
}

/// Returns whether the broker has closed the whole connection, and not only one channel.
pub(super) fn closes_connection(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::ProtocolError(protocol) if matches!(protocol.kind(), AMQPErrorKind::Hard(_)))
}

/// Converts the error of a request on an established connection.
fn request_error(error: &Error, operation: &str) -> BrokerError {
    match broker_reply(error) {
        Some((code, text)) => HINTS.of_request(operation, code, text).into(),
        None => Refusal::broke(operation, &describe(error)).into(),
    }
}

/// Returns whether a stream could not be declared because the broker has no streams.
pub(super) fn lacks_streams(error: &Error) -> bool {
    broker_reply(error).is_some_and(|(code, text)| dayfly_amqp::lacks_streams(code, text))
}

/// Returns whether a declaration failed only because the queue exists with a different type.
pub(super) fn is_type_mismatch(error: &Error) -> bool {
    broker_reply(error).is_some_and(|(code, text)| dayfly_amqp::is_of_other_type(code, text))
}

/// If a queue declaration failed because a numeric argument differs from that of the existing
/// queue, returns the argument's name and existing value.
pub(super) fn existing_number(error: &Error) -> Option<(&str, u64)> {
    broker_reply(error).and_then(|(code, text)| dayfly_amqp::existing_number(code, text))
}

/// Returns whether the error means that the queue does not exist.
pub(super) fn is_queue_missing(error: &Error) -> bool {
    broker_reply(error).is_some_and(|(code, text)| dayfly_amqp::is_of_no_queue(code, text))
}

/// Returns whether the error means that the broker node hosting the queue is down.
pub(super) fn is_node_down(error: &Error) -> bool {
    broker_reply(error).is_some_and(|(code, text)| dayfly_amqp::is_of_node_down(code, text))
}

/// Returns whether the error only means that an earlier one has closed the channel or connection.
pub(super) fn is_closed(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::InvalidChannelState(..) | ErrorKind::InvalidConnectionState(_))
}

/// Converts the error of a connection attempt.
pub(super) fn connect_error(error: &Error, address: &str, user: &str, vhost: &str, tls: bool) -> BrokerError {
    match error.kind() {
        // lapin reads the first bytes of another protocol as the length of a frame.
        ErrorKind::ProtocolError(protocol) if protocol.get_message().as_str().starts_with("frame too large") => {
            no_amqp(address)
        }
        ErrorKind::ProtocolError(protocol) => {
            let (code, text) = (protocol.kind().get_id(), protocol.get_message().as_str());
            HINTS.of_connecting(address, user, vhost, code, text).into()
        }
        ErrorKind::IOError(error) => socket_error(error, address, tls),
        ErrorKind::ParsingError(_) | ErrorKind::InvalidProtocolVersion(_) => no_amqp(address),
        _ => BrokerError::Unreachable(format!("connecting to {address}: {}", describe(error))),
    }
}

/// Returns the error for a server that does not speak AMQP.
pub(super) fn no_amqp(address: &str) -> BrokerError {
    HINTS.no_amqp(address).into()
}

/// Converts a socket or TLS error. Errors from rustls are recognized by their text in the I/O
/// error.
pub(super) fn socket_error(error: &io::Error, address: &str, tls: bool) -> BrokerError {
    let text = error.to_string();
    let hint = match error.kind() {
        io::ErrorKind::ConnectionRefused => {
            return Refusal::nothing_listens(address).into();
        }
        _ if tls && text.contains("UnknownIssuer") => {
            "the broker's certificate was issued by an unknown authority; pass that authority's certificate as the CA file"
        }
        _ if tls && text.contains("invalid peer certificate") => {
            "the broker's certificate is invalid; check its validity dates, and that it covers the host in the URL"
        }
        _ if tls && is_no_tls(error, &text) => {
            "the port in the broker URL does not speak TLS; use the TLS port, or `amqp://`"
        }
        io::ErrorKind::ConnectionReset | io::ErrorKind::ConnectionAborted | io::ErrorKind::UnexpectedEof if !tls => {
            return HINTS.closed_in_handshake(address, &text).into();
        }
        _ => return BrokerError::Unreachable(format!("connecting to {address}: {text}")),
    };
    BrokerError::Refused(format!("cannot establish TLS with {address}: {hint} ({text})"))
}

fn is_no_tls(error: &io::Error, text: &str) -> bool {
    error.kind() == io::ErrorKind::InvalidData || text.contains("corrupt message") || text.contains("handshake")
}

/// Formats a lapin error for users, omitting internal details.
pub(super) fn describe(error: &Error) -> String {
    match error.kind() {
        ErrorKind::IOError(error) => error.to_string(),
        ErrorKind::ProtocolError(protocol) => protocol.get_message().to_string(),
        ErrorKind::MissingHeartbeatError => "the broker missed its heartbeats".to_owned(),
        _ if is_closed(error) => "the channel or connection is closed".to_owned(),
        _ => error.to_string(),
    }
}
