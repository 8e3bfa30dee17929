//! The declarations of a cluster's queues: names, arguments and bindings.

use crate::{Birth, Bounds, DeliveryLimit, Names, QueueType};

/// The value of an AMQP queue or consumer argument.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Argument {
    /// A non-negative number, encoded as a signed 64-bit integer.
    Number(u64),
    /// Disables a numeric limit. Encoded as -1.
    NoLimit,
    /// A string, encoded as an AMQP long string.
    Word(&'static str),
    /// A boolean.
    Flag(bool),
}

impl Argument {
    /// Converts a number to AMQP's signed 64-bit integer, saturating at `i64::MAX`.
    pub fn signed(number: u64) -> i64 {
        i64::try_from(number).unwrap_or(i64::MAX)
    }
}

/// A list of named queue or consumer arguments.
pub type Arguments = Vec<(&'static str, Argument)>;

/// The declaration of a queue. All but the inbox of a Spin instance are durable, and neither
/// exclusive nor auto-delete.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Queue {
    /// The queue's name on the broker.
    pub name: String,
    /// The declaration arguments, excluding those derived from `queue_type`. The broker rejects the
    /// declaration if the queue exists with different arguments.
    pub arguments: Arguments,
    /// The queue type, or `None` for a stream.
    pub queue_type: Option<QueueType>,
    /// Whether the queue is bound to the fan-out exchange [`Names::everyone`], with an empty
    /// routing key.
    pub hears_everyone: bool,
}

/// The number of segments into which the broker log's capacity is divided. The broker deletes old
/// messages one segment at a time. The segment size is clamped to the range `SEGMENT_BYTES`.
const SEGMENTS: u64 = 16;
const SEGMENT_BYTES: (u64, u64) = (1 << 20, 500 << 20);

/// From 4.3, RabbitMQ keeps a quorum queue's consumer active for a minute after its node is lost.
/// Writes and fresh reads would wait that long for another combiner.
const FAILOVER: (&str, Argument) = ("x-consumer-disconnected-timeout", Argument::Number(1000));
const SINGLE_CONSUMER: (&str, Argument) = ("x-single-active-consumer", Argument::Flag(true));

impl Queue {
    /// Returns the queues that all replicas share: the request queue (`anyone`), the queue of
    /// deltas to merge (`combiner`) and, if enabled, the broker log. The exchange must be declared
    /// before them.
    pub fn shared(names: &Names, bounds: &Bounds) -> Vec<Self> {
        let bounded = |bytes| {
            vec![("x-max-length-bytes", Argument::Number(bytes)), ("x-overflow", Argument::Word("reject-publish"))]
        };
        let anyone = bounded(bounds.anyone_bytes);
        let mut combiner = bounded(bounds.combiner_bytes);
        combiner.push(SINGLE_CONSUMER);
        let mut queues = vec![
            Self {
                name: names.anyone.clone(),
                arguments: anyone,
                queue_type: Some(bounds.queue_type),
                hears_everyone: false,
            },
            Self {
                name: names.combiner.clone(),
                arguments: combiner,
                queue_type: Some(bounds.queue_type),
                hears_everyone: false,
            },
        ];
        if bounds.log_bytes > 0 {
            let segment_bytes = (bounds.log_bytes / SEGMENTS).clamp(SEGMENT_BYTES.0, SEGMENT_BYTES.1);
            let log = vec![
                ("x-queue-type", Argument::Word("stream")),
                ("x-max-length-bytes", Argument::Number(bounds.log_bytes)),
                ("x-stream-max-segment-size-bytes", Argument::Number(segment_bytes)),
            ];
            queues.push(Self { name: names.log.clone(), arguments: log, queue_type: None, hears_everyone: true });
        }
        queues
    }

    /// Returns the declaration of the inbox queue for the replica `name`.
    ///
    /// The broker deletes the inbox once it has been unused for `expires_ms`. Callers pass the time
    /// for which the cluster waits for a silent replica to return (`--retention`), or less for
    /// replicas that never restart.
    pub fn inbox(names: &Names, name: &str, bounds: &Bounds, expires_ms: u64) -> Self {
        let arguments = vec![
            ("x-expires", Argument::Number(expires_ms)),
            ("x-max-length-bytes", Argument::Number(bounds.inbox_bytes)),
            ("x-overflow", Argument::Word("drop-head")),
        ];
        Self { name: names.inbox(name), arguments, queue_type: Some(bounds.queue_type), hears_everyone: true }
    }

    /// Returns the argument lists to try in order. The first one creates the queue as configured.
    /// The others match a queue that already exists with another type, delivery limit or
    /// failover time, and are tried while the broker
    /// [rejects the declaration for that reason](crate::is_of_other_type).
    ///
    /// `unlimited` is the result of [`DeliveryLimit::unlimited_on`] for this broker.
    pub fn ways(&self, unlimited: DeliveryLimit) -> Vec<Arguments> {
        let classic = [&self.arguments[..], &[("x-queue-type", Argument::Word("classic"))]].concat();
        // Earlier Dayfly versions declared queues without `x-queue-type`, which selects the vhost's
        // default type. This variant matches the queues that they created.
        let untyped = self.arguments.clone();
        let quorum = [self.quorum_ways(unlimited), self.quorum_ways(unlimited.other())].concat();
        match self.queue_type {
            None => vec![untyped],
            Some(QueueType::Classic) => [vec![classic, untyped], quorum].concat(),
            Some(QueueType::Quorum) => [quorum, vec![untyped, classic]].concat(),
        }
    }

