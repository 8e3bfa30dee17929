//! `dayfly up` on a free port, for a test.

use std::io::{self, BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::{env, thread};

use anyhow::{Context, Result};
use serde_json::Value;

/// Dropping it ends it.
pub struct LocalCluster {
    process: Child,
    /// Host and port.
    pub address: String,
}

impl LocalCluster {
    pub fn start(program: &Path, arguments: &[&str]) -> Result<Self> {
        // Nothing of this environment may help it.
        Self::run(Command::new(program).env_clear(), arguments)
    }

    /// Has the program compile its component into the user's cache. Else the first tests would all do so at once, and run out of time.
    pub fn fill_cache(program: &Path) -> Result<()> {
        let places = ["HOME", "XDG_CACHE_HOME"].into_iter().filter_map(|name| Some((name, env::var_os(name)?)));
        Self::run(Command::new(program).env_clear().envs(places), &[]).map(drop)
    }

    fn run(up: &mut Command, arguments: &[&str]) -> Result<Self> {
        up.args(["up", "--json", "--listen", "127.0.0.1:0"]).args(arguments).stdout(Stdio::piped());
        let process = up.spawn().with_context(|| format!("cannot run {}", up.get_program().display()))?;
        let mut cluster = Self { process, address: String::new() };
        let mut lines = BufReader::new(cluster.process.stdout.take().context("a piped output is there")?);
        let mut first = String::new();
        lines.read_line(&mut first)?;
        // It goes on to write a line a second, which would fill the pipe.
        thread::spawn(move || io::copy(&mut lines, &mut io::sink()));
        let first: Value = serde_json::from_str(&first).context("`dayfly up` did not start")?;
        let address = first["listening"].as_str().and_then(|url| url.strip_prefix("http://"));
        cluster.address = address.context("`dayfly up` does not say where it listens")?.to_owned();
        Ok(cluster)
    }
}

impl Drop for LocalCluster {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
