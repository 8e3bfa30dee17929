//! All settings, each once.

use dayfly_engine::Confirm;
use dayfly_engine::amqp::QueueType;

use super::kind::Kind;

/// What holds when nobody says anything.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Default {
    /// This value, written as a flag's.
    Is(&'static str),
    /// What this text tells: nothing, or something that depends on other settings.
    Told(&'static str),
}

#[derive(Debug, PartialEq)]
pub struct Setting {
    /// Its name as a flag (after `--`) and in the file; in capitals, after `DAYFLY_`, that of its variable.
    pub key: &'static str,
    /// Another name of the flag, which came before.
    pub alias: Option<&'static str>,
    pub value_name: &'static str,
    pub kind: Kind,
    pub default: Default,
    /// What it does: units, bounds, how to choose it.
    pub help: &'static str,
    /// Under which title the help shows it.
    pub heading: &'static str,
    /// The commands that have it.
    pub users: &'static [&'static str],
    /// The switch without which it means nothing.
    pub needs: Option<&'static Setting>,
}

impl Setting {
    pub fn variable(&self) -> String {
        format!("DAYFLY_{}", self.key.to_ascii_uppercase().replace('-', "_"))
    }
}

pub fn find(key: &str) -> Option<&'static Setting> {
    ALL.iter().copied().find(|setting| setting.key == key)
}

const ALL_COMMANDS: &[&str] = &["up", "node", "doctor", "purge"];
const REPLICAS: &[&str] = &["up", "node"];
/// Those who have to know what the cluster's queues and its log are to be like.
const LOGGED: &[&str] = &["up", "node", "doctor"];
const KEYED: &[&str] = &["up", "node", "doctor", "token"];
const UP: &[&str] = &["up"];
const NODE: &[&str] = &["node"];

/// Defines settings, by the title under which the help shows them: flag, what stands for the value, kind, default and
/// commands; then the help. [`ALL`] has them in this order, as help and `dayfly config` show them.
macro_rules! settings {
    ($($heading:literal {$(
        $name:ident $(alias $alias:literal)? $(needs $needs:ident)?:
            $key:literal $value_name:literal, $kind:expr, $default:expr, $users:ident; $help:literal;
    )*})*) => {
        $($(pub static $name: Setting = Setting {
            key: $key,
            // The first of what is there.
            alias: [$(Some($alias),)? None][0],
            value_name: $value_name,
            kind: $kind,
            default: $default,
            help: $help,
            heading: $heading,
            users: $users,
            needs: [$(Some(&$needs),)? None][0],
        };)*)*

        pub static ALL: &[&Setting] = &[$($(&$name),*),*];
    };
}

