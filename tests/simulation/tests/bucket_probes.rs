//! With a bucket, a probe shows that its replica has read every frame that was committed before it.

use std::time::Duration;

use dayfly_bucket_log::{BucketLog, LogEvent, LogLimits};
use dayfly_common::memory_broker::Route;
use dayfly_driver::Now;
use dayfly_simulation::bucket::ModelStore;

const NOW: Now = Now { wall: Duration::from_secs(1_800_000_000), steady: Duration::from_secs(1) };

/// Serves the requests of `log` until it is idle. Returns its position as each probe returns.
fn run(log: &mut BucketLog, store: &mut ModelStore) -> Vec<u64> {
    let mut positions = Vec::new();
    while let Some(event) = log.next(NOW) {
        match event {
            LogEvent::Request(id, request) => log.complete(id, store.run(request).expect("a reply").into(), NOW),
            LogEvent::Returned(_) => positions.push(log.position()),
            _ => {}
        }
    }
    positions
}

#[test]
fn probe_does_not_return_with_a_read_that_began_before_it() {
    let mut store = ModelStore::default();
    let [mut writer, mut reader] = [1, 2].map(|seed| BucketLog::new(LogLimits::default(), None, seed));
    for log in [&mut writer, &mut reader] {
        log.read(Duration::ZERO);
        run(log, &mut store);
    }
    // The reply to this read is in transit while a frame is committed and the second probe is sent.
    reader.publish(1, &Route::One("reader"), b"first".to_vec());
    let Some(LogEvent::Request(id, request)) = reader.next(NOW) else { panic!("the log does not read") };
    let outdated = store.run(request).expect("a reply");
    writer.publish(1, &Route::<&str>::Everyone, b"write".to_vec());
    run(&mut writer, &mut store);
    reader.publish(2, &Route::One("reader"), b"second".to_vec());
    reader.complete(id, outdated.into(), NOW);
    assert_eq!(run(&mut reader, &mut store), [0, 1]);
}
