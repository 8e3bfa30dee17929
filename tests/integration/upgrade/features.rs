//! Tests TTLs, idempotency keys, deletions, views and triggers across a rolling upgrade.
//!
//! One version writes the data, and the other extends, retries or deletes it. This covers changes
//! of representation that take effect when the last old member leaves.

use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use dayfly_engine::Replica;
use dayfly_engine::contract::{Config, Request, Response};
use dayfly_engine::world::system_now_ms;
use dayfly_test_support::poll::TIMEOUT;
use serde_json::{Value, json};

use crate::cluster::{Contents, MixedCluster, Side, config, get, header, post};
use crate::earlier::EarlierComponent;
use crate::scenarios::block_on;

/// The TTLs to try, in order. If a busy machine is too slow to finish its steps before the keys
/// expire, the test restarts with the next TTL.
const TTLS_MS: [u64; 4] = [8_000, 20_000, 60_000, 180_000];
/// How long to wait after a deadline before checking that keys have expired. Earlier releases keep
/// an expired counter for one more second.
const GRACE_MS: u64 = 2_000;
const EXTENSION_MS: u64 = 3_600_000;
const POLL: Duration = Duration::from_millis(50);

/// The order of upgrade steps relative to the TTL deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UpgradeOrder {
    /// The old replicas leave, then TTLs are extended, then the original deadline passes.
    UpgradeBeforeDeadline,
    /// The deadline passes while both versions run, then the old replicas leave.
    UpgradeAfterDeadline,
}

/// Checks that extended TTLs hold, other TTLs expire, and retries have no effect, whichever version
/// made the original write.
pub fn ttls_and_retries(earlier: &EarlierComponent, plan: UpgradeOrder) -> Result<()> {
    block_on(async {
        for ttl_ms in TTLS_MS {
            let mut cluster = MixedCluster::new(earlier, config());
            let old = [cluster.start(Side::Earlier).await?, cluster.start(Side::Earlier).await?];
            let deadline = system_now_ms() + ttl_ms;
            let tenants = before_deadline(&mut cluster, &old, plan, deadline).await;
            if system_now_ms() < deadline {
                return after_deadline(&mut cluster, &old, plan, &tenants?, deadline).await;
            }
            cluster.awake().iter().for_each(Replica::kill);
        }
        bail!("the steps before the deadline took longer than every TTL in {TTLS_MS:?} ms")
    })
}

async fn before_deadline(
    cluster: &mut MixedCluster<'_>,
    old: &[Replica; 2],
    plan: UpgradeOrder,
    deadline: u64,
) -> Result<Vec<Tenant>> {
    // A tenant is a group of test keys. Its name has two parts: the cluster's stage when the keys
    // are created, and when they are updated. The stages are `old` (before the upgrade), `mixed`
    // (during it) and `final` (after it).
    let [old_mixed, old_final, mixed_mixed, mixed_final, final_final] =
        ["old-mixed", "old-final", "mixed-mixed", "mixed-final", "final-final"].map(|name| Tenant { name, deadline });
    old_mixed.create(&old[0]).await?;
    old_final.create(&old[1]).await?;

    let new = [cluster.start(Side::Current).await?, cluster.start(Side::Current).await?];
    cluster.check_members().await?;
    mixed_mixed.create(&new[0]).await?;
    mixed_final.create(&new[1]).await?;
    retry_everywhere(cluster, &[old_mixed, old_final, mixed_mixed, mixed_final]).await?;
    old_mixed.update(&new[0]).await?;
    mixed_mixed.update(&old[0]).await?;
    cluster.settle().await?;

    let (leaving, remaining): (&[Replica], [&Replica; 2]) = match plan {
        UpgradeOrder::UpgradeBeforeDeadline => (old, [&new[0], &new[1]]),
        UpgradeOrder::UpgradeAfterDeadline => (&[], [&new[0], &old[1]]),
    };
    remove(cluster, leaving).await?;
    final_final.create(remaining[1]).await?;
    cluster.settle().await?;
    old_final.update(remaining[0]).await?;
    mixed_final.update(remaining[1]).await?;
    final_final.update(remaining[0]).await?;
    let tenants = vec![old_mixed, old_final, mixed_mixed, mixed_final, final_final];
    retry_everywhere(cluster, &tenants).await?;
    Ok(tenants)
}

