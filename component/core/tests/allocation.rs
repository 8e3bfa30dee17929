//! Checks upper bounds on memory use: for decoding arbitrary input, per member, and for the
//! temporary allocations of a call. This is a separate test binary because it installs a counting
//! allocator.
//!
//! All variable-length data is encoded in columns that the decoder reads sequentially, so it
//! allocates only for input that it has consumed. One input byte yields at most a short path
//! segment or a third of an entry.

use std::alloc::{GlobalAlloc, Layout, System};
use std::cell::Cell as Slot;

use dayfly_common::Rng;
use dayfly_core::api::SessionToken;
use dayfly_core::cell::DataType;
use dayfly_core::chunk::Chunk;
use dayfly_core::codec::ByteWriter;
use dayfly_core::config::Config;
use dayfly_core::effect::{Effects, Route};
use dayfly_core::frame::Frame;
use dayfly_core::http::Request;
use dayfly_core::member::{MemberRecord, Members, name_from};
use dayfly_core::replica::Replica;
use dayfly_core::store::Store;
use dayfly_core::time::{Timestamp, Turn};
use proptest::prelude::*;
use proptest::sample::Index;

/// Maximum bytes allocated per input byte, for decoding and for joining into an empty store. The
/// worst case is an input of deeply nested map paths, which takes 35 bytes per input byte after the
/// join.
const PER_BYTE: usize = 64;
/// Bytes that may be allocated regardless of input size, since even a nearly empty data structure
/// allocates an initial block.
const BASE_BYTES: usize = 8 * 1024;

thread_local! {
    static NOW: Slot<usize> = const { Slot::new(0) };
    static PEAK: Slot<usize> = const { Slot::new(0) };
}

/// Wraps the system allocator and counts the bytes that each thread holds. During a reallocation,
/// both the old and the new block count.
struct CountingAllocator;

