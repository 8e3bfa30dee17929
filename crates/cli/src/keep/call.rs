//! A wake as it goes out, whatever the target is.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use super::answer::Outcome;
use super::target::Target;
use super::{lambda, url};
use crate::client::access::Access;
use crate::client::server::Agents;

/// Beyond the awake period that a wake asks for, so long is an answer waited for: a cold start, and slow networks.
const ANSWER_MAX: Duration = Duration::from_secs(20);
const CONNECT_MAX: Duration = Duration::from_secs(5);
#[derive(Clone, Debug)]
pub struct Caller {
    agents: Agents,
    /// The emulator that is asked in place of AWS.
    endpoint: Option<String>,
    seconds: u64,
    /// For targets that are URLs.
    access: Access,
}

impl Caller {
    /// A caller that wakes for so many seconds; `endpoint` stands in for AWS, without a slash at its end.
    pub fn new(seconds: u64, endpoint: Option<String>, access: Access) -> Self {
        let agents = Agents::patient(Duration::from_secs(seconds) + ANSWER_MAX, CONNECT_MAX, &access);
        Self { agents, endpoint, seconds, access }
    }

    /// Wakes a replica, and tells what comes of it. Returns when nothing more is to come: with a linger request, when
    /// that has ended. `lingers` is kept with the target.
    pub fn wake(&self, target: &Target, lingers: &Arc<AtomicBool>, mut tell: impl FnMut(Outcome)) {
        match target {
            Target::Lambda { function, region } => {
                let endpoint = self.endpoint.as_deref();
                let agent = self.agents.of(endpoint.unwrap_or("https"));
                tell(match lambda::invoke(agent, endpoint, function, region, self.seconds) {
                    Ok(answer) => Outcome::Answered(answer),
                    Err(trouble) => Outcome::Failed(trouble),
                });
            }
            Target::Url(base) => {
                let agent = self.agents.of(base);
                if let Err(trouble) = url::wake(agent, base, &self.access, self.seconds, lingers, &mut tell) {
                    tell(Outcome::Failed(trouble));
                }
            }
        }
    }
}
