//! Runs the shell examples of the README and the guides against a real cluster.
//!
//! A `console` block holds commands, which start with `$ `, each followed by its standard output.
//! In the output, `…` matches any text, and a line with only `…` matches any number of lines. The
//! blocks of one page run in order against a fresh cluster.
//!
//! An `sh` block holds commands that keep running, or that need a cloud account or another service.
//! Its local `dayfly up` commands are started. For the others, the shell syntax and the arguments
//! of `dayfly` are checked.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use super::cluster::UpTestCluster;

/// How long to retry a read whose replica may not have received an earlier write yet.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(20);

#[derive(Debug, PartialEq)]
struct Example {
    command: String,
    output: Vec<String>,
}

fn parse(page: &str) -> Vec<Example> {
    let mut examples: Vec<Example> = Vec::new();
    let mut lines = page.lines();
    while let Some(fence) = lines.find(|line| line.trim_start() == "```console") {
        let indent = fence.strip_suffix("```console").expect("it is a fence");
        let block = lines.by_ref().map(|line| line.strip_prefix(indent).unwrap_or(line));
        for line in block.take_while(|line| *line != "```") {
            match (line.strip_prefix("$ "), examples.last_mut()) {
                (Some(command), _) => examples.push(Example { command: command.into(), output: Vec::new() }),
                (None, Some(last)) if last.command.ends_with('\\') => last.command.extend(["\n", line]),
                (None, Some(last)) => last.output.push(line.into()),
                (None, None) => panic!("output without a command: {line}"),
            }
        }
    }
    examples
}

fn line_matches(pattern: &str, line: &str) -> bool {
    let Some((head, tail)) = pattern.split_once('…') else { return pattern == line };
    let Some(rest) = line.strip_prefix(head) else { return false };
    (0..=rest.len()).filter_map(|start| rest.get(start..)).any(|rest| line_matches(tail, rest))
}

fn lines_match(patterns: &[&str], lines: &[&str]) -> bool {
    match patterns {
        [] => lines.is_empty(),
        ["…", rest @ ..] => (0..=lines.len()).any(|skipped| lines_match(rest, &lines[skipped..])),
        [pattern, rest @ ..] => {
            lines.first().is_some_and(|line| line_matches(pattern, line)) && lines_match(rest, &lines[1..])
        }
    }
}

/// Returns whether `command` only reads, and is therefore safe to retry.
fn is_read(command: &str) -> bool {
    let words: Vec<&str> = command.split_whitespace().collect();
    let writes = ["-d", "--data", "--json", "-X", "update", "delete", "load", "define", "remove"];
    command.contains("/v1/read") || !words.iter().any(|word| writes.contains(word))
}

fn run_page(page: &Path, examples: &[Example]) {
    let cluster = UpTestCluster::start(&["--replicas", "3"]);
    let address = cluster.address.to_string();
    let directory = tempfile::tempdir().expect("a temporary directory");
    let binaries = Path::new(env!("CARGO_BIN_EXE_dayfly")).parent().expect("the binary has a directory");
    let path = format!("{}:{}", binaries.display(), env::var("PATH").expect("PATH is set"));
    for Example { command, output } in examples {
        let command = command.replace("127.0.0.1:8080", &address).replace("target/debug/dayfly", "dayfly");
        let expected = output.join("\n").replace("127.0.0.1:8080", &address);
        let expected: Vec<&str> = expected.trim_end().lines().map(str::trim_end).collect();
        let deadline = Instant::now() + CONVERGENCE_TIMEOUT;
        loop {
            let mut shell = Command::new("bash");
            shell.args(["-c", &command]).current_dir(&directory).env("PATH", &path);
            let result = shell.env("DAYFLY_URL", format!("http://{address}")).output().expect("bash runs");
            let stdout = String::from_utf8_lossy(&result.stdout);
            let lines: Vec<&str> = stdout.trim_end().lines().map(str::trim_end).collect();
            if result.status.success() && lines_match(&expected, &lines) {
                break;
            }
            assert!(
                is_read(&command) && Instant::now() < deadline,
                "{}: `{command}` should print {expected:#?}, but: {result:#?}",
                page.display()
            );
            thread::sleep(Duration::from_millis(50));
        }
    }
}

