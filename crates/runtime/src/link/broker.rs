//! Converts between the WIT interface `broker` and [`SessionLink`], which holds all of the logic.

use std::ops::{Deref, DerefMut};

use dayfly_amqp::Ack;
use dayfly_amqp::session::{
    ChannelCall, ChannelReport, LibraryDelivery, LibraryPublish, LinkSettings, LinkTransport, SessionLink, TableValue,
    TransportCommand, TransportEvent, TransportFailure,
};

use crate::bindings::exports::dayfly::host::broker::{
    Argument, BrokerCommand, BrokerEvent, ChannelEvent, ChannelMethod, Endpoint, IncomingMessage, OutgoingMessage,
    SocketFailure, TagRange, Transport,
};

/// A [`SessionLink`] whose commands and events have the WIT types.
pub struct BrokerLink(SessionLink);

impl BrokerLink {
    pub fn new(settings: LinkSettings, transport: Transport) -> Self {
        let transport = match transport {
            Transport::Socket => LinkTransport::Socket,
            Transport::Library => LinkTransport::Library,
        };
        Self(SessionLink::new(settings, transport))
    }

    pub fn handle(&mut self, events: Vec<BrokerEvent>, now_ms: u64) {
        self.0.handle(events.into_iter().map(event), now_ms);
    }

    pub fn take_commands(&mut self) -> Vec<BrokerCommand> {
        let commands = self.0.take_commands();
        let convert = |command| match command {
            TransportCommand::Connect => BrokerCommand::Connect(endpoint(self.settings())),
            TransportCommand::Write(bytes) => BrokerCommand::Write(bytes),
            TransportCommand::Call(channel, call) => BrokerCommand::Call((channel, method(call))),
            TransportCommand::Close => BrokerCommand::Close,
            TransportCommand::Disconnect => BrokerCommand::Disconnect,
        };
        commands.into_iter().map(convert).collect()
    }
}

impl Deref for BrokerLink {
    type Target = SessionLink;

    fn deref(&self) -> &SessionLink {
        &self.0
    }
}

impl DerefMut for BrokerLink {
    fn deref_mut(&mut self) -> &mut SessionLink {
        &mut self.0
    }
}

fn endpoint(settings: &LinkSettings) -> Endpoint {
    let address = settings.addresses.current().clone();
    Endpoint {
        host: address.host,
        port: address.port,
        tls: address.is_tls,
        ca: settings.ca.clone(),
        user: address.user,
        password: address.password,
        vhost: address.vhost,
        heartbeat_s: settings.heartbeat_s(),
        name: settings.names.inbox(&settings.name),
    }
}

fn method(call: ChannelCall) -> ChannelMethod {
    match call {
        ChannelCall::Open { confirms } => ChannelMethod::Open(confirms),
        ChannelCall::DeclareExchange(exchange) => ChannelMethod::DeclareExchange(exchange),
        ChannelCall::DeclareQueue(queue, arguments) => ChannelMethod::DeclareQueue((queue, table(arguments))),
        ChannelCall::CheckQueue(queue) => ChannelMethod::CheckQueue(queue),
        ChannelCall::BindQueue { queue, exchange } => ChannelMethod::BindQueue((queue, exchange)),
        ChannelCall::DeleteQueue(queue) => ChannelMethod::DeleteQueue(queue),
        ChannelCall::Prefetch(count) => ChannelMethod::Prefetch(count),
        ChannelCall::Consume { queue, consumer, arguments } => {
            ChannelMethod::Consume((queue, consumer, table(arguments)))
        }
        ChannelCall::Cancel(consumer) => ChannelMethod::Cancel(consumer),
        ChannelCall::Publish(message) => {
            let LibraryPublish { exchange, routing_key, mandatory, persistent, expiration, kind, id, body } = message;
            let message = OutgoingMessage { exchange, routing_key, mandatory, persistent, expiration, kind, id, body };
            ChannelMethod::Publish(message)
        }
        ChannelCall::Ack(Ack { tag, multiple }) => ChannelMethod::Ack(TagRange { tag, multiple }),
        ChannelCall::Requeue(tag) => ChannelMethod::Requeue(tag),
        ChannelCall::Close => ChannelMethod::Close,
    }
}

fn table(arguments: Vec<(String, TableValue)>) -> Vec<(String, Argument)> {
    let convert = |value| match value {
        TableValue::Number(number) => Argument::Number(number),
        TableValue::Text(text) => Argument::Text(text),
        TableValue::Flag(flag) => Argument::Flag(flag),
    };
    arguments.into_iter().map(|(name, value)| (name, convert(value))).collect()
}

fn event(event: BrokerEvent) -> TransportEvent {
    match event {
        BrokerEvent::Received(bytes) => TransportEvent::Received(bytes),
        BrokerEvent::Opened((product, version)) => TransportEvent::Opened { product, version },
        BrokerEvent::Channel((channel, event)) => TransportEvent::Channel(channel, report(event)),
        BrokerEvent::Blocked(reason) => TransportEvent::Blocked(reason),
        BrokerEvent::Rejected((code, text)) => TransportEvent::Rejected(code, text),
        BrokerEvent::Closed => TransportEvent::Closed,
        BrokerEvent::Ended((failure, text)) => {
            let failure = match failure {
                SocketFailure::Refused => TransportFailure::Refused,
                SocketFailure::Tls => TransportFailure::Tls,
                SocketFailure::NotAmqp => TransportFailure::NotAmqp,
                SocketFailure::Reset => TransportFailure::Reset,
                SocketFailure::Other => TransportFailure::Other,
            };
            TransportEvent::Ended(failure, text)
        }
    }
}

fn report(event: ChannelEvent) -> ChannelReport {
    match event {
        ChannelEvent::Replied((messages, consumers)) => ChannelReport::Replied { messages, consumers },
        ChannelEvent::Delivered(IncomingMessage { consumer, tag, redelivered, kind, id, header_names, body }) => {
            ChannelReport::Delivered(LibraryDelivery { consumer, tag, redelivered, kind, id, header_names, body })
        }
        ChannelEvent::Returned(id) => ChannelReport::Returned(id),
        ChannelEvent::Acked(TagRange { tag, multiple }) => ChannelReport::Acked(Ack { tag, multiple }),
        ChannelEvent::Nacked(TagRange { tag, multiple }) => ChannelReport::Nacked(Ack { tag, multiple }),
        ChannelEvent::Cancelled(consumer) => ChannelReport::Cancelled(consumer),
        ChannelEvent::Rejected((code, text)) => ChannelReport::Rejected(code, text),
    }
}
