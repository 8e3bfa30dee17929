//! Graceful shutdown of `dayfly node`, which publishes all accepted writes to the broker before
//! exiting.

use std::time::Duration;

use anyhow::{Result, bail};
use dayfly_cli::text::counted;
use dayfly_engine::{LEAVE_TIMEOUT, Replica, Report};
use dayfly_server::metrics;
use tokio::time::timeout;
use tracing::{info, warn};

use super::end_failure;

/// Delay before the first progress message during shutdown. Later ones follow at `LOG_EVERY`.
const LOG_AFTER: Duration = Duration::from_secs(1);
const LOG_EVERY: Duration = Duration::from_secs(5);
const STATUS_MAX: Duration = Duration::from_millis(500);

pub struct NodeShutdown<'a> {
    pub replica: &'a Replica,
    /// Whether to freeze instead of leaving the cluster, so that the replica can resume under the
    /// same name (`--freeze-on-exit`).
    pub keep: bool,
    /// The checkpoint location for use in messages, such as "the directory state". `None` without
    /// `--data`.
    pub data: Option<&'a str>,
}

impl NodeShutdown<'_> {
    /// Shuts the replica down, logging progress while it waits. Fails if accepted writes were
    /// neither published nor saved, if a peer was left without the data, if the final save failed,
    /// or if the replica stopped abnormally.
    pub async fn run(&self) -> Result<()> {
        let name = self.replica.name();
        info!(replica = name, "shutting down: {}", if self.keep { "freezing" } else { "leaving the cluster" });
        let mut shutdown = std::pin::pin!(async {
            if self.keep { self.replica.suspend_within(LEAVE_TIMEOUT).await } else { self.replica.leave().await }
        });
        let mut pause = LOG_AFTER;
        let is_done = loop {
            if let Ok(is_done) = timeout(pause, shutdown.as_mut()).await {
                break is_done;
            }
            pause = LOG_EVERY;
            let report = self.replica.report();
            if report.unsent_writes > 0 {
                warn!(
                    replica = name,
                    "{} still to be sent: {}",
                    counted(report.unsent_writes as u64, "write"),
                    unsent_reason(&report)
                );
            } else if let Some(data) = self.data {
                info!(replica = name, "still saving the state to {data}");
            }
        };
        if !is_done {
            return Err(end_failure(name, self.replica.ended().await));
        }
        let report = self.replica.report();
        match report.unsent_writes {
            0 => {
                // All writes reached the broker, but a failed final checkpoint is still an error.
                if let (Some(_), Some(Err(reason))) = (self.data, &report.stored) {
                    bail!("{name} has stopped, but its latest writes could not be saved: {}", reason.0);
                }
            }
            _ if self.data.is_some() && report.stored_whole => {
                warn!(replica = name, "stopping with {}", self.describe_unsent(&report));
            }
            _ => bail!("{name} has stopped with {}: {}", self.describe_unsent(&report), unsent_reason(&report)),
        }
        if report.stranded_peers > 0 && !report.stored_whole {
            let peers = counted(report.stranded_peers, "peer");
            bail!("{name} has stopped while {peers} had not copied its data yet; no running replica has all of it");
        }
        info!(replica = name, "{}", if self.keep { "frozen" } else { "left" });
        Ok(())
    }

    /// Returns a message that describes which writes are lost if the process exits immediately.
    pub async fn interrupted_message(&self) -> String {
        let mut report = self.replica.report();
        // `report` counts unsent writes only once shutdown has begun, so query `/v1/status` for the
        // current count. If the query times out because the replica is saving, keep the count from
        // `report`.
        if let Some(status) = metrics::status_within(self.replica, STATUS_MAX).await {
            report.unsent_writes = status.unsettled as usize;
        }
        format!("{} was stopped by a second signal, with {}", self.replica.name(), self.describe_unsent(&report))
    }

    fn describe_unsent(&self, report: &Report) -> String {
        let unsent = format!("{} not sent", counted(report.unsent_writes as u64, "write"));
        match self.data {
            Some(data) if report.stored_whole => format!("{unsent}; {data} has all writes"),
            Some(data) => format!("{unsent}; {data} lacks the writes since the last save"),
            None => unsent,
        }
    }
}

fn unsent_reason(report: &Report) -> String {
    match &report.blocked {
        Some(reason) => format!("the broker is not accepting messages: {reason}"),
        None if report.connected => "the broker has not confirmed the writes".to_owned(),
        None => "the broker cannot be reached".to_owned(),
    }
}
