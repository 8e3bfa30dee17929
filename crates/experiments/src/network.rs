//! The network model: latencies between locations, and queueing for limited bandwidth.

use super::moment::Moment;
use super::scenario::{Network, Scenario};

#[derive(Clone, Debug)]
pub struct Distances {
    /// One-way latency to the broker, indexed by location.
    pub to_broker: Vec<Moment>,
    /// Bandwidth per replica in Mbit/s, indexed by location.
    pub mbit: Vec<f64>,
    /// One-way latency from a client or the platform to a replica in the same region.
    pub to_client: Moment,
    /// Maximum random extra latency, as a fraction of the base latency.
    pub jitter: f64,
}

impl Distances {
    pub fn of(scenario: &Scenario) -> Self {
        let first = &scenario.places[0];
        let broker = [(&scenario.broker.region, &first.region), (&scenario.broker.zone, &first.zone)];
        let broker = broker.map(|(own, first)| own.as_ref().unwrap_or(first));
        let network = &scenario.network;
        let to_broker = scenario.places.iter().map(|place| latency(network, [&place.region, &place.zone], broker));
        let mbit = scenario.places.iter().map(|place| place.mbit.unwrap_or(network.replica_mbit));
        Self {
            to_broker: to_broker.collect(),
            mbit: mbit.collect(),
            to_client: Moment::from_ms(network.same_region_ms),
            jitter: network.jitter,
        }
    }

    /// Returns the minimum latency between any two simulated components. Each component can be
    /// simulated independently for this long.
    pub fn least(&self) -> Moment {
        self.to_broker.iter().copied().fold(self.to_client, Moment::min)
    }
}

/// Returns the one-way latency between two locations, each given as `[region, zone]`.
fn latency(network: &Network, a: [&String; 2], b: [&String; 2]) -> Moment {
    let is_between = |pair: &&super::scenario::Pair| {
        let [one, other] = &pair.between;
        [one, other] == [a[0], b[0]] || [one, other] == [b[0], a[0]]
    };
    let ms = if a == b {
        network.same_zone_ms
    } else if a[0] == b[0] {
        network.same_region_ms
    } else {
        network.pairs.iter().find(is_between).map_or(network.other_region_ms, |pair| pair.ms)
    };
    Moment::from_ms(ms)
}

/// Size of the AMQP, TCP and IP headers that are added to each message body.
pub const MESSAGE_OVERHEAD_BYTES: usize = 64;

/// A resource that serves one user at a time in FIFO order, such as a network link or a CPU.
#[derive(Clone, Copy, Debug, Default)]
pub struct Line {
    free_at: Moment,
}

impl Line {
    /// Queues a message of `bytes` bytes for transmission at `mbit` Mbit/s. Returns the time at
    /// which transmission ends.
    pub fn send(&mut self, now: Moment, bytes: usize, mbit: f64) -> Moment {
        // 1 Mbit/s equals 1 bit per microsecond.
        let takes_us = ((bytes + MESSAGE_OVERHEAD_BYTES) as f64 * 8.0 / mbit).ceil() as u64;
        self.free_at = self.free_at.max(now) + Moment(takes_us);
        self.free_at
    }

    /// Reserves the resource for the duration `time`, after any earlier work. Returns the end of
    /// the reservation.
    pub fn occupy(&mut self, now: Moment, time: Moment) -> Moment {
        self.free_at = self.free_at.max(now) + time;
        self.free_at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distances_follow_region_and_zone() {
        let text = "title = 'x'\nseconds = 1\nnetwork.pairs = [{ between = ['us', 'eu'], ms = 45 }]\nplaces = [\
             { region = 'eu', replicas = 1 }, { region = 'eu', zone = 'b', replicas = 1 }, \
             { region = 'us', replicas = 1 }, { region = 'ap', replicas = 1, mbit = 2 }]";
        let distances = Distances::of(&Scenario::read(text).expect("the scenario is valid"));
        assert_eq!(distances.to_broker, [Moment(250), Moment(750), Moment(45_000), Moment(40_000)]);
        assert_eq!(distances.mbit, [600.0, 600.0, 600.0, 2.0]);
        assert_eq!((distances.least(), distances.to_client), (Moment(250), Moment(750)));
    }

    #[test]
    fn a_line_sends_one_after_the_other() {
        let mut line = Line::default();
        // 936 bytes plus 64 bytes of overhead are 8,000 bits.
        assert_eq!(line.send(Moment(10), 936, 8.0), Moment(1_010));
        assert_eq!(line.send(Moment(500), 936, 8.0), Moment(2_010));
        assert_eq!(line.send(Moment(5_000), 936, 16.0), Moment(5_500));
        assert_eq!(line.occupy(Moment(5_100), Moment(7)), Moment(5_507));
    }
}
