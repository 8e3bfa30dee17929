//! Proptest strategies for frames of every kind, and for corrupting their encodings.

use std::collections::BTreeSet;

use dayfly_core::compact::CompactDelta;
use dayfly_core::digest::Digest;
use dayfly_core::dot::{Dot, Era, Seq, WriterId};
use dayfly_core::frame::{
    Combined, FastRepair, FastRepairResult, Frame, FrameBody, Handover, OverlayDelta, RepairQuery, RepairRequest,
    RepairResponse, TreePosition,
};
use dayfly_core::intervals::{DotSet, Intervals};
use dayfly_core::member::{MemberRecord, Roster};
use dayfly_core::packed::PackedCounters;
use dayfly_core::short_dots::{ShortDotLayout, ShortDots};
use dayfly_core::sketch::Sketch;
use dayfly_core::snapshot::LogGrowth;
use dayfly_core::store::{Description, DotRange, DotRanges, Store};
use dayfly_core::time::Timestamp;
use proptest::prelude::*;
use proptest::sample::Index;

use crate::properties::execution::Execution;
use crate::properties::history::any_history;

/// The cluster name with which test frames are encoded.
pub const CLUSTER: &str = "a-cluster";

/// Generates a frame of any kind. Any state that it carries comes from running random writes and
/// syncs on several stores.
pub fn frame() -> impl Strategy<Value = Frame> {
    let mark = (number(), number()).prop_map(|(snapshot, bytes)| LogGrowth { snapshot, bytes });
    let head = (any::<u32>(), record(), any::<bool>(), any::<[u64; 2]>(), mark);
    (head, body()).prop_map(|((era, sender, complete, root, log), body)| Frame {
        era: Era(era),
        sender,
        complete,
        root: Digest(root),
        log,
        body,
    })
}

fn body() -> impl Strategy<Value = FrameBody> {
    prop_oneof![
        1 => Just(FrameBody::Heartbeat),
        1 => Just(FrameBody::Wake),
        3 => chunk().prop_map(FrameBody::Delta),
        4 => repair_request().prop_map(FrameBody::RepairRequest),
        2 => repair_response().prop_map(FrameBody::RepairResponse),
        1 => members().prop_map(FrameBody::Members),
        1 => chunk().prop_map(FrameBody::Share),
        1 => combined().prop_map(FrameBody::Combined),
        1 => Just(FrameBody::SnapshotDue),
        1 => chunk().prop_map(FrameBody::Lease),
        1 => (".{0,8}", any::<u64>()).prop_map(|(name, id)| FrameBody::Fire(name, id)),
        1 => any::<u64>().prop_map(FrameBody::Probe),
        1 => (any::<(u64, u64, u128, u64)>(), any::<BTreeSet<u32>>()).prop_map(|((to, number, id, seq), counters)| {
            FrameBody::Handover(Handover { to, number, last: Dot { writer: WriterId(id), seq: Seq(seq) }, counters })
        }),
        3 => overlay_delta().prop_map(FrameBody::Link),
        3 => fast_repair().prop_map(FrameBody::FastRepair),
    ]
}

fn fast_repair() -> impl Strategy<Value = FastRepair> {
    let outcome = prop_oneof![
        Just(FastRepairResult::Inconclusive),
        overlay_delta().prop_map(|overlay_delta| FastRepairResult::Missed(overlay_delta.chunk)),
        (short_dots(), overlay_delta())
            .prop_map(|(gone, overlay_delta)| FastRepairResult::Lacking { gone, chunk: overlay_delta.chunk }),
    ];
    (number(), outcome).prop_map(|(session, outcome)| FastRepair { session, result: outcome })
}

fn short_dots() -> impl Strategy<Value = ShortDots> {
    prop::collection::vec((any::<u128>(), 1..1_u64 << 36), 0..9).prop_map(|dots| {
        let dots: Vec<Dot> =
            dots.into_iter().map(|(writer, seq)| Dot { writer: WriterId(writer), seq: Seq(seq) }).collect();
        ShortDots::of(ShortDotLayout::for_seqs_to(dots.iter().map(|dot| dot.seq.0).max().unwrap_or(1)), &dots)
    })
}

