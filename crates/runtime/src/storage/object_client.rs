//! An object store whose requests are commands, with retries.

use std::collections::BTreeMap;
use std::fmt;
use std::future::poll_fn;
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
use crate::cell::Shared;
use crate::clock::millis;
use crate::credentials::{CredentialSource, Lookup, RoleCredentials};
use crate::output::{NativeCommand, ObjectContent, ObjectFailure, PendingOperation, s3_command};
use crate::wit::Outcome;

/// The first and the longest delay between attempts, in milliseconds. Jitter takes off up to half.
const BACKOFF_MS: (u64, u64) = (50, 500);
/// One request that hangs can use up the time for retries, so there are at least this many
/// attempts.
const ATTEMPTS_MIN: u32 = 4;

/// The content of a response, and the token of a listing's next page.
type ObjectPage = (ObjectContent, Option<String>);

/// Its futures use no waker. Poll them again after a command has finished, and at `wake_at`.
#[derive(Clone)]
pub struct ObjectClient {
    /// The bucket's URL, for messages.
    name: String,
    /// `None` on a native host.
    signer: Option<(S3Location, CredentialSource)>,
    pub io: StoreClient,
    state: Shared<ClientState>,
}

struct ClientState {
    role: RoleCredentials,
    rng: Rng,
    now: Now,
    wake_at: Option<Duration>,
    /// How long a request is repeated after transient failures. With zero, it is never repeated.
    retry_timeout: Duration,
}

impl ObjectClient {
    pub fn new(url: &str, signer: Option<(S3Location, CredentialSource)>, seed: u64) -> Self {
        let (role, wake_at, retry_timeout) = Default::default();
        let (rng, now) = (Rng::new(seed), Now { wall: Duration::ZERO, steady: Duration::ZERO });
        let name = signer.as_ref().map_or(url, |(location, _)| &location.name).to_owned();
        let state = Shared::new(ClientState { role, rng, now, wake_at, retry_timeout });
        Self { name, signer, io: StoreClient::default(), state }
    }

    /// Precedes a poll of all futures.
    pub fn set_time(&self, now: Now) {
        let mut state = self.state.lock();
        (state.now, state.wake_at) = (now, None);
    }

    pub fn wake_at(&self) -> Option<Duration> {
        self.state.lock().wake_at
    }

    pub fn set_retry_timeout(&self, retry_timeout: Duration) {
        self.state.lock().retry_timeout = retry_timeout;
    }

    fn steady(&self) -> Duration {
        self.state.lock().now.steady
    }

    async fn sleep(&self, time: Duration) {
        let until = self.steady() + time;
        poll_fn(|_| {
            let mut state = self.state.lock();
            if until <= state.now.steady {
                return Poll::Ready(());
            }
            state.wake_at = Some(state.wake_at.map_or(until, |at| at.min(until)));
            Poll::Pending
        })
        .await;
    }

    async fn credentials(&self, source: &CredentialSource) -> Result<Credentials, ObjectFailure> {
        // Each lookup has its own progress, since several can run at once.
        let (mut role, mut outcome) = (self.state.lock().role.clone(), None);
        loop {
            match role.look_up(source, outcome, self.now_ms()) {
                Lookup::Needs(command) => outcome = Some(self.io.perform(command).await),
                Lookup::Done(found) => {
                    self.state.lock().role = role;
                    return found.map_err(ObjectFailure::Transient);
                }
            }
        }
    }

    /// Returns the status and the body of the response.
    async fn exchange(&self, signed: S3Request) -> Result<(u16, Vec<u8>), ObjectFailure> {
        match self.io.perform(|id| s3_command(id, signed)).await {
            Outcome::Fetched((status, _, body)) => Ok((status, body)),
            other => Err(ObjectFailure::Transient(other.into_error())),
        }
    }

