//! Sends the many requests of a long-running command, all of which are safe to repeat.

use std::thread;
use std::time::{Duration, Instant};

use serde::de::DeserializeOwned;

use super::Failure;
use super::arguments::RequestArgs;
use super::backoff::ClientBackoff;
use super::error_response::FailedWriteOutcome;
use super::http::{ClusterClient, ClusterRequest, ClusterResponse};

/// A client that retries every temporary failure, even if the request may have been applied. Each
/// request waits for the job's earlier writes, whichever replica serves it.
pub struct JobClient {
    server: ClusterClient,
    timeout: Duration,
    /// The session token from `--after`. Reads keep waiting for it after the first write.
    after: Option<String>,
    /// The session token of the job's writes.
    pub context: Option<String>,
    /// What the job's writes wait for, if not the server's default.
    pub confirm: Option<String>,
    has_connected: bool,
}

impl JobClient {
    pub fn new(args: &RequestArgs) -> Result<Self, Failure> {
        let (server, timeout) = (ClusterClient::for_reads(args)?, args.cluster.timeout);
        Ok(Self { server, timeout, after: args.after.clone(), context: None, confirm: None, has_connected: false })
    }

    /// Sends a request that changes nothing to a replica that has finished bootstrapping.
    pub fn read(&mut self, method: &'static str, path: &str, body: Option<&str>) -> Result<ClusterResponse, Failure> {
        let after = self.after.clone();
        self.send(ClusterRequest { method, path, body, after: after.as_deref(), ..ClusterRequest::default() }, false)
    }

    pub fn write(&mut self, method: &'static str, path: &str, body: Option<&str>) -> Result<ClusterResponse, Failure> {
        let token = self.context.clone().or_else(|| self.after.clone());
        let (context, after) = (token.as_deref(), token.as_deref());
        let confirm = self.confirm.clone();
        let request = ClusterRequest { method, path, body, context, after, ..ClusterRequest::default() };
        let response = self.send(ClusterRequest { confirm: confirm.as_deref(), ..request }, true)?;
        self.context = response.context.clone().or(token);
        Ok(response)
    }

    fn send(&mut self, request: ClusterRequest<'_>, is_write: bool) -> Result<ClusterResponse, Failure> {
        let request = ClusterRequest { wait: Some(Duration::from_secs(2).min(self.timeout / 2)), ..request };
        let mut backoff = None;
        loop {
            let failure = match self.server.execute(request) {
                // The URL is probably wrong, so report that at once.
                Err(error) if !self.has_connected => return Err(error.failure(&self.server.base, is_write)),
                Err(error) => error.failure(&self.server.base, is_write),
                Ok(response) => match (response.error_response(), &response.body) {
                    (Some(error), _) => match error.outcome() {
                        FailedWriteOutcome::Rejected if !matches!(error.status, 408 | 429) => {
                            return Err(Failure::Rejected(error));
                        }
                        FailedWriteOutcome::Applied | FailedWriteOutcome::Unknown if is_write => {
                            Failure::InDoubt(error.to_string())
                        }
                        _ if response.incomplete => bootstrapping(),
                        _ => Failure::Rejected(error),
                    },
                    (None, Err(reason)) => Failure::InvalidResponse(reason.clone()),
                    (None, Ok(_)) if response.incomplete => bootstrapping(),
                    (None, Ok(_)) => {
                        self.has_connected = true;
                        return Ok(response);
                    }
                },
            };
            self.has_connected = true;
            // Count from the first failure, so that a request that timed out is retried too.
            let backoff = backoff.get_or_insert_with(|| ClientBackoff::until(Instant::now() + self.timeout));
            thread::sleep(backoff.pause(Instant::now(), None).ok_or(failure)?);
        }
    }
}

fn bootstrapping() -> Failure {
    Failure::Denied("the replica is still bootstrapping and may lack data; try again, or raise --timeout".to_owned())
}

/// Parses the JSON body of a successful response.
pub fn parsed<T: DeserializeOwned>(response: &ClusterResponse) -> Result<T, Failure> {
    serde_json::from_str(response.text()?).map_err(|error| Failure::InvalidResponse(error.to_string()))
}
