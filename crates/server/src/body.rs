//! HTTP response bodies, and the conversion of the component's responses to hyper's.

use std::convert::Infallible;
use std::pin::Pin;
use std::task::{Context, Poll, Waker};

use dayfly_engine::contract;
use http_body_util::Full;
use hyper::body::{Bytes, Frame, SizeHint};
use hyper::http::{HeaderName, HeaderValue, Response, StatusCode, header};
use tokio::sync::mpsc;

/// The maximum size of a request body, as specified in `wit/api.wit`.
pub const BODY_BYTES_MAX: usize = 2 << 20;

/// The body of an HTTP response: either buffered or an event stream.
pub enum ServerBody {
    /// A body that is completely in memory.
    Whole(Full<Bytes>),
    /// A stream of server-sent events, which ends when the sender is dropped.
    Events(mpsc::Receiver<Bytes>),
}

impl ServerBody {
    /// Returns the code in the body of an error response.
    pub(crate) fn error_code(&self) -> Option<String> {
        let Self::Whole(body) = self else { return None };
        // `Full` has no accessor, but its clone shares the bytes and is ready at once.
        let polled =
            hyper::body::Body::poll_frame(Pin::new(&mut body.clone()), &mut Context::from_waker(Waker::noop()));
        let Poll::Ready(Some(Ok(frame))) = polled else { return None };
        let json: serde_json::Value = serde_json::from_slice(frame.data_ref()?).ok()?;
        json["error"]["code"].as_str().map(str::to_owned)
    }
}

impl Default for ServerBody {
    fn default() -> Self {
        Self::Whole(Full::default())
    }
}

impl From<Vec<u8>> for ServerBody {
    fn from(bytes: Vec<u8>) -> Self {
        Self::Whole(Full::from(bytes))
    }
}

impl From<Bytes> for ServerBody {
    fn from(bytes: Bytes) -> Self {
        Self::Whole(Full::new(bytes))
    }
}

impl From<String> for ServerBody {
    fn from(text: String) -> Self {
        Self::Whole(Full::from(text))
    }
}

impl From<&'static str> for ServerBody {
    fn from(text: &'static str) -> Self {
        Self::Whole(Full::from(text))
    }
}

impl hyper::body::Body for ServerBody {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        match self.get_mut() {
            Self::Whole(body) => Pin::new(body).poll_frame(cx),
            Self::Events(events) => events.poll_recv(cx).map(|event| event.map(|event| Ok(Frame::data(event)))),
        }
    }

    fn is_end_stream(&self) -> bool {
        match self {
            Self::Whole(body) => body.is_end_stream(),
            Self::Events(_) => false,
        }
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Self::Whole(body) => body.size_hint(),
            Self::Events(_) => SizeHint::default(),
        }
    }
}

pub(super) fn response_of(reply: contract::Response) -> Response<ServerBody> {
    let mut response = Response::new(ServerBody::from(reply.body));
    // An invalid status code would be a bug in the component. Send 500 instead of dropping the
    // response.
    *response.status_mut() = StatusCode::from_u16(reply.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
    for (name, value) in reply.headers {
        // Use static names for the common headers, to avoid parsing them for every response.
        let name = match name.as_str() {
            "content-type" => Ok(header::CONTENT_TYPE),
            "dayfly-context" => Ok(HeaderName::from_static("dayfly-context")),
            "dayfly-replica" => Ok(HeaderName::from_static("dayfly-replica")),
            "etag" => Ok(header::ETAG),
            _ => HeaderName::try_from(name),
        };
        if let (Ok(name), Ok(value)) = (name, HeaderValue::from_maybe_shared(Bytes::from(value))) {
            response.headers_mut().append(name, value);
        }
    }
    response
}