/// Returns the pages that may have examples. The first must have some.
fn pages() -> Vec<PathBuf> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    let guides = fs::read_dir(root.join("docs/guides")).expect("the guides exist");
    let guides = guides.map(|entry| entry.expect("the directory is readable").path());
    let mut guides: Vec<PathBuf> = guides.filter(|path| path.extension().is_some_and(|it| it == "md")).collect();
    guides.sort();
    std::iter::once(root.join("README.md")).chain(guides).collect()
}

/// Returns the arguments of each `dayfly` command in an `sh` block.
fn dayfly_commands(block: &str) -> Vec<Vec<String>> {
    let block = block.replace("\\\n", " ").replace("target/release/dayfly", "dayfly");
    let commands = block.lines().flat_map(|line| line.split(" #").take(1).flat_map(|code| code.split(['(', ')', '|'])));
    let arguments = commands.filter_map(|command| command.trim_start().strip_prefix("dayfly "));
    let is_argument = |word: &&str| !word.starts_with(['<', '>', '&']);
    let unquote = |word: &str| word.trim_matches(['\'', '"']).to_owned();
    arguments.map(|words| words.split_whitespace().take_while(is_argument).map(unquote).collect()).collect()
}

#[test]
fn examples_print_the_documented_output() {
    for (index, page) in pages().iter().enumerate() {
        let examples = parse(&fs::read_to_string(page).expect("the page is readable"));
        if examples.is_empty() {
            assert!(index >= 1, "{} has no example", page.display());
        } else {
            run_page(page, &examples);
        }
    }
}

#[test]
fn sh_examples_are_valid_and_their_local_clusters_start() {
    let mut started = 0;
    for page in pages() {
        let text = fs::read_to_string(&page).expect("the page is readable");
        for block in text.split("```sh\n").skip(1).flat_map(|rest| rest.split("```").take(1)) {
            let syntax = Command::new("bash").args(["-n", "-c", block]).output().expect("bash runs");
            assert!(syntax.status.success(), "{}: {syntax:?}", page.display());
            for arguments in dayfly_commands(block) {
                let directory = tempfile::tempdir().expect("a temporary directory");
                let mut dayfly = Command::new(env!("CARGO_BIN_EXE_dayfly"));
                dayfly.current_dir(&directory);
                let arguments: Vec<&str> = arguments.iter().map(String::as_str).collect();
                let needs_setup = |word: &&str| word.contains("://") || word.contains('$') || *word == "--listen";
                if arguments[0] == "up" && !arguments.iter().any(needs_setup) {
                    let cluster = UpTestCluster::start_as(dayfly, &arguments[1..]);
                    cluster.wait_for_response("/readyz", |response| response.status == 200);
                    started += 1;
                } else {
                    // clap rejects an unknown command or flag before it reaches `--help`.
                    let parsed = dayfly.args(&arguments).arg("--help").output().expect("dayfly runs");
                    assert!(parsed.status.success(), "{}: {arguments:?}: {parsed:?}", page.display());
                }
            }
        }
    }
    assert!(started > 0, "no `dayfly up` example was found");
}

#[test]
fn only_console_blocks_are_parsed() {
    let page = "```sh\n$ skipped\n```\n  ```console\n  $ echo \\\n    a\n  a\n  ```\ntext\n";
    assert_eq!(parse(page), [Example { command: "echo \\\n  a".into(), output: vec!["a".into()] }]);
}

#[test]
fn wildcards_match_text_and_lines() {
    assert!(lines_match(&["a…z", "…", "end"], &["abz", "x", "y", "end"]));
    assert!(!lines_match(&["a…z"], &["abz", "x"]));
    assert!(!lines_match(&["a…z"], &["azb"]));
    assert!(!lines_match(&["…", "end"], &["x"]));
}
