//! Parses the TOML scenario files in `crates/conformance/scenarios/`. A scenario is a sequence of
//! client requests, platform events and expected results. `scenarios/README.md` documents the
//! format.
//!
//! Parsing is strict: an unknown field, verb or table is an error.

use std::{iter, mem};

use anyhow::{Context, Result, ensure};
use serde::Deserialize;

use crate::control::ScenarioSettings;
use crate::step::ScenarioStep;

/// Maximum number of steps in a scenario, after `repeat` blocks are expanded.
pub const STEPS_MAX: usize = 100_000;

/// A parsed conformance scenario.
#[derive(Clone, Debug)]
pub struct ConformanceScenario {
    /// The scenario's name, which is unique in the suite and consists of `a-z`, `0-9` and `_`.
    pub name: String,
    /// One-line description of the behavior that the scenario checks.
    pub checks: String,
    /// Name of the file that defines the scenario, without its directory.
    pub file: String,
    /// Default settings for all replicas. A `start` step can override them.
    pub config: ScenarioSettings,
    /// Whether the scenario requires each replica label to keep the same writer id throughout.
    pub one_writer: bool,
    /// Number of seeds to run with on a virtual-time backend. The first seed uses uniform delays,
    /// and the others reorder frames in flight.
    pub seeds: Option<u64>,
    /// The steps in execution order, with `repeat` blocks expanded.
    pub steps: Vec<SourceStep>,
}

impl ConformanceScenario {
    /// Returns whether the scenario uses long polls or event streams, which need an HTTP server.
    pub fn waits(&self) -> bool {
        self.steps.iter().any(|line| matches!(&line.step, ScenarioStep::CheckResponse(check) if check.waits()))
    }
}

