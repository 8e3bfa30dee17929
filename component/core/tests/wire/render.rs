//! Renders decoded frames and chunks as the readable JSON in golden vectors. JSON names are spelled
//! out, so that the core's fields can be renamed. Structs are destructured in full, so that a new
//! field causes a compile error here.

use std::collections::BTreeSet;

use dayfly_core::api::SessionToken;
use dayfly_core::cell::{Cell, DataType};
use dayfly_core::chunk::{Chunk, ChunkEntries, ChunkEntry, ChunkPart};
use dayfly_core::codec::ByteWriter;
use dayfly_core::compact::{CompactDelta, WriterPrefix, WriterRef};
use dayfly_core::digest::Digest;
use dayfly_core::dot::{Dot, Era, WriterId};
use dayfly_core::frame::{
    Combined, FastRepair, FastRepairResult, Frame, FrameBody, OverlayDelta, RepairQuery, RepairRequest, RepairResponse,
    TreePosition,
};
use dayfly_core::intervals::Intervals;
use dayfly_core::member::{Member, MemberRecord, Roster};
use dayfly_core::packed::{PackedCounters, PackedGroup, PackedTotal};
use dayfly_core::short_dots::ShortDots;
use dayfly_core::snapshot::LogGrowth;
use dayfly_core::store::{Description, DotRange, Store};
use dayfly_core::types;
use serde_json::{Map, Value, json};

use crate::wire::vectors::to_hex;

/// The frame kinds, repair request kinds and data types that must each appear in at least one
/// vector.
pub const KINDS: [&str; 29] = [
    "beat",
    "wake",
    "delta",
    "ask for all",
    "ask by sketch",
    "ask by description",
    "answer",
    "members",
    "share",
    "combined",
    "tally",
    "snapshot due",
    "link",
    "ask for what was missed",
    "ask by brief sketch",
    "brief answer",
    "farewell",
    "gcounter",
    "pncounter",
    "gset",
    "orset",
    "rwset",
    "lwwregister",
    "mvregister",
    "ewflag",
    "dwflag",
    "maxregister",
    "minregister",
    "map",
];

/// Returns the items of [`KINDS`] that `frame` exercises.
pub fn kinds(frame: &Frame) -> BTreeSet<&'static str> {
    let mut kinds = BTreeSet::from([kind(&frame.body)]);
    if frame.sender.left {
        kinds.insert("farewell");
    }
    if matches!(&frame.body, FrameBody::Combined(combined) if !combined.packed.is_empty()) {
        kinds.insert("tally");
    }
    kinds
}

fn kind(body: &FrameBody) -> &'static str {
    match body {
        FrameBody::Heartbeat => "beat",
        FrameBody::Wake => "wake",
        FrameBody::Delta(_) => "delta",
        FrameBody::RepairRequest(repair_request) => match repair_request.query {
            RepairQuery::All { .. } => "ask for all",
            RepairQuery::Sketched { .. } => "ask by sketch",
            RepairQuery::Described { .. } => "ask by description",
            RepairQuery::Missed(_) => "ask for what was missed",
            RepairQuery::FastRepair { .. } => "ask by brief sketch",
        },
        FrameBody::RepairResponse(_) => "answer",
        FrameBody::Members(_) => "members",
        FrameBody::Share(_) => "share",
        FrameBody::Combined(..) => "combined",
        FrameBody::SnapshotDue => "snapshot due",
        FrameBody::Probe(_) => "probe",
        FrameBody::Handover(_) => "handover",
        FrameBody::Lease(_) => "lease",
        FrameBody::Fire(..) => "fire",
        FrameBody::Link(_) => "link",
        FrameBody::FastRepair(_) => "brief answer",
    }
}

