//! Runs a store's cleanup as a task, which sends its component calls to the event loop.

use tokio::sync::{mpsc, oneshot};
use tokio::task::JoinHandle;

use super::Checkpointer;
use crate::checkpoint::CheckpointError;
use crate::drive::LoopExit;
use crate::drive::component::DrivenInstance;

/// A closure that the event loop runs for the task.
type Call = Box<dyn FnOnce(&mut DrivenInstance, &mut Checkpointer) -> Result<(), LoopExit> + Send>;

pub(super) type CleanupResult = Result<(), CheckpointError>;

/// A message from the task: a component call to run, or the task's result.
pub(in crate::drive) enum CleanupEvent {
    Call(Call),
    Done(CleanupResult),
}

/// Dropping it aborts the task.
pub(super) struct CleanupTask {
    task: JoinHandle<CleanupResult>,
    calls: mpsc::Receiver<Call>,
}

impl CleanupTask {
    pub(super) fn spawn<F>(run: impl FnOnce(ComponentProxy) -> F) -> Self
    where
        F: Future<Output = CleanupResult> + Send + 'static,
    {
        let (sender, calls) = mpsc::channel(1);
        Self { task: tokio::spawn(run(ComponentProxy(sender))), calls }
    }

    /// Waits for the next message from the task. This method is cancel safe.
    pub(super) async fn next(&mut self) -> CleanupEvent {
        match self.calls.recv().await {
            Some(call) => CleanupEvent::Call(call),
            None => CleanupEvent::Done((&mut self.task).await.unwrap_or_else(|error| Err(error.into()))),
        }
    }
}

impl Drop for CleanupTask {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Lets the task call the component.
pub(super) struct ComponentProxy(mpsc::Sender<Call>);

impl ComponentProxy {
    pub(super) async fn call<T: Send + 'static>(
        &self,
        call: impl FnOnce(&mut DrivenInstance, &mut Checkpointer) -> Result<T, LoopExit> + Send + 'static,
    ) -> Result<T, CheckpointError> {
        let (result_sender, result) = oneshot::channel();
        let call = move |component: &mut DrivenInstance, storage: &mut Checkpointer| {
            if component.driver.is_complete() {
                drop(result_sender.send(call(component, storage)?));
            }
            Ok(())
        };
        // If the call is not executed, its response sender is dropped and the `await` below fails.
        let _ = self.0.send(Box::new(call)).await;
        result.await.map_err(|_| CheckpointError("the replica does not have the complete state".to_owned()))
    }
}