fn overlay_delta() -> impl Strategy<Value = OverlayDelta> {
    let claim = ("[a-z0-9_.-]{1,64}", number(), any::<u32>(), any::<bool>())
        .prop_map(|(root, heartbeat, distance, is_child)| TreePosition { root, heartbeat, distance, is_child });
    (number(), prop::option::of(claim), chunk(), any::<u64>()).prop_map(|(number, claim, chunk, known)| {
        let mut nth = 0;
        let chunk = CompactDelta::of(chunk, |_| {
            nth += 1;
            known >> (nth % 64) & 1 == 1
        });
        OverlayDelta { number, position: claim, chunk }
    })
}

fn combined() -> impl Strategy<Value = Combined> {
    (members(), chunk()).prop_map(|(members, mut chunk)| {
        let mut known = Store::new();
        known.join(&chunk);
        let packed = PackedCounters::take(&mut chunk, |writer| Some(known.head_bits(writer)));
        Combined { members, packed, chunk }
    })
}

fn members() -> impl Strategy<Value = Roster> {
    // Give some members the same host, region and zone, to exercise the encoding of shared
    // attributes.
    let record = (record(), any::<bool>(), prop::option::of(0..3_u8)).prop_map(|(mut record, complete, zone)| {
        if let Some(zone) = zone {
            (record.host, record.region, record.zone) = ("native".into(), "".into(), format!("{zone}").into());
        }
        (record, complete)
    });
    prop::collection::vec(record, 0..12).prop_map(|records| Roster::of(&records))
}

/// Generates a chunk of the state that results from running random writes and syncs on several
/// stores.
pub fn chunk() -> impl Strategy<Value = dayfly_core::chunk::Chunk> {
    (any_history(), any::<Index>()).prop_map(|(history, which)| which.get(&Execution::of(&history).chunks()).clone())
}

/// Generates numbers near the boundaries at which the varint encoding changes length.
fn number() -> impl Strategy<Value = u64> {
    prop_oneof![
        4 => 0..300_u64,
        1 => Just(250_u64), 1 => Just(251), 1 => 0xfff0..0x1_0010_u64, 1 => 0xffff_fff0..0x1_0000_0010_u64, 1 => any::<u64>(),
    ]
}

fn record() -> impl Strategy<Value = MemberRecord> {
    let texts = ("[a-z0-9_.-]{1,64}", "\\PC{0,8}", "\\PC{0,8}", "[a-z]{0,32}");
    (texts, number(), any::<bool>(), number()).prop_map(
        |((name, host, region, zone), incarnation, left, awake_until)| MemberRecord {
            name,
            incarnation,
            left,
            awake_until: Timestamp(awake_until),
            host: host.into(),
            region: region.into(),
            zone: zone.into(),
        },
    )
}

fn dot() -> impl Strategy<Value = Dot> {
    let writer = prop_oneof![(0..4_u128).boxed(), any::<u128>().boxed()];
    (writer, number()).prop_map(|(writer, seq)| Dot { writer: WriterId(writer), seq: Seq(seq) })
}

fn range() -> impl Strategy<Value = DotRange> {
    (dot(), dot()).prop_map(|(one, other)| {
        let range = DotRange { low: one.min(other), high: one.max(other) };
        if range.is_empty() { DotRange::ALL } else { range }
    })
}

/// Generates an arbitrary set of dots that a frame can encode.
fn dot_set() -> impl Strategy<Value = DotSet> {
    let span = (1..200_u64, prop_oneof![3 => 0..3_u64, 1 => 200..70_000_u64]).prop_map(|(low, more)| (low, low + more));
    let seqs = prop::collection::vec(span, 0..5).prop_map(|spans| spans.into_iter().collect::<Intervals>());
    prop::collection::vec((any::<u128>().prop_map(WriterId), seqs), 0..4)
        .prop_map(|writers| writers.into_iter().collect())
}

