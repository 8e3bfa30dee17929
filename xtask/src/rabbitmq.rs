//! Runs a private RabbitMQ on free loopback ports. It keeps all its files in one directory and
//! stops when xtask exits.

use std::fs;
use std::io::{self, Read};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use crate::command;
use crate::conda;
use crate::debian;
use crate::os;
use crate::workspace::Workspace;
use dayfly_test_support::port::free_port;

/// Environment variable that passes the broker's URL to tests.
pub const URL_VARIABLE: &str = "DAYFLY_TEST_BROKER";
/// Environment variable that passes the broker's `amqps://` URL to tests.
pub const TLS_URL_VARIABLE: &str = "DAYFLY_TEST_BROKER_TLS";
/// Environment variable that passes tests the path of the CA certificate for the broker's TLS.
pub const CA_VARIABLE: &str = "DAYFLY_TEST_BROKER_CA";
/// Environment variable that passes tests a `rabbitmqctl` wrapper for this broker. Tests restart
/// the broker with `stop_app` and `start_app`.
pub const CONTROL_VARIABLE: &str = "DAYFLY_TEST_RABBITMQ";

/// Environment variable that passes tests the comma-separated node URLs of the three-node broker.
pub const NODES_VARIABLE: &str = "DAYFLY_TEST_BROKER_NODES";
/// Like [`CONTROL_VARIABLE`], but a `PATH`-style list with one wrapper per node of the three-node
/// broker.
pub const NODES_CONTROL_VARIABLE: &str = "DAYFLY_TEST_RABBITMQ_NODES";

/// Default port of `cargo xtask rabbitmq`. It avoids RabbitMQ's standard port, which may be in use.
pub const PORT: u16 = 5673;

/// The Debian packages to install. openssl generates the certificates for the TLS tests.
const PACKAGES: &str = "rabbitmq-server openssl";

/// Directory with a subdirectory per installed version. Unlike Debian's wrappers, the scripts there
/// run as any user.
const DEBIAN_DIRECTORY: &str = "/usr/lib/rabbitmq/lib";

/// Time limit for the server to start, which takes seconds on an idle machine and minutes beside
/// the CPU-bound tests.
const START_LIMIT: Duration = Duration::from_secs(400);

/// Number of nodes in a clustered broker: the minimum that tolerates the loss of one.
const NODES: u16 = 3;

/// The conda-forge package of the current RabbitMQ release.
const CURRENT_PACKAGE: &str = "rabbitmq-server=4.2";

/// Disables busy-waiting in Erlang's schedulers, which would take CPU time from the tests.
const NO_BUSY_WAIT: &str = "+sbwt none +sbwtdcpu none +sbwtdio none";

/// The location of an installed RabbitMQ.
#[derive(Clone)]
pub struct Installation {
    /// The directory with `rabbitmq-server` and `rabbitmqctl`.
    scripts: PathBuf,
    /// The directory with `erl` and `epmd`, or `None` to use those on the `PATH`.
    erlang: Option<PathBuf>,
}

impl Installation {
    /// Returns the system's RabbitMQ, installing it if possible. Debian 12 has 3.10, the oldest
    /// supported release.
    pub fn system() -> Result<Self> {
        ensure!(cfg!(unix), "xtask runs RabbitMQ only on Linux and macOS; on Windows, use WSL");
        let scripts = debian::find_or_install("RabbitMQ", PACKAGES, debian::install_servers, find)?;
        Ok(Self { scripts, erlang: None })
    }

    /// Returns the current RabbitMQ release, or `None` if installing it needs micromamba and that
    /// is missing.
    pub fn current(workspace: &Workspace) -> Result<Option<Self>> {
        let prefix = conda::find_or_install(workspace, CURRENT_PACKAGE)?;
        Ok(prefix.map(|prefix| Self { scripts: prefix.join("lib/rabbitmq/sbin"), erlang: Some(prefix.join("bin")) }))
    }
}

/// Settings shared by all nodes of one broker.
struct SharedNodeConfig {
    installation: Installation,
    /// The home directory, which holds the shared Erlang cookie.
    home: PathBuf,
    /// The port of epmd, Erlang's name service.
    epmd_port: u16,
    /// The AMQP port of the first node, which the other nodes join.
    first: u16,
}

