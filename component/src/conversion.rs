//! Converts between the types that `wit-bindgen` generates from `wit/` and the core's types.
//! Buffers are moved, not copied. Structs are destructured in full, so that adding a field on only
//! one side is a compile error.

use dayfly_core::{config, effect, http, replica};

use crate::bindings::exports::dayfly::replica::{api, checkpoint, lifecycle, outbox, types};

impl From<lifecycle::Config> for config::Config {
    fn from(config: lifecycle::Config) -> Self {
        let lifecycle::Config {
            cluster,
            name,
            host,
            region,
            zone,
            component_hash,
            frame_bytes,
            retention_ms,
            skew_ms,
            burst_ms,
            repair_bytes,
            bootstrap_ms,
            store_bytes,
            combine_above,
            combine_ms,
            log_bytes,
        } = config;
        Self {
            cluster,
            name,
            host,
            region,
            zone,
            component_hash,
            frame_bytes,
            retention_ms,
            skew_ms,
            burst_ms,
            repair_bytes,
            bootstrap_ms,
            store_bytes,
            combine_above,
            combine_ms,
            log_bytes,
        }
    }
}

impl From<outbox::Receipt> for effect::Receipt {
    fn from(receipt: outbox::Receipt) -> Self {
        let outbox::Receipt { id, verdict: outcome } = receipt;
        let outcome = match outcome {
            outbox::Verdict::Confirmed => effect::PublishOutcome::Confirmed,
            outbox::Verdict::Unroutable => effect::PublishOutcome::Unroutable,
            outbox::Verdict::Failed => effect::PublishOutcome::Failed,
        };
        Self { id: effect::FrameId(id), verdict: outcome }
    }
}

impl From<api::Request> for http::Request {
    fn from(request: api::Request) -> Self {
        let api::Request { method, path, query, headers, body } = request;
        Self { method, path, query, headers, body }
    }
}

impl From<http::Response> for api::Response {
    fn from(response: http::Response) -> Self {
        let http::Response { status, headers, body, after, effects } = response;
        Self { status, headers, body, after: after.map(|id| id.0), effects: effects.into() }
    }
}

impl From<effect::Effects> for types::Effects {
    fn from(effects: effect::Effects) -> Self {
        let effect::Effects { frames, next_tick, serve_anyone, quiet, started_anew, replay, done_with } = effects;
        Self {
            frames: frames.into_iter().map(types::Frame::from).collect(),
            next_tick: next_tick.map(|at| at.0),
            serve_anyone,
            quiet,
            started_anew,
            replay,
            done_with,
        }
    }
}

impl From<effect::Frame> for types::Frame {
    fn from(frame: effect::Frame) -> Self {
        let effect::Frame { id, route, body, ttl_ms } = frame;
        let route = match route {
            effect::Route::Everyone => types::Route::Everyone,
            effect::Route::One(name) => types::Route::One(name),
            effect::Route::Anyone => types::Route::Anyone,
            effect::Route::Combiner => types::Route::Combiner,
            effect::Route::Log => types::Route::Log,
        };
        Self { id: id.0, route, body, ttl_ms }
    }
}

impl From<replica::Saved> for checkpoint::Saved {
    fn from(saved: replica::Saved) -> Self {
        let replica::Saved { version, parts } = saved;
        let parts = parts.into_iter().map(|replica::Part { key, chunk }| checkpoint::Part { key, chunk }).collect();
        Self { version, parts }
    }
}
