//! The `[[clients]]` tables of a scenario: where clients run, when they act and which requests they
//! send.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Selects the replicas that each get one client of a group.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize, PartialEq, Eq)]
#[serde(rename_all = "kebab-case")]
pub enum ClientPlacement {
    #[default]
    Every,
    /// Only the first replica of the first location, which acts as the server in client-server
    /// scenarios.
    First,
    Others,
}

#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize, PartialEq, Eq)]
#[serde(rename_all = "kebab-case")]
pub enum ArrivalPattern {
    /// At fixed intervals, starting at a random offset.
    #[default]
    Steady,
    /// At exponentially distributed intervals (a Poisson process).
    Poisson,
}

#[derive(Clone, Debug, Deserialize, Serialize, PartialEq)]
#[serde(deny_unknown_fields)]
pub struct ClientGroup {
    /// The name of the client group in the report.
    pub name: String,
    /// The replicas that each get one client. On a serverless platform, this only sets the number
    /// and location of clients, whose requests go to any replica in their region.
    #[serde(default)]
    pub at: ClientPlacement,
    /// Restricts the clients to this region. If unset, they run in all regions.
    pub region: Option<String>,
    /// Mean time between two actions of one client, in milliseconds.
    pub every_ms: f64,
    #[serde(default)]
    pub rhythm: ArrivalPattern,
    /// Start time of the clients, in seconds after the warm-up. A negative value starts them during
    /// the warm-up.
    #[serde(default)]
    pub start_s: f64,
    /// How long the clients are active, in seconds. If unset, they run until the scenario's
    /// `seconds` have passed.
    pub for_s: Option<f64>,
    /// Maximum number of actions per client.
    pub deeds: Option<u64>,
    pub does: ClientWorkload,
}

#[derive(Clone, Debug, Deserialize, Serialize, PartialEq)]
#[serde(rename_all = "kebab-case", deny_unknown_fields)]
pub enum ClientWorkload {
    /// Sends one of these requests, chosen at random by weight.
    Requests(Vec<RequestTemplate>),
    /// Picks one of the remaining advertisements and counts an impression for it.
    Advertise {
        /// The number of advertisements. The set `advertisements` holds their indexes as strings.
        advertisements: u32,
        #[serde(default)]
        by: AdvertisementSource,
    },
    /// Reads the counters of the remaining advertisements and removes those that have reached their
    /// impression limit.
    TakeDown(Campaign),
    /// Adds a contract for each advertisement and a trigger that removes the advertisement at its
    /// impression limit. Defines the view that joins advertisements and contracts.
    Contract(Campaign),
    /// Sets a `bcounter` for each advertisement to its impression limit, and defines a view of the
    /// counters that are above zero.
    Stock(Campaign),
    /// Updates random `maxregister` fields of a shared map. The map's keys are divided evenly among
    /// the clients.
    ChangeMap {
        /// Total number of keys in the map.
        keys: u32,
        /// The percentage of its own keys that a client updates in each action.
        percent: f64,
    },
    Retwis(Retwis),
    /// Writes one batch of registers per action, to create data for other replicas to bootstrap.
    Fill {
        entries: u32,
        bytes: u32,
        batch: u32,
    },
}

/// How a client finds the remaining advertisements and counts an impression.
#[derive(Clone, Copy, Debug, Default, Deserialize, Serialize, PartialEq, Eq)]
#[serde(rename_all = "kebab-case")]
pub enum AdvertisementSource {
    /// Reads an `orset` and increments a `gcounter`.
    #[default]
    Set,
    /// Reads the view of advertisements that have a contract (see [`ClientWorkload::Contract`]),
    /// and increments the chosen one's `gcounter`.
    Contracts,
    /// Reads the view of advertisements that have impressions left (see [`ClientWorkload::Stock`]),
    /// and decrements the chosen one's bounded counter. A rejected decrement does not count as an
    /// impression.
    Stocks,
}

/// The number of advertisements and their impression limit.
#[derive(Clone, Copy, Debug, Deserialize, Serialize, PartialEq)]
#[serde(deny_unknown_fields)]
pub struct Campaign {
    pub advertisements: u32,
    /// Impressions per replica. An advertisement's impression limit is this value times the number
    /// of replicas.
    pub shown_per_replica: f64,
}

/// A template for an HTTP request that reads or writes one key.
#[derive(Clone, Debug, Deserialize, Serialize, PartialEq)]
#[serde(deny_unknown_fields)]
pub struct RequestTemplate {
    /// The relative probability of choosing this request.
    #[serde(default = "one_f64")]
    pub weight: f64,
    #[serde(rename = "type")]
    pub kind: String,
    /// The key. Here and in the strings of `operation`, `{client}` expands to the client's index,
    /// `{n}` to the number of its earlier actions, and `{below:N}` to a random number below N.
    pub key: String,
    /// The write operation, or `None` to read the key. Operations that need an empty JSON object
    /// cannot be expressed.
    pub operation: Option<BTreeMap<String, toml::Value>>,
}

/// Parameters of the Retwis workload, a Twitter clone. Actions that neither follow nor post read a
/// timeline.
#[derive(Clone, Debug, Deserialize, Serialize, PartialEq)]
#[serde(deny_unknown_fields)]
pub struct Retwis {
    pub users: u32,
    /// The exponent of the Zipf distribution from which users are chosen.
    pub zipf: f64,
    /// The percentage of actions that follow a user.
    pub follow: f64,
    /// The percentage of actions that write a post.
    pub post: f64,
    pub post_bytes: u32,
    pub id_bytes: u32,
}

fn one_f64() -> f64 {
    1.0
}
