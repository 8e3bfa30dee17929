//! The HTTP client for a cluster or a single replica.
//!
//! Transport errors are classified by whether the request can have reached the server. If the
//! connection was never established, retrying is safe. After any other error, the request may have
//! been executed.

use std::io::{BufRead, BufReader};
use std::thread;
use std::time::{Duration, Instant};

use dayfly_amqp::masked;
use dayfly_common::http::outbound;
use dayfly_common::short::reads_data;
use ureq::http::request::Builder;
use ureq::http::{Request, Response};
use ureq::{Agent, Body, Timeout};

use super::Failure;
use super::access::Access;
use super::arguments::{ClusterArgs, RequestArgs};
use super::backoff::ClientBackoff;
use super::error_response::{FailedWriteOutcome, HttpErrorResponse};
use super::{path, query_name, url};

/// Maximum size of a response body in bytes: four times the default size limit of a store.
const RESPONSE_BYTES: u64 = 256 << 20;

/// Longer waits are split into polls of this length, because gateways limit the time until a
/// response: by default, nginx to 60 s and API Gateway to about 30 s.
const POLL_MAX: Duration = Duration::from_secs(25);

const CONNECT: Duration = Duration::from_secs(5);

/// How long an idle connection is kept for reuse. This is short because a write has an unknown
/// outcome if it is sent on a connection that the server has just closed.
const IDLE: Duration = Duration::from_secs(2);

#[derive(Clone, Debug)]
pub struct ClusterClient {
    agent: Agent,
    pub base: String,
    timeout: Duration,
    access: Access,
    /// Whether reads must return every acknowledged write.
    reads_fresh: bool,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct ClusterRequest<'a> {
    pub method: &'static str,
    pub path: &'a str,
    pub body: Option<&'a str>,
    pub context: Option<&'a str>,
    pub after: Option<&'a str>,
    /// What a write returns in place of the new value, such as `return=minimal`.
    pub returning: Option<&'static str>,
    /// What a write waits for (`prefer: confirm`).
    pub confirm: Option<&'a str>,
    /// How long the server may hold the request as a long poll (`prefer: wait`), in whole seconds.
    pub wait: Option<Duration>,
    /// Value of the `if-none-match` header.
    pub if_none_match: Option<&'a str>,
}

impl<'a> ClusterRequest<'a> {
    /// Creates a `POST /v1/batch` request with the given JSON body.
    pub fn batch(body: &'a str) -> Self {
        Self { method: "POST", path: "/v1/batch", body: Some(body), ..Self::default() }
    }
}

#[derive(Clone, Debug)]
pub struct ClusterResponse {
    pub status: u16,
    /// The body, decoded lossily as UTF-8, or an error message if it could not be read completely.
    pub body: Result<String, String>,
    pub context: Option<String>,
    pub replica: Option<String>,
    /// Whether the responding replica is still bootstrapping (`dayfly-complete: false`).
    pub incomplete: bool,
    pub retry_after: Option<Duration>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TransportError {
    /// The connection could not be established, so the request was not sent.
    #[error("{0}")]
    NotSent(String),
    /// The request was at least partly sent, but no response arrived.
    #[error("{0}")]
    NoResponse(String),
}

impl TransportError {
    /// Classifies a `ureq` error. Unless the error is known to occur before the connection is
    /// established, the server is assumed to have possibly received the request. `timeout` is used
    /// only in the error message.
    pub fn of(error: &ureq::Error, timeout: Duration) -> Self {
        use std::io::ErrorKind::{AddrNotAvailable, ConnectionRefused, HostUnreachable, NetworkUnreachable};
        match error {
            ureq::Error::HostNotFound => Self::NotSent("no such host".to_owned()),
            // The standard library has no `ErrorKind` for DNS failures, so match on the message.
            ureq::Error::Io(io) if io.to_string().starts_with("failed to lookup address") => {
                Self::NotSent(io.to_string())
            }
            ureq::Error::Timeout(Timeout::Connect | Timeout::Resolve) => {
                Self::NotSent("timed out while connecting".to_owned())
            }
            ureq::Error::Io(io)
                if matches!(io.kind(), ConnectionRefused | HostUnreachable | NetworkUnreachable | AddrNotAvailable) =>
            {
                Self::NotSent(io.to_string())
            }
            // A rustls certificate error arrives wrapped in an I/O error, so match on the message.
            // The handshake failed before the request was sent.
            ureq::Error::Io(io) if io.to_string().starts_with("invalid peer certificate") => {
                Self::NotSent(format!("{io}; use --ca-file to trust a private certificate authority"))
            }
            ureq::Error::Http(_) | ureq::Error::BadUri(_) | ureq::Error::ConnectionFailed => {
                Self::NotSent(error.to_string())
            }
            ureq::Error::Timeout(_) => Self::NoResponse(format!("timed out after {} s", timeout.as_secs_f64())),
            ureq::Error::Io(io) => Self::NoResponse(format!("the connection was lost: {io}")),
            other => Self::NoResponse(other.to_string()),
        }
    }

