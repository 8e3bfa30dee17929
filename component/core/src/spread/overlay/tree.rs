//! Maintains a replica's position in the overlay's spanning tree: the tree root, the distance to
//! it, and the parent.
//!
//! The replica with the smallest name is the root. It numbers its *heartbeats*, which all replicas
//! pass on. A neighbour can become the parent only if it has a later heartbeat than this replica,
//! or the same one at a smaller distance than this replica ever had for it. A replica therefore
//! never becomes a child of its own descendant, even if frames are lost. This is the feasibility
//! condition of Babel (RFC 8966, section 2.4), with heartbeats as sequence numbers.

use std::collections::BTreeMap;

use crate::time::Timestamp;
use crate::wire::frame::Claim;

/// The maximum distance from the tree root, in links.
const DISTANCE_MAX: u32 = 1_000;
/// The maximum number of tree roots whose heartbeats are remembered.
const ROOTS_MAX: usize = 64;

/// The latest heartbeat of a tree root, and the smallest distance that this replica had for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Told {
    beat: u64,
    distance: u32,
    at: Timestamp,
}

#[derive(Clone, Debug)]
pub struct Tree {
    own: String,
    root: String,
    beat: u64,
    distance: u32,
    parent: Option<String>,
    told: BTreeMap<String, Told>,
    /// The heartbeat number that this replica announces while it is the tree root.
    own_beat: u64,
    /// When to next increment `own_heartbeat`.
    beat_at: Timestamp,
}

impl Tree {
    /// Creates a tree with this replica as its only node. The first heartbeat number is the current
    /// time, so it exceeds those of earlier incarnations.
    pub fn new(own: String, now: Timestamp) -> Self {
        let root = own.clone();
        let told = BTreeMap::new();
        Self { own, root, beat: now.0, distance: 0, parent: None, told, own_beat: now.0, beat_at: now }
    }

    /// Returns the name of the parent, or `None` if this replica is the tree root.
    pub fn parent(&self) -> Option<&str> {
        self.parent.as_deref()
    }

    pub fn claim_for(&self, neighbour: &str) -> Claim {
        let is_child = self.parent.as_deref() == Some(neighbour);
        Claim { root: self.root.clone(), beat: self.beat, distance: self.distance, is_child }
    }

