//! Parses write operations from JSON and validates them against the key's data type.

use std::borrow::Cow;

use super::{Operation, PAYLOAD_MAX_BYTES};
use crate::error::{RequestError, quoted};
use crate::time::Timestamp;
use crate::types::expiry::TtlSpec;
use crate::values::cell::{DataType, NAME_MAX_BYTES};
use crate::values::json::{Json, JsonMembers};
use crate::values::number;

impl Operation {
    /// Parses exactly one operation, with an optional TTL, from a JSON object whose `type` and
    /// `key` members have been removed. `delete` is accepted only if `may_delete` is set.
    pub fn parse(data_type: DataType, members: JsonMembers<'_>, may_delete: bool) -> Result<Self, RequestError> {
        let operation = parse_one(data_type, members, may_delete)?;
        if operation.payload_bytes() > PAYLOAD_MAX_BYTES {
            return Err(RequestError::PayloadTooLarge);
        }
        Ok(operation)
    }

    /// Returns the total size of the operation's values as canonical JSON.
    fn payload_bytes(&self) -> usize {
        match self {
            Self::WithTtl(inner, _) => inner.payload_bytes(),
            Self::Increment(_)
            | Self::Decrement(_)
            | Self::Spend(..)
            | Self::Restore(_)
            | Self::Unlock
            | Self::Flag(_)
            | Self::Delete => 0,
            Self::Record(_, record) => record.as_ref().map_or(0, String::len),
            Self::Add(values) | Self::Remove(values) | Self::RemoveFields(values) => {
                values.iter().map(String::len).sum()
            }
            Self::Expire(items) => items.iter().flatten().map(String::len).sum(),
            Self::Set(value) => value.len(),
            Self::Update(fields) => fields.iter().map(|(_, _, operation)| operation.payload_bytes()).sum(),
        }
    }
}

fn parse_one(data_type: DataType, mut members: JsonMembers<'_>, may_delete: bool) -> Result<Operation, RequestError> {
    let ttl = take_ttl(&mut members)?;
    let ttl = take_if_none(&mut members, ttl)?;
    let operation = parse_plain(data_type, members, may_delete)?;
    if ttl.is_none() && matches!(operation, Operation::Expire(_)) {
        return Err(RequestError::BadRequest(
            "expire needs expires_in or expires_at beside it; null removes the TTL".into(),
        ));
    }
    let Some(ttl) = ttl else { return Ok(operation) };
    let leaves_nothing = match operation {
        Operation::Remove(_) => !data_type.keeps_removals(),
        Operation::RemoveFields(_) | Operation::Delete | Operation::Unlock => true,
        _ => false,
    };
    if leaves_nothing {
        return Err(RequestError::BadRequest(
            "this operation takes effect immediately and cannot expire; omit expires_in and expires_at".into(),
        ));
    }
    Ok(Operation::WithTtl(Box::new(operation), ttl))
}

/// Removes `expires_in` or `expires_at` from `members` and parses it.
fn take_ttl(members: &mut JsonMembers<'_>) -> Result<Option<TtlSpec>, RequestError> {
    let ttl_members = members.extract_if(.., |(name, _)| matches!(&**name, "expires_in" | "expires_at"));
    let ttl_members: Vec<_> = ttl_members.collect();
    match &ttl_members[..] {
        [] => Ok(None),
        [(_, Json::Null)] => Ok(Some(TtlSpec::Never)),
        [(name, Json::Number(number))] if name == "expires_in" => seconds(number).map(TtlSpec::In).map(Some),
        [(name, Json::Number(number))] if name == "expires_at" => {
            let at = number::whole(number).map(|at| Some(TtlSpec::At(Timestamp(at))));
            at.ok_or_else(|| {
                RequestError::BadValue(
                    "expires_at must be an integer number of milliseconds since 1970, or null".into(),
                )
            })
        }
        [(name, _)] => Err(RequestError::BadValue(format!("{name} must be a number, or null for no expiry"))),
        _ => Err(RequestError::BadRequest("expires_in and expires_at cannot be used together".into())),
    }
}

