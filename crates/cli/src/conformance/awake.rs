//! Keeps replicas awake during a conformance run. This is a simplified `dayfly keep`: it wakes one
//! replica per target, and repeats the request shortly before that replica would freeze.

use std::sync::mpsc::{self, Sender};
use std::thread;
use std::time::{Duration, Instant};

use crate::client::Failure;
use crate::client::access::Access;
use crate::keep::call::WakeClient;
use crate::keep::response::WakeEvent;
use crate::keep::target::WakeTarget;

const SECONDS: u64 = 30;
const OVERLAP: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_secs(1);

/// Wakes one replica on each target and keeps it awake until the process exits. Returns once the
/// first wake requests have succeeded.
pub fn keep_awake(targets: &[WakeTarget], access: Access) -> Result<(), Failure> {
    let caller = WakeClient::new(SECONDS, None, access);
    let (results, receiver) = mpsc::channel();
    for target in targets {
        let (caller, target, results) = (caller.clone(), target.clone(), results.clone());
        thread::spawn(move || wake_repeatedly(&caller, &target, &results));
    }
    drop(results);
    for _ in targets {
        // Wait for the result of each thread's first wake request. The threads keep running.
        let first =
            receiver.recv().unwrap_or_else(|_| Err(Failure::InvalidResponse("no replica was woken".to_owned())));
        first?;
    }
    Ok(())
}

fn wake_repeatedly(caller: &WakeClient, target: &WakeTarget, results: &Sender<Result<(), Failure>>) {
    loop {
        let begun = Instant::now();
        let mut failed = false;
        caller.wake(target, |outcome| {
            let first = match outcome {
                WakeEvent::Responded(_) => Ok(()),
                WakeEvent::Failed(error) => {
                    failed = true;
                    Err(Failure::NoResponse { url: target.to_string(), reason: error.message })
                }
                WakeEvent::Ended => return,
            };
            // `keep_awake` drops the receiver once it has one result per target, so a send error is
            // expected. Later wake failures show up as failed scenarios.
            results.send(first).unwrap_or_default();
        });
        let until = if failed { PAUSE } else { Duration::from_secs(SECONDS) - OVERLAP };
        thread::sleep(until.saturating_sub(begun.elapsed()));
    }
}
