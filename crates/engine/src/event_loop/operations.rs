//! Performs the runtime's operations on files, buckets and webhooks in the background.

use std::sync::Arc;

use dayfly_bucket_log::ObjectReply;
use dayfly_runtime::HostRuntime;
use dayfly_runtime::native::{NativeCommand, ObjectContent, ObjectFailure};
use dayfly_runtime::wit::{Command, Outcome};
use tokio::sync::broadcast::{self, error::TryRecvError};
use tokio::task::JoinSet;

use crate::archive::{self, Objects};
use crate::bucket_broker::BucketBroker;
use crate::bucket_counts::counted;
use crate::calls::Calls;
use crate::checkpoint::{DataDirectory, StoredDelta};
use crate::contract::Convert;
use crate::options::ReplicaOptions;

const CONFIGURED: &str = "the runtime uses only the clients in its settings";

/// The result of the operation with this id.
pub(super) enum Completion {
    Plain(u32, Outcome),
    Bucket(u32, ObjectReply),
    Archive(u32, Result<ObjectContent, ObjectFailure>),
}

impl Completion {
    pub(super) fn report(self, host: &mut HostRuntime) {
        match self {
            Self::Plain(id, outcome) => host.complete(id, outcome),
            Self::Bucket(id, reply) => host.complete_bucket(id, reply),
            Self::Archive(id, result) => host.complete_archive(id, result),
        }
    }
}

pub(super) struct Operations {
    tasks: JoinSet<Completion>,
    /// The directory, and what the other replicas of this process have stored in it.
    directory: Option<(DataDirectory, broadcast::Receiver<Arc<StoredDelta>>)>,
    objects: Option<Arc<dyn Objects>>,
    bucket: Option<BucketBroker>,
    calls: Option<Calls>,
}

impl Operations {
    pub(super) fn new(options: &ReplicaOptions, bucket: Option<&BucketBroker>) -> Self {
        Self {
            tasks: JoinSet::new(),
            directory: options.directory.as_ref().map(|it| (it.clone(), it.deltas.subscribe())),
            objects: options.objects.clone(),
            bucket: bucket.cloned(),
            calls: options.calls.clone(),
        }
    }

    /// Begins a `store-*` command.
    pub(super) fn begin_in_directory(&mut self, command: Command) {
        let directory = self.directory.as_ref().expect(CONFIGURED).0.clone();
        self.tasks.spawn_blocking(move || {
            let (id, outcome) = directory.perform(command);
            Completion::Plain(id, outcome)
        });
    }

    pub(super) fn begin(&mut self, command: NativeCommand, replica: &str) {
        match command {
            NativeCommand::Bucket(id, request) => {
                let send = Arc::clone(&self.bucket.as_ref().expect(CONFIGURED).send);
                self.tasks.spawn_blocking(move || Completion::Bucket(id, counted(request, &*send)));
            }
            NativeCommand::Archive(id, request) => {
                let objects = self.objects.clone().expect(CONFIGURED);
                self.tasks.spawn(async move { Completion::Archive(id, archive::send(&*objects, request).await) });
            }
            NativeCommand::Call(id, call) => {
                let post = self.calls.as_ref().expect(CONFIGURED).post;
                self.tasks.spawn_blocking(move || {
                    let fetched =
                        post(&call.convert()).map(|it| Outcome::Fetched((it.status, it.location, Vec::new())));
                    Completion::Plain(id, fetched.unwrap_or_else(Outcome::Failed))
                });
            }
            NativeCommand::StoredDelta(chunks) => {
                let deltas = &self.directory.as_ref().expect(CONFIGURED).0.deltas;
                if deltas.receiver_count() > 1 {
                    drop(deltas.send(Arc::new(StoredDelta { replica: replica.to_owned(), chunks })));
                }
            }
            NativeCommand::Update(..) => unreachable!("an update is for a client"),
        }
    }

    /// Waits for the next operation to finish. This method is cancel safe.
    pub(super) async fn next(&mut self) -> Completion {
        match self.tasks.join_next().await {
            Some(Ok(completion)) => completion,
            Some(Err(error)) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            // A task is cancelled only when tokio shuts down.
            Some(Err(_)) | None => std::future::pending().await,
        }
    }

    /// Omits what the other replicas of this process have stored from the next delta.
    pub(super) fn note_other_deltas(&mut self, host: &mut HostRuntime) {
        while let Some((_, deltas)) = &mut self.directory {
            match deltas.try_recv() {
                Ok(delta) if delta.replica != host.name() => {
                    delta.chunks.iter().for_each(|it| host.note_stored_part(it))
                }
                Ok(_) | Err(TryRecvError::Lagged(_)) => {}
                Err(TryRecvError::Empty | TryRecvError::Closed) => return,
            }
        }
    }

    /// Keeps the later replicas of this process from accepting an older log than this one has read.
    pub(super) fn share_bucket_identity(&self, host: &mut HostRuntime) {
        self.bucket.iter().for_each(|bucket| _ = bucket.note_read(host.bucket_identity()));
    }
}