/// Removes `ttl_if_none` from `members` and applies it to `ttl`.
fn take_if_none(members: &mut JsonMembers<'_>, ttl: Option<TtlSpec>) -> Result<Option<TtlSpec>, RequestError> {
    let Some(index) = members.iter().position(|(name, _)| name == "ttl_if_none") else { return Ok(ttl) };
    match (members.remove(index).1, ttl) {
        (Json::Bool(false), Some(_)) => Ok(ttl),
        (Json::Bool(true), Some(TtlSpec::In(ms))) => Ok(Some(TtlSpec::InIfNone(ms))),
        (Json::Bool(true), Some(TtlSpec::At(at))) => Ok(Some(TtlSpec::AtIfNone(at))),
        (Json::Bool(_), _) => {
            Err(RequestError::BadRequest("ttl_if_none needs a number in expires_in or expires_at beside it".into()))
        }
        _ => Err(RequestError::BadValue("ttl_if_none must be true or false".into())),
    }
}

/// Parses the argument of `expire`: `true`, or the elements or field names of a collection.
fn expiring_items(data_type: DataType, argument: Json<'_>) -> Result<Option<Vec<String>>, RequestError> {
    let invalid =
        |items| Err(RequestError::BadValue(format!("the value of expire must be true or an array of {items}")));
    match argument {
        Json::Bool(true) => Ok(None),
        Json::Array(_) if data_type.is_set() => elements(&argument, "expire").map(Some),
        Json::Array(_) if data_type.has_fields() => field_names(argument, "expire").map(Some),
        _ if data_type.is_set() => invalid("elements"),
        _ if data_type.has_fields() => invalid("field names"),
        _ => must_be_true(&argument, "expire").map(|()| None),
    }
}

/// Maximum value of `expires_in`, in seconds (100 years).
const TTL_MAX_S: f64 = 3_155_760_000.0;

/// Parses an `expires_in` value in seconds and returns it in milliseconds.
fn seconds(number: &str) -> Result<u64, RequestError> {
    let seconds = number.parse().ok().filter(|seconds| (0.001..=TTL_MAX_S).contains(seconds));
    // The range check above ensures that the cast cannot overflow.
    let ms = seconds.map(|seconds: f64| (seconds * 1000.0).round() as u64);
    ms.ok_or_else(|| RequestError::BadValue("expires_in must be 0.001 to 3155760000 seconds, or null".into()))
}

fn parse_plain(data_type: DataType, members: JsonMembers<'_>, may_delete: bool) -> Result<Operation, RequestError> {
    let no_operation = |name: &str| {
        let (type_name, example) = (data_type.name(), example(data_type));
        RequestError::BadRequest(format!("{} is not an operation; a {type_name} accepts {example}", quoted(name)))
    };
    if let Some((name, _)) = members.iter().find(|(name, _)| !OPERATIONS.contains(&&**name)) {
        return Err(no_operation(name));
    }
    let mut members = members.into_iter();
    let (Some((name, argument)), None) = (members.next(), members.next()) else {
        let example = example(data_type);
        return Err(RequestError::BadRequest(format!("exactly one operation is needed, such as {example}")));
    };
    if name == "expire" {
        return expiring_items(data_type, argument).map(Operation::Expire);
    }
    if name == "delete" {
        return if may_delete {
            must_be_true(&argument, &name).map(|()| Operation::Delete)
        } else {
            Err(no_operation(&name))
        };
    }
    let Some((_, kind)) = operations_of(data_type).iter().find(|(known, _)| *known == name) else {
        let (type_name, example) = (data_type.name(), example(data_type));
        return Err(RequestError::WrongOperation(format!(
            "a {type_name} has no operation {name}; it accepts {example}"
        )));
    };
    match (kind, &*name) {
        (ArgumentKind::Amount, "increment") => amount(&argument, &name).map(Operation::Increment),
        (ArgumentKind::Amount, _) => amount(&argument, &name).map(Operation::Decrement),
        (ArgumentKind::Elements, "add") => elements(&argument, &name).map(Operation::Add),
        (ArgumentKind::Elements, _) => elements(&argument, &name).map(Operation::Remove),
        (ArgumentKind::Value, _) => Ok(Operation::Set(argument.canonical(number::written))),
        (ArgumentKind::Number, _) => match argument {
            Json::Number(number) => Ok(Operation::Set(number.to_owned())),
            _ => Err(RequestError::BadValue(format!("`set` on a {} requires a number", data_type.name()))),
        },
        (ArgumentKind::True, "unlock") => must_be_true(&argument, &name).map(|()| Operation::Unlock),
        (ArgumentKind::Field, _) => fields(Json::Object(vec![(name, argument)])).map(Operation::Update),
        (ArgumentKind::True, _) => must_be_true(&argument, &name).map(|()| Operation::Flag(name == "enable")),
        (ArgumentKind::Fields, _) => fields(argument).map(Operation::Update),
        (ArgumentKind::FieldNames, _) => field_names(argument, &name).map(Operation::RemoveFields),
    }
}

