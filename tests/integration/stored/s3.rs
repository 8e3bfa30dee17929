//! A minimal in-memory S3 endpoint whose objects a test can preload and read back.
//!
//! It ignores signatures, so it works with a shifted clock. `tests/integration/bucket` tests the S3
//! client against a real server.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anyhow::Result;
use axum::Router;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::{Method, StatusCode, Uri};
use axum::response::{IntoResponse, Response};
use dayfly_tests::function::tokio;
use dayfly_tests::process::program_file;

use crate::fixture::StoredPair;

/// The value of `--data` for this endpoint's only bucket.
pub const DATA: &str = "s3://state/fixture";
const HEADERS: [(&str, &str); 2] = [("etag", "\"0\""), ("last-modified", "Thu, 01 Jan 2026 00:00:00 GMT")];

/// Objects by their key within the bucket.
type Objects = Arc<Mutex<BTreeMap<String, Vec<u8>>>>;

/// An in-memory S3 server, which listens on loopback until the process exits.
pub struct S3 {
    address: SocketAddr,
    objects: Objects,
}

impl S3 {
    /// Starts an endpoint that is preloaded with `objects`.
    pub fn start(objects: Vec<StoredPair>) -> Result<Self> {
        let objects: Objects = Arc::new(Mutex::new(objects.into_iter().map(|pair| (pair.key, pair.value)).collect()));
        let listener = tokio().block_on(::tokio::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)))?;
        let address = listener.local_addr()?;
        let router = Router::new().fallback(respond).with_state(Arc::clone(&objects));
        tokio().spawn(async move { axum::serve(listener, router).await });
        Ok(Self { address, objects })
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

    /// Returns the objects currently in the bucket.
    pub fn objects(&self) -> Vec<StoredPair> {
        lock(&self.objects).iter().map(|(key, value)| StoredPair { key: key.clone(), value: value.clone() }).collect()
    }
}

async fn respond(State(objects): State<Objects>, method: Method, uri: Uri, body: Bytes) -> Response {
    let mut objects = lock(&objects);
    let key = uri.path().strip_prefix("/state/").filter(|key| !key.is_empty());
    match (method, key) {
        (Method::GET, None) => list(&objects, uri.query().unwrap_or_default()).into_response(),
        (Method::GET, Some(key)) => match objects.get(key) {
            Some(value) => (HEADERS, value.clone()).into_response(),
            None => StatusCode::NOT_FOUND.into_response(),
        },
        (Method::PUT, Some(key)) => {
            objects.insert(key.to_owned(), body.to_vec());
            HEADERS.into_response()
        }
        (Method::DELETE, Some(key)) => {
            objects.remove(key);
            StatusCode::NO_CONTENT.into_response()
        }
        _ => StatusCode::NOT_IMPLEMENTED.into_response(),
    }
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

fn lock(objects: &Objects) -> MutexGuard<'_, BTreeMap<String, Vec<u8>>> {
    objects.lock().unwrap_or_else(PoisonError::into_inner)
}
