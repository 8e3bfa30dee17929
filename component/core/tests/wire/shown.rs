//! Renders decoded frames and chunks as the readable JSON in golden vectors. JSON names are spelled
//! out, so that the core's fields can be renamed. Structs are destructured in full, so that a new
//! field causes a compile error here.

use std::collections::BTreeSet;

use dayfly_core::api::Token;
use dayfly_core::brief::{Brief, Head, Name};
use dayfly_core::cell::{Cell, DataType};
use dayfly_core::chunk::{Chunk, ChunkEntries, ChunkEntry, ChunkPart};
use dayfly_core::codec::Writer;
use dayfly_core::digest::Digest;
use dayfly_core::dot::{Dot, Era, WriterId};
use dayfly_core::frame::{Answer, Ask, Body, Claim, Combined, Frame, Near, OverlayDelta, Said, Want};
use dayfly_core::intervals::Intervals;
use dayfly_core::member::{Member, Record, Roster};
use dayfly_core::snapshot::LogMark;
use dayfly_core::store::{Description, Range, Store};
use dayfly_core::tally::{Count, Group, Tally};
use dayfly_core::types;
use dayfly_core::words::Words;
use serde_json::{Map, Value, json};

use crate::folder::to_hex;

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
    if matches!(&frame.body, Body::Combined(combined) if !combined.tally.is_empty()) {
        kinds.insert("tally");
    }
    kinds
}

fn kind(body: &Body) -> &'static str {
    match body {
        Body::Beat => "beat",
        Body::Wake => "wake",
        Body::Delta(_) => "delta",
        Body::Ask(ask) => match ask.want {
            Want::All { .. } => "ask for all",
            Want::Sketched { .. } => "ask by sketch",
            Want::Described { .. } => "ask by description",
            Want::Missed(_) => "ask for what was missed",
            Want::Near { .. } => "ask by brief sketch",
        },
        Body::Answer(_) => "answer",
        Body::Members(_) => "members",
        Body::Share(_) => "share",
        Body::Combined(..) => "combined",
        Body::SnapshotDue => "snapshot due",
        Body::Probe(_) => "probe",
        Body::Handover(_) => "handover",
        Body::Lease(_) => "lease",
        Body::Fire(..) => "fire",
        Body::Link(_) => "link",
        Body::Near(_) => "brief answer",
    }
}

/// Renders a frame's header and body.
pub fn frame(frame: &Frame) -> Value {
    let Frame { era: Era(era), sender, complete, root: told, log: LogMark { snapshot, bytes }, body } = frame;
    json!({
        "era": era,
        "sender": record(sender),
        "complete": complete,
        "root": root(*told),
        "log": { "snapshot": snapshot, "bytes": bytes },
        "says": kind(body),
        "body": match body {
            Body::Beat | Body::Wake | Body::SnapshotDue => Value::Null,
            Body::Delta(writes) | Body::Share(writes) | Body::Lease(writes) => chunk(writes),
            Body::Fire(name, id) => json!({ "trigger": name, "id": id }),
            Body::Probe(number) => json!(number),
            Body::Handover(it) => json!({
                "to": it.to, "number": it.number, "last": format!("{:?}", it.last), "counters": it.counters,
            }),
            Body::Ask(asked) => ask(asked),
            Body::Answer(answered) => answer(answered),
            Body::Members(told) => members(told),
            Body::Combined(Combined { members: told, tally: counts, chunk: writes }) => json!({
                "members": members(told), "tally": tally(counts), "chunk": chunk(writes),
            }),
            Body::Link(OverlayDelta { number, claim, chunk }) => json!({
                "number": number, "claim": claim.as_ref().map(self::claim), "chunk": brief(chunk),
            }),
            Body::Near(Near { session, said }) => json!({
                "session": session,
                "said": match said {
                    Said::Unclear => json!("unclear"),
                    Said::Missed(chunk) => json!({ "missed": brief(chunk) }),
                    Said::Lacking { gone, chunk } => json!({ "gone": words(gone), "chunk": brief(chunk) }),
                },
            }),
        },
    })
}

/// Renders a packed counter delta as encoded, with id prefixes in place of writer ids.
fn tally(tally: &Tally) -> Value {
    let group = |group: &Group| {
        let count = |(head, Count { total, seq, reach, cell: of }): (&u32, &Count)| {
            let mut shown = cell(&tally.cells[usize::from(*of)]);
            let said = [("seq", json!(seq)), ("reach", json!(reach)), ("total", json!(total))];
            shown.extend(said.map(|(name, value)| (name.to_owned(), value)));
            shown.insert("head".into(), format!("{head:x}").into());
            Value::Object(shown)
        };
        json!({
            "era": group.era.0, "head_bits": group.head_bits, "is_whole": group.is_whole, "check": group.check,
            "counts": group.heads.iter().zip(&group.counts).map(count).collect::<Vec<_>>(),
        })
    };
    tally.groups.iter().map(group).collect()
}

fn claim(claim: &Claim) -> Value {
    let Claim { root, beat, distance, is_child } = claim;
    json!({ "root": root, "beat": beat, "distance": distance, "is_child": is_child })
}

