//! Computes percentiles of measured durations.

use std::time::Duration;

use serde::Serialize;

/// The median, 99th percentile and maximum of a set of durations, in milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct DurationPercentiles {
    /// The number of durations.
    pub samples: usize,
    /// The median.
    pub p50_ms: f64,
    /// The 99th percentile.
    pub p99_ms: f64,
    /// The maximum.
    pub max_ms: f64,
}

impl DurationPercentiles {
    /// Computes the percentiles of `times`, or returns `None` if it is empty.
    pub fn of(mut times: Vec<Duration>) -> Option<Self> {
        times.sort_unstable();
        let max_ms = milliseconds(*times.last()?);
        // Use the nearest-rank method, without interpolation.
        let at = |quantile: f64| milliseconds(times[(quantile * times.len() as f64).ceil() as usize - 1]);
        Some(Self { samples: times.len(), p50_ms: at(0.5), p99_ms: at(0.99), max_ms })
    }
}

fn milliseconds(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}
