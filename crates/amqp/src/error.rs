//! Classifies broker errors as permanent or transient, and adds advice on how to fix them.
//!
//! The messages never contain a password, since the broker's reply texts do not include one.

use std::fmt;

/// An error from connecting to the broker or from a request to it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The broker rejected the request. Retrying will not help until its configuration or ours is
    /// fixed.
    Refused(String),
    /// The connection failed or could not be established. Retry after a delay.
    Unreachable(String),
}

/// Host-specific advice to include in error messages. Each field is a clause such as "check user
/// and password in the URL".
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Hints {
    /// Advice for a queue that already exists with different arguments.
    pub other_settings: &'static str,
    /// Advice for a rejected user name or password.
    pub credentials: &'static str,
    /// Advice for a user without access to the vhost.
    pub vhost: &'static str,
    /// Advice for a port that may expect TLS.
    pub perhaps_tls: &'static str,
}

/// AMQP reply codes.
mod code {
    pub const INVALID_PATH: u16 = 402;
    pub const ACCESS_REFUSED: u16 = 403;
    pub const NOT_FOUND: u16 = 404;
    pub const PRECONDITION_FAILED: u16 = 406;
    pub const NOT_ALLOWED: u16 = 530;
    pub const NOT_IMPLEMENTED: u16 = 540;
    pub const INTERNAL_ERROR: u16 = 541;
}

/// Returns whether this reply means that the queue already exists with a different type, delivery
/// limit or failover time.
pub fn is_of_other_type(code: u16, reply_text: &str) -> bool {
    let differs = |argument: &str| reply_text.contains(&format!("inequivalent arg '{argument}'"));
    let arguments = ["x-queue-type", "x-delivery-limit", "x-consumer-disconnected-timeout"];
    code == code::PRECONDITION_FAILED && arguments.into_iter().any(differs)
}

/// If the broker rejected a declaration because a numeric argument differs from that of the
/// existing queue, returns the argument's name and its value on the existing queue.
pub fn existing_number(code: u16, text: &str) -> Option<(&str, u64)> {
    let (argument, rest) = text.split_once("inequivalent arg '")?.1.split_once('\'')?;
    // The broker truncates long reply texts, possibly in the middle of the number. Accept the
    // number only if its closing quote is present.
    let (number, _) = rest.rsplit_once("but current is ")?.1.split_once('\'')?.1.split_once('\'')?;
    (code == code::PRECONDITION_FAILED).then_some((argument, number.parse().ok()?))
}

/// Returns whether the reply text refers to the size limit of the broker log.
fn is_log_size_mismatch(reply_text: &str) -> bool {
    reply_text.contains("x-max-length-bytes") && reply_text.contains(".log'")
}

/// Returns whether this reply to the declaration of a stream means that the broker has no streams.
pub fn lacks_streams(code: u16, reply_text: &str) -> bool {
    // The name of the cluster could contain any of the words below.
    let text = Vec::from_iter(reply_text.split(' ').filter(|word| !word.contains("dayfly."))).join(" ").to_lowercase();
    let has_any = |words: &[&str]| words.iter().any(|word| text.contains(word));
    match code {
        code::NOT_IMPLEMENTED => true,
        code::ACCESS_REFUSED | code::PRECONDITION_FAILED => {
            has_any(&["stream", "queue type", "queue-type"]) && !has_any(&["inequivalent arg"])
        }
        // RabbitMQ also uses this code if it fails to create a stream, as in a network partition.
        code::INTERNAL_ERROR => has_any(&["feature flag", "not enabled", "disabled"]),
        _ => false,
    }
}

/// Returns whether this reply means that the queue does not exist.
pub fn is_of_no_queue(code: u16, reply_text: &str) -> bool {
    code == code::NOT_FOUND && reply_text.contains("no queue '")
}

/// Returns whether this reply means that the broker node hosting the queue is down. RabbitMQ uses
/// the same code as for a missing queue, so only the text differs.
pub fn is_of_node_down(code: u16, reply_text: &str) -> bool {
    code == code::NOT_FOUND && reply_text.contains("queue '") && !is_of_no_queue(code, reply_text)
}

impl Hints {
    /// Advice that does not depend on how the host is configured.
    pub const GENERAL: Self = Self {
        other_settings: "use the settings that the cluster was created with",
        credentials: "check the user and password in the URL, where / @ : # ? and % must be percent-encoded",
        vhost: "check the URL's path",
        perhaps_tls: "use `amqps://`",
    };

