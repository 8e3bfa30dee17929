//! Property tests that chunks, frames and session tokens round-trip, and that each value has
//! exactly one valid encoding.

use dayfly_core::api::{SessionToken, TOKEN_MAX_WRITERS};
use dayfly_core::cell::{Cell, DataType};
use dayfly_core::chunk::{Chunk, ChunkEntries, ChunkEntry, ChunkPart, SEQ_END};
use dayfly_core::codec::CodecError;
use dayfly_core::digest::Digest;
use dayfly_core::dot::{Era, Seq, WriterId};
use dayfly_core::frame::{Frame, FrameBody, FrameDecodeError, HEADER_MAX_BYTES, VERSION};
use dayfly_core::intervals::Intervals;
use dayfly_core::member::MemberRecord;
use dayfly_core::snapshot::LogGrowth;
use dayfly_core::time::Timestamp;
use proptest::prelude::*;

use crate::properties::contents::{Contents, store_of};
use crate::properties::wire::{CLUSTER, chunk, frame, mutate, mutations};

fn token() -> impl Strategy<Value = SessionToken> {
    let writers =
        prop::collection::btree_map(any::<u128>(), prop_oneof![1..300_u64, 1..=u64::MAX], 0..=TOKEN_MAX_WRITERS);
    writers.prop_map(|writers| {
        let mut token = SessionToken::default();
        writers.into_iter().for_each(|(writer, seq)| token.insert(WriterId(writer), Seq(seq)));
        token
    })
}

proptest! {
    #[test]
    fn chunks_round_trip(chunk in chunk()) {
        let bytes = chunk.encode();
        let decoded = Chunk::decode(&bytes);
        prop_assert_eq!(decoded.as_ref(), Ok(&chunk));
        prop_assert_eq!(Contents::of(&store_of([&decoded.unwrap()])), Contents::of(&store_of([&chunk])));
    }

    #[test]
    fn frames_round_trip(frame in frame()) {
        let bytes = frame.encode(CLUSTER);
        prop_assert_eq!(Frame::decode(&bytes, CLUSTER), Ok(frame));
        prop_assert_eq!(Frame::decode(&bytes, "another"), Err(FrameDecodeError::OtherCluster));
        let mut later = bytes;
        later[0] = VERSION + 1;
        prop_assert_eq!(Frame::decode(&later, CLUSTER), Err(FrameDecodeError::Codec(CodecError::Version(VERSION + 1))));
    }

    #[test]
    fn headers_are_within_their_bound(frame in frame()) {
        let header = Frame { body: FrameBody::Heartbeat, ..frame }.encode(&"c".repeat(64));
        prop_assert!(header.len() <= HEADER_MAX_BYTES, "{} bytes", header.len());
    }

    #[test]
    fn tokens_round_trip(token in token()) {
        let text = token.to_text();
        prop_assert_eq!(SessionToken::from_text(&text), Some(token));
        prop_assert!(text.len() <= 802);
    }

    #[test]
    fn chunk_encoding_is_canonical(chunk in chunk(), mutations in mutations()) {
        let mut bytes = chunk.encode();
        mutate(&mut bytes, &mutations);
        if let Ok(decoded) = Chunk::decode(&bytes) {
            prop_assert_eq!(decoded.encode(), bytes);
            // Any chunk that decodes must also be safe to join and read.
            Contents::of(&store_of([&decoded]));
        }
    }

    #[test]
    fn frame_encoding_is_canonical(frame in frame(), mutations in mutations()) {
        let mut bytes = frame.encode(CLUSTER);
        mutate(&mut bytes, &mutations);
        if let Ok(decoded) = Frame::decode(&bytes, CLUSTER) {
            prop_assert_eq!(decoded.encode(CLUSTER), bytes);
        }
    }

    #[test]
    fn token_encoding_is_canonical(token in token(), mutations in mutations()) {
        let mut bytes = token.to_text().into_bytes();
        mutate(&mut bytes, &mutations);
        if let Ok(text) = str::from_utf8(&bytes)
            && let Some(decoded) = SessionToken::from_text(text)
        {
            prop_assert_eq!(decoded.to_text(), text);
        }
    }

    #[test]
    fn arbitrary_bytes_are_rejected_or_canonical(bytes in prop::collection::vec(any::<u8>(), 0..200)) {
        if let Ok(chunk) = Chunk::decode(&bytes) {
            prop_assert_eq!(chunk.encode(), &*bytes);
        }
        if let Ok(frame) = Frame::decode(&bytes, CLUSTER) {
            prop_assert_eq!(frame.encode(CLUSTER), &*bytes);
        }
        if let Some(token) = str::from_utf8(&bytes).ok().and_then(SessionToken::from_text) {
            prop_assert_eq!(token.to_text().into_bytes(), bytes);
        }
    }
}

