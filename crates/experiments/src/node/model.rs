//! What the driver passes on for a host of the model.

use std::sync::Arc;

use dayfly_driver::{Effects, FrameId, Host};
use dayfly_engine::contract;

use crate::message::{Answer, Body, Frame, Invocation};

pub(super) struct Model;

pub(super) enum Asked {
    Invocation(Box<Invocation>),
    /// Which of the writes that are followed it has seen.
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

/// The same effects, of frames that the model can pass on.
pub(super) fn modelled(effects: contract::Effects, frames: Vec<Frame>) -> Effects<Frame> {
    let contract::Effects { frames: _, next_tick, serve_anyone, quiet, started_anew, replay, done_with } = effects;
    Effects { frames, next_tick, serve_anyone, quiet, started_anew, replay, done_with }
}
