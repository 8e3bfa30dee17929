//! The names and format of checkpoint part files, and how they are synced to disk.

use std::fs::{self, File};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};

use sha2::{Digest, Sha256};

use super::permissions::private_file;
use crate::contract::Part;

/// The first bytes of every part file, including the format version.
const MAGIC: &[u8] = b"dayfly-part-1\n";
const HASH_LEN: usize = 32;
/// File extension of a stored part.
pub(super) const PART: &str = "part";
/// File extension of a part that is still being written. Any such file found on opening was left by
/// a crash.
pub(super) const TEMPORARY: &str = "torn";
/// Maximum length of a part key, as specified in `wit/`.
const KEY_LEN_MAX: usize = 64;
/// Above this number of files, the whole file system is synced once instead of each file
/// separately.
#[cfg(target_os = "linux")]
const FLUSHED_SINGLY_MAX: usize = 16;

/// SHA-256 of a part's contents, used to identify the part and to detect corruption.
pub(super) type Hash = [u8; HASH_LEN];

pub(super) fn hash(chunk: &[u8]) -> Hash {
    Sha256::digest(chunk).into()
}

/// Separates the part key from the number in a file name such as `KEY--2.part`. Older Dayfly
/// versions treat the suffix as part of the key, so they can still load the file.
const NUMBERED: &str = "--";

/// The name of a part file: `KEY.part`, or `KEY--N.part` if the lower-numbered names are taken by
/// unreadable files.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct PartFileName {
    pub key: String,
    pub number: u32,
}

impl PartFileName {
    /// Parses a file name, or returns `None` if it is not a valid name for a part.
    pub fn of(path: &Path) -> Option<Self> {
        let stem = path.file_stem()?.to_str()?;
        let numbered = stem.rsplit_once(NUMBERED).and_then(|(key, number)| {
            let number = Some(number).filter(|number| number.starts_with(|first| matches!(first, '1'..='9')))?;
            Some((key, number.parse().ok()?))
        });
        let (key, number) = numbered.unwrap_or((stem, 0));
        is_key(key).then(|| Self { key: key.to_owned(), number })
    }

    /// Returns the path of the file with this name and `extension` in a directory.
    pub fn within(&self, directory: &Path, extension: &str) -> PathBuf {
        let Self { key, number } = self;
        directory.join(match number {
            0 => format!("{key}.{extension}"),
            number => format!("{key}{NUMBERED}{number}.{extension}"),
        })
    }
}

/// Returns whether `key` is a valid part key. Keys become file names, so only safe characters are
/// allowed.
pub(super) fn is_key(key: &str) -> bool {
    let allowed = |byte: u8| byte.is_ascii_lowercase() || byte.is_ascii_digit() || byte == b'-';
    (1..=KEY_LEN_MAX).contains(&key.len()) && key.bytes().all(allowed)
}

/// Parses a part file and returns the part with its hash, or `None` if the file is corrupt.
pub(super) fn parse(name: &PartFileName, bytes: &[u8]) -> Option<(Part, Hash)> {
    let (written, chunk) = bytes.strip_prefix(MAGIC)?.split_at_checked(HASH_LEN)?;
    let hash = hash(chunk);
    (hash.as_slice() == written).then(|| (Part { key: name.key.clone(), chunk: chunk.to_vec() }, hash))
}

/// Returns the hashes that may identify the part in a corrupt file: that in its header, and that of
/// its contents. One of them is right unless both the header and the contents are damaged.
pub(super) fn possible_hashes(bytes: &[u8]) -> Vec<Hash> {
    let fields = bytes.get(MAGIC.len()..).and_then(<[u8]>::split_first_chunk);
    fields.map(|(written, chunk)| vec![*written, hash(chunk)]).unwrap_or_default()
}

/// Returns whether a file has the extension and the magic bytes of a part file.
pub(super) fn has_part_magic(path: &Path) -> bool {
    let mut begin = [0; MAGIC.len()];
    let is_file =
        path.extension().is_some_and(|found| found == PART) && fs::metadata(path).is_ok_and(|found| found.is_file());
    is_file && File::open(path).and_then(|mut file| file.read_exact(&mut begin)).is_ok() && begin == *MAGIC
}

/// Returns whether a file exists at `path` with the size expected for this part.
pub(super) fn exists_with_size(path: &Path, part: &Part) -> bool {
    let length = (MAGIC.len() + HASH_LEN + part.chunk.len()) as u64;
    fs::metadata(path).is_ok_and(|found| found.is_file() && found.len() == length)
}

/// Writes part files and syncs them to disk. After an error, some of the files may exist.
#[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
pub(super) fn write_all(directory: &Path, files: &[(PathBuf, &Part, Hash)]) -> io::Result<()> {
    // Open the directory first, because `syncfs` only reports write errors that occur after the
    // open.
    let opened = open_directory(directory)?;
    #[cfg(target_os = "linux")]
    if let Some(opened) = opened.filter(|_| files.len() > FLUSHED_SINGLY_MAX) {
        files.iter().try_for_each(|(path, part, hash)| write(path, part, hash).map(drop))?;
        return Ok(rustix::fs::syncfs(opened)?);
    }
    files.iter().try_for_each(|(path, part, hash)| write(path, part, hash)?.sync_all())
}

fn write(path: &Path, part: &Part, hash: &Hash) -> io::Result<File> {
    // Unlink any leftover file instead of truncating it, since it may be a hard link into another
    // directory.
    let _ = fs::remove_file(path);
    let mut file = private_file().create_new(true).open(path)?;
    file.write_all(&[MAGIC, hash, &part.chunk].concat())?;
    Ok(file)
}

/// Makes the names in a directory durable. Windows has no such call, and NTFS journals them in
/// order.
pub(super) fn sync_directory(directory: &Path) -> io::Result<()> {
    open_directory(directory)?.map_or(Ok(()), |opened| opened.sync_all())
}

/// Returns `None` on Windows, where a directory cannot be opened as a file.
fn open_directory(directory: &Path) -> io::Result<Option<File>> {
    if cfg!(windows) { Ok(None) } else { File::open(directory).map(Some) }
}
