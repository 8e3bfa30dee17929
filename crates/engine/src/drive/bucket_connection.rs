//! Runs the requests of a replica's bucket in the background.

use dayfly_bucket_log::{BucketLink, ObjectOutcome, ObjectReply, ObjectRequest};
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use crate::broker::BoxFuture;
use crate::bucket_broker::BucketBroker;

pub(super) struct BucketConnection {
    pub(super) broker: BucketBroker,
    pub(super) link: BucketLink,
    requests: FuturesUnordered<BoxFuture<'static, (u64, ObjectReply)>>,
}

impl BucketConnection {
    pub(super) fn new(broker: &BucketBroker, seed: u64) -> Self {
        Self { broker: broker.clone(), link: BucketLink::new(broker.new_log(seed)), requests: FuturesUnordered::new() }
    }

    pub(super) fn send(&mut self, id: u64, request: ObjectRequest) {
        let send = self.broker.send.clone();
        let sent = tokio::task::spawn_blocking(move || crate::bucket_counts::counted(request, &*send));
        self.requests.push(Box::pin(async move {
            (id, sent.await.unwrap_or_else(|error| ObjectOutcome::Failed(error.to_string()).into()))
        }));
    }

    /// Waits for the next reply. This method is cancel safe.
    pub(super) async fn next(&mut self) -> (u64, ObjectReply) {
        match self.requests.next().await {
            Some(reply) => reply,
            None => std::future::pending().await,
        }
    }
}
