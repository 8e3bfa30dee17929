//! The clock, network and input of the keeper's event loop. Tests replace them by a simulation.

use std::io::{self, BufRead};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread;
use std::time::{Duration, Instant};

use dayfly_common::clock::system_now_ms;

use super::call::WakeClient;
use super::response::WakeEvent;
use super::target::WakeTarget;

/// Stack size of a wake thread. Kept small because there is one thread per pending request.
const STACK_BYTES: usize = 512 * 1_024;

pub enum KeeperEvent {
    Outcome { id: u64, outcome: WakeEvent },
    Line(String),
    Signal,
}

/// Everything that the keeper needs from the outside world, apart from its output.
pub trait KeeperEnvironment {
    /// Returns the time since the start of `dayfly keep`.
    fn elapsed(&self) -> Duration;

    /// Returns the wall-clock time in Unix milliseconds.
    fn unix_ms(&self) -> u64;

    /// Starts a wake request, whose outcomes arrive as events with `id`. See [`WakeClient::wake`].
    fn send_wake(&mut self, id: u64, target: &WakeTarget) -> io::Result<()>;

    /// Waits for the next event. Returns `None` if there is none within `timeout`.
    fn next_event(&mut self, timeout: Duration) -> Option<KeeperEvent>;
}

/// The system's clocks, a thread per wake request, and the process's signals and stdin.
pub struct ProcessEnvironment {
    client: WakeClient,
    began: Instant,
    sender: Sender<KeeperEvent>,
    events: Receiver<KeeperEvent>,
}

impl ProcessEnvironment {
    /// Installs the signal handler and starts reading stdin.
    pub fn new(client: WakeClient) -> anyhow::Result<Self> {
        let (sender, events) = channel();
        ctrlc::set_handler({
            let sender = sender.clone();
            // Sending fails only if the event loop has already exited, so the signal can be
            // ignored.
            move || drop(sender.send(KeeperEvent::Signal))
        })?;
        spawn_stdin_reader(sender.clone())?;
        Ok(Self { client, began: Instant::now(), sender, events })
    }
}

impl KeeperEnvironment for ProcessEnvironment {
    fn elapsed(&self) -> Duration {
        self.began.elapsed()
    }

    fn unix_ms(&self) -> u64 {
        system_now_ms()
    }

    fn send_wake(&mut self, id: u64, target: &WakeTarget) -> io::Result<()> {
        let (client, sender, target) = (self.client.clone(), self.sender.clone(), target.clone());
        thread::Builder::new().name("wake".to_owned()).stack_size(STACK_BYTES).spawn(move || {
            client.wake(&target, |outcome| {
                // Sending fails only if the event loop has already exited, and then the result is
                // not needed.
                let _ = sender.send(KeeperEvent::Outcome { id, outcome });
            });
        })?;
        Ok(())
    }

    fn next_event(&mut self, timeout: Duration) -> Option<KeeperEvent> {
        // The only possible error is the timeout, because `self` holds a sender.
        self.events.recv_timeout(timeout).ok()
    }
}

fn spawn_stdin_reader(sender: Sender<KeeperEvent>) -> io::Result<()> {
    thread::Builder::new().name("input".to_owned()).spawn(move || {
        for line in io::stdin().lock().lines().map_while(Result::ok) {
            if sender.send(KeeperEvent::Line(line)).is_err() {
                return;
            }
        }
    })?;
    Ok(())
}
