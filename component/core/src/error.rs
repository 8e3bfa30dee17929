//! The errors of the HTTP API, with their status codes and messages. A rejected request has no
//! effect, except for [`RequestError::WrittenValueTooLarge`] and a deletion in progress.

use std::borrow::Cow;

mod wait;

pub use self::wait::Wait;

/// The maximum number of characters of client input that an error message quotes.
const QUOTE_MAX_CHARS: usize = 64;

/// Quotes client input for an error message, truncating it if it is long.
pub fn quoted(text: &str) -> String {
    match text.char_indices().nth(QUOTE_MAX_CHARS) {
        Some((end, _)) => format!("{:?}…", &text[..end]),
        None => format!("{text:?}"),
    }
}

/// Shortens JSON for an error message, keeping only both ends of a long text.
pub fn excerpt(json: &str) -> Cow<'_, str> {
    const END_CHARS: usize = 24;
    let head = json.char_indices().nth(END_CHARS).map(|(at, _)| at);
    let tail = json.char_indices().rev().nth(END_CHARS - 1).map(|(at, _)| at);
    match (head, tail) {
        (Some(head), Some(tail)) if head < tail => Cow::Owned(format!("{}…{}", &json[..head], &json[tail..])),
        _ => Cow::Borrowed(json),
    }
}

/// The limit that a batch exceeds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BatchLimit {
    /// The maximum number of operations.
    #[error("the batch has more than {0} operations; send fewer at a time")]
    Operations(usize),
    /// The maximum size of the encoded changes, in bytes.
    #[error(
        "the encoded changes exceed {0} bytes, the limit of one message between replicas; send fewer operations at \
        a time, and delete a large key in a separate request"
    )]
    Frame(usize),
    /// The maximum size of the record that detects a retry, in bytes.
    #[error(
        "the list of changes that is stored for the idempotency-key exceeds {0} bytes; send fewer operations at a time"
    )]
    IdempotencyRecord(usize),
    /// The number of stored items that one request may visit.
    #[error("the request would scan the same large keys many times; split it into smaller requests")]
    Work,
    /// An import that replaces keys takes the lines of one export at a time.
    #[error("to replace keys, send the lines of each export in separate requests")]
    Exports,
}

