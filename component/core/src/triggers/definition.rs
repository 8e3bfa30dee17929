//! Parses and validates trigger definitions. The format is described in `docs/guides/triggers.md`.

use super::call::Post;
use super::url::Url;
use crate::refusal::{Refusal, quoted};
use crate::store::Store;
use crate::types::bound::Bound;
use crate::types::operation::{Operation, keyed, take_text};
use crate::types::rights;
use crate::values::cell::DataType;
use crate::values::json::{self, Json, Members};
use crate::values::number::{self, Decimal};
use crate::views::Views;
use crate::views::query::{Input, end, input, object, read, take, wrong};

/// Headers that a definition may not set, because they control the HTTP transport or are set by the
/// replica.
const RESERVED_HEADERS: [&str; 8] =
    ["connection", "content-length", "expect", "host", "idempotency-key", "te", "transfer-encoding", "upgrade"];

pub struct Definition {
    pub when: Condition,
    pub action: Action,
    /// The pre-rendered JSON members of the event that follow `id` and `trigger`.
    event_end: String,
}

pub enum Condition {
    Key(String, DataType, Bound),
    /// A view's name and threshold. The threshold stays JSON, because its meaning depends on the
    /// view's definition at the time of the check.
    View(String, String),
}

pub enum Action {
    Write(Vec<(String, DataType, Operation)>),
    Post(Post),
}

impl Definition {
    pub fn parse(text: &str) -> Result<Self, Refusal> {
        let mut members = object(Some(read(text)?), "a trigger")?;
        let when = take(&mut members, "when");
        let mut event_end = format!(r#""when":{}"#, when.as_ref().map(written).unwrap_or_default());
        let when = condition(object(when, "when")?)?;
        let one = || wrong("a trigger needs `when` and exactly one of `write`, `call` and `invoke`");
        let [(kind, argument)] = members.try_into().map_err(|_| one())?;
        let action = match &*kind {
            "write" => Action::Write(operations(argument)?),
            "call" => Action::Post(call(object(Some(argument), "call")?)?),
            "invoke" => {
                let mut members = object(Some(argument), "invoke")?;
                event_end.extend(take(&mut members, "data").map(|data| format!(r#","data":{}"#, written(&data))));
                Action::Post(invocation(members)?)
            }
            _ => return Err(one()),
        };
        Ok(Self { when, action, event_end })
    }

    /// Returns the JSON event that is sent when this trigger fires.
    pub fn event(&self, name: &str, id: &str) -> String {
        format!(r#"{{"id":"{id}","trigger":{},{}}}"#, json::text(name), self.event_end)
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
            Self::Key(_, _, Bound::Number(bound)) | Self::View(_, bound) => Decimal::of_json(bound),
            Self::Key(..) => None,
        }
    }

    pub fn is_reached(&self, store: &Store, views: &Views) -> Result<bool, Refusal> {
        match self {
            Self::Key(name, data_type, bound) => Ok(bound.is_reached(store, name, *data_type)),
            Self::View(name, until) => views.get(name)?.has_reached(until),
        }
    }
}

fn written(value: &Json<'_>) -> String {
    value.canonical(number::written)
}

fn condition(mut members: Members<'_>) -> Result<Condition, Refusal> {
    let until = written(
        &take(&mut members, "until")
            .ok_or_else(|| wrong("`when` needs `until`, the threshold at which the trigger fires"))?,
    );
    match input(members, "when")? {
        Input::Key(name, data_type) => Ok(Condition::Key(name, data_type, Bound::parse(data_type, &until)?)),
        Input::View(name) => Ok(Condition::View(name, until)),
        Input::Keys(..) => Err(wrong("`when` must name a key or a view; to use a prefix, define a view over it")),
    }
}

fn operations(argument: Json<'_>) -> Result<Vec<(String, DataType, Operation)>, Refusal> {
    let items = if let Json::Array(items) = argument { items } else { Vec::new() };
    let operation = |(index, item)| keyed(item).map_err(|why| Refusal::InBatch(index, Box::new(why)));
    let operations: Vec<_> = items.into_iter().enumerate().map(operation).collect::<Result<_, _>>()?;
    if operations.is_empty() {
        return Err(wrong("`write` must be a non-empty array of operations, as in a batch"));
    }
    if !rights::needed_by(&operations).is_empty() {
        return Err(wrong("a trigger cannot decrement a bcounter; use `call` or `invoke` to run code that does"));
    }
    Ok(operations)
}

fn call(mut members: Members<'_>) -> Result<Post, Refusal> {
    let url = Url::parse(&take_text(&mut members, "url")?).map_err(Refusal::BadRequest)?;
    let headers = take(&mut members, "headers").map_or(Ok(Vec::new()), |headers| object(Some(headers), "headers"))?;
    let headers = headers.into_iter().map(|(name, value)| header(&name, value)).collect::<Result<_, _>>()?;
    let body = take(&mut members, "body").as_ref().map(written);
    end(&members, "call").map(|()| Post { headers, body, ..Post::new(url) })
}

fn header(name: &str, value: Json<'_>) -> Result<(String, String), Refusal> {
    let name = name.to_ascii_lowercase();
    if !is_word(&name, b"-_") || RESERVED_HEADERS.contains(&&*name) {
        return Err(wrong(&format!("a call cannot set the header {}", quoted(&name))));
    }
    match value {
        Json::Text(value) if value.bytes().all(|byte| (b' '..=b'~').contains(&byte)) => Ok((name, value.into_owned())),
        _ => Err(wrong(&format!("the header {name} must be a string of printable ASCII"))),
    }
}

/// Parses an `invoke` action into a request to the AWS Lambda Invoke API.
fn invocation(mut members: Members<'_>) -> Result<Post, Refusal> {
    let arn = take_text(&mut members, "function")?;
    let (partition, region) = match arn.split(':').collect::<Vec<_>>()[..] {
        ["arn", partition, "lambda", region, _, "function", _, ..]
            if is_word(region, b"-") && is_word(&arn, b"-_.:$") =>
        {
            (partition, region)
        }
        _ => {
            return Err(wrong(
                "`function` must be an ARN, such as arn:aws:lambda:eu-west-1:123456789012:function:name",
            ));
        }
    };
    let endpoint = match members.iter().any(|(name, _)| name == "endpoint") {
        true => take_text(&mut members, "endpoint")?.into_owned(),
        false => format!("https://lambda.{region}.amazonaws.com{}", if partition == "aws-cn" { ".cn" } else { "" }),
    };
    end(&members, "invoke")?;
    let origin = Url::parse(&endpoint).map_err(Refusal::BadRequest)?.origin();
    let function = arn.replace(':', "%3A").replace('$', "%24");
    let url =
        Url::parse(&format!("{origin}/2015-03-31/functions/{function}/invocations")).map_err(Refusal::BadRequest)?;
    let headers = vec![("x-amz-invocation-type".into(), "Event".into())];
    Ok(Post { headers, aws_region: Some(region.to_owned()), ..Post::new(url) })
}

fn is_word(text: &str, others: &[u8]) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || others.contains(&byte))
}
