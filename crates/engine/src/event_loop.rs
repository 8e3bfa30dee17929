//! The event loop of one replica. It reports commands and I/O to the host runtime, which makes all
//! decisions, and performs the I/O that the runtime asks for.

mod bus_connection;
mod clients;
mod clock;
mod command;
mod log;
mod operations;
mod recycling;
mod reporter;

use std::convert::Infallible;
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use dayfly_runtime::HostRuntime;
use dayfly_runtime::native::{Failure, FailureKind, Inspection, NativeCommand, Output};
use dayfly_runtime::wit::Command;
use futures_util::future::OptionFuture;
use tokio::sync::{mpsc, oneshot};
use tokio::task::yield_now;

use self::bus_connection::BusConnection;
use self::clients::Clients;
pub use self::clients::Watched;
pub(crate) use self::clock::SystemClocks;
pub(crate) use self::command::{ClientRequest, Control, LoopCommand};
use self::operations::Operations;
use self::recycling::Recycler;
pub(crate) use self::reporter::{StatusPublisher, StatusReceiver};
use crate::broker::{Attachment, Broker, BrokerError, Transport};
use crate::contract::Convert;
use crate::instance::{Instance, not_started};
use crate::options::ReplicaOptions;
use crate::report::Ended;
use crate::runtime::Runtime;

/// Maximum number of commands handled before the broker is polled again.
const COMMANDS_PER_TURN: usize = 32;

/// Receives the replica's incarnation once it has started, or why its configuration is invalid. It
/// is dropped if the start fails for another reason.
pub(crate) type StartSignal = oneshot::Sender<Result<u64, String>>;

/// The ends of the channels to a replica's handle.
pub(crate) struct LoopChannels {
    pub(crate) started: StartSignal,
    pub(crate) commands: mpsc::Receiver<LoopCommand>,
    pub(crate) reporter: StatusPublisher,
}

/// The callers that wait for a [`Control`] to take effect.
#[derive(Default)]
struct Waiters {
    /// Those that wait until the replica is awake or frozen.
    settling: Vec<oneshot::Sender<()>>,
    /// Those that wait until it is frozen after a short invocation.
    finishing: Vec<oneshot::Sender<()>>,
    leaving: Vec<oneshot::Sender<()>>,
}

/// The event loop of one replica, with all the state that it owns.
pub(crate) struct EventLoop {
    host: HostRuntime,
    started: Option<StartSignal>,
    commands: mpsc::Receiver<LoopCommand>,
    /// A command that waits for earlier requests, or for the end of a freeze. No later one is
    /// received meanwhile.
    next_command: Option<LoopCommand>,
    waiters: Waiters,
    clients: Clients,
    /// Present if the broker is RabbitMQ.
    transport: Option<Box<dyn Transport>>,
    bus: BusConnection,
    operations: Operations,
    recycler: Recycler,
    reporter: StatusPublisher,
}

impl EventLoop {
    pub(crate) fn new(
        host: HostRuntime,
        LoopChannels { started, commands, reporter }: LoopChannels,
        runtime: &Runtime,
        (broker, transport): (Arc<dyn Broker>, Option<Box<dyn Transport>>),
        options: &ReplicaOptions,
    ) -> Self {
        let attachment = Attachment { name: host.name().to_owned(), retention_ms: options.config.retention_ms };
        Self {
            started: Some(started),
            commands,
            next_command: None,
            waiters: Waiters::default(),
            clients: Clients::new(),
            operations: Operations::new(options, broker.bucket()),
            transport,
            bus: BusConnection::new(broker, attachment),
            recycler: Recycler::new(runtime, options),
            reporter,
            host,
        }
    }

    /// Runs the replica until it stops. Cancelling this future kills the replica.
    pub(crate) async fn run(mut self) {
        let Err(ended) = self.run_loop().await;
        if ended == Ended::Left {
            notify(&mut self.waiters.leaving);
        } else if self.started.is_none() {
            log::write(self.host.name(), "info", &format!("stopped: {ended}"));
        }
        self.reporter.end(ended);
    }

