//! The outbound HTTP client for guests. Unlike Spin's client, it does not support TLS.

use std::sync::Arc;

use axum::http::Request;
use http_body_util::BodyExt;
use hyper_util::rt::TokioIo;
use tokio::net::TcpStream;
use wasmtime_wasi_http::handler::Response;
use wasmtime_wasi_http::{Error, RequestOptions, WasiBody, WasiHttpHooks};

use super::outbound::AllowedHosts;

/// An HTTP client that only sends requests to the hosts in `allowed_outbound_hosts`.
pub struct OutboundClient(pub Arc<AllowedHosts>);

/// An HTTP response, and the future that drives its connection.
type ResponseWithDriver = (Response, Box<dyn Future<Output = Result<(), Error>> + Send>);

impl WasiHttpHooks for OutboundClient {
    fn send_request(
        &mut self,
        request: Request<WasiBody>,
        _options: Option<RequestOptions>,
        _end: Box<dyn Future<Output = Result<(), Error>> + Send>,
    ) -> Box<dyn Future<Output = Result<ResponseWithDriver, Error>> + Send> {
        Box::new(send(Arc::clone(&self.0), request))
    }
}

async fn send(allowed: Arc<AllowedHosts>, mut request: Request<WasiBody>) -> Result<ResponseWithDriver, Error> {
    let uri = request.uri().clone();
    if !allowed.allow_request(&uri) {
        return Err(Error::HttpRequestDenied);
    }
    if uri.scheme_str() != Some("http") {
        return Err(Error::TlsProtocolError);
    }
    let address = format!("{}:{}", uri.host().unwrap_or_default(), uri.port_u16().unwrap_or(80));
    let stream = TcpStream::connect(address).await.map_err(|_| Error::ConnectionRefused)?;
    let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await?;
    // The connection task exits when the request or its response is dropped.
    let connection = tokio::spawn(connection);
    *request.uri_mut() = uri.path_and_query().cloned().map(Into::into).unwrap_or_default();
    let response = sender.send_request(request).await?;
    let ended = async { connection.await.map_err(|_| Error::ConnectionTerminated)?.map_err(Error::from) };
    Ok((response.map(|body| body.map_err(Error::from).boxed_unsync()), Box::new(ended)))
}
