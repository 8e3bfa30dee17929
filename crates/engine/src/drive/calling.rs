//! The calls of triggers: each on a thread of its own, while the replica goes on.

use tokio::task::JoinSet;

use super::stored::SaveOutcome;
use super::{Drive, End};
use crate::calls::CallReply;
use crate::checkpoint::VaultError;
use crate::options::Confirm;

/// A call's id, and what came of it.
pub(super) type Called = (u64, Result<CallReply, String>);

/// The next call that has ended; never, without one.
pub(super) async fn next_called(calls: &mut JoinSet<Called>) -> Called {
    loop {
        match calls.join_next().await {
            Some(Ok(called)) => return called,
            // Its thread has panicked. The component repeats a call whose outcome is not reported.
            Some(Err(_)) => {}
            None => std::future::pending().await,
        }
    }
}

impl Drive {
    /// Begins the calls that the component wants made.
    pub(super) fn begin_calls(&mut self) -> Result<(), End> {
        let Some(post) = self.options.calls.as_ref().map(|calls| calls.post) else { return Ok(()) };
        if self.driver.is_awake() && !self.driver.is_quiet() {
            for call in self.instance.take_calls()? {
                // Like a response, the call reveals the write that made the trigger fire.
                let stored = (self.options.confirm == Confirm::Stored).then(|| self.request_save());
                self.calls.spawn_blocking(move || match stored.map(SaveOutcome::blocking_recv) {
                    None | Some(Ok(Ok(()))) => (call.id, post(&call)),
                    Some(Ok(Err(VaultError(reason)))) => (call.id, Err(format!("the state is not stored: {reason}"))),
                    Some(Err(_)) => (call.id, Err("the replica has stopped".to_owned())),
                });
            }
        }
        self.driver.calling(!self.calls.is_empty());
        Ok(())
    }

    pub(super) fn settle_call(&mut self, (id, outcome): Called) -> Result<(), End> {
        let effects = self.instance.settle_call(id, outcome)?;
        self.take(effects);
        Ok(())
    }
}
