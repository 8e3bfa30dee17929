//! Publishes a replica's status to its handles.

use tokio::sync::watch;

use crate::report::{Ended, Phase, Report};

/// Publishes status reports. On drop it reports why the replica stopped, which also covers a
/// cancelled task.
pub(super) struct StatusPublisher {
    pub(super) report: watch::Sender<Report>,
    /// Carries the same reports as `report`, but does not wake subscribers for the progress of each
    /// write.
    pub(super) major_changes: watch::Sender<Report>,
    pub(super) ended: Ended,
}

impl StatusPublisher {
    pub(super) fn new() -> Self {
        Self { report: watch::Sender::default(), major_changes: watch::Sender::default(), ended: Ended::Killed }
    }

    pub(super) fn publish(&self, report: Report) {
        let is_modified = *self.report.borrow() != report;
        if is_modified {
            self.major_changes.send_if_modified(|published| {
                // These fields change twice per write, so exclude them from the comparison.
                (published.quiet, published.unsettled, published.invocations) =
                    (report.quiet, report.unsettled, report.invocations);
                let has_changed = *published != report;
                if has_changed {
                    published.clone_from(&report);
                }
                has_changed
            });
            self.report.send_replace(report);
        }
    }
}

impl Drop for StatusPublisher {
    fn drop(&mut self) {
        for sender in [&self.report, &self.major_changes] {
            sender.send_modify(|report| report.phase = Phase::Ended(self.ended.clone()));
        }
    }
}
