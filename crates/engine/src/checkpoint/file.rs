//! The files of a folder that holds parts: their names, their bytes, and how many are flushed to the disk at a time.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use sha2::{Digest, Sha256};

use crate::contract::Part;

/// What a part's file begins with: the form's version.
const MAGIC: &[u8] = b"dayfly-part-1\n";
const HASH_LEN: usize = 32;
/// How a part's file is called: its key and this.
pub(super) const PART: &str = "part";
/// Of a file that is being written. What has this name when the folder is opened was left by a crash.
pub(super) const TORN: &str = "torn";
/// The longest key of the contract.
const KEY_LEN_MAX: usize = 64;
/// More files than this are flushed together with whatever else their file system has not written yet, which is one wait
/// for the disk instead of one a file.
const FLUSHED_SINGLY_MAX: usize = 16;

/// Tells parts apart, and broken ones from sound ones.
pub(super) type Hash = [u8; HASH_LEN];

pub(super) fn hash(chunk: &[u8]) -> Hash {
    Sha256::digest(chunk).into()
}

/// Between key and number. Earlier versions, to which it is a part of the key, load such a file as well.
const NUMBERED: &str = "--";

/// The name of a part's file: `KEY.part`, or `KEY--N.part` where the names before it belong to files that could not be
/// read.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Name {
    pub key: String,
    pub number: u32,
}

impl Name {
    /// The name of this file; none if a part has no such name.
    pub fn of(path: &Path) -> Option<Self> {
        let stem = path.file_stem()?.to_str()?;
        let numbered = stem.rsplit_once(NUMBERED).and_then(|(key, number)| {
            let number = Some(number).filter(|number| number.starts_with(|first| matches!(first, '1'..='9')))?;
            Some((key, number.parse().ok()?))
        });
        let (key, number) = numbered.unwrap_or((stem, 0));
        is_key(key).then(|| Self { key: key.to_owned(), number })
    }

    /// Where a file of this name and extension is in a folder.
    pub fn within(&self, folder: &Path, extension: &str) -> PathBuf {
        let Self { key, number } = self;
        folder.join(match number {
            0 => format!("{key}.{extension}"),
            number => format!("{key}{NUMBERED}{number}.{extension}"),
        })
    }
}

/// Keys become names of files, so nothing else may pass for one.
pub(super) fn is_key(key: &str) -> bool {
    let allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    (1..=KEY_LEN_MAX).contains(&key.len()) && key.bytes().all(allowed)
}

/// The part in a file and its hash; none if its bytes are not those that were written.
pub(super) fn parse(name: &Name, bytes: &[u8]) -> Option<(Part, Hash)> {
    let (written, chunk) = bytes.strip_prefix(MAGIC)?.split_at_checked(HASH_LEN)?;
    let hash = hash(chunk);
    (hash.as_slice() == written).then(|| (Part { key: name.key.clone(), chunk: chunk.to_vec() }, hash))
}

/// Whether this is a file of a part, as its name and its first bytes say.
pub(super) fn begins_as_part(path: &Path) -> bool {
    let mut begin = [0; MAGIC.len()];
    let is_file =
        path.extension().is_some_and(|found| found == PART) && fs::metadata(path).is_ok_and(|found| found.is_file());
    is_file && File::open(path).and_then(|mut file| file.read_exact(&mut begin)).is_ok() && begin == *MAGIC
}

/// Whether a file is there that is as long as that of this part.
pub(super) fn is_there(path: &Path, part: &Part) -> bool {
    let length = (MAGIC.len() + HASH_LEN + part.chunk.len()) as u64;
    fs::metadata(path).is_ok_and(|found| found.is_file() && found.len() == length)
}

/// Writes files of a folder and flushes them to the disk. After an error some of them may be there.
pub(super) fn write_all(folder: &Path, files: &[(PathBuf, &Part, Hash)]) -> io::Result<()> {
    let together = files.len() > FLUSHED_SINGLY_MAX;
    // Opened before anything is written: it sees errors of writes that came after it.
    let opened = File::open(folder)?;
    files.iter().try_for_each(|(path, part, hash)| write(path, part, hash, !together))?;
    if together { flush_together(&opened, files) } else { Ok(()) }
}

fn write(path: &Path, part: &Part, hash: &Hash, flush: bool) -> io::Result<()> {
    // What was left there can be a second name of another folder's file, which must not change.
    let _ = fs::remove_file(path);
    let mut file = File::create_new(path)?;
    file.write_all(&[MAGIC, hash, &part.chunk].concat())?;
    if flush { file.sync_all() } else { Ok(()) }
}

/// Flushes the file system of this folder.
#[cfg(target_os = "linux")]
fn flush_together(folder: &File, _: &[(PathBuf, &Part, Hash)]) -> io::Result<()> {
    Ok(rustix::fs::syncfs(folder)?)
}

#[cfg(not(target_os = "linux"))]
fn flush_together(_: &File, files: &[(PathBuf, &Part, Hash)]) -> io::Result<()> {
    files.iter().try_for_each(|(path, ..)| File::open(path)?.sync_all())
}
