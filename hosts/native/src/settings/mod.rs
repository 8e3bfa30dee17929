//! The sources of the native host's settings: flags, then the environment, then a file.
//! [`dayfly_host::settings`] declares and parses the settings.

mod file;
mod given;
mod layers;
mod show;

pub use dayfly_engine::amqp::masked;
pub use dayfly_host::settings::{SettingError, Values, table};
pub use given::{Doctor, Given, Node, Purge, Token, Up};
#[cfg(test)]
pub use layers::tests;
pub use layers::{load, warnings};
pub use show::{ConfigArgs, config};
