//! The sample values from which new golden vectors are generated. Once a vector is committed, it is
//! authoritative: changing its sample has no effect, and new content needs a new name.

use dayfly_core::api::SessionToken;
use dayfly_core::catalog::SystemCatalog;
use dayfly_core::cell::{Cell, DataType};
use dayfly_core::chunk::{Chunk, ChunkEntry, ChunkPart, SEQ_END};
use dayfly_core::clock::Stamp;
use dayfly_core::compact::CompactDelta;
use dayfly_core::digest::Digest;
use dayfly_core::dot::{Dot, Era, Seq, WriterId};
use dayfly_core::frame::{
    Combined, FastRepair, FastRepairResult, Frame, FrameBody, Handover, OverlayDelta, RepairQuery, RepairRequest,
    RepairResponse, TreePosition,
};
use dayfly_core::intervals::{DotSet, Intervals};
use dayfly_core::json::{self, Json};
use dayfly_core::member::{MemberRecord, Roster};
use dayfly_core::packed::PackedCounters;
use dayfly_core::payload::fold::{self, CounterSum, CutoffProposal, Fold, GcProgress, Tails};
use dayfly_core::short_dots::{ShortDotLayout, ShortDots};
use dayfly_core::snapshot::LogGrowth;
use dayfly_core::store::{DotRange, DotRanges, Store, Write};
use dayfly_core::time::Timestamp;
use dayfly_core::types;
use dayfly_core::types::expiry::TtlSpec;
use dayfly_core::types::operation::Operation;
use serde_json::{Value, json};

use crate::wire::render;
use crate::wire::vectors::to_hex;

const CLUSTER: &str = "a-cluster";
/// Fixed writer ids: two from the same era, and one from the next.
const FIRST: WriterId = WriterId(0x0000_ec38_0123_4567_89ab_cdef_0011_2233);
const SECOND: WriterId = WriterId(0x0000_ec38_fedc_ba98_7654_3210_ffee_ddcc);
const THIRD: WriterId = WriterId(0x0000_ec39_0000_0000_0000_0000_0000_0007);

/// Returns every sample as a file name and the JSON content of its vector.
pub fn all() -> Vec<(String, Value)> {
    let chunks = [
        ("empty", Chunk::default()),
        ("every-type", every_type()),
        ("concurrent-writers", whole(&concurrent())),
        ("removals-alone", removals()),
        ("gaps", gaps()),
        ("long", long()),
    ];
    let tokens = [("empty", &[][..]), ("two-writers", &[(FIRST, 250), (THIRD, 1 << 33)])];
    let mut samples: Vec<(String, Value)> = Vec::new();
    samples.extend(chunks.into_iter().map(|(name, chunk)| (format!("chunk-{name}.json"), of_chunk(&chunk))));
    samples.extend(frames().into_iter().map(|(name, frame)| (format!("frame-{name}.json"), of_frame(&frame))));
    samples.extend(tokens.into_iter().map(|(name, dots)| (format!("token-{name}.json"), of_token(dots))));
    samples.push(("sketch.json".to_owned(), of_sketch()));
    samples
}

fn of_chunk(chunk: &Chunk) -> Value {
    let mut store = Store::new();
    store.join(chunk);
    json!({
        "kind": "chunk", "bytes": to_hex(&chunk.encode()), "chunk": render::chunk(chunk),
        "root": render::root(store.root()), "values": render::values(&store),
    })
}

fn of_frame(frame: &Frame) -> Value {
    json!({
        "kind": "frame", "cluster": CLUSTER, "bytes": to_hex(&frame.encode(CLUSTER)), "frame": render::frame(frame),
    })
}

fn of_token(dots: &[(WriterId, u64)]) -> Value {
    let mut token = SessionToken::default();
    dots.iter().for_each(|(writer, seq)| token.insert(*writer, Seq(*seq)));
    json!({ "kind": "token", "bytes": token.to_text(), "token": render::token(&token) })
}

