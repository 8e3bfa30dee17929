//! Implements the driver's `Host` trait with the simulation's frame, request and response types.

use std::sync::Arc;

use dayfly_driver::{Effects, FrameId, Host};
use dayfly_engine::contract;

use crate::message::{ModelFrame, ModelFrameBody, ModelInvocation, ModelResponse};

pub(super) struct ModelHostTypes;

pub(super) enum ModelRequest {
    Invocation(Box<ModelInvocation>),
    /// Checks which of the writes sampled for latency measurement have reached the replica.
    CheckWatches,
}

impl Host for ModelHostTypes {
    type Frame = ModelFrame;
    type Body = Arc<ModelFrameBody>;
    type Request = ModelRequest;
    type Answer = ModelResponse;

    fn frame_id(frame: &ModelFrame) -> FrameId {
        frame.id
    }

    fn body_bytes(body: &Arc<ModelFrameBody>) -> usize {
        body.bytes.len()
    }
}

/// Converts the component's effects to the driver's type, replacing their frames with `frames`.
pub(super) fn to_driver_effects(effects: contract::Effects, frames: Vec<ModelFrame>) -> Effects<ModelFrame> {
    let contract::Effects { frames: _, next_tick, serve_anyone, quiet, started_anew, replay, done_with } = effects;
    Effects { frames, next_tick, serve_anyone, quiet, started_anew, replay, done_with }
}
