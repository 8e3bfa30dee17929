//! Reads the directories of `dayfly node` and `dayfly up` before 0.4. The first pass replaces them.
//!
//! Each part is a file `KEY.part` or `KEY--N.part`: a magic line, the SHA-256 of the chunk, and the
//! chunk. A save wrote its files as `.torn`, created the file `commit`, and then renamed them.
//!
//! `dayfly up` had a subdirectory for each replica. Subdirectories count only if the directory had
//! no other data at the first load, which the key `adopting:ID` records until they are replaced.

use sha2::{Digest, Sha256};

use super::keys::cluster_of_file;
use super::{BundlePart, KeyValueBackend, KeyValueCheckpoints};
use crate::settings::is_name;

const MAGIC: &[u8] = b"dayfly-part-1\n";
const PART: &str = ".part";
const TEMPORARY: &str = ".torn";
const COMMIT: &str = "commit";
/// Holds the id of the last process, and the name that its directory had when it was created.
const LOCK: &str = "lock";
const WRITER_DIGITS: usize = 32;
const NAME_MAX: usize = 64;

pub(super) type Hash = [u8; 32];

/// Returns the key of the part in a file, or `None` if the path is not that of a part file.
pub fn part_key(path: &str) -> Option<&str> {
    key_of_stem(path.rsplit('/').next()?.strip_suffix(PART)?)
}

fn key_of_stem(stem: &str) -> Option<&str> {
    let key = stem.split("--").next()?;
    let (writer, block) = key.split_once('-')?;
    let is_hex = |text: &str| text.bytes().all(|byte| byte.is_ascii_hexdigit());
    (writer.len() == WRITER_DIGITS && is_hex(writer) && (1..=16).contains(&block.len()) && is_hex(block)).then_some(key)
}

/// Returns whether a listed path holds no data, and is deleted with the part files.
pub(super) fn is_leftover(path: &str) -> bool {
    path == COMMIT || path.split_once('/').is_some_and(|(_, name)| name == COMMIT || name == LOCK)
}

/// Returns `None` if the file is corrupt.
pub(super) fn decode(path: &str, file: &[u8]) -> Option<(BundlePart, Hash)> {
    let (hash, chunk) = file.strip_prefix(MAGIC)?.split_first_chunk()?;
    let part = BundlePart { key: part_key(path)?.to_owned(), chunk: chunk.to_vec() };
    (Sha256::digest(chunk)[..] == *hash).then_some((part, *hash))
}

/// Returns the hashes that may identify the part in a corrupt file: that in its header, and that of
/// its contents.
pub(super) fn possible_hashes(file: &[u8]) -> Vec<Hash> {
    let fields = file.get(MAGIC.len()..).and_then(<[u8]>::split_first_chunk);
    fields.map(|(written, chunk)| vec![*written, Sha256::digest(chunk).into()]).unwrap_or_default()
}

fn temporary_stem(name: &str) -> Option<&str> {
    name.strip_suffix(TEMPORARY).filter(|stem| key_of_stem(stem).is_some())
}

fn has_parts(names: &[String]) -> bool {
    names.iter().any(|name| part_key(name).is_some() || temporary_stem(name).is_some())
}

/// Returns the process id and the directory's first name in an older binary's lock file. A newer
/// binary keeps them in the last line.
fn parse_lock(lock: &[u8]) -> (&str, Option<&str>) {
    let line = std::str::from_utf8(lock).ok().and_then(|text| text.lines().last()).unwrap_or_default();
    line.split_once(' ').map_or((line, None), |(pid, name)| (pid, Some(name)))
}

/// A replica added `~` and a number to the name when it adopted a subdirectory.
fn replica_of(subdirectory: &str) -> &str {
    subdirectory.split(['~', '/']).next().unwrap_or_default()
}

fn is_named_like_replica(subdirectory: &str) -> bool {
    let replica = replica_of(subdirectory);
    is_name(replica, NAME_MAX) && replica.contains('-') && replica.ends_with(|last: char| last.is_ascii_digit())
}

