//! What went wrong, told so that one knows what to do. No text here holds a password: those of the broker do not, and
//! the URL is shown without it.

use std::io;

use dayfly_amqp::{Hints, Refusal};
use lapin::{Error, ErrorKind};

use crate::broker::BrokerError;

/// What these hosts call it.
const HINTS: Hints = Hints {
    other_settings: "use the settings that it was created with",
    credentials: "check the user and password in the URL, where / @ : # ? and % must be percent-encoded",
    vhost: "check the URL's path",
    perhaps_tls: "use `amqps://`",
};

impl From<Refusal> for BrokerError {
    fn from(refusal: Refusal) -> Self {
        match refusal {
            Refusal::Refused(reason) => Self::Refused(reason),
            Refusal::Unreachable(reason) => Self::Unreachable(reason),
        }
    }
}

/// Turns the failure of a request into the broker's answer to it.
pub(super) trait Refused<T> {
    /// `doing` tells what was asked for, as in "declaring the queue x".
    fn refused(self, doing: impl FnOnce() -> String) -> Result<T, BrokerError>;
}

impl<T> Refused<T> for Result<T, Error> {
    fn refused(self, doing: impl FnOnce() -> String) -> Result<T, BrokerError> {
        self.map_err(|error| of_request(&error, &doing()))
    }
}

/// The code and the text of the broker's refusal; none if it did not refuse.
fn said(error: &Error) -> Option<(u16, &str)> {
    match error.kind() {
        ErrorKind::ProtocolError(said) => Some((said.kind().get_id(), said.get_message().as_str())),
        _ => None,
    }
}

/// A request over a connection that stands.
pub(super) fn of_request(error: &Error, doing: &str) -> BrokerError {
    match said(error) {
        Some((code, said)) => HINTS.of_request(doing, code, said).into(),
        None => Refusal::broke(doing, &plain(error)).into(),
    }
}

/// Whether a queue was refused only because it exists as one of another type.
pub(super) fn is_of_other_type(error: &Error) -> bool {
    said(error).is_some_and(|(code, said)| dayfly_amqp::is_of_other_type(code, said))
}

/// Returns the name and the existing value of the numeric argument that made a declaration fail.
pub(super) fn existing_number(error: &Error) -> Option<(&str, u64)> {
    said(error).and_then(|(code, text)| dayfly_amqp::existing_number(code, text))
}

/// Whether a queue is absent.
pub(super) fn is_of_no_queue(error: &Error) -> bool {
    said(error).is_some_and(|(code, said)| dayfly_amqp::is_of_no_queue(code, said))
}

/// Whether a queue cannot be reached because the node of the broker that has it is down.
pub(super) fn is_of_node_down(error: &Error) -> bool {
    said(error).is_some_and(|(code, said)| dayfly_amqp::is_of_node_down(code, said))
}

/// An attempt to connect to this address, as a user to a vhost.
pub(super) fn of_connecting(error: &Error, address: &str, user: &str, vhost: &str, tls: bool) -> BrokerError {
    match error.kind() {
        ErrorKind::ProtocolError(protocol) => {
            let (code, said) = (protocol.kind().get_id(), protocol.get_message().as_str());
            HINTS.of_connecting(address, user, vhost, code, said).into()
        }
        ErrorKind::IOError(error) => of_socket(error, address, tls),
        ErrorKind::ParsingError(_) | ErrorKind::InvalidProtocolVersion(_) => no_amqp(address),
        _ => BrokerError::Unreachable(format!("connecting to {address}: {}", plain(error))),
    }
}

/// Something else answers there.
pub(super) fn no_amqp(address: &str) -> BrokerError {
    HINTS.no_amqp(address).into()
}

/// A socket or TLS that could not be made. rustls's errors come as text within that of the socket.
pub(super) fn of_socket(error: &io::Error, address: &str, tls: bool) -> BrokerError {
    let said = error.to_string();
    let hint = match error.kind() {
        io::ErrorKind::ConnectionRefused => {
            return Refusal::nothing_listens(address).into();
        }
        _ if tls && said.contains("UnknownIssuer") => {
            "its certificate was issued by an unknown authority; pass that authority's certificate as the CA file"
        }
        _ if tls && said.contains("invalid peer certificate") => {
            "its certificate is invalid; check its validity dates, and that it covers the host in the URL"
        }
        _ if tls && is_no_tls(error, &said) => "that port does not speak TLS; use the TLS port, or `amqp://`",
        io::ErrorKind::ConnectionReset | io::ErrorKind::ConnectionAborted | io::ErrorKind::UnexpectedEof if !tls => {
            return HINTS.closed_in_handshake(address, &said).into();
        }
        _ => return BrokerError::Unreachable(format!("connecting to {address}: {said}")),
    };
    BrokerError::Refused(format!("cannot establish TLS with {address}: {hint} ({said})"))
}

fn is_no_tls(error: &io::Error, said: &str) -> bool {
    error.kind() == io::ErrorKind::InvalidData || said.contains("corrupt message") || said.contains("handshake")
}

/// An error of lapin without what people need not see.
pub(super) fn plain(error: &Error) -> String {
    match error.kind() {
        ErrorKind::IOError(error) => error.to_string(),
        ErrorKind::ProtocolError(protocol) => protocol.get_message().to_string(),
        ErrorKind::MissingHeartbeatError => "the broker missed its heartbeats".to_owned(),
        ErrorKind::InvalidChannelState(..) | ErrorKind::InvalidConnectionState(_) => {
            "the channel or connection is closed".to_owned()
        }
        _ => error.to_string(),
    }
}
