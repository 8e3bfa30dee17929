//! Minimal parsers for `connection.start` and content headers, the two incoming frames that contain
//! field tables. They read only the fields that we need and never recurse into a table.

use crate::{DeliveryLimit, FORWARDING_HEADERS, LOG_OFFSET};

/// The relevant fields of the broker's `connection.start` method.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct ConnectionStart {
    /// The major and minor protocol version, expected to be (0, 9).
    pub(super) version: (u8, u8),
    /// Whether the broker offers SASL PLAIN authentication.
    pub(super) offers_plain: bool,
    /// The form of the `x-delivery-limit` queue argument that allows unlimited redeliveries on this
    /// broker version.
    pub(super) unlimited: DeliveryLimit,
}

impl ConnectionStart {
    pub(super) fn read(arguments: &[u8]) -> Option<Self> {
        let mut fields = Fields(arguments);
        let version = (fields.byte()?, fields.byte()?);
        let properties = fields.long()?;
        let property = |name: &str| Fields(properties).text_in_table(name).unwrap_or_default();
        let unlimited = DeliveryLimit::unlimited_on(property("product"), property("version"));
        let mechanisms = fields.long()?;
        fields.long()?;
        let offers_plain = mechanisms.split(|byte| *byte == b' ').any(|mechanism| mechanism == b"PLAIN");
        Some(Self { version, offers_plain, unlimited })
    }
}

/// The relevant fields of an AMQP content header.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Header {
    /// The body size in bytes.
    pub(super) size: u64,
    /// The `type` property.
    pub(super) kind: Option<String>,
    /// The `message-id` property.
    pub(super) id: Option<String>,
    /// Whether the message came from another broker.
    pub(super) is_forwarded: bool,
    /// The message's offset, if it comes from a stream.
    pub(super) offset: Option<u64>,
}

/// The encoding of each message property, in wire order. The first property has the highest flag
/// bit.
const PROPERTIES: [Property; 14] = [
    Property::Short, // content-type
    Property::Short, // content-encoding
    Property::Table, // headers
    Property::Byte,  // delivery-mode
    Property::Byte,  // priority
    Property::Short, // correlation-id
    Property::Short, // reply-to
    Property::Short, // expiration
    Property::Id,    // message-id
    Property::Time,  // timestamp
    Property::Kind,  // type
    Property::Short, // user-id
    Property::Short, // app-id
    Property::Short, // reserved
];

enum Property {
    Short,
    Table,
    Byte,
    Time,
    Id,
    Kind,
}

impl Header {
    /// Parses a content header. Returns `None` if it is too short to contain the body size.
    /// Malformed properties are treated as absent, so that a publisher cannot break our connection.
    pub(super) fn read(payload: &[u8]) -> Option<Self> {
        let mut fields = Fields(payload);
        // Skip the class id and the unused weight field.
        fields.take(4)?;
        let size = u64::from_be_bytes(*fields.take(8)?.first_chunk()?);
        Some(Self { size, ..Self::properties(fields).unwrap_or_default() })
    }

    fn properties(mut fields: Fields<'_>) -> Option<Self> {
        let flags = u16::from_be_bytes(*fields.take(2)?.first_chunk()?);
        let (mut kind, mut id, mut headers) = (None, None, &[][..]);
        for (position, property) in PROPERTIES.iter().enumerate() {
            if flags & (1 << (15 - position)) == 0 {
                continue;
            }
            match property {
                Property::Short => drop(fields.short()?),
                Property::Table => headers = fields.long()?,
                Property::Byte => drop(fields.byte()?),
                Property::Time => drop(fields.take(8)?),
                Property::Id => id = Some(String::from_utf8(fields.short()?.to_vec()).ok()?),
                Property::Kind => kind = Some(String::from_utf8(fields.short()?.to_vec()).ok()?),
            }
        }
        Some(Self { size: 0, kind, id, is_forwarded: has_forwarding_header(headers), offset: stream_offset(headers) })
    }
}

/// Searches an encoded table for the name of a forwarding header. Replicas set no headers
/// themselves, so the table need not be parsed to rule out a match inside a value.
fn has_forwarding_header(table: &[u8]) -> bool {
    FORWARDING_HEADERS.iter().any(|name| table.windows(name.len()).any(|part| part == name.as_bytes()))
}

/// Searches an encoded table, in the same way, for the signed 64-bit offset that a stream adds.
fn stream_offset(table: &[u8]) -> Option<u64> {
    let entry = |part: &[u8]| part.strip_prefix(LOG_OFFSET.as_bytes())?.strip_prefix(b"l")?.first_chunk().copied();
    let bytes = table.windows(LOG_OFFSET.len() + 9).find_map(entry)?;
    u64::try_from(i64::from_be_bytes(bytes)).ok()
}

/// A cursor over the unread bytes of a frame payload.
struct Fields<'a>(&'a [u8]);

impl<'a> Fields<'a> {
    fn take(&mut self, length: usize) -> Option<&'a [u8]> {
        let (taken, rest) = self.0.split_at_checked(length)?;
        self.0 = rest;
        Some(taken)
    }

    fn byte(&mut self) -> Option<u8> {
        self.take(1).map(|taken| taken[0])
    }

    /// Reads a string with a one-byte length prefix.
    fn short(&mut self) -> Option<&'a [u8]> {
        let length = self.byte()?;
        self.take(length.into())
    }

    /// Finds a string among the entries of a table, without descending into nested tables. Stops
    /// at a value of a type that RabbitMQ does not use in its server properties.
    fn text_in_table(mut self, name: &str) -> Option<&'a str> {
        loop {
            match (self.short()?, self.byte()?) {
                (key, b'S') if key == name.as_bytes() => return str::from_utf8(self.long()?).ok(),
                (_, b'S' | b'F' | b'A' | b'x') => self.long()?,
                (_, b't') => self.take(1)?,
                _ => return None,
            };
        }
    }

    /// Reads a string or table with a four-byte length prefix.
    fn long(&mut self) -> Option<&'a [u8]> {
        let length = u32::from_be_bytes(*self.take(4)?.first_chunk()?);
        self.take(length as usize)
    }
}
