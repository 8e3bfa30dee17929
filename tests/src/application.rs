//! Runs Dayfly's Spin application in a child process, under `spin-emulator` or the real `spin up`.

use std::env;
use std::fs;
use std::net::{Ipv4Addr, TcpStream, ToSocketAddrs};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use dayfly_conformance::http::{TestRequest, TestResponse};
use dayfly_test_support::ScratchPath;
use dayfly_test_support::poll::{TIMEOUT, await_that};
use serde_json::Value;

use crate::client::RawHttpClient;
use crate::node::broker_url;
use crate::status::StatusResponse;
use dayfly_test_support::port::free_port;

/// The environment variable with the directory of the Spin 4.1 package. Set by xtask/src/spin.rs.
const PACKAGE_VARIABLE: &str = "DAYFLY_SPIN_PACKAGE";
/// The environment variable with the path of the `spin` binary, if it is installed.
const SPIN_VARIABLE: &str = "DAYFLY_SPIN";
const POLL: Duration = Duration::from_millis(20);

/// The runtime that hosts a Spin application.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SpinRuntime {
    /// This repository's `spin-emulator`.
    Emulator,
    /// The real Spin, started with `spin up`.
    Real,
}

impl SpinRuntime {
    /// Runs a test on the emulator, and on the real Spin if `DAYFLY_SPIN` is set.
    pub fn on_each(test: impl Fn(Self) -> Result<()>) -> Result<()> {
        let mut runtimes = [Self::Emulator, Self::Real].into_iter().filter(|it| it.unavailable_reason().is_none());
        runtimes.try_for_each(|runtime| test(runtime).with_context(|| format!("on {runtime:?}")))
    }

    /// Returns the reason why this runtime is unavailable, or `None` if it can be used.
    pub fn unavailable_reason(self) -> Option<&'static str> {
        (self == Self::Real && env::var_os(SPIN_VARIABLE).is_none()).then_some("no spin: set DAYFLY_SPIN")
    }

    /// Returns the arguments that make the runtime replace an instance after `requests` requests.
    /// The emulator then also cancels the instance's background tasks, as Spin 4.0 does.
    pub fn recycling_after(self, requests: &str) -> Vec<&str> {
        match self {
            Self::Emulator => vec!["--drop-background-work", "--max-requests", requests],
            Self::Real => vec!["--max-instance-reuse-count", requests],
        }
    }
}

/// A temporary directory for an application's key-value store. It survives restarts of the
/// application, and is deleted on drop.
#[derive(Debug)]
pub struct SpinStateDirectory(ScratchPath);

impl SpinStateDirectory {
    /// Creates an empty state directory.
    pub fn new() -> Result<Self> {
        let directory = ScratchPath::new("spin");
        fs::create_dir_all(directory.join("state"))?;
        Ok(Self(directory))
    }

    /// Returns the path of the key-value store.
    pub fn state(&self) -> PathBuf {
        self.0.join("state")
    }

    fn log(&self) -> PathBuf {
        self.0.join("platform.log")
    }
}

/// A running Spin application. Dropping it kills the runtime process and all its instances.
#[derive(Debug)]
pub struct SpinApplication {
    child: Child,
    url: String,
    control: Option<String>,
}

impl SpinApplication {
    /// Starts an application that joins `cluster` on the test broker, and waits until it listens.
    /// `variables` sets additional Spin variables.
    pub fn start(
        platform: SpinRuntime,
        cluster: &str,
        state: &SpinStateDirectory,
        variables: &[(&str, &str)],
    ) -> Result<Self> {
        Self::start_in_cluster(platform, cluster, state, variables, &[])
    }

