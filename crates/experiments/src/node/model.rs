//! Implements the driver's `Host` trait with the simulation's frame, request and response types.

use std::sync::Arc;

use dayfly_driver::{Effects, FrameId, Host};
use dayfly_engine::contract;

use crate::message::{Answer, Body, Frame, Invocation};

pub(super) struct Model;

pub(super) enum Asked {
    Invocation(Box<Invocation>),
    /// Checks which tracked writes the replica has seen.
    Look,
}

impl Host for Model {
    type Frame = Frame;
    type Body = Arc<Body>;
    type Request = Asked;
    type Answer = Answer;

    fn frame_id(frame: &Frame) -> FrameId {
        frame.id
    }

    fn body_bytes(body: &Arc<Body>) -> usize {
        body.bytes.len()
    }
}

/// Converts the component's effects to the driver's type, replacing their frames with `frames`.
pub(super) fn modelled(effects: contract::Effects, frames: Vec<Frame>) -> Effects<Frame> {
    let contract::Effects { frames: _, next_tick, serve_anyone, quiet, started_anew, replay, done_with } = effects;
    Effects { frames, next_tick, serve_anyone, quiet, started_anew, replay, done_with }
}
