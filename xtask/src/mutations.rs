//! Mutation testing: activates each bug in `tests/mutations/` in a copy of the core, one at a time,
//! and checks that a test fails.
//!
//! A `NAME.mutation` file contains a description, a `test:` that detects it, a `file:` path
//! relative to `component/core/src`, a search text, and its replacement. The search text must occur
//! exactly once, inside a function.

mod schema;

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use crate::command;
use crate::workspace::Workspace;

/// Number of simulation seeds per mutation: enough to detect every mutation while keeping the run
/// short.
const SEEDS: &str = "100";
/// The CPU time after which a test binary counts as hung, which detects the mutation. A limit in
/// real time would let a busy machine hide a survivor.
const CPU_SECONDS_MAX: u32 = 600;
/// The real time after which the run fails.
const LIMIT: Duration = Duration::from_secs(7_200);

/// Parts of the names of tests that fail whenever a seed takes another course, even a correct one.
const NOT_DETECTING: [&str; 1] = ["workload_reaches_every_situation"];

const DIRECTORY: &str = "tests/mutations";
const CORE: &str = "component/core/src";

#[derive(Debug, PartialEq, Eq)]
struct SourceMutation {
    name: String,
    description: String,
    /// The full name of the test to run first. The others run only if it passes.
    test: String,
    /// The file to mutate, relative to `component/core/src`.
    file: PathBuf,
    search: String,
    replace: String,
}

enum MutationOutcome {
    Detected(Vec<String>),
    /// A test binary crashed, or exceeded its CPU time.
    Aborted,
    Survived,
}

/// Tests each mutation whose name contains one of `filters`, or all if there are no filters. Fails
/// if a mutation survives, does not compile or does not apply.
pub fn check(workspace: &Workspace, filters: &[String]) -> Result<()> {
    let all = read_all(&workspace.root.join(DIRECTORY))?;
    let is_selected =
        |it: &&SourceMutation| filters.is_empty() || filters.iter().any(|filter| it.name.contains(filter));
    let mutations: Vec<&SourceMutation> = all.iter().filter(is_selected).collect();
    ensure!(!mutations.is_empty(), "no mutation matches the filters");
    let scratch = MutationWorkspace::build(workspace, &all)?;
    let mut failures = Vec::new();
    for mutation in &mutations {
        let started = Instant::now();
        let outcome = scratch.judge(mutation);
        let time = format!("{:.0} s", started.elapsed().as_secs_f64());
        match outcome {
            Ok(MutationOutcome::Detected(tests)) => {
                println!("{}: detected by {} ({time})", mutation.name, summarize(&tests))
            }
            Ok(MutationOutcome::Aborted) => println!("{}: detected by a crash or a timeout ({time})", mutation.name),
            Ok(MutationOutcome::Survived) => {
                println!("{}: SURVIVED ({time}): {}", mutation.name, mutation.description);
                failures.push(format!("{} survived", mutation.name));
            }
            Err(error) => {
                println!("{}: {error:#}", mutation.name);
                failures.push(mutation.name.clone());
            }
        }
    }
    println!("{} of {} mutations detected", mutations.len() - failures.len(), mutations.len());
    ensure!(failures.is_empty(), "{}", failures.join("; "));
    Ok(())
}

/// Returns a description of each mutation that no longer applies to the core.
pub fn outdated(root: &Path) -> Result<Vec<String>> {
    let mutations = read_all(&root.join(DIRECTORY))?;
    ensure!(!mutations.is_empty(), "{DIRECTORY} has no mutation");
    let mut outdated = Vec::new();
    for mutation in mutations {
        let source = fs::read_to_string(root.join(CORE).join(&mutation.file));
        let source = source.with_context(|| format!("cannot read {}", mutation.file.display()));
        if let Err(error) = source.and_then(|source| schema::apply(&source, &[&mutation])) {
            outdated.push(format!("{}: {error:#}", mutation.name));
        }
    }
    Ok(outdated)
}

/// Lists the first three test names and the number of remaining ones.
fn summarize(tests: &[String]) -> String {
    let few = tests[..tests.len().min(3)].join(", ");
    if tests.len() > 3 { format!("{few} and {} more", tests.len() - 3) } else { few }
}