/// The reason why a request was rejected. `docs/reference/http-api.md` lists the error codes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[allow(missing_docs, reason = "most variants are described by their messages")]
pub enum RequestError {
    #[error("{0}")]
    BadJson(String),
    #[error("{0}")]
    BadRequest(String),
    #[error("{0}")]
    BadKey(String),
    #[error("{0}")]
    UnknownType(String),
    /// The `dayfly-context` or `dayfly-after` header is malformed or would hold too many writers.
    #[error("{0}")]
    BadContext(String),
    #[error("an access token is required; send authorization: Bearer TOKEN, or ?ticket=TOKEN for an event stream")]
    NoToken,
    #[error("the access token was rejected: {0}")]
    BadToken(String),
    #[error("{0}")]
    Forbidden(String),
    #[error("this replica cannot decrypt frames from its peers; configure it with the same cluster-keys")]
    WrongKey,
    #[error("the key does not exist on this replica; write to it to create it")]
    NoSuchKey,
    #[error("the key does not exist with this type, but the same name exists as {0}; each type is a separate key")]
    KeyHasOtherType(String),
    /// The host passed on `/v1/save`, so it does not implement that route.
    #[error(
        "only `dayfly up` and `dayfly node` can force a save; on Lambda and Spin, set confirm=stored to save each \
        write before it is acknowledged, or back up with `dayfly export`"
    )]
    SaveUnsupported,
    #[error(
        "unknown path; the API has /v1/data/TYPE/KEY, /v1/data, /v1/read, /v1/watch, /v1/batch, /v1/keys, \
        /v1/group/reads, /v1/group/writes, /v1/group/mixed, /v1/views, /v1/triggers, /v1/export, /v1/import, \
        /v1/members, /v1/status, /v1/usage, /v1/grants and /v1/openapi.json"
    )]
    NoSuchPath,
    #[error(
        "a key is one segment of the path; encode each / in its name as %2F. If a proxy decodes the path, use \
        /v1/data/TYPE?key=KEY, /v1/view?name=NAME or /v1/trigger?name=NAME"
    )]
    SlashInKey,
    #[error("method not allowed; this path accepts {0}")]
    BadMethod(String),
    #[error("the operation would overflow the counter, so it was not applied")]
    Overflow,
    #[error("it has the value {} already; an ivar cannot be set again until it is deleted", excerpt(.0))]
    AlreadySet(String),
    /// The decrement exceeds the value of a bounded counter.
    #[error("{0}")]
    Insufficient(String),
    #[error(
        "other replicas hold the rights to decrement this counter, or the broker did not confirm the counter lease; \
        try again"
    )]
    NoRights,
    /// The host repeats the request with the id of the wait.
    #[error("{0}")]
    Pending(Wait),
    #[error("the view does not exist on this replica; define it with PUT")]
    NoSuchView,
    #[error("the trigger does not exist on this replica; define it with PUT")]
    NoSuchTrigger,
    /// The view's definition cannot be evaluated. Holds the reason.
    #[error("{0}")]
    BrokenView(String),
    #[error(
        "the views need more memory than store-mib, or a `product` step has more than 1000000 pairs; filter \
        earlier in the query"
    )]
    ViewTooLarge,
    #[error("this idempotency-key was used for a different request; use a new key for each request")]
    KeyReused,
    #[error("this idempotency-key has a lower sequence number than the last one used with its client id")]
    KeyOutdated,
    #[error(
        "{0} may run a release before 0.3.0, which would lose the writes of this one; stop all replicas of earlier \
        releases"
    )]
    MemberTooOld(String),
    #[error(
        "the values of one operation exceed 65536 bytes; add many elements in several operations, and compress a \
        single value or keep it elsewhere"
    )]
    PayloadTooLarge,
    #[error("{0}")]
    BatchTooLarge(BatchLimit),
    #[error("the body exceeds 2097152 bytes; split it into smaller requests")]
    BodyTooLarge,
    #[error("the requested values exceed 4 MiB in total; request fewer keys at a time")]
    ResponseTooLarge,
    #[error(
        "the value is too large for one response; read it in pages: start with ?after= and pass each `next` cursor \
        as `after`"
    )]
    ValueTooLarge,
    #[error(
        "the write was applied, but the value is too large for one response; send prefer: return=minimal, and read \
        the value in pages"
    )]
    WrittenValueTooLarge,
    #[error("unsupported content type; send JSON with content-type application/json, or omit the header")]
    BadContentType,
    #[error("{0}")]
    WrongOperation(String),
    /// The operation's argument is of the wrong kind.
    #[error("{0}")]
    BadValue(String),
    #[error(
        "this replica may not have received writes that the request depends on, such as those in dayfly-after, or it \
        is still starting, or the value has not reached `until`; retry on any replica, or send prefer: wait=SECONDS \
        to wait"
    )]
    NotYet,
    #[error(
        "this replica is still loading the database, so nothing was read or applied; retry on any replica, or send \
        prefer: incomplete=accept to use the data that it has"
    )]
    Bootstrapping,
    /// The write has an idempotency key, and the replica is bootstrapping or has no broker.
    #[error(
        "this replica is still starting or cannot reach the broker, so it did not apply this attempt; retry on any \
        replica, with the same idempotency-key"
    )]
    CutOff,
    #[error(
        "this replica cannot confirm that it has all acknowledged writes, because it is still starting or cannot \
        reach the broker or the combiner; retry on any replica"
    )]
    NotFresh,
    #[error("the broker or bucket is too slow to confirm that this read is fresh; retry it")]
    SlowBroker,
    #[error("this call cannot run in its group, so nothing was applied; send it alone")]
    NotGrouped,
    #[error("too many writes are waiting for the broker, or the broker log is waiting for a snapshot; try again later")]
    Busy,
    #[error("the store is too full for cache entries, which must leave room within store-mib; delete some")]
    AboveStoreShare,
    #[error("the token's quota of {} bytes for {} is used up; delete some data, or raise the grant's quota", .1, quoted(.0))]
    QuotaExceeded(String, i64),
    #[error("the store is too full for tokens with a quota, which must leave room within store-mib; delete some data")]
    AboveQuotaShare,
    #[error("the store is full, at its limit store-mib; delete keys. `usage` in /v1/status shows what fills it")]
    StoreFull,
    #[error(
        "the budget for idempotency keys, idempotency-mib, is used up, but writes without a key still work; \
        lower idempotency-seconds so that new keys expire sooner"
    )]
    KeysFull,
    #[error("operation {0}: {1}")]
    InBatch(usize, Box<RequestError>),
    #[error("line {0}: {1}")]
    InLine(u64, Box<RequestError>),
    #[error("the field {}: {}", quoted(.0), .1)]
    InField(String, Box<RequestError>),
}

