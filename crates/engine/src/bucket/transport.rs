//! An HTTP transport for `object_store` based on `ureq`, which the binary already includes. The
//! default transport would add a second HTTP client and TLS stack.

use std::error::Error;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use async_trait::async_trait;
use dayfly_common::http::outbound;
use http_body_util::BodyExt;
use object_store::ClientOptions;
use object_store::client::{
    HttpClient, HttpConnector, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService,
};
use ureq::http::{Method, Request, Response};
use ureq::{Agent, AsSendBody};

use crate::bucket::credentials::S3Signer;
use crate::bucket::transient::{Transient, is_transient};

/// Base timeout of a request. It grows by one second for every `BYTES_PER_SECOND_MIN` bytes
/// transferred.
const REQUEST_MAX: Duration = Duration::from_secs(5);
const BYTES_PER_SECOND_MIN: usize = 256 << 10;
/// How many bytes a response may exceed its expected size by. One page of a listing fits within
/// this.
const UNEXPECTED_BYTES_MAX: usize = 16 << 20;
/// Number of idle connections to keep, enough for a replica's concurrent requests.
const IDLE_CONNECTIONS: usize = 10;

/// Request extension that carries the expected size of the response in bytes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ExpectedBytes(pub(crate) usize);

/// How long one page of a listing may take. A versioned bucket skips its delete markers one by one,
/// so the time depends on the bucket's history and not on the length of the response.
#[derive(Clone, Debug, Default)]
pub(crate) struct ListingTimeout(Arc<AtomicU64>);

impl ListingTimeout {
    pub(crate) const MAX: Duration = Duration::from_secs(320);

    pub(crate) fn get(&self) -> Duration {
        Duration::from_secs(self.0.load(Ordering::Relaxed)).clamp(REQUEST_MAX, Self::MAX)
    }

    pub(crate) fn set(&self, timeout: Duration) {
        self.0.store(timeout.as_secs(), Ordering::Relaxed);
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Transport {
    /// Client for non-loopback hosts, which uses the proxy configured in the environment, if any.
    remote: Arc<Mutex<Agent>>,
    local: Arc<Mutex<Agent>>,
    listing_timeout: ListingTimeout,
    signer: Option<S3Signer>,
}

impl Transport {
    /// Creates a transport that trusts the CAs in the PEM file `authorities`, or the default ones.
    pub(crate) fn new(authorities: Option<String>, listing_timeout: ListingTimeout) -> Result<Self, String> {
        let tls = outbound::tls(authorities.as_deref().map(Path::new))?;
        let config = || {
            Agent::config_builder()
                .http_status_as_error(false)
                .max_redirects(0)
                .max_idle_connections_per_host(IDLE_CONNECTIONS)
                .tls_config(tls.clone())
        };
        let [remote, local] = [config(), config().proxy(None)].map(|it| Arc::new(Mutex::new(it.build().into())));
        Ok(Self { remote, local, listing_timeout, signer: None })
    }

    pub(crate) fn signing(self, signer: S3Signer) -> Self {
        Self { signer: Some(signer), ..self }
    }

    fn send(&self, request: Request<impl AsSendBody>, sent_bytes: usize) -> Result<Response<Vec<u8>>, ureq::Error> {
        let expected = request.extensions().get().map(|ExpectedBytes(bytes)| *bytes);
        let is_listing = request.method() == Method::GET && expected.is_none();
        let expected = expected.unwrap_or(0);
        let limit = match is_listing {
            true => self.listing_timeout.get(),
            false => REQUEST_MAX + Duration::from_secs(((sent_bytes + expected) / BYTES_PER_SECOND_MIN) as u64),
        };
        self.send_within(request, (limit, (expected + UNEXPECTED_BYTES_MAX) as u64))
    }

    /// Sends a request with a time limit, and a limit for the size of the response.
    pub(crate) fn send_within(
        &self,
        request: Request<impl AsSendBody>,
        (limit, bytes_max): (Duration, u64),
    ) -> Result<Response<Vec<u8>>, ureq::Error> {
        let shared = if outbound::is_loopback(request.uri()) { &self.local } else { &self.remote };
        let lock = || shared.lock().unwrap_or_else(PoisonError::into_inner);
        let agent = lock().clone();
        let sent = agent.run(agent.configure_request(request).timeout_global(Some(limit)).build());
        // After a freeze, the other idle connections are probably dead too.
        let (head, mut body) = sent.inspect_err(|_| *lock() = agent.config().clone().into())?.into_parts();
        let body = body.with_config().limit(bytes_max).read_to_vec()?;
        Ok(Response::from_parts(head, body))
    }
}

impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}

#[async_trait]
impl HttpService for Transport {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let (mut head, body) = request.into_parts();
        let (transport, body) = (self.clone(), body.collect().await?.to_bytes());
        let host = head.uri.host().unwrap_or_default().to_owned();
        let sent = tokio::task::spawn_blocking(move || {
            transport.signer.iter().try_for_each(|signer| signer.sign(&mut head, &body))?;
            Ok::<_, String>(match head.method {
                Method::PUT | Method::POST => transport.send(Request::from_parts(head, &body[..]), body.len()),
                _ => transport.send(Request::from_parts(head, ()), 0),
            })
        });
        let sent = sent.await.map_err(|error| HttpError::new(HttpErrorKind::Unknown, error))?;
        let cause: Box<dyn Error + Send + Sync> =
            match sent.map_err(|reason| HttpError::new_boxed(HttpErrorKind::Unknown, reason.into()))? {
                Ok(response) => match Transient::of_response(response.status(), response.body()) {
                    Some(transient) => transient.into(),
                    None => return Ok(response.map(Into::into)),
                },
                Err(ureq::Error::Timeout(_)) => Transient(format!("{host} did not respond in time")).into(),
                Err(error) => {
                    let reason = format!("{host} cannot be reached ({error})");
                    if is_transient(&error) { Transient(reason).into() } else { reason.into() }
                }
            };
        // `object_store` returns errors of kind `Unknown` without retrying them.
        Err(HttpError::new_boxed(HttpErrorKind::Unknown, cause))
    }
}