// SAFETY: every call is forwarded unchanged to the system allocator. Counting only touches two
// thread-local integers.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        let now = NOW.get().wrapping_add(layout.size());
        NOW.set(now);
        // Compare as signed, since a thread that frees another thread's memory can have a negative
        // count.
        if (now as isize) > PEAK.get() as isize {
            PEAK.set(now);
        }
        // SAFETY: the caller upholds the contract of `GlobalAlloc::alloc`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        NOW.set(NOW.get().wrapping_sub(layout.size()));
        // SAFETY: the caller upholds the contract of `GlobalAlloc::dealloc`.
        unsafe { System.dealloc(block, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

/// Returns the peak memory allocated by `run`, relative to the usage before it.
fn peak_of(run: impl FnOnce()) -> usize {
    let before = NOW.get();
    PEAK.set(before);
    run();
    PEAK.get().wrapping_sub(before)
}

const CLUSTER: &str = "c";

/// Decodes `bytes` as a frame, a chunk and a session token, and asserts that each stays within the
/// memory bound.
fn check(bytes: &[u8]) {
    let bound = PER_BYTE * bytes.len() + BASE_BYTES;
    let frame = peak_of(|| drop(Frame::decode(bytes, CLUSTER)));
    assert!(frame <= bound, "{frame} bytes for a frame of {}", bytes.len());
    let chunk = peak_of(|| drop(Chunk::decode(bytes)));
    assert!(chunk <= bound, "{chunk} bytes for a chunk of {}", bytes.len());
    let joined = peak_of(|| {
        if let Ok(chunk) = Chunk::decode(bytes) {
            Store::new().join(&chunk);
        }
    });
    assert!(joined <= bound, "{joined} bytes for joining a chunk of {}", bytes.len());
    let text = String::from_utf8_lossy(bytes);
    let token = peak_of(|| drop(SessionToken::from_text(&text)));
    assert!(token <= bound, "{token} bytes for a token of {}", bytes.len());
}

/// A replica driven with a virtual clock and a seeded RNG.
struct SeededReplica {
    replica: Replica,
    rng: Rng,
}

impl SeededReplica {
    fn start(name: &str, bootstrap_ms: u32, seed: u64) -> Self {
        let config =
            Config { name: Some(name.into()), bootstrap_ms, frame_bytes: 4096, ..Config::with_defaults(CLUSTER) };
        let mut rng = Rng::new(seed);
        let replica = Replica::start(config, &mut Turn { now: Timestamp(1), chance: &mut || rng.next_u64() });
        Self { replica: replica.expect("the configuration is within bounds").0, rng }
    }

    fn call<T>(&mut self, now: u64, call: impl FnOnce(&mut Replica, &mut Turn<'_>) -> T) -> T {
        let rng = &mut self.rng;
        call(&mut self.replica, &mut Turn { now: Timestamp(now), chance: &mut || rng.next_u64() })
    }

    fn post(&mut self, now: u64, data_type: &str, key: &str, body: &str) -> Effects {
        let path = format!("/v1/data/{data_type}/{key}");
        let request = Request { method: "POST".into(), path, body: body.into(), ..Request::default() };
        let response = self.call(now, |replica, turn| replica.invoke(&request, turn));
        assert_eq!(response.status, 200);
        response.effects
    }
}

/// Captures real frames from two replicas: one writes, and the other bootstraps, loses frames and
/// is repaired twice.
fn frames() -> Vec<Vec<u8>> {
    let mut replicas = [SeededReplica::start("a", 0, 10), SeededReplica::start("b", 1000, 20)];
    let mut seen = Vec::new();
    let mut inboxes: [Vec<Vec<u8>>; 2] = [vec![], vec![]];
    let mut publish = |from: usize, effects: Effects, inboxes: &mut [Vec<Vec<u8>>; 2], lose: bool| {
        for frame in effects.frames {
            seen.push(frame.body.clone());
            let to_other = frame.route != Route::One(["a", "b"][from].into());
            if to_other && !lose {
                inboxes[1 - from].push(frame.body);
            }
        }
    };
    for (index, driven) in replicas.iter_mut().enumerate() {
        let effects = driven.call(2, |replica, turn| replica.wake(Timestamp(3_000_000), turn));
        publish(index, effects, &mut inboxes, false);
    }
    for (round, now) in (0..4_000).map(|round| (round, 10 + 50 * round)) {
        let bodies =
            [("orset", r#"{"add":["x"]}"#), ("pncounter", r#"{"decrement":3}"#), ("lwwregister", r#"{"set":[1]}"#)];
        if round < 40 || (1_000..1_010).contains(&round) || (2_000..2_200).contains(&round) {
            let (data_type, body) = bodies[round as usize % 3];
            let effects = replicas[0].post(now, data_type, &format!("k{}", round % 70), body);
            publish(0, effects, &mut inboxes, round >= 1_000);
            let map = r#"{"update":{"f":{"type":"map","update":{"g":{"type":"ewflag","enable":true}}}}}"#;
            let effects = replicas[0].post(now, "map", "m", map);
            publish(0, effects, &mut inboxes, round >= 1_000);
        }
        for index in 0..2 {
            let inbox = std::mem::take(&mut inboxes[index]);
            let effects = replicas[index].call(now, |replica, turn| {
                if inbox.is_empty() { replica.tick(turn) } else { replica.receive(&inbox, turn) }
            });
            publish(index, effects, &mut inboxes, false);
        }
    }
    assert_eq!(replicas[0].replica.store().root(), replicas[1].replica.store().root(), "the bootstrap completed");
    seen
}

/// Returns an id for the frame's body kind, used to check that all kinds are covered.
fn kind(bytes: &[u8]) -> (usize, usize) {
    use dayfly_core::frame::{FrameBody, RepairQuery};
    match Frame::decode(bytes, CLUSTER).expect("a real frame").body {
        FrameBody::Heartbeat => (0, 0),
        FrameBody::Delta(_) => (1, 0),
        FrameBody::RepairRequest(request) => match request.query {
            RepairQuery::All { .. } => (2, 0),
            RepairQuery::Sketched { .. } => (2, 1),
            RepairQuery::Described { .. } => (2, 2),
            RepairQuery::Missed(_) => (2, 3),
            RepairQuery::FastRepair { .. } => (2, 4),
        },
        FrameBody::RepairResponse(_) => (3, 0),
        FrameBody::Members(_) => (4, 0),
        FrameBody::Wake => (5, 0),
        FrameBody::Share(_) => (6, 0),
        FrameBody::Combined(..) => (7, 0),
        FrameBody::SnapshotDue => (8, 0),
        FrameBody::Probe(_) => (11, 0),
        FrameBody::Handover(_) => (12, 0),
        FrameBody::Lease(_) => (13, 0),
        FrameBody::Fire(..) => (14, 0),
        FrameBody::Link(_) => (9, 0),
        FrameBody::FastRepair(_) => (10, 0),
    }
}

/// Re-encodes the deltas in `frames` as the frame kinds that only large clusters use: deltas sent
/// to a merging replica (`Share`), its merged broadcasts (`Combined`), and deltas sent between
/// neighbours (`Link`).
fn combining_frames(frames: &[Vec<u8>]) -> Vec<Vec<u8>> {
    use dayfly_core::compact::CompactDelta;
    use dayfly_core::frame::{Combined, FrameBody, OverlayDelta};
    use dayfly_core::packed::PackedCounters;
    let decoded: Vec<Frame> = frames.iter().map(|frame| Frame::decode(frame, CLUSTER).expect("a real frame")).collect();
    let members = decoded.iter().find_map(|frame| match &frame.body {
        FrameBody::Members(members) => Some(members.clone()),
        _ => None,
    });
    let members = members.expect("the bootstrap included the member list");
    let mut combining = Vec::new();
    for frame in decoded {
        let FrameBody::Delta(chunk) = &frame.body else { continue };
        let (mut nth, number) = (0, 1);
        let brief = CompactDelta::of(chunk.clone(), |_| {
            nth += 1;
            nth % 2 == 0
        });
        let link = FrameBody::Link(OverlayDelta { number, position: None, chunk: brief });
        let (mut known, mut rest) = (Store::new(), chunk.clone());
        known.join(chunk);
        let packed = PackedCounters::take(&mut rest, |writer| Some(known.head_bits(writer)));
        let combined = FrameBody::Combined(Combined { members: members.clone(), packed, chunk: rest });
        for body in [FrameBody::Share(chunk.clone()), combined, FrameBody::SnapshotDue, link] {
            combining.push(Frame { body, ..frame.clone() }.encode(CLUSTER));
        }
    }
    combining
}

#[test]
fn real_frames_take_little_memory() {
    let mut frames = frames();
    frames.extend(combining_frames(&frames));
    let kinds: std::collections::BTreeSet<_> = frames.iter().map(|frame| kind(frame)).collect();
    assert_eq!(kinds.len(), 14, "{kinds:?}");
    frames.iter().for_each(|frame| check(frame));
}

/// Assembles an encoded chunk from raw columns, so that tests can craft worst-case input.
fn chunk(
    writers: &ByteWriter,
    spans: ByteWriter,
    cells: ByteWriter,
    [seqs, numbers, lengths]: [ByteWriter; 3],
    payloads: &[u8],
) -> Vec<u8> {
    let mut out = ByteWriter::new();
    out.byte(1);
    out.byte(0);
    out.column(writers.clone());
    out.column(spans);
    out.column(cells);
    out.column(seqs);
    out.column(numbers);
    out.column(lengths);
    out.raw(payloads);
    out.into_bytes()
}

fn one_writer() -> ByteWriter {
    let mut writers = ByteWriter::new();
    writers.wide(7);
    writers
}

fn numbers(numbers: impl IntoIterator<Item = u64>) -> ByteWriter {
    let mut out = ByteWriter::new();
    numbers.into_iter().for_each(|number| out.number(number));
    out
}

/// Returns valid chunks that each pack `count` items of one kind into as few bytes as possible.
fn dense_chunks(count: u64) -> Vec<Vec<u8>> {
    let none = || [numbers([0]), ByteWriter::new(), ByteWriter::new()];
    // A causal context with `count` intervals of one dot each.
    let spans = numbers([count].into_iter().chain((0..2 * count).map(|_| 0)));
    let many_spans = chunk(&one_writer(), spans, ByteWriter::new(), none(), b"");
    // `count` one-byte entries, all under the same key.
    let mut cell = ByteWriter::new();
    cell.byte(DataType::EwFlag as u8);
    cell.text("k");
    let columns = [
        numbers([count].into_iter().chain((0..count).map(|_| 0))),
        numbers((0..count).map(|_| 0)),
        numbers((0..count).map(|_| 1)),
    ];
    let many_entries = chunk(&one_writer(), numbers([1, 0, count - 1]), cell, columns, &vec![1; count as usize]);
    // `count` entries, each under its own key.
    let mut cells = ByteWriter::new();
    for number in 0..count {
        cells.byte(DataType::EwFlag as u8);
        cells.text(&format!("{number:x}"));
    }
    let columns =
        [numbers([count].into_iter().chain((0..count).map(|_| 0))), numbers(0..count), numbers((0..count).map(|_| 1))];
    let many_cells = chunk(&one_writer(), numbers([1, 0, count - 1]), cells, columns, &vec![1; count as usize]);
    // Map fields nested 32 levels deep, with one-letter names.
    let mut cells = ByteWriter::new();
    for number in 0..count.div_ceil(32) {
        cells.byte(DataType::Map as u8);
        cells.text(&format!("{number:x}"));
        cells.number(32);
        (0..32).for_each(|_| cells.text("f"));
        cells.byte(DataType::EwFlag as u8);
    }
    let paths = count.div_ceil(32);
    let columns =
        [numbers([paths].into_iter().chain((0..paths).map(|_| 0))), numbers(0..paths), numbers((0..paths).map(|_| 1))];
    let long_paths = chunk(&one_writer(), numbers([1, 0, paths - 1]), cells, columns, &vec![1; paths as usize]);
    // `count` writers with one dot each.
    let mut writers = ByteWriter::new();
    (0..count).for_each(|writer| writers.wide(writer.into()));
    let spans = numbers((0..count).flat_map(|_| [1, 0, 0]));
    let many_writers = chunk(
        &writers,
        spans,
        ByteWriter::new(),
        [numbers((0..count).map(|_| 0)), ByteWriter::new(), ByteWriter::new()],
        b"",
    );
    vec![many_spans, many_entries, many_cells, long_paths, many_writers]
}

/// Prepends a valid frame header to `body`, whose first byte is the body kind.
fn frame_of(body: &[u8]) -> Vec<u8> {
    let mut out = ByteWriter::new();
    out.byte(dayfly_core::frame::VERSION);
    out.text(CLUSTER);
    out.number(0);
    write_record(&mut out, "n");
    out.flag(true);
    out.wide(0);
    out.number(0);
    out.number(0);
    out.raw(body);
    out.into_bytes()
}

fn write_record(out: &mut ByteWriter, name: &str) {
    out.text(name);
    out.number(0);
    out.flag(false);
    out.number(0);
    (0..3).for_each(|_| out.text(""));
}

fn dense_frames(count: u64) -> Vec<Vec<u8>> {
    let mut members = ByteWriter::new();
    members.byte(4);
    for number in 0..count {
        // Give each member a distinct zone. This fills the decoder's table of the host, region and
        // zone combinations that it has seen.
        members.byte(255);
        (0..2).for_each(|_| members.flag(false));
        (0..2).for_each(|_| members.text(""));
        members.text(&format!("{number:x}"));
        members.text("m");
        (0..2).for_each(|_| members.number(0));
    }
    // Craft the densest possible `Combined` frame: no member records, and counter updates packed
    // into two bits per writer.
    let mut counts = ByteWriter::new();
    counts.number(0);
    counts.byte(32);
    counts.flag(true);
    counts.raw(&[0; 4]);
    counts.number(4 * count);
    counts.raw(&[0, 2, 1, 0, 0, 0, 0, 0, 0, 0]);
    counts.bytes(&vec![0b0101_0101; count as usize]);
    let (mut packed, mut combined) = (ByteWriter::new(), ByteWriter::new());
    packed.bytes(&[0, 1, 1, b'k']);
    packed.raw(&counts.into_bytes());
    combined.byte(7);
    combined.column(ByteWriter::new());
    combined.column(packed);
    let request = |kind: u8| {
        let mut request = ByteWriter::new();
        request.byte(2);
        (0..3).for_each(|_| request.number(0));
        request.byte(kind);
        request
    };
    let mut ranges = request(0);
    ranges.flag(false);
    ranges.number(count);
    for at in 0..2 * count {
        ranges.wide(at.into());
        ranges.number(0);
    }
    let mut gaps = request(1);
    gaps.bytes(&[0; 8]);
    gaps.column(one_writer());
    gaps.column(numbers([count].into_iter().chain((0..2 * count).map(|_| 0))));
    let mut sketch = request(1);
    sketch.bytes(&vec![0; 8 + 10 * count as usize]);
    (0..2).for_each(|_| sketch.column(ByteWriter::new()));
    let mut described = request(2);
    described.wide(0);
    described.number(0);
    described.wide(1);
    described.number(0);
    for _ in 0..2 {
        let mut writers = ByteWriter::new();
        (0..count).for_each(|writer| writers.wide(writer.into()));
        described.column(writers);
        described.column(numbers((0..count).flat_map(|_| [1, 0, 0])));
    }
    let mut outline = ByteWriter::new();
    outline.byte(3);
    outline.number(0);
    outline.wide(0);
    outline.number(0);
    outline.wide(1);
    outline.number(0);
    outline.flag(false);
    outline.flag(false);
    outline.number(0);
    outline.number(count);
    for at in 0..count {
        outline.wide(at.into());
        outline.number(0);
    }
    outline.raw(&chunk(
        &ByteWriter::new(),
        ByteWriter::new(),
        ByteWriter::new(),
        [(); 3].map(|()| ByteWriter::new()),
        b"",
    ));
    [members, combined, ranges, gaps, sketch, described, outline].map(|body| frame_of(&body.into_bytes())).to_vec()
}

#[test]
fn dense_bytes_take_memory_in_proportion() {
    for count in [1, 100, 1_025, 4_097] {
        for bytes in dense_chunks(count) {
            assert!(Chunk::decode(&bytes).is_ok(), "the test makes chunks that decode: {:?}", Chunk::decode(&bytes));
            check(&bytes);
        }
        for bytes in dense_frames(count) {
            assert!(Frame::decode(&bytes, CLUSTER).is_ok(), "the test makes frames that decode");
            check(&bytes);
        }
    }
}

/// A huge length prefix without the matching data must not cause a large allocation.
#[test]
fn length_prefixes_do_not_preallocate() {
    let none = || [(); 3].map(|()| ByteWriter::new());
    let lengths = [u64::MAX, 1 << 40, u64::from(u32::MAX), 1 << 20];
    for count in lengths {
        let mut bodies = vec![
            chunk(&one_writer(), numbers([count]), ByteWriter::new(), none(), b""),
            chunk(
                &one_writer(),
                numbers([1, 0, 0]),
                ByteWriter::new(),
                [numbers([count]), ByteWriter::new(), ByteWriter::new()],
                b"",
            ),
            chunk(&one_writer(), numbers([1, 0, count / 2]), ByteWriter::new(), none(), b""),
        ];
        let mut long_column = ByteWriter::new();
        long_column.byte(1);
        long_column.byte(0);
        long_column.number(count);
        bodies.push(long_column.into_bytes());
        let mut ranges = ByteWriter::new();
        ranges.byte(2);
        (0..3).for_each(|_| ranges.number(0));
        ranges.byte(0);
        ranges.flag(false);
        ranges.number(count);
        bodies.push(frame_of(&ranges.into_bytes()));
        bodies.iter().for_each(|bytes| check(bytes));
    }
}

/// Maximum memory per member, in bytes.
const PER_MEMBER: usize = 24;

/// Measures the memory per member with 10,000 members. They are added in random name order, which
/// leaves the most unused capacity in the member table.
#[test]
fn a_member_takes_little_memory() {
    const COUNT: u64 = 10_000;
    let now = Timestamp(1_795_000_000_000);
    let before = NOW.get();
    let mut members = Members::new(7_200_000, 2_000);
    for number in (0..COUNT).map(|number| number * 7_919 % COUNT) {
        let record = MemberRecord {
            name: name_from(dayfly_core::digest::mix(number)),
            incarnation: now.0 - number,
            left: false,
            awake_until: now.plus_ms(number),
            host: "native".into(),
            region: format!("region-{}", number % 10).into(),
            zone: format!("zone-{}", number % 3).into(),
        };
        assert!(members.observe(&record, now));
        members.record_frame(&record.name, true, None, now);
    }
    let bytes = NOW.get().wrapping_sub(before);
    assert_eq!(members.len(), COUNT as usize);
    assert!(bytes <= PER_MEMBER * COUNT as usize, "{bytes} bytes");
}

/// Maximum temporary memory per member when sending the member list to a bootstrapping replica.
/// Peaks matter because WebAssembly memory never shrinks.
const PER_SENT_MEMBER: usize = 20;
/// Maximum memory for decoding one frame of the member list, in bytes.
const READ_BYTES: usize = 20 * 1024;

#[test]
fn sending_member_list_takes_little_memory() {
    use dayfly_core::frame::{FrameBody, RepairQuery, RepairRequest};
    const COUNT: u64 = 10_000;
    const NOW_MS: u64 = 1_795_000_000_000;
    let config = Config { name: Some("server".into()), bootstrap_ms: 0, ..Config::with_defaults(CLUSTER) };
    let mut rng = Rng::new(1);
    let mut random = || rng.next_u64();
    let mut turn = Turn { now: Timestamp(NOW_MS), chance: &mut random };
    let mut server = Replica::start(config, &mut turn).expect("the configuration is within bounds").0;
    let woken = server.wake(Timestamp(NOW_MS + 600_000), &mut turn);
    let like = Frame::decode(&woken.frames[0].body, CLUSTER).expect("a real frame");
    let from = |number: u64, body: FrameBody| {
        let sender = MemberRecord {
            name: format!("{}-{}-{number}", ["eu", "us"][number as usize % 2], ["a", "b", "c"][number as usize % 3]),
            incarnation: NOW_MS - dayfly_core::digest::mix(number) % 60_000,
            left: false,
            awake_until: Timestamp(NOW_MS + 600_000 + dayfly_core::digest::mix(!number) % 60_000),
            host: "experiment".into(),
            region: ["eu", "us"][number as usize % 2].into(),
            zone: ["a", "b", "c"][number as usize % 3].into(),
        };
        Frame { sender, body, ..like.clone() }.encode(CLUSTER)
    };
    for number in 0..COUNT {
        server.receive(&[from(number, FrameBody::Wake)], &mut turn);
    }
    let want = RepairQuery::All { ranges: dayfly_core::store::DotRanges::all(), members: true };
    let request = RepairRequest { session: 1, budget_bytes: 1 << 20, until_ms: NOW_MS + 1_000, query: want };
    let request = [from(COUNT, FrameBody::RepairRequest(request))];
    let mut frames = Vec::new();
    let peak = peak_of(|| frames = server.receive(&request, &mut turn).frames);
    let sent: usize = frames.iter().map(|frame| frame.body.len()).sum();
    assert!(
        sent > 10 * COUNT as usize && peak <= PER_SENT_MEMBER * COUNT as usize,
        "{sent} bytes sent, {peak} at the peak"
    );
    for frame in frames {
        let peak = peak_of(|| drop(Frame::decode(&frame.body, CLUSTER)));
        assert!(peak <= READ_BYTES, "{peak} bytes to read a frame of {}", frame.body.len());
    }
}

thread_local! {
    static SEEDS: Vec<Vec<u8>> =
        frames().into_iter().chain(dense_chunks(40)).chain(dense_frames(40)).filter(|bytes| bytes.len() < 8_000).collect();
}

proptest! {
    #[test]
    fn arbitrary_bytes_take_memory_in_proportion(bytes in prop::collection::vec(any::<u8>(), 0..2_000)) {
        check(&bytes);
    }

    /// Mutates valid encodings, which reach deeper into the decoders than random bytes do.
    #[test]
    fn mutated_bytes_take_memory_in_proportion(
        which in any::<Index>(), changes in prop::collection::vec((any::<Index>(), any::<u8>(), 0..4), 1..6),
    ) {
        let mut bytes = SEEDS.with(|seeds| which.get(seeds).clone());
        for (at, byte, change) in changes {
            let at = at.index(bytes.len());
            match change {
                0 => bytes[at] = byte,
                1 => bytes[at] ^= 1 << (byte % 8),
                2 => bytes.insert(at, byte),
                _ => bytes.truncate(at.max(1)),
            }
        }
        check(&bytes);
    }
}

/// Bounds the temporary memory of a call when many writers increment one counter. WebAssembly
/// memory never shrinks, so a replica permanently pays for its highest peak.
mod temporary_memory {
    use super::*;
    use dayfly_core::cell::Cell;
    use dayfly_core::chunk::{ChunkEntry, ChunkPart};
    use dayfly_core::digest::mix;
    use dayfly_core::dot::{Era, WriterId};
    use dayfly_core::frame::{Combined, FrameBody, RepairQuery, RepairRequest};
    use dayfly_core::intervals::{DotSet, Intervals};
    use dayfly_core::packed::PackedCounters;

    const NOW_MS: u64 = 1_795_000_000_000;

    /// Returns the state of a counter that each of `writers` writers has incremented `writes`
    /// times.
    fn counter_state(writers: u64, writes: u8) -> Chunk {
        let part = |number| {
            let random = u128::from(mix(number)) << 32 | u128::from(number);
            let entry = ChunkEntry { seq: writes.into(), cell: 0, payload: [writes][..].into() };
            ChunkPart {
                writer: WriterId(u128::from(Era::at(Timestamp(NOW_MS)).0) << 96 | random),
                context: Intervals::span(1, writes.into()),
                entries: [entry].into(),
            }
        };
        let mut parts: Vec<ChunkPart> = (0..writers).map(part).collect();
        parts.sort_by_key(|part| part.writer);
        Chunk { cells: vec![Cell::of_key("k", DataType::GCounter)], parts }
    }

    fn started(name: &str, bootstrap_ms: u32) -> (SeededReplica, Effects) {
        let config = Config { name: Some(name.into()), bootstrap_ms, ..Config::with_defaults(CLUSTER) };
        let mut rng = Rng::new(1);
        let replica = Replica::start(config, &mut Turn { now: Timestamp(NOW_MS), chance: &mut || rng.next_u64() });
        let mut driven = SeededReplica { replica: replica.expect("the configuration is within bounds").0, rng };
        let woken = driven.call(NOW_MS, |replica, turn| replica.wake(Timestamp(NOW_MS + 600_000), turn));
        (driven, woken)
    }

    /// Calls `run`, and returns the size of its temporary allocations: the peak memory use minus
    /// the memory still allocated afterwards. The outgoing frames that `run` returns count as
    /// temporary.
    fn temporary_bytes_of(run: impl FnOnce() -> Effects) -> (usize, Effects) {
        PEAK.set(NOW.get());
        let effects = run();
        let returned: usize = effects.frames.iter().map(|frame| frame.body.capacity()).sum();
        (PEAK.get() - (NOW.get() - returned), effects)
    }

    /// Encodes a `Combined` frame with the same header as `like`.
    fn combined(like: &Frame, packed: PackedCounters, chunk: Chunk) -> Vec<Vec<u8>> {
        let body = FrameBody::Combined(Combined { packed, chunk, ..Combined::default() });
        vec![Frame { body, ..like.clone() }.encode(CLUSTER)]
    }

    fn from_other() -> Frame {
        Frame::decode(&started("other", 0).1.frames[0].body, CLUSTER).expect("a real frame")
    }

    #[test]
    fn receiving_new_writers_in_combined_frame() {
        const COUNT: usize = 800;
        let frames = combined(&from_other(), PackedCounters::default(), counter_state(COUNT as u64, 1));
        let (mut replica, _) = started("replica", 0);
        let (bytes, _) = temporary_bytes_of(|| replica.call(NOW_MS, |replica, turn| replica.receive(&frames, turn)));
        assert_eq!(replica.replica.store().writer_count(), COUNT);
        assert!(bytes <= 35 * COUNT, "{bytes} bytes");
    }

    #[test]
    fn receiving_packed_counter_delta() {
        const COUNT: usize = 5_000;
        let like = from_other();
        let (mut replica, _) = started("replica", 0);
        let mut known = Store::new();
        known.join(&counter_state(COUNT as u64, 1));
        let before = counter_state(COUNT as u64, 1).encode();
        replica.call(NOW_MS, |replica, turn| replica.load(&before, turn)).expect("the chunk is valid");
        let mut rest = counter_state(COUNT as u64, 2);
        let packed = PackedCounters::take(&mut rest, |writer| Some(known.head_bits(writer)));
        assert_eq!((packed.entry_count(), rest.parts.len()), (COUNT, 0));
        let frames = combined(&like, packed, rest);
        let (bytes, _) = temporary_bytes_of(|| replica.call(NOW_MS, |replica, turn| replica.receive(&frames, turn)));
        known.join(&counter_state(COUNT as u64, 2));
        assert_eq!(replica.replica.store().root(), known.root());
        // Allow 17 bytes per writer, because the receiver temporarily holds each writer's decoded
        // counter value and the result of looking up its abbreviated id.
        assert!(bytes <= 17 * COUNT, "{bytes} bytes");
    }

    #[test]
    fn serving_small_repair() {
        const COUNT: usize = 10_000;
        let (mut server, _) = started("server", 0);
        let mut chunk = counter_state(COUNT as u64, 1);
        let state = chunk.encode();
        server.call(NOW_MS, |replica, turn| replica.load(&state, turn)).expect("the chunk is valid");
        chunk.parts.truncate(COUNT - 1);
        let mut requester = Store::new();
        requester.join(&chunk);
        let want = RepairQuery::Sketched { sketch: requester.sketch(64, &DotSet::default()), gaps: DotSet::default() };
        let request = RepairRequest { session: 1, budget_bytes: 1 << 20, until_ms: NOW_MS + 1_000, query: want };
        let frames =
            [Frame { root: requester.root(), body: FrameBody::RepairRequest(request), ..from_other() }.encode(CLUSTER)];
        let (bytes, effects) =
            temporary_bytes_of(|| server.call(NOW_MS, |replica, turn| replica.receive(&frames, turn)));
        let response =
            effects.frames.iter().map(|frame| Frame::decode(&frame.body, CLUSTER).expect("a real frame").body);
        assert_eq!(response.map(|body| body.entry_count()).sum::<usize>(), 1);
        assert!(bytes <= 9 * COUNT, "{bytes} bytes");
    }

    /// Bootstraps a replica from a peer with `writers` writers of `writes` increments each. Returns
    /// the highest temporary memory of any call on the serving and on the bootstrapping replica.
    fn bootstrap(writers: u64, writes: u8) -> [usize; 2] {
        let (mut server, _) = started("server", 0);
        let state = counter_state(writers, writes).encode();
        server.call(NOW_MS, |replica, turn| replica.load(&state, turn)).expect("the chunk is valid");
        let (mut joiner, woken) = started("newcomer", 10_000);
        let bodies = |effects: Effects| effects.frames.into_iter().map(|frame| frame.body);
        let mut to_server: Vec<Vec<u8>> = bodies(woken).collect();
        let mut peaks = [0; 2];
        for now in (NOW_MS..).step_by(20).take(100) {
            let (bytes, responses) =
                temporary_bytes_of(|| server.call(now, |replica, turn| replica.receive(&to_server, turn)));
            peaks[0] = peaks[0].max(bytes);
            to_server.clear();
            let responses = bodies(responses).map(|body| vec![body]);
            for frames in responses.chain([vec![]]) {
                let (bytes, requests) =
                    temporary_bytes_of(|| joiner.call(now, |replica, turn| replica.receive(&frames, turn)));
                peaks[1] = peaks[1].max(bytes);
                to_server.extend(bodies(requests));
            }
        }
        assert_eq!(joiner.replica.store().root(), server.replica.store().root(), "the bootstrap completed");
        peaks
    }

    /// Bootstraps with 10,000 writers, and asserts the per-writer memory limits for the serving and
    /// the bootstrapping replica.
    fn check_bootstrap(writes: u8, [serving_max, joining_max]: [usize; 2]) {
        const COUNT: usize = 10_000;
        let [serving, joining] = bootstrap(COUNT as u64, writes);
        assert!(
            serving <= serving_max * COUNT && joining <= joining_max * COUNT,
            "{serving} bytes for serving, {joining} for bootstrapping"
        );
    }

    #[test]
    fn bootstrap_of_live_entries() {
        check_bootstrap(1, [25, 6]);
    }

    /// Each writer increments nine times, and each increment replaces the previous entry, which
    /// leaves eight removed dots per writer. The bootstrapping replica buffers removals until the
    /// whole state has arrived, so it is allowed more memory than in the test without removals.
    #[test]
    fn bootstrap_with_removed_entries() {
        check_bootstrap(9, [25, 140]);
    }
}
