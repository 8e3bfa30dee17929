//! A minimal in-memory S3 endpoint whose objects a test can preload and read back.
//!
//! It ignores signatures, so it works with a shifted clock. `tests/integration/bucket` tests the S3
//! client against a real server.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hasher};
use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::Result;
use axum::Router;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::{HeaderMap, Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use dayfly_tests::function::tokio;
use dayfly_tests::process::program_file;

use crate::fixture::StoredPair;

/// The value of `--data` or `--broker` for this endpoint's only bucket.
pub const DATA: &str = "s3://state/fixture";
const LAST_MODIFIED: &str = "Thu, 01 Jan 2026 00:00:00 GMT";

#[derive(Default)]
struct BucketState {
    /// Objects by their key within the bucket.
    objects: Mutex<BTreeMap<String, Vec<u8>>>,
    is_muted: AtomicBool,
}

impl BucketState {
    fn objects(&self) -> MutexGuard<'_, BTreeMap<String, Vec<u8>>> {
        self.objects.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// An in-memory S3 server, which listens on loopback until the process exits.
pub struct S3 {
    address: SocketAddr,
    state: Arc<BucketState>,
}

impl S3 {
    /// Starts an endpoint that is preloaded with `objects`.
    pub fn start(objects: Vec<StoredPair>) -> Result<Self> {
        let state = Arc::new(BucketState::default());
        state.objects().extend(objects.into_iter().map(|pair| (pair.key, pair.value)));
        let listener = tokio().block_on(::tokio::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)))?;
        let address = listener.local_addr()?;
        let router = Router::new().fallback(respond).with_state(Arc::clone(&state));
        tokio().spawn(async move { axum::serve(listener, router).await });
        Ok(Self { address, state })
    }

    /// Returns a `dayfly` command that is configured for this endpoint, with dummy credentials.
    pub fn program(&self) -> Result<Command> {
        let mut command = Command::new(program_file()?);
        command.env("AWS_ENDPOINT_URL_S3", format!("http://{}", self.address)).envs([
            ("AWS_REGION", "eu-north-1"),
            ("AWS_ACCESS_KEY_ID", "made-up"),
            ("AWS_SECRET_ACCESS_KEY", "made-up"),
            ("AWS_SESSION_TOKEN", ""),
        ]);
        Ok(command)
    }

    /// From now on, stores each PUT but never responds to it.
    pub fn mute(&self) {
        self.state.is_muted.store(true, Ordering::SeqCst);
    }

    /// Returns the objects currently in the bucket.
    pub fn objects(&self) -> Vec<StoredPair> {
        self.state.objects().iter().map(|(key, value)| StoredPair { key: key.clone(), value: value.clone() }).collect()
    }
}

async fn respond(
    State(state): State<Arc<BucketState>>,
    method: Method,
    uri: Uri,
    headers: HeaderMap,
    body: Bytes,
) -> Response {
    let response = apply(&mut state.objects(), &method, &uri, &headers, &body);
    if method == Method::PUT && state.is_muted.load(Ordering::SeqCst) {
        std::future::pending::<()>().await;
    }
    response
}

fn apply(
    objects: &mut BTreeMap<String, Vec<u8>>,
    method: &Method,
    uri: &Uri,
    headers: &HeaderMap,
    body: &[u8],
) -> Response {
    let Some(key) = uri.path().strip_prefix("/state/").filter(|key| !key.is_empty()) else {
        return match *method {
            Method::GET => list(objects, uri.query().unwrap_or_default()).into_response(),
            _ => StatusCode::NOT_IMPLEMENTED.into_response(),
        };
    };
    let stored = objects.get(key).map(|value| etag(value));
    let (if_match, if_none_match) = (matches(headers, "if-match", &stored), matches(headers, "if-none-match", &stored));
    match *method {
        Method::GET if if_none_match == Some(true) => StatusCode::NOT_MODIFIED.into_response(),
        Method::GET => match objects.get(key) {
            Some(value) => (object_headers(value), value.clone()).into_response(),
            None => (StatusCode::NOT_FOUND, "<Error><Code>NoSuchKey</Code></Error>").into_response(),
        },
        Method::PUT if if_match == Some(false) || if_none_match == Some(true) => {
            StatusCode::PRECONDITION_FAILED.into_response()
        }
        Method::PUT => {
            objects.insert(key.to_owned(), body.to_vec());
            object_headers(body).into_response()
        }
        Method::DELETE => {
            objects.remove(key);
            StatusCode::NO_CONTENT.into_response()
        }
        _ => StatusCode::NOT_IMPLEMENTED.into_response(),
    }
}

/// Returns whether the header `name` matches the stored object's ETag, or `None` if it is absent.
fn matches(headers: &HeaderMap, name: &str, stored: &Option<String>) -> Option<bool> {
    let wanted = headers.get(name)?;
    Some(stored.as_ref().is_some_and(|etag| wanted == "*" || wanted == etag))
}

fn etag(value: &[u8]) -> String {
    let mut hasher = DefaultHasher::new();
    hasher.write(value);
    format!("\"{:016x}\"", hasher.finish())
}

fn object_headers(value: &[u8]) -> [(&'static str, String); 2] {
    [("etag", etag(value)), ("last-modified", LAST_MODIFIED.to_owned())]
}

fn list(objects: &BTreeMap<String, Vec<u8>>, query: &str) -> String {
    let prefix = query.split('&').find_map(|pair| pair.strip_prefix("prefix=")).unwrap_or_default().replace("%2F", "/");
    let entry = |(key, value): (&String, &Vec<u8>)| {
        let modified = "<LastModified>2026-01-01T00:00:00Z</LastModified>";
        format!("<Contents><Key>{key}</Key><Size>{}</Size>{modified}</Contents>", value.len())
    };
    let entries: String = objects.iter().filter(|(key, _)| key.starts_with(&prefix)).map(entry).collect();
    format!("<ListBucketResult>{entries}</ListBucketResult>")
}
