//! Runs a Lambda function, by default Dayfly's `bootstrap`, in one simulated execution environment.
//! The simulator freezes all its processes with SIGSTOP once the runtime has responded and the
//! extensions wait for the next event.

mod code;

use std::env;
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use dayfly_conformance::http::{TestRequest, TestResponse};
use dayfly_engine::{Limits, Runtime, Target};
use dayfly_test_support::poll::{TIMEOUT, await_that};
use lambda_simulator::process::{ManagedProcess, ProcessConfig, ProcessRole};
use lambda_simulator::{DeliveryPolicy, FreezeMode, Invocation, InvocationStatus, ShutdownReason, Simulator};
use serde_json::{Map, Value, json};
use tokio::runtime::Runtime as Tokio;

pub use self::code::{FunctionCode, PYTHON_VARIABLE, layer_directory};
use crate::node::broker_url;
use crate::platform::Pid;
use crate::process::built_program;
use crate::status::StatusResponse;

/// The time limit of an invocation, including the time that the function keeps running after its
/// response. Lambda allows up to 15 minutes.
const INVOCATION_TIMEOUT: Duration = Duration::from_secs(120);
/// The grace period between SIGTERM and SIGKILL that Lambda grants a function with an extension.
const SHUTDOWN_GRACE: Duration = Duration::from_millis(500);
/// The polling interval while waiting for the function to change state.
const POLL: Duration = Duration::from_millis(2);

/// Returns the tests' shared tokio runtime.
pub fn tokio() -> &'static Tokio {
    static TOKIO: OnceLock<Tokio> = OnceLock::new();
    TOKIO.get_or_init(|| start_tokio(2))
}

/// Returns the runtime on which the simulators serve their functions. It has one thread, because a
/// simulator can miss an extension's poll that another thread handles while the invocation ends.
/// It then freezes the function only at its timeout.
fn simulators() -> &'static Tokio {
    static TOKIO: OnceLock<Tokio> = OnceLock::new();
    TOKIO.get_or_init(|| start_tokio(1))
}

fn start_tokio(threads: usize) -> Tokio {
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(threads).enable_all().build();
    runtime.expect("the tokio runtime starts")
}

/// Returns the path of the `bootstrap` binary: `DAYFLY_BOOTSTRAP` if set, otherwise the binary that
/// cargo built.
pub fn bootstrap_file() -> Result<PathBuf> {
    env::var_os("DAYFLY_BOOTSTRAP").map_or_else(|| built_program("bootstrap"), |path| Ok(path.into()))
}

/// Returns a directory with the precompiled component. Uses the directory of `bootstrap` if it has
/// one, as a release package does. Otherwise compiles the component once per process.
fn component_directory(bootstrap: &Path) -> Result<PathBuf> {
    static DIRECTORY: OnceLock<Result<PathBuf, String>> = OnceLock::new();
    let packaged = bootstrap.parent().filter(|directory| directory.join("replica.cwasm").is_file());
    if let Some(directory) = packaged {
        return Ok(directory.to_owned());
    }
    let make = || -> Result<PathBuf> {
        let bytes = dayfly_embed::COMPONENT;
        let artefact = Runtime::precompile(bytes, Limits { instances: 2, ..Limits::default() }, Target::Host)?;
        // Name the directory by component hash, so that concurrent tests share it only if they
        // write identical files.
        let test_binary = env::current_exe()?;
        let beside = test_binary.parent().context("the test binary has no parent directory")?;
        let directory = beside.join(format!("lambda-component-{}", &artefact.component_hash[..16]));
        std::fs::create_dir_all(&directory)?;
        artefact.write(&directory)?;
        Ok(directory)
    };
    DIRECTORY.get_or_init(|| make().map_err(|error| format!("{error:#}"))).clone().map_err(|error| anyhow!(error))
}

/// The result of a Lambda invocation.
#[derive(Clone, Debug, PartialEq)]
pub enum InvocationResult {
    /// The function returned this payload.
    Success(Value),
    /// The function failed with this error type and message.
    Error(String, String),
}

impl InvocationResult {
    /// Returns the response payload.
    ///
    /// # Errors
    /// Fails if the invocation returned an error.
    pub fn response(self) -> Result<Value> {
        match self {
            Self::Success(response) => Ok(response),
            Self::Error(kind, message) => bail!("{kind}: {message}"),
        }
    }
}

/// A Lambda function running under the simulator. Dropping it kills its processes.
pub struct SimulatedFunction {
    simulator: Simulator,
    process: ManagedProcess,
    extensions: Vec<ManagedProcess>,
    layer_url: Option<String>,
    /// Whether the function has been invoked. From then on, it is frozen between events.
    was_invoked: AtomicBool,
}