fn read_all(directory: &Path) -> Result<Vec<SourceMutation>> {
    let entries = fs::read_dir(directory).with_context(|| format!("cannot read {}", directory.display()))?;
    let mut files = entries.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
    files.sort();
    let read = |file: PathBuf| {
        ensure!(file.extension() == Some(OsStr::new("mutation")), "{} is not a .mutation file", file.display());
        let name = file.file_stem().unwrap_or_default().to_string_lossy().into_owned();
        SourceMutation::parse(&name, &fs::read_to_string(&file)?).with_context(|| format!("in {}", file.display()))
    };
    files.into_iter().map(read).collect()
}

impl SourceMutation {
    fn parse(name: &str, text: &str) -> Result<Self> {
        let parts = text.split_once("\ntest: ").and_then(|(description, rest)| {
            let (test, rest) = rest.split_once("\nfile: ")?;
            let (file, rest) = rest.split_once("\n--- search\n")?;
            let (search, rest) = rest.split_once("\n--- replace\n")?;
            Some((description, test, file, search, rest.strip_suffix("\n---\n")?))
        });
        let (description, test, file, search, replace) = parts
            .context("expected a description, `test: …`, `file: …`, `--- search`, text, `--- replace`, text, `---`")?;
        ensure!(!search.trim().is_empty(), "the search text is empty");
        ensure!(search != replace, "the replacement equals the search text");
        Ok(Self {
            name: name.into(),
            description: description.into(),
            test: test.into(),
            file: file.into(),
            search: search.into(),
            replace: replace.into(),
        })
    }

    /// Returns the byte range of the search text.
    fn locate(&self, source: &str) -> Result<Range<usize>> {
        let found: Vec<usize> = source.match_indices(&self.search).map(|(at, _)| at).collect();
        let [start] = found[..] else {
            let (count, file) = (found.len(), self.file.display());
            bail!("the mutation does not apply: its search text occurs {count} times in {file}")
        };
        Ok(start..start + self.search.len())
    }
}

/// A scratch workspace with only the core, the simulation and their dependencies, which builds
/// quickly.
struct MutationWorkspace {
    directory: PathBuf,
    /// The test binaries of the core and the simulation.
    programs: Vec<PathBuf>,
}

/// The members of the scratch workspace.
const MEMBERS: [&str; 8] = [
    "component/core",
    "component/crypto",
    "crates/amqp",
    "crates/bucket-log",
    "crates/common",
    "crates/driver",
    "crates/test-support",
    "tests/simulation",
];

impl MutationWorkspace {
    fn build(workspace: &Workspace, mutations: &[SourceMutation]) -> Result<Self> {
        let directory = workspace.target.join("mutations");
        fs::create_dir_all(&directory)?;
        let manifest = fs::read_to_string(workspace.root.join("Cargo.toml"))?;
        fs::write(directory.join("Cargo.toml"), scratch_manifest(&manifest)?)?;
        fs::copy(workspace.root.join("Cargo.lock"), directory.join("Cargo.lock"))?;
        let planted = plant(&workspace.root.join(CORE), mutations)?;
        let parts = MEMBERS.iter().flat_map(|member| ["Cargo.toml", "src", "tests"].map(|it| format!("{member}/{it}")));
        for part in parts.chain(["tests/fixtures".to_owned()]).filter(|part| workspace.root.join(part).exists()) {
            copy(&workspace.root.join(&part), &directory.join(&part), &planted)?;
        }
        let programs = ["dayfly-core", "dayfly-simulation"].map(|it| build_tests(workspace, &directory, it));
        Ok(Self { programs: programs.into_iter().collect::<Result<Vec<_>>>()?.concat(), directory })
    }

    /// Looks for tests that fail with the mutation, and checks that they pass without it.
    fn judge(&self, mutation: &SourceMutation) -> Result<MutationOutcome> {
        let mut tests = vec![mutation.test.clone()];
        let mut outcome = self.test(Some(mutation), &tests)?;
        if matches!(outcome, MutationOutcome::Survived) {
            (outcome, tests) = (self.test(Some(mutation), &[])?, Vec::new());
        }
        let is_sound = match &outcome {
            MutationOutcome::Survived => true,
            MutationOutcome::Detected(failed) => matches!(self.test(None, failed)?, MutationOutcome::Survived),
            MutationOutcome::Aborted => matches!(self.test(None, &tests)?, MutationOutcome::Survived),
        };
        ensure!(is_sound, "the tests fail without the mutation too");
        Ok(outcome)
    }