    /// Builds the error for a request that the broker rejected with this reply code and text.
    /// `doing` describes the request, such as "declaring the queue x".
    pub fn of_request(&self, doing: &str, code: u16, reply_text: &str) -> Refusal {
        match code {
            // `PRECONDITION_FAILED` can be permanent (mismatched settings) or transient (a limit
            // was reached, or an ack timed out), so check the reply text. A size mismatch of the
            // broker log needs its own message: the next arm suggests `dayfly purge`, which would
            // delete the log, and the log may hold the only copy of the data.
            code::PRECONDITION_FAILED if is_log_size_mismatch(reply_text) => {
                let size = existing_number(code, reply_text).map(|(_, bytes)| (bytes >> 20).to_string());
                Refusal::Refused(format!(
                    "{doing}: the broker log already exists with a different size ({reply_text}); set broker-log-mib \
                     to {}",
                    size.as_deref().unwrap_or("its current size in MiB")
                ))
            }
            _ if doing.starts_with("declaring") && doing.ends_with(".log") && lacks_streams(code, reply_text) => {
                Refusal::Refused(format!(
                    "{doing}: the broker has no streams for the broker log ({reply_text}); enable them, or store the \
                     data in a bucket with the setting data, or set broker-log to false to rely on the replicas alone"
                ))
            }
            code::PRECONDITION_FAILED if reply_text.contains("replica on the local node") => {
                Refusal::Unreachable(format!(
                    "{doing}: this broker node has no copy of the broker log ({reply_text}); if the node was added \
                     later, give it one with `rabbitmq-streams add_replica`"
                ))
            }
            code::PRECONDITION_FAILED if reply_text.contains("inequivalent arg") => Refusal::Refused(format!(
                "{doing}: the queue or exchange already exists with different settings ({reply_text}); {}, or delete the cluster's queues and \
                 exchange with `dayfly purge`",
                self.other_settings
            )),
            code::ACCESS_REFUSED => Refusal::Refused(format!(
                "{doing}: permission denied ({reply_text}); grant the user configure, write and read permissions on \
                 `^dayfly\\.`, and write on `^amq\\.default$`"
            )),
            code::NOT_IMPLEMENTED => Refusal::Refused(format!("{doing}: {reply_text}")),
            _ if is_of_node_down(code, reply_text) => {
                Refusal::Unreachable(format!("{doing}: the broker node that hosts the queue is down ({reply_text})"))
            }
            // Treat all other errors as transient. For example, `NOT_FOUND` means that the queue
            // was deleted concurrently, and the next attempt declares it again.
            _ => Refusal::Unreachable(format!("{doing}: {reply_text}")),
        }
    }

    /// Builds the error for a handshake that the broker aborted with this reply code and text.
    pub fn of_connecting(&self, address: &str, user: &str, vhost: &str, code: u16, reply_text: &str) -> Refusal {
        match code {
            code::ACCESS_REFUSED => Refusal::Refused(format!(
                "{address} rejected the password for user {user} ({reply_text}); {} (`guest` can only connect from the \
                 broker's own machine)",
                self.credentials
            )),
            code::NOT_ALLOWED if reply_text.contains("connection limit") => Refusal::Unreachable(format!(
                "{address} takes no more connections ({reply_text}); close other connections or raise the limit"
            )),
            code::NOT_ALLOWED | code::INVALID_PATH => Refusal::Refused(format!(
                "{address} denied user {user} access to vhost {vhost} ({reply_text}); {}, and that the user has \
                 permissions in that vhost",
                self.vhost
            )),
            _ => Refusal::Unreachable(format!("{address} aborted the handshake: {reply_text}")),
        }
    }

    /// Builds the error for a server that does not speak AMQP 0-9-1.
    pub fn no_amqp(&self, address: &str) -> Refusal {
        Refusal::Refused(format!(
            "the server at {address} does not speak AMQP 0-9-1; check the port (if it is a TLS port, {})",
            self.perhaps_tls
        ))
    }

    /// Builds the error for a socket that closed during the handshake, including the OS error text.
    pub fn closed_in_handshake(&self, address: &str, reply_text: &str) -> Refusal {
        Refusal::Unreachable(format!(
            "{address} closed the connection during the handshake ({reply_text}); if it is a TLS port, {}",
            self.perhaps_tls
        ))
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused(reason) => write!(f, "the broker rejected the request: {reason}"),
            Self::Unreachable(reason) => write!(f, "the broker cannot be reached: {reason}"),
        }
    }
}

impl Refusal {
    /// Builds the error for a refused TCP connection.
    pub fn nothing_listens(address: &str) -> Self {
        Self::Unreachable(format!(
            "nothing is listening at {address}; check the host and port, and that the broker is running"
        ))
    }

    /// Builds the error for a broker that did not respond within `limit_ms`.
    pub fn too_slow(address: &str, limit_ms: u128) -> Self {
        Self::Unreachable(format!("{address} did not respond within {limit_ms} ms; check the host, port and firewalls"))
    }

    /// Builds the error for a connection on which the broker has stopped confirming messages.
    pub fn unconfirmed(address: &str) -> Self {
        Self::Unreachable(format!("{address} stopped confirming messages; a broker node may have failed"))
    }

    /// Builds the error for a connection that was lost during the activity `doing`.
    pub fn broke(doing: &str, reply_text: &str) -> Self {
        Self::Unreachable(format!("the connection was lost while {doing}: {reply_text}"))
    }

