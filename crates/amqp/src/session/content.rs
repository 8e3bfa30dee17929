//! Reassembles an AMQP message from its method, header and body frames.

use amq_protocol::protocol::basic::Deliver;

use super::header::Header;
use super::reader::Fault;

/// The maximum body size. Larger bodies are delivered as empty, which the component counts as
/// malformed. No Dayfly frame is this large, and foreign messages must not exhaust memory.
pub(super) const BODY_BYTES_MAX: u64 = 2 << 20;

/// The reassembly state of one channel's incoming message.
#[derive(Debug, Default)]
pub(super) enum Content {
    #[default]
    None,
    /// The method has arrived, and the header frame comes next.
    Begun(Whence),
    /// The header has arrived. The number is the count of body bytes still missing.
    Partly(Message, u64),
}

/// The method that introduced a message: `basic.deliver` or `basic.return`.
#[derive(Debug, PartialEq)]
pub(super) enum Whence {
    Delivered(Deliver),
    Returned,
}

/// A message received from the broker.
#[derive(Debug, PartialEq)]
pub(super) struct Message {
    pub(super) whence: Whence,
    pub(super) header: Header,
    pub(super) body: Vec<u8>,
}

const OUT_OF_ORDER: Fault = Fault("the frames of a message arrived out of order");

impl Content {
    /// Returns whether no message is being reassembled, so that a method frame may follow.
    pub(super) fn is_none(&self) -> bool {
        matches!(self, Self::None)
    }

    pub(super) fn begin(&mut self, whence: Whence) -> Result<(), Fault> {
        if !self.is_none() {
            return Err(OUT_OF_ORDER);
        }
        *self = Self::Begun(whence);
        Ok(())
    }

    /// Adds the header frame. Returns the message if its body is empty, since no body frames
    /// follow.
    pub(super) fn take_header(&mut self, header: Header) -> Result<Option<Message>, Fault> {
        let Self::Begun(whence) = std::mem::take(self) else { return Err(OUT_OF_ORDER) };
        let missing = header.size;
        *self = Self::Partly(Message { whence, header, body: Vec::new() }, missing);
        Ok(self.whole())
    }

    /// Adds a body frame. Returns the message once it is complete.
    pub(super) fn take_piece(&mut self, piece: &[u8]) -> Result<Option<Message>, Fault> {
        let Self::Partly(message, missing) = self else { return Err(OUT_OF_ORDER) };
        let left = missing.checked_sub(piece.len() as u64);
        *missing = left.ok_or(Fault("a message body is longer than its declared size"))?;
        if message.header.size <= BODY_BYTES_MAX {
            message.body.extend_from_slice(piece);
        }
        Ok(self.whole())
    }

    fn whole(&mut self) -> Option<Message> {
        match std::mem::take(self) {
            Self::Partly(message, 0) => Some(message),
            other => {
                *self = other;
                None
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header(size: u64) -> Header {
        Header { size, kind: None, id: None }
    }

    #[test]
    fn a_body_comes_in_pieces_or_not_at_all() {
        let mut content = Content::default();
        content.begin(Whence::Returned).expect("no message is in progress");
        assert_eq!(content.take_header(header(5)), Ok(None));
        assert_eq!(content.take_piece(b"abc"), Ok(None));
        let message = content.take_piece(b"de").expect("the frame is in order").expect("the message is complete");
        assert_eq!(message.body, b"abcde");
        content.begin(Whence::Returned).expect("no message is in progress");
        assert!(
            content
                .take_header(header(0))
                .expect("the frame is in order")
                .is_some_and(|message| message.body.is_empty())
        );
        assert!(content.is_none());
    }

    #[test]
    fn a_body_too_large_comes_empty() {
        let mut content = Content::default();
        content.begin(Whence::Returned).expect("no message is in progress");
        let piece = vec![0; 1 << 20];
        assert_eq!(content.take_header(header((2 << 20) + 1)), Ok(None));
        assert_eq!(content.take_piece(&piece), Ok(None));
        assert_eq!(content.take_piece(&piece), Ok(None));
        let message = content.take_piece(&piece[..1]).expect("the frame is in order").expect("the message is complete");
        assert!(message.body.is_empty());
    }

    #[test]
    fn what_is_out_of_order_is_a_fault() {
        assert!(Content::default().take_piece(b"a").is_err());
        assert!(Content::default().take_header(header(1)).is_err());
        let mut content = Content::Begun(Whence::Returned);
        assert!(content.begin(Whence::Returned).is_err());
        assert!(content.take_piece(b"a").is_err());
        let mut content = Content::Begun(Whence::Returned);
        content.take_header(header(1)).expect("the frame is in order");
        assert!(content.take_piece(b"ab").is_err());
    }
}