/// The running nodes of one broker, which are stopped on drop.
pub struct RabbitMqNodes(Vec<RabbitMq>);

impl RabbitMqNodes {
    /// Starts a three-node broker from the system's RabbitMQ, with empty data directories.
    pub fn start_for_tests(workspace: &Workspace) -> Result<Self> {
        Self::start_from(Installation::system()?, &workspace.cleared("rabbitmq-nodes")?)
    }

    /// Starts a three-node broker from `installation` on free ports. `directory` must be empty.
    pub fn start_from(installation: Installation, directory: &Path) -> Result<Self> {
        let ports = (0..NODES).map(|_| free_port()).collect::<io::Result<Vec<_>>>()?;
        Self::start(installation, directory, &ports)
    }

    fn start(installation: Installation, directory: &Path, ports: &[u16]) -> Result<Self> {
        let shared =
            SharedNodeConfig { installation, home: directory.to_owned(), epmd_port: free_port()?, first: ports[0] };
        // A single node uses the directory itself; several nodes get a subdirectory each.
        let directory =
            |port: &u16| if ports.len() == 1 { directory.to_owned() } else { directory.join(port.to_string()) };
        let nodes = ports.iter().map(|port| RabbitMq::start(directory(port), *port, &shared));
        nodes.collect::<Result<_>>().map(Self)
    }

    /// Runs a broker until this process is stopped. A single node listens on `port` and keeps its
    /// data between runs. Three nodes also use the next two ports and start empty.
    pub fn run_in_foreground(workspace: &Workspace, port: u16, is_clustered: bool) -> Result<()> {
        let ports: Vec<u16> = (port..=port.saturating_add(if is_clustered { NODES - 1 } else { 0 })).collect();
        for port in &ports {
            let is_free = TcpListener::bind((Ipv4Addr::LOCALHOST, *port)).is_ok();
            ensure!(is_free, "port {port} is in use; choose another one with --port");
        }
        let directory = match is_clustered {
            true => workspace.cleared(format!("rabbitmq-{port}-nodes"))?,
            false => workspace.target.join(format!("rabbitmq-{port}")),
        };
        let mut nodes = Self::start(Installation::system()?, &directory, &ports)?;
        if let [server] = &nodes.0[..] {
            println!(
                "RabbitMQ is running at {}, with its data in {}",
                server.url(),
                workspace.display_path(&server.directory)
            );
            println!("Manage it with {}. Press Ctrl-C to stop it.", workspace.display_path(&server.control()));
        } else {
            for node in &nodes.0 {
                println!(
                    "A node is running at {}; manage it with {}",
                    node.url(),
                    workspace.display_path(&node.control())
                );
            }
            println!("Press Ctrl-C to stop all nodes.");
        }
        let first = &mut nodes.0[0];
        // Poll instead of calling `wait`, which would close the supervisor's stdin and so stop the
        // server.
        let status = loop {
            match first.supervisor.try_wait()? {
                Some(status) => break status,
                None => thread::sleep(Duration::from_millis(500)),
            }
        };
        bail!("RabbitMQ exited ({status}); see {}", workspace.display_path(&first.directory.join("server.log")));
    }

    pub fn export_to(&self, command: &mut Command) -> Result<()> {
        let urls: Vec<String> = self.0.iter().map(RabbitMq::url).collect();
        let controls = std::env::join_paths(self.0.iter().map(RabbitMq::control))?;
        command.env(NODES_VARIABLE, urls.join(",")).env(NODES_CONTROL_VARIABLE, controls);
        Ok(())
    }
}

/// A running RabbitMQ node. It stops on drop or when this process dies, because a supervisor script
/// kills it as soon as the script's stdin pipe closes.
pub struct RabbitMq {
    directory: PathBuf,
    port: u16,
    tls_port: u16,
    supervisor: Child,
    directory_lock: Option<fs::File>,
}

