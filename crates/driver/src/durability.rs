//! Decides which responses must wait for a checkpoint, on a host that acknowledges writes only once
//! they are stored.
//!
//! Such a response is held until the checkpoint store has the whole state from which it was
//! computed. That state includes the client's write, the replica's earlier writes (whether or not a
//! client requested them), and the writes received from peers.

/// The reason why a response must wait until the replica's state is in the checkpoint store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Disclosure {
    /// The response acknowledges a write, even one that changed nothing. If the store fails, the
    /// write remains applied.
    Acknowledgement,
    /// The response reveals the replica's state through a value, a session token, or an error such
    /// as "no such key". The request wrote nothing, so the client can safely repeat it if saving
    /// the checkpoint fails.
    Observation,
}

impl Disclosure {
    /// Classifies the response to a request. Returns `None` if it does not depend on any write.
    ///
    /// ```
    /// use dayfly_driver::Disclosure;
    ///
    /// assert_eq!(Disclosure::of("POST", "/v1/batch", 200), Some(Disclosure::Acknowledgement));
    /// assert_eq!(Disclosure::of("POST", "/v1/batch", 409), Some(Disclosure::Observation));
    /// assert_eq!(Disclosure::of("POST", "/v1/read", 200), Some(Disclosure::Observation));
    /// assert_eq!(Disclosure::of("GET", "/v1/data/orset/k", 404), Some(Disclosure::Observation));
    /// assert_eq!(Disclosure::of("GET", "/v1/data/orset/k", 503), None);
    /// assert_eq!(Disclosure::of("GET", "/v1/status", 200), None);
    /// ```
    pub fn of(method: &str, path: &str, status: u16) -> Option<Self> {
        // These responses never wait for a checkpoint, so that health checks keep working while the
        // checkpoint store is down.
        if status >= 500 || matches!(path, "/v1/status" | "/v1/members" | "/v1/openapi.json") {
            return None;
        }
        let is_read = matches!(method, "GET" | "HEAD" | "OPTIONS")
            || matches!(path, "/v1/read" | "/v1/watch" | "/v1/group/reads");
        Some(if is_read || status >= 300 { Self::Observation } else { Self::Acknowledgement })
    }
}