/// Returns a golden vector that holds a state, its sketch, a second state, and the dots that the
/// first state lacks compared to the second.
fn of_sketch() -> Value {
    let (theirs, mut mine) = (concurrent(), concurrent());
    write(&mut mine, THIRD, DataType::GSet, "later", json!({ "add": [1, 2] }));
    write(&mut mine, FIRST, DataType::OrSet, "tags", json!({ "remove": ["red"] }));
    let sketch = theirs.sketch(32, &DotSet::default());
    let lack = mine.missing_by_sketch(&sketch, &DotSet::default()).expect("the difference is small");
    json!({
        "kind": "sketch", "state": to_hex(&whole(&theirs).encode()), "bytes": to_hex(&sketch.to_bytes()),
        "compared_with": to_hex(&whole(&mine).encode()), "lacks": render::dots(lack.dots.iter()),
    })
}

fn write(store: &mut Store, writer: WriterId, data_type: DataType, key: &str, operation: Value) {
    let operation = operation.to_string();
    let Ok(Json::Object(members)) = json::read(&operation) else { panic!("an operation is an object") };
    let operation = Operation::parse(data_type, members, false).expect("the type has this operation");
    // A hybrid logical timestamp in 2026 that increases with the number of entries.
    let stamp = Stamp((1_795_000_000_000 + store.entry_count() as u64) << 16 | 3);
    let mut write = Write::begin(store, writer, usize::MAX / 2);
    types::apply(&mut write, key, data_type, &operation, stamp).expect("there is room");
    write.commit();
}

fn whole(store: &Store) -> Chunk {
    store.walk_down(DotRange::ALL, None, usize::MAX).next().map(|piece| piece.chunk).unwrap_or_default()
}

/// Builds a delta that one replica sends directly to a neighbouring replica. The ids of the writers
/// in `known` are abbreviated, since the receiver already has them.
fn overlay_delta(number: u64, claim: Option<TreePosition>, chunk: &Chunk, known: &[WriterId]) -> FrameBody {
    FrameBody::Link(OverlayDelta {
        number,
        position: claim,
        chunk: CompactDelta::of(chunk.clone(), |writer| known.contains(&writer)),
    })
}

fn claim(is_child: bool) -> TreePosition {
    TreePosition { root: "replica-0".to_owned(), heartbeat: 1_795_000_000_007, distance: 3, is_child }
}

/// Returns a chunk with sibling map fields, one of which has been overwritten.
fn fields() -> Chunk {
    let mut store = Store::new();
    for (field, value) in [("k1", 1), ("k2", 2), ("k3", 3), ("k2", 4)] {
        let update = json!({ "update": { field: { "type": "maxregister", "set": value } } });
        write(&mut store, FIRST, DataType::Map, "fields", update);
    }
    whole(&store)
}

fn every_type() -> Chunk {
    let mut store = Store::new();
    let nested = json!({
        "update": {
            "visits": { "type": "gcounter", "increment": 300 },
            "by-day": { "type": "map", "update": { "mon": { "type": "pncounter", "decrement": 7 } } },
            "tags": { "type": "orset", "add": ["a", "b"] },
            "open": { "type": "ewflag", "enable": true },
        }
    });
    let writes = [
        (DataType::GCounter, json!({ "increment": 3 })),
        (DataType::PnCounter, json!({ "increment": 70_000 })),
        (DataType::PnCounter, json!({ "decrement": 5_000_000_000_u64 })),
        (DataType::GSet, json!({ "add": ["x", 1, null, { "b": [true], "a": 0.5 }] })),
        (DataType::OrSet, json!({ "add": ["red", "größer"] })),
        (DataType::RwSet, json!({ "add": ["in", "out"] })),
        (DataType::RwSet, json!({ "remove": ["out"] })),
        (DataType::LwwRegister, json!({ "set": { "text": "\u{1f331} \"quoted\"\n" } })),
        (DataType::MvRegister, json!({ "set": [1, "two"] })),
        (DataType::EwFlag, json!({ "enable": true })),
        (DataType::DwFlag, json!({ "disable": true })),
        (DataType::MaxRegister, json!({ "set": u64::MAX })),
        (DataType::MinRegister, json!({ "set": -2.5 })),
        (DataType::Map, nested),
    ];
    for (data_type, operation) in writes {
        write(&mut store, FIRST, data_type, "a key/ä", operation);
    }
    whole(&store)
}