async fn after_deadline(
    cluster: &mut MixedCluster<'_>,
    old: &[Replica; 2],
    plan: UpgradeOrder,
    tenants: &[Tenant],
    deadline: u64,
) -> Result<()> {
    tokio::time::sleep(Duration::from_millis((deadline + GRACE_MS).saturating_sub(system_now_ms()))).await;
    let expected: Contents = tenants.iter().flat_map(Tenant::expected).collect();
    compare(&cluster.settle().await?, &expected).context("after the deadline")?;
    if plan == UpgradeOrder::UpgradeAfterDeadline {
        remove(cluster, old).await?;
    }
    cluster.start(Side::Current).await?;
    retry_everywhere(cluster, tenants).await?;
    compare(&cluster.settle().await?, &expected).context("after a replica joined and writes were retried")?;
    let replicas = cluster.awake();
    for (tenant, replica) in tenants.iter().zip(replicas.iter().cycle()) {
        tenant.finish(replica).await.with_context(|| format!("{} at {}", tenant.name, replica.name()))?;
    }
    cluster.settle().await.map(drop)
}

/// Checks that a write sent to both versions during a partition counts once, before and after the
/// upgrade.
pub fn concurrent_retries(earlier: &EarlierComponent) -> Result<()> {
    block_on(async {
        let mut cluster = MixedCluster::new(earlier, config());
        let (old, new) = (cluster.start(Side::Earlier).await?, cluster.start(Side::Current).await?);
        cluster.check_members().await?;
        let operations = json!([
            { "type": "gcounter", "key": "orders", "increment": 10 },
            { "type": "orset", "key": "admins", "add": ["mallory"] },
            { "type": "mvregister", "key": "title", "set": "draft" },
        ]);
        let write = keyed("order-17", &operations);
        cluster.partition(&[&old, &new]);
        send(&old, &write).await?;
        send(&new, &write).await?;
        cluster.heal();
        cluster.settle().await?;
        for replica in [&old, &new] {
            await_field(replica, "/v1/data/gcounter/orders", "value", &json!(10)).await?;
        }
        cluster.settle().await?;

        let newer = cluster.start(Side::Current).await?;
        remove(&mut cluster, &[old]).await?;
        let changes = json!([
            { "type": "gcounter", "key": "orders", "increment": 1 },
            { "type": "orset", "key": "admins", "remove": ["mallory"] },
            { "type": "mvregister", "key": "title", "set": "final" },
        ]);
        send(&newer, &batch(&changes)).await?;
        cluster.settle().await?;
        send(&new, &write).await?;
        send(&newer, &write).await?;
        let expected = [("gcounter", "orders", json!(11)), ("mvregister", "title", json!(["final"]))];
        let expected = expected.map(|(data_type, key, value)| ((data_type.to_owned(), key.to_owned()), value));
        compare(&cluster.settle().await?, &expected.into())
    })
}

/// Checks that a stale replica does not undo a TTL extension. The TTL is set before the upgrade and
/// extended after it, while that replica is partitioned until past the original deadline.
pub fn stale_replica(earlier: &EarlierComponent) -> Result<()> {
    block_on(async {
        for ttl_ms in TTLS_MS {
            let mut cluster = MixedCluster::new(earlier, config());
            let old = cluster.start(Side::Earlier).await?;
            let (new, stale) = (cluster.start(Side::Current).await?, cluster.start(Side::Current).await?);
            cluster.check_members().await?;
            let tenant = Tenant { name: "stale", deadline: system_now_ms() + ttl_ms };
            let extended = async {
                tenant.create(&old).await?;
                cluster.settle().await?;
                remove(&mut cluster, &[old]).await?;
                cluster.settle().await?;
                cluster.partition(&[&new, &stale]);
                tenant.update(&new).await
            }
            .await;
            if system_now_ms() < tenant.deadline {
                extended?;
                let wait_ms = (tenant.deadline + GRACE_MS).saturating_sub(system_now_ms());
                tokio::time::sleep(Duration::from_millis(wait_ms)).await;
                cluster.heal();
                return compare(&cluster.settle().await?, &tenant.expected());
            }
            cluster.awake().iter().for_each(Replica::kill);
        }
        bail!("the steps before the deadline took longer than every TTL in {TTLS_MS:?} ms")
    })
}

