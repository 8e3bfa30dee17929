//! Runs Garage, an S3-compatible server, on loopback with one bucket and dummy credentials.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use anyhow::{Context, Result, ensure};
use dayfly_test_support::poll::await_that;
use dayfly_test_support::port::free_port;
use serde_json::Value;

const VARIABLE: &str = "DAYFLY_TEST_GARAGE";
const KEY: &str = "GK0123456789abcdef01234567";
pub const SECRET: &str = "0123456789abcdef0123456789abcdef0123456789abcdef0123456789abcdef";
const REGION: &str = "eu-north-1";

/// A running Garage server. Dropping it kills the server and removes its data.
pub struct Garage {
    server: Child,
    directory: PathBuf,
    bucket: &'static str,
    endpoint: String,
}

impl Garage {
    /// Starts a server and creates the bucket `state`.
    pub fn start() -> Result<Self> {
        Self::start_with("state", "")
    }

    /// Starts a server that takes the bucket's name from the host. With the bucket `127` in the
    /// domain `0.0.1`, that host is the loopback address and needs no DNS.
    pub fn start_virtual() -> Result<Self> {
        let mut garage = Self::start_with("127", "root_domain = '.0.0.1'")?;
        garage.endpoint = garage.endpoint.replace("127.0.0.1", "0.0.1");
        Ok(garage)
    }

    fn start_with(bucket: &'static str, api_settings: &str) -> Result<Self> {
        let (port, rpc_port) = (free_port()?, free_port()?);
        let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("garage-{}-{port}", std::process::id()));
        fs::create_dir_all(&directory)?;
        let config = format!(
            "metadata_dir = 'meta'\ndata_dir = 'data'\ndb_engine = 'sqlite'\nreplication_factor = 1\nrpc_secret = '{SECRET}'\n\
             rpc_bind_addr = '127.0.0.1:{rpc_port}'\nrpc_public_addr = '127.0.0.1:{rpc_port}'\n\
             [s3_api]\ns3_region = '{REGION}'\napi_bind_addr = '127.0.0.1:{port}'\n{api_settings}\n"
        );
        fs::write(directory.join("garage.toml"), config)?;
        let server = command(&directory, "server")?.stderr(File::create(directory.join("log"))?).spawn()?;
        let garage = Self { server, directory, bucket, endpoint: format!("http://127.0.0.1:{port}") };
        await_that("Garage responds", || Ok(garage.control("status").is_ok()))?;
        let node = garage.control("node id --quiet")?;
        garage.control(&format!("layout assign --zone here --capacity 1G {}", &node[..16]))?;
        garage.control("layout apply --version 1")?;
        garage.control(&format!("key import --yes {KEY} {SECRET}"))?;
        garage.control(&format!("bucket create {bucket}"))?;
        garage.permit("allow --read --write")?;
        Ok(garage)
    }

    /// Returns the server's host and port.
    pub fn address(&self) -> &str {
        self.endpoint.trim_start_matches("http://")
    }

    /// Returns the environment variables that point an S3 client at this server.
    pub fn variables(&self) -> [(&str, &str); 5] {
        [
            ("AWS_ENDPOINT_URL_S3", &self.endpoint),
            ("AWS_REGION", REGION),
            ("AWS_ACCESS_KEY_ID", KEY),
            ("AWS_SECRET_ACCESS_KEY", SECRET),
            ("AWS_SESSION_TOKEN", ""),
        ]
    }

    /// Writes a shared credentials file with the profile `dayfly`, and returns its path.
    pub fn profile(&self) -> Result<PathBuf> {
        let file = self.directory.join("credentials");
        fs::write(&file, format!("[dayfly]\naws_access_key_id = {KEY}\naws_secret_access_key = {SECRET}\n"))?;
        Ok(file)
    }

    /// Changes the access key's permissions on the bucket, for example with `deny --read`.
    pub fn permit(&self, change: &str) -> Result<()> {
        self.control(&format!("bucket {change} {} --key {KEY}", self.bucket)).map(drop)
    }

    /// Returns the total size of the objects in the bucket.
    pub fn bytes(&self) -> Result<u64> {
        let info: Value = serde_json::from_str(&self.control(r#"json-api GetBucketInfo {"globalAlias":"state"}"#)?)?;
        info["bytes"].as_u64().with_context(|| format!("no size in {info}"))
    }

    /// Copies the objects under one prefix to another with an independent S3 client.
    pub fn copy(&self, from: &str, to: &str) -> Result<()> {
        let request = |target: &str, arguments: &[&str]| {
            let output = Command::new("curl")
                .args(["--silent", "--fail-with-body", "--noproxy", "*", "--user", &format!("{KEY}:{SECRET}")])
                .args(["--aws-sigv4", &format!("aws:amz:{REGION}:s3"), "-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"])
                .args(arguments)
                .arg(format!("{}/state{target}", self.endpoint))
                .output()?;
            ensure!(output.status.success(), "{target}: {output:?}");
            Ok(String::from_utf8(output.stdout)?)
        };
        for listed in request("?list-type=2", &[])?.split(&format!("<Key>{from}")).skip(1) {
            let (name, _) = listed.split_once('<').context("the listing is cut off")?;
            request(&format!("/{to}{name}"), &["-X", "PUT", "-H", &format!("x-amz-copy-source: /state/{from}{name}")])?;
        }
        Ok(())
    }

    /// Sends a signal (`-STOP`, `-CONT` or `-KILL`) to the server process.
    pub fn signal(&self, signal: &str) -> Result<()> {
        ensure!(
            Command::new("kill").args([signal, &self.server.id().to_string()]).status()?.success(),
            "Garage has exited"
        );
        Ok(())
    }

    fn control(&self, arguments: &str) -> Result<String> {
        let output = command(&self.directory, arguments)?.output()?;
        ensure!(output.status.success(), "garage {arguments}: {output:?}");
        Ok(String::from_utf8(output.stdout)?)
    }
}

fn command(directory: &Path, arguments: &str) -> Result<Command> {
    let missing = || format!("{VARIABLE} must name a program: run `cargo xtask test --ci`");
    let mut command = Command::new(std::env::var_os(VARIABLE).with_context(missing)?);
    command.env_clear().current_dir(directory).args(["--config", "garage.toml"]).args(arguments.split(' '));
    Ok(command)
}

impl Drop for Garage {
    fn drop(&mut self) {
        // Ignore errors, since a test may have killed the server already.
        let _ = self.server.kill();
        let _ = self.server.wait();
        let _ = fs::remove_dir_all(&self.directory);
    }
}