/// The kind of argument that an operation takes. Each variant name is also a schema name in the
/// OpenAPI document.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ArgumentKind {
    Amount,
    Elements,
    Value,
    Number,
    True,
    Field,
    Fields,
    FieldNames,
}

/// Returns the name and argument kind of each operation that `data_type` supports, apart from
/// `expire` and `delete`, which all types have.
pub(crate) fn operations_of(data_type: DataType) -> &'static [(&'static str, ArgumentKind)] {
    use ArgumentKind::{Amount, Elements, Field, FieldNames, Fields, Number, True, Value};
    match data_type {
        DataType::GCounter => &[("increment", Amount)],
        DataType::BCounter => &[("increment", Amount), ("decrement", Amount), ("unlock", True)],
        DataType::Pair => &[("fst", Field), ("snd", Field)],
        DataType::PnCounter | DataType::LexCounter => &[("increment", Amount), ("decrement", Amount)],
        DataType::GSet => &[("add", Elements)],
        DataType::OrSet | DataType::RwSet | DataType::TwoPSet => &[("add", Elements), ("remove", Elements)],
        DataType::LwwRegister | DataType::MvRegister | DataType::IVar => &[("set", Value)],
        DataType::MaxRegister | DataType::MinRegister => &[("set", Number)],
        DataType::EwFlag | DataType::DwFlag => &[("enable", True), ("disable", True)],
        DataType::Map => &[("update", Fields), ("remove", FieldNames)],
        DataType::Expiry | DataType::Baseline | DataType::Repeat | DataType::Fold | DataType::Catalog => &[],
    }
}

/// The names of all operations. `delete` is valid only in batches.
const OPERATIONS: [&str; 13] = [
    "increment",
    "decrement",
    "add",
    "remove",
    "set",
    "enable",
    "disable",
    "update",
    "unlock",
    "fst",
    "snd",
    "expire",
    "delete",
];

fn example(data_type: DataType) -> &'static str {
    match data_type {
        DataType::GCounter => r#"{"increment": 1}"#,
        DataType::Pair => r#"{"fst": {"type": "gcounter", "increment": 1}}, or the same with snd"#,
        DataType::PnCounter | DataType::BCounter | DataType::LexCounter => r#"{"increment": 1} or {"decrement": 1}"#,
        DataType::GSet => r#"{"add": ["x"]}"#,
        DataType::OrSet | DataType::RwSet | DataType::TwoPSet => r#"{"add": ["x"]} or {"remove": ["x"]}"#,
        DataType::LwwRegister
        | DataType::MvRegister
        | DataType::IVar
        | DataType::Expiry
        | DataType::Baseline
        | DataType::Repeat
        | DataType::Fold
        | DataType::Catalog => r#"{"set": "any JSON value"}"#,
        DataType::EwFlag | DataType::DwFlag => r#"{"enable": true} or {"disable": true}"#,
        DataType::MaxRegister | DataType::MinRegister => r#"{"set": 7}"#,
        DataType::Map => r#"{"update": {"field": {"type": "gcounter", "increment": 1}}} or {"remove": ["field"]}"#,
    }
}

