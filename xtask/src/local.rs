//! Runs `dayfly up` on a free port for a test.

use std::io::{self, BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::{env, thread};

use anyhow::{Context, Result};
use serde_json::Value;

/// A running `dayfly up` process, which is killed on drop.
pub struct LocalCluster {
    process: Child,
    /// The `host:port` on which the cluster listens.
    pub address: String,
}

impl LocalCluster {
    /// Runs the binary once so that it compiles the component into the user's cache. Otherwise the
    /// first tests would all compile it concurrently and time out.
    pub fn warm_cache(program: &Path) -> Result<()> {
        Self::start(program, &[]).map(drop)
    }

    pub fn start(program: &Path, arguments: &[&str]) -> Result<Self> {
        // Keep only the variables that locate the cache, to check that the binary needs no others.
        let variables = ["HOME", "XDG_CACHE_HOME"].into_iter().filter_map(|name| Some((name, env::var_os(name)?)));
        let mut up = Command::new(program);
        up.env_clear().envs(variables);
        up.args(["up", "--json", "--listen", "127.0.0.1:0", "--data", ":memory:"])
            .args(arguments)
            .stdout(Stdio::piped());
        let process = up.spawn().with_context(|| format!("cannot run {}", up.get_program().display()))?;
        let mut cluster = Self { process, address: String::new() };
        let mut lines = BufReader::new(cluster.process.stdout.take().context("stdout is not piped")?);
        let mut first = String::new();
        lines.read_line(&mut first)?;
        // Keep draining stdout: the process prints a line every second, and would block on a full
        // pipe.
        thread::spawn(move || io::copy(&mut lines, &mut io::sink()));
        let first: Value = serde_json::from_str(&first).context("`dayfly up` did not start")?;
        let address = first["listening"].as_str().and_then(|url| url.strip_prefix("http://"));
        cluster.address = address.context("`dayfly up` did not print its listening address")?.to_owned();
        Ok(cluster)
    }
}

impl Drop for LocalCluster {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