impl RabbitMq {
    /// Starts an empty broker for tests, in the first directory that no other broker uses, so that
    /// several runs can share a checkout.
    pub fn start_for_tests(workspace: &Workspace) -> Result<Self> {
        fs::create_dir_all(&workspace.target)?;
        let mut number = 0;
        loop {
            let directory = format!("rabbitmq-tests-{number}");
            let lock = fs::File::create(workspace.target.join(&directory).with_extension("lock"))?;
            match lock.try_lock() {
                Ok(()) => {
                    let mut broker = Self::start_fresh(workspace, &directory)?;
                    broker.directory_lock = Some(lock);
                    return Ok(broker);
                }
                Err(fs::TryLockError::WouldBlock) => number += 1,
                Err(fs::TryLockError::Error(error)) => return Err(error).context("cannot lock a broker's directory"),
            }
        }
    }

    /// Starts the system's RabbitMQ in a subdirectory of `target`, after deleting any data from an
    /// earlier run.
    pub fn start_fresh(workspace: &Workspace, directory: &str) -> Result<Self> {
        Self::start_from(Installation::system()?, &workspace.cleared(directory)?)
    }

    /// Starts a single-node broker from `installation` on a free port. `directory` must be empty.
    pub fn start_from(installation: Installation, directory: &Path) -> Result<Self> {
        Ok(RabbitMqNodes::start(installation, directory, &[free_port()?])?.0.remove(0))
    }

    /// Keeps the broker running for as long as `command` runs, even if this process `exec`s it. The
    /// broker stops when the pipe to its supervisor script closes, so this passes that pipe to
    /// `command` as stdin.
    pub fn tie_lifetime_to(mut self, command: &mut Command) {
        if let Some(pipe) = self.supervisor.stdin.take() {
            command.stdin(pipe);
        }
        // Skip the destructor, which would wait for the broker to exit.
        std::mem::forget(self);
    }

    pub fn export_to(&self, command: &mut Command) {
        command
            .env(URL_VARIABLE, self.url())
            .env(TLS_URL_VARIABLE, format!("amqps://guest:guest@localhost:{}/", self.tls_port))
            .env(CA_VARIABLE, self.directory.join("tls/ca.pem"))
            .env(CONTROL_VARIABLE, self.control());
    }

    pub fn pid_file(&self) -> PathBuf {
        self.directory.join("pid")
    }

    fn url(&self) -> String {
        format!("amqp://guest:guest@127.0.0.1:{}/", self.port)
    }

    fn control(&self) -> PathBuf {
        self.directory.join("rabbitmqctl")
    }

    fn start(directory: PathBuf, port: u16, shared: &SharedNodeConfig) -> Result<Self> {
        let Installation { scripts, erlang } = &shared.installation;
        fs::create_dir_all(&directory)?;
        let tls_port = free_port()?;
        generate_certificates(&directory.join("tls"))?;
        let text = |path: &Path| path.to_str().map(str::to_owned).with_context(|| format!("{path:?} is not UTF-8"));
        let directory_text = text(&directory)?;
        fs::write(directory.join("rabbitmq.conf"), configuration(&directory_text, port, tls_port, shared.first))?;
        // Enable no plugins: the management plugin costs a second of startup time and 60 MB.
        fs::write(directory.join("enabled_plugins"), "[].\n")?;
        let mut exports = environment(&directory_text, &text(&shared.home)?, port, shared.epmd_port, free_port()?);
        if let Some(erlang) = erlang {
            exports += &format!("export PATH='{}':\"$PATH\"\n", text(erlang)?);
        }
        fs::write(directory.join("environment"), exports)?;
        let server = text(&scripts.join("rabbitmq-server"))?;
        // This marker file is created after the first successful start. Once it exists, the
        // supervisor script restarts the server whenever it exits.
        let started = directory.join("started");
        if started.exists() {
            fs::remove_file(&started)?;
        }
        script(
            &directory.join("watch"),
            &format!("#!/bin/sh\n. '{directory_text}/environment'\n{}", supervisor(&server, &text(&started)?)),
        )?;
        for tool in ["rabbitmqctl", "rabbitmq-plugins"] {
            let program = text(&scripts.join(tool))?;
            script(
                &directory.join(tool),
                &format!("#!/bin/sh\n. '{directory_text}/environment'\nexec {program} \"$@\"\n"),
            )?;
        }

        let log = fs::File::create(directory.join("server.log"))?;
        let mut command = Command::new(directory.join("watch"));
        command.stdin(Stdio::piped()).stdout(log.try_clone()?).stderr(log);
        // Use a separate process group, so that the supervisor can kill the whole group and Ctrl-C
        // does not kill the supervisor first.
        let supervisor = os::in_new_process_group(&mut command).spawn().context("cannot start RabbitMQ")?;
        let mut server = Self { directory, port, tls_port, supervisor, directory_lock: None };
        server.wait_until_ready()?;
        fs::write(started, "")?;
        Ok(server)
    }

