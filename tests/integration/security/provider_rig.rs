//! Runs the identity provider in `identity_provider.py`, and hosts that trust it.

use std::any::Any;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result};
use dayfly_common::settings::{environment_variable, spin_variable};
use dayfly_tests::application::{SpinApplication, SpinRuntime, SpinStateDirectory};
use dayfly_tests::node::{NodeProcess, fresh_cluster};
use dayfly_tests::platform::{LambdaPlatform, LambdaPlatformServer, LambdaPlatformSettings};
use serde_json::{Value, json};

use crate::security::expect;

pub struct ProviderProcess {
    child: Child,
    pub url: String,
}

impl ProviderProcess {
    pub fn start() -> Result<Self> {
        let python =
            std::env::var_os("DAYFLY_TEST_PYJWT").context("DAYFLY_TEST_PYJWT must name a Python with PyJWT")?;
        let mut child = Command::new(python)
            .args(["-W", "ignore", "-c", include_str!("identity_provider.py")])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()?;
        let port = BufReader::new(child.stdout.take().context("no stdout")?).lines().next().context("no port")??;
        Ok(Self { child, url: format!("http://127.0.0.1:{port}") })
    }

    pub fn sign(&self, key: &str, claims: &Value) -> Result<String> {
        self.sign_with_headers(key, claims, json!({}))
    }

    pub fn sign_with_headers(&self, key: &str, claims: &Value, headers: Value) -> Result<String> {
        self.request(&format!("POST /sign {}", json!({"key": key, "claims": claims, "headers": headers})))
    }

    /// Changes the published `keys`, or the `status` or `body` of the JWKS response. Returns the
    /// number of fetches so far.
    pub fn update(&self, changes: Value) -> Result<u64> {
        Ok(self.request(&format!("POST /state {changes}"))?.parse()?)
    }

    pub fn fetches(&self) -> Result<u64> {
        self.update(json!({}))
    }

    pub fn jwks(&self) -> Result<String> {
        self.request("GET /")
    }

    fn request(&self, request: &str) -> Result<String> {
        Ok(String::from_utf8(expect(&self.url, request, &[], 200, "")?.body)?)
    }
}

impl Drop for ProviderProcess {
    fn drop(&mut self) {
        // `wait` closes the standard input, which makes the provider exit.
        let _ = self.child.wait();
    }
}

#[derive(Clone, Copy, PartialEq)]
pub enum RelyingHost {
    Node,
    /// One environment, which is frozen after each request.
    Lambda,
    /// An application that replaces each instance after three requests.
    Spin,
}

impl RelyingHost {
    /// Starts the host. Returns its URL, and a guard that stops it when dropped.
    pub fn start(self, settings: &[(&str, &str)]) -> Result<(String, Box<dyn Any>)> {
        let cluster = fresh_cluster("provider");
        match self {
            Self::Node => {
                let flags: Vec<_> = settings.iter().map(|(name, value)| format!("--{name}={value}")).collect();
                let node = NodeProcess::start(&cluster, "a", &flags.iter().map(String::as_str).collect::<Vec<_>>())?;
                node.await_ready()?;
                Ok((node.url().to_owned(), Box::new(node)))
            }
            Self::Lambda => {
                let settings = settings.iter().chain(&[("linger", "0")]);
                let variables =
                    settings.map(|(name, value)| (environment_variable(name), (*value).to_owned())).collect();
                let platform = LambdaPlatform::start(LambdaPlatformSettings {
                    concurrency: 1,
                    variables,
                    ..LambdaPlatformSettings::for_cluster(&cluster)
                });
                let server = LambdaPlatformServer::listen(&platform, "127.0.0.1:0".parse()?)?;
                Ok((server.url(), Box::new((server, platform))))
            }
            Self::Spin => {
                let settings = settings.iter().chain(&[("jwks-address", "127.0.0.1:*")]);
                let variables: Vec<_> = settings.map(|(name, value)| (spin_variable(name), *value)).collect();
                let variables: Vec<_> = variables.iter().map(|(name, value)| (name.as_str(), *value)).collect();
                let (runtime, state) = (SpinRuntime::Emulator, SpinStateDirectory::new()?);
                let application = SpinApplication::start_in_cluster(
                    runtime,
                    &cluster,
                    &state,
                    &variables,
                    &runtime.recycling_after("3"),
                )?;
                Ok((application.url().to_owned(), Box::new((application, state))))
            }
        }
    }
}
