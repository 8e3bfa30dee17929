//! Compiles all mutations into one program, a mutant schema, so that the core is built only once.
//!
//! A function with mutations gets one copy of its body for each, and an environment variable
//! selects the copy that runs. Functions are found by their indentation, which rustfmt guarantees.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::ops::Range;

use anyhow::{Context, Result};

use super::SourceMutation;

/// The environment variable that holds the name of the active mutation.
pub const VARIABLE: &str = "DAYFLY_MUTATION";

/// Reads [`VARIABLE`] once for each function, since some are called millions of times.
const SELECTOR: &str = "static MUTATION: std::sync::LazyLock<String> = std::sync::LazyLock::new";

/// Returns `source` with all `mutations`, each inactive until [`VARIABLE`] names it.
pub fn apply(source: &str, mutations: &[&SourceMutation]) -> Result<String> {
    let mut functions: BTreeMap<usize, (Function, Vec<&SourceMutation>)> = BTreeMap::new();
    for mutation in mutations {
        let function = Function::around(source, mutation.locate(source)?);
        let function = function.context("the search text is not inside the body of one function")?;
        functions.entry(function.body.start).or_insert((function, Vec::new())).1.push(mutation);
    }
    let mut schema = source.to_owned();
    for (function, mutations) in functions.values().rev() {
        schema.replace_range(function.body.clone(), &function.switch(source, mutations)?);
    }
    Ok(schema)
}

struct Function {
    /// The byte range of the body, with its braces.
    body: Range<usize>,
    returns_iterator: bool,
}

impl Function {
    /// Returns the outermost function whose body contains `text`.
    fn around(source: &str, text: Range<usize>) -> Option<Self> {
        let mut lines = source.match_indices('\n').map(|(at, _)| at + 1);
        lines.find_map(|line| Self::at(source, line).filter(|it| it.body.start < text.start && text.end < it.body.end))
    }

    /// Returns the function whose signature starts in the line at the offset `line`.
    fn at(source: &str, line: usize) -> Option<Self> {
        let rest = &source[line..];
        let code = rest.trim_start_matches(' ');
        let (visibility, _) = code.lines().next()?.split_once("fn ")?;
        if !visibility.is_empty() && !visibility.starts_with("pub") {
            return None;
        }
        let open = rest.find("{\n")?;
        let last_line = format!("\n{}}}", &rest[..rest.len() - code.len()]);
        let end = open + rest[open..].find(&last_line)? + last_line.len();
        Some(Self { body: line + open..line + end, returns_iterator: rest[..open].contains("-> impl Iterator") })
    }

    /// Returns a body that selects one of the mutated copies, or the original.
    fn switch(&self, source: &str, mutations: &[&SourceMutation]) -> Result<String> {
        let body = &source[self.body.clone()];
        // Each copy of a closure has its own type, so iterators need a common one.
        let (before, after) =
            if self.returns_iterator { ("Box::new(", ") as Box<dyn Iterator<Item = _>>") } else { ("", "") };
        let mut switch = format!("{{ {SELECTOR}(|| std::env::var({VARIABLE:?}).unwrap_or_default());\n");
        switch += "match MUTATION.as_str() {\n";
        for SourceMutation { name, search, replace, .. } in mutations {
            writeln!(switch, "{name:?} => {before}{}{after},", body.replacen(search, replace, 1))?;
        }
        Ok(switch + &format!("_ => {before}{body}{after} }} }}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOURCE: &str =
        "\nconst A: u8 = 7;\nimpl B {\n    pub fn f(\n        a: u8,\n    ) -> u8 {\n        1 + 2\n    }\n}\n";

    fn mutation(name: &str, search: &str, replace: &str) -> SourceMutation {
        let text = format!("Why.\ntest: t\nfile: a.rs\n--- search\n{search}\n--- replace\n{replace}\n---\n");
        SourceMutation::parse(name, &text).expect("valid mutation")
    }

    #[test]
    fn each_mutation_of_a_function_gets_its_own_body() -> Result<()> {
        let schema = apply(SOURCE, &[&mutation("a", "1", "3"), &mutation("b", "2", "4")])?;
        let words = schema.split_whitespace().collect::<Vec<_>>().join(" ");
        assert!(words.starts_with("const A: u8 = 7; impl B { pub fn f( a: u8, ) -> u8 { static "), "{words}");
        assert!(words.ends_with(r#"{ "a" => { 3 + 2 }, "b" => { 1 + 4 }, _ => { 1 + 2 } } } }"#), "{words}");
        Ok(())
    }

    #[test]
    fn a_mutation_outside_a_body_is_rejected() {
        for search in ["7", "a: u8", "2\n    }"] {
            assert!(apply(SOURCE, &[&mutation("a", search, "x")]).is_err(), "{search}");
        }
    }
}