/// Checks that folding in a mixed-version cluster loses no increment of a counter whose TTL keeps
/// being extended. Also checks that a retry is not counted again after its original writer was
/// collected.
pub fn folding(earlier: &EarlierComponent) -> Result<()> {
    block_on(async {
        let mut cluster = MixedCluster::new(earlier, Config { retention_ms: 6_000, ..config() });
        let (old, new) = (cluster.start(Side::Earlier).await?, cluster.start(Side::Current).await?);
        cluster.check_members().await?;
        let increment = json!([{ "type": "gcounter", "key": "hits", "increment": 1, "expires_in": 3_600 }]);
        let first = keyed("first", &increment);
        send(&old, &first).await?;
        let (mut total, timeout) = (1_u64, Instant::now() + 3 * TIMEOUT);
        while get(&new, "/v1/status").await?["folding"]["folded"] == 0 {
            ensure!(Instant::now() < timeout, "nothing was folded: {}", get(&new, "/v1/status").await?);
            send(if total % 2 == 0 { &old } else { &new }, &batch(&increment)).await?;
            total += 1;
            tokio::time::sleep(10 * POLL).await;
        }
        cluster.settle().await?;
        remove(&mut cluster, &[old]).await?;
        send(&new, &first).await?;
        send(&new, &batch(&increment)).await?;
        cluster.start(Side::Current).await?;
        compare(&cluster.settle().await?, &[(("gcounter".to_owned(), "hits".to_owned()), json!(total + 1))].into())
    })
}

/// A set of keys, one view and two triggers under a common prefix.
#[derive(Clone, Copy, Debug)]
struct Tenant {
    name: &'static str,
    /// When the TTLs of these keys expire unless extended, in milliseconds since the Unix epoch.
    deadline: u64,
}

impl Tenant {
    fn key(&self, key: &str) -> String {
        format!("{}.{key}", self.name)
    }

    fn path(&self, data_type: &str, key: &str) -> String {
        format!("/v1/data/{data_type}/{}", self.key(key))
    }

    /// Returns the request that writes this group's keys without TTLs. It is also retried after the
    /// other keys' deadline.
    fn permanent_write(&self) -> Request {
        let operations = json!([
            { "type": "gcounter", "key": self.key("orders"), "increment": 1 },
            { "type": "gcounter", "key": self.key("cancelled"), "increment": 7 },
            { "type": "orset", "key": self.key("admins"), "add": ["anna", "mallory"] },
            { "type": "lwwregister", "key": self.key("login"), "set": "anna" },
            { "type": "orset", "key": self.key("online"), "add": ["permanent"] },
        ]);
        keyed(&self.key("permanent"), &operations)
    }

    fn expiring_write(&self) -> Request {
        let at = self.deadline;
        let counter = json!({ "type": "gcounter", "increment": 10, "expires_at": at });
        let operations = json!([
            { "type": "gcounter", "key": self.key("quota"), "increment": 100, "expires_at": at },
            { "type": "gcounter", "key": self.key("window"), "increment": 5, "expires_at": at },
            { "type": "bcounter", "key": self.key("seats"), "increment": 11, "expires_at": at },
            { "type": "lwwregister", "key": self.key("session"), "set": 1, "expires_at": at },
            { "type": "lwwregister", "key": self.key("persisted"), "set": 1, "expires_at": at },
            { "type": "lwwregister", "key": self.key("expired"), "set": 1, "expires_at": at },
            { "type": "orset", "key": self.key("online"), "add": ["extended", "expired"], "expires_at": at },
            { "type": "map", "key": self.key("limits"), "update": { "extended": counter, "expired": counter } },
        ]);
        keyed(&self.key("expiring"), &operations)
    }

