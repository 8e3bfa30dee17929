//! Replicas that are kept awake while scenarios are played, as `dayfly keep` does it, but without its plan: one replica a
//! target, woken again before its time is over.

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

/// Wakes a replica of each target and keeps it awake until the program ends. Returns when all have answered.
pub fn keep_awake(targets: &[Target], access: Access) -> Result<(), Failure> {
    let caller = Caller::new(SECONDS, None, access);
    let (tell, told) = mpsc::channel();
    for target in targets {
        let (caller, target, tell) = (caller.clone(), target.clone(), tell.clone());
        thread::spawn(move || wake_on_and_on(&caller, &target, &tell));
    }
    drop(tell);
    for _ in targets {
        // Each thread tells of its first wake, and lives as long as the program.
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
            // After the first nobody listens any more, and a replica that is asleep is found out by the scenarios.
            tell.send(first).unwrap_or_default();
        });
        let until = if failed { PAUSE } else { Duration::from_secs(SECONDS) - OVERLAP };
        thread::sleep(until.saturating_sub(begun.elapsed()));
    }
}
