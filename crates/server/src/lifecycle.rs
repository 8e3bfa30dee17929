//! Derives readiness from the reports of replicas.

use dayfly_engine::{Phase, Report};

use crate::Readiness;

/// Returns a not-ready status if the last save failed on every awake replica that has tried one.
pub fn unstored(reports: &[Report]) -> Option<Readiness> {
    let mut outcomes = reports.iter().filter(|report| is_awake(report)).filter_map(|report| report.stored.as_ref());
    let reason = outcomes.next()?.as_ref().err()?;
    // Report a failure only if every save failed. Each replica holds the whole database, so one
    // successful save is enough.
    let code = outcomes.all(Result::is_err).then_some("not_stored")?;
    Some(Readiness::NotReady { code, message: format!("writes cannot be saved: {}", reason.0) })
}

/// Returns a not-ready status if the broker blocks publishing for every connected replica.
pub fn blocked(reports: &[Report]) -> Option<Readiness> {
    let mut connected = reports.iter().filter(|report| report.connected);
    let reason = connected.next()?.blocked.as_ref()?;
    let code = connected.all(|report| report.blocked.is_some()).then_some("blocked")?;
    Some(Readiness::NotReady { code, message: format!("the broker is not accepting messages: {reason}") })
}

/// Formats the reason for a missing broker connection as a `: reason` suffix, or returns an empty
/// string.
pub fn reason(report: &Report) -> String {
    report.unlinked.as_ref().map(|reason| format!(": {reason}")).unwrap_or_default()
}

fn is_awake(report: &Report) -> bool {
    matches!(report.phase, Phase::Awake { .. })
}
