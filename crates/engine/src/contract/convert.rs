//! Converts between wasmtime's bindings and the other forms of the same WIT types.

use dayfly_amqp::Route;
use dayfly_driver::BrokerOutcome;
use dayfly_runtime::replica as runtime;

use crate::contract::{self, exports::dayfly::replica as exports};

/// Converts a value between wasmtime's bindings and those of the host runtime.
pub(crate) trait Convert<T> {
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
    (@from $from:path, $to:path, $($field:ident),*) => {
        impl Convert<$to> for $from {
            fn convert(self) -> $to {
                $to { $($field: self.$field.convert()),* }
            }
        }
    };
    ($($one:path = $other:path { $($field:ident),* })*) => {$(
        records!(@from $one, $other, $($field),*);
        records!(@from $other, $one, $($field),*);
    )*};
}

/// Implements a conversion between two enums with the same variants.
macro_rules! variants {
    ($from:ty => $to:ty { $($variant:ident$(($field:ident))?),* }) => {
        impl Convert<$to> for $from {
            fn convert(self) -> $to {
                type Target = $to;
                match self {
                    $(Self::$variant$(($field))? => Target::$variant$(($field))?),*
                }
            }
        }
    };
}

unchanged!((), bool, u16, u32, u64, String, Vec<u8>);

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
    contract::Call = runtime::Call { id, url, headers, body, aws_region }
    contract::CallReply = runtime::Reply { status, location }
    contract::Config = runtime::Config {
        cluster, name, host, region, zone, component_hash, frame_bytes, retention_ms, skew_ms, burst_ms, repair_bytes,
        bootstrap_ms, store_bytes, combine_above, combine_ms, log_bytes
    }
    contract::Effects = runtime::Effects { frames, next_tick, serve_anyone, quiet, started_anew, replay, done_with }
    contract::Frame = runtime::Frame { id, route, body, ttl_ms }
    contract::LogEnd = runtime::LogEnd { read_at, bucket_time }
    contract::Part = runtime::Part { key, chunk }
    contract::Pass = runtime::Pass { query, until }
    contract::Receipt = runtime::Receipt { id, verdict }
    contract::Request = runtime::Request { method, path, query, headers, body }
    contract::Response = runtime::Response { status, headers, body, after, effects }
    contract::Saved = runtime::Saved { version, parts }
    contract::Started = runtime::Started { name, incarnation, effects }
    exports::bucket::Slice = runtime::Slice { frame, next }
    exports::shared_store::Scanned = runtime::Scanned { parts, next }
}

variants!(contract::Route => runtime::Route { Everyone, One(name), Anyone, Combiner, Log });
variants!(runtime::Route => contract::Route { Everyone, One(name), Anyone, Combiner, Log });
variants!(contract::Verdict => runtime::Verdict { Confirmed, Unroutable, Failed });
variants!(runtime::Verdict => contract::Verdict { Confirmed, Unroutable, Failed });

impl From<contract::Effects> for dayfly_driver::Effects<contract::Frame> {
    fn from(effects: contract::Effects) -> Self {
        let contract::Effects { frames, next_tick, serve_anyone, quiet, started_anew, replay, done_with } = effects;
        Self { frames, next_tick, serve_anyone, quiet, started_anew, replay, done_with }
    }
}

impl<'a> From<&'a contract::Route> for Route<&'a str> {
    fn from(route: &'a contract::Route) -> Self {
        match route {
            contract::Route::Everyone => Self::Everyone,
            contract::Route::One(name) => Self::One(name),
            contract::Route::Anyone => Self::Anyone,
            contract::Route::Combiner => Self::Combiner,
            contract::Route::Log => Self::Log,
        }
    }
}

impl From<contract::Verdict> for BrokerOutcome {
    fn from(outcome: contract::Verdict) -> Self {
        match outcome {
            contract::Verdict::Confirmed => Self::Confirmed,
            contract::Verdict::Unroutable => Self::Unroutable,
            contract::Verdict::Failed => Self::Failed,
        }
    }
}

impl From<BrokerOutcome> for contract::Verdict {
    fn from(outcome: BrokerOutcome) -> Self {
        match outcome {
            BrokerOutcome::Confirmed => Self::Confirmed,
            BrokerOutcome::Unroutable => Self::Unroutable,
            BrokerOutcome::Failed => Self::Failed,
        }
    }
}

impl From<dayfly_driver::Receipt> for contract::Receipt {
    fn from(receipt: dayfly_driver::Receipt) -> Self {
        Self { id: receipt.id, verdict: receipt.verdict.into() }
    }
}
