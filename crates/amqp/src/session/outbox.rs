//! Publishes frames and matches the broker's confirms and returns to them.

use std::collections::{BTreeSet, VecDeque};

use crate::{Birth, LogPosition, Names, Publication, Route, TAKE_OVER, TAKE_OVER_BODY, TAKE_OVER_TTL_MS};
use amq_protocol::protocol::basic::{AMQPProperties, Publish};

use super::writer::AmqpFrameWriter;
use super::{BrokerOutcome, PUBLISH, STORED_WITH, SessionFrame};

/// The frames of a session that are queued or awaiting a confirm. Outcomes are reported in publish
/// order.
#[derive(Debug)]
pub(super) struct SessionOutbox {
    /// Frames not written yet, because the session is not ready or the broker blocks publishing.
    waiting: VecDeque<QueuedPublish>,
    /// Frames awaiting an outcome, ordered by sequence number.
    in_flight: VecDeque<InFlightPublish>,
    /// The sequence number of the last message written. In confirm mode, the broker numbers a
    /// channel's messages from 1.
    last: u64,
    /// The sequence numbers of in-flight messages that the broker returned as unroutable.
    returned: BTreeSet<u64>,
    /// Where the replica's last complete pass over the broker log ended.
    pub(super) replayed: Option<LogPosition>,
    /// Whether the broker has rejected the most recently settled broadcast.
    pub(super) is_fan_out_rejected: bool,
}

#[derive(Debug)]
struct QueuedPublish {
    id: u64,
    /// The AMQP parameters for publishing the frame, or `None` if its destination cannot exist. In
    /// that case, the frame is reported as unroutable.
    publication: Option<Publication>,
    kind: Option<String>,
    stored_with: Option<String>,
    body: Vec<u8>,
}

#[derive(Debug)]
struct InFlightPublish {
    /// The host's frame id, or `None` for the session's own request to take over the inbox.
    id: Option<u64>,
    /// The sequence number by which the broker confirms the frame. A frame with no valid
    /// destination is never sent, and shares the previous frame's number.
    number: u64,
    is_broadcast: bool,
    outcome: Option<BrokerOutcome>,
}

/// The maximum length of an AMQP queue name. Valid replica names are much shorter.
const NAME_BYTES_MAX: usize = 255;

impl SessionOutbox {
    pub(super) fn new() -> Self {
        Self {
            waiting: VecDeque::new(),
            in_flight: VecDeque::new(),
            last: 0,
            returned: BTreeSet::new(),
            replayed: None,
            is_fan_out_rejected: false,
        }
    }

    /// Queues a frame for [`SessionOutbox::write`].
    pub(super) fn push(&mut self, frame: SessionFrame<'_>, names: &Names, logged: bool) {
        let publication = match frame.route {
            Route::One(name) if names.inbox(name).len() > NAME_BYTES_MAX => None,
            route => Publication::new(route, frame.ttl_ms, names, logged),
        };
        let kind = publication.as_ref().and_then(|publication| publication.kind(self.replayed));
        let stored_with = frame.stored_with.map(|stamp| format!("{STORED_WITH}{stamp}"));
        self.waiting.push_back(QueuedPublish { id: frame.id, publication, kind, stored_with, body: frame.body });
    }

    /// Encodes all queued frames into `writer`.
    pub(super) fn write(&mut self, writer: &mut AmqpFrameWriter) {
        while let Some(QueuedPublish { id, publication, kind, stored_with, body }) = self.waiting.pop_front() {
            let Some(publication) = publication else {
                let outcome = Some(BrokerOutcome::Unroutable);
                self.in_flight.push_back(InFlightPublish {
                    id: Some(id),
                    number: self.last,
                    is_broadcast: false,
                    outcome,
                });
                continue;
            };
            let number = self.track(Some(id), !publication.exchange.is_empty());
            let mut properties = AMQPProperties::default().with_delivery_mode(publication.delivery_mode());
            if let Some(ms) = publication.expiration_ms {
                properties = properties.with_expiration(ms.to_string().into());
            }
            if let Some(kind) = kind {
                properties = properties.with_type(kind.into());
            }
            if publication.mandatory {
                // The broker returns unroutable messages without their confirm sequence number. Put
                // the number in the message id, so that a return can be matched to its frame.
                properties = properties.with_message_id(number.to_string().into());
            } else if let Some(id) = stored_with {
                properties = properties.with_message_id(id.into());
            }
            let publish = Publish {
                exchange: publication.exchange.into(),
                routing_key: publication.key.into(),
                mandatory: publication.mandatory,
                immediate: false,
            };
            writer.message(PUBLISH, publish, properties, &body);
        }
    }

    /// Publishes a message to `inbox` that asks an older session to stop consuming that queue.
    pub(super) fn take_over(&mut self, inbox: &str, birth: &Birth, writer: &mut AmqpFrameWriter) {
        let properties = AMQPProperties::default()
            .with_type(TAKE_OVER.into())
            .with_message_id(birth.to_string().into())
            .with_expiration(TAKE_OVER_TTL_MS.to_string().into());
        let publish = Publish { routing_key: inbox.into(), ..Publish::default() };
        writer.message(PUBLISH, publish, properties, TAKE_OVER_BODY);
        self.track(None, false);
    }

    fn track(&mut self, id: Option<u64>, is_broadcast: bool) -> u64 {
        self.last += 1;
        self.in_flight.push_back(InFlightPublish { id, number: self.last, is_broadcast, outcome: None });
        self.last
    }

