//! An object store whose requests are `fetch` commands, with retries.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fmt;
use std::future::poll_fn;
use std::rc::Rc;
use std::task::Poll;
use std::time::Duration;

use dayfly_bucket_log::{
    Condition, ListedPage, ObjectOutcome, ObjectReply, ObjectRequest, S3Location, S3Request, S3Response,
};
use dayfly_common::Rng;
use dayfly_common::aws::Credentials;
use dayfly_common::storage::archive::ObjectBackend;
use dayfly_driver::Now;

use super::client::StoreClient;
use crate::clock::millis;
use crate::credentials::{CredentialSource, Lookup, RoleCredentials};
use crate::output::s3_command;
use crate::wit::Outcome;

/// The first and the longest delay between attempts, in milliseconds. Jitter takes off up to half.
const BACKOFF_MS: (u64, u64) = (50, 500);

/// Its futures use no waker. Poll them again after a command has finished, and at `wake_at`.
#[derive(Clone)]
pub struct ObjectClient(Rc<ClientState>);

struct ClientState {
    location: S3Location,
    credentials: CredentialSource,
    role: RefCell<RoleCredentials>,
    io: StoreClient,
    rng: RefCell<Rng>,
    now: Cell<Now>,
    wake_at: Cell<Option<Duration>>,
    /// How long a request is repeated after transient failures.
    retry_timeout: Cell<Duration>,
}

/// Why an attempt has failed.
enum Failure {
    Transient(String),
    Final(String),
}

impl ObjectClient {
    pub fn new(location: S3Location, credentials: CredentialSource, seed: u64) -> Self {
        let (role, io, wake_at, retry_timeout) = Default::default();
        let (rng, now) = (Rng::new(seed).into(), Now { wall: Duration::ZERO, steady: Duration::ZERO }.into());
        Self(Rc::new(ClientState { location, credentials, role, io, rng, now, wake_at, retry_timeout }))
    }

    pub fn io(&self) -> &StoreClient {
        &self.0.io
    }

    /// Precedes a poll of all futures.
    pub fn set_time(&self, now: Now) {
        self.0.now.set(now);
        self.0.wake_at.set(None);
    }

    pub fn wake_at(&self) -> Option<Duration> {
        self.0.wake_at.get()
    }

    pub fn set_retry_timeout(&self, retry_timeout: Duration) {
        self.0.retry_timeout.set(retry_timeout);
    }

    fn steady(&self) -> Duration {
        self.0.now.get().steady
    }

    async fn sleep(&self, time: Duration) {
        let until = self.steady() + time;
        poll_fn(|_| {
            if until <= self.steady() {
                return Poll::Ready(());
            }
            self.0.wake_at.set(Some(self.wake_at().map_or(until, |at| at.min(until))));
            Poll::Pending
        })
        .await;
    }

    async fn credentials(&self) -> Result<Credentials, String> {
        // Each lookup has its own progress, since several can run at once.
        let (mut role, mut outcome) = (self.0.role.borrow().clone(), None);
        loop {
            match role.look_up(&self.0.credentials, outcome, self.now_ms()) {
                Lookup::Needs(command) => outcome = Some(self.0.io.perform(command).await),
                Lookup::Done(found) => {
                    self.0.role.replace(role);
                    return found;
                }
            }
        }
    }

    /// Returns the status and the body of the response.
    async fn exchange(&self, sign: impl FnOnce(&Credentials) -> S3Request) -> Result<(u16, Vec<u8>), Failure> {
        let signed = sign(&self.credentials().await.map_err(Failure::Transient)?);
        match self.0.io.perform(|id| s3_command(id, signed)).await {
            Outcome::Fetched((status, _, body)) => Ok((status, body)),
            other => Err(Failure::Transient(other.into_error())),
        }
    }

    /// Returns the body of the response, or `None` if the object does not exist.
    async fn send(&self, request: ObjectRequest) -> Result<Option<Vec<u8>>, Failure> {
        let may_be_missing = !matches!(request, ObjectRequest::Put(..));
        let (status, body) = self.exchange(|it| self.0.location.request(request, it, self.now_ms())).await?;
        match outcome_of(status, body) {
            ObjectOutcome::Done(_, body) => Ok(Some(body)),
            ObjectOutcome::Missing if may_be_missing => Ok(None),
            other => Err(failure_of(status, other)),
        }
    }

    async fn list_page(&self, token: Option<&str>) -> Result<ListedPage, Failure> {
        let (status, body) = self.exchange(|it| self.0.location.listing(token, it, self.now_ms())).await?;
        ListedPage::parse(&body).filter(|_| status == 200).ok_or_else(|| failure_of(status, outcome_of(status, body)))
    }

    /// Every request is idempotent, because a key is only ever written with the same bytes.
    /// `action` describes the request in an error, after the bucket's URL.
    async fn retry<T>(&self, action: &str, attempt: impl AsyncFn() -> Result<T, Failure>) -> Result<T, String> {
        let (deadline, mut backoff_ms) = (self.steady() + self.0.retry_timeout.get(), BACKOFF_MS.0);
        loop {
            match attempt().await {
                Ok(result) => return Ok(result),
                Err(Failure::Transient(_)) if self.steady() < deadline => {}
                Err(Failure::Transient(reason) | Failure::Final(reason)) => {
                    return Err(format!("{self} {action}: {reason}"));
                }
            }
            self.sleep(Duration::from_millis(backoff_ms - self.random() % (backoff_ms / 2))).await;
            backoff_ms = (2 * backoff_ms).min(BACKOFF_MS.1);
        }
    }
}

fn outcome_of(status: u16, body: Vec<u8>) -> ObjectOutcome {
    ObjectReply::from(S3Response { status, etag: None, date: None, retry_after: None, body }).outcome
}

fn failure_of(status: u16, outcome: ObjectOutcome) -> Failure {
    match outcome {
        ObjectOutcome::Rejected(reason) => Failure::Final(reason),
        ObjectOutcome::Throttled(reason) | ObjectOutcome::Failed(reason) => Failure::Transient(reason),
        _ => Failure::Transient(format!("an unexpected response with HTTP status {status}")),
    }
}

impl fmt::Display for ObjectClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.location.name)
    }
}

impl ObjectBackend for ObjectClient {
    async fn list(&self) -> Result<BTreeMap<String, usize>, String> {
        let (mut sizes, mut token) = (BTreeMap::new(), None);
        loop {
            let page = self.retry("cannot be listed", async || self.list_page(token.as_deref()).await).await?;
            sizes.extend(page.sizes);
            let Some(next) = page.next else { return Ok(sizes) };
            if token.replace(next.clone()) == Some(next) {
                return Err(format!("{self} cannot be listed: the store keeps returning the same page"));
            }
        }
    }

    async fn get(&self, key: String, bytes: usize) -> Result<Option<Vec<u8>>, String> {
        let request = ObjectRequest::Get { key, known: None, bytes: bytes as u64 };
        self.retry("cannot be read", async || self.send(request.clone()).await).await
    }

    async fn put(&self, key: String, body: Vec<u8>) -> Result<(), String> {
        let request = ObjectRequest::Put(key, body, Condition::Always);
        self.retry("cannot be written", async || self.send(request.clone()).await).await.map(drop)
    }

    async fn delete(&self, key: String) -> Result<(), String> {
        let request = ObjectRequest::Delete(key);
        self.retry("failed to delete an object", async || self.send(request.clone()).await).await.map(drop)
    }

    fn now_ms(&self) -> u64 {
        millis(self.0.now.get().wall)
    }

    fn random(&self) -> u64 {
        self.0.rng.borrow_mut().next_u64()
    }
}
