//! Spin application variables, and their substitution into `{{ name }}` templates.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};

/// The values of an application's variables.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SpinVariables {
    values: BTreeMap<String, String>,
}

impl SpinVariables {
    /// Creates a set of variables from name-value pairs.
    ///
    /// # Errors
    /// Fails if a name is not a valid Spin variable name.
    pub fn new(values: impl IntoIterator<Item = (String, String)>) -> Result<Self> {
        let values: BTreeMap<_, _> = values.into_iter().collect();
        for name in values.keys() {
            check_name(name)?;
        }
        Ok(Self { values })
    }

    /// Replaces each `{{ name }}` in `template` with the value of that variable.
    ///
    /// # Errors
    /// Fails if a placeholder is not closed or names an unknown variable.
    pub fn substitute(&self, template: &str) -> Result<String> {
        let mut filled = String::new();
        let mut rest = template;
        while let Some((before, from)) = rest.split_once("{{") {
            let (name, after) =
                from.split_once("}}").with_context(|| format!("{template:?}: '{{{{' without '}}}}'"))?;
            let name = name.trim();
            let value = self.values.get(name).with_context(|| format!("{template:?}: unknown variable {name:?}"))?;
            filled.push_str(before);
            filled.push_str(value);
            rest = after;
        }
        filled.push_str(rest);
        Ok(filled)
    }
}

/// Checks that `name` is a valid Spin variable name: lower-case letters, digits and single
/// underscores, starting with a letter and not ending in an underscore.
///
/// # Errors
/// Returns the rule that the name violates.
pub fn check_name(name: &str) -> Result<()> {
    let fits = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '_';
    ensure!(
        name.starts_with(|c: char| c.is_ascii_lowercase()),
        "variable {name:?}: it must begin with a lower-case letter"
    );
    ensure!(name.chars().all(fits), "variable {name:?}: only lower-case letters, digits and underscores");
    ensure!(!name.ends_with('_') && !name.contains("__"), "variable {name:?}: an underscore stands between two others");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn variables() -> SpinVariables {
        let values = [("host", "127.0.0.1"), ("port", "5672"), ("empty", "")];
        SpinVariables::new(values.map(|(name, value)| (name.to_owned(), value.to_owned()))).unwrap()
    }

    #[test]
    fn placeholders_are_substituted() {
        for (template, filled) in [
            ("", ""),
            ("plain {text}", "plain {text}"),
            ("tcp://{{ host }}:{{port}}", "tcp://127.0.0.1:5672"),
            ("{{empty}}{{ host }}!", "127.0.0.1!"),
        ] {
            assert_eq!(variables().substitute(template).unwrap(), filled);
        }
    }

    #[test]
    fn bad_placeholders_are_rejected() {
        for (template, reason) in [("{{ hots }}", "unknown variable \"hots\""), ("a {{ host", "'{{' without '}}'")] {
            let message = variables().substitute(template).unwrap_err().to_string();
            assert!(message.contains(reason), "{message}");
        }
    }

    #[test]
    fn names_follow_spin_rules() {
        for good in ["a", "a1_b", "component_hash"] {
            check_name(good).unwrap();
        }
        for bad in ["", "A", "1a", "_a", "a_", "a__b", "a-b", "a.b"] {
            check_name(bad).unwrap_err();
        }
    }
}
