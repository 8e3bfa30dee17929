//! `dayfly watch` with several keys or views, which share long polls of `/v1/watch`.

use std::io::{self, Write};
use std::sync::mpsc::{self, SyncSender};
use std::thread;
use std::time::{Duration, Instant};

use serde::Deserialize;
use serde_json::json;
use serde_json::value::RawValue;

use super::Failure;
use super::error_response::HttpErrorResponse;
use super::http::{ClusterClient, ClusterRequest};
use super::watch::{self, FollowArgs, WatchOutage};

/// The least time from one poll to the next.
const PACE: Duration = Duration::from_millis(25);

/// A read to watch. `label` starts each of its lines, and has no control characters.
#[derive(Clone)]
pub struct WatchTarget {
    pub label: String,
    pub path: String,
}

enum WatchUpdate {
    /// The label and the new response of one watch.
    Changed(String, String),
    /// The watch with this label has ended.
    Failed(String, anyhow::Error),
}

#[derive(Deserialize)]
struct PolledChanges {
    changes: Vec<PolledChange>,
    cursor: Option<String>,
}

#[derive(Deserialize)]
struct PolledChange {
    index: usize,
    status: u16,
    etag: Option<String>,
    body: Box<RawValue>,
}

/// Prints the changes of all targets. If one fails, the others continue, and the command fails when
/// it ends.
pub fn follow(targets: Vec<WatchTarget>, args: &FollowArgs) -> anyhow::Result<()> {
    let (server, timeout) = (ClusterClient::new(&args.cluster)?, args.cluster.timeout);
    let (sender, updates) = mpsc::sync_channel(0);
    let poller = thread::spawn(move || poll(&server, targets, timeout, &sender));
    let (mut left, mut outcome) = (args.count.unwrap_or(u64::MAX), Ok(()));
    for update in updates {
        match update {
            WatchUpdate::Changed(label, body) => {
                if !args.json {
                    write!(io::stdout(), "{label}\t")?;
                }
                watch::print(&body, args.json)?;
                left -= 1;
                if left == 0 {
                    return outcome;
                }
            }
            WatchUpdate::Failed(label, error) => {
                eprintln!("dayfly: note: stopped watching {label}: {error}");
                outcome = Err(error);
            }
        }
    }
    poller.join().expect("polling does not panic")?;
    outcome
}

fn poll(
    server: &ClusterClient,
    targets: Vec<WatchTarget>,
    timeout: Duration,
    updates: &SyncSender<WatchUpdate>,
) -> Result<(), Failure> {
    let mut watches: Vec<(WatchTarget, Option<String>)> = targets.into_iter().map(|it| (it, None)).collect();
    let (mut cursor, mut outage) = (None, WatchOutage::new(timeout));
    while !watches.is_empty() {
        let listed: Vec<_> = watches.iter().map(|(target, etag)| json!({"path": target.path, "etag": etag})).collect();
        let (body, began) = (json!({"watches": listed, "cursor": cursor}).to_string(), Instant::now());
        let request = ClusterRequest {
            method: "POST",
            path: "/v1/watch",
            body: Some(&body),
            wait: Some(timeout / 2),
            ..ClusterRequest::default()
        };
        let response = match server.execute_with_retries(request, false) {
            Ok(response) => response,
            Err(failure) if cursor.is_some() => {
                outage.pause(failure)?;
                continue;
            }
            Err(failure) => return Err(failure),
        };
        outage = WatchOutage::new(timeout);
        // A response that was cut off is requested again.
        let Ok(text) = response.text() else { continue };
        let polled: PolledChanges =
            serde_json::from_str(text).map_err(|error| Failure::InvalidResponse(error.to_string()))?;
        cursor = polled.cursor.or(cursor);
        let mut slots: Vec<_> = watches.into_iter().map(Some).collect();
        for PolledChange { index, status, etag, body } in polled.changes {
            let Some((target, known)) = slots.get_mut(index).and_then(Option::take) else { continue };
            let label = target.label.clone();
            let update = if status == 200 {
                // Move it to the end, so that all get a turn if the changes exceed one response.
                slots.push(Some((target, etag.clone())));
                (etag != known).then(|| WatchUpdate::Changed(label, body.get().to_owned()))
            } else {
                Some(WatchUpdate::Failed(
                    label,
                    Failure::Rejected(HttpErrorResponse::read(status, body.get(), false)).into(),
                ))
            };
            if update.is_some_and(|update| updates.send(update).is_err()) {
                return Ok(());
            }
        }
        watches = slots.into_iter().flatten().collect();
        thread::sleep(PACE.saturating_sub(began.elapsed()));
    }
    Ok(())
}
