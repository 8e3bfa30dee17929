//! The engine's integration tests.

mod amqp;
mod archive;
mod bus;
mod checkpoints;
mod granted;
mod guest;
mod instance;
mod memory_limits;
mod outages;
mod queued_requests;
mod replica;
mod watches;
