//! Runs the Lambda function under `cargo lambda watch`. That emulator shares no code with the
//! simulator in [`crate::function`], and never freezes a function.

use std::env;
use std::fs;
use std::net::{Ipv4Addr, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use dayfly_conformance::http::{TestRequest, TestResponse};
use dayfly_test_support::poll::{TIMEOUT, await_that};
use serde_json::{Value, json};

use crate::client::RawHttpClient;
use crate::function::{FunctionCode, read_response, url_event};
use crate::host_settings::HostSettingPair;
use crate::lambda::{variables, wake_event};
use crate::node::broker_url;
use crate::serverless::{EnvironmentLauncher, ServerlessEnvironment};
use dayfly_test_support::port::free_port;

const POLL: Duration = Duration::from_millis(20);

/// The environment variables with the paths of the unpacked Lambda package and of `cargo-lambda`.
/// Set by xtask/src/lambda.rs.
const DIRECTORY_VARIABLE: &str = "DAYFLY_TEST_LAMBDA";
const EMULATOR_VARIABLE: &str = "DAYFLY_TEST_CARGO_LAMBDA";

/// The number of functions registered with the emulator. Each has one environment, because the
/// emulator delivers a function's events one at a time.
const FUNCTIONS: usize = 24;

/// Returns the name of the function with index `number`.
pub fn function(number: usize) -> String {
    format!("f{number}")
}

fn path_from_env(variable: &str) -> Result<PathBuf> {
    let value = env::var_os(variable);
    Ok(value.with_context(|| format!("{variable} is not set: run the tests by `cargo xtask test --ci`"))?.into())
}

/// A child process that is killed on drop.
pub struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        // Ignore errors, since the process may have exited already.
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A running `cargo lambda watch` process on a dedicated port.
pub struct CargoLambdaEmulator {
    _process: KillOnDrop,
    /// The directory of the dummy Cargo package that the emulator watches.
    directory: PathBuf,
    port: u16,
    /// The cluster that the functions join.
    pub cluster: String,
}

impl CargoLambdaEmulator {
    /// Starts the emulator's Lambda APIs, without starting any function.
    pub fn start(cluster: &str) -> Result<Self> {
        let test_binary = env::current_exe()?;
        let directory =
            test_binary.parent().context("the test binary has no parent directory")?.join("watch").join(cluster);
        write_project(&directory)?;
        let port = free_port()?;
        let mut command = Command::new(path_from_env(EMULATOR_VARIABLE)?);
        command.current_dir(&directory).args([
            "lambda",
            "watch",
            "--only-lambda-apis",
            "--invoke-address",
            "127.0.0.1",
        ]);
        command.args(["--invoke-port", &port.to_string()]);
        let log = fs::File::create(directory.join("emulator.log"))?;
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        let mut process = KillOnDrop(command.spawn().context("cargo-lambda cannot be run")?);
        let until = Instant::now() + TIMEOUT;
        while TcpStream::connect((Ipv4Addr::LOCALHOST, port)).is_err() {
            let log = || fs::read_to_string(directory.join("emulator.log")).unwrap_or_default();
            ensure!(process.0.try_wait()?.is_none(), "the emulator has ended: {}", log());
            ensure!(Instant::now() < until, "the emulator does not listen: {}", log());
            thread::sleep(POLL);
        }
        Ok(Self { _process: process, directory, port, cluster: cluster.to_owned() })
    }

    /// Starts the packaged `bootstrap` binary as an environment of `function`, with Lambda's
    /// environment variables plus `variables`.
    pub fn environment(&self, function: &str, variables: &[(&str, &str)]) -> Result<KillOnDrop> {
        let bootstrap = path_from_env(DIRECTORY_VARIABLE)?.join("bootstrap");
        self.spawn(function, Command::new(bootstrap), variables)
    }

    /// Starts the extensions and the runtime of `code` as an environment of `function`. The code
    /// must include Dayfly's layer.
    pub fn layer_environment(&self, function: &str, code: &FunctionCode) -> Result<Vec<KillOnDrop>> {
        let (api, listen) = (format!("127.0.0.1:{}/.rt/{function}", self.port), format!("127.0.0.1:{}", free_port()?));
        let mut variables = vec![("DAYFLY_LISTEN", &*listen)];
        let extensions =
            code.extensions()?.into_iter().map(|file| self.spawn(function, Command::new(file), &variables));
        let mut processes = extensions.collect::<Result<Vec<_>>>()?;
        await_that("the layer listens", || Ok(TcpStream::connect(&listen).is_ok()))?;
        // On Lambda, this address has no scheme.
        variables.push(("AWS_LAMBDA_RUNTIME_API", &api));
        variables.extend(code.variables.iter().map(|(name, value)| (&**name, &**value)));
        let mut runtime = Command::new(code.program()?);
        runtime.args(code.runtime.iter().skip(1));
        processes.push(self.spawn(function, runtime, &variables)?);
        Ok(processes)
    }

    fn spawn(&self, function: &str, mut command: Command, variables: &[(&str, &str)]) -> Result<KillOnDrop> {
        command
            .env_clear()
            .env("AWS_LAMBDA_RUNTIME_API", format!("http://127.0.0.1:{}/.rt/{function}", self.port))
            .env("AWS_LAMBDA_FUNCTION_NAME", function)
            .env("AWS_LAMBDA_FUNCTION_VERSION", "$LATEST")
            .env("AWS_LAMBDA_FUNCTION_MEMORY_SIZE", "256")
            .env("AWS_LAMBDA_INITIALIZATION_TYPE", "on-demand")
            .env("AWS_REGION", "eu-north-1")
            .env("DAYFLY_BROKER", broker_url()?)
            .env("DAYFLY_CLUSTER", &self.cluster)
            // The emulator passes invocation deadlines that are already in the past to the
            // function's Lambda extension. Hide the resulting warnings.
            .env("DAYFLY_LOG_LEVEL", "error")
            .envs(variables.iter().copied());
        let process = command.stdin(Stdio::null()).spawn();
        Ok(KillOnDrop(process.with_context(|| format!("cannot run {}", command.get_program().display()))?))
    }

    /// Sends an HTTP request to a function's URL.
    pub fn request_url(&self, function: &str, method: &str, path: &str, body: &str) -> Result<TestResponse> {
        let mut client = RawHttpClient::new(&format!("http://127.0.0.1:{}/lambda-url/{function}", self.port))?;
        let headers = [("content-type".to_owned(), b"application/json".to_vec())];
        client.send(method, path, &headers, body.as_bytes())
    }

    /// Sends an event to a function through the Invoke API.
    pub fn invoke(&self, function: &str, event: &Value) -> Result<TestResponse> {
        let mut client = RawHttpClient::new(&format!("http://127.0.0.1:{}", self.port))?;
        let path = format!("/2015-03-31/functions/{function}/invocations");
        client.send("POST", &path, &[], event.to_string().as_bytes())
    }

    /// Invokes a function repeatedly until its replica has bootstrapped. Returns the last response.
    pub fn wake(&self, function: &str) -> Result<Value> {
        let until = Instant::now() + TIMEOUT;
        loop {
            let response = self.invoke(function, &json!({"wake": {"seconds": 4}}))?;
            let status: Value = json_of(&response)?;
            if status["complete"] == Value::Bool(true) {
                return Ok(status);
            }
            ensure!(Instant::now() < until, "{function} is not complete: {status}");
        }
    }
}

impl Drop for CargoLambdaEmulator {
    fn drop(&mut self) {
        // A failed cleanup is harmless, since each cluster uses a different directory.
        let _ = fs::remove_dir_all(&self.directory);
    }
}

/// Writes a dummy Cargo package with one binary per function. It is never built, but the emulator
/// only serves functions that it finds in a package.
fn write_project(directory: &Path) -> Result<()> {
    fs::create_dir_all(directory)?;
    let package = "[package]\nname = \"functions\"\nversion = \"0.0.0\"\nedition = \"2024\"\n\n[workspace]\n";
    let binary = |name: &str| format!("\n[[bin]]\nname = \"{name}\"\npath = \"main.rs\"\n");
    let all = (0..FUNCTIONS).fold(package.to_owned(), |all, number| all + &binary(&function(number)));
    fs::write(directory.join("Cargo.toml"), all)?;
    fs::write(directory.join("main.rs"), "fn main() {}\n")?;
    Ok(())
}

/// Parses the body of an invocation response as JSON. Fails unless the status is 200.
pub fn json_of(response: &TestResponse) -> Result<Value> {
    ensure!(response.status == 200, "{} {}", response.status, String::from_utf8_lossy(&response.body));
    Ok(serde_json::from_slice(&response.body)?)
}

/// Starts the functions of one cluster under a dedicated `cargo lambda watch` process.
pub struct CargoLambdaLauncher {
    emulator: Arc<CargoLambdaEmulator>,
    started: usize,
}

impl CargoLambdaLauncher {
    /// Starts the emulator for `cluster`.
    pub fn start(cluster: &str) -> Result<Self> {
        Ok(Self { emulator: Arc::new(CargoLambdaEmulator::start(cluster)?), started: 0 })
    }
}

impl EnvironmentLauncher for CargoLambdaLauncher {
    fn start(&mut self, settings: &[HostSettingPair]) -> Result<Box<dyn ServerlessEnvironment>> {
        ensure!(self.started < FUNCTIONS, "the emulator knows {FUNCTIONS} functions");
        let function = function(self.started);
        self.started += 1;
        let variables = variables(settings);
        let variables: Vec<(&str, &str)> = variables.iter().map(|(name, value)| (&**name, &**value)).collect();
        let _process = self.emulator.environment(&function, &variables)?;
        Ok(Box::new(CargoLambdaFunction { emulator: Arc::clone(&self.emulator), function, _process }))
    }
}

/// A function running under `cargo lambda watch`.
struct CargoLambdaFunction {
    emulator: Arc<CargoLambdaEmulator>,
    function: String,
    _process: KillOnDrop,
}

impl CargoLambdaFunction {
    fn invoke_json(&self, event: &Value) -> Result<Value> {
        json_of(&self.emulator.invoke(&self.function, event)?)
    }
}

impl ServerlessEnvironment for CargoLambdaFunction {
    fn request(&self, request: &TestRequest) -> Result<TestResponse> {
        read_response(&self.invoke_json(&url_event(request))?)
    }

    fn wake(&self, seconds: f64) -> Result<Value> {
        self.invoke_json(&wake_event(seconds))
    }

    fn begin_wake(&self, seconds: f64) -> Result<()> {
        let (emulator, function) = (Arc::clone(&self.emulator), self.function.clone());
        // The Invoke API blocks until the function responds, so call it on another thread.
        thread::spawn(move || emulator.invoke(&function, &wake_event(seconds)));
        Ok(())
    }

    /// Returns immediately, since requests block until the replica has bootstrapped.
    fn await_bootstrap(&self) -> Result<()> {
        Ok(())
    }

    /// Does nothing, since this emulator cannot freeze functions.
    fn freeze(&self) -> Result<()> {
        Ok(())
    }

    fn thaw(&self) -> Result<()> {
        Ok(())
    }

    fn has_many_replicas(&self) -> bool {
        false
    }

    fn kill(self: Box<Self>) -> Result<()> {
        Ok(())
    }
}
