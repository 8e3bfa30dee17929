//! The sources of the native host's settings: flags, then the environment, then a file.
//! [`dayfly_common::settings`] declares and parses the settings.

mod args;
mod file;
mod layers;
mod show;

pub use args::{Doctor, Node, Purge, SettingsArgs, Token, Up};
pub use dayfly_common::settings::{SettingError, SettingValues, table};
pub use dayfly_engine::amqp::masked;
#[cfg(test)]
pub use layers::tests;
pub use layers::{load, warnings};
pub use show::{ConfigArgs, config};
