//! Sends a wake request, dispatching to the Lambda Invoke API or to HTTP depending on the target.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use super::answer::Outcome;
use super::target::Target;
use super::{lambda, url};
use crate::client::access::Access;
use crate::client::server::Agents;

/// Extra time to wait for a response beyond the requested awake period, to allow for cold starts
/// and slow networks.
const ANSWER_MAX: Duration = Duration::from_secs(20);
const CONNECT_MAX: Duration = Duration::from_secs(5);
#[derive(Clone, Debug)]
pub struct Caller {
    agents: Agents,
    /// URL of a Lambda emulator to use instead of AWS.
    endpoint: Option<String>,
    seconds: u64,
    /// Authentication options, used only for URL targets.
    access: Access,
}

impl Caller {
    /// Creates a client that requests awake periods of `seconds`. `endpoint` is the URL of a Lambda
    /// emulator, without a trailing slash.
    pub fn new(seconds: u64, endpoint: Option<String>, access: Access) -> Self {
        let agents = Agents::patient(Duration::from_secs(seconds) + ANSWER_MAX, CONNECT_MAX, &access);
        Self { agents, endpoint, seconds, access }
    }

    /// Wakes a replica and passes each resulting event to `on_event`. For a streaming request,
    /// blocks until the stream ends.
    ///
    /// `uses_linger` is per-target state that records whether the target supports only
    /// `/v1/linger`.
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