fn must_be_true(argument: &Json<'_>, name: &str) -> Result<(), RequestError> {
    match argument {
        Json::Bool(true) => Ok(()),
        _ => Err(RequestError::BadValue(format!("the value of {name} must be true"))),
    }
}

fn amount(argument: &Json<'_>, name: &str) -> Result<u64, RequestError> {
    let amount =
        if let Json::Number(number) = argument { number.parse().ok().or_else(|| number::whole(number)) } else { None };
    amount.ok_or_else(|| RequestError::BadValue(format!("{name} must be an integer from 0 to {}", u64::MAX)))
}

fn elements(argument: &Json<'_>, name: &str) -> Result<Vec<String>, RequestError> {
    let Json::Array(values) = argument else {
        return Err(RequestError::BadValue(format!("{name} requires an array of elements")));
    };
    Ok(sorted_unique(values.iter().map(|value| value.canonical(number::canonical)).collect()))
}

/// Sorts and deduplicates, so that the order of writes does not depend on the order in the request.
fn sorted_unique(mut texts: Vec<String>) -> Vec<String> {
    texts.sort_unstable();
    texts.dedup();
    texts
}

fn field_name(name: &str) -> Result<(), RequestError> {
    if (1..=NAME_MAX_BYTES).contains(&name.len()) {
        return Ok(());
    }
    Err(RequestError::BadValue(format!("a field name must be 1 to {NAME_MAX_BYTES} bytes, not {}", name.len())))
}

fn field_names(argument: Json<'_>, operation: &str) -> Result<Vec<String>, RequestError> {
    let invalid = || RequestError::BadValue(format!("`{operation}` on a map requires an array of field names"));
    let Json::Array(values) = argument else { return Err(invalid()) };
    let names = values.into_iter().map(|value| match value {
        Json::Text(name) => field_name(&name).map(|()| name.into_owned()),
        _ => Err(invalid()),
    });
    Ok(sorted_unique(names.collect::<Result<_, _>>()?))
}

fn fields(argument: Json<'_>) -> Result<Vec<(String, DataType, Operation)>, RequestError> {
    let Json::Object(fields) = argument else {
        return Err(RequestError::BadValue("`update` requires an object of fields".into()));
    };
    let parse = |(name, field): (Cow<'_, str>, Json<'_>)| {
        field_name(&name)?;
        let Json::Object(members) = field else {
            let name = quoted(&name);
            return Err(RequestError::BadValue(format!(
                "the field {name} must be an object with a type and an operation"
            )));
        };
        match parse_field(members) {
            Ok((data_type, operation)) => Ok((name.into_owned(), data_type, operation)),
            Err(why) => Err(RequestError::InField(name.into_owned(), Box::new(why))),
        }
    };
    fields.into_iter().map(parse).collect()
}

/// Parses the type and operation of one map field.
fn parse_field(mut members: JsonMembers<'_>) -> Result<(DataType, Operation), RequestError> {
    let data_type = take_type(&mut members)?;
    if !data_type.can_be_field() {
        return Err(RequestError::BadValue(format!(
            "a {} cannot be a field of a map or pair; store it under a separate key",
            data_type.name()
        )));
    }
    Ok((data_type, parse_one(data_type, members, false)?))
}

/// Parses one item of a batch: an object with `type`, `key` and exactly one operation.
pub fn parse_batch_item(item: Json<'_>) -> Result<(String, DataType, Operation), RequestError> {
    let Json::Object(mut members) = item else {
        return Err(RequestError::BadRequest("expected an object with type, key and exactly one operation".into()));
    };
    let (name, data_type) = take_key(&mut members)?;
    Ok((name, data_type, Operation::parse(data_type, members, true)?))
}