    /// Chooses the parent from the positions that live neighbours have announced. The heartbeats of
    /// tree roots are remembered for `memory_ms`. As the root, this replica increments its
    /// heartbeat every `heartbeat_ms`.
    pub fn choose<'a>(
        &mut self,
        claims: impl Iterator<Item = (&'a str, &'a Claim)>,
        beat_ms: u64,
        memory_ms: u64,
        now: Timestamp,
    ) {
        self.told.retain(|_, told| now.since_ms(told.at) <= memory_ms);
        // Among equally good candidates, prefer the current parent.
        let rank = |name: &str, claim: &Claim, parent: Option<&str>| {
            (claim.root.clone(), claim.distance, parent != Some(name), name.to_owned())
        };
        let parent = self.parent.clone();
        let candidates = claims.filter(|(name, claim)| {
            !claim.is_child
                && claim.root < self.own
                && claim.distance < DISTANCE_MAX
                && (self.is_feasible(claim) || self.is_kept(name, claim))
        });
        let best = candidates
            .min_by_key(|(name, claim)| rank(name, claim, parent.as_deref()))
            .map(|(name, claim)| (name.to_owned(), claim.clone()));
        match best {
            Some((name, claim)) => {
                self.root = claim.root;
                self.beat = claim.beat;
                self.distance = claim.distance + 1;
                self.parent = Some(name);
                self.remember(now);
            }
            None => {
                if now >= self.beat_at || self.beat_at > now.plus_ms(beat_ms) {
                    self.own_beat += 1;
                    self.beat_at = now.plus_ms(beat_ms);
                }
                self.root = self.own.clone();
                self.beat = self.own_beat;
                self.distance = 0;
                self.parent = None;
            }
        }
    }

    fn is_feasible(&self, claim: &Claim) -> bool {
        self.told
            .get(&claim.root)
            .is_none_or(|told| claim.beat > told.beat || (claim.beat == told.beat && claim.distance < told.distance))
    }

    /// Returns whether `name` is the current parent and its position is unchanged.
    fn is_kept(&self, name: &str, claim: &Claim) -> bool {
        self.parent.as_deref() == Some(name)
            && claim.root == self.root
            && claim.beat == self.beat
            && claim.distance + 1 == self.distance
    }

    fn remember(&mut self, now: Timestamp) {
        let (beat, distance) = (self.beat, self.distance);
        let told = self.told.entry(self.root.clone()).or_insert(Told { beat, distance, at: now });
        told.at = now;
        if beat > told.beat {
            (told.beat, told.distance) = (beat, distance);
        } else if beat == told.beat {
            told.distance = told.distance.min(distance);
        }
        if self.told.len() > ROOTS_MAX {
            // Evict the greatest name, which is the least likely to become the root.
            self.told.pop_last();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BEAT_MS: u64 = 8;
    const MEMORY_MS: u64 = 1_000;

    fn claim(root: &str, beat: u64, distance: u32) -> Claim {
        Claim { root: root.to_owned(), beat, distance, is_child: false }
    }

    fn choose(tree: &mut Tree, claims: &[(&str, &Claim)], now: u64) -> (String, u32, Option<String>) {
        tree.choose(claims.iter().copied(), BEAT_MS, MEMORY_MS, Timestamp(now));
        (tree.root.clone(), tree.distance, tree.parent.clone())
    }

    #[test]
    fn the_least_name_is_the_root_and_the_shortest_way_to_it_the_parent() {
        let mut tree = Tree::new("m".to_owned(), Timestamp(0));
        assert_eq!(choose(&mut tree, &[], 1), ("m".to_owned(), 0, None));
        let (far, near, greater) = (claim("a", 5, 3), claim("a", 5, 1), claim("z", 9, 0));
        let chosen = choose(&mut tree, &[("z", &greater), ("q", &far)], 2);
        assert_eq!(chosen, ("a".to_owned(), 4, Some("q".to_owned())));
        let chosen = choose(&mut tree, &[("q", &far), ("x", &near), ("y", &near)], 3);
        assert_eq!(chosen, ("a".to_owned(), 2, Some("x".to_owned())));
        // An equally good candidate does not replace the current parent.
        let chosen = choose(&mut tree, &[("b", &near), ("x", &near)], 4);
        assert_eq!(chosen, ("a".to_owned(), 2, Some("x".to_owned())));
        assert!(tree.claim_for("x").is_child && !tree.claim_for("b").is_child);
    }

    #[test]
    fn who_may_hang_on_this_replica_is_no_parent_until_the_root_has_beaten_again() {
        let mut tree = Tree::new("m".to_owned(), Timestamp(0));
        let parent = claim("a", 5, 1);
        choose(&mut tree, &[("p", &parent)], 1);
        let (child, descendant) = (Claim { is_child: true, ..claim("a", 6, 3) }, claim("a", 5, 2));
        let chosen = choose(&mut tree, &[("c", &child), ("d", &descendant)], 2);
        assert_eq!(chosen, ("m".to_owned(), 0, None), "its parent is dead");
        let later = claim("a", 6, 7);
        let chosen = choose(&mut tree, &[("c", &child), ("d", &later)], 3);
        assert_eq!(chosen, ("a".to_owned(), 8, Some("d".to_owned())));
        // Heartbeats are eventually forgotten, so a root that restarted with an earlier clock is
        // accepted again.
        let older = claim("a", 1, 0);
        assert_eq!(choose(&mut tree, &[("d", &older)], 4).2, None);
        assert_eq!(choose(&mut tree, &[("d", &older)], 5 + MEMORY_MS).2, Some("d".to_owned()));
    }

    #[test]
    fn only_a_root_beats() {
        let mut tree = Tree::new("m".to_owned(), Timestamp(100));
        choose(&mut tree, &[], 100);
        let first = tree.beat;
        choose(&mut tree, &[], 100 + BEAT_MS - 1);
        assert_eq!(tree.beat, first);
        choose(&mut tree, &[], 100 + BEAT_MS);
        assert_eq!(tree.beat, first + 1);
        choose(&mut tree, &[("p", &claim("a", 5, 1))], 200);
        assert_eq!(tree.beat, 5);
    }
}