impl SimulatedFunction {
    /// Starts a function that joins `cluster` on the test broker, and waits until it has
    /// initialized. `variables` sets additional environment variables.
    pub fn start(cluster: &str, variables: &[(&str, &str)]) -> Result<Self> {
        Self::start_code(&FunctionCode::default(), cluster, variables)
    }

    /// Like [`Self::start`], but runs `code`.
    pub fn start_code(code: &FunctionCode, cluster: &str, variables: &[(&str, &str)]) -> Result<Self> {
        Self::start_with_timeout(code, cluster, variables, INVOCATION_TIMEOUT)
    }

    /// Like [`Self::start_code`], with another time limit for each invocation.
    pub fn start_with_timeout(
        code: &FunctionCode,
        cluster: &str,
        variables: &[(&str, &str)],
        invocation: Duration,
    ) -> Result<Self> {
        let given = variables.iter().find(|(name, _)| *name == "DAYFLY_BROKER");
        let broker = given.map_or_else(broker_url, |(_, url)| Ok((*url).to_owned()))?;
        let defaults = [("DAYFLY_BROKER", broker.as_str()), ("DAYFLY_CLUSTER", cluster), ("DAYFLY_LOG_LEVEL", "error")];
        let mut function = Self::spawn_code(code, &[&defaults[..], variables].concat(), invocation)?;
        function.await_initialised()?;
        Ok(function)
    }

    /// Waits until the function polls for its first event. An event sent earlier would be handled,
    /// but the function's extension would not be notified of it.
    pub fn await_initialised(&mut self) -> Result<()> {
        let until = Instant::now() + TIMEOUT;
        while !tokio().block_on(self.simulator.is_initialized()) {
            if let Some(ended) = self.process.try_wait()? {
                bail!("the function exited during initialization: {ended}");
            }
            ensure!(Instant::now() < until, "the function did not initialize in time");
            thread::sleep(POLL);
        }
        Ok(())
    }

    /// Starts a function with only the given environment variables and invocation time limit. Does
    /// not wait for it to initialize.
    pub fn spawn(variables: &[(&str, &str)], invocation: Duration) -> Result<Self> {
        Self::spawn_code(&FunctionCode::default(), variables, invocation)
    }

    /// Like [`Self::spawn`], but runs `code`. As on Lambda, the runtime starts once all extensions
    /// have registered.
    pub fn spawn_code(code: &FunctionCode, variables: &[(&str, &str)], invocation: Duration) -> Result<Self> {
        let runtime = code.runtime_process()?;
        let simulator = simulators().block_on(
            Simulator::builder()
                .function_name("dayfly")
                .region("eu-north-1")
                .memory_size_mb(256)
                .freeze_mode(FreezeMode::Process)
                .invocation_timeout(invocation)
                // With a shorter timeout, the simulator would freeze the function during the work
                // that follows its response.
                .extension_ready_timeout(invocation)
                .build(),
        )?;
        let mut defaults = code.variables.clone();
        let mut layer_url = None;
        if code.layer.is_some() {
            // Environments share this machine's network, so each layer needs its own port. Other
            // sockets use 127.0.0.1, and so cannot take the port before the layer binds it.
            let address = TcpListener::bind("127.0.0.2:0")?.local_addr()?;
            let url = layer_url.insert(format!("http://{address}")).clone();
            defaults.extend([("DAYFLY_LISTEN".to_owned(), address.to_string()), ("DAYFLY_URL".to_owned(), url)]);
        }
        let spawn = |config: ProcessConfig| {
            let all = defaults.iter().map(|(name, value)| (&**name, &**value)).chain(variables.iter().copied());
            simulator.spawn_process_with_config(all.fold(config, |config, (name, value)| config.env(name, value)))
        };
        let mut extensions = Vec::new();
        for file in code.extensions()? {
            let mut extension = spawn(ProcessConfig::new(&file, ProcessRole::Extension))?;
            let until = Instant::now() + TIMEOUT;
            loop {
                // Check this first, because an extension may exit right after it has registered.
                let is_starting = extension.try_wait()?.is_none() && Instant::now() < until;
                if tokio().block_on(simulator.extension_count()) > extensions.len() {
                    break;
                }
                ensure!(is_starting, "the extension {} did not register", file.display());
                thread::sleep(POLL);
            }
            extensions.push(extension);
        }
        let process = spawn(runtime)?;
        Ok(Self { simulator, process, extensions, layer_url, was_invoked: AtomicBool::new(false) })
    }

    /// Returns the ids of the external extensions' processes, followed by that of the runtime.
    pub fn pids(&self) -> Vec<Pid> {
        self.extensions.iter().chain([&self.process]).map(|process| Pid::new(process.pid())).collect()
    }

