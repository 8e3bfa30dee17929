//! What is told on stderr while something long goes on: a bar on a terminal, else a line every few seconds, or nothing.

use std::io::{self, IsTerminal};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

const LINE_EVERY: Duration = Duration::from_secs(5);

/// The progress of a run, of an experiment or of another command.
pub struct Progress(Shown);

enum Shown {
    Bar(ProgressBar),
    /// With the time of the last line.
    Lines(Mutex<Instant>),
    Nothing,
}

impl Progress {
    /// Begins now. The template is that of the bar, as `indicatif` reads it; the length may not be known.
    pub fn begin(quiet: bool, length: Option<u64>, template: &str) -> Self {
        if quiet {
            return Self(Shown::Nothing);
        }
        if !io::stderr().is_terminal() {
            return Self(Shown::Lines(Mutex::new(Instant::now())));
        }
        let bar = ProgressBar::with_draw_target(length, ProgressDrawTarget::stderr());
        bar.set_style(ProgressStyle::with_template(template).expect("templates are well formed"));
        bar.enable_steady_tick(Duration::from_millis(200));
        Self(Shown::Bar(bar))
    }

    /// Tells how far the run has come.
    pub fn update(&self, position: u64, message: impl FnOnce() -> String) {
        match &self.0 {
            Shown::Bar(bar) => {
                bar.set_position(position);
                bar.set_message(message());
            }
            Shown::Lines(last) => {
                let mut last = last.lock().unwrap_or_else(PoisonError::into_inner);
                if last.elapsed() >= LINE_EVERY {
                    *last = Instant::now();
                    eprintln!("dayfly: {}", message());
                }
            }
            Shown::Nothing => {}
        }
    }

    /// Prints a line for people that is not to be missed, also where nothing else is told.
    pub fn say(&self, line: &str) {
        match &self.0 {
            Shown::Bar(bar) => bar.suspend(|| eprintln!("dayfly: {line}")),
            Shown::Lines(_) | Shown::Nothing => eprintln!("dayfly: {line}"),
        }
    }

    /// Takes the bar away.
    pub fn end(&self) {
        if let Shown::Bar(bar) = &self.0 {
            bar.finish_and_clear();
        }
    }
}