    fn wait_until_ready(&mut self) -> Result<()> {
        let started = Instant::now();
        while started.elapsed() < START_LIMIT {
            if let Some(status) = self.supervisor.try_wait()? {
                bail!("RabbitMQ did not start ({status}):\n{}", self.log_tail());
            }
            if speaks_amqp(self.port) && TcpStream::connect((Ipv4Addr::LOCALHOST, self.tls_port)).is_ok() {
                return Ok(());
            }
            thread::sleep(Duration::from_millis(100));
        }
        bail!("RabbitMQ did not start within {} s:\n{}", START_LIMIT.as_secs(), self.log_tail());
    }

    fn log_tail(&self) -> String {
        let log = fs::read_to_string(self.directory.join("server.log")).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        lines[lines.len().saturating_sub(20)..].join("\n")
    }
}

impl Drop for RabbitMq {
    fn drop(&mut self) {
        // Closing the pipe makes the supervisor kill its process group, including itself.
        drop(self.supervisor.stdin.take());
        let _ = self.supervisor.wait();
    }
}

/// Returns the directory with `rabbitmq-server` and `rabbitmqctl`, or `None` if a required tool is
/// missing.
fn find() -> Option<PathBuf> {
    if !command::is_installed("epmd") || !command::is_installed("openssl") {
        return None;
    }
    let path = std::env::var_os("PATH").unwrap_or_default();
    let versions = Path::new(DEBIAN_DIRECTORY).read_dir().into_iter().flatten().flatten();
    let debian_directories = versions.map(|version| version.path().join("sbin"));
    let has_both =
        |directory: &PathBuf| ["rabbitmq-server", "rabbitmqctl"].iter().all(|name| directory.join(name).exists());
    debian_directories.chain(std::env::split_paths(&path)).find(has_both)
}

fn speaks_amqp(port: u16) -> bool {
    let Ok(mut stream) = TcpStream::connect((Ipv4Addr::LOCALHOST, port)) else { return false };
    let mut first = [0; 1];
    stream.set_read_timeout(Some(Duration::from_secs(5))).is_ok()
        && std::io::Write::write_all(&mut stream, b"AMQP\x00\x00\x09\x01").is_ok()
        && stream.read_exact(&mut first).is_ok()
        // Frame type 1 is a method frame, here the server's `Connection.Start`.
        && first == [1]
}

fn script(path: &Path, text: &str) -> Result<()> {
    fs::write(path, text)?;
    os::make_executable(path)?;
    Ok(())
}

/// Returns the supervisor script. It starts epmd and the server, and kills both when its stdin
/// closes or the first start fails. Later exits restart the server, since tests kill it on purpose.
fn supervisor(server: &str, started: &str) -> String {
    format!(
        "epmd -port \"$ERL_EPMD_PORT\" -address 127.0.0.1 </dev/null &\n\
         until epmd -names >/dev/null 2>&1; do sleep 0.1; done\n\
         (while {server}; [ -e '{started}' ]; do sleep 1; done; kill -KILL 0) </dev/null &\n\
         cat >/dev/null\n\
         kill -KILL 0\n"
    )
}