    async fn create(&self, replica: &Replica) -> Result<()> {
        send(replica, &self.permanent_write()).await?;
        send(replica, &self.expiring_write()).await?;
        let put = |path: String, body: Value| Request { method: "PUT".into(), ..post(&path, &body.to_string()) };
        let view = json!({ "from": { "prefix": self.name, "type": "gcounter" }, "steps": [{ "sum": "/value" }] });
        send(replica, &put(format!("/v1/views/{}", self.name), view)).await?;
        for (name, until, increment) in [("early", 1, 1), ("late", 1_000, 10)] {
            let trigger = json!({
                "when": { "type": "gcounter", "key": self.key("orders"), "until": until },
                "write": [{ "type": "gcounter", "key": self.key("fired"), "increment": increment }],
            });
            send(replica, &put(format!("/v1/triggers/{}", self.key(name)), trigger)).await?;
        }
        await_field(replica, &format!("/v1/triggers/{}", self.key("early")), "state", &json!("done")).await
    }

    /// Extends some TTLs, and deletes some of the data from the idempotent writes.
    async fn update(&self, replica: &Replica) -> Result<()> {
        let at = self.deadline + EXTENSION_MS;
        let counter = json!({ "type": "gcounter", "increment": 1, "expires_at": at });
        let operations = json!([
            { "type": "gcounter", "key": self.key("quota"), "increment": 1, "expires_at": at },
            { "type": "bcounter", "key": self.key("seats"), "increment": 1, "expires_at": at },
            { "type": "lwwregister", "key": self.key("session"), "set": 2, "expires_at": at },
            { "type": "lwwregister", "key": self.key("persisted"), "set": 2, "expires_in": null },
            { "type": "orset", "key": self.key("online"), "add": ["extended"], "expires_at": at },
            { "type": "map", "key": self.key("limits"), "update": { "extended": counter } },
            { "type": "orset", "key": self.key("admins"), "remove": ["mallory"] },
            { "type": "lwwregister", "key": self.key("login"), "delete": true },
        ]);
        send(replica, &batch(&operations)).await?;
        send(replica, &post(&self.path("bcounter", "seats"), r#"{"decrement":2}"#)).await?;

        // A deletion with `dayfly-observed` removes only the amount that was read (7), and keeps
        // the increment made after the read.
        let cancelled = self.path("gcounter", "cancelled");
        let read = send(replica, &Request { method: "GET".into(), ..post(&cancelled, "") }).await?;
        let observed = header(&read, "dayfly-context").context("the read has no dayfly-context")?;
        send(replica, &post(&cancelled, r#"{"increment":2}"#)).await?;
        let headers = vec![("dayfly-observed".to_owned(), observed.to_owned())];
        send(replica, &Request { method: "DELETE".into(), headers, ..post(&cancelled, "") }).await.map(drop)
    }

    /// Returns the keys and values expected in this group after `update` has run and the original
    /// TTLs have expired.
    fn expected(&self) -> Contents {
        let keys = [
            ("gcounter", "orders", json!(1)),
            ("gcounter", "cancelled", json!(2)),
            ("gcounter", "fired", json!(1)),
            ("gcounter", "quota", json!(101)),
            ("bcounter", "seats", json!(10)),
            ("orset", "admins", json!(["anna"])),
            ("orset", "online", json!(["extended", "permanent"])),
            ("lwwregister", "session", json!(2)),
            ("lwwregister", "persisted", json!(2)),
            ("map", "limits", json!({ "extended": { "gcounter": 11 } })),
        ];
        keys.into_iter().map(|(data_type, key, value)| ((data_type.to_owned(), self.key(key)), value)).collect()
    }

    /// Checks this group's deadlines, expired counter, bounded counter, pending trigger and view.
    async fn finish(&self, replica: &Replica) -> Result<()> {
        let extended = json!(self.deadline + EXTENSION_MS);
        for (path, deadline) in [
            (self.path("gcounter", "quota"), &extended),
            (self.path("lwwregister", "session"), &extended),
            (self.path("lwwregister", "persisted"), &Value::Null),
        ] {
            let read = get(replica, &path).await?;
            ensure!(read["expires_at"] == *deadline, "expected the deadline {deadline}: {read}");
        }
        for (path, body, value) in [
            (self.path("gcounter", "window"), r#"{"increment":1}"#, 1),
            (self.path("bcounter", "seats"), r#"{"decrement":10}"#, 0),
            (self.path("gcounter", "orders"), r#"{"increment":999}"#, 1_000),
        ] {
            let response: Value = serde_json::from_slice(&send(replica, &post(&path, body)).await?.body)?;
            ensure!(response["value"] == value, "expected {value}: {response}");
        }
        await_field(replica, &self.path("gcounter", "fired"), "value", &json!(11)).await?;
        let sum = json!(1_000 + 2 + 11 + 101 + 1);
        await_field(replica, &format!("/v1/views/{}", self.name), "value", &sum).await
    }
}

/// Waits until all replicas have converged, then retries the idempotent writes of each key group
/// (`tenants`) at every replica.
async fn retry_everywhere(cluster: &MixedCluster<'_>, tenants: &[Tenant]) -> Result<()> {
    let before = cluster.settle().await?;
    for replica in cluster.awake() {
        for tenant in tenants {
            send(&replica, &tenant.permanent_write()).await?;
            send(&replica, &tenant.expiring_write()).await?;
        }
    }
    compare(&cluster.settle().await?, &before).context("a retry took effect")
}

/// Shuts replicas down gracefully, and waits until the others have noticed.
async fn remove(cluster: &mut MixedCluster<'_>, replicas: &[Replica]) -> Result<()> {
    for replica in replicas {
        cluster.leave(replica).await?;
    }
    cluster.check_members().await
}

fn compare(found: &Contents, expected: &Contents) -> Result<()> {
    let differs = expected.keys().chain(found.keys()).find(|key| found.get(*key) != expected.get(*key));
    differs.map_or(Ok(()), |key| bail!("{key:?} is {:?}, expected {:?}", found.get(key), expected.get(key)))
}

fn batch(operations: &Value) -> Request {
    post("/v1/batch", &operations.to_string())
}

fn keyed(key: &str, operations: &Value) -> Request {
    Request { headers: vec![("idempotency-key".to_owned(), key.to_owned())], ..batch(operations) }
}

/// Sends a request, repeats it while the replica is not ready for it, and requires success.
async fn send(replica: &Replica, request: &Request) -> Result<Response> {
    let timeout = Instant::now() + TIMEOUT;
    loop {
        let response = replica.invoke(request.clone()).await?;
        if response.status < 300 {
            return Ok(response);
        }
        let text = String::from_utf8_lossy(&response.body);
        let may_repeat = ["\"not_yet\"", "\"no_rights\""].iter().any(|code| text.contains(code));
        ensure!(may_repeat && Instant::now() < timeout, "{} at {}: {text}", request.path, replica.name());
        tokio::time::sleep(POLL).await;
    }
}

/// Polls `path` until the JSON field `member` of the response equals `expected`.
async fn await_field(replica: &Replica, path: &str, member: &str, expected: &Value) -> Result<()> {
    let timeout = Instant::now() + TIMEOUT;
    loop {
        let body = get(replica, path).await?;
        if body[member] == *expected {
            return Ok(());
        }
        ensure!(Instant::now() < timeout, "{} returns {body}, expected {expected}", replica.name());
        tokio::time::sleep(POLL).await;
    }
}