/// Returns a store with two concurrent writers, and a third that has seen both.
fn concurrent() -> Store {
    let (mut left, mut right) = (Store::new(), Store::new());
    for (store, writer, number) in [(&mut left, FIRST, 1), (&mut right, SECOND, 2)] {
        write(store, writer, DataType::GCounter, "visits", json!({ "increment": number }));
        write(store, writer, DataType::OrSet, "tags", json!({ "add": ["red", format!("of {number}")] }));
        write(store, writer, DataType::MvRegister, "note", json!({ "set": format!("note {number}") }));
        write(store, writer, DataType::LwwRegister, "last", json!({ "set": number }));
        write(
            store,
            writer,
            DataType::RwSet,
            "guests",
            json!({ (if number == 1 { "add" } else { "remove" }): ["eve"] }),
        );
        write(
            store,
            writer,
            DataType::DwFlag,
            "open",
            json!({ (if number == 1 { "enable" } else { "disable" }): true }),
        );
        write(store, writer, DataType::MaxRegister, "most", json!({ "set": number }));
    }
    left.join(&whole(&right));
    write(&mut left, THIRD, DataType::OrSet, "tags", json!({ "remove": ["of 2"] }));
    write(&mut left, THIRD, DataType::MvRegister, "settled", json!({ "set": "both" }));
    left
}

/// Returns a merged broadcast whose writers exercise each case of the compact counter encoding: one
/// counter, many increments, a decrement, two counters, a large value, and a register write.
fn packed_counters() -> Combined {
    let (mut known, mut included) = (Store::new(), DotSet::default());
    for number in 0..24_u128 {
        let writer = WriterId((if number < 20 { FIRST } else { THIRD }).0 ^ (number * 0x9e37_79b9_7f4a_7c15_f39c_0f2b));
        let count = |store: &mut Store, key: &str, by: u64| {
            write(store, writer, DataType::GCounter, key, json!({ "increment": by }));
        };
        count(&mut known, "shown", 1 + number as u64);
        match number % 6 {
            0 => count(&mut known, "shown", 1),
            1 => (0..40).for_each(|_| count(&mut known, "shown", 2)),
            2 => write(&mut known, writer, DataType::PnCounter, "stock", json!({ "decrement": number as u64 })),
            3 => {
                count(&mut known, "clicked", 1);
                count(&mut known, "shown", 1);
            }
            4 => count(&mut known, "shown", 5_000_000_000),
            _ => write(&mut known, writer, DataType::LwwRegister, "seen", json!({ "set": number as u64 })),
        }
        // Include all dots of the first 12 writers, and only the last dot of the others.
        let last = known.seen(writer).expect("it wrote").max();
        included.insert_span(writer, if number < 12 { 1 } else { last }, last);
    }
    let mut chunk = known.extract(&included);
    let packed_counters = PackedCounters::take(&mut chunk, |writer| Some(known.head_bits(writer)));
    Combined { members: Roster::default(), packed: packed_counters, chunk }
}

/// Returns a chunk with a causal context but no live entries.
fn removals() -> Chunk {
    let mut store = Store::new();
    write(&mut store, FIRST, DataType::OrSet, "tags", json!({ "add": ["a", "b", "c"] }));
    write(&mut store, FIRST, DataType::OrSet, "tags", json!({ "remove": ["a", "b", "c"] }));
    whole(&store)
}

/// Returns a chunk of two writers whose causal context has gaps, and where only some intervals have
/// entries.
fn gaps() -> Chunk {
    let mut store = Store::new();
    for number in 0..40_u64 {
        let writer = if number % 3 == 0 { SECOND } else { FIRST };
        write(&mut store, writer, DataType::GSet, &format!("set {}", number % 4), json!({ "add": [number] }));
        write(&mut store, writer, DataType::LwwRegister, "newest", json!({ "set": number }));
    }
    let mut dots = DotSet::default();
    for (writer, low, high) in [(FIRST, 1, 1), (FIRST, 3, 9), (FIRST, 20, 44), (SECOND, 2, 2), (SECOND, 12, 13)] {
        dots.insert_span(writer, low, high);
    }
    store.extract(&dots)
}