fn environment(directory: &str, home: &str, port: u16, epmd_port: u16, node_port: u16) -> String {
    let pairs = [
        // Erlang reads its cookie from the home directory.
        ("HOME", home.to_owned()),
        ("RABBITMQ_NODENAME", node_name(port)),
        ("ERL_EPMD_PORT", epmd_port.to_string()),
        ("ERL_EPMD_ADDRESS", "127.0.0.1".to_owned()),
        // Stop `rabbitmqctl` from leaving a stray epmd behind when the server is not running.
        ("RABBITMQ_CTL_ERL_ARGS", format!("-start_epmd false {NO_BUSY_WAIT}")),
        ("RABBITMQ_DIST_PORT", node_port.to_string()),
        // Ignore the configuration of any system-wide RabbitMQ.
        ("RABBITMQ_CONF_ENV_FILE", format!("{directory}/none")),
        ("RABBITMQ_CONFIG_FILE", format!("{directory}/rabbitmq.conf")),
        ("RABBITMQ_ADVANCED_CONFIG_FILE", format!("{directory}/none")),
        ("RABBITMQ_ENABLED_PLUGINS_FILE", format!("{directory}/enabled_plugins")),
        ("RABBITMQ_MNESIA_BASE", format!("{directory}/data")),
        ("RABBITMQ_LOG_BASE", format!("{directory}/log")),
        ("RABBITMQ_PLUGINS_EXPAND_DIR", format!("{directory}/plugins")),
        ("RABBITMQ_GENERATED_CONFIG_DIR", format!("{directory}/config")),
        ("RABBITMQ_SCHEMA_DIR", format!("{directory}/schema")),
        ("RABBITMQ_PID_FILE", format!("{directory}/pid")),
        // By default, Erlang writes crash dumps to the working directory, which is the checkout.
        ("ERL_CRASH_DUMP", format!("{directory}/crash.dump")),
        (
            "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS",
            format!("-kernel inet_dist_use_interface {{127,0,0,1}} {NO_BUSY_WAIT}"),
        ),
    ];
    pairs.map(|(key, value)| format!("export {key}='{value}'\n")).concat()
}

fn node_name(port: u16) -> String {
    format!("dayfly-{port}@localhost")
}

fn configuration(directory: &str, port: u16, tls_port: u16, first: u16) -> String {
    // Every other node joins the first node on its first start.
    let joins = if first == port {
        String::new()
    } else {
        // Since RabbitMQ 3.13, a node ignores a peer list that does not include itself.
        let (first, own) = (node_name(first), node_name(port));
        format!(
            "cluster_formation.peer_discovery_backend = classic_config\n\
             cluster_formation.classic_config.nodes.1 = {first}\n\
             cluster_formation.classic_config.nodes.2 = {own}\n"
        )
    };
    format!(
        "{joins}\
         listeners.tcp.local = 127.0.0.1:{port}\n\
         listeners.ssl.local = 127.0.0.1:{tls_port}\n\
         ssl_options.cacertfile = {directory}/tls/ca.pem\n\
         ssl_options.certfile = {directory}/tls/server.pem\n\
         ssl_options.keyfile = {directory}/tls/server.key\n\
         ssl_options.verify = verify_none\n\
         disk_free_limit.absolute = 100MB\n"
    )
}

/// Generates a CA and a server certificate for `localhost` in the directory, unless they exist.
fn generate_certificates(directory: &Path) -> Result<()> {
    if directory.join("server.pem").exists() {
        return Ok(());
    }
    fs::create_dir_all(directory)?;
    fs::write(directory.join("names"), "subjectAltName=DNS:localhost,IP:127.0.0.1\nbasicConstraints=CA:FALSE\n")?;
    for line in [
        "req -x509 -newkey rsa:2048 -nodes -days 365 -subj /CN=dayfly-test-authority -keyout ca.key -out ca.pem",
        "req -newkey rsa:2048 -nodes -subj /CN=localhost -keyout server.key -out server.csr",
        "x509 -req -days 365 -in server.csr -CA ca.pem -CAkey ca.key -CAcreateserial -extfile names -out server.pem",
    ] {
        let mut openssl = Command::new("openssl");
        openssl.current_dir(directory).args(line.split(' ')).stdout(Stdio::null()).stderr(Stdio::null());
        command::run(&mut openssl)?;
    }
    Ok(())
}