fn repair_request() -> impl Strategy<Value = RepairRequest> {
    let want = prop_oneof![
        (prop::collection::vec(range(), 0..4), any::<bool>())
            .prop_map(|(ranges, members)| RepairQuery::All { ranges: DotRanges::from_iter(ranges), members }),
        (prop::collection::vec(any::<u64>(), 0..9), 0..60_usize, dot_set()).prop_map(|(items, symbols, gaps)| {
            RepairQuery::Sketched { sketch: Sketch::of(items.into_iter(), symbols), gaps }
        }),
        (range(), dot_set(), dot_set())
            .prop_map(|(range, seen, live)| RepairQuery::Described { range, description: Description { seen, live } }),
        short_dots().prop_map(RepairQuery::Missed),
        (prop::collection::vec(any::<u32>(), 0..9), 0..60_usize, 1..200_u64).prop_map(|(items, symbols, greatest)| {
            let layout = ShortDotLayout::for_seqs_to(greatest);
            let items = items.into_iter().map(|item| u64::from(item) % (1 << (8 * layout.word_bytes())));
            RepairQuery::FastRepair { layout, sketch: Sketch::of(items, symbols) }
        }),
    ];
    (number(), any::<u32>(), number(), want).prop_map(|(session, budget_bytes, until_ms, want)| RepairRequest {
        session,
        budget_bytes,
        until_ms,
        query: want,
    })
}

fn repair_response() -> impl Strategy<Value = RepairResponse> {
    ([number(), number()], range(), any::<[bool; 2]>(), prop::collection::vec(dot(), 0..5), chunk()).prop_map(
        |([session, entries], covers, [last, undecoded], outline, chunk)| RepairResponse {
            session,
            covers,
            last,
            undecoded,
            entries,
            outline,
            chunk,
        },
    )
}

/// A corruption of encoded bytes, as a faulty network or a malicious sender might cause.
#[derive(Clone, Debug)]
pub enum ByteMutation {
    Flip(Index, u8),
    Truncate(Index),
    Insert(Index, u8),
    Remove(Index),
    Repeat(Index, Index),
}

/// Generates one to three mutations.
pub fn mutations() -> impl Strategy<Value = Vec<ByteMutation>> {
    let byte = prop_oneof![any::<u8>(), (0..8_u32).prop_map(|bit| 1 << bit), Just(0xff)];
    let one = prop_oneof![
        6 => (any::<Index>(), byte.clone()).prop_map(|(at, mask)| ByteMutation::Flip(at, mask)),
        1 => any::<Index>().prop_map(ByteMutation::Truncate),
        2 => (any::<Index>(), byte).prop_map(|(at, byte)| ByteMutation::Insert(at, byte)),
        2 => any::<Index>().prop_map(ByteMutation::Remove),
        1 => (any::<Index>(), any::<Index>()).prop_map(|(from, to)| ByteMutation::Repeat(from, to)),
    ];
    prop::collection::vec(one, 1..4)
}

/// Applies `mutations` to `bytes` in order.
pub fn mutate(bytes: &mut Vec<u8>, mutations: &[ByteMutation]) {
    for mutation in mutations {
        let len = bytes.len();
        match mutation {
            _ if len == 0 => {}
            ByteMutation::Flip(at, mask) => bytes[at.index(len)] ^= *mask,
            ByteMutation::Truncate(at) => bytes.truncate(at.index(len)),
            ByteMutation::Insert(at, byte) => bytes.insert(at.index(len), *byte),
            ByteMutation::Remove(at) => drop(bytes.remove(at.index(len))),
            ByteMutation::Repeat(from, to) => {
                let (from, to) = (from.index(len), to.index(len));
                bytes.extend_from_within(from.min(to)..from.max(to));
            }
        }
    }
}
