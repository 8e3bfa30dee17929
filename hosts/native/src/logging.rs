//! Sets up `tracing` logs on stderr, as text or JSON. Stdout is reserved for command output.

use std::fmt::Display;
use std::io::{self, Write};

use tracing::level_filters::LevelFilter;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

use crate::settings::SettingValues;
use crate::settings::table::{LOG_FORMAT, LOG_LEVEL};

/// Installs the global logger, using `level` unless the settings specify a log level. Must be
/// called only once.
pub fn start(values: &SettingValues, level: LevelFilter) {
    let level = values.text_given(&LOG_LEVEL).map_or(level, |word| match word.parse() {
        Ok(level) => level,
        // The settings parser accepts only valid level names.
        Err(_) => unreachable!("{word} is not a log level"),
    });
    // Dependencies log only errors, unless the level is `trace`.
    let others = if level == LevelFilter::TRACE { level } else { level.min(LevelFilter::ERROR) };
    // Silence lapin, whose errors are lost connections that the replica already logs and recovers
    // from. Never enable its `trace` level, which logs outgoing data including the password.
    let amqp = if level == LevelFilter::TRACE { LevelFilter::DEBUG } else { LevelFilter::OFF };
    let targets = Targets::new()
        .with_default(others)
        .with_target("lapin", amqp)
        // At `trace`, ureq would log the paths and headers of trigger webhooks, which may be
        // secret.
        .with_target("ureq", LevelFilter::OFF)
        .with_target("dayfly", level)
        .with_target("dayfly_engine", level);
    let registry = tracing_subscriber::registry().with(targets);
    // Reporting a failed write would panic if the terminal is closed.
    let layer = fmt::layer().log_internal_errors(false).with_writer(io::stderr);
    if values.text(&LOG_FORMAT) == "json" {
        registry.with(layer.json().flatten_event(true)).init();
    } else {
        registry.with(layer.with_target(false)).init();
    }
    crate::settings::warnings().iter().for_each(|warning| tracing::warn!("{warning}"));
}

/// Explains a delay at startup. It is a warning in JSON logs, and otherwise a plain line on stderr.
pub fn notice(values: &SettingValues, text: &str) {
    if values.text(&LOG_FORMAT) == "json" {
        tracing::warn!("{text}");
    } else if tracing::enabled!(tracing::Level::WARN) {
        print(text);
    }
}

/// Prints a message to stderr. Unlike `eprintln!`, it does not panic if the terminal is closed.
pub fn print(message: impl Display) {
    let _ = writeln!(io::stderr(), "dayfly: {message}");
}