/// A parsed step, together with its source text for error messages.
#[derive(Clone, Debug)]
pub struct SourceStep {
    /// The step to execute.
    pub step: ScenarioStep,
    /// The step's TOML fields on one line, truncated if long.
    pub text: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ScenarioFile {
    scenario: Vec<ScenarioTable>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ScenarioTable {
    name: String,
    checks: String,
    #[serde(default)]
    config: ScenarioSettings,
    #[serde(default)]
    one_writer: bool,
    seeds: Option<u64>,
    steps: Vec<toml::Table>,
}

/// A `repeat` block. In its steps, `${NAME}` is replaced by the iteration number, where `NAME` is
/// the value of `as`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Repeat {
    repeat: usize,
    #[serde(rename = "as", default = "default_index")]
    index: String,
    #[serde(default)]
    from: usize,
    steps: Vec<toml::Table>,
}

fn default_index() -> String {
    "i".to_owned()
}

/// Parses the scenarios in `text`, which is the content of the file named `file`.
pub fn parse(text: &str, file: &str) -> Result<Vec<ConformanceScenario>> {
    let tables: ScenarioFile = toml::from_str(text)?;
    tables.scenario.into_iter().map(|table| resolve(table, file)).collect()
}

fn resolve(mut table: ScenarioTable, file: &str) -> Result<ConformanceScenario> {
    let name = mem::take(&mut table.name);
    let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'_';
    ensure!(
        !name.is_empty() && name.bytes().all(is_allowed),
        "{name:?}: a scenario name must consist of a-z, 0-9 and _"
    );
    ensure!(!table.checks.is_empty() && !table.checks.contains('\n'), "{name}: `checks` must be one non-empty line");
    ensure!(table.seeds.is_none_or(|seeds| (1..=100).contains(&seeds)), "{name}: `seeds` must be from 1 to 100");
    let mut flat = Vec::new();
    unroll(mem::take(&mut table.steps), &mut flat).with_context(|| name.clone())?;
    let read = |(number, table): (usize, toml::Table)| {
        let text = outline(&table);
        let step = ScenarioStep::parse(table).with_context(|| format!("{name}: step {number}: {text}"))?;
        Ok(SourceStep { step, text })
    };
    let steps: Vec<SourceStep> = iter::zip(1.., flat).map(read).collect::<Result<_>>()?;
    ensure!(
        steps.iter().any(|line| line.step.is_assertion()),
        "{name}: no step checks anything, so the scenario cannot fail"
    );
    let ScenarioTable { checks, config, one_writer, seeds, .. } = table;
    Ok(ConformanceScenario { name, checks, file: file.to_owned(), config, one_writer, seeds, steps })
}

fn outline(table: &toml::Table) -> String {
    let fields: Vec<String> = table.iter().map(|(name, value)| format!("{name} = {value}")).collect();
    let text = fields.join(", ");
    match text.char_indices().nth(400) {
        Some((end, _)) => format!("{}…", &text[..end]),
        None => text,
    }
}

fn unroll(steps: Vec<toml::Table>, flat: &mut Vec<toml::Table>) -> Result<()> {
    for step in steps {
        if step.contains_key("repeat") {
            let repeat: Repeat = step.try_into()?;
            let index = format!("${{{}}}", repeat.index);
            for number in repeat.from..repeat.from + repeat.repeat {
                let number = number.to_string();
                let mut copy = repeat.steps.clone();
                copy.iter_mut().for_each(|step| substitute_table(step, &index, &number));
                unroll(copy, flat)?;
            }
        } else {
            flat.push(step);
        }
        ensure!(flat.len() <= STEPS_MAX, "more than {STEPS_MAX} steps");
    }
    Ok(())
}

fn substitute_table(table: &mut toml::Table, index: &str, number: &str) {
    let entries = std::mem::take(table);
    for (key, mut value) in entries {
        substitute(&mut value, index, number);
        table.insert(key.replace(index, number), value);
    }
}

fn substitute(value: &mut toml::Value, index: &str, number: &str) {
    match value {
        toml::Value::String(text) => *text = text.replace(index, number),
        toml::Value::Array(values) => values.iter_mut().for_each(|value| substitute(value, index, number)),
        toml::Value::Table(table) => substitute_table(table, index, number),
        toml::Value::Integer(_) | toml::Value::Float(_) | toml::Value::Boolean(_) | toml::Value::Datetime(_) => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with_steps(steps: &str) -> Result<Vec<ConformanceScenario>> {
        parse(&format!("[[scenario]]\nname = 'x'\nchecks = 'y'\nsteps = [{steps}]"), "test")
    }

    #[test]
    fn repeats_are_unrolled() {
        let scenarios = with_steps(
            "{ repeat = 2, steps = [{ start = 'r${i}' }, { repeat = 3, as = 'j', from = 1, steps = [
                { get = '/v1/data/gset/${j}', to = 'r${i}', status = 404, error = 'no_such_key' } ] }] }",
        );
        assert_eq!(scenarios.expect("proper")[0].steps.len(), 2 * (1 + 3));
    }

    #[test]
    fn invalid_steps_and_unknown_fields_are_rejected() {
        let check = "{ settle = 1 }";
        assert!(with_steps(check).is_ok());
        for step in [
            "{ start = 'a', colour = 'red' }",
            "{ get = '/', to = '*', status = 304, held_ms = 1 }",
            "{ get = '/', to = 'a', status = 304, held_ms = 1, eventually = true }",
            "{ get = '/', to = 'a', status = 304, meanwhile = [{ kill = 'a' }] }",
            "{ dance = 'a' }",
            "{ start = 'a', kill = 'a' }",
            "{ get = '/', to = 'a' }",
            "{ get = '/', to = 'a', status = 404 }",
            "{ get = '/', to = 'a', status = 200 }",
            "{ start = 'a', config = { colours = 3 } }",
        ] {
            assert!(with_steps(&format!("{step}, {check}")).is_err(), "{step}");
        }
        assert!(with_steps("{ start = 'a' }").is_err(), "a scenario without any check");
        assert!(parse("[[scenario]]\nname = 'x'\nchecks = 'y'\nsteps = []\nodd = 1", "test").is_err());
    }
}