    /// Like [`Self::start`], with additional command-line arguments for the Spin runtime.
    pub fn start_in_cluster(
        platform: SpinRuntime,
        cluster: &str,
        state: &SpinStateDirectory,
        variables: &[(&str, &str)],
        arguments: &[&str],
    ) -> Result<Self> {
        let broker = broker_url()?;
        let address = broker_address(&broker)?;
        let defaults = [("broker", &*broker), ("broker_address", &*address), ("cluster", cluster)];
        Self::start_with(platform, state, &[&defaults[..], variables].concat(), arguments)
    }

    /// Starts an application with only the given variables and runtime arguments, and waits until
    /// it listens.
    pub fn start_with(
        platform: SpinRuntime,
        state: &SpinStateDirectory,
        variables: &[(&str, &str)],
        arguments: &[&str],
    ) -> Result<Self> {
        let log = fs::File::options().create(true).append(true).open(state.log())?;
        let (mut command, port) = match platform {
            SpinRuntime::Emulator => (emulator_command()?, 0),
            SpinRuntime::Real => spin_up_command()?,
        };
        command.args(["--listen", &format!("127.0.0.1:{port}"), "--state-dir"]).arg(state.state()).args(arguments);
        // Tests call the public route without a token, unless they set this variable themselves.
        let open = Some(("allow_anonymous", "true")).filter(|(open, _)| variables.iter().all(|(name, _)| name != open));
        for (name, value) in variables.iter().chain(&open) {
            command.args(["--variable", &format!("{name}={value}")]);
        }
        let (stdout_path, stderr) = (state.0.join("platform.stdout"), log);
        command.stdin(Stdio::null()).stdout(fs::File::create(&stdout_path)?).stderr(stderr);
        // `spin up` spawns a child process. A process group lets one signal reach both.
        let child = command.process_group(0).spawn().with_context(|| format!("{:?}", command.get_program()))?;
        let mut application = Self { child, url: format!("http://127.0.0.1:{port}"), control: None };
        // Allow extra time, because the first start compiles the application.
        let until = Instant::now() + 5 * TIMEOUT;
        let log = || fs::read_to_string(state.log()).unwrap_or_default();
        while !application.is_listening(platform, &stdout_path, port)? {
            if let Some(exit_status) = application.child.try_wait()? {
                bail!("the Spin runtime exited: {exit_status}: {}", log());
            }
            ensure!(Instant::now() < until, "the Spin runtime is not listening: {}", log());
            thread::sleep(POLL);
        }
        Ok(application)
    }

    /// Returns whether the application is listening. For the emulator, also records the addresses
    /// that it printed.
    fn is_listening(&mut self, platform: SpinRuntime, stdout: &Path, port: u16) -> Result<bool> {
        if platform == SpinRuntime::Real {
            return Ok(TcpStream::connect((Ipv4Addr::LOCALHOST, port)).is_ok());
        }
        let stdout = fs::read_to_string(stdout)?;
        let Some((first, _)) = stdout.split_once('\n') else { return Ok(false) };
        let line: Value = serde_json::from_str(first).with_context(|| format!("no JSON: {first}"))?;
        let address = |name: &str| line[name].as_str().with_context(|| format!("no {name}: {first}"));
        self.url = format!("http://{}", address("listening")?);
        self.control = Some(format!("http://{}", address("control")?));
        Ok(true)
    }

    /// Returns the application's base URL.
    pub fn url(&self) -> &str {
        &self.url
    }

    /// Returns the runtime's process id. For the real Spin, this is the parent of the serving
    /// process.
    pub fn id(&self) -> u32 {
        self.child.id()
    }

    /// Returns the runtime's exit status, or `None` if it is still running.
    pub fn exit_status(&mut self) -> Result<Option<std::process::ExitStatus>> {
        Ok(self.child.try_wait()?)
    }

    /// Creates an HTTP client for the application.
    pub fn client(&self) -> Result<RawHttpClient> {
        RawHttpClient::new(&self.url)
    }

    /// Sends `request` to the application and returns the response.
    pub fn request(&self, request: &TestRequest) -> Result<TestResponse> {
        self.client()?.request(request)
    }

