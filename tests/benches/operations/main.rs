//! Benchmarks basic operations in the native store, the native replica, the component under
//! Wasmtime, and the `crdts` crate.
//!
//! Run it with `cargo xtask bench [FILTER]`. Benchmarks are named *operation/subject/writers*. The
//! database has the same size for any number of writers, which separates the cost of writers from
//! the cost of entries.

mod baseline;
mod component;
mod database;
mod native;
mod requests;
mod store;

use std::time::Duration;

use criterion::Criterion;

use crate::baseline::CrdtsSubject;
use crate::component::ComponentSubject;
use crate::database::element;
use crate::native::ReplicaSubject;
use crate::store::StoreSubject;

/// The numbers of distinct writers in the database to benchmark with.
const WRITERS: [u64; 3] = [1, 100, 1_024];
/// Operations per timed batch. Setup and cleanup happen between batches and are not timed.
const BATCH_SIZE: u64 = 1_000;

/// An implementation under test, loaded with the benchmark database. Each method returns the time
/// of the operations alone, and restores the state to its previous size.
trait BenchSubject: Sized {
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
    bench::<StoreSubject>(&mut criterion);
    bench::<ReplicaSubject>(&mut criterion);
    bench::<ComponentSubject>(&mut criterion);
    bench::<CrdtsSubject>(&mut criterion);
    criterion.final_summary();
}

fn bench<S: BenchSubject>(criterion: &mut Criterion) {
    for writers in WRITERS {
        // Set up the implementation lazily, since the command-line filter may exclude all of its
        // benchmarks.
        let mut subject = None;
        let mut run = |name: &str, operation: fn(&mut S, u64, u64) -> Duration, batch_size: u64| {
            criterion.bench_function(&format!("{name}/{}/{writers}", S::NAME), |bencher| {
                let subject = subject.get_or_insert_with(|| S::new(writers));
                let mut round = 0;
                bencher.iter_custom(|iterations| {
                    let mut time = Duration::ZERO;
                    let mut left = iterations;
                    while left > 0 {
                        let times = left.min(batch_size);
                        time += operation(subject, times, round);
                        round += 1;
                        left -= times;
                    }
                    time
                });
            });
        };
        let add = |subject: &mut S, times, round| {
            let elements: Vec<String> = (0..times).map(|at| element(1_000_000 + round * BATCH_SIZE + at)).collect();
            subject.add(&elements)
        };
        run("orset-add", add, BATCH_SIZE);
        run("counter-increment", |subject, times, _| subject.increment(times), BATCH_SIZE);
        run("read-counter", |subject, times, _| subject.read_counter(times), BATCH_SIZE);
        run("read-orset-of-1000", |subject, times, _| subject.read_set(times), BATCH_SIZE);
        run("merge-1000", |subject, _, _| subject.merge(), 1);
    }
}