    /// Runs the named tests, or all, until one fails.
    fn test(&self, mutation: Option<&SourceMutation>, tests: &[String]) -> Result<MutationOutcome> {
        for program in &self.programs {
            match run(program, mutation, tests, &self.directory.join("tests/simulation"))? {
                MutationOutcome::Survived => {}
                found => return Ok(found),
            }
        }
        Ok(MutationOutcome::Survived)
    }
}

/// Builds the test binaries of a package in the scratch `directory`, and returns their paths.
fn build_tests(workspace: &Workspace, directory: &Path, package: &str) -> Result<Vec<PathBuf>> {
    let mut build = Command::new(workspace.cargo().get_program());
    build.current_dir(directory).env("CARGO_TARGET_DIR", directory.join("target"));
    build.args(["test", "--no-run", "--color", "never", "--package", package]);
    let output = build.stdin(Stdio::null()).output().context("cannot run cargo")?;
    let text = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "the build failed:\n{text}");
    let named = |line: &str| {
        let (_, path) = line.trim().strip_prefix("Executable ")?.rsplit_once('(')?;
        path.strip_suffix(')').map(|path| directory.join(path))
    };
    let programs: Vec<PathBuf> = text.lines().filter_map(named).collect();
    ensure!(!programs.is_empty(), "cargo listed no test binaries:\n{text}");
    Ok(programs)
}

/// Returns the text of each file with its mutations, by its canonical path.
fn plant(core: &Path, mutations: &[SourceMutation]) -> Result<BTreeMap<PathBuf, String>> {
    let mut by_file: BTreeMap<PathBuf, Vec<&SourceMutation>> = BTreeMap::new();
    for mutation in mutations {
        by_file.entry(core.join(&mutation.file).canonicalize()?).or_default().push(mutation);
    }
    let apply = |(path, own): (PathBuf, Vec<_>)| Ok((path.clone(), schema::apply(&fs::read_to_string(path)?, &own)?));
    by_file.into_iter().map(apply).collect()
}