    /// Returns the URL at which the handler reaches Dayfly's layer.
    pub fn layer_url(&self) -> Result<&str> {
        self.layer_url.as_deref().context("the function has no layer")
    }

    /// Stops delivering telemetry events of this type, such as `platform.runtimeDone`.
    pub fn drop_telemetry(&self, kind: &str) {
        tokio().block_on(self.simulator.set_telemetry_delivery_policy(kind, DeliveryPolicy::Suppress));
    }

    /// Invokes the function and waits for its response. The function may keep running afterwards.
    pub fn invoke(&self, event: Value) -> Result<InvocationResult> {
        let id = self.begin(event)?;
        self.outcome(&id)
    }

    /// Waits until the function is frozen after any previous event, then enqueues `event`. Returns
    /// the invocation id without waiting for the response.
    pub fn begin(&self, event: Value) -> Result<String> {
        if self.was_invoked.swap(true, Ordering::SeqCst) {
            self.await_frozen()?;
        }
        Ok(tokio().block_on(self.simulator.enqueue_payload(event)))
    }

    /// Invokes the function again under the request id of an earlier invocation, as Lambda does
    /// when it retries an asynchronous event.
    pub fn retry(&self, id: &str, event: Value) -> Result<InvocationResult> {
        self.await_frozen()?;
        let fresh = Invocation::new(event, TIMEOUT.as_millis() as u64);
        let invocation = Invocation { request_id: id.to_owned(), aws_request_id: id.to_owned(), ..fresh };
        self.outcome(&tokio().block_on(self.simulator.enqueue(invocation)))
    }

    /// Waits for the result of the invocation `id`.
    pub fn outcome(&self, id: &str) -> Result<InvocationResult> {
        // Poll, because the simulator's wait method misses a response that arrives just as it
        // starts.
        let began = Instant::now();
        loop {
            let state = tokio().block_on(self.simulator.get_invocation_state(id)).context("unknown invocation")?;
            match (state.status, state.response, state.error) {
                (InvocationStatus::Success, Some(response), _) => {
                    return Ok(InvocationResult::Success(response.payload));
                }
                (InvocationStatus::Error, _, Some(error)) => {
                    return Ok(InvocationResult::Error(error.error_type, error.error_message));
                }
                (InvocationStatus::Pending | InvocationStatus::InProgress, _, _) => {}
                (status, _, _) => bail!("the invocation ended as {status:?}"),
            }
            ensure!(began.elapsed() < TIMEOUT, "the function did not respond in time");
            thread::sleep(poll_interval(began));
        }
    }

    /// Sends an HTTP request to the function, as a function URL event.
    pub fn request(&self, request: &TestRequest) -> Result<TestResponse> {
        read_response(&self.invoke(url_event(request))?.response()?)
    }

    /// Sends a GET request for `path` to the function.
    pub fn get(&self, path: &str) -> Result<TestResponse> {
        self.request(&TestRequest { method: "GET".into(), path: path.into(), ..TestRequest::default() })
    }

    /// Sends a POST request with a JSON operation to the function.
    pub fn post(&self, path: &str, operation: &Value) -> Result<TestResponse> {
        let headers = vec![("content-type".into(), "application/json".into())];
        let body = operation.to_string().into_bytes();
        self.request(&TestRequest { method: "POST".into(), path: path.into(), headers, body, ..TestRequest::default() })
    }

    /// Invokes the function with an event that keeps it running for `seconds`, and returns its
    /// response.
    pub fn wake(&self, seconds: f64) -> Result<Value> {
        self.invoke(json!({"wake": {"seconds": seconds}}))?.response()
    }

    /// Returns the replica's `/v1/status`.
    pub fn status(&self) -> Result<StatusResponse> {
        let response = self.get("/v1/status")?;
        ensure!(response.status == 200, "{response:?}");
        serde_json::from_slice(&response.body).context("the status does not match docs/reference/http-api.md")
    }

    /// Returns whether the simulator considers the function frozen.
    pub fn is_frozen(&self) -> bool {
        self.simulator.is_frozen()
    }

    /// Waits until the simulator has frozen the function's process.
    pub fn await_frozen(&self) -> Result<()> {
        // The simulator reports a freeze just before it stops the process, so check the process
        // state too. A function may keep running until the invocation times out.
        let began = Instant::now();
        while !(self.is_frozen() && self.is_stopped()) {
            ensure!(!self.has_exited(), "the function exited");
            ensure!(began.elapsed() < INVOCATION_TIMEOUT + TIMEOUT, "the function was not frozen in time");
            thread::sleep(poll_interval(began));
        }
        Ok(())
    }

