//! Maps setting names to each host's variable names, and suggests corrections for misspellings.

use super::{LAMBDA, NATIVE, table};

const PREFIX: &str = "DAYFLY_";
/// The minimum Jaro-Winkler similarity for a name to be suggested.
const SIMILARITY_MIN: f64 = 0.75;
/// Command options that have an environment variable but are not in the settings table.
const COMMAND_VARIABLES: [&str; 4] = ["config", "management", "token", "url"];
/// `DAYFLY_*` variables that are not settings: those of the build and the tests, and those that
/// Kubernetes sets for a service named `dayfly`. Each entry also matches `ENTRY_*`.
const FOREIGN_VARIABLES: [&str; 13] = [
    "BENCH",
    "BLESS",
    "BOOTSTRAP",
    "COMPONENT",
    "FIRST_SEED",
    "KEEPER",
    "PORT",
    "PROGRAM",
    "SEEDS",
    "SERVICE",
    "SPIN",
    "TEST",
    "WASM",
];

/// Returns the environment variable for a setting name, such as `DAYFLY_STORE_MIB`.
pub fn environment_variable(name: &str) -> String {
    format!("{PREFIX}{}", spin_variable(name).to_ascii_uppercase())
}

/// Returns the Spin variable for a setting name, such as `store_mib`.
pub fn spin_variable(name: &str) -> String {
    name.replace('-', "_")
}

/// Returns the known name that is most similar to `name`, if any is close enough.
pub fn closest<'k>(name: &str, known: impl IntoIterator<Item = &'k str>) -> Option<&'k str> {
    let scored = known.into_iter().map(|other| (strsim::jaro_winkler(name, other), other));
    scored.filter(|(score, _)| *score >= SIMILARITY_MIN).max_by(|a, b| a.0.total_cmp(&b.0)).map(|(_, other)| other)
}

/// Returns a warning for each `DAYFLY_*` variable that no host reads.
pub fn unknown_variables(variables: impl IntoIterator<Item = String>) -> Vec<String> {
    let settings = table::used_by(NATIVE).chain(table::used_by(LAMBDA));
    let known: Vec<&str> = settings.flat_map(|setting| setting.names).copied().chain(COMMAND_VARIABLES).collect();
    let warning = |variable: String| {
        let rest = variable.strip_prefix(PREFIX)?;
        let is_foreign = |name: &&str| rest.strip_prefix(name).is_some_and(|it| it.is_empty() || it.starts_with('_'));
        if FOREIGN_VARIABLES.iter().any(is_foreign) || known.iter().any(|it| environment_variable(it) == variable) {
            return None;
        }
        let similar = closest(&rest.to_ascii_lowercase().replace('_', "-"), known.iter().copied());
        let hint = similar.map(|name| format!("; did you mean {}?", environment_variable(name))).unwrap_or_default();
        Some(format!("ignoring the unknown variable {}{hint}", variable.escape_debug()))
    };
    variables.into_iter().filter_map(warning).collect()
}
