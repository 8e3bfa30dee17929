//! Runs the webhook calls of triggers on blocking threads, so that they do not hold up the replica.

use tokio::task::JoinSet;

use super::LoopExit;
use super::component::{DrivenInstance, PerEpoch};
use super::native::SaveOutcome;
use super::storage::Checkpointer;
use crate::checkpoint::CheckpointError;
use crate::contract::CallReply;
use crate::options::Confirm;

/// The id and result of a finished webhook call.
pub(super) type WebhookResult = (u64, Result<CallReply, String>);

/// The webhook calls in flight. A call that finishes during a freeze is reported after the replica
/// wakes. The set is cleared when the component restarts, because the component may then reuse call
/// ids.
#[derive(Default)]
pub(super) struct Webhooks(PerEpoch<JoinSet<WebhookResult>>);

impl Webhooks {
    pub(super) fn is_idle(&mut self, epoch: u64) -> bool {
        self.0.get(epoch).is_empty()
    }

    /// Waits for the next call to finish. Stays pending if no call is in flight.
    pub(super) async fn next(&mut self, epoch: u64) -> WebhookResult {
        loop {
            match self.0.get(epoch).join_next().await {
                Some(Ok(called)) => return called,
                // The call panicked. The component retries calls whose outcome is never reported.
                Some(Err(_)) => {}
                None => std::future::pending().await,
            }
        }
    }

    /// Starts the webhook calls that the component has queued.
    pub(super) fn begin(&mut self, component: &mut DrivenInstance, storage: &mut Checkpointer) -> Result<(), LoopExit> {
        let Some(post) = component.options.calls.as_ref().map(|calls| calls.post) else { return Ok(()) };
        if component.driver.is_awake() && !component.driver.is_quiet() {
            for call in component.instance.take_calls()? {
                // A webhook call reveals the write that fired its trigger. If writes are
                // acknowledged only once saved (`Confirm::Stored`), also delay the call until that
                // write is in a checkpoint.
                let stored = (component.options.confirm == Confirm::Stored).then(|| storage.request_save(component));
                self.0.get(component.epoch).spawn_blocking(move || match stored.map(SaveOutcome::blocking_recv) {
                    None | Some(Ok(Ok(()))) => (call.id, post(&call)),
                    Some(Ok(Err(CheckpointError(reason)))) => {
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