impl RequestError {
    /// Returns the HTTP status and the machine-readable error code.
    pub fn status_and_code(&self) -> (u16, &'static str) {
        match self {
            Self::BadJson(_) => (400, "bad_json"),
            Self::BadRequest(_) => (400, "bad_request"),
            Self::BadKey(_) => (400, "bad_key"),
            Self::UnknownType(_) => (400, "unknown_type"),
            Self::BadContext(_) => (400, "bad_context"),
            Self::NoToken => (401, "no_token"),
            Self::BadToken(_) => (401, "bad_token"),
            Self::Forbidden(_) => (403, "forbidden"),
            Self::QuotaExceeded(..) | Self::AboveQuotaShare => (403, "quota_exceeded"),
            Self::WrongKey => (503, "wrong_key"),
            Self::NoSuchKey | Self::KeyHasOtherType(_) => (404, "no_such_key"),
            Self::NoSuchPath | Self::SaveUnsupported | Self::SlashInKey => (404, "no_such_path"),
            Self::BadMethod(_) => (405, "bad_method"),
            Self::Overflow => (409, "overflow"),
            Self::Insufficient(_) => (409, "insufficient"),
            Self::NoSuchView => (404, "no_such_view"),
            Self::NoSuchTrigger => (404, "no_such_trigger"),
            Self::BrokenView(_) => (409, "broken_view"),
            Self::ViewTooLarge => (507, "view_too_large"),
            Self::AlreadySet(_) => (409, "already_set"),
            Self::MemberTooOld(_) => (409, "needs_upgrade"),
            Self::PayloadTooLarge => (413, "payload_too_large"),
            Self::BatchTooLarge(_) => (413, "batch_too_large"),
            Self::BodyTooLarge => (413, "body_too_large"),
            Self::ResponseTooLarge | Self::ValueTooLarge | Self::WrittenValueTooLarge => (413, "answer_too_large"),
            Self::BadContentType => (415, "bad_content_type"),
            Self::WrongOperation(_) => (422, "wrong_operation"),
            Self::BadValue(_) => (422, "bad_value"),
            Self::KeyReused | Self::KeyOutdated => (422, "key_reused"),
            Self::NotYet | Self::Bootstrapping | Self::CutOff | Self::NotFresh | Self::Pending(_) => (503, "not_yet"),
            Self::Busy | Self::SlowBroker => (503, "busy"),
            Self::NotGrouped => (503, "not_grouped"),
            Self::NoRights => (503, "no_rights"),
            Self::StoreFull | Self::AboveStoreShare | Self::KeysFull => (507, "store_full"),
            Self::InBatch(_, inner) | Self::InLine(_, inner) | Self::InField(_, inner) => inner.status_and_code(),
        }
    }

    /// Returns whether the retry of a request that already succeeded can get this error, because
    /// time has passed or the data has changed.
    pub(crate) fn may_follow_from_earlier_attempt(&self) -> bool {
        match self {
            Self::InBatch(_, inner) | Self::InField(_, inner) => inner.may_follow_from_earlier_attempt(),
            other => matches!(
                other,
                Self::BadValue(_) | Self::BadContext(_) | Self::Overflow | Self::AlreadySet(_) | Self::Insufficient(_)
            ),
        }
    }

    /// Returns the message for the client, which explains the error and how to resolve it.
    pub fn message(&self) -> String {
        self.to_string()
    }
}