/// Removes `type` and `key` from `members`, and returns the validated key name and data type.
pub fn take_key(members: &mut JsonMembers<'_>) -> Result<(String, DataType), RequestError> {
    let data_type = take_type(members)?;
    let name = take_text(members, "key")?.into_owned();
    check_name(&name).map(|()| (name, data_type))
}

/// Rejects a key name that is empty or too long.
pub fn check_name(name: &str) -> Result<(), RequestError> {
    if (1..=NAME_MAX_BYTES).contains(&name.len()) {
        return Ok(());
    }
    Err(RequestError::BadKey(format!("a key must be 1 to {NAME_MAX_BYTES} bytes, not {}", name.len())))
}

/// Removes `type` from `members` and parses it as a data type.
pub fn take_type(members: &mut JsonMembers<'_>) -> Result<DataType, RequestError> {
    type_of_name(&take_text(members, "type")?)
}

/// Removes the member `name` and returns its value. Fails if it is missing or not a string.
pub fn take_text<'j>(members: &mut JsonMembers<'j>, name: &str) -> Result<Cow<'j, str>, RequestError> {
    match members.iter().position(|(member, _)| member == name).map(|index| members.remove(index)) {
        Some((_, Json::Text(text))) => Ok(text),
        Some(_) => Err(RequestError::BadRequest(format!("{name} must be a string"))),
        None => Err(RequestError::BadRequest(format!("the property {name} is missing"))),
    }
}

