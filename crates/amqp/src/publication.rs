//! Maps a frame's route and TTL to the AMQP parameters with which it is published.

use crate::{LogPosition, Names};

/// The destination of a frame. Mirrors the WIT type `types.route`, for which each host generates
/// separate bindings. `N` is the type of a replica name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route<N> {
    /// The inboxes of all replicas.
    Everyone,
    /// The inbox of the named replica.
    One(N),
    /// Any one replica. The frame goes to a shared queue whose consumers compete for messages.
    Anyone,
    /// The combiner: the replica that currently merges its peers' deltas into one broadcast.
    Combiner,
    /// The broker log.
    Log,
}

impl<N> Route<N> {
    /// Converts the replica name in this route with the given function.
    pub fn map<M>(self, name: impl FnOnce(N) -> M) -> Route<M> {
        match self {
            Self::Everyone => Route::Everyone,
            Self::One(one) => Route::One(name(one)),
            Self::Anyone => Route::Anyone,
            Self::Combiner => Route::Combiner,
            Self::Log => Route::Log,
        }
    }
}

/// The outcome of publishing a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BrokerOutcome {
    /// The broker accepted the frame.
    Confirmed,
    /// The destination queue does not exist.
    Unroutable,
    /// The frame may or may not have reached the broker.
    Failed,
}

/// The AMQP parameters for publishing one frame.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Publication {
    /// The exchange. The empty string is the default exchange, which routes by queue name.
    pub exchange: String,
    /// The routing key: the queue name, or empty for a broadcast.
    pub key: String,
    /// Whether the broker returns the message if it cannot be routed to a queue.
    pub mandatory: bool,
    /// Whether the broker writes the message to disk before confirming it.
    pub persistent: bool,
    /// The message TTL in milliseconds. Frames that carry writes have no TTL, because they must
    /// survive a broker outage of any length; the queues' size limits bound them instead.
    pub expiration_ms: Option<u32>,
    /// Whether the frame completes a snapshot. The replica marks it with a TTL, which no other
    /// frame for the log has.
    ends_snapshot: bool,
}

impl Publication {
    /// Returns the parameters for a frame with this route and TTL.
    ///
    /// Returns `None` if the frame is addressed to the broker log and the cluster has none
    /// (`logged` is false). Such a frame is unroutable.
    pub fn new(route: Route<&str>, ttl_ms: Option<u32>, names: &Names, logged: bool) -> Option<Self> {
        let (exchange, key, mandatory) = match route {
            Route::Everyone => (names.everyone.clone(), String::new(), false),
            Route::One(name) => (String::new(), names.inbox(name), true),
            Route::Anyone => (String::new(), names.anyone.clone(), true),
            Route::Combiner => (String::new(), names.combiner.clone(), true),
            Route::Log if !logged => return None,
            Route::Log => (String::new(), names.log.clone(), true),
        };
        let to_one_queue = matches!(route, Route::One(_) | Route::Anyone);
        let persistent = !(to_one_queue && ttl_ms.is_some());
        let ends_snapshot = route == Route::Log && ttl_ms.is_some();
        let expiration_ms = ttl_ms.filter(|_| !ends_snapshot);
        Some(Self { exchange, key, mandatory, persistent, expiration_ms, ends_snapshot })
    }

    /// Returns the AMQP `type`. `replayed` is where the replica's last complete pass over the log
    /// ended, so a snapshot that it completes covers everything up to there.
    pub fn kind(&self, replayed: Option<LogPosition>) -> Option<String> {
        replayed.filter(|_| self.ends_snapshot).map(LogPosition::to_start_type)
    }

    /// Returns the AMQP delivery mode: 2 for persistent, 1 for transient.
    pub fn delivery_mode(&self) -> u8 {
        if self.persistent { 2 } else { 1 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn publication(route: Route<&str>, ttl_ms: Option<u32>, logged: bool) -> Option<Publication> {
        Publication::new(route, ttl_ms, &Names::new("c").expect("it is a name"), logged)
    }

    #[test]
    fn routes_map_to_exchange_and_routing_key() {
        let parameters = |route| {
            let publication = publication(route, None, true).expect("it is published");
            (publication.exchange, publication.key, publication.mandatory)
        };
        let default = String::new;
        assert_eq!(parameters(Route::Everyone), ("dayfly.c.everyone".to_owned(), String::new(), false));
        assert_eq!(parameters(Route::One("a")), (default(), "dayfly.c.node.a".to_owned(), true));
        assert_eq!(parameters(Route::Anyone), (default(), "dayfly.c.anyone".to_owned(), true));
        assert_eq!(parameters(Route::Combiner), (default(), "dayfly.c.combiner".to_owned(), true));
        assert_eq!(parameters(Route::Log), (default(), "dayfly.c.log".to_owned(), true));
        assert_eq!(publication(Route::Log, None, false), None);
    }

    #[test]
    fn direct_frames_with_ttl_are_transient() {
        let parameters = |route, ttl_ms| {
            let publication = publication(route, ttl_ms, true).expect("it is published");
            (publication.delivery_mode(), publication.expiration_ms)
        };
        assert_eq!(parameters(Route::One("a"), Some(5)), (1, Some(5)));
        assert_eq!(parameters(Route::Anyone, Some(5_000)), (1, Some(5_000)));
        assert_eq!(parameters(Route::Everyone, Some(5)), (2, Some(5)));
        assert_eq!(parameters(Route::Combiner, Some(5)), (2, Some(5)));
        for route in [Route::One("a"), Route::Everyone, Route::Combiner, Route::Log] {
            assert_eq!(parameters(route, None), (2, None));
        }
    }
}