/// Renders a compact delta as encoded, with an id prefix for each writer that is not named in full.
fn brief(brief: &Brief) -> Value {
    let Brief { cells, parts, check } = brief;
    let part = |(name, context, entries): &(Name, Intervals, ChunkEntries)| {
        let entry = |ChunkEntry { seq, cell: of, payload }: &ChunkEntry| {
            let mut shown = cell(&cells[*of as usize]);
            shown.insert("seq".into(), (*seq).into());
            shown.insert("payload".into(), payload.escape_ascii().to_string().into());
            Value::Object(shown)
        };
        json!({
            "writer": match name {
                Name::Full(writer) => json!({ "id": id(*writer) }),
                Name::Head(Head(head)) => json!({ "head": format!("{head:014x}") }),
            },
            "context": context.iter().map(|(low, high)| json!([low, high])).collect::<Vec<_>>(),
            "entries": entries.iter().map(entry).collect::<Vec<_>>(),
        })
    };
    json!({ "check": check, "parts": parts.iter().map(part).collect::<Vec<_>>() })
}

fn record(record: &Record) -> Value {
    let Record { name, incarnation, left, awake_until, host, region, zone } = record;
    json!({
        "name": name, "incarnation": incarnation, "left": left, "awake_until": awake_until.0,
        "host": host, "region": region, "zone": zone,
    })
}

fn members(members: &Roster) -> Value {
    let shown = |(name, member): (&str, Member<'_>)| json!({ "record": record(&member.record(name)), "complete": member.complete });
    members.iter().map(shown).collect()
}

fn ask(ask: &Ask) -> Value {
    let Ask { session, budget_bytes, until_ms, want } = ask;
    let want = match want {
        Want::All { ranges, members } => {
            json!({ "ranges": ranges.iter().map(range).collect::<Vec<_>>(), "members": members })
        }
        Want::Sketched { sketch, gaps } => json!({ "sketch": to_hex(&sketch.to_bytes()), "gaps": dots(gaps.iter()) }),
        Want::Described { range: within, description: Description { seen, live } } => {
            json!({ "range": range(*within), "seen": dots(seen.iter()), "live": dots(live.iter()) })
        }
        Want::Missed(dots) => words(dots),
        Want::Near { layout, sketch } => json!({
            "word_bytes": layout.word_bytes(), "sketch": to_hex(&sketch.to_bytes_of(layout.word_bytes())),
        }),
    };
    json!({ "session": session, "budget_bytes": budget_bytes, "until": until_ms, "want": want })
}

/// Renders short dots as their encoded bytes in hexadecimal.
fn words(words: &Words) -> Value {
    let mut bytes = Writer::new();
    words.write(&mut bytes);
    json!({ "words": to_hex(&bytes.into_bytes()) })
}

fn answer(answer: &Answer) -> Value {
    let Answer { session, covers, last, undecoded, entries, outline, chunk: told } = answer;
    json!({
        "session": session, "covers": range(*covers), "last": last, "undecoded": undecoded, "entries": entries,
        "outline": outline.iter().copied().map(dot).collect::<Vec<_>>(), "chunk": chunk(told),
    })
}

/// Renders a chunk's causal context and live entries.
pub fn chunk(chunk: &Chunk) -> Value {
    let Chunk { cells, parts } = chunk;
    let context = dots(parts.iter().map(|ChunkPart { writer, context, entries: _ }| (*writer, context)));
    let entry = |writer: WriterId, ChunkEntry { seq, cell: of, payload }: &ChunkEntry| {
        let mut shown = cell(&cells[*of as usize]);
        shown.insert("dot".into(), format!("{}:{seq}", id(writer)).into());
        shown.insert("payload".into(), payload.escape_ascii().to_string().into());
        Value::Object(shown)
    };
    let entries = parts.iter().flat_map(|part| part.entries.iter().map(move |told| entry(part.writer, told)));
    json!({ "dots": context, "entries": entries.collect::<Vec<_>>() })
}

fn cell(cell: &Cell) -> Map<String, Value> {
    let Cell { name, key_type, path, leaf, generation } = cell;
    let mut shown = Map::new();
    shown.insert("key".into(), json!([key_type.name(), &**name]));
    if *key_type == DataType::Map {
        shown.insert("field".into(), json!({ "path": path, "type": leaf.name() }));
    }
    if *generation > 0 {
        shown.insert("generation".into(), json!(generation));
    }
    shown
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
pub fn token(token: &Token) -> Value {
    token.iter().map(|(writer, seq)| format!("{}:{}", id(writer), seq.0)).collect()
}

/// Renders each writer's dots as a list of intervals, such as `1-3 5`.
pub fn dots<'a>(dots: impl Iterator<Item = (WriterId, &'a Intervals)>) -> Value {
    let shown = |(low, high)| if low == high { format!("{low}") } else { format!("{low}-{high}") };
    let spans = |intervals: &Intervals| intervals.iter().map(shown).collect::<Vec<_>>().join(" ");
    Value::Object(dots.map(|(writer, intervals)| (id(writer), spans(intervals).into())).collect())
}

fn range(range: Range) -> Value {
    let Range { low, high } = range;
    json!({ "from": dot(low), "to": dot(high) })
}

fn dot(Dot { writer, seq }: Dot) -> String {
    format!("{}:{}", id(writer), seq.0)
}

fn id(WriterId(id): WriterId) -> String {
    format!("{id:032x}")
}
