//! Client for the Lambda APIs that `lambda_runtime` does not cover: reporting initialisation
//! errors, and running an extension that delays the freeze after a response.

use std::fmt;

use bytes::Bytes;
use http_body_util::BodyExt;
use hyper::{Method, Request, Response, StatusCode, Uri};
use lambda_runtime_api_client::body::Body;
use lambda_runtime_api_client::{PooledClient, build_request};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

/// The name under which the extension registers. Internal extensions may choose any name.
const NAME: &str = "dayfly-linger";
const IDENTIFIER: &str = "lambda-extension-identifier";

#[derive(Debug)]
pub struct RuntimeApi {
    client: PooledClient,
}

impl RuntimeApi {
    pub fn new(address: &str) -> Result<Self, String> {
        let endpoint: Uri = address.parse().map_err(|error| format!("{address:?} is not a valid address: {error}"))?;
        if endpoint.authority().is_none() {
            return Err(format!("{address:?} is not a valid address: it has no host"));
        }
        Ok(Self { client: PooledClient::builder().with_endpoint(endpoint).build() })
    }

    pub async fn report_init_error(&self, kind: &str, message: &str) -> Result<(), String> {
        let body = json!({ "errorType": kind, "errorMessage": message, "stackTrace": [] });
        let headers = [("lambda-runtime-function-error-type", kind)];
        self.call(Method::POST, "/2018-06-01/runtime/init/error", &headers, Some(&body)).await.map(|_| ())
    }

    /// Registers the internal extension. Must be called before the runtime polls for the first
    /// event.
    pub async fn register(self) -> Result<Extension, String> {
        // Subscribe only to `INVOKE`, because Lambda does not let internal extensions subscribe to
        // `SHUTDOWN`.
        self.register_as(NAME, &["INVOKE"]).await
    }

    /// Registers this process as an external extension. `name` must be its file name.
    pub async fn register_external(self, name: &str) -> Result<Extension, String> {
        self.register_as(name, &["INVOKE", "SHUTDOWN"]).await
    }

    async fn register_as(self, name: &str, events: &[&str]) -> Result<Extension, String> {
        let body = json!({ "events": events });
        let headers = [("lambda-extension-name", name)];
        let response = self.call(Method::POST, "/2020-01-01/extension/register", &headers, Some(&body)).await?;
        let identifier = response.headers().get(IDENTIFIER).and_then(|value| value.to_str().ok()).map(str::to_owned);
        let identifier = identifier.ok_or_else(|| "Lambda returned no identifier for the extension".to_owned())?;
        Ok(Extension { platform: self, identifier })
    }

    async fn call(
        &self,
        method: Method,
        path: &str,
        headers: &[(&str, &str)],
        body: Option<&Value>,
    ) -> Result<Response<Bytes>, String> {
        let failed = |what: &dyn fmt::Display| format!("{method} {path}: {what}");
        let mut request = build_request().method(&method).uri(path);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        let body = body.map_or_else(Body::empty, |body| Body::from(body.to_string()));
        let request: Request<Body> =
            request.header("content-type", "application/json").body(body).map_err(|error| failed(&error))?;
        let response = self.client.call(request).await.map_err(|error| failed(&error))?;
        let (head, body) = response.into_parts();
        let status = head.status;
        let body = body.collect().await.map_err(|error| failed(&error))?.to_bytes();
        if !status.is_success() {
            return Err(failed(&format!("{status} {}", String::from_utf8_lossy(&body))));
        }
        Ok(Response::from_parts(head, body))
    }
}

/// A registered Lambda extension. Lambda freezes the function only while the extension
/// waits in [`Extension::next`].
#[derive(Debug)]
pub struct Extension {
    platform: RuntimeApi,
    identifier: String,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct InvokeEvent {
    /// The request id of the invocation, which the runtime also receives with the event.
    pub request_id: String,
    pub deadline_ms: u64,
}

/// An event for an external extension.
#[derive(Debug, Deserialize)]
#[serde(tag = "eventType", rename_all = "UPPERCASE", rename_all_fields = "camelCase")]
pub enum ExtensionEvent {
    Invoke(InvokeEvent),
    Shutdown { deadline_ms: u64 },
}

impl Extension {
    /// Fails the function's initialization. The extension must exit afterwards.
    pub async fn report_init_error(&self, kind: &str, message: &str) -> Result<(), String> {
        let body = json!({ "errorType": kind, "errorMessage": message, "stackTrace": [] });
        let headers =
            [(IDENTIFIER, &*self.identifier), ("lambda-extension-function-error-type", "Extension.ConfigInvalid")];
        self.platform.call(Method::POST, "/2020-01-01/extension/init/error", &headers, Some(&body)).await.map(|_| ())
    }

    /// Subscribes to the Telemetry API. Must be called before waiting for the first event.
    pub async fn subscribe(&self, subscription: &Value) -> Result<(), String> {
        let headers = [(IDENTIFIER, self.identifier.as_str())];
        let response = self.platform.call(Method::PUT, "/2022-07-01/telemetry", &headers, Some(subscription)).await?;
        match response.status() {
            StatusCode::OK => Ok(()),
            // AWS's own emulator responds with 202, and then sends no events.
            status => Err(format!("{status} {}", String::from_utf8_lossy(response.body()))),
        }
    }

    /// Signals that the extension is done and waits for the next invocation. Lambda may freeze the
    /// function in the meantime.
    pub async fn next(&self) -> Result<InvokeEvent, String> {
        self.next_event().await
    }

    /// Like [`Self::next`], for any type of event.
    pub async fn next_event<E: DeserializeOwned>(&self) -> Result<E, String> {
        const PATH: &str = "/2020-01-01/extension/event/next";
        let headers = [(IDENTIFIER, self.identifier.as_str())];
        let body = self.platform.call(Method::GET, PATH, &headers, None).await?.into_body();
        serde_json::from_slice(&body).map_err(|error| format!("GET {PATH}: malformed event: {error}"))
    }
}
