//! Checks the wire format against the golden vectors in the `wire-N` directories. Each vector holds
//! encoded bytes and their expected decoded form. Vectors are never edited, because deployed
//! replicas still use that encoding. To change the encoding, raise the wire version and add a new
//! directory, as described in the README in `wire-3`.
//!
//! `cargo xtask test --bless` adds vectors for new samples. It never rewrites existing ones.

mod folder;
mod samples;
mod shown;

use std::collections::BTreeSet;

use dayfly_core::api::Token;
use dayfly_core::chunk::Chunk;
use dayfly_core::codec::CodecError;
use dayfly_core::frame::{Frame, Refused, VERSION};
use dayfly_core::intervals::DotSet;
use dayfly_core::store::Store;
use serde_json::Value;

use crate::folder::{Folder, Vector, from_hex};
use crate::shown::KINDS;

/// The wire versions that this core can decode. Frames of any other version must be rejected.
/// Replicas of such a version cannot share a cluster with this one, which the changelog must
/// mention.
const UNDERSTOOD: [u8; 1] = [VERSION];

fn text<'v>(vector: &'v Vector, member: &str) -> &'v str {
    vector.value[member].as_str().unwrap_or_else(|| panic!("{} has no {member}", vector.name))
}

fn bytes(vector: &Vector, member: &str) -> Vec<u8> {
    from_hex(text(vector, member)).unwrap_or_else(|| panic!("{}: {member} is not hexadecimal", vector.name))
}

fn store_of(chunk: &Chunk) -> Store {
    let mut store = Store::new();
    store.join(chunk);
    store
}

/// Asserts that a vector decodes to its expected form and, for the current version, re-encodes to
/// the same bytes.
fn check(vector: &Vector, is_present: bool) {
    let name = &vector.name;
    let says = |member: &str, value: Value| assert_eq!(value, vector.value[member], "{name}: {member}");
    match text(vector, "kind") {
        "frame" => {
            let (bytes, cluster) = (bytes(vector, "bytes"), text(vector, "cluster"));
            let frame = Frame::decode(&bytes, cluster).unwrap_or_else(|error| panic!("{name} is rejected: {error:?}"));
            says("frame", shown::frame(&frame));
            assert!(!is_present || frame.encode(cluster) == bytes, "{name} encodes differently");
        }
        "chunk" => {
            let bytes = bytes(vector, "bytes");
            let chunk = Chunk::decode(&bytes).unwrap_or_else(|error| panic!("{name} is rejected: {error}"));
            says("chunk", shown::chunk(&chunk));
            // All versions must also agree on the state digest and the values, since replicas
            // compare digests and clients see values.
            let store = store_of(&chunk);
            says("root", shown::root(store.root()));
            says("values", shown::values(&store));
            assert!(!is_present || chunk.encode() == bytes, "{name} encodes differently");
        }
        "sketch" => {
            let [theirs, mine] = ["state", "compared_with"].map(|member| {
                let chunk = Chunk::decode(&bytes(vector, member));
                store_of(&chunk.unwrap_or_else(|error| panic!("{name}: {member} is rejected: {error}")))
            });
            let sketch = dayfly_core::sketch::Sketch::from_bytes(&bytes(vector, "bytes"));
            let sketch = sketch.unwrap_or_else(|error| panic!("{name} is rejected: {error}"));
            let lack = mine.lack_by_sketch(&sketch, &DotSet::default()).expect("the sketch is large enough");
            says("lacks", shown::dots(lack.dots.iter()));
            let again = theirs.sketch(sketch.symbols(), &DotSet::default());
            assert!(!is_present || again == sketch, "{name}: the state's sketch has changed");
        }
        "token" => {
            let token = Token::from_text(text(vector, "bytes")).unwrap_or_else(|| panic!("{name} is rejected"));
            says("token", shown::token(&token));
            assert!(!is_present || token.to_text() == text(vector, "bytes"), "{name} encodes differently");
        }
        kind => panic!("{name} is of the unknown kind {kind}"),
    }
}

#[test]
fn vectors_decode_to_what_they_say_and_are_encoded_so() {
    for folder in Folder::all() {
        for vector in folder.vectors() {
            if UNDERSTOOD.contains(&folder.version) {
                check(vector, folder.version == VERSION);
            } else if text(vector, "kind") == "frame" {
                let refused = Frame::decode(&bytes(vector, "bytes"), text(vector, "cluster"));
                let expected = Refused::Codec(CodecError::Version(folder.version));
                assert_eq!(refused, Err(expected), "{} of version {}", vector.name, folder.version);
            }
        }
    }
}

#[test]
fn the_newest_folder_is_of_the_version_that_frames_have() {
    let versions: Vec<u8> = Folder::all().iter().map(|folder| folder.version).collect();
    assert!(versions.is_sorted(), "the directories have versions {versions:?}");
    assert_eq!(versions.last(), Some(&VERSION), "the current wire version needs its own vector directory");
    assert!(UNDERSTOOD.iter().all(|version| versions.contains(version)), "a supported version has no vectors");
    for vector in Folder::all().iter().flat_map(Folder::vectors).filter(|vector| vector.value["kind"] == "frame") {
        assert_eq!(bytes(vector, "bytes")[0], vector.version, "{} is in another version's directory", vector.name);
    }
}

#[test]
fn no_vector_was_changed_or_taken_away() {
    Folder::all().iter().for_each(Folder::check_sums);
}

#[test]
fn everything_that_can_be_said_has_a_vector() {
    let folder = Folder::all().last().expect("a vector directory exists");
    let mut said = BTreeSet::new();
    for vector in folder.vectors() {
        match text(vector, "kind") {
            "frame" => {
                let frame = Frame::decode(&bytes(vector, "bytes"), text(vector, "cluster")).expect("a frame");
                said.extend(shown::kinds(&frame));
            }
            "chunk" => {
                let chunk = Chunk::decode(&bytes(vector, "bytes")).expect("a chunk");
                said.extend(chunk.cells.iter().map(|cell| cell.leaf.name()));
                said.extend(chunk.cells.iter().map(|cell| cell.key_type.name()));
            }
            _ => {}
        }
    }
    let missing: Vec<_> = KINDS.iter().filter(|kind| !said.contains(*kind)).collect();
    assert!(missing.is_empty(), "no vector covers {missing:?}: add a sample and bless");
}