fn run(
    program: &Path,
    mutation: Option<&SourceMutation>,
    tests: &[String],
    directory: &Path,
) -> Result<MutationOutcome> {
    let log = program.with_extension("log");
    let mut test = Command::new("sh");
    test.args(["-c", &format!(r#"ulimit -c 0 && ulimit -S -t {CPU_SECONDS_MAX} && exec "$0" "$@""#)]).arg(program);
    test.args(tests).args(tests.first().map(|_| "--exact"));
    test.current_dir(directory).env("CARGO_MANIFEST_DIR", directory).env("DAYFLY_SEEDS", SEEDS);
    test.args(NOT_DETECTING.iter().flat_map(|name| ["--skip", name]));
    test.env(schema::VARIABLE, mutation.map_or("", |mutation| &mutation.name));
    test.env_remove("RUST_BACKTRACE").env_remove("DAYFLY_BLESS");
    test.stdout(fs::File::create(&log)?).stderr(Stdio::null());
    let failed = || failed_tests(&fs::read_to_string(&log).unwrap_or_default());
    // One failing test detects the mutation, so the remaining tests need not run.
    let status = command::status_within(&mut test, LIMIT, || !failed().is_empty())?;
    let failed = failed();
    match (status, failed.is_empty()) {
        (Some(status), false) if status.success() => bail!("the test binary reported failures but exited successfully"),
        (_, false) => Ok(MutationOutcome::Detected(failed)),
        (None, true) => bail!("the tests did not end within {} s", LIMIT.as_secs()),
        (Some(status), true) if status.success() => Ok(MutationOutcome::Survived),
        (Some(_), true) => Ok(MutationOutcome::Aborted),
    }
}

/// Returns the names of the tests that libtest's `output` reports as failed.
fn failed_tests(output: &str) -> Vec<String> {
    let name = |line: &str| line.strip_prefix("test ")?.strip_suffix(" ... FAILED").map(str::to_owned);
    output.lines().filter_map(name).collect()
}

fn scratch_manifest(manifest: &str) -> Result<String> {
    let mut manifest: toml::Table = manifest.parse()?;
    let workspace = manifest.get_mut("workspace").and_then(toml::Value::as_table_mut);
    let workspace = workspace.context("the workspace's manifest has no table `workspace`")?;
    workspace.insert("members".to_owned(), MEMBERS.map(toml::Value::from).to_vec().into());
    workspace.remove("default-members");
    Ok(manifest.to_string())
}

/// Copies a file or directory, with the `planted` texts. Equal files are left alone, so that cargo
/// does not build them again.
fn copy(from: &Path, to: &Path, planted: &BTreeMap<PathBuf, String>) -> Result<()> {
    let context = || format!("cannot copy {}", from.display());
    if from.is_dir() {
        for entry in fs::read_dir(from).with_context(context)? {
            let entry = entry?;
            copy(&entry.path(), &to.join(entry.file_name()), planted)?;
        }
        return Ok(());
    }
    let bytes = match planted.get(&from.canonicalize()?) {
        Some(text) => text.clone().into_bytes(),
        None => fs::read(from).with_context(context)?,
    };
    if fs::read(to).ok().as_ref() != Some(&bytes) {
        fs::create_dir_all(to.parent().context("the destination has no parent directory")?)?;
        fs::write(to, bytes).with_context(context)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "Why.\ntest: t\nfile: a.rs\n--- search\none\n  two\n--- replace\nthree\n---\n";

    #[test]
    fn a_mutation_is_read_and_located() {
        let mutation = SourceMutation::parse("name", TEXT).expect("valid mutation");
        assert_eq!((mutation.description.as_str(), mutation.search.as_str()), ("Why.", "one\n  two"));
        assert_eq!(mutation.locate("x\none\n  two\ny").expect("the mutation applies"), 2..11);
        assert!(mutation.locate("one\n two").is_err(), "the search text is missing");
        assert!(mutation.locate("one\n  two one\n  two").is_err(), "the search text occurs twice");
    }

    #[test]
    fn replacement_may_be_empty() {
        let text = TEXT.replace("three", "");
        assert_eq!(SourceMutation::parse("name", &text).expect("valid mutation").replace, "");
    }

    #[test]
    fn an_outdated_mutation_is_reported() -> Result<()> {
        let root = dayfly_test_support::ScratchPath::new("mutations");
        [DIRECTORY, CORE].iter().try_for_each(|directory| fs::create_dir_all(root.join(directory)))?;
        fs::write(root.join(DIRECTORY).join("name.mutation"), TEXT)?;
        assert_eq!(outdated(&root)?.len(), 1, "the file is missing");
        fs::write(root.join(CORE).join("a.rs"), "\nfn f() {\none\n  two\n}")?;
        assert_eq!(outdated(&root)?.len(), 0);
        fs::write(root.join(CORE).join("a.rs"), "one two")?;
        assert!(outdated(&root)?[0].starts_with("name: the mutation does not apply"));
        Ok(())
    }

    #[test]
    fn malformed_mutations_are_rejected() {
        for text in ["", "Why.\n", &TEXT.replace("--- replace", "---"), &TEXT.replace("three", "one\n  two")] {
            assert!(SourceMutation::parse("name", text).is_err(), "{text:?}");
        }
    }

    #[test]
    fn scratch_manifest_replaces_workspace_members() {
        let manifest =
            "[workspace]\nmembers = [\n    \"a\",\n]\ndefault-members = [\"a\"]\n[profile.dev]\nopt-level = 1\n";
        let made = scratch_manifest(manifest).expect("valid workspace manifest");
        let made: toml::Table = made.parse().expect("valid TOML");
        let members = made["workspace"]["members"].as_array().expect("members is an array");
        assert!(members.iter().filter_map(toml::Value::as_str).eq(MEMBERS));
        assert!(made["workspace"].get("default-members").is_none());
        assert_eq!(made["profile"]["dev"]["opt-level"].as_integer(), Some(1));
        assert!(scratch_manifest("[package]\n").is_err());
    }
}