/// Returns whether a subdirectory belongs to the `dayfly up` that last locked its parent, as opposed
/// to being a user's copy, or in use by a node.
fn is_original(subdirectory: &str, lock: Option<&[u8]>, parent_lock: Option<&[u8]>) -> bool {
    let Some((parent_pid, _)) = parent_lock.map(parse_lock) else { return false };
    let is_own = |(pid, name): (&str, Option<&str>)| {
        pid == parent_pid && name.is_none_or(|name| replica_of(name) == replica_of(subdirectory))
    };
    is_named_like_replica(subdirectory) && lock.map(parse_lock).map_or(parent_pid.parse::<u32>().is_ok(), is_own)
}

impl<V: KeyValueBackend> KeyValueCheckpoints<V> {
    /// Finishes interrupted saves, and finds the subdirectories to load. Fails if another database
    /// would otherwise pass for an empty one.
    pub(super) async fn prepare_part_files(&self, names: &[String]) -> Result<(), String> {
        let is_own = |name: &String| cluster_of_file(name) == Some(self.keys.cluster());
        let is_new = !names.iter().any(is_own) && !has_parts(names);
        if let Some(other) = names.iter().find_map(|name| cluster_of_file(name)).filter(|_| !names.iter().any(is_own)) {
            return Err(format!(
                "it holds the data of the cluster {other}: set cluster to that, or use another directory"
            ));
        }
        self.finish_save("", names).await?;
        if !is_new && !self.is_adopting(names) {
            return Ok(());
        }
        let mut has_found = false;
        for subdirectory in names.iter().filter(|name| name.ends_with('/')) {
            has_found |= self.prepare_subdirectory(subdirectory, is_new).await?;
        }
        if has_found && is_new {
            let marker = self.keys.adopting(&self.catalog().fresh_id());
            self.values.set(&marker, Vec::new()).await?;
        }
        Ok(())
    }

    /// Returns whether the subdirectory has part files.
    async fn prepare_subdirectory(&self, subdirectory: &str, is_new: bool) -> Result<bool, String> {
        let names = self.names_in(subdirectory).await?;
        if is_new && names.iter().any(|name| cluster_of_file(name).is_some()) {
            return Err(format!("its subdirectory {subdirectory} holds a database: use that, or another directory"));
        }
        if !has_parts(&names) && names != [LOCK] {
            return Ok(false);
        }
        let (lock, parent_lock) =
            (self.values.get(&format!("{subdirectory}{LOCK}")).await?, self.values.get(LOCK).await?);
        if !is_original(subdirectory, lock.as_deref(), parent_lock.as_deref()) {
            self.catalog().copies.push(subdirectory.to_owned());
        }
        self.finish_save(subdirectory, &names).await?;
        Ok(has_parts(&names))
    }

    /// Renames the temporary files of a save that was committed, and deletes any others.
    async fn finish_save(&self, directory: &str, names: &[String]) -> Result<(), String> {
        let is_committed = names.iter().any(|name| name == COMMIT);
        for stem in names.iter().filter_map(|name| temporary_stem(name)) {
            let path = |extension| format!("{directory}{stem}{extension}");
            match is_committed {
                true => self.values.rename(&path(TEMPORARY), &path(PART)).await?,
                false => self.delete_all(&[path(TEMPORARY)]).await?,
            }
        }
        Ok(())
    }

    /// Adds the paths in the adopted subdirectories to a listing.
    pub(super) async fn with_part_files(&self, mut names: Vec<String>) -> Result<Vec<String>, String> {
        if !has_parts(&names) {
            names.retain(|name| name != COMMIT);
        }
        let is_adopting = self.is_adopting(&names);
        for subdirectory in Vec::from_iter(names.extract_if(.., |name| is_adopting && name.ends_with('/'))) {
            let within = self.names_in(&subdirectory).await?;
            if has_parts(&within) || within == [LOCK] {
                names.extend(within.iter().map(|name| format!("{subdirectory}{name}")));
            }
        }
        Ok(names)
    }

    /// Ignores an unreadable subdirectory such as `lost+found`, unless it is named like a replica.
    async fn names_in(&self, subdirectory: &str) -> Result<Vec<String>, String> {
        let names = self.values.keys_in(subdirectory).await;
        if is_named_like_replica(subdirectory) { names } else { Ok(names.unwrap_or_default()) }
    }

    fn is_adopting(&self, names: &[String]) -> bool {
        names.iter().any(|name| name.starts_with(&self.keys.adopting("")))
    }
}