    async fn run_loop(&mut self) -> Result<Infallible, Ended> {
        loop {
            let timeout = self.take_turn().await?;
            if timeout != Some(Duration::ZERO) && (self.finish_commands() || self.recycler.advance(&mut self.host)) {
                continue;
            }
            self.wait([timeout, self.recycler.timeout()].into_iter().flatten().min()).await?;
        }
    }

    /// Polls the runtime, and performs or begins its commands. Returns when to poll again.
    async fn take_turn(&mut self) -> Result<Option<Duration>, Ended> {
        self.clients.cancel_abandoned(&mut self.host);
        self.operations.note_other_deltas(&mut self.host);
        let (outputs, mut timeout) = self.host.poll_native();
        self.operations.share_bucket_identity(&mut self.host);
        self.note_started();
        if let Some(lost) = self.host.replica::<Instance>().lost() {
            return Err(Ended::Lost(lost.clone()));
        }
        if let Some(((session, _), transport)) = self.host.session().zip(self.transport.as_mut()) {
            session.take_commands().into_iter().for_each(|command| transport.perform(command));
        } else if let Some(link) = self.host.link()
            && self.bus.perform_all(link).await
        {
            timeout = Some(Duration::ZERO);
        }
        // The process may be frozen as soon as the replica appears frozen.
        let state = self.host.inspect();
        if !state.is_closing {
            self.reporter.publish(&state);
        }
        outputs.into_iter().try_for_each(|output| self.send(output))?;
        Ok(timeout)
    }

    fn note_started(&mut self) {
        if self.started.is_some()
            && let Inspection { incarnation: Some(incarnation), failure: None, .. } = self.host.inspect()
        {
            self.started.take().into_iter().for_each(|started| drop(started.send(Ok(incarnation))));
        }
    }

    fn send(&mut self, output: Output) -> Result<(), Ended> {
        let name = self.host.name();
        match output {
            Output::Response(id, response) => self.clients.respond(id, response),
            Output::Dropped(id, _, is_applied) => self.clients.fail(id, is_applied),
            Output::Command(Command::CloseStream(id)) => self.clients.fail(id, false),
            Output::Native(NativeCommand::Update(id, response)) => self.clients.update(id, response),
            Output::Command(Command::Log((level, message))) => log::write(name, &level, &message),
            Output::Command(Command::Started) => log::write(name, "info", "started"),
            Output::Command(Command::Ready) => log::write(name, "info", "complete"),
            Output::Command(Command::Suspended(_)) => notify(&mut self.waiters.finishing),
            Output::Command(Command::Stopped(_)) => return Err(self.end()),
            Output::Command(command) => self.operations.begin_in_directory(command),
            Output::Native(command) => self.operations.begin(command, name),
            Output::Event(..) => unreachable!("the engine opens no event streams in the runtime"),
        }
        Ok(())
    }

    /// Returns why the runtime has stopped.
    fn end(&mut self) -> Ended {
        let Some(Failure { kind, reason }) = self.host.inspect().failure.cloned() else { return Ended::Left };
        match kind {
            FailureKind::Unreachable => Ended::Refused(BrokerError::Unreachable(reason)),
            FailureKind::Rejected | FailureKind::Bucket => Ended::Refused(BrokerError::Refused(reason)),
            FailureKind::TakenOver => Ended::Refused(BrokerError::TakenOver),
            FailureKind::Data => Ended::Lost(not_started(reason)),
            FailureKind::Config => {
                self.started.take().into_iter().for_each(|started| drop(started.send(Err(reason.clone()))));
                Ended::Lost(not_started(reason))
            }
            // The report shows what is missing.
            FailureKind::Shutdown => Ended::Left,
        }
    }

