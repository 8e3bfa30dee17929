//! Converts the runtime's responses to Spin's.

use std::convert::Infallible;

use bytes::Bytes;
use dayfly_common::http::HostError;
use dayfly_runtime::{error_response, parse_headers, wit};
use futures_util::StreamExt;
use futures_util::stream::{iter, unfold};
use http_body::Frame;
use http_body_util::StreamBody;
use spin_sdk::http::{FullBody, IntoResponse};
use spin_sdk::wasip3::http::types::{ErrorCode, Response};

use super::instance::PendingResponse;

/// Returns a response with its whole body.
///
/// Without a length, Spin would send the end of the body separately. Nagle's algorithm then holds
/// it for about 40 ms on a connection that is kept alive.
pub fn buffered(wit::Response { status, headers, body, .. }: wit::Response) -> Result<Response, ErrorCode> {
    let length = body.len();
    let mut response = with_head(status, &headers, FullBody::new(Bytes::from(body)))?;
    // The response to a HEAD request has no body here, and must not claim a length of 0.
    if length > 0 {
        response.headers_mut().insert("content-length", length.into());
    }
    response.into_response()
}

/// Returns a response whose body continues with the text that the runtime sends for `pending`.
pub fn streamed(head: wit::Response, pending: PendingResponse) -> Result<Response, ErrorCode> {
    let first = iter(Some(head.body).filter(|text| !text.is_empty()));
    let rest = unfold(pending, async |pending| Some((pending.text().await?, pending)));
    let frames = first.chain(rest).map(|text| Ok::<_, Infallible>(Frame::data(Bytes::from(text))));
    with_head(head.status, &head.headers, StreamBody::new(frames))?.into_response()
}

/// Returns an error response in the format of the HTTP API.
pub fn error(error: HostError) -> Result<Response, ErrorCode> {
    buffered(error_response(0, error))
}

fn with_head<B>(status: u16, headers: &str, body: B) -> Result<spin_sdk::http::Response<B>, ErrorCode> {
    let mut response = spin_sdk::http::Response::builder().status(status);
    for (name, value) in parse_headers(headers).unwrap_or_default() {
        response = response.header(name, value);
    }
    response.body(body).map_err(|error| ErrorCode::InternalError(Some(error.to_string())))
}
