//! Keeps replicas awake during a conformance run. This is a simplified `dayfly keep`: it wakes one
//! replica per target, and repeats the request shortly before the awake period ends.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::mpsc::{self, Sender};
use std::thread;
use std::time::{Duration, Instant};

use crate::client::Failure;
use crate::client::access::Access;
use crate::keep::answer::Outcome;
use crate::keep::call::Caller;
use crate::keep::target::Target;

const SECONDS: u64 = 30;
const OVERLAP: Duration = Duration::from_secs(5);
const PAUSE: Duration = Duration::from_secs(1);

/// Wakes one replica on each target and keeps it awake until the process exits. Returns once the
/// first wake requests have succeeded.
pub fn keep_awake(targets: &[Target], access: Access) -> Result<(), Failure> {
    let caller = Caller::new(SECONDS, None, access);
    let (tell, told) = mpsc::channel();
    for target in targets {
        let (caller, target, tell) = (caller.clone(), target.clone(), tell.clone());
        thread::spawn(move || wake_on_and_on(&caller, &target, &tell));
    }
    drop(tell);
    for _ in targets {
        // Wait for the result of each thread's first wake request. The threads keep running.
        let first = told.recv().unwrap_or_else(|_| Err(Failure::Foreign("no replica was woken".to_owned())));
        first?;
    }
    Ok(())
}

fn wake_on_and_on(caller: &Caller, target: &Target, tell: &Sender<Result<(), Failure>>) {
    let lingers = Arc::new(AtomicBool::new(false));
    loop {
        let begun = Instant::now();
        let mut failed = false;
        caller.wake(target, &lingers, |outcome| {
            let first = match outcome {
                Outcome::Answered(_) => Ok(()),
                Outcome::Failed(trouble) => {
                    failed = true;
                    Err(Failure::NoAnswer { url: target.to_string(), reason: trouble.message })
                }
                Outcome::Ended => return,
            };
            // The receiver is dropped after the first results. Later wake failures show up as
            // failed scenarios.
            tell.send(first).unwrap_or_default();
        });
        let until = if failed { PAUSE } else { Duration::from_secs(SECONDS) - OVERLAP };
        thread::sleep(until.saturating_sub(begun.elapsed()));
    }
}
