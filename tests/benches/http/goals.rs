//! The ratios between rows that the project aims at. They carry over to other machines better than the rates do.

use std::fmt;

use anyhow::Result;
use serde::Serialize;

use crate::contest::{APART, CLIENTS, GATHERING, LOCAL, REDIS, Row, USUAL, row};

/// A ratio, and its bound.
#[derive(Serialize)]
pub struct Goal {
    name: String,
    ratio: f64,
    bound: Bound,
}

#[derive(Clone, Copy, Serialize)]
#[serde(rename_all = "snake_case")]
enum Bound {
    AtLeast(f64),
    AtMost(f64),
}

/// `lone_write`: the time of one, over that of a bare publish and a local write together.
pub fn of(rows: &[Row], lone_write: f64) -> Result<Vec<Goal>> {
    let rates = |name| row(rows, name).map(|row| row.requests_a_second);
    let (usual, gathering, apart, local) = (rates(USUAL)?, rates(GATHERING)?, rates(APART)?, rates(LOCAL)?);
    let goal = |name: String, ratio, bound| Goal { name, ratio, bound };
    let over_fixed = CLIENTS.iter().enumerate().map(|(at, clients)| {
        let name = format!("`node` over the better `--burst-ms`, clients: {clients}");
        goal(name, usual[at] / gathering[at].max(apart[at]), Bound::AtLeast(1.0))
    });
    let (last, most) = (CLIENTS.len() - 1, CLIENTS[CLIENTS.len() - 1]);
    let others = [
        goal("a lone write over a bare publish and a local write".to_owned(), lone_write, Bound::AtMost(1.2)),
        goal(format!("`node` over `--confirm local`, clients: {most}"), usual[last] / local[last], Bound::AtLeast(0.9)),
        goal(
            format!("`--confirm local` over Redis, clients: {most}"),
            local[last] / rates(REDIS)?[last],
            Bound::AtLeast(1.0),
        ),
    ];
    Ok(over_fixed.chain(others).collect())
}

/// A row of a table.
impl fmt::Display for Goal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { name, ratio, bound } = self;
        let (word, bound, is_met) = match bound {
            Bound::AtLeast(bound) => ("at least", bound, ratio >= bound),
            Bound::AtMost(bound) => ("at most", bound, ratio <= bound),
        };
        write!(f, "| {name} | {ratio:.2} | {word} {bound:.1} | {} |", if is_met { "yes" } else { "no" })
    }
}