    /// Records the broker's ack or nack for `number`, or for all numbers up to it if `multiple` is
    /// set. Number 0 with `multiple` covers all frames.
    pub(super) fn confirm(&mut self, number: u64, multiple: bool, outcome: BrokerOutcome) {
        let upto = if number == 0 && multiple { self.last } else { number };
        let from = if multiple { 0 } else { self.in_flight.partition_point(|frame| frame.number < upto) };
        for frame in self.in_flight.range_mut(from..) {
            if frame.number > upto {
                break;
            }
            frame.outcome = frame.outcome.or(Some(outcome));
        }
    }

    /// Records that the broker returned the message with this `message-id`. Its confirm follows.
    pub(super) fn note_returned(&mut self, id: Option<&str>) {
        let number = id.and_then(|id| id.parse().ok());
        let oldest = self.in_flight.front().map_or(self.last + 1, |frame| frame.number);
        self.returned.extend(number.filter(|number| (oldest..=self.last).contains(number)));
    }

    /// Takes the known outcomes in publish order, stopping at the first frame without one.
    pub(super) fn settled(&mut self) -> Vec<(u64, BrokerOutcome)> {
        let mut settled = Vec::new();
        while let Some(InFlightPublish { id, number, is_broadcast, outcome: Some(outcome) }) = self.in_flight.front() {
            // Report the frame as unroutable if the broker returned it. A frame that was never sent
            // shares the previous frame's sequence number, but cannot match by mistake: the
            // previous frame has already removed that number from `returned`.
            let outcome = if self.returned.remove(number) { BrokerOutcome::Unroutable } else { *outcome };
            if *is_broadcast {
                self.is_fan_out_rejected = outcome == BrokerOutcome::Failed;
            }
            settled.extend(id.map(|id| (id, outcome)));
            self.in_flight.pop_front();
        }
        settled
    }

    /// Returns how many frames the host has queued whose publish outcome has not been reported to
    /// it yet.
    pub(super) fn len(&self) -> usize {
        self.waiting.len() + self.in_flight.iter().filter(|frame| frame.id.is_some()).count()
    }

    /// Removes all unsettled frames and returns their ids.
    pub(super) fn take_unsettled(&mut self) -> Vec<u64> {
        self.returned.clear();
        let in_flight = self.in_flight.drain(..).filter_map(|frame| frame.id);
        in_flight.chain(self.waiting.drain(..).map(|frame| frame.id)).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns an outbox that has written one frame per route, with ids from 10. The log is
    /// disabled, so `Route::Log` is unroutable.
    fn outbox(routes: &[Route<&str>]) -> SessionOutbox {
        let names = Names::new("c").expect("it is a name");
        let mut outbox = SessionOutbox::new();
        for (id, route) in (10..).zip(routes) {
            outbox.push(
                SessionFrame { id, route: *route, body: vec![1], ttl_ms: None, stored_with: None },
                &names,
                false,
            );
        }
        outbox.write(&mut AmqpFrameWriter::new(4_096));
        outbox
    }

    #[test]
    fn outcomes_are_reported_in_publish_order() {
        let mut outbox = outbox(&[Route::Anyone; 4]);
        outbox.confirm(2, false, BrokerOutcome::Failed);
        outbox.confirm(4, false, BrokerOutcome::Confirmed);
        assert_eq!(outbox.settled(), []);
        outbox.confirm(1, false, BrokerOutcome::Confirmed);
        assert_eq!(outbox.settled(), [(10, BrokerOutcome::Confirmed), (11, BrokerOutcome::Failed)]);
        outbox.confirm(3, false, BrokerOutcome::Confirmed);
        assert_eq!(outbox.settled(), [(12, BrokerOutcome::Confirmed), (13, BrokerOutcome::Confirmed)]);
        assert_eq!(outbox.len(), 0);
    }

    #[test]
    fn cumulative_confirm_settles_many_frames() {
        let mut outbox = outbox(&[Route::Anyone; 5]);
        outbox.confirm(1, false, BrokerOutcome::Failed);
        outbox.confirm(3, true, BrokerOutcome::Confirmed);
        let expected = [(10, BrokerOutcome::Failed), (11, BrokerOutcome::Confirmed), (12, BrokerOutcome::Confirmed)];
        assert_eq!(outbox.settled(), expected);
        outbox.confirm(0, true, BrokerOutcome::Failed);
        assert_eq!(outbox.settled(), [(13, BrokerOutcome::Failed), (14, BrokerOutcome::Failed)]);
        // Confirms for numbers that were never sent have no effect.
        outbox.confirm(99, true, BrokerOutcome::Confirmed);
        outbox.confirm(99, false, BrokerOutcome::Confirmed);
        assert_eq!(outbox.settled(), []);
    }

    #[test]
    fn returned_frame_is_unroutable() {
        let mut outbox = outbox(&[Route::Anyone; 2]);
        for id in [None, Some("x"), Some("0"), Some("3"), Some("2")] {
            outbox.note_returned(id);
        }
        outbox.confirm(2, true, BrokerOutcome::Confirmed);
        assert_eq!(outbox.settled(), [(10, BrokerOutcome::Confirmed), (11, BrokerOutcome::Unroutable)]);
        outbox.note_returned(Some("2"));
        assert!(outbox.returned.is_empty());
    }

    #[test]
    fn frame_without_destination_settles_in_order() {
        let long = "n".repeat(300);
        let mut outbox = outbox(&[Route::Log, Route::Anyone, Route::Log, Route::One(&long), Route::Anyone]);
        assert_eq!(outbox.settled(), [(10, BrokerOutcome::Unroutable)]);
        outbox.confirm(1, false, BrokerOutcome::Confirmed);
        let expected =
            [(11, BrokerOutcome::Confirmed), (12, BrokerOutcome::Unroutable), (13, BrokerOutcome::Unroutable)];
        assert_eq!(outbox.settled(), expected);
        assert_eq!(outbox.take_unsettled(), [14]);
    }
}
