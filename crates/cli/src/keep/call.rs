//! Sends a wake request, dispatching to the Lambda Invoke API or to HTTP depending on the target.

use std::time::Duration;

use super::response::WakeEvent;
use super::target::WakeTarget;
use super::{lambda, url};
use crate::client::access::Access;
use crate::client::http::Agents;

/// A wake request times out after the time for which the replica should stay awake, plus this
/// margin for cold starts and slow networks.
const RESPONSE_MAX: Duration = Duration::from_secs(20);
const CONNECT_MAX: Duration = Duration::from_secs(5);
#[derive(Clone, Debug)]
pub struct WakeClient {
    agents: Agents,
    /// URL of a Lambda emulator to use instead of AWS.
    endpoint: Option<String>,
    seconds: u64,
    /// Authentication options, used only for URL targets.
    access: Access,
}

impl WakeClient {
    /// Creates a client whose requests ask a replica to stay awake for `seconds`. `endpoint` is the
    /// URL of a Lambda emulator, without a trailing slash.
    pub fn new(seconds: u64, endpoint: Option<String>, access: Access) -> Self {
        let agents = Agents::with_timeouts(Duration::from_secs(seconds) + RESPONSE_MAX, CONNECT_MAX, &access);
        Self { agents, endpoint, seconds, access }
    }

    /// Wakes a replica and passes each resulting event to `on_event`. For a streaming request,
    /// blocks until the stream ends.
    pub fn wake(&self, target: &WakeTarget, mut on_event: impl FnMut(WakeEvent)) {
        match target {
            WakeTarget::Lambda { function, region } => {
                let endpoint = self.endpoint.as_deref();
                let agent = self.agents.of(endpoint.unwrap_or("https"));
                on_event(match lambda::invoke(agent, endpoint, function, region, self.seconds) {
                    Ok(response) => WakeEvent::Responded(response),
                    Err(error) => WakeEvent::Failed(error),
                });
            }
            WakeTarget::Url(base) => {
                let agent = self.agents.of(base);
                if let Err(error) = url::wake(agent, base, &self.access, self.seconds, &mut on_event) {
                    on_event(WakeEvent::Failed(error));
                }
            }
        }
    }
}
