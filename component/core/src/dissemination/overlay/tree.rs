//! Maintains a replica's position in the overlay's spanning tree: the tree root, the distance to
//! it, and the parent.
//!
//! The replica with the smallest name is the root. It numbers its *heartbeats*, which all replicas
//! pass on. Each replica remembers the latest heartbeat and its own shortest distance to the root
//! since then. A new parent must offer a later heartbeat, or the same heartbeat and a shorter
//! distance. A descendant can offer neither, so no cycle forms even if frames are lost. This is the
//! feasibility condition of Babel (RFC 8966, section 2.4), with heartbeats as sequence numbers.

use std::collections::BTreeMap;

use crate::time::Timestamp;
use crate::wire::frame::TreePosition;

/// The maximum distance from the tree root, in links.
const DISTANCE_MAX: u32 = 1_000;
/// The maximum number of tree roots whose heartbeats are remembered.
const ROOTS_MAX: usize = 64;

/// The latest heartbeat number seen from a tree root, and this replica's smallest distance from
/// that root since receiving that heartbeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct FeasibilityDistance {
    heartbeat: u64,
    distance: u32,
    at: Timestamp,
}

#[derive(Clone, Debug)]
pub struct SpanningTree {
    own: String,
    root: String,
    heartbeat: u64,
    distance: u32,
    parent: Option<String>,
    feasibility: BTreeMap<String, FeasibilityDistance>,
    /// The heartbeat number that this replica announces while it is the tree root.
    own_heartbeat: u64,
    /// When to next increment `own_heartbeat`.
    heartbeat_at: Timestamp,
}

impl SpanningTree {
    /// Creates a tree with this replica as its only node. The first heartbeat number is the current
    /// time, so it exceeds those of earlier incarnations.
    pub fn new(own: String, now: Timestamp) -> Self {
        let root = own.clone();
        let feasibility = BTreeMap::new();
        Self {
            own,
            root,
            heartbeat: now.0,
            distance: 0,
            parent: None,
            feasibility,
            own_heartbeat: now.0,
            heartbeat_at: now,
        }
    }

    /// Returns the name of the parent, or `None` if this replica is the tree root.
    pub fn parent(&self) -> Option<&str> {
        self.parent.as_deref()
    }

    pub fn position_for(&self, neighbour: &str) -> TreePosition {
        let is_child = self.parent.as_deref() == Some(neighbour);
        TreePosition { root: self.root.clone(), heartbeat: self.heartbeat, distance: self.distance, is_child }
    }

