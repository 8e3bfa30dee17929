//! Writes `tracing` events to stderr, which Lambda captures.

use std::io;

use tracing::level_filters::LevelFilter;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;

use crate::environment::Logging;

pub fn start(logging: &Logging) {
    // The level was validated when the settings were read, so parsing cannot fail.
    let level = logging.level.parse().unwrap_or(LevelFilter::INFO);
    // Dependencies log only errors, unless the level is `trace`.
    let others = if level == LevelFilter::TRACE { level } else { level.min(LevelFilter::ERROR) };
    // lapin logs a broken connection as an error, but the replica already reports that and
    // reconnects.
    let amqp = if level == LevelFilter::TRACE { level } else { LevelFilter::OFF };
    let targets = Targets::new()
        .with_default(others)
        .with_target("lapin", amqp)
        // Silence this `lambda_runtime` layer, which logs each failed invocation without its
        // request id. The host logs the same error with the id.
        .with_target("lambda_runtime::layers::api_response", amqp)
        // At `trace`, ureq would log the paths and headers of webhook calls, which may be secret.
        .with_target("ureq", LevelFilter::OFF)
        .with_target("bootstrap", level)
        .with_target("dayfly_server", level)
        .with_target("dayfly_engine", level);
    let registry = tracing_subscriber::registry().with(targets);
    if logging.json {
        registry.with(fmt::layer().json().flatten_event(true).with_writer(io::stderr)).init();
    } else {
        // Lambda's logs are not read in a terminal, so disable ANSI colours.
        registry.with(fmt::layer().with_target(false).with_ansi(false).with_writer(io::stderr)).init();
    }
}
