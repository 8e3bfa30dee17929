//! A key-value backend whose operations are `store-*` commands.

use dayfly_common::storage::KeyValueBackend;

use crate::cell::{Shared, Slot};
use crate::output::{CommandQueue, Output, PendingOperation};
use crate::wit::{Command, Outcome};

/// Builds a command from its operation id.
type StoreCommand = Box<dyn FnOnce(u32) -> Output + Send>;

/// Its futures use no waker: poll them again after an operation has finished.
#[derive(Clone, Default)]
pub struct StoreClient {
    commands: Shared<Vec<(PendingOperation, StoreCommand)>>,
}

impl StoreClient {
    /// Queues the commands of the operations that have begun.
    pub fn send(&self, commands: &mut CommandQueue) {
        self.commands.take().into_iter().for_each(|(operation, command)| commands.begin(operation, command));
    }

    /// Begins an operation, and waits for the result in its slot.
    pub async fn run<T>(&self, operation: fn(Slot<T>) -> PendingOperation, command: StoreCommand) -> T {
        let result = Slot::default();
        self.commands.lock().push((operation(result.clone()), command));
        result.filled().await
    }

    pub async fn perform(&self, command: impl FnOnce(u32) -> Command + Send + 'static) -> Outcome {
        self.run(PendingOperation::Store, Box::new(|id| command(id).into())).await
    }
}

impl KeyValueBackend for StoreClient {
    async fn get(&self, key: &str) -> Result<Option<Vec<u8>>, String> {
        let key = key.to_owned();
        match self.perform(|id| Command::StoreGet((id, key))).await {
            Outcome::Value(value) => Ok(Some(value)),
            other => expect_done(other).map(|()| None),
        }
    }

    async fn set(&self, key: &str, value: Vec<u8>) -> Result<(), String> {
        let key = key.to_owned();
        expect_done(self.perform(|id| Command::StorePut((id, key, value))).await)
    }

    async fn delete(&self, key: &str) -> Result<(), String> {
        let key = key.to_owned();
        expect_done(self.perform(|id| Command::StoreDelete((id, key))).await)
    }

    async fn keys(&self) -> Result<Vec<String>, String> {
        expect_keys(self.perform(Command::StoreList).await)
    }

    async fn keys_in(&self, subdirectory: &str) -> Result<Vec<String>, String> {
        let subdirectory = subdirectory.to_owned();
        expect_keys(self.perform(|id| Command::StoreListIn((id, subdirectory))).await)
    }

    async fn append(&self, key: &str, bytes: Vec<u8>) -> Result<(), String> {
        let key = key.to_owned();
        expect_done(self.perform(|id| Command::StoreAppend((id, key, bytes))).await)
    }

    async fn rename(&self, from: &str, to: &str) -> Result<(), String> {
        let (from, to) = (from.to_owned(), to.to_owned());
        expect_done(self.perform(|id| Command::StoreRename((id, from, to))).await)
    }
}

fn expect_keys(outcome: Outcome) -> Result<Vec<String>, String> {
    if let Outcome::Keys(keys) = outcome { Ok(keys) } else { Err(outcome.into_error()) }
}

fn expect_done(outcome: Outcome) -> Result<(), String> {
    if matches!(outcome, Outcome::Done) { Ok(()) } else { Err(outcome.into_error()) }
}
