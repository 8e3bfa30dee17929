//! One cluster, or one replica of it, spoken to over HTTP.
//!
//! What matters most here is what is known of a request that got no answer. If no connection came about, nothing was
//! sent; in all other cases it may have been acted on.

use std::io::{BufRead, BufReader};
use std::thread;
use std::time::{Duration, Instant};

use dayfly_amqp::masked;
use ureq::http::request::Builder;
use ureq::http::{Request, Response};
use ureq::{Agent, Body, Proxy, Timeout};

use super::Failure;
use super::access::Access;
use super::arguments::ClusterArgs;
use super::backoff::Backoff;
use super::refusal::{Outcome, Refusal};
use super::{path, url};

/// The longest answer that is read, in bytes: four times the usual bound of a whole store.
const ANSWER_BYTES: u64 = 256 << 20;

const CONNECT: Duration = Duration::from_secs(5);

/// How long a connection is kept for the next request. Short, because a request that meets a connection just closed by
/// the other side is in doubt.
const IDLE: Duration = Duration::from_secs(2);

#[derive(Clone, Debug)]
pub struct Server {
    agent: Agent,
    pub base: String,
    timeout: Duration,
    access: Access,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct Ask<'a> {
    pub method: &'static str,
    pub path: &'a str,
    pub body: Option<&'a str>,
    pub context: Option<&'a str>,
    pub after: Option<&'a str>,
    /// Whether the new value is of no interest (`prefer: return=minimal`).
    pub minimal: bool,
    /// For how long the answer may be held back until there is one (`prefer: wait`), in whole seconds.
    pub wait: Option<Duration>,
    /// The header `if-none-match`.
    pub unless: Option<&'a str>,
}

impl<'a> Ask<'a> {
    /// To apply many operations at once.
    pub fn batch(body: &'a str) -> Self {
        Self { method: "POST", path: "/v1/batch", body: Some(body), ..Self::default() }
    }
}

#[derive(Clone, Debug)]
pub struct Answer {
    pub status: u16,
    /// The body, with what is not UTF-8 replaced; or why it did not arrive whole.
    pub body: Result<String, String>,
    pub context: Option<String>,
    pub replica: Option<String>,
    /// Whether the replica says that it is still being filled (`dayfly-complete: false`).
    pub incomplete: bool,
    pub retry_after: Option<Duration>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Silence {
    /// No connection came about: nothing was sent.
    #[error("{0}")]
    NotSent(String),
    /// It was sent, in whole or in part, and no answer came.
    #[error("{0}")]
    NoAnswer(String),
}

impl Silence {
    /// Sorts an error of the HTTP client, which waited so long. Whatever is not known to have happened before a connection stood, may have
    /// happened after the request was read.
    pub fn of(error: &ureq::Error, timeout: Duration) -> Self {
        use std::io::ErrorKind::{AddrNotAvailable, ConnectionRefused, HostUnreachable, NetworkUnreachable};
        match error {
            ureq::Error::HostNotFound => Self::NotSent("no such host".to_owned()),
            // So the standard library begins what the resolver says; it has no kind for it.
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
            // So rustls begins what it says of a handshake that it ended. It reaches us wrapped in an I/O error.
            ureq::Error::Io(io) if io.to_string().starts_with("invalid peer certificate") => {
                Self::NotSent(format!("{io}; use --ca-file to trust a private certificate authority"))
            }
            ureq::Error::Http(_) | ureq::Error::BadUri(_) | ureq::Error::ConnectionFailed => {
                Self::NotSent(error.to_string())
            }
            ureq::Error::Timeout(_) => Self::NoAnswer(format!("timed out after {} s", timeout.as_secs_f64())),
            ureq::Error::Io(io) => Self::NoAnswer(format!("the connection was lost: {io}")),
            other => Self::NoAnswer(other.to_string()),
        }
    }

