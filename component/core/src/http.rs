//! HTTP requests and responses as exchanged with the host. These types mirror `wit/api.wit`.

use crate::effect::{Effects, FrameId};

/// An HTTP request from a client.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Request {
    /// The HTTP method, such as `GET` or `POST`.
    pub method: String,
    /// The path, percent-encoded.
    pub path: String,
    /// The percent-encoded query string, without the leading `?`.
    pub query: String,
    /// The request headers. Names are case-insensitive.
    pub headers: Vec<(String, String)>,
    /// The request body.
    pub body: Vec<u8>,
}

impl Request {
    /// Returns whether this is a `HEAD` request, whose response has no body.
    pub fn is_head(&self) -> bool {
        self.method == "HEAD"
    }
}

/// An HTTP response, together with the effects of handling the request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Response {
    /// The HTTP status.
    pub status: u16,
    /// The response headers, with lowercase names.
    pub headers: Vec<(String, String)>,
    /// The response body.
    pub body: Vec<u8>,
    /// For a write, the frame that the broker must confirm before the host sends this response.
    pub after: Option<FrameId>,
    /// The effects that the host must carry out immediately.
    pub effects: Effects,
}