    /// Returns the argument lists that match this queue as a quorum queue with the given delivery
    /// limit. The first is the one for a new queue.
    pub fn quorum_ways(&self, limit: DeliveryLimit) -> Vec<Arguments> {
        let mut arguments = self.arguments.clone();
        arguments.push(("x-queue-type", Argument::Word("quorum")));
        match limit {
            DeliveryLimit::Unset => {}
            DeliveryLimit::MinusOne => arguments.push(("x-delivery-limit", Argument::NoLimit)),
        }
        let with_failover = arguments.contains(&SINGLE_CONSUMER).then(|| [&arguments[..], &[FAILOVER]].concat());
        with_failover.into_iter().chain([arguments]).collect()
    }

    /// Returns the consumer arguments for an inbox, which give a newer connection priority over an
    /// older one.
    pub fn inbox_consumer(birth: &Birth) -> Arguments {
        vec![("x-priority", Argument::Number(birth.ms))]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cluster_without_log_has_two_shared_queues() {
        let names = Names::new("c").expect("it is a name");
        let bounds = Bounds { inbox_bytes: 1, anyone_bytes: 2, combiner_bytes: 3, ..Bounds::default() };
        let shared = Queue::shared(&names, &bounds);
        let bindings: Vec<_> = shared.iter().map(|queue| (queue.name.as_str(), queue.hears_everyone)).collect();
        assert_eq!(bindings, [("dayfly.c.anyone", false), ("dayfly.c.combiner", false)]);
        assert_eq!(shared[0].arguments[0], ("x-max-length-bytes", Argument::Number(2)));
        assert!(shared[1].arguments.contains(&("x-single-active-consumer", Argument::Flag(true))));
        let inbox = Queue::inbox(&names, "a", &bounds, 9);
        assert!(inbox.hears_everyone && inbox.name == "dayfly.c.node.a");
        assert_eq!(inbox.arguments[0], ("x-expires", Argument::Number(9)));
        assert_eq!(inbox.arguments[1], ("x-max-length-bytes", Argument::Number(1)));
    }

    #[test]
    fn configured_queue_type_is_tried_first() {
        let names = Names::new("c").expect("it is a name");
        for (queue_type, first) in [(QueueType::Classic, "classic"), (QueueType::Quorum, "quorum")] {
            let inbox = Queue::inbox(&names, "a", &Bounds { queue_type, ..Bounds::default() }, 9);
            let ways = inbox.ways(DeliveryLimit::MinusOne);
            assert!(ways[0].contains(&("x-queue-type", Argument::Word(first))), "{ways:?}");
            let is_unlimited = ways[0].contains(&("x-delivery-limit", Argument::NoLimit));
            assert_eq!(is_unlimited, queue_type == QueueType::Quorum, "RabbitMQ 4 has a limit by default: {ways:?}");
            assert!(ways.contains(&inbox.arguments), "as earlier versions declared it");
            assert!(ways.iter().all(|way| way.starts_with(&inbox.arguments)), "{ways:?}");
            assert!((1..ways.len()).all(|at| !ways[..at].contains(&ways[at])), "{ways:?}");
        }
        let log = Queue::shared(&names, &Bounds { log_bytes: 1, ..Bounds::default() })
            .pop()
            .expect("the list includes the log");
        assert_eq!(log.ways(DeliveryLimit::MinusOne), [log.arguments]);
    }

    #[test]
    fn broker_version_only_changes_declaration_order() {
        let names = Names::new("c").expect("the name is valid");
        let inbox = Queue::inbox(&names, "a", &Bounds { queue_type: QueueType::Quorum, ..Bounds::default() }, 9);
        let mut ways = inbox.ways(DeliveryLimit::Unset);
        assert!(ways[0].iter().all(|(name, _)| *name != "x-delivery-limit"), "{ways:?}");
        ways.swap(0, 1);
        assert_eq!(ways, inbox.ways(DeliveryLimit::MinusOne));
    }

    #[test]
    fn quorum_combiner_fails_over_quickly_unless_it_exists_without_that() {
        let names = Names::new("c").expect("the name is valid");
        let shared = Queue::shared(&names, &Bounds { queue_type: QueueType::Quorum, ..Bounds::default() });
        let has_failover = |queue: &Queue| -> Vec<bool> {
            queue.ways(DeliveryLimit::MinusOne).iter().map(|way| way.contains(&FAILOVER)).collect()
        };
        assert_eq!(has_failover(&shared[0]), [false; 4]);
        assert_eq!(has_failover(&shared[1]), [true, false, true, false, false, false]);
        let reply = format!("PRECONDITION_FAILED - inequivalent arg '{}' for queue 'q' in vhost '/'", FAILOVER.0);
        assert!(crate::is_of_other_type(406, &reply));
    }

    #[test]
    fn log_segment_size_is_clamped() {
        let names = Names::new("c").expect("it is a name");
        for (log_bytes, segment) in [(1, 1 << 20), (32 << 20, 2 << 20), (1 << 40, 500 << 20)] {
            let log = Queue::shared(&names, &Bounds { log_bytes, ..Bounds::default() })
                .pop()
                .expect("the list includes the log");
            assert!(log.hears_everyone && log.name == names.log);
            assert_eq!(log.arguments[2], ("x-stream-max-segment-size-bytes", Argument::Number(segment)));
        }
    }
}