    /// What it means to somebody who does not try again.
    pub fn failure(self, url: &str, changes: bool) -> Failure {
        match self {
            Self::NotSent(reason) => Failure::Unreachable { url: masked(url), reason },
            Self::NoAnswer(reason) if changes => Failure::InDoubt(reason),
            Self::NoAnswer(reason) => Failure::NoAnswer { url: masked(url), reason },
        }
    }
}

impl Answer {
    /// The body without the end of its last line.
    pub fn text(&self) -> Result<&str, Failure> {
        self.body.as_deref().map(str::trim_end).map_err(|reason| Failure::Foreign(reason.clone()))
    }

    /// Notes on stderr that whoever answered is still being filled, if so.
    pub fn note_incomplete(&self) {
        if self.incomplete {
            let replica = self.replica.as_deref().unwrap_or("the replica");
            eprintln!("dayfly: note: {replica} is still bootstrapping, so the result may be incomplete");
        }
    }

    pub fn refusal(&self) -> Option<Refusal> {
        if (200..300).contains(&self.status) {
            return None;
        }
        Some(match &self.body {
            Ok(body) => Refusal::read(self.status, body, self.retry_after.is_some()),
            Err(reason) => Refusal { status: self.status, code: None, message: reason.clone(), invites_retry: false },
        })
    }
}

/// Sends a request by a client that waits so long.
pub fn send(
    agent: &Agent,
    access: &Access,
    request: Builder,
    body: Option<&[u8]>,
    timeout: Duration,
) -> Result<Response<Body>, Silence> {
    let wrong = |error: ureq::http::Error| Silence::NotSent(format!("cannot build the HTTP request: {error}"));
    let request = access.authorize(request, body.unwrap_or_default()).map_err(Silence::NotSent)?;
    let sent = match body {
        Some(body) => agent.run(request.body(body).map_err(wrong)?),
        None => agent.run(request.body(()).map_err(wrong)?),
    };
    sent.map_err(|error| Silence::of(&error, timeout))
}

/// HTTP clients for whatever a URL names, nearby or out in the world. They take statuses as they come and follow no redirect.
#[derive(Clone, Debug)]
pub struct Agents {
    plain: Agent,
    outside: Agent,
}

impl Agents {
    /// Clients that wait so long for a whole answer, and so long for a connection.
    pub fn patient(whole: Duration, connect: Duration, access: &Access) -> Self {
        let config = || {
            Agent::config_builder()
                .http_status_as_error(false)
                .max_redirects(0)
                .user_agent(concat!("dayfly/", env!("CARGO_PKG_VERSION")))
                .tls_config(access.tls.clone())
                .timeout_global(Some(whole))
                .timeout_connect(Some(connect))
                .timeout_resolve(Some(connect))
                // A connection that is met just when the other side closes it leaves a doubt.
                .max_idle_connections(0)
        };
        // What the environment says of proxies is meant for the world, not for what runs nearby.
        Self { plain: config().proxy(None).build().new_agent(), outside: config().build().new_agent() }
    }

    pub fn of(&self, url: &str) -> &Agent {
        if url.starts_with("https") { &self.outside } else { &self.plain }
    }
}

impl Server {
    pub fn new(args: &ClusterArgs) -> Result<Self, Failure> {
        let wrong = |what: &str| Failure::Usage(format!("--url {}: {what}", masked(&args.url)));
        let (uri, mut base) = url::parse(&args.url).map_err(wrong)?;
        let access = args.access.check([&*base])?;
        if let Some(replica) = &args.replica {
            base.push_str(&format!("/replicas/{}", path::segment(replica)));
        }
        let agent = Agent::config_builder()
            .http_status_as_error(false)
            .max_redirects(0)
            // What the environment says of proxies is meant for the world, not for a cluster on this machine.
            .proxy(Proxy::try_from_env().filter(|_| uri.scheme_str() == Some("https")))
            .tls_config(access.tls.clone())
            .user_agent(concat!("dayfly/", env!("CARGO_PKG_VERSION")))
            .max_idle_age(IDLE)
            .timeout_per_call(Some(args.timeout))
            // Less than the whole, so that a host which does not answer at all is known to have got nothing.
            .timeout_connect(Some(CONNECT.min(args.timeout / 2)))
            .timeout_resolve(Some(CONNECT.min(args.timeout / 2)))
            .build()
            .new_agent();
        Ok(Self { agent, base, timeout: args.timeout, access })
    }