/// Returns a chunk with numbers on both sides of each varint length boundary, and the highest valid
/// sequence number.
fn long() -> Chunk {
    let text = |length: usize| format!("\"{}\"", "x".repeat(length)).into_bytes();
    let entry = |seq, cell, payload: Vec<u8>| ChunkEntry { seq, cell, payload: payload[..].into() };
    let entries = vec![
        entry(250, 0, text(248)),
        entry(251, 1, text(249)),
        entry(65_536, 0, text(0)),
        entry(1 << 32, 1, text(1)),
        entry(SEQ_END - 1, 0, text(700)),
    ];
    let mut context = Intervals::span(250, 251);
    for (low, high) in [(65_535, 65_536), (1 << 32, 1 << 32), (SEQ_END - 300, SEQ_END - 1)] {
        context.insert_span(low, high);
    }
    let key = "k".repeat(251);
    Chunk {
        cells: vec![Cell::of_key(&key, DataType::OrSet), Cell::of_key("short", DataType::MvRegister)],
        parts: vec![ChunkPart { writer: SECOND, context, entries: entries.into() }],
    }
}

fn record(name: &str) -> MemberRecord {
    MemberRecord {
        name: name.to_owned(),
        incarnation: 1_795_000_000_123,
        left: false,
        awake_until: Timestamp(1_795_000_060_000),
        host: "native".into(),
        region: "eu-west-1".into(),
        zone: "a".into(),
    }
}

fn members() -> Roster {
    let bare = MemberRecord { host: "".into(), region: "".into(), zone: "".into(), incarnation: 0, ..record("x") };
    let later = MemberRecord {
        incarnation: 1_795_000_000_100,
        awake_until: Timestamp(1_795_000_180_000),
        ..record("replica-3")
    };
    Roster::of(&[
        (record("replica-1"), true),
        (MemberRecord { left: true, host: "lambda".into(), ..record("replica.2_b") }, false),
        (later, true),
        (MemberRecord { awake_until: Timestamp(0), ..bare }, true),
    ])
}

fn dot(writer: WriterId, seq: u64) -> Dot {
    Dot { writer, seq: Seq(seq) }
}

fn ranges() -> DotRanges {
    [DotRange { low: dot(FIRST, 1), high: dot(FIRST, 300) }, DotRange { low: dot(SECOND, 5), high: dot(THIRD, 70_000) }]
        .into_iter()
        .collect()
}

fn repair_request(query: RepairQuery) -> FrameBody {
    FrameBody::RepairRequest(RepairRequest {
        session: 0xfedc_ba98_7654_3210,
        budget_bytes: 262_144,
        until_ms: 1_795_000_002_000,
        query,
    })
}