    /// Builds the error for a broker that blocks publishing because of a resource alarm.
    pub fn blocked(reason: &str) -> Self {
        Self::Unreachable(format!("the broker is blocking publishers: {reason}"))
    }

    /// Builds the error for a consumer that the broker cancelled because its queue was deleted.
    pub fn deleted(queue: &str) -> Self {
        Self::Unreachable(format!("the broker cancelled the consumer because the queue {queue} was deleted"))
    }

    /// Returns the error message without the prefix that `Display` adds.
    pub fn reason(&self) -> &str {
        match self {
            Self::Refused(reason) | Self::Unreachable(reason) => reason,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const HINTS: Hints =
        Hints { other_settings: "use them", credentials: "check them", vhost: "check it", perhaps_tls: "say so" };

    #[test]
    fn errors_include_advice() {
        let other = "PRECONDITION_FAILED - inequivalent arg 'x-expires' for queue 'q' in vhost '/'";
        let size = "PRECONDITION_FAILED - inequivalent arg 'x-max-length-bytes' for queue 'dayfly.c.log' in vhost '/': received the value \
                    '2' of type 'signedint' but current is the value '1' of type 'long'";
        for (code, reply_text, hint) in [
            (406, other, "use them"),
            (406, size, "broker-log-mib to 0"),
            (403, "said", "permissions"),
            (540, "said", "said"),
        ] {
            let error = HINTS.of_request("doing", code, reply_text);
            assert!(matches!(&error, Refusal::Refused(reason) if reason.contains(hint)), "{error:?}");
        }
        for (code, hint) in [(403, "check them"), (530, "check it"), (402, "check it")] {
            let error = HINTS.of_connecting("h:1", "u", "v", code, "said");
            assert!(matches!(&error, Refusal::Refused(reason) if reason.contains(hint)), "{error:?}");
        }
        assert!(HINTS.no_amqp("h:1").reason().contains("say so"));
    }

    #[test]
    fn broker_without_streams_is_told_from_other_failures() {
        let queue = "queue 'dayfly.stream.log' in vhost '/'";
        for (code, reply_text, expected) in [
            (406, format!("invalid arg 'x-queue-type' for {queue}: {{invalid_queue_type,<<\"stream\">>}}"), true),
            (541, format!("Cannot declare a queue '{queue}': the corresponding feature flag is disabled"), true),
            (540, "NOT_IMPLEMENTED".to_owned(), true),
            (406, format!("inequivalent arg 'x-stream-max-segment-size-bytes' for {queue}"), false),
            (403, format!("access to {queue} refused for user 'u'"), false),
            (541, format!("Cannot declare a queue '{queue}' on node 'n': coordinator_unavailable"), false),
        ] {
            let error = HINTS.of_request("declaring the queue dayfly.stream.log", code, &reply_text);
            assert_eq!(error.reason().contains("has no streams"), expected, "{error:?}");
        }
    }

    #[test]
    fn node_down_differs_from_missing_queue() {
        let home = "NOT_FOUND - home node 'rabbit@a' of durable queue 'q' in vhost '/' is down or inaccessible";
        let stopped = "NOT_FOUND - queue 'q' in vhost '/' process is stopped by supervisor";
        for reply_text in [home, stopped] {
            assert!(is_of_node_down(404, reply_text), "{reply_text}");
            assert!(HINTS.of_request("doing", 404, reply_text).reason().contains("is down"), "{reply_text}");
        }
        assert!(!is_of_node_down(404, "NOT_FOUND - no queue 'q' in vhost '/'"));
        assert!(!is_of_node_down(404, "NOT_FOUND - no exchange 'e' in vhost '/'"));
    }

    #[test]
    fn existing_value_is_parsed_from_rejection() {
        for (current, expected) in [
            ("'7200000'", Some(("x-expires", 7_200_000))),
            ("the value '7' of type 'long'", Some(("x-expires", 7))),
            ("none", None),
            ("'72...", None),
        ] {
            let text = format!(
                "PRECONDITION_FAILED - inequivalent arg 'x-expires' for queue 'q' in vhost '/': received '1' but \
                 current is {current}"
            );
            assert_eq!(existing_number(406, &text), expected, "{text}");
        }
    }

    #[test]
    fn transient_errors_are_retryable() {
        for code in [320, 404, 405, 406, 506, 530, 541, 0] {
            let error = HINTS.of_request("doing", code, "said");
            assert_eq!(error, Refusal::Unreachable("doing: said".to_owned()));
        }
        let limit = "NOT_ALLOWED - access to vhost '/' refused for user 'u': connection limit (0) is reached";
        for (code, reply_text) in [(541, "said"), (530, limit)] {
            let error = HINTS.of_connecting("h:1", "u", "v", code, reply_text);
            assert!(matches!(error, Refusal::Unreachable(_)), "{error:?}");
        }
    }
}
