//! Performs the runtime's commands and reports their results. The loop runs in the task of the
//! request that started it, and ends when nothing is pending, so that Spin can drop the instance.

use std::future::{poll_fn, ready};
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use dayfly_runtime::wasi::steady;
use dayfly_runtime::wit::{Command, Outcome, Turn};
use futures_util::future::LocalBoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use spin_sdk::wit_bindgen::yield_async;

use super::clock::sleep_ms;
use super::connection::{BrokerConnection, SocketEvent};
use super::instance::SpinInstance;
use super::values::{Completion, StoreCommands};
use super::{availability, fetch, log};

/// The result of something that the loop waited for.
enum Event {
    /// A request's task has called the runtime.
    Called,
    /// The store has performed a batch of commands.
    Stored(Vec<Completion>),
    Failed(u32, &'static str),
    Fetched(u32, Result<fetch::Fetched, String>),
    Socket(SocketEvent),
    Logged,
    /// The instance has had no work for long enough to stand by.
    Quiet,
}

struct EventLoop {
    instance: Rc<SpinInstance>,
    connection: BrokerConnection,
    /// The operations in progress, and always one wait for [`Event::Called`].
    pending: FuturesUnordered<LocalBoxFuture<'static, Event>>,
    timer: Option<(Duration, LocalBoxFuture<'static, ()>)>,
    awaits_quiet: bool,
    /// The commands that wait for the store's present batch.
    store: StoreCommands,
    is_store_busy: bool,
}

/// Runs until the runtime has no timer and no operation in progress.
pub async fn run(instance: Rc<SpinInstance>) {
    let connection = BrokerConnection::new(instance.broker.clone());
    let mut this = EventLoop {
        instance,
        connection,
        pending: FuturesUnordered::new(),
        timer: None,
        awaits_quiet: false,
        store: StoreCommands::default(),
        is_store_busy: false,
    };
    this.handle(Event::Called);
    loop {
        let Turn { commands, timeout_ms } = this.instance.runtime.borrow_mut().poll();
        this.perform(commands);
        match timeout_ms {
            None if this.pending.len() == 1 => break,
            Some(0) => yield_async().await,
            _ => this.set_timer(timeout_ms),
        }
        this.consider_standby();
        for event in this.next_events(timeout_ms != Some(0)).await {
            this.handle(event);
        }
    }
    this.instance.release_event_loop();
    this.pending.next().await;
}

impl Drop for EventLoop {
    /// Traps if the host cancels the task, because later requests would wait for the loop forever.
    fn drop(&mut self) {
        assert!(self.pending.is_empty(), "the event loop was cancelled");
    }
}

impl EventLoop {
    fn perform(&mut self, commands: Vec<Command>) {
        let mut lines = Vec::new();
        for command in commands {
            match command {
                Command::Broker(command) => self.connection.perform(command),
                Command::Respond(response) => {
                    availability::note_activity();
                    self.instance.respond(response, false);
                }
                Command::OpenStream(response) => self.instance.respond(response, true),
                Command::WriteStream((id, text)) => self.instance.write_stream(id, &text),
                Command::CloseStream(id) => self.instance.close_stream(id),
                Command::Fetch(request) => {
                    let id = request.id;
                    self.pending.push(fetch::send(request).map(move |it| Event::Fetched(id, it)).boxed_local());
                }
                Command::ReadFile((id, _))
                | Command::StoreListIn((id, _))
                | Command::StoreAppend((id, ..))
                | Command::StoreRename((id, ..)) => {
                    self.pending.push(ready(Event::Failed(id, "a Spin guest has no files")).boxed_local());
                }
                Command::StoreList(id) => self.store.lists.push(id),
                Command::StoreGet(command) => self.store.gets.push(command),
                Command::StorePut(command) => self.store.puts.push(command),
                Command::StoreDelete(command) => self.store.deletes.push(command),
                Command::Log((_, line)) | Command::Stopped(Some(line)) => lines.push(line),
                Command::Started | Command::Ready | Command::Suspended(_) | Command::Stopped(None) => {}
            }
        }
        self.pending.extend(self.connection.take_operations().map(|it| it.map(Event::Socket).boxed_local()));
        if !self.store.is_empty() && !self.is_store_busy {
            self.begin_store_commands();
        }
        if !lines.is_empty() {
            self.pending.push(log::write(lines).map(|()| Event::Logged).boxed_local());
        }
    }

    fn begin_store_commands(&mut self) {
        self.is_store_busy = true;
        let commands = std::mem::take(&mut self.store);
        let operation = async move {
            availability::until_quiet().await;
            Event::Stored(commands.perform().await)
        };
        self.pending.push(operation.boxed_local());
    }

    fn consider_standby(&mut self) {
        if !self.awaits_quiet && self.instance.runtime.borrow().standby_time().is_some() {
            self.awaits_quiet = true;
            self.pending.push(availability::until_quiet().map(|()| Event::Quiet).boxed_local());
        }
    }

    /// Keeps a timer that expires earlier, because an early `poll` is cheaper than a new timer.
    fn set_timer(&mut self, timeout_ms: Option<u32>) {
        let Some(ms) = timeout_ms.map(u64::from) else { return };
        let due = steady() + Duration::from_millis(ms);
        if self.timer.as_ref().is_none_or(|(current, _)| due + Duration::from_millis(1) < *current) {
            self.timer = Some((due, sleep_ms(ms).boxed_local()));
        }
    }

    /// Returns the events that are ready. With `waits`, waits for one of them or for the timer.
    async fn next_events(&mut self, waits: bool) -> Vec<Event> {
        poll_fn(|context| {
            let mut events = Vec::new();
            while let Poll::Ready(Some(event)) = self.pending.poll_next_unpin(context) {
                events.push(event);
            }
            let has_expired = self.timer.take_if(|(_, timer)| timer.poll_unpin(context).is_ready()).is_some();
            if waits && !has_expired && events.is_empty() { Poll::Pending } else { Poll::Ready(events) }
        })
        .await
    }

    fn handle(&mut self, event: Event) {
        let mut runtime = self.instance.runtime.borrow_mut();
        match event {
            Event::Called => self.pending.push(self.instance.called.wait().map(|()| Event::Called).boxed_local()),
            Event::Stored(completions) => {
                self.is_store_busy = false;
                availability::note_activity();
                completions.into_iter().for_each(|(id, outcome)| runtime.complete(id, outcome));
            }
            Event::Failed(id, reason) => runtime.complete(id, Outcome::Failed(reason.to_owned())),
            Event::Fetched(id, Ok((status, headers, body))) => runtime.complete_fetch(id, status, &headers, body),
            Event::Fetched(id, Err(reason)) => runtime.complete(id, Outcome::Failed(reason)),
            Event::Socket(event) => {
                event.local_address().into_iter().for_each(|address| runtime.note_local_address(address));
                match self.connection.handle(event) {
                    Ok(event) => runtime.report(event.into_iter().collect()),
                    Err(reason) => runtime.fail_connection(reason),
                }
            }
            Event::Logged => {}
            Event::Quiet => {
                self.awaits_quiet = false;
                runtime.standby_time().into_iter().for_each(availability::stand_by);
            }
        }
    }
}
