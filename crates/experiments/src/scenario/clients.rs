//! Who asks for something, when, and for what.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Which replicas have clients of their own.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize, PartialEq, Eq)]
#[serde(rename_all = "kebab-case")]
pub enum At {
    #[default]
    Every,
    /// The first of the first place: a server, where there is one.
    First,
    Others,
}

#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize, PartialEq, Eq)]
#[serde(rename_all = "kebab-case")]
pub enum Rhythm {
    /// At even times, from a random one on.
    #[default]
    Steady,
    /// At random times, independent of each other.
    Poisson,
}

#[derive(Clone, Debug, Deserialize, Serialize, PartialEq)]
#[serde(deny_unknown_fields)]
pub struct Clients {
    /// What they are called in the report.
    pub name: String,
    /// Which replicas have one each. With functions, so many clients in that place, whose requests go to any there.
    #[serde(default)]
    pub at: At,
    /// Only those of this region; none: of all.
    pub region: Option<String>,
    /// The time between two deeds of one, in milliseconds.
    pub every_ms: f64,
    #[serde(default)]
    pub rhythm: Rhythm,
    /// From when on, in seconds after the warm-up; before it, if negative.
    #[serde(default)]
    pub start_s: f64,
    /// For how long, in seconds; none: to the end of `seconds`.
    pub for_s: Option<f64>,
    /// The most deeds of one.
    pub deeds: Option<u64>,
    pub does: Does,
}

#[derive(Clone, Debug, Deserialize, Serialize, PartialEq)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum Does {
    /// One of these requests, by weight.
    Requests(Vec<Ask>),
    /// Shows one of the advertisements that are left, and counts that.
    Advertise {
        /// How many there are: the set `advertisements` holds the numbers below as texts.
        advertisements: u32,
        #[serde(default)]
        by: Offer,
    },
    /// Looks at the counters of the advertisements that are left, and takes down those that were shown often enough.
    TakeDown(Campaign),
    /// Adds a contract for each advertisement, and a trigger that withdraws it at its bound. Defines the view that joins
    /// advertisements and contracts.
    Contract(Campaign),
    /// Fills a `bcounter` for each advertisement with its showings. Defines the view of those that have some left.
    Stock(Campaign),
    /// Changes so many of the client's own keys of a map (each a `maxregister`): in all as many keys, split evenly.
    ChangeMap {
        /// How many keys all clients have together.
        keys: u32,
        /// How many of its own a client changes each time, of a hundred.
        percent: f64,
    },
    Retwis(Retwis),
    /// Writes registers, a batch each time: a working set for others to take over.
    Fill {
        entries: u32,
        bytes: u32,
        batch: u32,
    },
}

/// Where a client finds the advertisements that are left, and how it counts a showing.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize, PartialEq, Eq)]
#[serde(rename_all = "kebab-case")]
pub enum Offer {
    /// In an `orset`; it increments a `gcounter`.
    #[default]
    Set,
    /// In the view of [`Does::Contract`]; it increments a `gcounter`.
    Contracts,
    /// In the view of [`Does::Stock`]; it decrements a `bcounter`, and shows nothing if that is refused.
    Stocks,
}

/// Advertisements with their bounds.
#[derive(Clone, Copy, Debug, Deserialize, Serialize, PartialEq)]
#[serde(deny_unknown_fields)]
pub struct Campaign {
    pub advertisements: u32,
    /// How often each is to be shown, for each replica that there is to be.
    pub shown_per_replica: f64,
}

/// A request of data: what HTTP would carry.
#[derive(Clone, Debug, Deserialize, Serialize, PartialEq)]
#[serde(deny_unknown_fields)]
pub struct Ask {
    /// How often, against the others.
    #[serde(default = "one_f64")]
    pub weight: f64,
    #[serde(rename = "type")]
    pub kind: String,
    /// The key. In it and in the texts of `operation`, `{client}` is the client's number, `{n}` counts its deeds, and
    /// `{below:N}` is a random number below N.
    pub key: String,
    /// The operation; none: the key is read. What would need an empty JSON table is not possible in it.
    pub operation: Option<BTreeMap<String, toml::Value>>,
}

/// The mix of Retwis. What is not followed or posted reads a timeline.
#[derive(Clone, Debug, Deserialize, Serialize, PartialEq)]
#[serde(deny_unknown_fields)]
pub struct Retwis {
    pub users: u32,
    /// How much the first are preferred: Zipf's exponent.
    pub zipf: f64,
    /// Of a hundred deeds, how many follow somebody.
    pub follow: f64,
    /// Of a hundred deeds, how many post.
    pub post: f64,
    pub post_bytes: u32,
    pub id_bytes: u32,
}

fn one_f64() -> f64 {
    1.0
}
