//! Runs key-value operations with the locking of Spin's SQLite store, and can stall them as an
//! unresponsive remote store does.
//!
//! All instances share one lock. A call waits for it without yielding, which blocks every task of
//! the calling instance. A write holds it for the time of a disk sync.
//! A listing holds it until the guest has read all but the last few keys.

use std::io;
use std::pin::Pin;
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use std::thread;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::task::{self, JoinHandle};
use wasmtime::StoreContextMut;
use wasmtime::component::{Destination, StreamProducer, StreamResult};

use super::kv_store::KeyValueStore;
use super::metrics::KeyValueMetrics;

/// The number of listed keys that are buffered for the guest, as in Spin.
const BUFFERED_KEYS: usize = 4;
/// The time that Spin's SQLite store takes to commit a write to a solid-state disk.
const COMMIT_TIME: Duration = Duration::from_millis(5);

/// The instances' shared access to the key-value store. Clones share the lock.
#[derive(Clone)]
pub struct StoreAccess {
    store: Arc<Mutex<KeyValueStore>>,
    is_stalled: watch::Sender<bool>,
}

impl StoreAccess {
    /// Wraps `store`, which is initially not stalled.
    pub fn new(store: KeyValueStore) -> Self {
        Self { store: Arc::new(Mutex::new(store)), is_stalled: watch::Sender::new(false) }
    }

    /// Makes all operations wait, without blocking their instance, or lets them continue.
    pub fn set_stalled(&self, is_stalled: bool) {
        self.is_stalled.send_replace(is_stalled);
    }

    /// Runs one operation under the lock.
    pub async fn call<T>(&self, operation: impl FnOnce(&KeyValueStore) -> T) -> T {
        self.until_resumed().await;
        task::block_in_place(|| operation(&self.store.lock().unwrap_or_else(PoisonError::into_inner)))
    }

    /// Runs one write under the lock, as one transaction.
    pub async fn write<T>(&self, operation: impl FnOnce(&KeyValueStore) -> T) -> T {
        self.call(|store| {
            thread::sleep(COMMIT_TIME);
            operation(store)
        })
        .await
    }

    /// Deletes keys in one transaction.
    pub async fn delete(&self, keys: &[String], metrics: &Mutex<KeyValueMetrics>) -> io::Result<()> {
        let delete_all = |store: &KeyValueStore| keys.iter().map(|key| store.delete(key).map(u64::from)).sum();
        let deleted: io::Result<u64> = self.write(delete_all).await;
        let (deleted, mut metrics) = (deleted?, metrics.lock().unwrap_or_else(PoisonError::into_inner));
        metrics.deletes += 1;
        metrics.deleted_keys += deleted;
        metrics.repeated_deletes += keys.len() as u64 - deleted;
        Ok(())
    }

    /// Starts a listing. Returns the keys, and the task that ends with the listing's result.
    pub fn list(&self) -> (KeyStream, JoinHandle<io::Result<()>>) {
        let (access, (sender, receiver)) = (self.clone(), mpsc::channel(BUFFERED_KEYS));
        let listing = tokio::spawn(async move {
            let send_all = |store: &KeyValueStore| {
                store.keys()?.into_iter().try_for_each(|key| sender.blocking_send(key).map_err(io::Error::other))
            };
            access.call(send_all).await
        });
        (KeyStream(receiver), listing)
    }

    async fn until_resumed(&self) {
        // `wait_for` cannot fail, because `self` owns a sender.
        let _ = self.is_stalled.subscribe().wait_for(|is_stalled| !is_stalled).await;
    }
}

/// The keys of a listing, which the guest receives one at a time. Dropping it ends the listing.
pub struct KeyStream(mpsc::Receiver<String>);

impl<D> StreamProducer<D> for KeyStream {
    type Item = String;
    type Buffer = Option<String>;

    fn poll_produce<'a>(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        _store: StoreContextMut<'a, D>,
        mut destination: Destination<'a, String, Option<String>>,
        is_cancelled: bool,
    ) -> Poll<wasmtime::Result<StreamResult>> {
        let result = match self.0.poll_recv(cx) {
            Poll::Ready(key @ Some(_)) => {
                destination.set_buffer(key);
                StreamResult::Completed
            }
            Poll::Ready(None) => StreamResult::Dropped,
            Poll::Pending if is_cancelled => StreamResult::Cancelled,
            Poll::Pending => return Poll::Pending,
        };
        Poll::Ready(Ok(result))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn listing_holds_the_lock_until_it_is_read_or_dropped() {
        let store = KeyValueStore::in_memory();
        (0..3 * BUFFERED_KEYS).for_each(|key| store.set(&key.to_string(), Vec::new()).unwrap());
        let access = StoreAccess::new(store);
        for is_read in [true, false] {
            let (mut keys, listing) = access.list();
            keys.0.recv().await.expect("the first key");
            assert!(access.store.try_lock().is_err());
            while is_read && keys.0.recv().await.is_some() {}
            drop(keys);
            assert_eq!(listing.await.unwrap().is_ok(), is_read);
            assert!(access.store.try_lock().is_ok());
        }
    }
}