    /// Returns whether all processes are stopped by a signal.
    pub fn is_stopped(&self) -> bool {
        self.pids().iter().all(|pid| pid.state() == Some('T'))
    }

    /// Returns whether any process has exited.
    pub fn has_exited(&self) -> bool {
        self.pids().iter().any(|pid| matches!(pid.state(), None | Some('Z' | 'X')))
    }

    /// Waits until the function reports an initialization error, and returns that error.
    pub fn init_error(&self) -> Result<String> {
        tokio().block_on(async {
            let has_error = || async { self.simulator.get_init_error().await.is_some() };
            self.simulator
                .wait_for(has_error, TIMEOUT)
                .await
                .context("the function reported no initialization error")?;
            self.simulator.get_init_error().await.context("the initialization error disappeared")
        })
    }

    /// Waits for the process to exit and returns its exit code.
    pub fn exit_code(&mut self) -> Result<Option<i32>> {
        Ok(self.process.wait()?.code())
    }

    /// Shuts the function down as Lambda does: thaws it, sends SIGTERM, and kills it half a second
    /// later. Returns the exit code, or `None` if it did not exit in time.
    pub fn shut_down(mut self) -> Result<Option<i32>> {
        for signal in ["-TERM", "-CONT"] {
            let sent = Command::new("kill").args([signal, &self.process.pid().to_string()]).status()?;
            ensure!(sent.success(), "cannot signal the function's process");
        }
        thread::sleep(SHUTDOWN_GRACE);
        let ended = self.process.try_wait()?;
        self.process.kill()?;
        tokio().block_on(self.simulator.shutdown());
        Ok(ended.and_then(|ended| ended.code()))
    }

    /// Thaws the function, sends `SHUTDOWN` to its external extensions, and waits for them to exit.
    /// Returns their exit codes.
    pub fn shut_down_extensions(mut self) -> Result<Vec<Option<i32>>> {
        tokio().block_on(self.simulator.graceful_shutdown(ShutdownReason::Spindown));
        let exit_code = |extension: &mut ManagedProcess| {
            await_that("the extension exits", || Ok(extension.try_wait()?.is_some()))?;
            Ok(extension.wait()?.code())
        };
        self.extensions.iter_mut().map(exit_code).collect()
    }

    /// Kills the function without warning, as Lambda does when it reclaims an environment.
    pub fn kill(mut self) -> Result<()> {
        self.extensions.clear();
        self.process.kill()?;
        self.process.wait()?;
        tokio().block_on(self.simulator.shutdown());
        Ok(())
    }
}

/// Returns an interval that grows with the wait, since many functions may be waiting at once.
fn poll_interval(began: Instant) -> Duration {
    (began.elapsed() / 50).clamp(POLL, 10 * POLL)
}

/// Converts an HTTP request to a Lambda function URL event.
pub fn url_event(request: &TestRequest) -> Value {
    // A function URL joins the values of a repeated header with commas.
    let mut headers: Map<String, Value> = Map::new();
    for (name, value) in &request.headers {
        let name = name.to_ascii_lowercase();
        let value = match headers.get(&name) {
            Some(previous) => format!("{},{value}", previous.as_str().unwrap_or_default()),
            None => value.clone(),
        };
        headers.insert(name, value.into());
    }
    let http = json!({"method": request.method, "path": request.path, "protocol": "HTTP/1.1"});
    json!({
        "version": "2.0",
        "routeKey": "$default",
        "rawPath": request.path,
        "rawQueryString": request.query,
        "headers": headers,
        "requestContext": {
            "stage": "$default",
            "apiId": "id",
            "domainName": "id.lambda-url.eu-north-1.on.aws",
            // The templates' function URL requires a signature.
            "authorizer": {"iam": {"userArn": "arn:aws:iam::111122223333:user/test"}},
            "http": http,
        },
        "body": STANDARD.encode(&request.body),
        "isBase64Encoded": true,
    })
}

/// Converts a function's response payload to an HTTP response, as a function URL does.
pub fn read_response(response: &Value) -> Result<TestResponse> {
    let status = response["statusCode"].as_u64().with_context(|| format!("no status: {response}"))?;
    let headers = response["headers"].as_object().context("no headers")?;
    let text = |value: &Value| value.as_str().map(str::to_owned).context("a header value is not a string");
    let headers = headers.iter().map(|(name, value)| Ok((name.clone(), text(value)?))).collect::<Result<_>>()?;
    let body = response["body"].as_str().context("no body")?;
    let body = match response["isBase64Encoded"].as_bool() {
        Some(true) => STANDARD.decode(body)?,
        _ => body.as_bytes().to_vec(),
    };
    Ok(TestResponse { status: u16::try_from(status)?, headers, body })
}