    /// Sends a GET request for `path` to the application.
    pub fn get(&self, path: &str) -> Result<TestResponse> {
        self.client()?.get(path)
    }

    /// Like [`Self::get`], but waits for an instance that has loaded the data.
    pub fn read(&self, path: &str) -> Result<TestResponse> {
        with_retries(|| self.get(path))
    }

    /// Like [`Self::post_once`], but waits for an instance that applies the request.
    pub fn post(&self, path: &str, body: &Value) -> Result<TestResponse> {
        with_retries(|| self.post_once(path, body))
    }

    /// Sends a POST request with a JSON body to the application.
    pub fn post_once(&self, path: &str, body: &Value) -> Result<TestResponse> {
        let headers = [("content-type".to_owned(), b"application/json".to_vec())];
        self.client()?.send("POST", path, &headers, body.to_string().as_bytes())
    }

    /// Returns the status of whichever instance handles the request.
    pub fn status(&self) -> Result<StatusResponse> {
        let response = self.read("/v1/status")?;
        ensure!(response.status == 200, "{} {}", response.status, String::from_utf8_lossy(&response.body));
        serde_json::from_slice(&response.body).context("the status does not match docs/reference/http-api.md")
    }

    /// Sends a request that keeps an instance running for `seconds`, and returns the status reports
    /// that the instance streamed in that time.
    pub fn linger(&self, seconds: u64) -> Result<Vec<Value>> {
        linger(&mut self.client()?, seconds)
    }

    /// Sends a background request that keeps a Spin instance running for `seconds`.
    pub fn begin_linger(&self, seconds: u64) -> Result<()> {
        let mut client = self.client()?;
        // The result is ignored, since the request may fail when the application is stopped.
        thread::spawn(move || linger(&mut client, seconds));
        Ok(())
    }

    /// Waits until one of the application's replicas reports that it has finished bootstrapping.
    pub fn await_bootstrap(&self) -> Result<()> {
        let until = Instant::now() + TIMEOUT;
        while !self.status()?.complete {
            ensure!(Instant::now() < until, "the replica did not finish bootstrapping: {:?}", self.status()?);
            thread::sleep(POLL);
        }
        Ok(())
    }

    /// Returns the runtime's metrics. Only the emulator supports this.
    pub fn stats(&self) -> Result<Value> {
        let response = self.control()?.get("/stats")?;
        ensure!(response.status == 200, "{response:?}");
        Ok(serde_json::from_slice(&response.body)?)
    }

    /// Makes the runtime drop all instances. Only the emulator supports this.
    pub fn evict(&self) -> Result<()> {
        self.command("/evict")
    }

    /// Makes the key-value store stop or resume responding. Only the emulator supports this.
    pub fn stall_store(&self, is_stalled: bool) -> Result<()> {
        self.command(if is_stalled { "/stall" } else { "/resume" })
    }

    fn command(&self, path: &str) -> Result<()> {
        let response = self.control()?.send("POST", path, &[], b"")?;
        ensure!(response.status < 300, "{response:?}");
        Ok(())
    }

    /// Returns a client of the emulator's control port, which also stands for another component.
    pub fn control(&self) -> Result<RawHttpClient> {
        RawHttpClient::new(self.control.as_deref().context("only the emulator has a control server")?)
    }

    /// Freezes the runtime and all its instances with SIGSTOP.
    pub fn freeze(&self) -> Result<()> {
        self.signal("STOP")
    }

    /// Resumes the frozen runtime with SIGCONT.
    pub fn thaw(&self) -> Result<()> {
        self.signal("CONT")
    }

    /// Kills the runtime and all its instances with SIGKILL.
    pub fn kill(mut self) -> Result<()> {
        self.signal("KILL")?;
        self.child.wait()?;
        Ok(())
    }

