//! Parses the TOML settings file, which has one `key = value` per setting, named like the flags.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use dayfly_common::settings::{NATIVE, SettingError, SettingKind, SettingOrigin, closest, table};
use toml::de::{DeTable, DeValue};

const FILE_BYTES_MAX: u64 = 1 << 20;

/// Raw setting values by key, each in command-line syntax and with its origin for error messages.
pub type Entries = BTreeMap<&'static str, (String, SettingOrigin)>;

pub fn read(path: &Path) -> Result<Entries, SettingError> {
    let unreadable = |reason: String| SettingError(format!("cannot read {}: {reason}", path.display()));
    let length = std::fs::metadata(path).map_err(|error| unreadable(error.to_string()))?.len();
    if length > FILE_BYTES_MAX {
        return Err(unreadable(format!("the file is larger than {FILE_BYTES_MAX} bytes")));
    }
    let bytes = std::fs::read(path).map_err(|error| unreadable(error.to_string()))?;
    if bytes.starts_with(b"\xff\xfe") || bytes.starts_with(b"\xfe\xff") {
        return Err(unreadable("the file is UTF-16: save it as UTF-8".to_owned()));
    }
    let text = String::from_utf8(bytes).map_err(|error| unreadable(error.to_string()))?;
    parse(path, &text)
}

fn parse(path: &Path, text: &str) -> Result<Entries, SettingError> {
    let line_of = |at: usize| 1 + text[..at.min(text.len())].matches('\n').count();
    let error_at = |line: usize, what: &str| SettingError(format!("{} line {line}: {what}", path.display()));
    let document = DeTable::parse(text)
        .map_err(|error| error_at(error.span().map_or(1, |span| line_of(span.start)), error.message()))?;
    let mut values = BTreeMap::new();
    for (key, value) in document.get_ref() {
        let line = line_of(key.span().start);
        let name = key.get_ref().as_ref();
        let setting = table::used_by(NATIVE)
            .find(|setting| setting.names.contains(&name))
            .ok_or_else(|| error_at(line, &unknown(name)))?;
        let value = as_flag(setting.kind, value.get_ref()).ok_or_else(|| {
            let given = match (setting.kind, value.get_ref()) {
                (SettingKind::Number(..), DeValue::Float(_)) => "a fraction: use a whole number",
                (_, value) => describe_type(value),
            };
            error_at(line, &format!("{name} {}, not {given}", setting.kind.bound()))
        })?;
        if let Some((_, other)) = values.insert(setting.key, (value, SettingOrigin::File(PathBuf::from(path), line))) {
            return Err(error_at(line, &format!("{name} is also set under another name, in {other}")));
        }
    }
    Ok(values)
}

/// Converts a TOML value to command-line syntax. Returns `None` if its type does not match `kind`.
fn as_flag(kind: SettingKind, value: &DeValue<'_>) -> Option<String> {
    match (kind, value) {
        (SettingKind::Number(..) | SettingKind::Seconds(..), DeValue::Integer(number)) => {
            (number.radix() == 10).then(|| number.as_str().to_owned())
        }
        (SettingKind::Seconds(..), DeValue::Float(number)) => Some(number.as_str().to_owned()),
        (SettingKind::Switch, DeValue::Boolean(on)) => Some(on.to_string()),
        (SettingKind::Number(..) | SettingKind::Seconds(..) | SettingKind::Switch, _) => None,
        (
            SettingKind::Names(_)
            | SettingKind::Hosts
            | SettingKind::Authorities
            | SettingKind::Origins
            | SettingKind::List
            | SettingKind::Secret,
            DeValue::Array(list),
        ) => {
            let names: Option<Vec<&str>> = list.iter().map(|item| item.get_ref().as_str()).collect();
            Some(names?.join(","))
        }
        (_, value) => value.as_str().map(str::to_owned),
    }
}

fn describe_type(value: &DeValue<'_>) -> &'static str {
    match value {
        DeValue::String(_) => "a quoted string",
        DeValue::Integer(_) | DeValue::Float(_) => "a number",
        DeValue::Boolean(_) => "true or false",
        DeValue::Datetime(_) => "a date",
        DeValue::Array(_) => "a list",
        DeValue::Table(_) => "a table",
    }
}

fn unknown(key: &str) -> String {
    let names: Vec<&str> = table::used_by(NATIVE).flat_map(|setting| setting.names).copied().collect();
    match closest(key, names.iter().copied()) {
        Some(name) => format!("there is no setting `{key}`; did you mean `{name}`?"),
        None => format!("there is no setting `{key}`; the valid settings are {}", names.join(", ")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Entries, String> {
        super::parse(Path::new("d.toml"), text).map_err(|error| error.to_string())
    }

    #[test]
    fn values_come_with_their_lines() {
        let file = parse(
            "\u{feff}# first\nregion = \"eu\"\n\nregions = [\"a\", \"b\"]\nreplicas = 1_0\nlog = true\nidle = 2.5\n",
        )
        .expect("valid settings");
        let value = |key: &str| file.get(key).map(|(value, origin)| (value.as_str(), origin.to_string()));
        assert_eq!(value("region"), Some(("eu", "d.toml line 2".to_owned())));
        assert_eq!(value("regions"), Some(("a,b", "d.toml line 4".to_owned())));
        assert_eq!(value("replicas"), Some(("10", "d.toml line 5".to_owned())));
        assert_eq!(value("broker-log"), Some(("true", "d.toml line 6".to_owned())));
        assert_eq!(value("idle"), Some(("2.5", "d.toml line 7".to_owned())));
    }

    #[test]
    fn errors_include_the_line_number() {
        for (text, expected) in [
            ("\nregoin = \"eu\"", "d.toml line 2: there is no setting `regoin`; did you mean `region`?"),
            ("region = 3", "d.toml line 1: region must be at most 32 bytes, not a number"),
            (
                "replicas = 3.0",
                "d.toml line 1: replicas must be a number from 1 to 10000, not a fraction: use a whole number",
            ),
            ("replicas = \"3\"", "d.toml line 1: replicas must be a number from 1 to 10000, not a quoted string"),
            ("regions = [\"a\", 1]", "d.toml line 1: regions must be names"),
            ("x = 1", "the valid settings are broker"),
            ("region = \"a\"\n\nregion = \"b\"", "d.toml line 3: duplicate key"),
            ("region =", "d.toml line 1: "),
        ] {
            let error = parse(text).expect_err(text);
            assert!(error.contains(expected), "{text:?}: {error}");
        }
    }
}
