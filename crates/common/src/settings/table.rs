//! Every setting of every host. Flags, variables, file keys, the help, Spin's manifest and the
//! settings page are derived from this table.

use dayfly_amqp::QueueType;

use super::SettingDefault::{Described, Is};
use super::SettingKind::*;
use super::{EMBEDDED, LAMBDA, SPIN, Setting};

/// The default of [`RETENTION`]: how long the cluster waits for a silent replica. `dayfly up
/// --ephemeral` uses a shorter default.
pub const RETENTION_SECONDS: u64 = 7_200;

/// Returns the settings that a command or host reads.
pub fn used_by(user: &str) -> impl Iterator<Item = &'static Setting> {
    ALL.iter().copied().filter(move |setting| setting.is_used_by(user))
}

/// Declares one static per setting, and the list `ALL`. Each entry has the setting's names, its
/// value placeholder in the help, the commands and hosts that read it, its type and default,
/// per-host overrides, and its help text.
macro_rules! settings {
    ($($heading:literal {$(
        $name:ident $(needs $needs:ident)?:
            $key:literal $(alias $alias:literal)?, $value_name:literal [$($user:ident)+]
            $kind:expr, $default:expr;
            $(on $host:ident: $host_kind:expr, $host_default:expr;)*
            $help:literal;
    )*})*) => {
        $($(
            #[doc = concat!("The setting `", $key, "`.")]
            pub static $name: Setting = Setting {
                key: $key,
                names: &[$key, $($alias)?],
                value_name: $value_name,
                kind: $kind,
                default: $default,
                overrides: &[$(($host, $host_kind, $host_default)),*],
                help: $help,
                heading: $heading,
                users: &[$(stringify!($user)),+],
                needs: [$(Some(&$needs),)? None][0],
            };
        )*)*

        /// All settings, in the order of the help.
        pub static ALL: &[&Setting] = &[$($(&$name),*),*];
    };
}

