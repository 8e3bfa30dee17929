//! The commands that wait for `poll`. Clients with the same response share its body until then, and
//! each `poll` copies only a bounded amount, because WebAssembly memory never shrinks.

use std::collections::VecDeque;
use std::rc::Rc;

use dayfly_common::http::wait::EVENT_END;

use crate::message::{PlainResponse, text};
use crate::wit::Command;

/// One `poll` returns this many bytes of bodies, and at most one body more.
const TURN_BYTES: usize = 1 << 20;

/// A server-sent event.
pub struct SharedEvent {
    pub prefix: Vec<u8>,
    pub body: Rc<Vec<u8>>,
}

enum Output {
    Command(Command),
    Response(u32, PlainResponse),
    Event(u32, SharedEvent),
}

impl Output {
    fn bytes(&self) -> usize {
        match self {
            Self::Command(_) => 0,
            Self::Response(_, PlainResponse { body, .. }) | Self::Event(_, SharedEvent { body, .. }) => body.len(),
        }
    }

    fn into_command(self) -> Command {
        match self {
            Self::Command(command) => command,
            Self::Response(id, response) => Command::Respond(response.into_wit(id)),
            Self::Event(id, event) => {
                Command::WriteStream((id, text([&event.prefix, &event.body[..], EVENT_END].concat())))
            }
        }
    }
}

#[derive(Default)]
pub struct CommandQueue {
    outputs: VecDeque<Output>,
    bytes: usize,
}

impl CommandQueue {
    pub fn push(&mut self, command: Command) {
        self.add(Output::Command(command));
    }

    pub fn push_response(&mut self, id: u32, response: PlainResponse) {
        self.add(Output::Response(id, response));
    }

    pub fn push_event(&mut self, id: u32, event: SharedEvent) {
        self.add(Output::Event(id, event));
    }

    fn add(&mut self, output: Output) {
        self.bytes += output.bytes();
        self.outputs.push_back(output);
    }

    /// Returns whether no further request may run before the next `poll`.
    pub fn is_full(&self) -> bool {
        self.bytes >= TURN_BYTES
    }

    /// Moves the commands of one `poll` to `commands`.
    pub fn take_turn(&mut self, commands: &mut Vec<Command>) {
        let before = self.bytes;
        while before - self.bytes < TURN_BYTES
            && let Some(output) = self.outputs.pop_front()
        {
            self.bytes -= output.bytes();
            commands.push(output.into_command());
        }
    }
}