    fn request(&self, path: &str) -> Builder {
        Request::builder().uri(format!("{}{path}", self.base))
    }

    pub fn ask(&self, ask: Ask<'_>) -> Result<Answer, Silence> {
        let mut builder = self.request(ask.path).method(ask.method);
        let minimal = ask.minimal.then_some("return=minimal");
        let wait = ask.wait.map(|wait| format!("wait={}", wait.as_secs()));
        let json = ask.body.map(|_| "application/json");
        let headers = [
            ("dayfly-context", ask.context),
            ("dayfly-after", ask.after),
            ("prefer", minimal),
            ("prefer", wait.as_deref()),
            ("if-none-match", ask.unless),
            ("content-type", json),
        ];
        for (name, value) in headers {
            if let Some(value) = value {
                builder = builder.header(name, value);
            }
        }
        let mut response = send(&self.agent, &self.access, builder, ask.body.map(str::as_bytes), self.timeout)?;
        let body = response.body_mut().with_config().limit(ANSWER_BYTES).read_to_vec();
        let header = |name: &str| response.headers().get(name).and_then(|value| value.to_str().ok()).map(str::to_owned);
        Ok(Answer {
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

    /// Asks for what is at a path, as [`Self::ask_patiently`] does.
    pub fn read(&self, path: &str, after: Option<&str>) -> Result<Answer, Failure> {
        self.ask_patiently(Ask { method: "GET", path, after, ..Ask::default() }, false)
    }

    /// Follows a read as a stream of events, from behind the one with this id.
    pub fn follow(&self, path: &str, last: Option<&str>) -> Result<impl BufRead + use<>, Failure> {
        let request = self.request(path).header("accept", "text/event-stream");
        let request = last.into_iter().fold(request, |request, last| request.header("last-event-id", last));
        let request = self.access.authorize(request, &[]).map_err(Failure::Usage)?.body(());
        let request = request.map_err(|error| Failure::Usage(format!("cannot build the HTTP request: {error}")))?;
        // It begins within the timeout, and then goes on for as long as it likes.
        let request = self.agent.configure_request(request).timeout_per_call(None);
        let request = request.timeout_recv_response(Some(self.timeout)).build();
        let sent = self.agent.run(request);
        let sent = sent.map_err(|error| Silence::of(&error, self.timeout).failure(&self.base, false))?;
        let status = sent.status().as_u16();
        let mut body = sent.into_body();
        if status != 200 {
            let text = body.read_to_string().unwrap_or_default();
            return Err(Failure::Refused(Refusal::read(status, &text, false)));
        }
        Ok(BufReader::new(body.into_reader()))
    }

    /// Asks until a replica answers that is able to: `busy`, `no_rights` and `not_yet` are tried again for as long as the
    /// timeout lasts. Refusals are failures, and so is silence; `changes` says whether that leaves a doubt.
    pub fn ask_patiently(&self, ask: Ask<'_>, changes: bool) -> Result<Answer, Failure> {
        let mut backoff = Backoff::until(Instant::now() + self.timeout);
        let waits_until = ask.wait.map(|wait| Instant::now() + wait);
        loop {
            let answer = self.ask(ask).map_err(|silence| silence.failure(&self.base, changes))?;
            let Some(refusal) = answer.refusal() else { return Ok(answer) };
            let passing = match refusal.code.as_deref() {
                Some("busy" | "no_rights") => true,
                // It has waited for as long as it was told.
                Some("not_yet") => waits_until.is_none_or(|until| Instant::now() < until),
                _ => false,
            };
            match backoff.pause(Instant::now(), answer.retry_after).filter(|_| passing) {
                Some(pause) => thread::sleep(pause),
                None => {
                    if refusal.status == 404 {
                        answer.note_incomplete();
                    }
                    return Err(match refusal.outcome() {
                        Outcome::Applied if changes => Failure::Unconfirmed(refusal),
                        Outcome::Unknown if changes => Failure::InDoubt(refusal.to_string()),
                        _ => Failure::Refused(refusal),
                    });
                }
            }
        }
    }
}
