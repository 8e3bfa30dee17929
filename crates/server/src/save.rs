//! Handles `POST /v1/save`, which saves the replicas of this process to their directory or bucket
//! and responds once the save is complete.

use dayfly_engine::ForcedSaveError;
use dayfly_engine::contract::Request;
use hyper::http::{HeaderValue, Response, header};
use serde_json::json;
use tokio::task::JoinSet;

use crate::body::response_of;
use crate::{HttpServerError, ReplicaBackend, ServerBody, metrics};

pub const PATH: &str = "/v1/save";

/// Saves the named replica, or all replicas. Saving all of them covers every write that they have
/// acknowledged, even one that has not reached the others yet.
pub async fn respond<H: ReplicaBackend>(
    backend: &H,
    name: Option<&str>,
    mut request: Request,
) -> Result<Response<ServerBody>, HttpServerError> {
    // A status request shows whether a replica has bootstrapped and has the session's writes.
    request.headers.retain(|(name, _)| name == "dayfly-after");
    let status = Request { headers: request.headers, ..metrics::peek_request("/v1/status", "") };
    let status = response_of(backend.invoke(name, status).await?);
    if !status.status().is_success() {
        return Ok(status);
    }
    if status.headers().contains_key("dayfly-complete") {
        return Err(not_yet("the replica is still bootstrapping, so a save would be incomplete"));
    }
    let mut replicas = backend.replicas();
    replicas.retain(|replica| name.is_none_or(|name| name == replica.name()));
    let names: Vec<String> = replicas.iter().map(|replica| replica.name().to_owned()).collect();
    let checked = status.headers().get("dayfly-replica");
    if !names.iter().any(|name| checked.is_some_and(|checked| checked == name)) {
        return Err(ForcedSaveError::Interrupted.into());
    }
    let saves: JoinSet<_> = replicas.into_iter().map(|replica| async move { replica.save().await }).collect();
    saves.join_all().await.into_iter().collect::<Result<(), _>>()?;
    let mut response = Response::new(ServerBody::from(json!({ "saved": names }).to_string()));
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
    Ok(response)
}

fn not_yet(reason: &str) -> HttpServerError {
    HttpServerError::NotReady { code: "not_yet", message: format!("{reason}: try again") }
}

impl From<ForcedSaveError> for HttpServerError {
    fn from(error: ForcedSaveError) -> Self {
        match error {
            ForcedSaveError::NoStore => Self::NoStorage,
            ForcedSaveError::Interrupted => not_yet(&error.to_string()),
            ForcedSaveError::Store(message) => Self::NotReady { code: "not_stored", message },
        }
    }
}