    fn signal(&self, signal: &str) -> Result<()> {
        let group = format!("-{}", self.child.id());
        let sent = Command::new("kill").args([&format!("-{signal}"), "--", &group]).status()?;
        ensure!(sent.success(), "cannot send {signal} to the Spin runtime");
        Ok(())
    }
}

impl Drop for SpinApplication {
    fn drop(&mut self) {
        // Do not signal a process that has already exited.
        if matches!(self.child.try_wait(), Ok(None)) {
            let _ = self.signal("KILL");
            let _ = self.child.wait();
        }
    }
}

/// Resolves a broker URL to `IP:PORT`, the form that Spin's outbound allow list matches. A host
/// name resolves to its first address.
///
/// # Errors
/// Fails if the URL has no host or the host cannot be resolved.
pub fn broker_address(url: &str) -> Result<String> {
    let (_, rest) = url.split_once("://").context("no scheme in the URL")?;
    let host = rest.rsplit('@').next().and_then(|rest| rest.split(['/', '?']).next()).context("no host in the URL")?;
    let mut addresses = host.to_socket_addrs().with_context(|| format!("{host:?} cannot be resolved"))?;
    Ok(addresses.next().with_context(|| format!("{host:?} has no address"))?.to_string())
}

fn linger(client: &mut RawHttpClient, seconds: u64) -> Result<Vec<Value>> {
    let response = client.get(&format!("/v1/linger?seconds={seconds}"))?;
    let body = String::from_utf8_lossy(&response.body);
    ensure!(response.status == 200, "{} {body}", response.status);
    body.lines().map(|line| serde_json::from_str(line).with_context(|| format!("no status line: {line}"))).collect()
}

fn package() -> Result<PathBuf> {
    let value = env::var_os(PACKAGE_VARIABLE);
    Ok(value
        .with_context(|| format!("{PACKAGE_VARIABLE} is not set: run the tests by `cargo xtask test --ci`"))?
        .into())
}

/// Returns the command for `spin-emulator`.
fn emulator_command() -> Result<Command> {
    let mut command = Command::new(crate::process::built_program("spin-emulator")?);
    let package = package()?;
    command.arg("--compiled").arg(package.with_file_name("compiled")).arg("--from").arg(package);
    Ok(command)
}

/// Returns the `spin up` command for the package that matches the installed Spin, and a free port.
fn spin_up_command() -> Result<(Command, u16)> {
    let spin = env::var_os(SPIN_VARIABLE).with_context(|| format!("{SPIN_VARIABLE} names no program"))?;
    let version = Command::new(&spin).arg("--version").output().with_context(|| format!("{spin:?}"))?;
    let version = String::from_utf8_lossy(&version.stdout).into_owned();
    let newer = package()?;
    let directory = if version.contains(" 4.0") { newer.with_file_name("dayfly-spin-4.0") } else { newer };
    let port = free_port()?;
    let mut command = Command::new(spin);
    command.args(["up", "--quiet", "--from"]).arg(directory.join("spin.toml"));
    Ok((command, port))
}

/// Repeats a request that was not applied, as the clients do. A new instance may still be loading
/// the data or be unable to load a failing store, and the broker may lag.
fn with_retries(send: impl Fn() -> Result<TestResponse>) -> Result<TestResponse> {
    let mut last = None;
    await_that("an instance applies the request", || {
        let response = last.insert(send()?);
        let is_unloaded = String::from_utf8_lossy(&response.body).contains("cannot load the state");
        Ok(!is_unloaded && (response.status != 503 || !["not_yet", "busy"].contains(&&*response.code()?)))
    })?;
    last.context("no request was sent")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn broker_address_is_taken_from_the_url() -> Result<()> {
        ensure!(broker_address("amqp://u:p@127.0.0.1:5690/v?heartbeat=1")? == "127.0.0.1:5690");
        ensure!(broker_address("amqp://127.0.0.1:5690")? == "127.0.0.1:5690");
        ensure!(broker_address("127.0.0.1:5690").is_err());
        Ok(())
    }
}
