//! Runs SeaweedFS, an S3-compatible server that enforces conditional writes, on loopback.

use std::fs::{self, File};
use std::process::{Child, Command};
use std::sync::{Arc, Mutex, Weak};

use anyhow::{Context, Result, ensure};
use dayfly_test_support::ScratchPath;
use dayfly_test_support::poll::await_that;
use dayfly_test_support::port::free_port;

const PROGRAM_VARIABLE: &str = "DAYFLY_TEST_SEAWEEDFS";
/// The loopback port of another server to test instead. It must accept [`KEY`] and [`SECRET`].
const PORT_VARIABLE: &str = "DAYFLY_TEST_S3_PORT";
/// The dummy access key.
pub const KEY: &str = "dummy-key";
/// Its secret.
pub const SECRET: &str = "dummy-secret";

/// A server with the bucket `state`. Dropping it kills the server and removes its data.
#[derive(Debug)]
pub struct SeaweedFs {
    server: Option<Child>,
    directory: ScratchPath,
    /// The server's host and port.
    pub address: String,
}

impl SeaweedFs {
    /// Returns the server that other tests are using, or starts one.
    pub fn shared() -> Result<Arc<Self>> {
        static SHARED: Mutex<Weak<SeaweedFs>> = Mutex::new(Weak::new());
        let mut shared = SHARED.lock().expect("no thread panicked");
        let store = shared.upgrade().map_or_else(|| Self::start().map(Arc::new), Ok)?;
        *shared = Arc::downgrade(&store);
        Ok(store)
    }

    fn start() -> Result<Self> {
        let given = std::env::var(PORT_VARIABLE).ok().map(|port| port.parse::<u16>()).transpose()?;
        let port = given.map_or_else(free_port, Ok)?;
        let directory = ScratchPath::new("seaweedfs");
        let mut store = Self { server: None, directory, address: format!("127.0.0.1:{port}") };
        if given.is_none() {
            store.server = Some(store.spawn(port)?);
        }
        await_that("the bucket accepts objects", || {
            // This fails once the bucket exists.
            let _ = store.request("PUT", "", &[]);
            // The first object starts a warm-up of about 15 s, for which the second waits.
            Ok((0..2).all(|_| store.request("PUT", "/ready", &["--data", "yes"]).is_ok()))
        })?;
        Ok(store)
    }

    fn spawn(&self, port: u16) -> Result<Child> {
        let missing = || format!("{PROGRAM_VARIABLE} must name a program: run `cargo xtask test --ci`");
        let mut weed = Command::new(std::env::var_os(PROGRAM_VARIABLE).with_context(missing)?);
        fs::create_dir_all(&self.directory)?;
        weed.env_clear().envs([("AWS_ACCESS_KEY_ID", KEY), ("AWS_SECRET_ACCESS_KEY", SECRET)]);
        weed.env("WEED_MASTER_VOLUME_GROWTH_COPY_1", "1");
        weed.args(["-logtostderr", "server", "-dir=.", "-ip=127.0.0.1", "-s3", "-s3.port.iceberg=0"]);
        weed.args(["-master.peers=none", "-master.telemetry=false", "-volume.max=100", "-volume.minFreeSpace=0"]);
        weed.args(["-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock", &format!("-s3.port={port}")]);
        weed.arg(format!("-s3.port.grpc={}", free_port()?));
        for part in ["master", "volume", "filer"] {
            weed.args([format!("-{part}.port={}", free_port()?), format!("-{part}.port.grpc={}", free_port()?)]);
        }
        Ok(weed.current_dir(&self.directory).stderr(File::create(self.directory.join("log"))?).spawn()?)
    }

    /// Sends a request for `target` in the bucket with curl, as an independent S3 client.
    pub fn request(&self, method: &str, target: &str, arguments: &[&str]) -> Result<Vec<u8>> {
        let output = Command::new("curl")
            .args(["--silent", "--fail-with-body", "--noproxy", "*", "--user", &format!("{KEY}:{SECRET}")])
            .args(["--aws-sigv4", "aws:amz:us-east-1:s3", "-H", "x-amz-content-sha256: UNSIGNED-PAYLOAD"])
            .args(["--max-time", "30", "--request", method, &format!("http://{}/state{target}", self.address)])
            .args(arguments)
            .output()?;
        ensure!(output.status.success(), "{method} {target}: {output:?}");
        Ok(output.stdout)
    }
}

impl Drop for SeaweedFs {
    fn drop(&mut self) {
        if let Some(server) = &mut self.server {
            // The server may have exited already.
            let _ = server.kill();
            let _ = server.wait();
        }
    }
}
