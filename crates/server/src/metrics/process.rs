//! The metrics of the whole process: its responses, its requests to a bucket and its memory.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use dayfly_common::http::wait::is_read;
use dayfly_engine::{BucketCounts, Latency};
use hyper::http::request::Parts;
use hyper::http::{Response, header};

use super::outcome::{FAILURE_CODES, ResponseOutcome, has_threshold};
use super::{Exposition, Type};
use crate::ServerBody;

const SERVED_CLASSES: [&str; 4] = ["1xx", "2xx", "3xx", "4xx"];
const BOUNDS_MS: [u64; Latency::BOUNDS_MS.len()] = Latency::BOUNDS_MS;

/// What the metrics record about one response.
#[derive(Clone, Copy, Debug)]
pub struct ResponseSample {
    outcome: ResponseOutcome,
    /// `None` for a request whose duration says nothing about the server.
    is_read: Option<bool>,
    took: Duration,
}

impl ResponseSample {
    pub(crate) fn new(request: &Parts, response: &Response<ServerBody>, took: Duration) -> Self {
        let outcome = ResponseOutcome::of(request, response.status().as_u16(), || response.body().error_code());
        let path = request.uri.path();
        let path = path.find("/v1/").map(|at| &path[at..]);
        let waits = request.headers.contains_key(header::IF_NONE_MATCH)
            || has_threshold(request)
            || outcome == ResponseOutcome::Expected
            || matches!(path, Some("/v1/watch" | "/v1/wake" | "/v1/save"));
        Self { outcome, is_read: path.filter(|_| !waits).map(|path| is_read(request.method.as_str(), path)), took }
    }
}

#[derive(Debug, Default)]
struct DurationHistogram {
    /// The last count is of the durations above all bounds.
    counts: [AtomicU64; BOUNDS_MS.len() + 1],
    sum_us: AtomicU64,
}

impl DurationHistogram {
    fn add(&self, took: Duration) {
        let bucket = BOUNDS_MS.iter().take_while(|bound_ms| took > Duration::from_millis(**bound_ms)).count();
        self.counts[bucket].fetch_add(1, Ordering::Relaxed);
        self.sum_us.fetch_add(u64::try_from(took.as_micros()).unwrap_or(0), Ordering::Relaxed);
    }

    fn write(&self, page: &mut Exposition, name: &str, kind: &str) {
        let counts = self.counts.each_ref().map(|count| count.load(Ordering::Relaxed));
        let buckets: Vec<(f64, u64)> = BOUNDS_MS.iter().map(|ms| *ms as f64 / 1_000.0).zip(counts).collect();
        let sum = self.sum_us.load(Ordering::Relaxed) as f64 / 1e6;
        page.histogram(name, &[("kind", kind)], &buckets, counts[BOUNDS_MS.len()], sum);
    }
}

/// Counts of HTTP responses, by status class and by duration.
#[derive(Debug, Default)]
pub struct ResponseCounts {
    served: [AtomicU64; SERVED_CLASSES.len()],
    expected: AtomicU64,
    failed: [AtomicU64; FAILURE_CODES.len()],
    reads: DurationHistogram,
    writes: DurationHistogram,
}

impl ResponseCounts {
    /// Counts a response.
    pub fn count(&self, response: ResponseSample) {
        let count = match response.outcome {
            ResponseOutcome::Served(status) => {
                &self.served[usize::from(status / 100).clamp(1, SERVED_CLASSES.len()) - 1]
            }
            ResponseOutcome::Expected => &self.expected,
            ResponseOutcome::Failed(code) => &self.failed[code],
        };
        count.fetch_add(1, Ordering::Relaxed);
        match response.is_read {
            Some(true) => self.reads.add(response.took),
            Some(false) => self.writes.add(response.took),
            None => {}
        }
    }
}

/// Writes the metrics of the whole process.
pub fn write(page: &mut Exposition, counts: &ResponseCounts) {
    write_outcomes(page, counts);
    let name = "dayfly_request_seconds";
    page.family(name, Type::Histogram, "Time to respond to an API request, by kind: read or write. Omits long polls.");
    counts.reads.write(page, name, "read");
    counts.writes.write(page, name, "write");
    write_bucket(page, BucketCounts::read());
    if let Some(bytes) = resident_bytes() {
        let name = "dayfly_process_resident_memory_bytes";
        page.family(name, Type::Gauge, "Resident memory of the process, including all of its replicas.");
        page.sample(name, &[], bytes as f64);
    }
}

fn write_outcomes(page: &mut Exposition, counts: &ResponseCounts) {
    let read = |count: &AtomicU64| count.load(Ordering::Relaxed) as f64;
    let name = "dayfly_requests_total";
    let help = "HTTP responses, by status class. A 5xx response that is not a failure counts as expected instead.";
    page.family(name, Type::Counter, help);
    for (class, count) in SERVED_CLASSES.iter().zip(&counts.served) {
        page.sample(name, &[("status", class)], read(count));
    }
    page.sample(name, &[("status", "5xx")], counts.failed.iter().map(read).sum::<f64>());
    page.sample(name, &[("status", "expected")], read(&counts.expected));
    let name = "dayfly_request_failures_total";
    page.family(name, Type::Counter, "The responses that count as 5xx, by error code.");
    for (code, count) in FAILURE_CODES.iter().zip(&counts.failed) {
        page.sample(name, &[("code", code)], read(count));
    }
}

fn write_bucket(page: &mut Exposition, counts: BucketCounts) {
    let name = "dayfly_bucket_requests_total";
    page.family(name, Type::Counter, "Requests for the log of a bucket-only cluster, by method.");
    for (method, count) in counts.requests {
        page.sample(name, &[("method", method)], count as f64);
    }
    for (name, help, count) in [
        ("dayfly_bucket_conflicts_total", "Commits to that log that lost a race.", counts.conflicts),
        ("dayfly_bucket_throttled_total", "Requests for that log that hit the store's rate limit.", counts.throttled),
        ("dayfly_bucket_errors_total", "Requests for that log that failed or were denied.", counts.errors),
        (
            "dayfly_bucket_denied_total",
            "Requests for that log that were denied, as for lack of a right.",
            counts.denied,
        ),
    ] {
        page.family(name, Type::Counter, help);
        page.sample(name, &[], count as f64);
    }
}

fn resident_bytes() -> Option<usize> {
    memory_stats::memory_stats().map(|stats| stats.physical_mem)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn resident_memory_is_available() {
        assert!(resident_bytes().expect("the system reports it") > 100_000);
    }

    #[test]
    fn only_api_requests_that_do_not_wait_are_timed() {
        for (method, uri, is_read) in [
            ("GET", "/v1/data/gcounter/n", Some(true)),
            ("POST", "/replicas/a/v1/read", Some(true)),
            ("POST", "/v1/batch", Some(false)),
            ("GET", "/v1/data/gcounter/n?until=3", None),
            ("POST", "/v1/watch", None),
            ("POST", "/v1/save", None),
            ("GET", "/healthz", None),
        ] {
            let (parts, ()) = hyper::Request::builder().method(method).uri(uri).body(()).unwrap().into_parts();
            assert_eq!(ResponseSample::new(&parts, &Response::default(), Duration::ZERO).is_read, is_read, "{uri}");
        }
    }
}
