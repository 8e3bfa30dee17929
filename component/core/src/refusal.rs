//! Why a request was refused. Nothing of a refused request is applied.

use std::borrow::Cow;

/// The longest part of a request that a message repeats, in characters.
const QUOTE_MAX_CHARS: usize = 64;

/// What a request said, quoted for a message; of a long text only the beginning.
pub fn quoted(text: &str) -> String {
    match text.char_indices().nth(QUOTE_MAX_CHARS) {
        Some((end, _)) => format!("{:?}…", &text[..end]),
        None => format!("{text:?}"),
    }
}

/// JSON as it was sent, for a message; of a long one both ends.
pub fn excerpt(json: &str) -> Cow<'_, str> {
    const END_CHARS: usize = 24;
    let head = json.char_indices().nth(END_CHARS).map(|(at, _)| at);
    let tail = json.char_indices().rev().nth(END_CHARS - 1).map(|(at, _)| at);
    match (head, tail) {
        (Some(head), Some(tail)) if head < tail => Cow::Owned(format!("{}…{}", &json[..head], &json[tail..])),
        _ => Cow::Borrowed(json),
    }
}

/// A refusal, as `docs/reference/http-api.md` lists them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// The body is not JSON, or nests too deep.
    BadJson(String),
    /// The request has the wrong form.
    BadRequest(String),
    /// The key's name is out of bounds.
    BadKey(String),
    /// There is no type of this name.
    UnknownType(String),
    /// The `dayfly-context` or `dayfly-after` header is malformed or would hold too many writers.
    BadContext(String),
    /// The cluster asks for an access token, and there is none.
    NoToken,
    /// The access token is not valid, for this reason.
    BadToken(String),
    /// The access token does not permit this.
    Forbidden(String),
    /// This replica cannot open the frames of the others.
    WrongKey,
    /// The key has no live entry.
    NoSuchKey,
    /// There is nothing at this path.
    NoSuchPath,
    /// The path has more segments than that of a key: a `/` of the key's name was not encoded.
    SlashInKey,
    /// The path takes other methods; the text is for the `allow` header.
    BadMethod(String),
    /// A counter would leave its bounds.
    Overflow,
    /// The register has this value already.
    AlreadySet(String),
    /// A bounded counter is less than the decrement.
    Insufficient(String),
    /// The rights for a decrement are not to be had at present.
    NoRights,
    /// The lease for a decrement is under way, as the claim with this number.
    Leasing(u64),
    /// No view has this name.
    NoSuchView,
    /// No trigger has this name.
    NoSuchTrigger,
    /// A view cannot be computed as it is defined, for this reason.
    BrokenView(String),
    /// A view takes more memory than a replica gives it.
    ViewTooLarge,
    /// The idempotency key was used for another request.
    KeyReused,
    /// The client of a sequenced key has already used a higher number.
    KeyOutdated,
    /// A member runs an earlier version, which would drop what this writes.
    NotAllUnderstand(String),
    /// One operation's payload is too large.
    PayloadTooLarge,
    /// The operations of one request do not fit one frame.
    BatchTooLarge,
    /// The body is too large.
    BodyTooLarge,
    /// The keys asked for have too much in them for one answer.
    AnswerTooLarge,
    /// The value of one key exceeds the same limit.
    ValueTooLarge,
    /// The body is not JSON by its content type.
    BadContentType,
    /// The type has no such operation.
    WrongOperation(String),
    /// The operation's argument is of the wrong kind.
    BadValue(String),
    /// This replica has not seen what the request asks for.
    NotYet,
    /// Too many writes wait for the broker.
    Busy,
    /// The store is at its bound.
    StoreFull,
    /// The idempotency keys of callers have used up their budget.
    KeysFull,
    /// An operation of a batch was refused, at this index.
    InBatch(usize, Box<Refusal>),
    /// The operation of this field of a map was refused.
    InField(String, Box<Refusal>),
}

