//! Parses and validates trigger definitions. The format is described in `docs/guides/triggers.md`.

use super::call::HttpAction;
use super::url::Url;
use crate::error::{RequestError, quoted};
use crate::store::Store;
use crate::types::operation::{Operation, parse_batch_item, take_text};
use crate::types::rights;
use crate::types::threshold::Threshold;
use crate::values::cell::DataType;
use crate::values::json::{self, Json, JsonMembers};
use crate::values::number::{self, Decimal};
use crate::views::ViewRegistry;
use crate::views::query::{QueryInput, bad_request, input, object, read, reject_unknown_members, take};

/// Headers that a definition may not set, because they control the HTTP transport or are set by the
/// replica.
const RESERVED_HEADERS: [&str; 8] =
    ["connection", "content-length", "expect", "host", "idempotency-key", "te", "transfer-encoding", "upgrade"];

pub struct TriggerDefinition {
    pub when: Condition,
    pub action: TriggerAction,
    /// The pre-rendered end of the JSON event that the trigger sends: all members after `id` and
    /// `trigger`.
    event_suffix: String,
}

pub enum Condition {
    Key(String, DataType, Threshold),
    /// A view's name and threshold. The threshold is kept as unparsed JSON, because its meaning
    /// depends on the view's definition, which may change before the threshold is checked.
    View(String, String),
}

pub enum TriggerAction {
    Write(Vec<(String, DataType, Operation)>),
    Post(HttpAction),
}

