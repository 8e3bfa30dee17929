//! Lambda functions that use the counter `n` through a client library, as an application would.
//!
//! An event has an `op` (`none`, `read`, `write`, or `until` with a `goal`), and may have `work_ms`
//! and `timeout_ms`. The response is `{"value"}` or `{"error"}`.

use std::path::Path;

use anyhow::Result;

use crate::function::{FunctionCode, layer_directory};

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
