//! Runs Redis with an append-only file behind webdis, an HTTP front end, as the baseline.

use std::fs;
use std::net::TcpStream;
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use dayfly_test_support::ScratchPath;
use dayfly_test_support::port::free_port;
use serde_json::json;

/// Maximum time for each server to start listening.
const TIMEOUT: Duration = Duration::from_secs(10);

/// A running Redis and webdis pair. Dropping it kills both processes.
pub struct Redis {
    processes: Vec<Child>,
    directory: ScratchPath,
    /// The base URL of webdis.
    pub url: String,
}

impl Redis {
    /// Starts Redis and webdis on free loopback ports, with an empty database. `sync` sets
    /// `appendfsync`.
    pub fn start(sync: &str) -> Result<Self> {
        let directory = ScratchPath::new("redis");
        fs::create_dir_all(&directory)?;
        let (redis, webdis) = (free_port()?, free_port()?);
        let mut started = Self { processes: Vec::new(), directory, url: format!("http://127.0.0.1:{webdis}") };
        let mut server = Command::new("redis-server");
        server.args([
            "--port",
            &redis.to_string(),
            "--bind",
            "127.0.0.1",
            "--save",
            "",
            "--appendonly",
            "yes",
            "--appendfsync",
            sync,
            "--dir",
        ]);
        server.arg(&*started.directory);
        started.run(server, redis)?;
        let settings = started.directory.join("webdis.json");
        let log = started.directory.join("webdis.log");
        let config = json!({
            "redis_host": "127.0.0.1", "redis_port": redis, "redis_auth": null, "http_host": "127.0.0.1", "http_port": webdis,
            "threads": 2, "pool_size": 10, "daemonize": false, "websockets": false, "database": 0, "verbosity": 1, "logfile": log,
        });
        fs::write(&settings, config.to_string())?;
        let mut front = Command::new("webdis");
        front.arg(&settings);
        started.run(front, webdis)?;
        Ok(started)
    }

    fn run(&mut self, mut command: Command, port: u16) -> Result<()> {
        let child = command.stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        self.processes.push(child.with_context(|| format!("{:?}", command.get_program()))?);
        let until = Instant::now() + TIMEOUT;
        while TcpStream::connect(("127.0.0.1", port)).is_err() {
            ensure!(Instant::now() < until, "{:?} does not listen on port {port}", command.get_program());
            thread::sleep(Duration::from_millis(20));
        }
        Ok(())
    }
}

impl Drop for Redis {
    fn drop(&mut self) {
        for process in self.processes.iter_mut().rev() {
            // Ignore errors, since the process may have exited already.
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}