    /// Makes one attempt. A listing continues at `token`, and returns the token of its next page.
    async fn attempt(&self, request: ObjectRequest, token: Option<&str>) -> Result<ObjectPage, ObjectFailure> {
        let Some((location, source)) = &self.signer else {
            let command = Box::new(|id| NativeCommand::Archive(id, request).into());
            return Ok((self.io.run(PendingOperation::Archive, command).await?, None));
        };
        let credentials = self.credentials(source).await?;
        if request == ObjectRequest::List {
            let (status, body) = self.exchange(location.listing(token, &credentials, self.now_ms())).await?;
            let page = ListedPage::parse(&body).filter(|_| status == 200);
            let ListedPage { sizes, next } = page.ok_or_else(|| failure_of(status, outcome_of(status, body)))?;
            return Ok((ObjectContent { body: None, sizes }, next));
        }
        let may_be_missing = !matches!(request, ObjectRequest::Put(..));
        let (status, body) = self.exchange(location.request(request, &credentials, self.now_ms())).await?;
        match outcome_of(status, body) {
            ObjectOutcome::Done(_, body) => Ok((ObjectContent { body: Some(body), sizes: BTreeMap::new() }, None)),
            ObjectOutcome::Missing if may_be_missing => Ok(ObjectPage::default()),
            other => Err(failure_of(status, other)),
        }
    }

    /// Every request is idempotent, because a key is only ever written with the same bytes.
    async fn send(&self, request: ObjectRequest, token: Option<&str>) -> Result<ObjectPage, String> {
        let (began, mut backoff_ms, mut attempts) = (self.steady(), BACKOFF_MS.0, 0);
        loop {
            let result = self.attempt(request.clone(), token).await;
            attempts += 1;
            let timeout = self.state.lock().retry_timeout;
            let may_retry = !timeout.is_zero() && (attempts < ATTEMPTS_MIN || self.steady() < began + timeout);
            match result {
                Ok(page) => return Ok(page),
                Err(ObjectFailure::Transient(_)) if may_retry => {}
                Err(failure) => return Err(failure.describe(self, &request)),
            }
            self.sleep(Duration::from_millis(backoff_ms - self.random() % (backoff_ms / 2))).await;
            backoff_ms = (2 * backoff_ms).min(BACKOFF_MS.1);
        }
    }
}

fn outcome_of(status: u16, body: Vec<u8>) -> ObjectOutcome {
    ObjectReply::from(S3Response { status, etag: None, date: None, retry_after: None, body }).outcome
}

fn failure_of(status: u16, outcome: ObjectOutcome) -> ObjectFailure {
    match outcome {
        ObjectOutcome::Rejected(reason) => ObjectFailure::Final(reason),
        ObjectOutcome::Throttled(reason) | ObjectOutcome::Failed(reason) => ObjectFailure::Transient(reason),
        _ => ObjectFailure::Transient(format!("an unexpected response with HTTP status {status}")),
    }
}

impl fmt::Display for ObjectClient {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.name)
    }
}

impl ObjectBackend for ObjectClient {
    async fn list(&self) -> Result<BTreeMap<String, usize>, String> {
        let (mut sizes, mut token) = (BTreeMap::new(), None);
        loop {
            let (page, next) = self.send(ObjectRequest::List, token.as_deref()).await?;
            sizes.extend(page.sizes);
            let Some(next) = next else { return Ok(sizes) };
            if token.replace(next.clone()) == Some(next) {
                return Err(format!("{self} cannot be listed: the store keeps returning the same page"));
            }
        }
    }

    async fn get(&self, key: String, bytes: usize) -> Result<Option<Vec<u8>>, String> {
        Ok(self.send(ObjectRequest::Get { key, known: None, bytes: bytes as u64 }, None).await?.0.body)
    }

    async fn put(&self, key: String, body: Vec<u8>) -> Result<(), String> {
        self.send(ObjectRequest::Put(key, body, Condition::Always), None).await.map(drop)
    }

    async fn delete(&self, key: String) -> Result<(), String> {
        self.send(ObjectRequest::Delete(key), None).await.map(drop)
    }

    fn now_ms(&self) -> u64 {
        millis(self.state.lock().now.wall)
    }

    fn random(&self) -> u64 {
        self.state.lock().rng.next_u64()
    }
}