    /// Converts the error to a command failure, for a request that will not be retried.
    pub fn failure(self, url: &str, is_write: bool) -> Failure {
        match self {
            Self::NotSent(reason) => Failure::Unreachable { url: masked(url), reason },
            Self::NoResponse(reason) if is_write => Failure::InDoubt(reason),
            Self::NoResponse(reason) => Failure::NoResponse { url: masked(url), reason },
        }
    }
}

impl ClusterResponse {
    /// Returns the body without trailing whitespace.
    pub fn text(&self) -> Result<&str, Failure> {
        self.body.as_deref().map(str::trim_end).map_err(|reason| Failure::InvalidResponse(reason.clone()))
    }

    /// Prints a warning to stderr if the responding replica is still bootstrapping.
    pub fn warn_if_incomplete(&self) {
        if self.incomplete {
            let replica = self.replica.as_deref().unwrap_or("the replica");
            eprintln!("dayfly: note: {replica} is still bootstrapping, so the result may be incomplete");
        }
    }

    pub fn error_response(&self) -> Option<HttpErrorResponse> {
        if (200..300).contains(&self.status) {
            return None;
        }
        Some(match &self.body {
            Ok(body) => HttpErrorResponse::read(self.status, body, self.retry_after.is_some()),
            Err(reason) => {
                HttpErrorResponse { status: self.status, code: None, message: reason.clone(), has_retry_after: false }
            }
        })
    }
}

/// Authorizes and sends a request. `timeout` is the agent's timeout, used in error messages.
pub fn send(
    agent: &Agent,
    access: &Access,
    request: Builder,
    body: Option<&[u8]>,
    timeout: Duration,
) -> Result<Response<Body>, TransportError> {
    let invalid = |error: ureq::http::Error| TransportError::NotSent(format!("cannot build the HTTP request: {error}"));
    let request = access.authorize(request, body.unwrap_or_default()).map_err(TransportError::NotSent)?;
    let sent = match body {
        Some(body) => agent.run(request.body(body).map_err(invalid)?),
        None => agent.run(request.body(()).map_err(invalid)?),
    };
    sent.map_err(|error| TransportError::of(&error, timeout))
}

/// HTTP agents for arbitrary URLs: a direct one for `http`, and one that honors proxy settings for
/// `https`. Neither follows redirects or treats an HTTP status as an error.
#[derive(Clone, Debug)]
pub struct Agents {
    direct: Agent,
    proxied: Agent,
}

impl Agents {
    /// Creates agents with a timeout for the entire request and another for connecting.
    pub fn with_timeouts(total: Duration, connect: Duration, access: &Access) -> Self {
        let config = || {
            Agent::config_builder()
                .http_status_as_error(false)
                .max_redirects(0)
                .user_agent(concat!("dayfly/", env!("CARGO_PKG_VERSION")))
                .tls_config(access.tls.clone())
                .timeout_global(Some(total))
                .timeout_connect(Some(connect))
                .timeout_resolve(Some(connect))
                // Never reuse connections: if the server closes one just as a request is sent, the
                // outcome of that request is unknown.
                .max_idle_connections(0)
        };
        // Plain HTTP is assumed to be local, so it bypasses any proxy set in the environment.
        Self { direct: config().proxy(None).build().new_agent(), proxied: config().build().new_agent() }
    }

