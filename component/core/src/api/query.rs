//! Parses URL query strings against a fixed list of parameter names.

use crate::api::percent;
use crate::error::{RequestError, quoted};

/// Returns the decoded value of each parameter in `known`, or `None` for those that are absent.
/// Unknown, repeated and valueless parameters are rejected, because ignoring one would silently
/// change the meaning of the request.
pub fn parameters<const N: usize>(query: &str, known: [&str; N]) -> Result<[Option<String>; N], RequestError> {
    let mut values = [const { None }; N];
    if query.is_empty() {
        return Ok(values);
    }
    for part in query.split('&') {
        let Some((name, value)) = part.split_once('=') else {
            return Err(RequestError::BadRequest(format!(
                "the parameter {} has no value; write name=value",
                quoted(part)
            )));
        };
        let decode = |text| {
            percent::decode_query(text)
                .map_err(|fault| RequestError::BadRequest(format!("the parameter {} {fault}", quoted(part))))
        };
        let name = decode(name)?;
        let Some(at) = known.iter().position(|known| *known == name) else {
            let accepted = if N == 0 { "no parameters".to_owned() } else { known.join(", ") };
            return Err(RequestError::BadRequest(format!(
                "unknown parameter {}; this request accepts {accepted}",
                quoted(&name)
            )));
        };
        if values[at].replace(decode(value)?).is_some() {
            return Err(RequestError::BadRequest(format!("the parameter {name} appears twice")));
        }
    }
    Ok(values)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error_message(query: &str) -> String {
        match parameters(query, ["prefix", "limit"]) {
            Err(RequestError::BadRequest(message)) => message,
            other => panic!("{query:?} returned {other:?}"),
        }
    }

    #[test]
    fn values_are_decoded_and_matched_by_name() {
        for (query, values) in [
            ("", [None, None]),
            ("limit=7", [None, Some("7")]),
            ("limit=7&prefix=a%26b%3D%2B+", [Some("a&b=+ "), Some("7")]),
            ("prefix=", [Some(""), None]),
            ("prefix=a=b", [Some("a=b"), None]),
            ("%70refix=x", [Some("x"), None]),
        ] {
            assert_eq!(
                parameters(query, ["prefix", "limit"]),
                Ok(values.map(|value| value.map(str::to_owned))),
                "{query}"
            );
        }
    }

    #[test]
    fn invalid_parameters_are_rejected() {
        for query in
            ["x=1", "Prefix=a", "=1", "prefix", "&", "prefix=a&", "&prefix=a", "prefix=a&&limit=1", "?prefix=a"]
        {
            error_message(query);
        }
        assert!(error_message("prefix=a&prefix=a").contains("prefix appears twice"));
        assert!(error_message("limit=1&limit=2").contains("limit appears twice"));
        assert!(error_message("prefix=%f").contains("%25"));
        assert!(error_message("prefix=%ff").contains("UTF-8"));
        assert!(error_message("%ff=1").contains("UTF-8"));
        assert!(error_message("colour=red").contains("prefix, limit"));
    }

    #[test]
    fn empty_parameter_list_rejects_all() {
        assert_eq!(parameters("", []), Ok([]));
        assert!(
            matches!(parameters("a=1", []), Err(RequestError::BadRequest(message)) if message.contains("no parameter"))
        );
    }

    #[test]
    fn messages_stay_short() {
        let long = "x".repeat(1 << 20);
        for query in [long.clone(), format!("{long}=1"), format!("prefix=%{long}")] {
            assert!(error_message(&query).len() < 300);
        }
    }
}