impl TriggerDefinition {
    pub fn parse(text: &str) -> Result<Self, RequestError> {
        let mut members = object(Some(read(text)?), "a trigger")?;
        let when = take(&mut members, "when");
        let mut event_suffix = format!(r#""when":{}"#, when.as_ref().map(to_json).unwrap_or_default());
        let when = condition(object(when, "when")?)?;
        let invalid = || bad_request("a trigger needs `when` and exactly one of `write`, `call` and `invoke`");
        let [(kind, argument)] = members.try_into().map_err(|_| invalid())?;
        let action = match &*kind {
            "write" => TriggerAction::Write(operations(argument)?),
            "call" => TriggerAction::Post(call(object(Some(argument), "call")?)?),
            "invoke" => {
                let mut members = object(Some(argument), "invoke")?;
                event_suffix.extend(take(&mut members, "data").map(|data| format!(r#","data":{}"#, to_json(&data))));
                TriggerAction::Post(invocation(members)?)
            }
            _ => return Err(invalid()),
        };
        Ok(Self { when, action, event_suffix })
    }

    /// Returns the JSON event that is sent when this trigger fires.
    pub fn event(&self, name: &str, id: &str) -> String {
        format!(r#"{{"id":"{id}","trigger":{},{}}}"#, json::text(name), self.event_suffix)
    }
}

impl Condition {
    /// Returns the name of the key or view that the condition watches.
    pub fn subject(&self) -> &str {
        let (Self::Key(name, ..) | Self::View(name, _)) = self;
        name
    }

    /// Returns the threshold if it is numeric.
    pub fn threshold(&self) -> Option<Decimal> {
        match self {
            Self::Key(_, _, Threshold::Number(bound)) | Self::View(_, bound) => Decimal::of_json(bound),
            Self::Key(..) => None,
        }
    }

    pub fn is_reached(&self, store: &Store, views: &ViewRegistry) -> Result<bool, RequestError> {
        match self {
            Self::Key(name, data_type, bound) => Ok(bound.is_reached(store, name, *data_type)),
            Self::View(name, until) => views.get(name)?.has_reached(until),
        }
    }
}

fn to_json(value: &Json<'_>) -> String {
    value.canonical(number::written)
}

fn condition(mut members: JsonMembers<'_>) -> Result<Condition, RequestError> {
    let until = to_json(
        &take(&mut members, "until")
            .ok_or_else(|| bad_request("`when` needs `until`, the threshold at which the trigger fires"))?,
    );
    match input(members, "when")? {
        QueryInput::Key(name, data_type) => Ok(Condition::Key(name, data_type, Threshold::parse(data_type, &until)?)),
        QueryInput::View(name) => Ok(Condition::View(name, until)),
        QueryInput::Keys(..) => {
            Err(bad_request("`when` must name a key or a view; to use a prefix, define a view over it"))
        }
    }
}

fn operations(argument: Json<'_>) -> Result<Vec<(String, DataType, Operation)>, RequestError> {
    let items = if let Json::Array(items) = argument { items } else { Vec::new() };
    let operation = |(index, item)| parse_batch_item(item).map_err(|why| RequestError::InBatch(index, Box::new(why)));
    let operations: Vec<_> = items.into_iter().enumerate().map(operation).collect::<Result<_, _>>()?;
    if operations.is_empty() {
        return Err(bad_request("`write` must be a non-empty array of operations, as in a batch"));
    }
    if !rights::needed_by(&operations).is_empty() {
        return Err(bad_request(
            "a trigger cannot decrement a bcounter; use `call` or `invoke` to run code that decrements the counter",
        ));
    }
    Ok(operations)
}

fn call(mut members: JsonMembers<'_>) -> Result<HttpAction, RequestError> {
    let url = Url::parse(&take_text(&mut members, "url")?).map_err(RequestError::BadRequest)?;
    let headers = take(&mut members, "headers").map_or(Ok(Vec::new()), |headers| object(Some(headers), "headers"))?;
    let headers = headers.into_iter().map(|(name, value)| header(&name, value)).collect::<Result<_, _>>()?;
    let body = take(&mut members, "body").as_ref().map(to_json);
    reject_unknown_members(&members, "call").map(|()| HttpAction { headers, body, ..HttpAction::new(url) })
}

fn header(name: &str, value: Json<'_>) -> Result<(String, String), RequestError> {
    let name = name.to_ascii_lowercase();
    if !is_word(&name, b"-_") || RESERVED_HEADERS.contains(&&*name) {
        return Err(bad_request(&format!(
            "a call cannot set the header {}: the name is invalid, or reserved in triggers",
            quoted(&name)
        )));
    }
    match value {
        Json::Text(value) if value.bytes().all(|byte| (b' '..=b'~').contains(&byte)) => Ok((name, value.into_owned())),
        _ => Err(bad_request(&format!("the header {name} must be a string of printable ASCII"))),
    }
}

/// Parses an `invoke` action into a request to the AWS Lambda Invoke API.
fn invocation(mut members: JsonMembers<'_>) -> Result<HttpAction, RequestError> {
    let arn = take_text(&mut members, "function")?;
    let (partition, region) = match arn.split(':').collect::<Vec<_>>()[..] {
        ["arn", partition, "lambda", region, _, "function", _, ..]
            if is_word(region, b"-") && is_word(&arn, b"-_.:$") =>
        {
            (partition, region)
        }
        _ => {
            return Err(bad_request(
                "`function` must be an ARN, such as arn:aws:lambda:eu-west-1:123456789012:function:name",
            ));
        }
    };
    let endpoint = match members.iter().any(|(name, _)| name == "endpoint") {
        true => take_text(&mut members, "endpoint")?.into_owned(),
        false => format!("https://lambda.{region}.amazonaws.com{}", if partition == "aws-cn" { ".cn" } else { "" }),
    };
    reject_unknown_members(&members, "invoke")?;
    let origin = Url::parse(&endpoint).map_err(RequestError::BadRequest)?.origin();
    let function = arn.replace(':', "%3A").replace('$', "%24");
    let url = Url::parse(&format!("{origin}/2015-03-31/functions/{function}/invocations"))
        .map_err(RequestError::BadRequest)?;
    let headers = vec![("x-amz-invocation-type".into(), "Event".into())];
    Ok(HttpAction { headers, aws_region: Some(region.to_owned()), ..HttpAction::new(url) })
}

fn is_word(text: &str, others: &[u8]) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || others.contains(&byte))
}