/// Parses a data type's name. The error lists the valid names.
pub fn type_of_name(name: &str) -> Result<DataType, RequestError> {
    DataType::from_name(name).ok_or_else(|| {
        let known: Vec<&str> = DataType::ALL.into_iter().map(DataType::name).collect();
        RequestError::UnknownType(format!("{} is not a type; the types are {}", quoted(name), known.join(", ")))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::values::json;

    fn parse(data_type: DataType, operation: &str) -> Result<Operation, RequestError> {
        let Json::Object(members) = json::read(operation).expect("test input is valid JSON") else {
            panic!("test input must be an object");
        };
        Operation::parse(data_type, members, false)
    }

    fn code(result: Result<Operation, RequestError>) -> &'static str {
        result.map_or_else(|error| error.status_and_code().1, |_| "ok")
    }

    /// Every operation name, with an argument that is valid for at least one type.
    const OPERATIONS: [(&str, &str); 12] = [
        ("increment", "1"),
        ("decrement", "1"),
        ("add", "[1]"),
        ("remove", r#"["x"]"#),
        ("set", "1"),
        ("enable", "true"),
        ("disable", "true"),
        ("update", "{}"),
        ("unlock", "true"),
        ("fst", r#"{"type":"gcounter","increment":1}"#),
        ("snd", r#"{"type":"ewflag","enable":true}"#),
        ("delete", "true"),
    ];

    fn supported_operations(data_type: DataType) -> &'static [&'static str] {
        match data_type {
            DataType::GCounter => &["increment"],
            DataType::PnCounter | DataType::LexCounter => &["increment", "decrement"],
            DataType::BCounter => &["increment", "decrement", "unlock"],
            DataType::Pair => &["fst", "snd"],
            DataType::GSet => &["add"],
            DataType::OrSet | DataType::RwSet | DataType::TwoPSet => &["add", "remove"],
            DataType::LwwRegister
            | DataType::MvRegister
            | DataType::MaxRegister
            | DataType::MinRegister
            | DataType::IVar => &["set"],
            DataType::Expiry | DataType::Baseline | DataType::Repeat | DataType::Fold | DataType::Catalog => &[],
            DataType::EwFlag | DataType::DwFlag => &["enable", "disable"],
            DataType::Map => &["update", "remove"],
        }
    }

    #[test]
    fn each_type_accepts_only_its_operations() {
        for data_type in DataType::ALL {
            for (name, argument) in OPERATIONS {
                let expected = match name {
                    // `delete` is an operation only within a batch.
                    "delete" => "bad_request",
                    _ if supported_operations(data_type).contains(&name) => "ok",
                    _ => "wrong_operation",
                };
                let operation = format!(r#"{{"{name}":{argument}}}"#);
                assert_eq!(code(parse(data_type, &operation)), expected, "{data_type:?} {name}");
            }
            assert_eq!(code(parse(data_type, "{}")), "bad_request", "{data_type:?}");
            assert_eq!(code(parse(data_type, r#"{"Increment":1}"#)), "bad_request", "{data_type:?}");
            let two = r#"{"increment":1,"set":1}"#;
            assert_eq!(code(parse(data_type, two)), "bad_request", "{data_type:?}");
        }
    }

    #[test]
    fn invalid_arguments_are_rejected() {
        for (data_type, name, arguments) in [
            (
                DataType::GCounter,
                "increment",
                &["-1", "1.5", "-1.0", "1e20", "18446744073709551616", r#""1""#, "null", "[]"][..],
            ),
            (DataType::PnCounter, "increment", &["-1", "0.5", "true"]),
            (DataType::PnCounter, "decrement", &["-1", "0.5", "18446744073709551616"]),
            (DataType::GSet, "add", &[r#""x""#, "1", "{}", "null"]),
            (DataType::OrSet, "remove", &[r#""x""#, "{}"]),
            (DataType::RwSet, "remove", &[r#""x""#, "{}"]),
            (DataType::MaxRegister, "set", &[r#""7""#, "null", "[7]", "true"]),
            (DataType::MinRegister, "set", &[r#""7""#, "null", "[7]", "true"]),
            (DataType::EwFlag, "enable", &["false", "1", "null", r#""true""#]),
            (DataType::DwFlag, "disable", &["false", "1", "null"]),
            (DataType::Map, "update", &["[]", "null", r#""f""#, r#"{"f":1}"#, r#"{"":{"type":"gset","add":[]}}"#]),
            (DataType::Map, "remove", &[r#""f""#, "{}", "[1]", r#"[""]"#, r#"["f",null]"#]),
        ] {
            for argument in arguments {
                let operation = format!(r#"{{"{name}":{argument}}}"#);
                assert_eq!(code(parse(data_type, &operation)), "bad_value", "{data_type:?} {operation}");
            }
        }
    }

    #[test]
    fn amounts_cover_the_u64_range() {
        for amount in [0, 1, u64::MAX] {
            assert_eq!(
                parse(DataType::PnCounter, &format!(r#"{{"decrement":{amount}}}"#)),
                Ok(Operation::Decrement(amount))
            );
        }
    }

    #[test]
    fn amount_accepts_integral_decimals() {
        for (amount, whole) in [("3.0", 3), ("3e0", 3), ("1.5e1", 15), ("0.0", 0), ("18446744073709551615.0", u64::MAX)]
        {
            let operation = format!(r#"{{"increment":{amount}}}"#);
            assert_eq!(parse(DataType::GCounter, &operation), Ok(Operation::Increment(whole)), "{amount}");
        }
    }

    #[test]
    fn error_names_the_invalid_member_or_field() {
        for (data_type, operation, part) in [
            (DataType::LwwRegister, r#"{"set":1,"ttl":60}"#, r#""ttl" is not an operation"#),
            (
                DataType::Map,
                r#"{"update":{"a":{"type":"gset","add":[1]},"b":{"increment":1}}}"#,
                r#"the field "b": the property type is missing"#,
            ),
            (
                DataType::Map,
                r#"{"update":{"a":{"type":"map","update":{"c":{"type":"gset","set":1}}}}}"#,
                r#"the field "a": the field "c": a gset has no operation set"#,
            ),
        ] {
            let message = parse(data_type, operation).expect_err("the operation is invalid").message();
            assert!(message.contains(part), "{message}");
        }
    }

    #[test]
    fn values_are_canonicalized_and_elements_deduplicated() {
        assert_eq!(
            parse(DataType::OrSet, r#"{"add":["b", {"y": 1, "x": [ ]}, "a", "b"]}"#),
            Ok(Operation::Add(vec![r#""a""#.into(), r#""b""#.into(), r#"{"x":[],"y":1}"#.into()]))
        );
        assert_eq!(
            parse(DataType::MvRegister, r#"{"set": [1, 1.50, 1e2, -0] }"#),
            Ok(Operation::Set("[1,1.50,1e2,-0]".into()))
        );
        assert_eq!(
            parse(DataType::OrSet, r#"{"add": [1, 1.50, {"x": 1.2e1}, 1.5, 12345678901234567890123]}"#),
            Ok(Operation::Add(["1", "1.5", "12345678901234567890123", r#"{"x":12.0}"#].map(Into::into).into()))
        );
        assert_eq!(
            parse(DataType::Map, r#"{"remove":["g","f","g"]}"#),
            Ok(Operation::RemoveFields(vec!["f".into(), "g".into()]))
        );
    }

    #[test]
    fn fields_have_a_type_and_exactly_one_operation() {
        for (field, expected) in [
            (r#"{"type":"gcounter","increment":1}"#, "ok"),
            (r#"{"type":"map","update":{"g":{"type":"dwflag","enable":true}}}"#, "ok"),
            (r#"{"type":"map","remove":["g"]}"#, "ok"),
            (r#"{"increment":1}"#, "bad_request"),
            (r#"{"type":"gcounter"}"#, "bad_request"),
            (r#"{"type":1,"increment":1}"#, "bad_request"),
            (r#"{"type":"gcounter","increment":1,"key":"x"}"#, "bad_request"),
            (r#"{"type":"gcounter","delete":true}"#, "bad_request"),
            (r#"{"type":"counter","increment":1}"#, "unknown_type"),
            (r#"{"type":"gcounter","decrement":1}"#, "wrong_operation"),
            (r#"{"type":"gcounter","increment":-1}"#, "bad_value"),
            (r#"{"type":"map","update":{"g":{"type":"gset","set":1}}}"#, "wrong_operation"),
        ] {
            let operation = format!(r#"{{"update":{{"f":{field}}}}}"#);
            assert_eq!(code(parse(DataType::Map, &operation)), expected, "{field}");
        }
    }

    #[test]
    fn names_of_fields_take_1_to_1024_bytes() {
        for (name, expected) in [
            ("f".repeat(NAME_MAX_BYTES), "ok"),
            ("f".repeat(NAME_MAX_BYTES + 1), "bad_value"),
            ("é".repeat(NAME_MAX_BYTES / 2), "ok"),
            ("é".repeat(NAME_MAX_BYTES / 2 + 1), "bad_value"),
        ] {
            let update = format!(r#"{{"update":{{"{name}":{{"type":"gset","add":[]}}}}}}"#);
            assert_eq!(code(parse(DataType::Map, &update)), expected, "{} bytes", name.len());
            let remove = format!(r#"{{"remove":["{name}"]}}"#);
            assert_eq!(code(parse(DataType::Map, &remove)), expected, "{} bytes", name.len());
        }
    }

    #[test]
    fn canonical_payload_is_limited_to_64_kib() {
        // The size includes the two quotes.
        let text = |bytes: usize| format!("\"{}\"", "x".repeat(bytes - 2));
        let half = PAYLOAD_MAX_BYTES / 2;
        for (data_type, operation, expected) in [
            (DataType::LwwRegister, format!(r#"{{"set": {} }}"#, text(PAYLOAD_MAX_BYTES)), "ok"),
            (DataType::LwwRegister, format!(r#"{{"set":{}}}"#, text(PAYLOAD_MAX_BYTES + 1)), "payload_too_large"),
            // Each six-byte escape counts as the single byte that it decodes to.
            (DataType::MvRegister, format!(r#"{{"set":"{}"}}"#, r"\u0078".repeat(PAYLOAD_MAX_BYTES - 2)), "ok"),
            (DataType::OrSet, format!(r#"{{"add":[{},{}]}}"#, text(half), text(half - 1)), "ok"),
            (DataType::OrSet, format!(r#"{{"add":[{0},{0},{0}]}}"#, text(half)), "ok"),
            (DataType::OrSet, format!(r#"{{"add":[{},{}]}}"#, text(half), text(half + 1)), "payload_too_large"),
            (DataType::RwSet, format!(r#"{{"remove":[{}]}}"#, text(PAYLOAD_MAX_BYTES + 1)), "payload_too_large"),
            (
                DataType::Map,
                format!(
                    r#"{{"update":{{"f":{{"type":"gset","add":[{}]}},"g":{{"type":"lwwregister","set":{}}}}}}}"#,
                    text(half),
                    text(half + 1)
                ),
                "payload_too_large",
            ),
        ] {
            let shown = &operation[..40];
            assert_eq!(code(parse(data_type, &operation)), expected, "{data_type:?} {shown}");
        }
    }

    #[test]
    fn ttl_members_are_parsed() {
        let ttl = |text: &str| match parse(DataType::OrSet, &format!(r#"{{"add":["x"],{text}}}"#)) {
            Ok(Operation::WithTtl(_, ttl)) => Ok(ttl),
            Ok(other) => panic!("{other:?}"),
            Err(error) => Err(error.status_and_code().1),
        };
        assert_eq!(ttl(r#""expires_in":30"#), Ok(TtlSpec::In(30_000)));
        assert_eq!(ttl(r#""expires_in":0.25"#), Ok(TtlSpec::In(250)));
        assert_eq!(ttl(r#""expires_in":null"#), Ok(TtlSpec::Never));
        assert_eq!(ttl(r#""expires_at":null"#), Ok(TtlSpec::Never));
        assert_eq!(ttl(r#""expires_at":1.8e12"#), Ok(TtlSpec::At(Timestamp(1_800_000_000_000))));
        for text in ["0", "-1", "1e300", r#""30""#, "true", "0.0001"] {
            assert_eq!(ttl(&format!(r#""expires_in":{text}"#)), Err("bad_value"), "{text}");
        }
        assert_eq!(ttl(r#""expires_at":1.5"#), Err("bad_value"));
        assert_eq!(ttl(r#""expires_in":1,"expires_at":1"#), Err("bad_request"));
        for (data_type, operation) in [
            (DataType::OrSet, r#"{"remove":[1],"expires_in":1}"#),
            (DataType::Map, r#"{"remove":["a"],"expires_in":1}"#),
        ] {
            assert_eq!(code(parse(data_type, operation)), "bad_request", "{operation}");
        }
        assert_eq!(
            code(parse(DataType::RwSet, r#"{"remove":[1],"expires_in":1}"#)),
            "ok",
            "rwset removals are entries"
        );
        assert_eq!(code(parse(DataType::OrSet, r#"{"expires_in":1}"#)), "bad_request", "an operation is needed");
    }

    #[test]
    fn delete_requires_true() {
        for (argument, expected) in [("true", "ok"), ("false", "bad_value"), ("null", "bad_value"), ("1", "bad_value")]
        {
            for data_type in DataType::ALL {
                let members = vec![("delete".into(), json::read(argument).unwrap())];
                assert_eq!(code(Operation::parse(data_type, members, true)), expected, "{data_type:?} {argument}");
            }
        }
    }

    #[test]
    fn types_are_known_by_their_exact_names() {
        for data_type in DataType::ALL {
            assert_eq!(type_of_name(data_type.name()), Ok(data_type));
        }
        for name in ["", "GCounter", "gcounter ", "counter"] {
            assert!(matches!(type_of_name(name), Err(RequestError::UnknownType(_))), "{name:?}");
        }
    }

    #[test]
    fn errors_truncate_long_input() {
        let long = "x".repeat(1 << 20);
        let messages = [
            parse(DataType::GSet, &format!(r#"{{"{long}":1}}"#)).unwrap_err().message(),
            type_of_name(&long).unwrap_err().message(),
        ];
        for message in messages {
            assert!(message.len() < 500, "{} bytes", message.len());
        }
    }
}
