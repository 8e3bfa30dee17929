//! Converts between the runtime's and wasmtime's bindings of the same WIT types.

use dayfly_engine::contract::{self as engine, exports::dayfly::replica as exports};
use dayfly_runtime::replica as runtime;

/// Converts a value to the other binding's type.
pub trait Convert<T> {
    fn convert(self) -> T;
}

macro_rules! unchanged {
    ($($type:ty),*) => {$(
        impl Convert<Self> for $type {
            fn convert(self) -> Self {
                self
            }
        }
    )*};
}

macro_rules! records {
    ($($from:path => $to:path { $($field:ident),* })*) => {$(
        impl Convert<$to> for $from {
            fn convert(self) -> $to {
                $to { $($field: self.$field.convert()),* }
            }
        }
    )*};
}

unchanged!((), bool, u8, u16, u32, u64, String);

impl<A: Convert<B>, B> Convert<Option<B>> for Option<A> {
    fn convert(self) -> Option<B> {
        self.map(A::convert)
    }
}

impl<A: Convert<B>, B> Convert<Vec<B>> for Vec<A> {
    fn convert(self) -> Vec<B> {
        self.into_iter().map(A::convert).collect()
    }
}

impl<A: Convert<C>, B: Convert<D>, C, D> Convert<(C, D)> for (A, B) {
    fn convert(self) -> (C, D) {
        (self.0.convert(), self.1.convert())
    }
}

impl<A: Convert<C>, B: Convert<D>, C, D> Convert<Result<C, D>> for Result<A, B> {
    fn convert(self) -> Result<C, D> {
        self.map(A::convert).map_err(B::convert)
    }
}

records! {
    runtime::Config => engine::Config {
        cluster, name, host, region, zone, component_hash, frame_bytes, retention_ms, skew_ms, burst_ms, repair_bytes,
        bootstrap_ms, store_bytes, combine_above, combine_ms, log_bytes
    }
    runtime::LogEnd => engine::LogEnd { read_at, bucket_time }
    runtime::Receipt => engine::Receipt { id, verdict }
    runtime::Reply => engine::CallReply { status, location }
    runtime::Request => engine::Request { method, path, query, headers, body }
    engine::Call => runtime::Call { id, url, headers, body, aws_region }
    engine::Effects => runtime::Effects { frames, next_tick, serve_anyone, quiet, started_anew, replay, done_with }
    engine::Frame => runtime::Frame { id, route, body, ttl_ms }
    engine::Part => runtime::Part { key, chunk }
    engine::Pass => runtime::Pass { query, until }
    engine::Response => runtime::Response { status, headers, body, after, effects }
    engine::Saved => runtime::Saved { version, parts }
    engine::Started => runtime::Started { name, incarnation, effects }
    exports::bucket::Slice => runtime::Slice { frame, next }
    exports::shared_store::Scanned => runtime::Scanned { parts, next }
}

impl Convert<engine::Verdict> for runtime::Verdict {
    fn convert(self) -> engine::Verdict {
        match self {
            Self::Confirmed => engine::Verdict::Confirmed,
            Self::Unroutable => engine::Verdict::Unroutable,
            Self::Failed => engine::Verdict::Failed,
        }
    }
}

impl Convert<runtime::Route> for engine::Route {
    fn convert(self) -> runtime::Route {
        match self {
            Self::Everyone => runtime::Route::Everyone,
            Self::One(name) => runtime::Route::One(name),
            Self::Anyone => runtime::Route::Anyone,
            Self::Combiner => runtime::Route::Combiner,
            Self::Log => runtime::Route::Log,
        }
    }
}
