//! The commands and events that a [`SessionLink`](super::SessionLink) exchanges with the host's
//! socket or AMQP library. They mirror `wit/runtime/broker.wit`, which documents each of them.

#![allow(missing_docs, reason = "the variants and fields are documented in wit/runtime/broker.wit")]

use crate::Ack;

/// What the host uses to reach the broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkTransport {
    Socket,
    Library,
}

/// An operation on the connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransportCommand {
    Connect,
    Write(Vec<u8>),
    Call(u16, ChannelCall),
    Close,
    Disconnect,
}

/// An AMQP method for the host's library to call.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChannelCall {
    Open { confirms: bool },
    DeclareExchange(String),
    DeclareQueue(String, Vec<(String, TableValue)>),
    CheckQueue(String),
    BindQueue { queue: String, exchange: String },
    DeleteQueue(String),
    Prefetch(u16),
    Consume { queue: String, consumer: String, arguments: Vec<(String, TableValue)> },
    Cancel(String),
    Publish(LibraryPublish),
    Ack(Ack),
    Requeue(u64),
    Close,
}

/// A value in an AMQP field table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TableValue {
    Number(i64),
    Text(String),
    Flag(bool),
}

/// A message for the host's library to publish.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LibraryPublish {
    pub exchange: String,
    pub routing_key: String,
    pub mandatory: bool,
    pub persistent: bool,
    pub expiration: Option<String>,
    pub kind: Option<String>,
    pub id: Option<String>,
    pub body: Vec<u8>,
}

/// Something that happened on the connection.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TransportEvent {
    Received(Vec<u8>),
    Opened { product: String, version: String },
    Channel(u16, ChannelReport),
    Blocked(Option<String>),
    Rejected(u16, String),
    Closed,
    Ended(TransportFailure, String),
}

/// Why a socket ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TransportFailure {
    Refused,
    Tls,
    NotAmqp,
    Reset,
    Other,
}

/// Something that happened on a channel of the host's library.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChannelReport {
    Replied { messages: u32, consumers: u32 },
    Delivered(LibraryDelivery),
    Returned(Option<String>),
    Acked(Ack),
    Nacked(Ack),
    Cancelled(String),
    Rejected(u16, String),
}

/// A message that the host's library received.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LibraryDelivery {
    pub consumer: String,
    pub tag: u64,
    pub redelivered: bool,
    pub kind: Option<String>,
    pub id: Option<String>,
    pub header_names: Vec<String>,
    pub body: Vec<u8>,
}
