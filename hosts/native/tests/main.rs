//! Tests of the `dayfly` binary's commands.

mod broker;
mod commands;
mod experiment;
mod keep;
mod node;
mod settings;
mod up;