/// Renders a frame's header and body.
pub fn frame(frame: &Frame) -> Value {
    let Frame { era: Era(era), sender, complete, root: value, log: LogGrowth { snapshot, bytes }, body } = frame;
    json!({
        "era": era,
        "sender": record(sender),
        "complete": complete,
        "root": root(*value),
        "log": { "snapshot": snapshot, "bytes": bytes },
        "says": kind(body),
        "body": match body {
            FrameBody::Heartbeat | FrameBody::Wake | FrameBody::SnapshotDue => Value::Null,
            FrameBody::Delta(writes) | FrameBody::Share(writes) | FrameBody::Lease(writes) => chunk(writes),
            FrameBody::Fire(name, id) => json!({ "trigger": name, "id": id }),
            FrameBody::Probe(number) => json!(number),
            FrameBody::Handover(it) => json!({
                "to": it.to, "number": it.number, "last": format!("{:?}", it.last), "counters": it.counters,
            }),
            FrameBody::RepairRequest(request) => repair_request(request),
            FrameBody::RepairResponse(response) => repair_response(response),
            FrameBody::Members(value) => members(value),
            FrameBody::Combined(Combined { members: value, packed: counts, chunk: writes }) => json!({
                "members": members(value), "tally": packed_counters(counts), "chunk": chunk(writes),
            }),
            FrameBody::Link(OverlayDelta { number, position: claim, chunk }) => json!({
                "number": number, "claim": claim.as_ref().map(self::claim), "chunk": compact_delta(chunk),
            }),
            FrameBody::FastRepair(FastRepair { session, result: outcome }) => json!({
                "session": session,
                "said": match outcome {
                    FastRepairResult::Inconclusive => json!("unclear"),
                    FastRepairResult::Missed(chunk) => json!({ "missed": compact_delta(chunk) }),
                    FastRepairResult::Lacking { gone, chunk } => json!({ "gone": short_dots(gone), "chunk": compact_delta(chunk) }),
                },
            }),
        },
    })
}

/// Renders a packed counter delta as encoded, with id prefixes in place of writer ids.
fn packed_counters(packed_counters: &PackedCounters) -> Value {
    let group = |group: &PackedGroup| {
        let count = |(head, PackedTotal { total, seq, reach, cell: of }): (&u32, &PackedTotal)| {
            let mut rendered = cell(&packed_counters.cells[usize::from(*of)]);
            let fields = [("seq", json!(seq)), ("reach", json!(reach)), ("total", json!(total))];
            rendered.extend(fields.map(|(name, value)| (name.to_owned(), value)));
            rendered.insert("head".into(), format!("{head:x}").into());
            Value::Object(rendered)
        };
        json!({
            "era": group.era.0, "head_bits": group.prefix_bits, "is_whole": group.covers_span, "check": group.check,
            "counts": group.prefixes.iter().zip(&group.counts).map(count).collect::<Vec<_>>(),
        })
    };
    packed_counters.groups.iter().map(group).collect()
}

fn claim(claim: &TreePosition) -> Value {
    let TreePosition { root, heartbeat: beat, distance, is_child } = claim;
    json!({ "root": root, "beat": beat, "distance": distance, "is_child": is_child })
}

/// Renders a compact delta as encoded, with an id prefix for each writer that is not named in full.
fn compact_delta(compact_delta: &CompactDelta) -> Value {
    let CompactDelta { cells, parts, check } = compact_delta;
    let part = |(name, context, entries): &(WriterRef, Intervals, ChunkEntries)| {
        let entry = |ChunkEntry { seq, cell: of, payload }: &ChunkEntry| {
            let mut rendered = cell(&cells[*of as usize]);
            rendered.insert("seq".into(), (*seq).into());
            rendered.insert("payload".into(), payload.escape_ascii().to_string().into());
            Value::Object(rendered)
        };
        json!({
            "writer": match name {
                WriterRef::Full(writer) => json!({ "id": id(*writer) }),
                WriterRef::WriterPrefix(WriterPrefix(head)) => json!({ "head": format!("{head:014x}") }),
            },
            "context": context.iter().map(|(low, high)| json!([low, high])).collect::<Vec<_>>(),
            "entries": entries.iter().map(entry).collect::<Vec<_>>(),
        })
    };
    json!({ "check": check, "parts": parts.iter().map(part).collect::<Vec<_>>() })
}

fn record(record: &MemberRecord) -> Value {
    let MemberRecord { name, incarnation, left, awake_until, host, region, zone } = record;
    json!({
        "name": name, "incarnation": incarnation, "left": left, "awake_until": awake_until.0,
        "host": host, "region": region, "zone": zone,
    })
}

