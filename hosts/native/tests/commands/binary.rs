//! Helpers that run the `dayfly` binary as a child process and check its output.

use dayfly_test_support::ScratchPath;
use std::io::Write;
use std::process::{Child, Command, Output, Stdio};

/// The exit code, stdout and stderr of a finished `dayfly` process.
#[derive(Debug)]
pub struct CommandOutcome {
    pub code: i32,
    pub stdout: String,
    pub stderr: String,
}

impl CommandOutcome {
    fn from(output: Output) -> Self {
        Self {
            code: output.status.code().expect("it ended by itself"),
            stdout: String::from_utf8(output.stdout).expect("UTF-8"),
            stderr: String::from_utf8(output.stderr).expect("UTF-8"),
        }
    }

    /// Asserts that the process exited with code 0 and an empty stderr, and returns its stdout.
    #[track_caller]
    pub fn ok(self) -> String {
        assert_eq!((self.code, self.stderr.as_str()), (0, ""), "{self:?}");
        self.stdout
    }

    /// Parses stdout as JSON.
    #[track_caller]
    pub fn json(&self) -> serde_json::Value {
        serde_json::from_str(&self.stdout).unwrap_or_else(|error| panic!("{error}: {self:?}"))
    }

    /// Asserts that the exit code is `code`, which may be 0, and that stderr contains each of
    /// `parts`.
    #[track_caller]
    pub fn assert_exit(&self, code: i32, parts: &[&str]) {
        assert_eq!(self.code, code, "{self:?}");
        for part in parts {
            assert!(self.stderr.contains(part), "{part:?} is missing: {self:?}");
        }
    }
}

/// Builds a `dayfly` command with `args` that connects to the cluster at `url`.
pub fn program(url: &str, args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_dayfly"));
    command.args(args).env("DAYFLY_URL", url).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// Runs `dayfly` with `args` against the cluster at `url`, and waits for it to exit.
pub fn run(url: &str, args: &[&str]) -> CommandOutcome {
    CommandOutcome::from(program(url, args).output().expect("the program can be started"))
}

/// Runs `dayfly` with `input` on its stdin, and waits for it to exit.
pub fn run_with_input(url: &str, args: &[&str], input: &str) -> CommandOutcome {
    let mut child = program(url, args).stdin(Stdio::piped()).spawn().expect("the program can be started");
    let mut stdin = child.stdin.take().expect("it is piped");
    let input = input.to_owned();
    let writer = std::thread::spawn(move || {
        // The process may exit before it has read all input, so a broken pipe is ignored.
        let _ = stdin.write_all(input.as_bytes());
    });
    let output = wait_for_exit(child);
    writer.join().expect("the writer ends");
    output
}

/// Waits for `child` to exit and collects its output.
pub fn wait_for_exit(child: Child) -> CommandOutcome {
    CommandOutcome::from(child.wait_with_output().expect("the program can be waited for"))
}

/// Sends the signal `name`, such as `INT`, to a child process of this test.
pub fn signal(process: u32, name: &str) {
    let sent = Command::new("kill").args([&format!("-{name}"), &process.to_string()]).status();
    assert!(sent.expect("`kill` can be started").success());
}

/// A temporary file that is deleted on drop.
pub struct TemporaryFile(pub ScratchPath);

impl TemporaryFile {
    pub fn with(name: &str, content: &str) -> Self {
        let path = ScratchPath::new(name);
        std::fs::write(&path, content).expect("the temporary directory is writable");
        Self(path)
    }

    pub fn path(&self) -> &str {
        self.0.to_str().expect("UTF-8")
    }
}
