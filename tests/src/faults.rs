//! The faults that scenarios inject: partitions, broker failures, and dropped, duplicated or
//! delayed deliveries. The same rules apply in virtual time and in real time.

use std::collections::BTreeSet;

use dayfly_conformance::control::{DeliveryFault, Partition, RouteKind, ScenarioBrokerMode};
use dayfly_core::effect::Route;

/// The delay between the two deliveries of a duplicated message, in milliseconds.
const DUPLICATE_MS: u64 = 50;

/// The effect of the injected faults on one delivery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeliveryEffect {
    /// The message is delivered normally.
    Arrives,
    /// The message is dropped.
    Lost,
    /// The message is delivered, and delivered again after this many milliseconds.
    Twice(u64),
    /// The message is delayed by this many milliseconds.
    Late(u64),
    /// The message is held until the partition heals.
    Held,
}

/// The active faults. Replicas are identified by their labels in the scenario.
pub struct FaultRules {
    /// The fault mode, which decides whether publishes are accepted and confirmed.
    pub fault_mode: ScenarioBrokerMode,
    /// The current partition. After changing it, send the held messages again.
    pub partition: Option<Partition>,
    /// Each delivery fault, with the number of deliveries to which it still applies.
    faults: Vec<(DeliveryFault, u64)>,
}

impl Default for FaultRules {
    fn default() -> Self {
        Self { fault_mode: ScenarioBrokerMode::Fine, partition: None, faults: Vec::new() }
    }
}

impl FaultRules {
    /// Applies the partition and the pending faults to one delivery.
    pub fn delivery_effect(&mut self, sender: &str, receiver: &str, route: RouteKind) -> DeliveryEffect {
        if !self.can_reach(sender, receiver) {
            return if self.partition.as_ref().is_some_and(|partition| partition.lose) {
                DeliveryEffect::Lost
            } else {
                DeliveryEffect::Held
            };
        }
        let matches = |fault: &DeliveryFault| {
            fault.from.as_ref().is_none_or(|from| from == sender)
                && fault.to.as_ref().is_none_or(|to| to == receiver)
                && fault.route.is_none_or(|kind| kind == route)
        };
        let Some((fault, left)) = self.faults.iter_mut().find(|(fault, left)| *left > 0 && matches(fault)) else {
            return DeliveryEffect::Arrives;
        };
        *left -= 1;
        if fault.drop.is_some() {
            DeliveryEffect::Lost
        } else if fault.duplicate.is_some() {
            DeliveryEffect::Twice(DUPLICATE_MS)
        } else {
            DeliveryEffect::Late(fault.by_ms)
        }
    }

    /// Returns whether frames from the replica labelled `from` reach `to` under the current
    /// partition. A replica always reaches itself.
    pub fn can_reach(&self, from: &str, to: &str) -> bool {
        let Some(partition) = &self.partition else {
            return true;
        };
        let has = |group: &Vec<String>, label: &str| group.iter().any(|other| other == label);
        from == to || partition.groups.iter().any(|group| has(group, from) && has(group, to))
    }

    /// Adds a fault that applies to the next matching deliveries.
    pub fn add_fault(&mut self, fault: DeliveryFault) {
        let count = fault.drop.or(fault.duplicate).or(fault.delay).unwrap_or(0);
        self.faults.push((fault, count));
    }

    /// Removes the partition and all delivery faults.
    pub fn heal(&mut self) {
        self.partition = None;
        self.faults.clear();
    }

    /// Groups replica labels by which replicas can reach each other.
    pub fn groups(&self, labels: &[String]) -> Vec<Vec<String>> {
        let mut left: BTreeSet<&String> = labels.iter().collect();
        let mut groups = Vec::new();
        for label in labels {
            if left.remove(label) {
                let mut group = vec![label.clone()];
                group.extend(left.iter().filter(|other| self.can_reach(label, other)).map(|other| (*other).clone()));
                left.retain(|other| !group.contains(other));
                groups.push(group);
            }
        }
        groups
    }
}

/// Returns the kind of a route, without the recipient's name.
pub fn route_kind(route: &Route) -> RouteKind {
    match route {
        Route::Everyone => RouteKind::Everyone,
        Route::One(_) => RouteKind::One,
        Route::Anyone => RouteKind::Anyone,
        Route::Combiner => RouteKind::Combiner,
        Route::Log => RouteKind::Log,
    }
}