fn members(members: &Roster) -> Value {
    let rendered = |(name, member): (&str, Member<'_>)| json!({ "record": record(&member.record(name)), "complete": member.complete });
    members.iter().map(rendered).collect()
}

fn repair_request(repair_request: &RepairRequest) -> Value {
    let RepairRequest { session, budget_bytes, until_ms, query: want } = repair_request;
    let want = match want {
        RepairQuery::All { ranges, members } => {
            json!({ "ranges": ranges.iter().map(range).collect::<Vec<_>>(), "members": members })
        }
        RepairQuery::Sketched { sketch, gaps } => {
            json!({ "sketch": to_hex(&sketch.to_bytes()), "gaps": dots(gaps.iter()) })
        }
        RepairQuery::Described { range: within, description: Description { seen, live } } => {
            json!({ "range": range(*within), "seen": dots(seen.iter()), "live": dots(live.iter()) })
        }
        RepairQuery::Missed(dots) => short_dots(dots),
        RepairQuery::FastRepair { layout, sketch } => json!({
            "word_bytes": layout.word_bytes(), "sketch": to_hex(&sketch.to_bytes_of(layout.word_bytes())),
        }),
    };
    json!({ "session": session, "budget_bytes": budget_bytes, "until": until_ms, "want": want })
}

/// Renders a list of dots with hashed writer ids as its encoded bytes, in hexadecimal.
fn short_dots(short_dots: &ShortDots) -> Value {
    let mut bytes = ByteWriter::new();
    short_dots.write(&mut bytes);
    json!({ "words": to_hex(&bytes.into_bytes()) })
}

fn repair_response(repair_response: &RepairResponse) -> Value {
    let RepairResponse { session, covers, last, undecoded, entries, outline, chunk: value } = repair_response;
    json!({
        "session": session, "covers": range(*covers), "last": last, "undecoded": undecoded, "entries": entries,
        "outline": outline.iter().copied().map(dot).collect::<Vec<_>>(), "chunk": chunk(value),
    })
}

/// Renders a chunk's causal context and live entries.
pub fn chunk(chunk: &Chunk) -> Value {
    let Chunk { cells, parts } = chunk;
    let context = dots(parts.iter().map(|ChunkPart { writer, context, entries: _ }| (*writer, context)));
    let entry = |writer: WriterId, ChunkEntry { seq, cell: of, payload }: &ChunkEntry| {
        let mut rendered = cell(&cells[*of as usize]);
        rendered.insert("dot".into(), format!("{}:{seq}", id(writer)).into());
        rendered.insert("payload".into(), payload.escape_ascii().to_string().into());
        Value::Object(rendered)
    };
    let entries = parts.iter().flat_map(|part| part.entries.iter().map(move |value| entry(part.writer, value)));
    json!({ "dots": context, "entries": entries.collect::<Vec<_>>() })
}

fn cell(cell: &Cell) -> Map<String, Value> {
    let Cell { name, key_type, path, leaf, generation } = cell;
    let mut rendered = Map::new();
    rendered.insert("key".into(), json!([key_type.name(), &**name]));
    if *key_type == DataType::Map {
        rendered.insert("field".into(), json!({ "path": path, "type": leaf.name() }));
    }
    if *generation > 0 {
        rendered.insert("generation".into(), json!(generation));
    }
    rendered
}

/// Renders every key of a store with its type and value.
pub fn values(store: &Store) -> Value {
    let cells = store.cells_from(&Cell::of_key("", DataType::GCounter));
    let keys: BTreeSet<(String, DataType)> = cells.map(|(cell, _)| (cell.name.to_string(), cell.key_type)).collect();
    let value = |(name, data_type): (String, DataType)| {
        let mut text = String::new();
        assert!(types::read(store, &name, data_type, &mut text), "a key that is listed exists");
        // Keep the value as text, since parsing it could lose numeric precision.
        json!([data_type.name(), name, text])
    };
    keys.into_iter().map(value).collect()
}

/// Renders a state digest as hexadecimal.
pub fn root(root: Digest) -> Value {
    format!("{:016x}{:016x}", root.0[0], root.0[1]).into()
}

/// Renders a session token as a list of `writer:seq` strings.
pub fn token(token: &SessionToken) -> Value {
    token.iter().map(|(writer, seq)| format!("{}:{}", id(writer), seq.0)).collect()
}

/// Renders each writer's dots as a list of intervals, such as `1-3 5`.
pub fn dots<'a>(dots: impl Iterator<Item = (WriterId, &'a Intervals)>) -> Value {
    let rendered = |(low, high)| if low == high { format!("{low}") } else { format!("{low}-{high}") };
    let spans = |intervals: &Intervals| intervals.iter().map(rendered).collect::<Vec<_>>().join(" ");
    Value::Object(dots.map(|(writer, intervals)| (id(writer), spans(intervals).into())).collect())
}

fn range(range: DotRange) -> Value {
    let DotRange { low, high } = range;
    json!({ "from": dot(low), "to": dot(high) })
}

fn dot(Dot { writer, seq }: Dot) -> String {
    format!("{}:{}", id(writer), seq.0)
}

fn id(WriterId(id): WriterId) -> String {
    format!("{id:032x}")
}