    pub fn of(&self, url: &str) -> &Agent {
        if url.starts_with("https") && !url.parse().is_ok_and(|uri| outbound::is_loopback(&uri)) {
            &self.proxied
        } else {
            &self.direct
        }
    }
}

impl ClusterClient {
    pub fn new(args: &ClusterArgs) -> Result<Self, Failure> {
        let invalid = |what: &str| Failure::Usage(format!("--url {}: {what}", masked(&args.url)));
        let (uri, mut base) = url::parse(&args.url).map_err(invalid)?;
        let access = args.access.check([&*base])?;
        if let Some(replica) = &args.replica {
            base.push_str(&format!("/replicas/{}", path::segment(replica)));
        }
        let agent = Agent::config_builder()
            .http_status_as_error(false)
            .max_redirects(0)
            // Use a proxy from the environment only for HTTPS. Plain HTTP is assumed to be local.
            .proxy(outbound::proxy_for(&uri).filter(|_| uri.scheme_str() == Some("https")))
            .tls_config(access.tls.clone())
            .user_agent(concat!("dayfly/", env!("CARGO_PKG_VERSION")))
            .max_idle_age(IDLE)
            .timeout_per_call(Some(args.timeout))
            // Connecting must time out before the request does, so that an unreachable host is
            // reported as "not sent" instead of "outcome unknown".
            .timeout_connect(Some(CONNECT.min(args.timeout / 2)))
            .timeout_resolve(Some(CONNECT.min(args.timeout / 2)))
            .build()
            .new_agent();
        Ok(Self { agent, base, timeout: args.timeout, access, reads_fresh: false })
    }

    /// Creates a client that observes `--fresh`.
    pub fn for_reads(args: &RequestArgs) -> Result<Self, Failure> {
        Ok(Self { reads_fresh: args.fresh, ..Self::new(&args.cluster)? })
    }

    /// Begins a request, with a form of `path` in which no proxy can alter the name of a key, view
    /// or trigger.
    fn request(&self, path: &str) -> Builder {
        Request::builder().uri(format!("{}{}", self.base, query_name::query_form(path).as_deref().unwrap_or(path)))
    }

    pub fn execute(&self, request: ClusterRequest<'_>) -> Result<ClusterResponse, TransportError> {
        let wait = request.wait.map(|wait| format!("wait={}", wait.as_secs()));
        let confirm = request.confirm.map(|level| format!("confirm={level}"));
        let json = request.body.map(|_| "application/json");
        let is_fresh = self.reads_fresh && reads_data(request.method, request.path);
        let headers = [
            ("dayfly-fresh", is_fresh.then_some("true")),
            ("dayfly-context", request.context),
            ("dayfly-after", request.after),
            ("prefer", request.returning),
            ("prefer", confirm.as_deref()),
            ("prefer", wait.as_deref()),
            ("if-none-match", request.if_none_match),
            ("content-type", json),
        ];
        let mut builder = self.request(request.path).method(request.method);
        for (name, value) in headers {
            if let Some(value) = value {
                builder = builder.header(name, value);
            }
        }
        let mut response = send(&self.agent, &self.access, builder, request.body.map(str::as_bytes), self.timeout)?;
        let has = |name| response.headers().contains_key(name);
        if is_fresh && matches!(response.status().as_u16(), 200 | 404) && has("dayfly-replica") && !has("dayfly-fresh")
        {
            *response.status_mut() = ureq::http::StatusCode::CONFLICT;
            let error = dayfly_common::http::error_body("needs_upgrade", "this server is too old for --fresh");
            *response.body_mut() = Body::builder().data(error.to_string());
        }
        let body = response.body_mut().with_config().limit(RESPONSE_BYTES).read_to_vec();
        let header = |name: &str| response.headers().get(name).and_then(|value| value.to_str().ok()).map(str::to_owned);
        Ok(ClusterResponse {
            status: response.status().as_u16(),
            body: match body {
                Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
                Err(error) => Err(format!("cannot read the response body: {error}")),
            },
            context: header("dayfly-context"),
            replica: header("dayfly-replica"),
            incomplete: header("dayfly-complete").is_some_and(|value| value == "false"),
            retry_after: header("retry-after").and_then(|value| value.parse().ok()).map(Duration::from_secs),
        })
    }

