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
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BatchLimit {
    /// The maximum number of operations.
    Operations(usize),
    /// The maximum size of the encoded changes, in bytes.
    Frame(usize),
    /// The maximum size of the record that detects a retry, in bytes.
    IdempotencyRecord(usize),
    /// The number of stored items that one request may visit.
    Work,
}

impl BatchLimit {
    fn message(self) -> String {
        match self {
            Self::Work => {
                "the request would scan the same large keys many times; split it into smaller requests".into()
            }
            Self::Operations(limit) => format!("the batch has more than {limit} operations; send fewer at a time"),
            Self::Frame(limit) => format!(
                "the encoded changes exceed {limit} bytes, the limit of one message between replicas; send fewer \
                 operations at a time, and delete a large key in a separate request"
            ),
            Self::IdempotencyRecord(limit) => format!(
                "the list of changes that is stored for the idempotency-key exceeds {limit} bytes; send fewer \
                 operations at a time"
            ),
        }
    }
}

/// The reason why a request was rejected. `docs/reference/http-api.md` lists the error codes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RequestError {
    /// The body is not JSON, or nests too deep.
    BadJson(String),
    /// The request is malformed.
    BadRequest(String),
    /// The key name is invalid.
    BadKey(String),
    /// The request names an unknown data type.
    UnknownType(String),
    /// The `dayfly-context` or `dayfly-after` header is malformed or would hold too many writers.
    BadContext(String),
    /// The cluster requires an access token, but the request has none.
    NoToken,
    /// The access token is invalid. Holds the reason.
    BadToken(String),
    /// The access token does not permit the request.
    Forbidden(String),
    /// This replica cannot decrypt the frames of its peers.
    WrongKey,
    /// The key has no live entry.
    NoSuchKey,
    /// The key has no live entry, but keys of the same name exist. Holds the names of their types.
    KeyHasOtherType(String),
    /// The host passed on `/v1/save`, so it does not implement that route.
    SaveUnsupported,
    /// The path matches no route.
    NoSuchPath,
    /// The path has too many segments because a `/` in the key name was not percent-encoded.
    SlashInKey,
    /// The route does not support the method. Holds the value of the `allow` header.
    BadMethod(String),
    /// The operation would overflow a counter.
    Overflow,
    /// A write-once register is already set. Holds its value.
    AlreadySet(String),
    /// The decrement exceeds the value of a bounded counter.
    Insufficient(String),
    /// The replica cannot currently reserve enough of a bounded counter's value for the decrement.
    NoRights,
    /// The request must wait. The host repeats it with the id of the wait.
    Pending(Wait),
    /// No view has this name.
    NoSuchView,
    /// No trigger has this name.
    NoSuchTrigger,
    /// The view's definition cannot be evaluated. Holds the reason.
    BrokenView(String),
    /// A view exceeds the replica's memory limit.
    ViewTooLarge,
    /// The idempotency key was used for another request.
    KeyReused,
    /// The idempotency key has a lower sequence number than one that the same client has already
    /// used.
    KeyOutdated,
    /// The write needs a format that a member cannot decode. Holds that member's name.
    NeedsUpgrade(String),
    /// The named member is running, and too old to share a cluster with this release.
    MemberTooOld(String),
    /// One operation's payload is too large.
    PayloadTooLarge,
    /// The operations of one request exceed a limit.
    BatchTooLarge(BatchLimit),
    /// The body is too large.
    BodyTooLarge,
    /// The requested values exceed the size limit of a response.
    ResponseTooLarge,
    /// The value of a single key exceeds the size limit of a response.
    ValueTooLarge,
    /// A write was applied, but the resulting value exceeds the size limit of a response.
    WrittenValueTooLarge,
    /// The content type of the request is not JSON.
    BadContentType,
    /// The data type does not support the operation.
    WrongOperation(String),
    /// The operation's argument is of the wrong kind.
    BadValue(String),
    /// This replica has not yet received the writes that the request depends on.
    NotYet,
    /// The write has an idempotency key, and the replica is bootstrapping or has no broker.
    CutOff,
    /// A fresh read could not establish in time that the replica has all acknowledged writes.
    NotFresh,
    /// The broker works, but has not returned the probe of a best-effort fresh read in time.
    SlowBroker,
    /// A call of a group was not run, and must be sent alone.
    NotGrouped,
    /// Too many writes are waiting for the broker.
    Busy,
    /// The store is fuller than the write's preference `store-percent` allows.
    AboveStoreShare,
    /// The store has reached its size limit.
    StoreFull,
    /// Client-supplied idempotency keys have used up their memory budget.
    KeysFull,
    /// The operation at this index of a batch was rejected.
    InBatch(usize, Box<RequestError>),
    /// The operation on this field of a map was rejected.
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
            Self::NeedsUpgrade(_) | Self::MemberTooOld(_) => (409, "needs_upgrade"),
            Self::PayloadTooLarge => (413, "payload_too_large"),
            Self::BatchTooLarge(_) => (413, "batch_too_large"),
            Self::BodyTooLarge => (413, "body_too_large"),
            Self::ResponseTooLarge | Self::ValueTooLarge | Self::WrittenValueTooLarge => (413, "answer_too_large"),
            Self::BadContentType => (415, "bad_content_type"),
            Self::WrongOperation(_) => (422, "wrong_operation"),
            Self::BadValue(_) => (422, "bad_value"),
            Self::KeyReused | Self::KeyOutdated => (422, "key_reused"),
            Self::NotYet | Self::CutOff | Self::NotFresh | Self::Pending(_) => (503, "not_yet"),
            Self::Busy | Self::SlowBroker => (503, "busy"),
            Self::NotGrouped => (503, "not_grouped"),
            Self::NoRights => (503, "no_rights"),
            Self::StoreFull | Self::AboveStoreShare | Self::KeysFull => (507, "store_full"),
            Self::InBatch(_, inner) | Self::InField(_, inner) => inner.status_and_code(),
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
        match self {
            Self::BadJson(text)
            | Self::BadRequest(text)
            | Self::BadKey(text)
            | Self::UnknownType(text)
            | Self::BadContext(text)
            | Self::WrongOperation(text)
            | Self::Forbidden(text)
            | Self::Insufficient(text)
            | Self::BrokenView(text)
            | Self::BadValue(text) => text.clone(),
            Self::NoToken => {
                "an access token is required; send authorization: Bearer TOKEN, or ?ticket=TOKEN for an event stream"
                    .into()
            }
            Self::BadToken(reason) => format!("the access token was rejected: {reason}"),
            Self::WrongKey => {
                "this replica cannot decrypt frames from its peers; configure it with the same cluster-keys".into()
            }
            Self::NoSuchKey => "the key does not exist on this replica; write to it to create it".into(),
            Self::KeyHasOtherType(types) => format!(
                "the key does not exist with this type, but the same name exists as {types}; each type is a separate key"
            ),
            Self::SaveUnsupported => "only `dayfly up` and `dayfly node` can force a save; on Lambda and Spin, set \
                confirm=stored to save each write before it is acknowledged, or back up with `dayfly export`"
                .into(),
            Self::NoSuchPath => {
                "unknown path; the API has /v1/data/TYPE/KEY, /v1/data, /v1/read, /v1/watch, /v1/batch, /v1/keys, \
                /v1/group/reads, /v1/group/writes, /v1/views, /v1/triggers, /v1/export, /v1/import, /v1/members, \
                /v1/status, /v1/usage and /v1/openapi.json"
                    .into()
            }
            Self::SlashInKey => "a key is one segment of the path; encode each / in its name as %2F. If a \
                proxy decodes the path, use /v1/data/TYPE?key=KEY, /v1/view?name=NAME or /v1/trigger?name=NAME"
                .into(),
            Self::BadMethod(allowed) => format!("method not allowed; this path accepts {allowed}"),
            Self::NoRights => "other replicas hold the rights to decrement this counter, or the broker did not \
                confirm the counter lease; try again"
                .into(),
            Self::NotGrouped => "this call cannot run in its group, so nothing was applied; send it alone".into(),
            Self::Pending(wait) => wait.message().into(),
            Self::NoSuchView => "the view does not exist on this replica; define it with PUT".into(),
            Self::NoSuchTrigger => "the trigger does not exist on this replica; define it with PUT".into(),
            Self::ViewTooLarge => {
                "the views need more memory than the store limit, or a `product` step has more than 1000000 \
                pairs; filter earlier in the query, or raise store-mib"
                    .into()
            }
            Self::Overflow => "the operation would overflow the counter, so it was not applied".into(),
            Self::AlreadySet(value) => {
                format!("it has the value {} already; an ivar cannot be set again until it is deleted", excerpt(value))
            }
            Self::NeedsUpgrade(members) => format!(
                "this request needs a feature that every member must support, but {members} runs an \
                    earlier version; upgrade it, or wait until it leaves the cluster or its membership \
                    expires"
            ),
            Self::MemberTooOld(member) => format!(
                "{member} runs a release before 0.1.1, which cannot read the writes of this one; stop it, or \
                    upgrade the cluster one release at a time"
            ),
            Self::KeyReused => {
                "this idempotency-key was used for a different request; use a new key for each request".into()
            }
            Self::KeyOutdated => {
                "this idempotency-key has a lower sequence number than the last one used with its client id".into()
            }
            Self::PayloadTooLarge => {
                "the values of one operation exceed 65536 bytes; add many elements in several operations, and \
                compress a single value or keep it elsewhere"
                    .into()
            }
            Self::BatchTooLarge(limit) => limit.message(),
            Self::BodyTooLarge => "the body exceeds 2097152 bytes; split it into smaller requests".into(),
            Self::ResponseTooLarge => "the requested values exceed 4 MiB in total; request fewer keys at a time".into(),
            Self::ValueTooLarge => {
                "the value is too large for one response; read it in pages: start with ?after= and pass each `next` \
                    cursor as `after`"
                    .into()
            }
            Self::WrittenValueTooLarge => "the write was applied, but the value is too large for one response; send \
                prefer: return=minimal, and read the value in pages"
                .into(),
            Self::BadContentType => {
                "unsupported content type; send JSON with content-type application/json, or omit the header".into()
            }
            Self::NotYet => "this replica may not have received writes that the request depends on, such as those \
                    in dayfly-after, or it is still starting, or the value has not reached `until`; retry on any \
                    replica, or send prefer: wait=SECONDS to wait"
                .into(),
            Self::NotFresh => "this replica cannot confirm that it has all acknowledged writes, because it is still \
                starting or cannot reach the broker or the combiner; retry on any replica"
                .into(),
            Self::AboveStoreShare => "the store is too full for cache entries, which must leave room for other data; \
                delete some, or raise store-mib"
                .into(),
            Self::SlowBroker => "the broker or bucket is too slow to confirm that this read is fresh; retry it".into(),
            Self::CutOff => "this replica is still starting or cannot reach the broker, so it did not apply this \
                attempt; retry on any replica, with the same idempotency-key"
                .into(),
            Self::Busy => "too many writes are waiting for the broker, or the broker log is waiting for a \
                snapshot; try again later"
                .into(),
            Self::StoreFull => {
                "the store is full; delete keys or raise store-mib. `usage` in /v1/status shows what fills it".into()
            }
            Self::KeysFull => "the budget for idempotency keys is used up, but writes without a key still work; raise \
                               idempotency-mib, or lower idempotency-seconds so that new keys expire sooner"
                .into(),
            Self::InBatch(index, inner) => format!("operation {index}: {}", inner.message()),
            Self::InField(name, inner) => format!("the field {}: {}", quoted(name), inner.message()),
        }
    }
}