fn frames() -> Vec<(&'static str, Frame)> {
    let frame = |body| Frame {
        era: Era(0xec38),
        sender: record("replica-1"),
        complete: true,
        root: Digest([0x0123_4567_89ab_cdef, 0xfeed_f00d_0000_0001]),
        log: LogGrowth::default(),
        body,
    };
    let state = concurrent();
    let mut gaps = DotSet::default();
    for (writer, low, high) in [(FIRST, 2, 4), (FIRST, 9, 9), (THIRD, 1, 251)] {
        gaps.insert_span(writer, low, high);
    }
    let within = DotRange { low: dot(FIRST, 2), high: dot(SECOND, 4) };
    let repair_response = |last, undecoded, outline, chunk| {
        FrameBody::RepairResponse(RepairResponse {
            session: 251,
            covers: within,
            last,
            undecoded,
            entries: 65_536,
            outline,
            chunk,
        })
    };
    let mut leaving = frame(FrameBody::Heartbeat);
    leaving.sender.left = true;
    let mut logged = frame(FrameBody::Heartbeat);
    logged.log = LogGrowth { snapshot: 1_794_999_000_000, bytes: 5_000_000 };
    let (layout, sketch) = state.compact_sketch(5);
    let fast_repair = |outcome| FrameBody::FastRepair(FastRepair { session: 251, result: outcome });
    let compact = |chunk: &Chunk| CompactDelta::of(chunk.clone(), |writer| writer == FIRST);
    let short_dots = |dots: &[Dot]| ShortDots::of(ShortDotLayout::for_seqs_to(251), dots);
    let mut joiner = frame(FrameBody::Wake);
    joiner.complete = false;
    joiner.root = Digest::default();
    vec![
        ("beat", frame(FrameBody::Heartbeat)),
        ("beat-farewell", leaving),
        ("beat-with-log", logged),
        ("wake-of-a-newcomer", joiner),
        ("delta", frame(FrameBody::Delta(every_type()))),
        ("delta-removals", frame(FrameBody::Delta(removals()))),
        ("ask-for-all", frame(repair_request(RepairQuery::All { ranges: DotRanges::all(), members: true }))),
        ("ask-for-ranges", frame(repair_request(RepairQuery::All { ranges: ranges(), members: false }))),
        (
            "ask-by-sketch",
            frame(repair_request(RepairQuery::Sketched { sketch: state.sketch(12, &gaps), gaps: gaps.clone() })),
        ),
        (
            "ask-by-empty-sketch",
            frame(repair_request(RepairQuery::Sketched { sketch: state.sketch(0, &gaps), gaps: DotSet::default() })),
        ),
        (
            "ask-by-description",
            frame(repair_request(RepairQuery::Described { range: within, description: state.describe(within) })),
        ),
        ("answer", frame(repair_response(false, false, vec![dot(FIRST, 4), dot(SECOND, 1)], whole(&state)))),
        ("answer-last-and-empty", frame(repair_response(true, false, Vec::new(), Chunk::default()))),
        ("answer-undecoded", frame(repair_response(true, true, Vec::new(), Chunk::default()))),
        ("members", frame(FrameBody::Members(members()))),
        ("members-none", frame(FrameBody::Members(Roster::default()))),
        ("share", frame(FrameBody::Share(self::gaps()))),
        ("share-of-nothing", frame(FrameBody::Share(Chunk::default()))),
        (
            "combined",
            frame(FrameBody::Combined(Combined { members: members(), chunk: whole(&state), ..Combined::default() })),
        ),
        ("combined-members-alone", frame(FrameBody::Combined(Combined { members: members(), ..Combined::default() }))),
        ("combined-tally", frame(FrameBody::Combined(packed_counters()))),
        ("probe", frame(FrameBody::Probe(251))),
        (
            "handover",
            frame(FrameBody::Handover(Handover {
                to: 7,
                number: 1 << 40,
                last: dot(FIRST, 9),
                counters: [3, 1 << 31].into(),
            })),
        ),
        ("delta-folding", frame(FrameBody::Delta(folding()))),
        ("delta-programs", frame(FrameBody::Delta(programs()))),
        ("link-programs", frame(overlay_delta(11, None, &programs(), &[]))),
        ("delta-generations", frame(FrameBody::Delta(generations()))),
        ("link-generations", frame(overlay_delta(12, None, &generations(), &[]))),
        ("lease", frame(FrameBody::Lease(lease()))),
        ("fire", frame(FrameBody::Fire("ad/1".to_owned(), 1 << 60))),
        ("snapshot-due", frame(FrameBody::SnapshotDue)),
        ("link", frame(overlay_delta(7, Some(claim(true)), &whole(&state), &[FIRST]))),
        ("link-every-type", frame(overlay_delta(251, None, &every_type(), &[]))),
        ("link-gaps", frame(overlay_delta(8, None, &self::gaps(), &[FIRST, SECOND, THIRD]))),
        ("link-removals", frame(overlay_delta(9, None, &removals(), &[SECOND]))),
        ("link-fields", frame(overlay_delta(10, None, &fields(), &[FIRST]))),
        ("link-of-nothing", frame(overlay_delta(0, Some(claim(false)), &Chunk::default(), &[]))),
        (
            "ask-for-missed",
            frame(repair_request(RepairQuery::Missed(short_dots(&[dot(FIRST, 2), dot(FIRST, 9), dot(THIRD, 251)])))),
        ),
        ("ask-by-brief-sketch", frame(repair_request(RepairQuery::FastRepair { layout, sketch }))),
        ("near-unclear", frame(fast_repair(FastRepairResult::Inconclusive))),
        ("near-missed", frame(fast_repair(FastRepairResult::Missed(compact(&self::gaps()))))),
        (
            "near-lacking",
            frame(fast_repair(FastRepairResult::Lacking {
                gone: short_dots(&[dot(SECOND, 3)]),
                chunk: compact(&whole(&state)),
            })),
        ),
        (
            "near-lacking-nothing",
            frame(fast_repair(FastRepairResult::Lacking { gone: short_dots(&[]), chunk: CompactDelta::default() })),
        ),
    ]
}