    /// Sends a GET request to `path`, retrying like [`Self::execute_with_retries`].
    pub fn read(&self, path: &str, after: Option<&str>) -> Result<ClusterResponse, Failure> {
        self.execute_with_retries(ClusterRequest { method: "GET", path, after, ..ClusterRequest::default() }, false)
    }

    /// Opens a server-sent event stream for `path`, resuming after the event id `last`.
    pub fn follow(&self, path: &str, last: Option<&str>) -> Result<impl BufRead + use<>, Failure> {
        let open = || {
            let request = self.request(path).header("accept", "text/event-stream");
            let request = last.into_iter().fold(request, |request, last| request.header("last-event-id", last));
            let request = self.access.authorize(request, &[]).map_err(TransportError::NotSent)?.body(());
            let request =
                request.map_err(|error| TransportError::NotSent(format!("cannot build the HTTP request: {error}")))?;
            // The timeout applies only to the response headers, since a stream stays open.
            let request = self.agent.configure_request(request).timeout_per_call(None);
            let request = request.timeout_recv_response(Some(self.timeout)).build();
            self.agent.run(request).map_err(|error| TransportError::of(&error, self.timeout))
        };
        let sent = open().map_err(|error| error.failure(&self.base, false))?;
        let status = sent.status().as_u16();
        let mut body = sent.into_body();
        if status != 200 {
            let text = body.read_to_string().unwrap_or_default();
            return Err(Failure::Rejected(HttpErrorResponse::read(status, &text, false)));
        }
        Ok(BufReader::new(body.into_reader()))
    }

    /// Sends a request, retrying `busy`, `no_rights` and `not_yet` errors until the timeout
    /// expires.
    ///
    /// Other error responses and transport errors fail immediately. If `is_write` is set, errors
    /// after which the write may have been applied are reported as such.
    pub fn execute_with_retries(
        &self,
        request: ClusterRequest<'_>,
        is_write: bool,
    ) -> Result<ClusterResponse, Failure> {
        let mut backoff = ClientBackoff::until(Instant::now() + self.timeout);
        let waits_until = request.wait.map(|wait| Instant::now() + wait);
        loop {
            // Round up, because the header has whole seconds.
            let left = waits_until.map(|until| until.saturating_duration_since(Instant::now()));
            let wait = left.map(|left| Duration::from_secs_f64(left.min(POLL_MAX).as_secs_f64().ceil()));
            let request = ClusterRequest { wait, ..request };
            let response = self.execute(request).map_err(|error| error.failure(&self.base, is_write))?;
            let Some(error_response) = response.error_response() else { return Ok(response) };
            let is_transient = match error_response.code.as_deref() {
                Some("busy" | "no_rights") => true,
                // The replica cannot satisfy the request yet. Retry, unless the long-poll time
                // requested with `prefer: wait` has already elapsed.
                Some("not_yet") => waits_until.is_none_or(|until| Instant::now() < until),
                // One poll of a longer wait has ended, either normally or at a gateway.
                None if !is_write && matches!(response.status, 304 | 502..=504) => {
                    waits_until.is_some_and(|until| Instant::now() < until)
                }
                _ => false,
            };
            match backoff.pause(Instant::now(), response.retry_after).filter(|_| is_transient) {
                Some(pause) => thread::sleep(pause),
                None => {
                    if error_response.status == 404 {
                        response.warn_if_incomplete();
                    }
                    return Err(match error_response.outcome() {
                        FailedWriteOutcome::Applied if is_write => Failure::Unconfirmed(error_response),
                        FailedWriteOutcome::Unknown if is_write => Failure::InDoubt(error_response.to_string()),
                        _ => Failure::Rejected(error_response),
                    });
                }
            }
        }
    }
}