    /// Chooses the parent from the positions that live neighbours have announced. The heartbeats of
    /// tree roots are remembered for `memory_ms`. As the root, this replica increments its
    /// heartbeat every `heartbeat_ms`.
    pub fn choose<'a>(
        &mut self,
        positions: impl Iterator<Item = (&'a str, &'a TreePosition)>,
        heartbeat_ms: u64,
        memory_ms: u64,
        now: Timestamp,
    ) {
        self.feasibility.retain(|_, feasibility| now.since_ms(feasibility.at) <= memory_ms);
        // Among equally good candidates, prefer the current parent.
        let rank = |name: &str, position: &TreePosition, parent: Option<&str>| {
            (position.root.clone(), position.distance, parent != Some(name), name.to_owned())
        };
        let parent = self.parent.clone();
        let candidates = positions.filter(|(name, position)| {
            !position.is_child
                && position.root < self.own
                && position.distance < DISTANCE_MAX
                && (self.is_feasible(position) || self.is_kept(name, position))
        });
        let best = candidates
            .min_by_key(|(name, position)| rank(name, position, parent.as_deref()))
            .map(|(name, position)| (name.to_owned(), position.clone()));
        match best {
            Some((name, position)) => {
                self.root = position.root;
                self.heartbeat = position.heartbeat;
                self.distance = position.distance + 1;
                self.parent = Some(name);
                self.remember(now);
            }
            None => {
                if now >= self.heartbeat_at || self.heartbeat_at > now.plus_ms(heartbeat_ms) {
                    self.own_heartbeat += 1;
                    self.heartbeat_at = now.plus_ms(heartbeat_ms);
                }
                self.root = self.own.clone();
                self.heartbeat = self.own_heartbeat;
                self.distance = 0;
                self.parent = None;
            }
        }
    }

    fn is_feasible(&self, position: &TreePosition) -> bool {
        self.feasibility.get(&position.root).is_none_or(|feasibility| {
            position.heartbeat > feasibility.heartbeat
                || (position.heartbeat == feasibility.heartbeat && position.distance < feasibility.distance)
        })
    }

    /// Returns whether `name` is the current parent and its position is unchanged.
    fn is_kept(&self, name: &str, position: &TreePosition) -> bool {
        self.parent.as_deref() == Some(name)
            && position.root == self.root
            && position.heartbeat == self.heartbeat
            && position.distance + 1 == self.distance
    }

    fn remember(&mut self, now: Timestamp) {
        let (heartbeat, distance) = (self.heartbeat, self.distance);
        let feasibility =
            self.feasibility.entry(self.root.clone()).or_insert(FeasibilityDistance { heartbeat, distance, at: now });
        feasibility.at = now;
        if heartbeat > feasibility.heartbeat {
            (feasibility.heartbeat, feasibility.distance) = (heartbeat, distance);
        } else if heartbeat == feasibility.heartbeat {
            feasibility.distance = feasibility.distance.min(distance);
        }
        if self.feasibility.len() > ROOTS_MAX {
            // Forget the root with the greatest name. The smallest name wins the root election, so
            // this one is the least likely to be needed.
            self.feasibility.pop_last();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HEARTBEAT_MS: u64 = 8;
    const MEMORY_MS: u64 = 1_000;

    fn position(root: &str, heartbeat: u64, distance: u32) -> TreePosition {
        TreePosition { root: root.to_owned(), heartbeat, distance, is_child: false }
    }

    fn choose(tree: &mut SpanningTree, positions: &[(&str, &TreePosition)], now: u64) -> (String, u32, Option<String>) {
        tree.choose(positions.iter().copied(), HEARTBEAT_MS, MEMORY_MS, Timestamp(now));
        (tree.root.clone(), tree.distance, tree.parent.clone())
    }

    #[test]
    fn parent_is_closest_neighbour_to_smallest_name() {
        let mut tree = SpanningTree::new("m".to_owned(), Timestamp(0));
        assert_eq!(choose(&mut tree, &[], 1), ("m".to_owned(), 0, None));
        let (far, near, greater) = (position("a", 5, 3), position("a", 5, 1), position("z", 9, 0));
        let chosen = choose(&mut tree, &[("z", &greater), ("q", &far)], 2);
        assert_eq!(chosen, ("a".to_owned(), 4, Some("q".to_owned())));
        let chosen = choose(&mut tree, &[("q", &far), ("x", &near), ("y", &near)], 3);
        assert_eq!(chosen, ("a".to_owned(), 2, Some("x".to_owned())));
        // An equally good candidate does not replace the current parent.
        let chosen = choose(&mut tree, &[("b", &near), ("x", &near)], 4);
        assert_eq!(chosen, ("a".to_owned(), 2, Some("x".to_owned())));
        assert!(tree.position_for("x").is_child && !tree.position_for("b").is_child);
    }

    #[test]
    fn possible_descendant_needs_a_newer_heartbeat() {
        let mut tree = SpanningTree::new("m".to_owned(), Timestamp(0));
        let parent = position("a", 5, 1);
        choose(&mut tree, &[("p", &parent)], 1);
        let (child, descendant) = (TreePosition { is_child: true, ..position("a", 6, 3) }, position("a", 5, 2));
        let chosen = choose(&mut tree, &[("c", &child), ("d", &descendant)], 2);
        assert_eq!(chosen, ("m".to_owned(), 0, None), "its parent is dead");
        let later = position("a", 6, 7);
        let chosen = choose(&mut tree, &[("c", &child), ("d", &later)], 3);
        assert_eq!(chosen, ("a".to_owned(), 8, Some("d".to_owned())));
        // A root that restarts with an earlier clock sends lower heartbeat numbers. They are
        // rejected until the old, higher number has been forgotten.
        let older = position("a", 1, 0);
        assert_eq!(choose(&mut tree, &[("d", &older)], 4).2, None);
        assert_eq!(choose(&mut tree, &[("d", &older)], 5 + MEMORY_MS).2, Some("d".to_owned()));
    }

    #[test]
    fn only_the_root_increments_the_heartbeat() {
        let mut tree = SpanningTree::new("m".to_owned(), Timestamp(100));
        choose(&mut tree, &[], 100);
        let first = tree.heartbeat;
        choose(&mut tree, &[], 100 + HEARTBEAT_MS - 1);
        assert_eq!(tree.heartbeat, first);
        choose(&mut tree, &[], 100 + HEARTBEAT_MS);
        assert_eq!(tree.heartbeat, first + 1);
        choose(&mut tree, &[("p", &position("a", 5, 1))], 200);
        assert_eq!(tree.heartbeat, 5);
    }
}