    /// Waits for the next event, and reports it to the runtime.
    async fn wait(&mut self, timeout: Option<Duration>) -> Result<(), Ended> {
        let is_held = self.next_command.is_some() || self.recycler.timeout().is_some();
        let takes_commands = self.host.inspect().is_ready && !is_held;
        tokio::select! {
            command = self.commands.recv(), if takes_commands => self.accept_all(command.ok_or(Ended::Killed)?).await,
            Some(input) = OptionFuture::from(self.transport.as_mut().map(|transport| transport.next())) => {
                let (session, now_ms) = self.host.session().expect("a transport has a session");
                input.report(session, now_ms);
            }
            () = self.bus.receive(self.host.link()) => {}
            completion = self.operations.next() => completion.report(&mut self.host),
            id = self.clients.next_unsubscribed() => self.clients.unsubscribe(id, &mut self.host),
            () = clock::wait(timeout) => {}
        }
        Ok(())
    }

    /// Accepts a command and those that are queued behind it. Under load, a turn for each would
    /// cost more than serving them.
    async fn accept_all(&mut self, first: LoopCommand) {
        self.accept(first);
        for _ in 1..COMMANDS_PER_TURN {
            let is_open = self.next_command.is_none() && self.host.inspect().driver.is_awake();
            let Some(command) = is_open.then(|| self.commands.try_recv().ok()).flatten() else { return };
            self.accept(command);
        }
        // If HTTP I/O shares this thread, let it send responses and receive confirms.
        yield_now().await;
    }

    fn accept(&mut self, command: LoopCommand) {
        let Inspection { is_leaving, driver, .. } = self.host.inspect();
        let is_draining = driver.is_draining();
        match command {
            LoopCommand::Peek(request, responder) => {
                let response = self.host.peek(&request.convert());
                if let (Some(response), None) = (response, self.host.replica::<Instance>().lost()) {
                    drop(responder.send(response.into()));
                }
            }
            // The closed channel shows the caller that its command was not executed.
            _ if is_leaving => {}
            LoopCommand::Request(request) if !is_draining => self.clients.submit(&mut self.host, request),
            command => {
                if command.needs_awake_replica() {
                    self.host.control(|driver, now| driver.hurry(now));
                }
                self.next_command = Some(command);
            }
        }
    }

    /// Notifies the callers whose commands have taken effect, and runs the one that has waited.
    /// Returns whether there was one.
    fn finish_commands(&mut self) -> bool {
        let Inspection { is_ready: true, driver, .. } = self.host.inspect() else { return false };
        let is_draining = driver.is_draining();
        if !is_draining {
            notify(&mut self.waiters.settling);
        }
        match self.next_command.take_if(|command| !(is_draining && command.needs_awake_replica())) {
            Some(LoopCommand::Control(control, done)) => self.control(control, done),
            Some(command) => self.accept(command),
            None => return false,
        }
        true
    }

    fn control(&mut self, control: Control, done: oneshot::Sender<()>) {
        let (host, Waiters { settling, finishing, leaving }) = (&mut self.host, &mut self.waiters);
        match control {
            Control::Wake(until_ms) => host.control(|driver, now| driver.wake(Some(until_ms), now)),
            Control::KeepPolling(period) => host.control(|driver, now| driver.keep_polling(period, now)),
            Control::Suspend(timeout) => host.control(|driver, now| driver.suspend(timeout, now)),
            Control::Grant(grant) => {
                host.grant(grant);
                finishing.retain(|done| !done.is_closed());
                // A late request must not reopen the invocation, since no other finish would
                // follow.
                if !finishing.is_empty() {
                    host.end_invocation();
                }
            }
            Control::Finish => {
                host.end_invocation();
                return finishing.push(done);
            }
            Control::Leave(timeout) => {
                host.leave(timeout);
                return leaving.push(done);
            }
            Control::Deliver(bodies) => return host.deliver(bodies, move || notify(&mut vec![done])),
        }
        settling.push(done);
    }
}

impl Drop for EventLoop {
    fn drop(&mut self) {
        // A caller whose request fails must find the replica stopped.
        self.reporter.end(Ended::Killed);
        self.clients.fail_all(&self.host);
    }
}

fn notify(waiters: &mut Vec<oneshot::Sender<()>>) {
    // A caller may have dropped its receiver.
    take(waiters).into_iter().for_each(|done| _ = done.send(()));
}