settings! {
    "Cluster and broker" {
        BROKER: "broker", "URL" [up node doctor purge lambda spin embedded]
            BrokerUrl, Described("required; `up` can use an in-process broker");
            on LAMBDA: BrokerUrl, Described("required");
            on SPIN: BrokerUrl, Described("required");
            on EMBEDDED: BrokerUrl, Described("required, unless `data` is set");
            "The RabbitMQ URL: amqp://USER:PASSWORD@HOST:PORT/VHOST, or amqps:// for TLS. \
             Percent-encode special characters. For a broker with several nodes, give one URL for \
             each, separated by commas. Prefer the environment variable or the settings file, since \
             flags are visible in the process list. With s3://BUCKET/PREFIX, the replicas share \
             only that bucket";
        MAX_STALENESS_MS: "max-staleness-ms", "MS" [up node lambda spin embedded]
            Number(0, 600_000), Described("none: a second with a bucket, else the inbox is drained first, if either is reachable");
            "If `broker` is a bucket or `linger` is `confirmed`, how long after catching up the \
             replica serves reads without contacting the broker. A read that cannot meet this bound \
             gets 503 no_replica. With RabbitMQ, at most a tenth of `retention`";
        RETRY_START: "retry-start", "true|false" [embedded]
            Switch, Described("true for `new Dayfly()`, false for `connect()`");
            "Keep trying if the broker is unreachable when the replica starts. A wrong \
             configuration stops the replica in either case";
        CA_FILE: "ca-file", "FILE" [up node doctor purge token lambda embedded]
            Path, Described("the bundled certificate authorities");
            "A PEM file of additional certificate authorities for amqps:// and https://";
        BROKER_CA: "broker-ca", "PEM" [spin]
            Text(usize::MAX), Described("the bundled certificate authorities");
            "Additional certificate authorities for amqps://, as PEM text, because a Spin guest \
             cannot read files";
        CLUSTER: "cluster", "NAME" [up node doctor purge lambda spin embedded]
            Name(64), Is("local");
            "The cluster's name. Clusters with different names share nothing, even on one broker. \
             Stored data belongs to one cluster";
        NAME: "name", "NAME" [node embedded]
            Name(64), Described("a random name");
            "The name of the replica and of its inbox. If two replicas \
             have the same name, the one that starts later takes over the inbox and the other one \
             exits";
        REGION: "region", "NAME" [node lambda spin embedded]
            Text(32), Is("");
            on LAMBDA: Text(32), Described("AWS_REGION");
            "The replica's region, as `dayfly members` shows it";
        ZONE: "zone", "NAME" [node lambda spin embedded]
            Text(32), Is("");
            "The replica's zone within its region";
        REPLICAS_NUMBER: "replicas", "N" [up]
            Number(1, 10_000), Is("3");
            "The total number of replicas across all regions";
        REGIONS: "regions", "NAME,…" [up]
            Names(32), Is("local");
            "The regions among which the replicas are divided";
        CONFIRM: "confirm", "WHEN" [up node lambda spin embedded]
            Choice(&["broker", "local", "stored"]), Described("broker; stored with `data` and no broker log");
            on SPIN: Choice(&["broker", "local", "stored", "store"]), Is("stored");
            "When a write is acknowledged to the client: `local` once the replica has applied it, \
             `broker` once the broker has confirmed it, `stored` once it is also saved in `data` \
             or Spin's key-value store. Spin also accepts `store`, which waits for the save but \
             not for the broker. If the broker is a bucket, the default waits for the bucket";
        STRICT_CONFIRM: "strict-confirm", "true|false" [up node lambda spin embedded]
            Switch, Is("false");
            "Reject a write that asks for a weaker confirmation than `confirm`, with 403 \
             confirm_forbidden";
        QUEUE_TYPE: "queue-type", "TYPE" [up node doctor lambda spin embedded]
            Choice(&QueueType::WORDS), Described("classic; quorum if `broker` has several URLs");
            "The type of new RabbitMQ queues: `classic`, or `quorum` to survive the loss of one of \
             three broker nodes. Existing queues keep their type. Use the same value in the whole \
             cluster";
    }

    "HTTP server" {
        LISTEN: "listen", "ADDRESS:PORT" [up node doctor lambda embedded]
            Address, Is("127.0.0.1:8080");
            on LAMBDA: Address, Is("127.0.0.1:2780");
            "Where to serve HTTP. Port 0 picks a free port. An address that is not on loopback \
             requires `token-keys`, `token-jwks` or `allow-anonymous`";
        ALLOW_ORIGIN: "allow-origin", "ORIGIN,…" [up node spin embedded]
            Origins, Described("origins on this machine");
            on SPIN: List, Described("origins on this machine for requests to localhost; otherwise any origin may \
                 send requests, but not read the responses");
            "The origins from which browsers may send requests. Examples are \
             `https://shop.example`, `https://*.shop.example`, `http://10.0.0.5:*` and `*`. \
             Requests from other origins get 403. Requests without an Origin header are not \
             affected";
        ALLOW_HOST: "allow-host", "NAME,…" [up node spin embedded]
            Hosts, Described("localhost and IP addresses when listening on loopback, otherwise any");
            on SPIN: List, Described("any");
            "Additional Host header values to accept, for example behind a proxy. Requires \
             `token-keys`, `token-jwks` or `allow-anonymous`. When running Spin on your own \
             machine, set this to `localhost` to prevent DNS rebinding";
        FILL_MS: "fill-ms", "MS" [up node lambda spin embedded]
            Number(0, 60_000), Is("5000");
            "How long a request waits for a new replica to load the database. After this time, \
             it gets 503 not_yet";
        CONNECTIONS: "connections", "N" [up node]
            Number(1, 65_536), Is("1024");
            "The maximum number of open connections. Additional connections wait";
        WATCHES: "watches", "N" [up node embedded]
            Number(0, 65_536), Is("10000");
            "The maximum number of open long polls and event streams, which do not count towards \
             `connections`. Requests over this limit get 503 too_many_waits";
        BUFFER_MIB: "buffer-mib", "MIB" [up node]
            Number(4, 65_536), Is("128");
            "The total memory for large request bodies and responses. When it is exhausted, \
             requests get 503 busy";
        REQUEST_BACKLOG: "request-backlog", "N" [up node]
            Number(0, 65_536), Is("1024");
            "How many requests may wait for a free replica (`dayfly up`) or be in progress at \
             once (`dayfly node`, for reads and writes each). Additional requests get 503 no_replica";
        CONCURRENCY: "concurrency", "N" [up]
            Number(1, 1_000), Is("16");
            "How many requests each replica handles at a time. Use 1 to behave like a Lambda \
             function";
    }

    "Security" {
        TOKEN_KEYS: "token-keys", "KEY,…" [up node doctor token lambda spin embedded]
            Secret, Described("none: only private callers are served, unless `token-jwks` is set");
            "The keys that sign access tokens; create one with `dayfly token key`. When keys are \
             set, every request except /healthz and /readyz needs a token. Prefer the environment \
             variable or the settings file, since flags are visible in the process list";
        ALLOW_ANONYMOUS: "allow-anonymous", "true|false" [up node doctor lambda spin embedded]
            Switch, Is("false");
            "Let anyone who can connect read and write everything, unless `token-keys` or \
             `token-jwks` is set. Without any of these, requests are served only on a loopback port \
             that Dayfly has opened, behind AWS IAM, and to the components of a Spin application";
        CLUSTER_KEYS: "cluster-keys", "KEY,…" [up node doctor lambda spin embedded]
            Secret, Described("none: nothing is encrypted");
            "The keys that encrypt and authenticate messages between replicas and stored data. \
             The first key encrypts, and every key can decrypt. The entry `none` stands for \
             unencrypted data. Prefer the environment variable or the settings file, since flags \
             are visible in the process list";
        TRIGGER_HOSTS: "trigger-hosts", "HOST[:PORT],…" [up node lambda spin embedded]
            Authorities, Described("none: triggers make no calls");
            on LAMBDA: List, Described("none: triggers make no calls");
            on SPIN: List, Described("none: triggers make no calls");
            "The hosts that triggers may call, directly or through a redirect. An entry without a \
             port allows ports 80 and 443. To invoke Lambda functions, list \
             lambda.REGION.amazonaws.com and provide AWS credentials. Use the same value in the \
             whole cluster";
    }

    "Identity provider" {
        TOKEN_JWKS: "token-jwks", "URL|FILE|JSON" [up node doctor token lambda spin embedded]
            Path, Described("none");
            "The identity provider's public keys, as a JSON Web Key Set. Give an https:// URL, a \
             file (not on Spin) or the JSON text. Requests then need a token. Requires \
             `token-issuer`, `token-audience`, and `token-rules` or `token-claim`";
        TOKEN_ISSUER: "token-issuer", "ISSUER" [up node doctor token lambda spin embedded]
            Text(1_024), Described("none");
            "The exact `iss` claim of the provider's tokens, including any trailing slash";
        TOKEN_AUDIENCE: "token-audience", "AUDIENCE,…" [up node doctor token lambda spin embedded]
            List, Described("none");
            "The accepted values of the `aud` claim in the provider's tokens. If a token has no \
             `aud`, its `client_id` or `azp` is checked instead";
        TOKEN_RULES: "token-rules", "RULE,…" [up node doctor token lambda spin embedded]
            List, Described("none");
            "The rights of every user of the provider. `users/{sub}/` lets users read, write, \
             delete and watch the keys under their own prefix. `read+watch=PREFIX` grants only \
             the listed rights";
        TOKEN_CLAIM: "token-claim", "NAME" [up node doctor token lambda spin embedded]
            Text(1_024), Described("none");
            "The claim in the provider's tokens that contains additional grants. For a nested \
             claim, use a JSON Pointer such as `/app_metadata/dayfly`. Users must not be able to \
             edit this claim";
        JWKS_REFRESH_SECONDS: "jwks-refresh-seconds", "SECONDS" [up node doctor token lambda spin embedded]
            Number(1, 86_400), Is("300");
            "How long the provider's keys are cached. A removed key keeps working for up to this \
             long. A token with an unknown key causes an earlier fetch, at most every 10 seconds";
        JWKS_ADDRESS: "jwks-address", "ADDRESS" [spin]
            Text(usize::MAX), Is("nowhere.invalid");
            "The HOST or HOST:PORT of the URL in `token-jwks`, so that Spin allows requests to it";
    }

    "Budgets" {
        AWAKE_SECONDS: "awake-seconds", "SECONDS" [up node embedded]
            Seconds(0.1, 3_600.0), Described("60; longer above 100 replicas; 3 with --ephemeral");
            "The length of an awake period, the time for which a replica announces that it will \
             be running. With --ephemeral, a replica is frozen when the period ends, or earlier \
             when idle. Without it, the period must be at least 1 second and is renewed halfway \
             through. A longer period means fewer announcements, but a killed replica is detected \
             later";
        FRAME_KIB: "frame-kib", "KIB" [up node lambda spin embedded]
            Number(4, 1_024), Is("64");
            "The target size of a frame. An interrupted repair \
             loses at most one frame of progress";
        REPAIR_KIB: "repair-kib", "KIB" [up node lambda spin embedded]
            Number(4, 16_384), Is("256");
            "How much data one repair (anti-entropy) request may transfer; must be at least \
             `frame-kib`. A larger value saves round trips, but more of the transfer is wasted if \
             a replica is frozen during the repair";
        BURST_MS: "burst-ms", "MS" [up node lambda spin embedded]
            Number(0, 1_000), Is("5");
            "The write batching window: writes within this time are sent in one message. A longer \
             window saves messages but delays acknowledgements. If the window is not set, native \
             and Lambda replicas wait only while more writes are arriving, and native replicas \
             wait up to 20 ms when `confirm` is local";
        COMBINE_ABOVE: "combine-above", "N" [up node lambda spin embedded]
            Number(0, 1_000_000), Is("32");
            "When more than this many replicas are awake, one of them (the combiner) merges and \
             broadcasts the writes of all. For N replicas, this takes 2N messages per round \
             instead of N². 0 means always use a combiner";
        COMBINE_MS: "combine-ms", "MS" [up node lambda spin embedded]
            Number(1, 60_000), Is("100");
            "How long the combiner collects \
             writes before it broadcasts them. A longer time saves messages. Other replicas then \
             see a write later, but its acknowledgement is not delayed";
        STORE_MIB: "store-mib", "MIB" [up node doctor lambda spin embedded]
            Number(1, 1_024), Is("64");
            "The size of a replica's in-memory store at which new items are rejected with 507. Views \
             and idempotency keys may each use the same amount in addition, and requests for very \
             large keys briefly use more. Provision three times this much memory per replica, or \
             four times with views";
        IDEMPOTENCY_SECONDS: "idempotency-seconds", "SECONDS" [up node lambda spin embedded]
            Number(60, 604_800), Is("86400");
            "How long caller-chosen idempotency keys are kept. Use the same value in the whole \
             cluster";
        IDEMPOTENCY_MIB: "idempotency-mib", "MIB" [up node lambda spin embedded]
            Number(1, 1_024), Described("the same as `store-mib`");
            "The memory for caller-chosen idempotency keys, in addition to the store. When it is \
             exhausted, writes with such a key get 507. Use the same value in the whole cluster";
        INBOX_MIB: "inbox-mib", "MIB" [up node lambda spin embedded]
            Number(1, 1_024), Is("16");
            "The size of a replica's inbox. A full inbox drops its \
             oldest messages, and the replica later fetches the missing writes from its peers. \
             Use the same value in the whole cluster";
    }

    "Durability" {
        RETENTION: "retention", "SECONDS" [up node lambda spin embedded]
            Number(1, 604_800), Described("7200; 60 with --ephemeral");
            "How long a dormant (frozen or dead) replica keeps its cluster membership and its \
             queue on the broker. A replica that is frozen for longer must load the database \
             again. Use the same value in the whole cluster";
        HOLD_FOLDING: "hold-folding", "true|false" [up node lambda spin embedded]
            Switch, Is("false");
            "Suspend folding in the whole cluster while this \
             replica is a member. The state then grows with each writer";
        LOG: "broker-log" alias "log", "true|false" [up node doctor lambda spin embedded]
            Switch, Described("true with RabbitMQ");
            "Keep a log of all writes on the broker, from which the database is restored if all \
             replicas stop. A broker without streams, such as Amazon MQ, needs a bucket in `data` \
             instead. Use the same value in the whole cluster";
        LOG_MIB: "broker-log-mib", "MIB" [up node doctor lambda spin embedded]
            Number(16, 1_048_576), Described("eight times `store-mib`, at least 512");
            on SPIN: Number(0, 1_048_576), Described("eight times `store-mib`, at least 512");
            "The size of the broker log, which is fixed when the log is created. Choose at least \
             eight times `store-mib`, since a full snapshot of the store is added to the log before \
             new writes fill more than a quarter of it. On Spin, 0 counts as unset";
        DATA: "data", "DIRECTORY|URL" [up node doctor lambda embedded]
            Path, Described("none with a broker or --ephemeral, otherwise ./dayfly-data");
            on LAMBDA: Path, Described("none");
            on EMBEDDED: Path, Described("required without a broker");
            "The directory or bucket where state is saved, and loaded from at startup, or \
             `:memory:` for none. A directory belongs to one process. A bucket is shared by all \
             replicas: s3://BUCKET/PREFIX, gs://BUCKET/PREFIX or az://CONTAINER/PREFIX. Lambda and \
             an embedded replica support only S3";
        SAVE_SECONDS: "save-seconds", "SECONDS" [up node lambda embedded]
            Seconds(0.0, 86_400.0), Is("10");
            "How often an awake replica saves the writes that `confirm` has not saved to `data` \
             already. With 0 it saves them only before a freeze or shutdown";
        KEEP: "freeze-on-exit" alias "keep", "true|false" [node embedded]
            Switch, Is("false");
            "Remain a cluster member after shutdown. Within the `retention` period, the replica \
             can restart under the same `name` and read the messages queued for it. If `data` is \
             not set, the restarted replica copies the database from its peers";
    }

    "Object store" {
        BUCKET_REGION: "bucket-region", "NAME" [up node doctor lambda spin embedded]
            Text(64), Described("AWS_REGION, AWS_DEFAULT_REGION or us-east-1");
            on SPIN: Text(64), Is("us-east-1");
            "The region of an S3 bucket in `broker` or `data`";
        BUCKET_ENDPOINT: "bucket-endpoint", "URL" [up node doctor lambda spin embedded]
            Text(usize::MAX), Described("AWS_ENDPOINT_URL_S3, AWS_ENDPOINT_URL or Amazon S3");
            on SPIN: Text(usize::MAX), Is("https://nowhere.invalid");
            "The endpoint of an S3-compatible store, such as https://s3.eu-west-1.amazonaws.com. Spin \
             requires it if `broker` is a bucket";
        BUCKET_ADDRESSING: "bucket-addressing", "STYLE" [up node doctor lambda spin embedded]
            Choice(&["path", "virtual"]), Described("path with an endpoint or a dot in the bucket's name, otherwise virtual");
            "Where a request names the bucket: in the `path`, or as the first label of a `virtual` \
             host. That label is added unless the endpoint has it, which it must on Spin";
        BUCKET_ACCESS_KEY_ID: "bucket-access-key-id", "ID" [up node doctor lambda spin embedded]
            Text(usize::MAX), Described("the AWS credentials");
            "The access key ID for an S3 bucket in `broker` or `data`";
        BUCKET_SECRET_ACCESS_KEY: "bucket-secret-access-key", "KEY" [up node doctor lambda spin embedded]
            Secret, Described("none");
            "The secret access key for `bucket-access-key-id`. Prefer the environment variable or the \
             settings file, since flags are visible in the process list";
        BUCKET_SESSION_TOKEN: "bucket-session-token", "TOKEN" [up node doctor lambda spin embedded]
            Secret, Described("none");
            "The session token, if `bucket-access-key-id` is temporary";
    }

    "Logging" {
        LOG_LEVEL: "log-level", "LEVEL" [up node lambda embedded]
            Choice(&["off", "error", "warn", "info", "debug", "trace"]), Described("info; warn for `up` and embedded");
            "How much is logged: off, error, warn, info (lifecycle and failed requests), debug \
             (every request) or trace";
        LOG_FORMAT: "log-format", "FORMAT" [up node lambda embedded]
            Choice(&["text", "json"]), Is("text");
            on LAMBDA: Choice(&["text", "json"]), Described("as AWS_LAMBDA_LOG_FORMAT");
            "The logging format: text, or json for one object per line";
    }

    "Ephemeral replicas" {
        EPHEMERAL: "ephemeral", "true|false" [up]
            Switch, Is("false");
            "Emulate a serverless platform. Replicas are frozen between requests, reclaimed when \
             idle and killed at random. A scheduler (the keeper) starts and wakes replicas to \
             maintain the replica count of each region";
        IDLE needs EPHEMERAL: "idle", "SECONDS" [up]
            Seconds(0.1, 86_400.0), Is("8");
            "How long a replica may stay frozen before it is reclaimed";
        MEAN_LIFE needs EPHEMERAL: "mean-life", "SECONDS" [up]
            Seconds(0.0, 86_400.0), Is("20");
            "The mean age at which a replica is killed, or 0 for never. The maximum age is three \
             times the mean, but the last replica that holds the whole database is not killed \
             until another replica holds it too";
        RENEW needs EPHEMERAL: "renew", "SECONDS" [up]
            Seconds(1.0, 86_400.0), Is("15");
            "The age at which a replica is no longer woken by the keeper";
        WAKE_WITHIN needs EPHEMERAL: "wake-within", "SECONDS" [up]
            Seconds(0.1, 86_400.0), Described("half of --idle");
            "The approximate interval at which each frozen replica is woken by the keeper";
        MAX_REPLICAS needs EPHEMERAL: "max-replicas", "N" [up]
            Number(1, 20_000), Described("twice --replicas");
            "The maximum number of replicas to scale up to when all are busy";
        SEED needs EPHEMERAL: "seed", "NUMBER" [up]
            Number(0, u64::MAX), Described("a random one, which is printed");
            "The seed of the random number generator that decides when replicas are killed";
    }

    "Lambda and Spin" {
        LINGER: "linger", "TIME" [lambda embedded]
            Text(64), Described("`confirmed`; `quiet` for a function without a broker log or a bucket");
            on EMBEDDED: Choice(&["confirmed"]), Is("confirmed");
            "How long the replica stays awake after a response, which is billed. With `confirmed`, \
             it suspends as soon as the invocation's writes are confirmed, which needs a bucket, a \
             broker log or an awake replica. With `quiet:SECONDS` (0.05 to 60), it stays awake \
             until it has been idle for SECONDS, or a second longer in a busy cluster. `quiet` \
             means `quiet:0.25`. Otherwise it is a number of seconds, from 0 to 900";
        METRICS_NAMESPACE: "metrics-namespace", "NAME" [lambda]
            Text(255), Described("none: no metrics are written");
            "The CloudWatch namespace of the metrics, which are written to the log in the embedded \
             metric format";
        COMPONENT_DIR: "component-dir", "DIRECTORY" [lambda]
            Path, Described("the directory of `bootstrap`");
            "The directory that contains replica.cwasm and replica.sha256";
        IDLE_MS: "idle-ms", "MS" [spin]
            Number(50, 3_600_000), Is("800");
            "How long the replica waits without a request before it shuts down. Keep it below \
             Spin's idle timeout, which is 1 s by default";
        MAX_WAIT_SECONDS: "max-wait-seconds", "SECONDS" [spin]
            Number(1, 600), Is("30");
            "The longest wait of a long poll. Spin does not report that a client has disconnected, \
             so an abandoned poll keeps its instance running for this long";
        BROKER_ADDRESS: "broker-address", "ADDRESS" [spin]
            Text(usize::MAX), Is("127.0.0.1/32:5672");
            "The broker address that Spin allows the component to connect to: IP:PORT, \
             NETWORK:PORT (10.0.0.0/8:5672) or `*:PORT`. If `broker` has a host name, the replica \
             connects to this IP:PORT, or else resolves the name through `dns-address`";
        DNS_ADDRESS: "dns-address", "IP:PORT" [spin]
            Text(usize::MAX), Is("nowhere.invalid:53");
            "The DNS server that resolves the host name in `broker`, over TCP, for each new \
             connection. The name must be fully qualified";
        TRIGGER_ADDRESS: "trigger-address", "ADDRESS" [spin]
            Text(usize::MAX), Is("nowhere.invalid");
            "The host to which Spin allows triggers to send HTTP requests: HOST, HOST:PORT, \
             `*.example.com` or `*:*`. The host must also be allowed by `trigger-hosts`. For \
             several hosts, extend allowed_outbound_hosts in spin.toml";
        AWS_ACCESS_KEY_ID: "aws-access-key-id", "ID" [spin]
            Text(usize::MAX), Described("none");
            "The AWS access key ID for triggers that invoke Lambda functions, and for a bucket without \
             `bucket-access-key-id`";
        AWS_SECRET_ACCESS_KEY: "aws-secret-access-key", "KEY" [spin]
            Secret, Described("none");
            "The secret access key for `aws-access-key-id`";
        AWS_SESSION_TOKEN: "aws-session-token", "TOKEN" [spin]
            Secret, Described("none");
            "The AWS session token, for temporary credentials";
    }
}