settings! {
    "Cluster and broker" {
        BROKER: "broker" "URL", Kind::BrokerUrl,
            Default::Told("none; `up` then has a broker of its own, in its process"), ALL_COMMANDS;
            "RabbitMQ: amqp://USER:PASSWORD@HOST:PORT/VHOST, or amqps:// for TLS. A flag shows in the list of \
             processes: a password is better given by the variable or the file";
        CA_FILE: "ca-file" "FILE", Kind::Path, Default::Told("the usual certificate authorities"), ALL_COMMANDS;
            "Certificates (PEM) of the authorities that are trusted for amqps://";
        CLUSTER: "cluster" "NAME", Kind::Name(64), Default::Is("local"), ALL_COMMANDS;
            "The cluster's name. Clusters of different names share nothing, even on one broker";
        NAME: "name" "NAME", Kind::Name(64), Default::Told("a new one, made by the replica"), NODE;
            "The replica's name, which is its inbox's. It must be unique in the cluster: of two replicas of one name \
             the later takes the inbox and the earlier ends";
        REGION: "region" "NAME", Kind::Text(32), Default::Is(""), NODE;
            "Where the replica is; shown by `dayfly members`";
        ZONE: "zone" "NAME", Kind::Text(32), Default::Is(""), NODE;
            "The zone within the region; shown by `dayfly members`";
        REPLICAS_NUMBER: "replicas" "N", Kind::Number(1, 10_000), Default::Is("3"), UP;
            "How many replicas there are to be, in all regions together: 1 to 10,000";
        REGIONS: "regions" "NAME,…", Kind::Names(32), Default::Is("local"), UP;
            "The regions over which the replicas are spread";
        CONFIRM: "confirm" "WHEN", Kind::Choice(&Confirm::WORDS), Default::Is("broker"), REPLICAS;
            "When a write is answered: `broker`, once the broker has confirmed it and it outlives its replica; \
             `local`, once it is applied; `stored`, once --data has it too and it outlives all replicas";
    }

    "HTTP server" {
        LISTEN: "listen" "ADDRESS:PORT", Kind::Address, Default::Is("127.0.0.1:8080"), LOGGED;
            "Where to serve HTTP. Port 0 takes a free one. Without --token-keys whoever can connect can read and write \
             everything, so the default is only for this machine";
        ALLOW_ORIGIN: "allow-origin" "ORIGIN,…", Kind::Origins,
            Default::Told("pages that this machine serves"), REPLICAS;
            "From which pages a browser may ask, such as https://shop.example, https://*.shop.example or http://10.0.0.5:*; *: from all. Others get 403: a page of \
             anybody's could else write to a cluster that only this machine reaches. Programs that are no browsers \
             need no leave";
        ALLOW_HOST: "allow-host" "NAME,…", Kind::Hosts,
            Default::Told("localhost and addresses; where other machines can connect, any name"), REPLICAS;
            "By which further names this machine may be asked where it listens for itself alone, as behind a proxy \
             that passes the name on";
        CONNECTIONS: "connections" "N", Kind::Number(1, 65_536), Default::Is("1024"), REPLICAS;
            "How many connections may be open: 1 to 65,536. More wait until one closes";
        WATCHES: "watches" "N", Kind::Number(0, 65_536), Default::Is("10000"), REPLICAS;
            "How many clients may wait for a change or follow a stream of them, beside --connections: 0 to 65,536. More \
             get 503 too_many_waits";
        BUFFER_MIB: "buffer-mib" "MIB", Kind::Number(4, 65_536), Default::Is("128"), REPLICAS;
            "How much memory the large request bodies and responses of all clients may take, in MiB: 4 to 65,536. \
             Beyond it, requests get 503 busy";
        QUEUE: "queue" "N", Kind::Number(0, 65_536), Default::Is("1024"), REPLICAS;
            "How many requests may wait for a replica: 0 to 65,536. More get 503 no_replica at once. (`node` answers \
             many at a time: there it is how many may be under way)";
        CONCURRENCY: "concurrency" "N", Kind::Number(1, 1_000), Default::Is("16"), UP;
            "How many requests each replica answers at a time: 1 to 1,000. With 1 it is like a function of Lambda. \
             (`node`: see --queue)";
    }

    "Security" {
        TOKEN_KEYS: "token-keys" "KEY,…", Kind::TokenKeys, Default::Told("none: no request needs a token"), KEYED;
            "The keys that sign access tokens, as `dayfly token key` makes them. With them every request but /healthz \
             and /readyz needs a token. Better given by the variable or the file than by the flag";
        CLUSTER_KEYS: "cluster-keys" "KEY,…", Kind::ClusterKeys, Default::Told("none: nothing is sealed"), REPLICAS;
            "The keys that encrypt and authenticate frames, the log and --data. The first seals, and all open; `none` \
             stands for what is not sealed. Better given by the variable or the file than by the flag";
        TRIGGER_HOSTS: "trigger-hosts" "HOST[:PORT],…", Kind::Authorities,
            Default::Told("none: triggers call nobody"), REPLICAS;
            "The hosts that triggers may call, redirects included; one without a port stands for ports 80 and 443. To \
             invoke functions, name lambda.REGION.amazonaws.com and give AWS credentials. The same in the whole cluster";
    }

    "Budgets" {
        AWAKE_SECONDS alias "awake": "awake-seconds" "SECONDS", Kind::Seconds(0.1, 3_600.0),
            Default::Told("60; with more than 100 replicas longer; with --ephemeral 3"), REPLICAS;
            "For how long a replica says that it is awake. With --ephemeral it is frozen then, unless a request came, \
             or earlier, when it has nothing left to do. Otherwise it says so anew at half that time (at least 1): a \
             longer one costs fewer announcements, and a replica that was killed is taken for awake as long";
        FRAME_KIB: "frame-kib" "KIB", Kind::Number(4, 1_024), Default::Is("64"), REPLICAS;
            "Up to which size a frame is filled, in KiB: 4 to 1,024. What is cut off in mid-repair is at most one \
             frame";
        REPAIR_KIB: "repair-kib" "KIB", Kind::Number(4, 16_384), Default::Is("256"), REPLICAS;
            "How much one repair request may bring, in KiB: a frame to 16,384. More saves round trips; less is lost \
             when a replica is frozen in the midst of it";
        BURST_MS: "burst-ms" "MS", Kind::Number(0, 1_000), Default::Is("5"), REPLICAS;
            "Writes within so many milliseconds share a frame: 0 to 1,000. Longer saves messages and delays \
             confirmations. If it is not given, a write that is to be confirmed waits only while others are \
             written, and 5 ms at most; with `--confirm local` up to 20 ms";
        COMBINE_ABOVE: "combine-above" "N", Kind::Number(0, 1_000_000), Default::Is("32"), REPLICAS;
            "With more replicas awake than this, writes go to one of them, who joins them and tells everyone: 2N \
             messages a round instead of N². 0: always";
        COMBINE_MS: "combine-ms" "MS", Kind::Number(1, 60_000), Default::Is("100"), REPLICAS;
            "How long that one gathers, in milliseconds: 1 to 60,000. Longer saves messages and delays the others' \
             sight of writes, not their confirmation";
        STORE_MIB: "store-mib" "MIB", Kind::Number(1, 1_024), Default::Is("64"), LOGGED;
            "At which size of a replica's store writes are refused with 507, in MiB: 1 to 1,024. Views and \
             idempotency keys may each take as much again, and requests for very large keys briefly more";
        IDEMPOTENCY_SECONDS: "idempotency-seconds" "SECONDS", Kind::Number(60, 604_800), Default::Is("86400"), REPLICAS;
            "How long an idempotency key that a caller has chosen is kept, in seconds: 60 to 604,800. The same in the \
             whole cluster";
        IDEMPOTENCY_MIB: "idempotency-mib" "MIB", Kind::Number(1, 1_024), Default::Told("as much as --store-mib"), REPLICAS;
            "How much memory such keys may take in addition to the store, in MiB: 1 to 1,024. Beyond it, writes with \
             such a key get 507. The same in the whole cluster";
        INBOX_MIB: "inbox-mib" "MIB", Kind::Number(1, 1_024), Default::Is("16"), REPLICAS;
            "How much a replica's inbox holds on the broker, in MiB: 1 to 1,024. At it the oldest messages are \
             dropped, and repair heals that. The same in the whole cluster";
    }

    "Cluster and broker" {
        QUEUE_TYPE: "queue-type" "TYPE", Kind::Choice(&QueueType::WORDS), Default::Is("classic"), LOGGED;
            "What the cluster's queues on RabbitMQ are made as: `classic`, each on one node of the broker; `quorum`, \
             each on several, so that a cluster goes on while one of three is down. Queues that exist keep their type. \
             The same in the whole cluster";
    }

    "What outlives replicas" {
        RETENTION: "retention" "SECONDS", Kind::Number(1, 604_800),
            Default::Told("7200; with --ephemeral 60"), REPLICAS;
            "How long a replica that is not awake is remembered and its inbox kept, in seconds: 1 to 604,800. One that \
             is frozen for longer starts anew. The same in the whole cluster";
        HOLD_FOLDING: "hold-folding" "true|false", Kind::Switch, Default::Is("false"), REPLICAS;
            "Keep the whole cluster from folding while this replica is a member: no writer is forgotten, so the state \
             grows with each replica that writes. For as long as a way back to a version without folding is wanted";
        LOG: "log" "true|false", Kind::Switch, Default::Is("false"), LOGGED;
            "Let the broker keep a log of all writes, from which the database comes back when every replica is dead. \
             The same in the whole cluster";
        LOG_MIB: "log-mib" "MIB", Kind::Number(16, 1_048_576),
            Default::Told("with --log eight times --store-mib, at least 512"), LOGGED;
            "How much the log holds, in MiB: 16 to 1,048,576; implies --log. It should be at least eight times \
             --store-mib: a snapshot is written whenever a quarter of it is new";
        DATA: "data" "FOLDER|URL", Kind::Path,
            Default::Told("none: state is in the replicas alone, and in the log if there is one"), REPLICAS;
            "Where state is stored and loaded from at the start. For `node` the folder is the replica's own; `up` \
             keeps a subfolder for each replica, and what a former run or a dead replica left is taken over by one \
             that starts. One process has it at a time. Files that cannot be read are named in the log, and stay. \
             Or a bucket that all replicas share: s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX";
        SAVE_SECONDS: "save-seconds" "SECONDS", Kind::Seconds(0.0, 86_400.0), Default::Is("10"), REPLICAS;
            "How often --data is brought up to date while a replica is awake, in seconds. 0: only when it is frozen or \
             leaves";
        KEEP: "keep" "true|false", Kind::Switch, Default::Is("false"), NODE;
            "At the end, do not say farewell but freeze: within the retention the replica can come back under its \
             --name and finds what came into its inbox. Its state has to be in --data, or it is filled by its peers";
    }

    "Logs" {
        LOG_LEVEL: "log-level" "LEVEL", Kind::Choice(&["off", "error", "warn", "info", "debug", "trace"]),
            Default::Told("info; for `up` warn"), REPLICAS;
            "How much is logged to stderr: off, error, warn, info (the lives of replicas, requests that failed), debug \
             (each request), trace";
        LOG_FORMAT: "log-format" "FORMAT", Kind::Choice(&["text", "json"]), Default::Is("text"), REPLICAS;
            "How it is logged: text, or a JSON object a line";
    }

    "Ephemeral replicas" {
        EPHEMERAL: "ephemeral" "true|false", Kind::Switch, Default::Is("false"), UP;
            "Play the serverless platform: replicas are frozen between requests, reclaimed when idle, killed at \
             random; a keeper starts their successors and wakes the frozen, so that each region keeps its number";
        IDLE needs EPHEMERAL: "idle" "SECONDS", Kind::Seconds(0.1, 86_400.0), Default::Is("8"), UP;
            "After how many seconds without being woken a replica is reclaimed";
        MEAN_LIFE needs EPHEMERAL: "mean-life" "SECONDS", Kind::Seconds(0.0, 86_400.0), Default::Is("20"), UP;
            "After how many seconds on average a replica is killed, wherever it is; three times that at most, but the \
             last one that has the whole database lives until another has it. 0: none is";
        RENEW needs EPHEMERAL: "renew" "SECONDS", Kind::Seconds(1.0, 86_400.0), Default::Is("15"), UP;
            "From which age in seconds on the keeper no longer wakes a replica, so that it is reclaimed once nobody \
             else does";
        WAKE_WITHIN needs EPHEMERAL: "wake-within" "SECONDS", Kind::Seconds(0.1, 86_400.0),
            Default::Told("half of --idle"), UP;
            "In about how many seconds the keeper wakes each frozen replica again";
        MAX_REPLICAS needs EPHEMERAL: "max-replicas" "N", Kind::Number(1, 20_000),
            Default::Told("twice --replicas"), UP;
            "How many replicas there may be while all are busy";
        SEED needs EPHEMERAL: "seed" "NUMBER", Kind::Number(0, u64::MAX),
            Default::Told("a new one, which is shown"), UP;
            "From which seed the moments of random deaths are drawn";
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_manual_tells_each_setting() {
        let mut headings: Vec<&str> = Vec::new();
        for setting in ALL {
            if !headings.contains(&setting.heading) {
                headings.push(setting.heading);
            }
        }
        let mut page = String::new();
        for heading in headings {
            page += &format!("\n## {heading}\n\n| setting | of | default | |\n|---|---|---|---|\n");
            for setting in ALL.iter().filter(|setting| setting.heading == heading) {
                let default = match setting.default {
                    Default::Is("") => "none".to_owned(),
                    Default::Is(value) => format!("`{value}`"),
                    Default::Told(text) => text.to_owned(),
                };
                let (key, value, help) = (setting.key, setting.value_name, setting.help);
                page += &format!(
                    "| `{key}` {} | {} | {default} | {help} |\n",
                    value.replace('|', "\\|"),
                    setting.users.join(", ")
                );
            }
        }
        dayfly_test_support::manual::assert_has_table("settings.md", &(page + "\n"));
    }

    #[test]
    fn defaults_are_within_bounds_and_keys_are_unique() {
        for (index, setting) in ALL.iter().enumerate() {
            if let Default::Is(text) = setting.default {
                assert!(setting.kind.read(text).is_ok(), "{}", setting.key);
            }
            assert!(ALL[..index].iter().all(|other| other.key != setting.key), "{}", setting.key);
        }
        assert_eq!(CA_FILE.variable(), "DAYFLY_CA_FILE");
    }
}
