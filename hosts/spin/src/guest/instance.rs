//! The state that the tasks of a Spin instance share: the runtime, and a mailbox for each request.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeMap;
use std::mem::take;
use std::rc::Rc;

use dayfly_runtime::replica::{ImportedReplica, Request};
use dayfly_runtime::wasi::WasiClocks;
use dayfly_runtime::{HostRuntime, wit};
use spin_sdk::variables;

use super::availability;
use super::signal::Signal;
use crate::settings::{self, BrokerAccess, SpinSettings};

thread_local! {
    /// An error is kept too, because the replica accepts its keys only once.
    static INSTANCE: OnceCell<Result<Rc<SpinInstance>, String>> = const { OnceCell::new() };
}

/// One Spin instance.
pub struct SpinInstance {
    pub runtime: RefCell<HostRuntime>,
    pub broker: BrokerAccess,
    /// Notifies the event loop that the runtime was called.
    pub called: Signal,
    has_event_loop: Cell<bool>,
    mailboxes: RefCell<BTreeMap<u32, Mailbox>>,
    last_id: Cell<u32>,
}

/// The parts of a response that its request's task has not taken yet.
#[derive(Default)]
struct Mailbox {
    /// The response, and whether a stream follows it.
    head: Option<(wit::Response, bool)>,
    text: String,
    is_paused: bool,
    is_finished: bool,
    changed: Signal,
}

impl SpinInstance {
    /// Returns the instance. The first call reads Spin's variables and creates it.
    pub async fn get() -> Result<Rc<Self>, String> {
        let existing = || INSTANCE.with(|instance| instance.get().cloned());
        if existing().is_none() {
            availability::until_quiet().await;
        }
        if let Some(known) = existing() {
            return known;
        }
        let values = read_variables().await?;
        INSTANCE.with(|instance| instance.get_or_init(|| Self::new(&values).map(Rc::new)).clone())
    }

    fn new(variables: &BTreeMap<String, String>) -> Result<Self, String> {
        let SpinSettings { runtime, broker } = SpinSettings::read(|name| variables.get(name).cloned())?;
        Ok(Self {
            runtime: HostRuntime::new(runtime, ImportedReplica, WasiClocks)?.into(),
            broker,
            called: Signal::default(),
            has_event_loop: Cell::new(false),
            mailboxes: RefCell::default(),
            last_id: Cell::new(0),
        })
    }

    /// Returns `true` if the caller must start the event loop.
    pub fn claim_event_loop(&self) -> bool {
        !self.has_event_loop.replace(true)
    }

    /// Records that the event loop has ended.
    pub fn release_event_loop(&self) {
        self.has_event_loop.set(false);
        self.called.notify();
    }

    /// Passes a response to its request's task.
    pub fn respond(&self, response: wit::Response, is_stream: bool) {
        self.deliver(response.id, |mailbox| {
            (mailbox.head, mailbox.is_finished) = (Some((response, is_stream)), !is_stream);
        });
    }

    /// Appends to a stream, and pauses it if its client has not read the previous text.
    pub fn write_stream(&self, id: u32, text: &str) {
        self.deliver(id, |mailbox| {
            if !mailbox.text.is_empty() && !std::mem::replace(&mut mailbox.is_paused, true) {
                self.call(|runtime| runtime.pause_stream(id, true));
            }
            mailbox.text.push_str(text);
        });
    }

    /// Ends a stream after its remaining text.
    pub fn close_stream(&self, id: u32) {
        self.deliver(id, |mailbox| mailbox.is_finished = true);
    }

    fn deliver(&self, id: u32, change: impl FnOnce(&mut Mailbox)) {
        if let Some(mailbox) = self.mailboxes.borrow_mut().get_mut(&id) {
            change(mailbox);
            mailbox.changed.notify();
        }
    }

    fn call<T>(&self, call: impl FnOnce(&mut HostRuntime) -> T) -> T {
        self.called.notify();
        call(&mut self.runtime.borrow_mut())
    }
}

async fn read_variables() -> Result<BTreeMap<String, String>, String> {
    let mut values = BTreeMap::new();
    for name in settings::variables() {
        match variables::get(name.clone()).await {
            Ok(value) => drop(values.insert(name, value)),
            // The manifest of an earlier release lacks the newer variables.
            Err(variables::Error::Undefined(_)) => {}
            Err(error) => return Err(format!("cannot read the variable {name}: {error:?}")),
        }
    }
    Ok(values)
}

/// The response to a request that the runtime has received. Dropping it cancels the request.
pub struct PendingResponse {
    instance: Rc<SpinInstance>,
    id: u32,
}

impl PendingResponse {
    /// Passes a request to the runtime.
    pub fn submit(instance: Rc<SpinInstance>, caller: wit::Caller, request: Request) -> Self {
        let id = instance.last_id.get().wrapping_add(1);
        instance.last_id.set(id);
        instance.mailboxes.borrow_mut().insert(id, Mailbox::default());
        if let Some(response) = instance.call(|runtime| runtime.request(id, caller, request)) {
            instance.respond(response, false);
        }
        Self { instance, id }
    }

    /// Returns the response, and whether a stream follows it.
    pub async fn head(&self) -> (wit::Response, bool) {
        self.receive(|mailbox| mailbox.head.take()).await
    }

    /// Returns the next text of the stream, or `None` at its end.
    pub async fn text(&self) -> Option<String> {
        let next = |mailbox: &mut Mailbox| {
            if take(&mut mailbox.is_paused) {
                self.instance.call(|runtime| runtime.pause_stream(self.id, false));
            }
            (mailbox.is_finished || !mailbox.text.is_empty()).then(|| take(&mut mailbox.text))
        };
        Some(self.receive(next).await).filter(|text| !text.is_empty())
    }

    async fn receive<T>(&self, take: impl Fn(&mut Mailbox) -> Option<T>) -> T {
        loop {
            let changed = {
                let mut mailboxes = self.instance.mailboxes.borrow_mut();
                let mailbox = mailboxes.get_mut(&self.id).expect("only `drop` removes the mailbox");
                match take(mailbox) {
                    Some(taken) => return taken,
                    None => mailbox.changed.wait(),
                }
            };
            changed.await;
        }
    }
}

impl Drop for PendingResponse {
    fn drop(&mut self) {
        let mailbox = self.instance.mailboxes.borrow_mut().remove(&self.id);
        if mailbox.is_some_and(|mailbox| !mailbox.is_finished) {
            self.instance.call(|runtime| runtime.cancel(self.id));
        }
    }
}
