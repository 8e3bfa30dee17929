//! The keeper's output: a live table on a terminal, plain lines when redirected, or JSON lines.

use std::io::{self, IsTerminal, Write};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use serde_json::Value;

use super::standing::Standing;

const REDRAW: Duration = Duration::from_secs(1);

pub struct Reporter {
    shown: Shown,
    every: Duration,
    next: Duration,
}

enum Shown {
    Json,
    Lines,
    Table(ProgressBar),
}

impl Reporter {
    /// Creates a reporter that prints the status at intervals of `every`. A live table is redrawn
    /// every second instead.
    pub fn new(json: bool, every: Duration) -> Self {
        let shown = if json {
            Shown::Json
        } else if io::stdout().is_terminal() {
            let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::stdout());
            bar.set_style(ProgressStyle::with_template("{msg}").expect("the template is well formed"));
            Shown::Table(bar)
        } else {
            Shown::Lines
        };
        let every = if matches!(shown, Shown::Table(_)) { REDRAW } else { every };
        Self { shown, every, next: Duration::ZERO }
    }

    /// Reports an event: prints `object` in JSON mode, and otherwise `text`, if any. Warnings are
    /// printed to stderr.
    pub fn say(&self, loud: bool, text: Option<&str>, object: &Value) -> io::Result<()> {
        match (&self.shown, text) {
            (Shown::Json, _) => write(&object.to_string()),
            (_, None) => Ok(()),
            (Shown::Lines, Some(text)) if loud => {
                eprintln!("dayfly: {text}");
                Ok(())
            }
            (Shown::Lines, Some(text)) => write(text),
            (Shown::Table(bar), Some(text)) => {
                bar.suspend(|| if loud { eprintln!("dayfly: {text}") } else { println!("{text}") });
                Ok(())
            }
        }
    }

    pub fn next(&self) -> Duration {
        self.next
    }

    /// Prints the status of all targets. With `is_last`, the live table is replaced by a permanent
    /// copy.
    pub fn show(&mut self, now: Duration, standing: &Standing, is_last: bool) -> io::Result<()> {
        self.next = now + self.every;
        match &self.shown {
            Shown::Json => write(&standing.to_json().to_string()),
            Shown::Lines => write(&standing.to_lines()),
            Shown::Table(bar) if is_last => {
                bar.finish_and_clear();
                write(&standing.to_table())
            }
            Shown::Table(bar) => {
                bar.set_message(standing.to_table());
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
