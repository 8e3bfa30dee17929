//! Checks the wire format against the golden vectors in the `wire-N` directories. Each vector holds
//! encoded bytes and their expected decoded form. Vectors are never edited, because deployed
//! replicas still use that encoding. To change the encoding, raise the wire version and add a new
//! directory, as described in the README in `wire-3`.
//!
//! `cargo xtask test --bless` adds vectors for new samples. It never rewrites existing ones.

mod render;
mod samples;
mod vectors;

use std::collections::BTreeSet;

use dayfly_core::api::SessionToken;
use dayfly_core::chunk::Chunk;
use dayfly_core::codec::CodecError;
use dayfly_core::frame::{Frame, FrameDecodeError, VERSION};
use dayfly_core::intervals::DotSet;
use dayfly_core::store::Store;
use serde_json::Value;

use crate::wire::render::KINDS;
use crate::wire::vectors::{GoldenVector, VectorDirectory, from_hex};

/// The wire versions that this build can decode. It must reject frames of any other version, so it
/// cannot share a cluster with replicas that send them. The changelog must mention any such
/// incompatibility.
const SUPPORTED_VERSIONS: [u8; 1] = [VERSION];

fn text<'v>(vector: &'v GoldenVector, member: &str) -> &'v str {
    vector.value[member].as_str().unwrap_or_else(|| panic!("{} has no {member}", vector.name))
}

fn bytes(vector: &GoldenVector, member: &str) -> Vec<u8> {
    from_hex(text(vector, member)).unwrap_or_else(|| panic!("{}: {member} is not hexadecimal", vector.name))
}

fn store_of(chunk: &Chunk) -> Store {
    let mut store = Store::new();
    store.join(chunk);
    store
}

/// Asserts that a vector decodes to its expected form and, for the current version, re-encodes to
/// the same bytes.
fn check(vector: &GoldenVector, is_current: bool) {
    let name = &vector.name;
    let assert_member = |member: &str, value: Value| assert_eq!(value, vector.value[member], "{name}: {member}");
    match text(vector, "kind") {
        "frame" => {
            let (bytes, cluster) = (bytes(vector, "bytes"), text(vector, "cluster"));
            let frame = Frame::decode(&bytes, cluster).unwrap_or_else(|error| panic!("{name} is rejected: {error:?}"));
            assert_member("frame", render::frame(&frame));
            assert!(!is_current || frame.encode(cluster) == bytes, "{name} encodes differently");
        }
        "chunk" => {
            let bytes = bytes(vector, "bytes");
            let chunk = Chunk::decode(&bytes).unwrap_or_else(|error| panic!("{name} is rejected: {error}"));
            assert_member("chunk", render::chunk(&chunk));
            // All versions must also agree on the state digest and the values, since replicas
            // compare digests and clients see values.
            let store = store_of(&chunk);
            assert_member("root", render::root(store.root()));
            assert_member("values", render::values(&store));
            assert!(!is_current || chunk.encode() == bytes, "{name} encodes differently");
        }
        "sketch" => {
            let [theirs, mine] = ["state", "compared_with"].map(|member| {
                let chunk = Chunk::decode(&bytes(vector, member));
                store_of(&chunk.unwrap_or_else(|error| panic!("{name}: {member} is rejected: {error}")))
            });
            let sketch = dayfly_core::sketch::Sketch::from_bytes(&bytes(vector, "bytes"));
            let sketch = sketch.unwrap_or_else(|error| panic!("{name} is rejected: {error}"));
            let lack = mine.missing_by_sketch(&sketch, &DotSet::default()).expect("the sketch is large enough");
            assert_member("lacks", render::dots(lack.dots.iter()));
            let again = theirs.sketch(sketch.symbols(), &DotSet::default());
            assert!(!is_current || again == sketch, "{name}: the state's sketch has changed");
        }
        "token" => {
            let token = SessionToken::from_text(text(vector, "bytes")).unwrap_or_else(|| panic!("{name} is rejected"));
            assert_member("token", render::token(&token));
            assert!(!is_current || token.to_text() == text(vector, "bytes"), "{name} encodes differently");
        }
        kind => panic!("{name} is of the unknown kind {kind}"),
    }
}

#[test]
fn vectors_decode_and_reencode() {
    for directory in VectorDirectory::all() {
        for vector in directory.vectors() {
            if SUPPORTED_VERSIONS.contains(&directory.version) {
                check(vector, directory.version == VERSION);
            } else if text(vector, "kind") == "frame" {
                let result = Frame::decode(&bytes(vector, "bytes"), text(vector, "cluster"));
                let expected = FrameDecodeError::Codec(CodecError::Version(directory.version));
                assert_eq!(result, Err(expected), "{} of version {}", vector.name, directory.version);
            }
        }
    }
}

#[test]
fn newest_vectors_match_wire_version() {
    let versions: Vec<u8> = VectorDirectory::all().iter().map(|directory| directory.version).collect();
    assert!(versions.is_sorted(), "the directories have versions {versions:?}");
    assert_eq!(versions.last(), Some(&VERSION), "the current wire version needs its own vector directory");
    assert!(SUPPORTED_VERSIONS.iter().all(|version| versions.contains(version)), "a supported version has no vectors");
    for vector in VectorDirectory::all()
        .iter()
        .flat_map(VectorDirectory::vectors)
        .filter(|vector| vector.value["kind"] == "frame")
    {
        assert_eq!(bytes(vector, "bytes")[0], vector.version, "{} is in another version's directory", vector.name);
    }
}

#[test]
fn vectors_match_their_checksums() {
    VectorDirectory::all().iter().for_each(VectorDirectory::check_sums);
}

#[test]
fn every_frame_kind_and_type_has_a_vector() {
    let directory = VectorDirectory::all().last().expect("a vector directory exists");
    let mut covered = BTreeSet::new();
    for vector in directory.vectors() {
        match text(vector, "kind") {
            "frame" => {
                let frame = Frame::decode(&bytes(vector, "bytes"), text(vector, "cluster")).expect("a frame");
                covered.extend(render::kinds(&frame));
            }
            "chunk" => {
                let chunk = Chunk::decode(&bytes(vector, "bytes")).expect("a chunk");
                covered.extend(chunk.cells.iter().map(|cell| cell.leaf.name()));
                covered.extend(chunk.cells.iter().map(|cell| cell.key_type.name()));
            }
            _ => {}
        }
    }
    let missing: Vec<_> = KINDS.iter().filter(|kind| !covered.contains(*kind)).collect();
    assert!(missing.is_empty(), "no vector covers {missing:?}: add a sample and bless");
}
