//! The output of `dayfly keep`: a live table on a terminal, plain lines when redirected, or JSON
//! lines.

use std::io::{self, IsTerminal, Write};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use serde_json::Value;

use super::status::KeeperStatus;

const REDRAW: Duration = Duration::from_secs(1);

pub struct KeeperReporter {
    output: KeeperOutput,
    every: Duration,
    next: Duration,
}

/// A function that prints or records one JSON event.
pub type JsonSink = Box<dyn Fn(&Value) -> io::Result<()>>;

enum KeeperOutput {
    Json(JsonSink),
    Lines,
    Table(ProgressBar),
}

impl KeeperReporter {
    /// Creates a reporter that prints the status at intervals of `every`. A live table is redrawn
    /// every second instead.
    pub fn new(json: bool, every: Duration) -> Self {
        if json {
            return Self::json(Box::new(|object| write(&object.to_string())), every);
        }
        let output = if io::stdout().is_terminal() {
            let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::stdout());
            bar.set_style(ProgressStyle::with_template("{msg}").expect("the template is well formed"));
            KeeperOutput::Table(bar)
        } else {
            KeeperOutput::Lines
        };
        let every = if matches!(output, KeeperOutput::Table(_)) { REDRAW } else { every };
        Self { output, every, next: Duration::ZERO }
    }

    /// Creates a reporter that passes each event to `sink`, and the status at intervals of `every`.
    pub fn json(sink: JsonSink, every: Duration) -> Self {
        Self { output: KeeperOutput::Json(sink), every, next: Duration::ZERO }
    }

    /// Reports an event: prints `object` in JSON mode, and otherwise `text`, if any. Warnings are
    /// printed to stderr.
    pub fn report_event(&self, is_warning: bool, text: Option<&str>, object: &Value) -> io::Result<()> {
        match (&self.output, text) {
            (KeeperOutput::Json(sink), _) => sink(object),
            (_, None) => Ok(()),
            (KeeperOutput::Lines, Some(text)) if is_warning => {
                eprintln!("dayfly: {text}");
                Ok(())
            }
            (KeeperOutput::Lines, Some(text)) => write(text),
            (KeeperOutput::Table(bar), Some(text)) => {
                bar.suspend(|| if is_warning { eprintln!("dayfly: {text}") } else { println!("{text}") });
                Ok(())
            }
        }
    }

    pub fn next(&self) -> Duration {
        self.next
    }

    /// Prints the status of all targets. With `is_last`, the live table is replaced by a permanent
    /// copy.
    pub fn show(&mut self, now: Duration, status: &KeeperStatus, is_last: bool) -> io::Result<()> {
        self.next = now + self.every;
        match &self.output {
            KeeperOutput::Json(sink) => sink(&status.to_json()),
            KeeperOutput::Lines => write(&status.to_lines()),
            KeeperOutput::Table(bar) if is_last => {
                bar.finish_and_clear();
                write(&status.to_table())
            }
            KeeperOutput::Table(bar) => {
                bar.set_message(status.to_table());
                bar.tick();
                Ok(())
            }
        }
    }
}

fn write(text: &str) -> io::Result<()> {
    let mut out = io::stdout().lock();
    writeln!(out, "{text}")?;
    out.flush()
}