/// Returns a chunk with every kind of entry that folding creates.
fn folding() -> Chunk {
    let (until, seen, leaf) = (SECOND.rank(), Digest([1, u64::MAX]), DataType::PnCounter);
    let ranks = || [(1, 7), (9, FIRST.rank())].into_iter().collect();
    let sum = CounterSum { leaf, anchor: SECOND, from: FIRST.rank(), totals: -(1 << 70), deducted: 3 };
    let mut store = Store::new();
    let mut write = Write::begin(&mut store, THIRD, usize::MAX);
    for (cell, entry) in [
        (Cell::of_key("stock", leaf).sums(), Fold::CounterSum(sum)),
        (
            fold::state_cell(),
            Fold::CutoffProposal(CutoffProposal { at: Timestamp(1 << 40), until, seen, empty: ranks() }),
        ),
        (fold::state_cell(), Fold::GcProgress(GcProgress { until, retired: 300, seen })),
        (fold::state_cell(), Fold::Tails(Tails { from: 0, until, last: [(7, 1), (FIRST.rank(), 251)].into() })),
        (fold::state_cell(), Fold::Retired { origin: 1, ranks: ranks() }),
    ] {
        write.put(&cell, &entry.payload()).expect("there is room");
    }
    write.commit();
    whole(&store)
}

/// Returns a chunk with a `bcounter`, a `lexcounter`, a two-phase set and a pair. It also has the
/// entries that store a view definition, a trigger definition and the record of that trigger
/// firing.
fn programs() -> Chunk {
    let record = |catalog, text: &str| (DataType::Catalog, Operation::Record(catalog, Some(text.to_owned())));
    let in_pair = vec![("fst".to_owned(), DataType::LexCounter, Operation::Decrement(2))];
    let mut store = Store::new();
    let mut write = Write::begin(&mut store, FIRST, usize::MAX);
    for (data_type, operation) in [
        (DataType::BCounter, Operation::Increment(5)),
        (DataType::LexCounter, Operation::Decrement(300)),
        (DataType::TwoPSet, Operation::Remove(vec!["1".to_owned()])),
        (DataType::Pair, Operation::Update(in_pair)),
        record(SystemCatalog::Views, r#"{"from":{"prefix":""}}"#),
        record(SystemCatalog::Triggers, r#"{"call":{"url":"http://a/"},"when":{"until":[],"view":"it"}}"#),
        record(SystemCatalog::Runs, r#"{"is_done":true,"attempts":1,"error":null,"at":7,"id":9}"#),
    ] {
        types::apply(&mut write, "it", data_type, &operation, Stamp(1 << 40)).expect("the operation is valid");
    }
    write.commit();
    whole(&store)
}

/// Returns a chunk with the TTL encodings added in feature version 6: a generation number on a key
/// or field, a deadline with a time span, and a `Cover` entry, which lists entries that expire
/// together.
fn generations() -> Chunk {
    let expiring = |operation| Operation::WithTtl(Box::new(operation), TtlSpec::In(1_000));
    let field = |name: &str| (name.to_owned(), DataType::PnCounter, Operation::Decrement(2));
    let mut store = Store::new();
    for (writer, ms, data_type, operation) in [
        (FIRST, 0, DataType::GCounter, Operation::Increment(5)),
        (SECOND, 10, DataType::GCounter, expiring(Operation::Increment(1))),
        (SECOND, 2_000, DataType::GCounter, Operation::Increment(1)),
        (SECOND, 2_000, DataType::Map, expiring(Operation::Update(vec![field("a"), field("b")]))),
    ] {
        let now = Timestamp((1 << 40) + ms);
        store.set_time(now);
        let mut write = Write::begin(&mut store, writer, usize::MAX);
        types::apply(&mut write, "it", data_type, &operation, Stamp::at(now)).expect("the operation is valid");
        write.commit();
    }
    whole(&store)
}

fn lease() -> Chunk {
    let mut store = Store::new();
    let mut write = Write::begin(&mut store, SECOND, usize::MAX);
    types::rights::lease(&mut write, &("stock".to_owned(), 3), Timestamp(1 << 40), false).expect("there is room");
    write.commit();
    whole(&store)
}
