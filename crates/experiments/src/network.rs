//! The network model: latencies between locations, and queueing for limited bandwidth.

use super::scenario::{ExperimentScenario, Network};
use super::virtual_time::VirtualMicros;

#[derive(Clone, Debug)]
pub struct NetworkLatencies {
    /// One-way latency to the broker, indexed by location.
    pub to_broker: Vec<VirtualMicros>,
    /// Bandwidth per replica in Mbit/s, indexed by location.
    pub mbit: Vec<f64>,
    /// One-way latency from a client or the platform to a replica in the same region.
    pub to_client: VirtualMicros,
    /// Maximum random extra latency, as a fraction of the base latency.
    pub jitter: f64,
}

impl NetworkLatencies {
    pub fn of(scenario: &ExperimentScenario) -> Self {
        let first = &scenario.places[0];
        let broker = [(&scenario.broker.region, &first.region), (&scenario.broker.zone, &first.zone)];
        let broker = broker.map(|(own, first)| own.as_ref().unwrap_or(first));
        let network = &scenario.network;
        let to_broker = scenario.places.iter().map(|place| latency(network, [&place.region, &place.zone], broker));
        let mbit = scenario.places.iter().map(|place| place.mbit.unwrap_or(network.replica_mbit));
        Self {
            to_broker: to_broker.collect(),
            mbit: mbit.collect(),
            to_client: VirtualMicros::from_ms(network.same_region_ms),
            jitter: network.jitter,
        }
    }

    /// Returns the minimum latency between any two simulated components. Each component can be
    /// simulated independently for this long.
    pub fn min_latency(&self) -> VirtualMicros {
        self.to_broker.iter().copied().fold(self.to_client, VirtualMicros::min)
    }
}

/// Returns the one-way latency between two locations, each given as `[region, zone]`.
fn latency(network: &Network, a: [&String; 2], b: [&String; 2]) -> VirtualMicros {
    let is_between = |pair: &&super::scenario::RegionPair| {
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
    VirtualMicros::from_ms(ms)
}

/// Size of the AMQP, TCP and IP headers that are added to each message body.
pub const MESSAGE_OVERHEAD_BYTES: usize = 64;

/// A resource that serves one user at a time in FIFO order, such as a network link or a CPU.
#[derive(Clone, Copy, Debug, Default)]
pub struct FifoResource {
    free_at: VirtualMicros,
}

impl FifoResource {
    /// Queues a message of `bytes` bytes for transmission at `mbit` Mbit/s. Returns the time at
    /// which transmission ends.
    pub fn send(&mut self, now: VirtualMicros, bytes: usize, mbit: f64) -> VirtualMicros {
        // 1 Mbit/s equals 1 bit per microsecond.
        let takes_us = ((bytes + MESSAGE_OVERHEAD_BYTES) as f64 * 8.0 / mbit).ceil() as u64;
        self.free_at = self.free_at.max(now) + VirtualMicros(takes_us);
        self.free_at
    }

    /// Reserves the resource for the duration `time`, after any earlier work. Returns the end of
    /// the reservation.
    pub fn occupy(&mut self, now: VirtualMicros, time: VirtualMicros) -> VirtualMicros {
        self.free_at = self.free_at.max(now) + time;
        self.free_at
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latency_depends_on_region_and_zone() {
        let text = "title = 'x'\nseconds = 1\nnetwork.pairs = [{ between = ['us', 'eu'], ms = 45 }]\nplaces = [\
             { region = 'eu', replicas = 1 }, { region = 'eu', zone = 'b', replicas = 1 }, \
             { region = 'us', replicas = 1 }, { region = 'ap', replicas = 1, mbit = 2 }]";
        let distances = NetworkLatencies::of(&ExperimentScenario::read(text).expect("the scenario is valid"));
        assert_eq!(
            distances.to_broker,
            [VirtualMicros(250), VirtualMicros(750), VirtualMicros(45_000), VirtualMicros(40_000)]
        );
        assert_eq!(distances.mbit, [600.0, 600.0, 600.0, 2.0]);
        assert_eq!((distances.min_latency(), distances.to_client), (VirtualMicros(250), VirtualMicros(750)));
    }

    #[test]
    fn transmissions_are_serialized() {
        let mut line = FifoResource::default();
        // 936 bytes plus 64 bytes of overhead are 8,000 bits.
        assert_eq!(line.send(VirtualMicros(10), 936, 8.0), VirtualMicros(1_010));
        assert_eq!(line.send(VirtualMicros(500), 936, 8.0), VirtualMicros(2_010));
        assert_eq!(line.send(VirtualMicros(5_000), 936, 16.0), VirtualMicros(5_500));
        assert_eq!(line.occupy(VirtualMicros(5_100), VirtualMicros(7)), VirtualMicros(5_507));
    }
}
