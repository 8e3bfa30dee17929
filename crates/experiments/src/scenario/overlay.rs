//! Overlay topologies, in which replicas gossip with a fixed set of neighbours.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, Deserialize, Serialize, PartialEq, Eq)]
#[serde(rename_all = "kebab-case")]
pub enum Topology {
    /// A partial mesh: replicas form a ring, and each is linked to its nearest neighbours on both
    /// sides.
    Mesh,
    /// A binary tree.
    Tree,
}

/// A gossip topology that a scenario can use instead of broadcasting through the broker.
#[derive(Clone, Debug, Deserialize, Serialize, PartialEq)]
#[serde(deny_unknown_fields)]
pub struct ScenarioOverlay {
    /// Replaces the scenario's `title` when this overlay is used.
    pub title: String,
    pub topology: Topology,
    /// The number of neighbours per replica in a mesh. Must be even and less than the number of
    /// replicas.
    #[serde(default = "four")]
    pub degree: u32,
    /// How often each replica sends new changes to its neighbours, in milliseconds.
    pub interval_ms: u32,
    /// Replaces the scenario's `published_from` when this overlay is used.
    #[serde(default)]
    pub published_from: Vec<String>,
}

fn four() -> u32 {
    4
}

impl ScenarioOverlay {
    /// Returns the indexes of the neighbours of replica `of` in a cluster of `count` replicas.
    pub fn neighbours(&self, of: usize, count: usize) -> Vec<usize> {
        let linked: BTreeSet<usize> = match self.topology {
            Topology::Mesh => {
                let steps = 1..=self.degree as usize / 2;
                steps.flat_map(|step| [(of + step) % count, (of + count - step % count) % count]).collect()
            }
            Topology::Tree => {
                let parent = of.checked_sub(1).map(|before| before / 2);
                parent.into_iter().chain([2 * of + 1, 2 * of + 2].into_iter().filter(|child| *child < count)).collect()
            }
        };
        linked.into_iter().filter(|other| *other != of).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn overlay(topology: Topology, degree: u32) -> ScenarioOverlay {
        ScenarioOverlay { title: "x".to_owned(), topology, degree, interval_ms: 1_000, published_from: Vec::new() }
    }

    #[test]
    fn links_are_symmetric_and_match_the_paper() {
        let links = |overlay: &ScenarioOverlay, count: usize| -> usize {
            let of: Vec<Vec<usize>> = (0..count).map(|of| overlay.neighbours(of, count)).collect();
            for (one, others) in of.iter().enumerate() {
                others.iter().for_each(|other| assert!(of[*other].contains(&one), "{other} has no link back to {one}"));
            }
            of.iter().map(Vec::len).sum::<usize>() / 2
        };
        let (mesh, tree) = (overlay(Topology::Mesh, 4), overlay(Topology::Tree, 4));
        assert_eq!((links(&mesh, 15), links(&tree, 15), links(&mesh, 50)), (30, 14, 100));
        assert_eq!(mesh.neighbours(0, 15), [1, 2, 13, 14]);
        assert_eq!(
            (tree.neighbours(0, 15), tree.neighbours(3, 15), tree.neighbours(14, 15)),
            (vec![1, 2], vec![1, 7, 8], vec![6])
        );
    }
}
