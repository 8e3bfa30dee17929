//! Wakes one task from another. A Rust waker cannot do that, because each task waits in the host.

use std::cell::Cell;

use spin_sdk::wasip3::wit_stream;
use spin_sdk::wit_bindgen::StreamWriter;

/// A notification for one waiter, who reads from a stream that the notifier closes.
#[derive(Default)]
pub struct Signal(Cell<Option<StreamWriter<u8>>>);

impl Signal {
    /// Ends the current wait, if there is one.
    pub fn notify(&self) {
        drop(self.0.take());
    }

    /// Returns a future that is ready after the next [`Self::notify`], even if that comes before
    /// the future's first poll.
    pub fn wait(&self) -> impl Future<Output = ()> + use<> {
        let (writer, mut reader) = wit_stream::new();
        self.0.set(Some(writer));
        async move { drop(reader.read(Vec::with_capacity(1)).await) }
    }
}