/// Decoding must reject a value that is not UTF-8, because later reads rely on that. Checking the
/// JSON syntax is not enough, since a parser that skips over a string does not validate its bytes.
#[test]
fn non_utf8_values_are_rejected() {
    let chunk = |payload: &[u8]| Chunk {
        cells: vec![Cell::of_key("k", DataType::OrSet)],
        parts: vec![ChunkPart {
            writer: WriterId(1),
            context: Intervals::span(1, 1),
            entries: vec![ChunkEntry { seq: 1, cell: 0, payload: payload.into() }].into(),
        }],
    };
    assert_eq!(Chunk::decode(&chunk(b"\"\xc3\xa9\"").encode()), Ok(chunk(b"\"\xc3\xa9\"")));
    assert!(matches!(Chunk::decode(&chunk(b"\"\xff\"").encode()), Err(CodecError::Malformed(_))));
}

/// Returns a valid chunk with two writers and two entry locations (`cells`), for the tests to
/// corrupt.
fn sample() -> Chunk {
    let entry = |seq, cell| ChunkEntry { seq, cell, payload: b"1"[..].into() };
    let part = |writer, entries: Vec<ChunkEntry>| {
        let context = Intervals::span(1, 3);
        ChunkPart { writer: WriterId(writer), context, entries: entries.into() }
    };
    Chunk {
        cells: vec![Cell::of_key("k", DataType::OrSet), Cell::of_key("l", DataType::MvRegister)],
        parts: vec![part(1, vec![entry(1, 0), entry(2, 1)]), part(2, vec![entry(3, 0)])],
    }
}

/// A description of a corruption, and the function that applies it.
type Corruption = (&'static str, fn(&mut Chunk));

/// Each corruption makes the chunk either invalid or a non-canonical encoding of a valid chunk. The
/// decoder must reject both.
#[test]
fn invalid_chunks_are_rejected() {
    let corruptions: [Corruption; 10] = [
        ("cells in another order than that of their use", |chunk| {
            chunk.cells.swap(0, 1);
            chunk.parts.iter_mut().flat_map(|part| &mut part.entries).for_each(|entry| entry.cell = 1 - entry.cell);
        }),
        ("a cell that is not used", |chunk| chunk.cells.push(Cell::of_key("m", DataType::OrSet))),
        ("a cell twice", |chunk| chunk.cells[1] = chunk.cells[0].clone()),
        ("a cell without a name", |chunk| chunk.cells[0].name = "".into()),
        ("a cell that is no leaf", |chunk| chunk.cells[0] = Cell::of_key("k", DataType::Map)),
        ("parts that descend", |chunk| chunk.parts.swap(0, 1)),
        ("a writer twice", |chunk| chunk.parts[1].writer = chunk.parts[0].writer),
        ("a part without dots", |chunk| {
            chunk.parts[1] =
                ChunkPart { writer: WriterId(2), context: Intervals::default(), entries: ChunkEntries::new() }
        }),
        ("an entry that the context does not name", |chunk| chunk.parts[1].context = Intervals::span(1, 2)),
        ("a sequence number at the end of all", |chunk| chunk.parts[1].context = Intervals::span(1, SEQ_END)),
    ];
    assert_eq!(Chunk::decode(&sample().encode()), Ok(sample()));
    for (what, corrupt) in corruptions {
        let mut chunk = sample();
        corrupt(&mut chunk);
        assert!(Chunk::decode(&chunk.encode()).is_err(), "{what}");
    }
}

#[test]
fn overlong_varints_and_wrong_lengths_are_rejected() {
    let Ok(frame) = Frame::decode(&heartbeat(&[7]), CLUSTER) else { panic!("the sample is a frame") };
    assert_eq!((frame.era, frame.encode(CLUSTER)), (Era(7), heartbeat(&[7])));
    // The same number in longer, non-canonical varint encodings.
    for long in [&[251, 7, 0][..], &[252, 7, 0, 0, 0], &[253, 7, 0, 0, 0, 0, 0, 0, 0]] {
        assert!(Frame::decode(&heartbeat(long), CLUSTER).is_err(), "{long:?}");
    }
    let longer = [&heartbeat(&[7])[..], &[0]].concat();
    assert_eq!(Frame::decode(&longer, CLUSTER), Err(FrameDecodeError::Codec(CodecError::TrailingBytes)));
    for len in 0..heartbeat(&[7]).len() {
        assert_eq!(
            Frame::decode(&heartbeat(&[7])[..len], CLUSTER),
            Err(FrameDecodeError::Codec(CodecError::Truncated)),
            "{len} bytes"
        );
    }
}

/// Returns an encoded heartbeat frame whose `era` field (the hour of sending) is replaced by the
/// given bytes.
fn heartbeat(era: &[u8]) -> Vec<u8> {
    let sender = MemberRecord {
        name: "n".into(),
        incarnation: 1,
        left: false,
        awake_until: Timestamp(2),
        host: "".into(),
        region: "".into(),
        zone: "".into(),
    };
    let frame = Frame {
        era: Era(7),
        sender,
        complete: true,
        root: Digest::default(),
        log: LogGrowth::default(),
        body: FrameBody::Heartbeat,
    };
    let mut bytes = frame.encode(CLUSTER);
    let at = 2 + CLUSTER.len();
    bytes.splice(at..=at, era.iter().copied());
    bytes
}
