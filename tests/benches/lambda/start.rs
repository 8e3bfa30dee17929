//! Measures the time from process start until the function requests its first event.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::sync::mpsc::{self, Sender};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use dayfly_tests::function::bootstrap_file;
use dayfly_tests::platform::{Pid, ProcessMemory};
use serde::Serialize;

/// Number of timed starts, after one warm-up start.
const RUNS: usize = 20;
/// Maximum time to wait for one start.
const TIMEOUT: Duration = Duration::from_secs(30);

/// The startup times of the function.
#[derive(Clone, Debug, Serialize)]
pub struct StartupTimes {
    /// Number of timed starts.
    pub runs: usize,
    /// Median startup time in milliseconds.
    pub p50_ms: f64,
    /// Maximum startup time in milliseconds.
    pub max_ms: f64,
    /// Memory use of the process when it requests its first event.
    pub memory: ProcessMemory,
}

/// A child process that is killed on drop.
struct TimedProcess(Child);

impl Drop for TimedProcess {
    fn drop(&mut self) {
        // Ignore errors, since the process may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Times repeated starts, after one untimed start that fills the page cache.
pub fn measure() -> Result<StartupTimes> {
    time_start()?;
    let mut times = Vec::new();
    let mut memory = None;
    for _ in 0..RUNS {
        let (time, usage) = time_start()?;
        times.push(time.as_secs_f64() * 1e3);
        memory = Some(usage);
    }
    times.sort_by(f64::total_cmp);
    let memory = memory.context("no start was timed")?;
    Ok(StartupTimes { runs: RUNS, p50_ms: times[RUNS.div_ceil(2) - 1], max_ms: times[RUNS - 1], memory })
}

fn time_start() -> Result<(Duration, ProcessMemory)> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let address = listener.local_addr()?;
    let (sender, receiver) = mpsc::channel();
    thread::spawn(move || {
        // This thread is never stopped. It blocks in `accept` until the benchmark exits.
        for stream in listener.incoming().map_while(Result::ok) {
            let sender = sender.clone();
            thread::spawn(move || serve(stream, &sender));
        }
    });
    let mut command = Command::new(bootstrap_file()?);
    command
        .env_clear()
        .env("AWS_LAMBDA_RUNTIME_API", address.to_string())
        .env("AWS_LAMBDA_FUNCTION_NAME", "dayfly")
        .env("AWS_LAMBDA_FUNCTION_VERSION", "$LATEST")
        .env("AWS_LAMBDA_FUNCTION_MEMORY_SIZE", "256")
        .env("AWS_REGION", "eu-north-1")
        // Never contacted: the function connects on its first event, and it receives none.
        .env("DAYFLY_BROKER", "amqp://localhost")
        .stdin(Stdio::null());
    if let Ok(directory) = std::env::var("DAYFLY_COMPONENT_DIR") {
        command.env("DAYFLY_COMPONENT_DIR", directory);
    }
    let begun = Instant::now();
    let process = TimedProcess(command.spawn()?);
    match receiver.recv_timeout(TIMEOUT) {
        Ok(requested_at) => Ok((requested_at - begun, Pid::new(process.0.id()).memory()?)),
        Err(_) => bail!("no event was requested within {TIMEOUT:?}; is DAYFLY_BOOTSTRAP the packaged binary?"),
    }
}

/// Serves a minimal Lambda runtime API. Accepts extension registration, and reports the arrival
/// time of each request for an event without responding to it.
fn serve(stream: TcpStream, sender: &Sender<Instant>) -> Option<()> {
    let mut reader = BufReader::new(stream);
    loop {
        let mut first = String::new();
        if reader.read_line(&mut first).ok()? == 0 {
            return None;
        }
        let received_at = Instant::now();
        let mut length = 0;
        loop {
            let mut line = String::new();
            reader.read_line(&mut line).ok()?;
            let line = line.trim().to_ascii_lowercase();
            if line.is_empty() {
                break;
            }
            if let Some(value) = line.strip_prefix("content-length:") {
                length = value.trim().parse().ok()?;
            }
        }
        let mut body = vec![0; length];
        reader.read_exact(&mut body).ok()?;
        if first.contains("/runtime/invocation/next") {
            sender.send(received_at).ok()?;
        } else if first.contains("/extension/register") {
            let body = r#"{"functionName":"dayfly","functionVersion":"$LATEST","handler":"bootstrap"}"#;
            let head = "HTTP/1.1 200 OK\r\ncontent-type: application/json\r\nlambda-extension-identifier: one\r\n";
            let response = format!("{head}content-length: {}\r\n\r\n{body}", body.len());
            reader.get_mut().write_all(response.as_bytes()).ok()?;
        }
    }
}
