//! The ratios between rows that the project aims at. They carry over to other machines better than the rates do.

use std::fmt;

use anyhow::Result;
use serde::Serialize;

use crate::contest::{APART, CLIENTS, GATHERING, LOCAL, REDIS, Row, USUAL, row};

/// A ratio, and its bound. It is taken within each round, since the machine's speed changes more between rounds than within one.
#[derive(Serialize)]
pub struct Goal {
    name: String,
    /// The median of the rounds.
    ratio: f64,
    quartiles: [f64; 2],
    bound: Bound,
}

#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "snake_case")]
enum Bound {
    AtLeast(f64),
    AtMost(f64),
}

/// `bare_publish_ms`: of each round with one client.
pub fn of(rows: &[Row], bare_publish_ms: &[f64]) -> Result<Vec<Goal>> {
    let rounds = |name| row(rows, name).map(|row| &row.rounds);
    let (usual, local, redis) = (rounds(USUAL)?, rounds(LOCAL)?, rounds(REDIS)?);
    let (gathering, apart) = (rounds(GATHERING)?, rounds(APART)?);
    let goal = |name: String, bound, ratio_in: &dyn Fn(usize) -> f64| {
        let mut ratios: Vec<f64> = (0..bare_publish_ms.len()).map(ratio_in).collect();
        ratios.sort_by(f64::total_cmp);
        let [low, ratio, high] = [1, 2, 3].map(|quarters| ratios[ratios.len() * quarters / 4]);
        Goal { name, ratio, quartiles: [low, high], bound }
    };
    let mut goals = Vec::new();
    for (at, clients) in CLIENTS.into_iter().enumerate() {
        goals.push(goal(
            format!("`node` over the better `--burst-ms`, clients: {clients}"),
            Bound::AtLeast(1.0),
            &|round| {
                let fixed = gathering[at][round].requests_a_second.max(apart[at][round].requests_a_second);
                usual[at][round].requests_a_second / fixed
            },
        ));
    }
    for (at, clients) in CLIENTS.into_iter().enumerate() {
        goals.push(goal(format!("`--confirm local` over Redis, clients: {clients}"), Bound::AtLeast(1.0), &|round| {
            local[at][round].requests_a_second / redis[at][round].requests_a_second
        }));
    }
    goals.push(goal("a lone write over a bare publish and a local write".to_owned(), Bound::AtMost(1.2), &|round| {
        usual[0][round].latency_ms / (bare_publish_ms[round] + local[0][round].latency_ms)
    }));
    let last = CLIENTS.len() - 1;
    goals.push(goal(
        format!("`node` over `--confirm local`, clients: {}", CLIENTS[last]),
        Bound::AtLeast(0.9),
        &|round| usual[last][round].requests_a_second / local[last][round].requests_a_second,
    ));
    Ok(goals)
}

/// A row of a table.
impl fmt::Display for Goal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, ratio, quartiles: [low, high], bound } = self;
        let (word, bound, is_met) = match bound {
            Bound::AtLeast(bound) => ("at least", bound, ratio >= bound),
            Bound::AtMost(bound) => ("at most", bound, ratio <= bound),
        };
        let is_met = if is_met { "yes" } else { "no" };
        write!(f, "| {name} | {ratio:.2} | {low:.2} to {high:.2} | {word} {bound:.1} | {is_met} |")
    }
}
