//! Writes metrics to the log in CloudWatch's embedded metric format.

use std::sync::atomic::{AtomicU64, Ordering};

use serde_json::{Value, json};

use crate::environment::LambdaSettings;
use crate::lifecycle::{RunningReplica, now_ms};

/// CloudWatch stores one value a minute, and bills every line of the log.
const STATE_INTERVAL_MS: u64 = 60_000;

struct Metric {
    name: &'static str,
    unit: &'static str,
    value: f64,
}

pub struct MetricsLog {
    namespace: String,
    cluster: String,
    next_state_ms: AtomicU64,
}

impl MetricsLog {
    /// Returns `None` unless the settings ask for metrics.
    pub fn new(settings: &LambdaSettings) -> Option<Self> {
        let namespace = settings.metrics_namespace.clone()?;
        Some(Self { namespace, cluster: settings.config.cluster.clone(), next_state_ms: AtomicU64::new(0) })
    }

    /// Counts a response with a status of 500 or above, which Lambda takes for a success.
    pub fn report_server_error(&self) {
        self.write(&[Metric { name: "ServerErrors", unit: "Count", value: 1.0 }]);
    }

    /// Reports the state of a replica that is awake and has the database, at most once a minute.
    pub async fn report_state(&self, running: &RunningReplica) {
        if now_ms() < self.next_state_ms.load(Ordering::Relaxed) {
            return;
        }
        let status = running.status().await;
        if status["complete"] != true {
            return;
        }
        self.next_state_ms.store(now_ms() + STATE_INTERVAL_MS, Ordering::Relaxed);
        let number = |at: &str| status.pointer(at).and_then(Value::as_f64).unwrap_or_default();
        self.write(&[
            Metric { name: "StoreBytes", unit: "Bytes", value: number("/store_bytes") },
            Metric {
                name: "StoreUsage",
                unit: "Percent",
                value: 100.0 * number("/store_bytes") / number("/usage/limit"),
            },
            Metric { name: "Keys", unit: "Count", value: number("/keys") },
            Metric { name: "Members", unit: "Count", value: number("/members") },
            Metric { name: "UnconfirmedFrames", unit: "Count", value: number("/unsettled") },
        ]);
    }

    fn write(&self, metrics: &[Metric]) {
        println!("{}", self.document(metrics, now_ms()));
    }

    fn document(&self, metrics: &[Metric], at_ms: u64) -> Value {
        let declared = Value::from_iter(metrics.iter().map(|it| json!({"Name": it.name, "Unit": it.unit})));
        let directive = json!({"Namespace": self.namespace, "Dimensions": [["Cluster"]], "Metrics": declared});
        let mut document =
            json!({"_aws": {"Timestamp": at_ms, "CloudWatchMetrics": [directive]}, "Cluster": self.cluster});
        for metric in metrics {
            document[metric.name] = metric.value.into();
        }
        document
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn document_has_a_value_for_each_declared_metric_and_dimension() {
        let log = MetricsLog { namespace: "Shop".into(), cluster: "main".into(), next_state_ms: 0.into() };
        let metrics = [json!({"Name": "Keys", "Unit": "Count"})];
        let directives = [json!({"Namespace": "Shop", "Dimensions": [["Cluster"]], "Metrics": metrics})];
        assert_eq!(
            log.document(&[Metric { name: "Keys", unit: "Count", value: 3.0 }], 7),
            json!({"_aws": {"Timestamp": 7, "CloudWatchMetrics": directives}, "Cluster": "main", "Keys": 3.0})
        );
    }
}
