//! Benchmarks basic operations in the native store, the native replica, the component under
//! Wasmtime, and the `crdts` crate.
//!
//! Run it with `cargo xtask bench [FILTER]`. Benchmarks are named *operation/subject/writers*. The
//! database has the same size for any number of writers, which separates the cost of writers from
//! the cost of entries.

mod component;
mod database;
mod native;
mod requests;
mod rival;
mod store;

use std::time::Duration;

use criterion::Criterion;

use crate::component::ThroughComponent;
use crate::database::element;
use crate::native::NativeReplica;
use crate::rival::Crdts;
use crate::store::NativeStore;

/// The numbers of distinct writers in the database to benchmark with.
const WRITERS: [u64; 3] = [1, 100, 1_024];
/// Operations per timed batch. Setup and cleanup happen between batches and are not timed.
const STRETCH: u64 = 1_000;

/// An implementation under test, loaded with the benchmark database. Each method returns the time
/// of the operations alone, and restores the state to its previous size.
trait Subject: Sized {
    const NAME: &'static str;
    fn new(writers: u64) -> Self;
    /// Adds `elements` to the large set, one per write.
    fn add(&mut self, elements: &[String]) -> Duration;
    fn increment(&mut self, times: u64) -> Duration;
    /// Merges 1,000 elements that other replicas added to the large set.
    fn merge(&mut self) -> Duration;
    /// Reads the counter.
    fn read_counter(&mut self, times: u64) -> Duration;
    /// Reads the set of 1,000 elements.
    fn read_set(&mut self, times: u64) -> Duration;
}

fn main() {
    let mut criterion = Criterion::default()
        .sample_size(10)
        .warm_up_time(Duration::from_millis(300))
        .measurement_time(Duration::from_secs(1))
        .configure_from_args();
    bench::<NativeStore>(&mut criterion);
    bench::<NativeReplica>(&mut criterion);
    bench::<ThroughComponent>(&mut criterion);
    bench::<Crdts>(&mut criterion);
    criterion.final_summary();
}

fn bench<S: Subject>(criterion: &mut Criterion) {
    for writers in WRITERS {
        // Create the subject lazily, since the filter may exclude all of its benchmarks.
        let mut subject = None;
        let mut run = |name: &str, operation: fn(&mut S, u64, u64) -> Duration, stretch: u64| {
            criterion.bench_function(&format!("{name}/{}/{writers}", S::NAME), |bencher| {
                let subject = subject.get_or_insert_with(|| S::new(writers));
                let mut round = 0;
                bencher.iter_custom(|iterations| {
                    let mut time = Duration::ZERO;
                    let mut left = iterations;
                    while left > 0 {
                        let times = left.min(stretch);
                        time += operation(subject, times, round);
                        round += 1;
                        left -= times;
                    }
                    time
                });
            });
        };
        let add = |subject: &mut S, times, round| {
            let elements: Vec<String> = (0..times).map(|at| element(1_000_000 + round * STRETCH + at)).collect();
            subject.add(&elements)
        };
        run("orset-add", add, STRETCH);
        run("counter-increment", |subject, times, _| subject.increment(times), STRETCH);
        run("read-counter", |subject, times, _| subject.read_counter(times), STRETCH);
        run("read-orset-of-1000", |subject, times, _| subject.read_set(times), STRETCH);
        run("merge-1000", |subject, _, _| subject.merge(), 1);
    }
}
