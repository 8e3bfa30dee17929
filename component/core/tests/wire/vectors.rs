//! Loads the golden vectors from the `wire-N` directories, and verifies by checksum that none has
//! been edited.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use dayfly_core::frame::VERSION;
use serde_json::Value;
use sha2::{Digest, Sha256};

use crate::wire::samples;

/// The file in each directory that lists the SHA-256 of every committed vector, in `sha256sum`
/// format.
const SUMS: &str = "SHA256SUMS";

/// A golden vector: encoded bytes together with their expected decoded form.
pub struct GoldenVector {
    /// The vector's file name.
    pub name: String,
    /// The wire version that the vector belongs to.
    pub version: u8,
    /// The parsed JSON content of the file.
    pub value: Value,
}

/// The directory of golden vectors for one wire version.
pub struct VectorDirectory {
    /// The wire version, taken from the directory name.
    pub version: u8,
    path: PathBuf,
    vectors: Vec<GoldenVector>,
}

impl VectorDirectory {
    /// Returns all vector directories, sorted by version. If `DAYFLY_BLESS` is set, the first call
    /// adds missing vectors for the current version.
    pub fn all() -> &'static [Self] {
        static DIRECTORIES: LazyLock<Vec<VectorDirectory>> = LazyLock::new(|| {
            if std::env::var_os("DAYFLY_BLESS").is_some() {
                add_samples();
            }
            read_all()
        });
        &DIRECTORIES
    }

    /// Returns the directory's vectors, sorted by file name.
    pub fn vectors(&self) -> &[GoldenVector] {
        &self.vectors
    }

    /// Asserts that every vector matches its committed checksum, and that none is missing or
    /// unlisted.
    pub fn check_sums(&self) {
        let (sums, shown) = (read_sums(&self.path), self.path.display());
        for (name, sum) in &sums {
            let bytes = fs::read(self.path.join(name)).unwrap_or_else(|error| {
                panic!("{shown}/{name} is missing ({error}). Vectors are never edited: get it back from git.")
            });
            assert_eq!(
                sum_of(&bytes),
                *sum,
                "{shown}/{name} was edited. Vectors of version {} stay as they were: get it back from git, and if the \
                 encoding is meant to change, raise `frame::VERSION` and add a directory for it.",
                self.version
            );
        }
        for vector in &self.vectors {
            assert!(sums.contains_key(&vector.name), "{shown}/{SUMS} has no {}: bless adds it", vector.name);
        }
    }
}

fn tests() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests")
}

fn path_of(version: u8) -> PathBuf {
    tests().join(format!("wire-{version}"))
}

fn read_all() -> Vec<VectorDirectory> {
    let entries = fs::read_dir(tests()).expect("the tests directory exists");
    let names = entries.map(|entry| entry.expect("the entry is readable").file_name());
    let version = |name: std::ffi::OsString| name.to_str()?.strip_prefix("wire-")?.parse().ok();
    let mut versions: Vec<u8> = names.filter_map(version).collect();
    versions.sort_unstable();
    versions.into_iter().map(read).collect()
}

fn read(version: u8) -> VectorDirectory {
    let path = path_of(version);
    let entries = fs::read_dir(&path).expect("the vector directory is readable");
    let names = entries.map(|entry| entry.expect("the entry is readable").file_name().into_string());
    let mut names: Vec<String> = names.map(|name| name.expect("names of vectors are UTF-8")).collect();
    names.retain(|name| name.ends_with(".json"));
    names.sort_unstable();
    let vector = |name: String| {
        let text = fs::read_to_string(path.join(&name)).expect("a vector can be read");
        let value = serde_json::from_str(&text).unwrap_or_else(|error| panic!("{name} is not JSON: {error}"));
        GoldenVector { name, version, value }
    };
    let vectors = names.into_iter().map(vector).collect();
    VectorDirectory { version, path, vectors }
}

/// Writes a golden vector and its checksum for each sample that has neither yet. A vector that was
/// edited or deleted is not regenerated, so that [`VectorDirectory::check_sums`] reports it.
fn add_samples() {
    let path = path_of(VERSION);
    fs::create_dir_all(&path).expect("the directory can be created");
    let mut sums = read_sums(&path);
    for (name, value) in samples::all() {
        let file = path.join(&name);
        if sums.contains_key(&name) || file.exists() {
            continue;
        }
        let text = serde_json::to_string_pretty(&value).expect("JSON can be written") + "\n";
        fs::write(&file, &text).expect("a vector can be written");
        sums.insert(name, sum_of(text.as_bytes()));
    }
    let lines: String = sums.iter().map(|(name, sum)| format!("{sum}  {name}\n")).collect();
    fs::write(path.join(SUMS), lines).expect("the sums can be written");
}

fn read_sums(directory: &Path) -> BTreeMap<String, String> {
    let Ok(text) = fs::read_to_string(directory.join(SUMS)) else { return BTreeMap::new() };
    let line = |line: &str| {
        let (sum, name) = line.split_once("  ").unwrap_or_else(|| panic!("{SUMS} has the line {line:?}"));
        (name.to_owned(), sum.to_owned())
    };
    text.lines().map(line).collect()
}

fn sum_of(bytes: &[u8]) -> String {
    to_hex(&Sha256::digest(bytes))
}

/// Encodes bytes as lowercase hexadecimal.
pub fn to_hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        write!(text, "{byte:02x}").expect("writing to a String cannot fail");
        text
    })
}

/// Decodes hexadecimal text, or returns `None` if it is malformed.
pub fn from_hex(text: &str) -> Option<Vec<u8>> {
    let pairs = text.as_bytes().chunks(2);
    pairs.map(|pair| u8::from_str_radix(str::from_utf8(pair).ok()?, 16).ok().filter(|_| pair.len() == 2)).collect()
}
