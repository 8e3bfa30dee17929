//! The calls of triggers: each on a thread of its own, while the replica goes on.

use tokio::task::JoinSet;

use super::End;
use super::component::{Component, PerEpoch};
use super::stored::{SaveOutcome, Storage};
use crate::calls::CallReply;
use crate::checkpoint::VaultError;
use crate::options::Confirm;

/// A call's id, and what came of it.
pub(super) type Called = (u64, Result<CallReply, String>);

/// The calls in flight. One that finishes during a freeze is settled after the thaw. A new epoch
/// may reuse their ids.
#[derive(Default)]
pub(super) struct Webhooks(PerEpoch<JoinSet<Called>>);

impl Webhooks {
    pub(super) fn is_idle(&mut self, epoch: u64) -> bool {
        self.0.get(epoch).is_empty()
    }

    /// The next call that has ended; never, without one.
    pub(super) async fn next(&mut self, epoch: u64) -> Called {
        loop {
            match self.0.get(epoch).join_next().await {
                Some(Ok(called)) => return called,
                // Its thread has panicked. The component repeats a call whose outcome is not reported.
                Some(Err(_)) => {}
                None => std::future::pending().await,
            }
        }
    }

    /// Begins the calls that the component wants made.
    pub(super) fn begin(&mut self, component: &mut Component, storage: &mut Storage) -> Result<(), End> {
        let Some(post) = component.options.calls.as_ref().map(|calls| calls.post) else { return Ok(()) };
        if component.driver.is_awake() && !component.driver.is_quiet() {
            for call in component.instance.take_calls()? {
                // Like a response, the call reveals the write that made the trigger fire.
                let stored = (component.options.confirm == Confirm::Stored).then(|| storage.request_save(component));
                self.0.get(component.epoch).spawn_blocking(move || match stored.map(SaveOutcome::blocking_recv) {
                    None | Some(Ok(Ok(()))) => (call.id, post(&call)),
                    Some(Ok(Err(VaultError(reason)))) => {
                        (call.id, Err(format!("the state could not be saved: {reason}")))
                    }
                    Some(Err(_)) => (call.id, Err("the replica has stopped".to_owned())),
                });
            }
        }
        component.driver.calling(!self.is_idle(component.epoch));
        Ok(())
    }
}