impl Refusal {
    /// The HTTP status and the code.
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
            Self::NoSuchKey => (404, "no_such_key"),
            Self::NoSuchPath | Self::SlashInKey => (404, "no_such_path"),
            Self::BadMethod(_) => (405, "bad_method"),
            Self::Overflow => (409, "overflow"),
            Self::Insufficient(_) => (409, "insufficient"),
            Self::NoSuchView => (404, "no_such_view"),
            Self::NoSuchTrigger => (404, "no_such_trigger"),
            Self::BrokenView(_) => (409, "broken_view"),
            Self::ViewTooLarge => (507, "view_too_large"),
            Self::AlreadySet(_) => (409, "already_set"),
            Self::NotAllUnderstand(_) => (409, "needs_upgrade"),
            Self::PayloadTooLarge => (413, "payload_too_large"),
            Self::BatchTooLarge => (413, "batch_too_large"),
            Self::BodyTooLarge => (413, "body_too_large"),
            Self::AnswerTooLarge | Self::ValueTooLarge => (413, "answer_too_large"),
            Self::BadContentType => (415, "bad_content_type"),
            Self::WrongOperation(_) => (422, "wrong_operation"),
            Self::BadValue(_) => (422, "bad_value"),
            Self::KeyReused | Self::KeyOutdated => (422, "key_reused"),
            Self::NotYet | Self::Leasing(_) => (503, "not_yet"),
            Self::Busy => (503, "busy"),
            Self::NoRights => (503, "no_rights"),
            Self::StoreFull | Self::KeysFull => (507, "store_full"),
            Self::InBatch(_, inner) | Self::InField(_, inner) => inner.status_and_code(),
        }
    }

    /// Whether a request that was accepted once can get this error when it is sent again, because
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

    /// What is wrong and what to do.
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
            Self::NoSuchPath => {
                "unknown path; the API has /v1/data/TYPE/KEY, /v1/data, /v1/read, /v1/batch, /v1/keys, \
                /v1/views, /v1/triggers, /v1/members, /v1/status, /v1/usage and /v1/openapi.json"
                    .into()
            }
            Self::SlashInKey => "a key is one segment of the path; encode each / in its name as %2F".into(),
            Self::BadMethod(allowed) => format!("method not allowed; this path accepts {allowed}"),
            Self::NoRights => "other replicas hold the rights to decrement this counter, or the broker did not \
                confirm the counter lease; try again"
                .into(),
            Self::Leasing(_) => "the counter lease for this decrement is still pending, so nothing was applied; send \
                the request again"
                .into(),
            Self::NoSuchView => "the view does not exist on this replica; define it with PUT".into(),
            Self::NoSuchTrigger => "the trigger does not exist on this replica; define it with PUT".into(),
            Self::ViewTooLarge => {
                "the views need more memory than the store limit, or a product has more than 1000000 \
                pairs; filter earlier in the query, or raise store-mib"
                    .into()
            }
            Self::Overflow => "the operation would overflow the counter, so it was not applied".into(),
            Self::AlreadySet(value) => {
                format!(
                    "the ivar cannot be set again until it is deleted: it has the value {} already",
                    excerpt(value)
                )
            }
            Self::NotAllUnderstand(members) => format!(
                "this request needs a feature that every member must support, but {members} runs an \
                    earlier version; upgrade it, or wait until it leaves the cluster or its membership \
                    expires"
            ),
            Self::KeyReused => {
                "this idempotency-key was used for a different request; use a new key for each request".into()
            }
            Self::KeyOutdated => {
                "this idempotency-key has a lower sequence number than the last one used with its client id".into()
            }
            Self::PayloadTooLarge => "the values of one operation exceed 65536 bytes; split the operation".into(),
            Self::BatchTooLarge => {
                "the request has more than 10000 operations or does not fit in one frame; send fewer at \
                    a time, and delete a large key in a separate request"
                    .into()
            }
            Self::BodyTooLarge => "the body exceeds 2097152 bytes; split it into smaller requests".into(),
            Self::AnswerTooLarge => "the values exceed 4 MiB; request fewer keys at a time".into(),
            Self::ValueTooLarge => {
                "the value exceeds 4 MiB; read it in pages: start with ?after= and pass each `next` \
                    cursor as `after`"
                    .into()
            }
            Self::BadContentType => {
                "unsupported content type; send JSON with content-type application/json, or omit the header".into()
            }
            Self::NotYet => "this replica may not have received writes that the request depends on, such as those \
                    in dayfly-after, or the value has not reached `until`; retry on any replica, or send \
                    prefer: wait=SECONDS to wait"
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
