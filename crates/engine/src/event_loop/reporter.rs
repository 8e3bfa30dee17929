//! Publishes a replica's status to its handles.

use std::sync::{Arc, Mutex, PoisonError};

use dayfly_common::metrics::Traffic;
use dayfly_runtime::native::Inspection;
use tokio::sync::watch;

use crate::report::{Ended, Phase, Report};

#[derive(Default)]
pub(crate) struct StatusPublisher {
    report: watch::Sender<Report>,
    news: watch::Sender<Report>,
    traffic: Arc<Mutex<Traffic>>,
}

pub(crate) struct StatusReceiver {
    pub(crate) report: watch::Receiver<Report>,
    /// Has the same reports, but does not wake subscribers for the progress of each write.
    pub(crate) news: watch::Receiver<Report>,
    pub(crate) traffic: Arc<Mutex<Traffic>>,
}

impl StatusPublisher {
    pub(crate) fn subscribe(&self) -> StatusReceiver {
        StatusReceiver { report: self.report.subscribe(), news: self.news.subscribe(), traffic: self.traffic.clone() }
    }

    pub(super) fn publish(&self, state: &Inspection<'_>) {
        *self.traffic.lock().unwrap_or_else(PoisonError::into_inner) = state.counters.traffic;
        let report = Report::from(state);
        if *self.report.borrow() == report {
            return;
        }
        self.news.send_if_modified(|published| {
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

    /// Reports why the replica has stopped, unless that is already known.
    pub(super) fn end(&self, ended: Ended) {
        if !matches!(self.report.borrow().phase, Phase::Ended(_)) {
            for sender in [&self.report, &self.news] {
                sender.send_modify(|report| report.phase = Phase::Ended(ended.clone()));
            }
        }
    }
}
