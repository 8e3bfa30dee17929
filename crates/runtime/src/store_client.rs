//! A key-value backend whose operations are `store-*` commands.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;

use dayfly_common::storage::KeyValueBackend;

use crate::wit::{Command, Outcome};

/// Builds a command from its operation id.
type StoreCommand = Box<dyn FnOnce(u32) -> Command>;

/// Receives the outcome of a command.
pub type OutcomeSlot = Rc<Cell<Option<Outcome>>>;

/// Its futures use no waker: poll them again after filling an [`OutcomeSlot`].
#[derive(Clone, Default)]
pub struct StoreClient {
    /// The prefix of the cluster's files, if the store is a directory.
    file_prefix: Option<String>,
    commands: Rc<RefCell<Vec<(StoreCommand, OutcomeSlot)>>>,
}

impl StoreClient {
    pub fn for_directory(cluster: &str) -> Self {
        Self { file_prefix: Some(format!("dayfly+{cluster}+")), ..Self::default() }
    }

    /// Returns the name under which a key is stored. Windows does not allow colons in file names.
    pub fn stored_name(&self, key: &str) -> String {
        if self.file_prefix.is_some() { key.replace(':', "+") } else { key.to_owned() }
    }

    pub fn take_commands(&self) -> Vec<(StoreCommand, OutcomeSlot)> {
        self.commands.take()
    }

    async fn perform(&self, command: impl FnOnce(u32) -> Command + 'static) -> Outcome {
        let outcome = OutcomeSlot::default();
        self.commands.borrow_mut().push((Box::new(command), Rc::clone(&outcome)));
        poll_fn(|_| outcome.take().map_or(Poll::Pending, Poll::Ready)).await
    }
}

impl KeyValueBackend for StoreClient {
    async fn get(&self, key: &str) -> Result<Option<Vec<u8>>, String> {
        let key = self.stored_name(key);
        match self.perform(|id| Command::StoreGet((id, key))).await {
            Outcome::Value(value) => Ok(Some(value)),
            other => expect_done(other).map(|()| None),
        }
    }

    async fn set(&self, key: &str, value: Vec<u8>) -> Result<(), String> {
        let key = self.stored_name(key);
        expect_done(self.perform(|id| Command::StorePut((id, key, value))).await)
    }

    async fn delete(&self, key: &str) -> Result<(), String> {
        let key = self.stored_name(key);
        expect_done(self.perform(|id| Command::StoreDelete((id, key))).await)
    }

    async fn keys(&self) -> Result<Vec<String>, String> {
        let keys = match self.perform(Command::StoreList).await {
            Outcome::Keys(keys) => keys,
            other => return Err(other.into_error()),
        };
        let Some(prefix) = &self.file_prefix else { return Ok(keys) };
        // The data of `dayfly node` or of another cluster must not pass for an empty database.
        let foreign = keys.iter().find(|key| !key.starts_with('.') && *key != "lost+found");
        match foreign.filter(|_| !keys.iter().any(|key| key.starts_with(prefix))) {
            Some(key) => Err(format!(
                "it contains {key:?}, but no checkpoint of an embedded replica of this cluster: use an empty directory"
            )),
            None => Ok(keys.iter().map(|key| key.replace('+', ":")).collect()),
        }
    }
}

fn expect_done(outcome: Outcome) -> Result<(), String> {
    if matches!(outcome, Outcome::Done) { Ok(()) } else { Err(outcome.into_error()) }
}
