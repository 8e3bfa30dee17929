//! Publishes a replica's status to its handles.

use tokio::sync::watch;

use crate::report::{Ended, Phase, Report};

/// Publishes status reports. On drop it reports why the replica stopped, which also covers a
/// cancelled task.
pub(super) struct Reporter {
    pub(super) report: watch::Sender<Report>,
    /// Carries the same reports as `report`, but does not wake subscribers for the progress of each
    /// write.
    pub(super) news: watch::Sender<Report>,
    pub(super) ended: Ended,
}

impl Reporter {
    pub(super) fn new() -> Self {
        Self { report: watch::Sender::default(), news: watch::Sender::default(), ended: Ended::Killed }
    }

    pub(super) fn publish(&self, report: Report) {
        let is_modified = *self.report.borrow() != report;
        if is_modified {
            self.news.send_if_modified(|told| {
                // These fields change twice per write, so exclude them from the comparison.
                (told.quiet, told.unsettled, told.invocations) = (report.quiet, report.unsettled, report.invocations);
                let is_news = *told != report;
                if is_news {
                    told.clone_from(&report);
                }
                is_news
            });
            self.report.send_replace(report);
        }
    }
}

impl Drop for Reporter {
    fn drop(&mut self) {
        for sender in [&self.report, &self.news] {
            sender.send_modify(|report| report.phase = Phase::Ended(self.ended.clone()));
        }
    }
}
