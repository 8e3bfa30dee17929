//! Lambda functions that use the counter `n` through a client library, as an application would.
//!
//! An event has an `op` (`none`, `read`, `write`, or `until` with a `goal`), and may have `work_ms`
//! and `timeout_ms`. The response is `{"value"}` or `{"error"}`.

use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::Result;

use crate::function::{FunctionCode, layer_directory};
use crate::node::NodeProcess;

/// The counter's path in the HTTP API.
pub const PATH: &str = "/v1/data/gcounter/n";

/// How the function reaches a replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CounterFunction {
    /// A Python handler with the layer.
    Layer,
    /// A Node.js handler with the npm package, wrapped in `db.lambda`.
    Npm,
    /// A Node.js handler with the npm package and no wrapper.
    NpmUnwrapped,
    /// A Python handler that calls the replica in the variable `REPLICA_URL`.
    Remote,
}

impl CounterFunction {
    /// Returns the function's code.
    pub fn code(self) -> Result<FunctionCode> {
        let root = concat!(env!("CARGO_MANIFEST_DIR"), "/..");
        let node = |mode| FunctionCode::command(["node", &format!("{root}/hosts/node/test/lambda/counter.js"), mode]);
        let python = || -> Result<FunctionCode> {
            let mut code = FunctionCode::python(&Path::new(root).join("tests/lambda/counter.handler"))?;
            code.variables.push(("PYTHONPATH".to_owned(), format!("{root}/tests/lambda:{root}/clients/python/src")));
            Ok(code)
        };
        Ok(match self {
            Self::Layer => python()?.with_layer(layer_directory()?),
            Self::Npm => node("wrapped"),
            Self::NpmUnwrapped => node("unwrapped"),
            Self::Remote => python()?,
        })
    }
}

/// Runs `check` while a client increments the counter at `node` about 50 times a second.
pub fn while_incrementing(node: &NodeProcess, check: impl FnOnce() -> Result<()>) -> Result<()> {
    let (mut client, is_done) = (node.client()?, AtomicBool::new(false));
    thread::scope(|scope| {
        let writer = scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                client.send("POST", PATH, &[], br#"{"increment":1}"#)?;
                thread::sleep(Duration::from_millis(20));
            }
            anyhow::Ok(())
        });
        let outcome = check();
        is_done.store(true, Ordering::Relaxed);
        writer.join().expect("writing does not panic").and(outcome)
    })
}
