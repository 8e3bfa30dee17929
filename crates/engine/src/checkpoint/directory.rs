//! A checkpoint store in a directory, with one file per part, named after the part's key.
//!
//! A save writes and syncs temporary files, creates a commit marker, and then renames the files
//! into place. If the process crashes during the renames, the next open completes them, so each
//! save is atomic.
//!
//! A file is replaced or removed only by a state that covers its contents, because the replica
//! has loaded, written or recovered it. Unreadable files are left in place.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use tracing::warn;

use super::file::{self, Hash, PART, PartFileName, TEMPORARY};
use super::lock::{DirectoryLock, LOCK};
use super::permissions::{self, private_file};
use super::{CheckpointError, CheckpointStore, Damage, Loaded, failed};
use crate::broker::BoxFuture;
use crate::contract::Part;

/// Name of the commit marker. While it exists, all parts of a save are on disk but some may still
/// need renaming. Saves must be atomic, because one part may omit an entry that was superseded by
/// an entry in another part.
const COMMIT: &str = "commit";

/// A checkpoint store in a local directory. A lock prevents opening it twice, even from different
/// processes. Clones share the same store.
#[derive(Clone, Debug)]
pub struct DirectoryStore(Arc<PartDirectory>);

#[derive(Debug)]
struct PartDirectory {
    lock: DirectoryLock,
    /// The files whose contents are already in the replica's state, so that they may be replaced or
    /// removed. Each has its part's hash, or `None` if the part may not be on disk. The mutex is
    /// held during all file I/O, because a save keeps running if its future is cancelled.
    contained: Mutex<Files>,
    /// The files that the latest load found corrupt.
    corrupt: Mutex<Vec<PartFileName>>,
}

type Files = BTreeMap<PartFileName, Option<Hash>>;

/// The contents of one or more directories.
#[derive(Default)]
struct Contents {
    /// Replicas of one cluster store mostly identical parts, of which this keeps one.
    parts: BTreeMap<(String, Hash), Vec<u8>>,
    damaged: Vec<DamagedFile>,
}

struct DamagedFile {
    damage: Damage,
    /// See [`file::possible_hashes`].
    hashes: Vec<Hash>,
}

impl Contents {
    /// Omits a damaged file if another file holds the same part.
    fn into_loaded(self) -> Loaded {
        let has_copy = |file: &DamagedFile| {
            let key = file.damage.part_key.clone().unwrap_or_default();
            file.hashes.iter().any(|hash| self.parts.contains_key(&(key.clone(), *hash)))
        };
        let (copied, broken): (Vec<_>, Vec<_>) = self.damaged.into_iter().partition(has_copy);
        copied.iter().for_each(|file| warn!("{}; using an intact copy", file.damage.problem));
        Loaded {
            parts: self.parts.into_iter().map(|((key, _), chunk)| Part { key, chunk }).collect(),
            broken: broken.into_iter().map(|file| file.damage).collect(),
        }
    }
}

impl DirectoryStore {
    /// Opens a directory, creating it if needed. This call blocks on disk I/O.
    ///
    /// # Errors
    /// Fails like [`DirectoryLock::take`], or if the directory cannot be read.
    pub fn open(path: impl Into<PathBuf>) -> Result<Self, CheckpointError> {
        Self::locked(DirectoryLock::take(path)?)
    }

    /// Like [`DirectoryStore::open`], but returns `None` at once if the directory is already open.
    ///
    /// # Errors
    /// Fails if the directory cannot be created or read.
    pub fn try_open(path: &Path) -> Result<Option<Self>, CheckpointError> {
        DirectoryLock::try_take(path)?.map(Self::locked).transpose()
    }

    fn locked(lock: DirectoryLock) -> Result<Self, CheckpointError> {
        let directory = PartDirectory { lock, contained: Mutex::default(), corrupt: Mutex::default() };
        finish(directory.path()).map_err(|error| failed(directory.path(), "cannot be written", &error))?;
        for temporary in directory.files(TEMPORARY)? {
            // Ignore errors: a leftover temporary file is overwritten when its part is next stored.
            let _ = fs::remove_file(temporary);
        }
        Ok(Self(Arc::new(directory)))
    }

    /// Returns whether a directory is a checkpoint store, without modifying it. A store has a lock
    /// file and either part files or no other data. Valid part files without a lock file also
    /// count, since they may have been copied.
    pub fn is_at(path: &Path) -> bool {
        let is_metadata = |path: PathBuf| {
            path.ends_with(LOCK) || path.ends_with(COMMIT) || path.extension().is_some_and(|found| found == TEMPORARY)
        };
        let is_empty =
            || fs::read_dir(path).is_ok_and(|mut all| all.all(|entry| entry.is_ok_and(|it| is_metadata(it.path()))));
        path.join(LOCK).is_file() && (Self::has_parts(path) || is_empty()) || has_valid_part(path)
    }

    /// Returns whether a directory contains any part files.
    pub fn has_parts(path: &Path) -> bool {
        let is_part =
            |path: PathBuf| path.extension().is_some_and(|found| found == PART) && PartFileName::of(&path).is_some();
        fs::read_dir(path).is_ok_and(|all| all.filter_map(Result::ok).any(|entry| is_part(entry.path())))
    }

    /// Returns the path of the directory.
    pub fn path(&self) -> &Path {
        self.0.path()
    }

    /// Checks that the directory is writable by writing and removing a file. This call blocks on
    /// disk I/O.
    ///
    /// # Errors
    /// Fails with the path and the reason if the directory is not writable.
    pub fn try_writing(&self) -> Result<(), CheckpointError> {
        self.0.lock.try_writing()
    }

    /// Loads several stores as one. A corrupt file does not count if any of them has an intact
    /// copy. This call blocks on disk I/O.
    pub fn load_all(stores: &[Self]) -> Loaded {
        let mut contents = Contents::default();
        for store in stores {
            if let Err(error) = store.0.load(&mut contents) {
                contents.damaged.push(DamagedFile { damage: error.into(), hashes: Vec::new() });
            }
        }
        contents.into_loaded()
    }

    /// Stores `parts`, and then clears the stores in `others`. The caller must already have merged
    /// the data of those stores into `parts`.
    ///
    /// Identical files are hard-linked instead of rewritten. Directories left empty are removed.
    /// Returns the errors from clearing, which are harmless because leftover parts can be loaded
    /// again.
    ///
    /// # Errors
    /// Fails like [`CheckpointStore::store`], in which case nothing has been removed.
    pub async fn store_all(
        &self,
        parts: Vec<Part>,
        others: Vec<Self>,
    ) -> Result<Vec<CheckpointError>, CheckpointError> {
        self.blocking(move |directory| {
            directory.store(&parts, &others)?;
            Ok(others.iter().filter_map(|other| other.0.clear().err()).collect())
        })
        .await
    }

    /// Returns the path of the file from which `part` was read, if it is in this directory.
    pub fn path_of(&self, part: &Part) -> Option<PathBuf> {
        find(&self.0.contained(), &part.key, &file::hash(&part.chunk)).map(|name| name.within(self.path(), PART))
    }

    /// Runs file I/O on tokio's blocking thread pool.
    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&PartDirectory) -> Result<T, CheckpointError> + Send + 'static,
    ) -> Result<T, CheckpointError> {
        let directory = Arc::clone(&self.0);
        let done = tokio::task::spawn_blocking(move || work(&directory)).await;
        done.unwrap_or_else(|_| Err(CheckpointError("the process is shutting down".to_owned())))
    }
}

impl CheckpointStore for DirectoryStore {
    fn load(&self) -> BoxFuture<'_, Result<Loaded, CheckpointError>> {
        let store = self.clone();
        Box::pin(self.blocking(move |_| Ok(Self::load_all(&[store]))))
    }

    fn store(&self, parts: Vec<Part>) -> BoxFuture<'_, Result<(), CheckpointError>> {
        Box::pin(self.blocking(move |directory| directory.store(&parts, &[])))
    }

    fn keys(&self) -> Vec<String> {
        self.0.contained().keys().map(|name| name.key.clone()).collect()
    }

    fn remove(&self, keys: Vec<String>) -> BoxFuture<'_, Result<(), CheckpointError>> {
        Box::pin(self.blocking(move |directory| directory.remove(&keys)))
    }

    fn note_recovered(&self) {
        let corrupt = std::mem::take(&mut *self.0.corrupt());
        self.0.contained().extend(corrupt.into_iter().map(|name| (name, None)));
    }

    fn name_of(&self, part: &Part) -> String {
        self.path_of(part).as_deref().unwrap_or(self.path()).display().to_string()
    }
}

impl PartDirectory {
    fn path(&self) -> &Path {
        self.lock.path()
    }

    fn contained(&self) -> MutexGuard<'_, Files> {
        // Ignoring poisoning is safe. A file is written before it is recorded here, so at worst a
        // panic leaves an unrecorded file, which is never replaced.
        self.contained.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn corrupt(&self) -> MutexGuard<'_, Vec<PartFileName>> {
        self.corrupt.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the files with the given extension, sorted by name.
    fn files(&self, extension: &str) -> Result<Vec<PathBuf>, CheckpointError> {
        let unreadable = |error| failed(self.path(), "cannot be read", &error);
        let mut files = Vec::new();
        for entry in fs::read_dir(self.path()).map_err(unreadable)? {
            let path = entry.map_err(unreadable)?.path();
            if path.extension().is_some_and(|found| found == extension) {
                files.push(path);
            }
        }
        files.sort();
        Ok(files)
    }

    fn load(&self, contents: &mut Contents) -> Result<(), CheckpointError> {
        let mut contained = self.contained();
        // A file may be replaced only if the replica's state contains its data. The state is empty
        // at the start of a load, so no file qualifies until it has been read again.
        contained.clear();
        self.corrupt().clear();
        for path in self.files(PART)? {
            // Dayfly has not written a file with any other name.
            let Some(name) = PartFileName::of(&path) else { continue };
            match self.read(&name, &path) {
                Ok((Part { key, chunk }, hash)) => {
                    contained.insert(name, Some(hash));
                    contents.parts.insert((key, hash), chunk);
                }
                Err(damaged) => contents.damaged.push(damaged),
            }
        }
        Ok(())
    }

    fn read(&self, name: &PartFileName, path: &Path) -> Result<(Part, Hash), DamagedFile> {
        let damaged =
            |damage, hashes| DamagedFile { damage: Damage { part_key: Some(name.key.clone()), ..damage }, hashes };
        let bytes =
            fs::read(path).map_err(|error| damaged(failed(path, "cannot be read", &error).into(), Vec::new()))?;
        permissions::restrict(path);
        file::parse(name, &bytes).ok_or_else(|| {
            self.corrupt().push(name.clone());
            damaged(Damage::corrupt(path.display()), file::possible_hashes(&bytes))
        })
    }

    /// Stores parts atomically, skipping those that are already on disk with the same contents.
    fn store(&self, parts: &[Part], others: &[DirectoryStore]) -> Result<(), CheckpointError> {
        if let Some(part) = parts.iter().find(|part| !file::is_key(&part.key)) {
            return Err(CheckpointError(format!("{:?} is not a valid key for a checkpoint part", part.key)));
        }
        let mut contained = self.contained();
        let hashed = parts.iter().map(|part| (part, file::hash(&part.chunk)));
        let new: Vec<(&Part, Hash)> = hashed.filter(|(part, hash)| !self.has(&contained, part, hash)).collect();
        if new.is_empty() {
            return Ok(());
        }
        let stored = finish(self.path()).and_then(|()| self.put(&mut contained, &new, others));
        stored.map_err(|error| failed(self.path(), "cannot be written", &error))
    }

    fn has(&self, contained: &Files, part: &Part, hash: &Hash) -> bool {
        find(contained, &part.key, hash)
            .is_some_and(|name| file::exists_with_size(&name.within(self.path(), PART), part))
    }

    /// Writes and syncs all parts as temporary files, and only then renames them into place.
    fn put(&self, contained: &mut Files, parts: &[(&Part, Hash)], others: &[DirectoryStore]) -> io::Result<()> {
        let (mut names, mut files) = (Vec::with_capacity(parts.len()), Vec::new());
        let mut prepare = || {
            for (part, hash) in parts {
                let name = self.place(contained, &part.key)?;
                let temporary = name.within(self.path(), TEMPORARY);
                if !others.iter().any(|other| other.0.link_part(part, hash, &temporary)) {
                    files.push((temporary, *part, *hash));
                }
                names.push((name, *hash));
            }
            file::write_all(self.path(), &files)
        };
        if let Err(error) = prepare() {
            for (name, _) in &names {
                // Free the space, since the disk may be full. If this fails, the next start removes
                // the file.
                let _ = fs::remove_file(name.within(self.path(), TEMPORARY));
            }
            return Err(error);
        }
        private_file().open(self.path().join(COMMIT))?.sync_all()?;
        // Sync the directory too, so that the new file names are durable before the renames begin.
        file::sync_directory(self.path())?;
        finish(self.path())?;
        for (name, hash) in names {
            // Remove any other loaded files with this key. A key has several files if its original
            // file was once unreadable, so that a save had to use another name.
            let duplicates: Vec<PartFileName> = of_key(contained, &name.key).map(|(other, _)| other.clone()).collect();
            for other in duplicates.into_iter().filter(|other| *other != name) {
                if fs::remove_file(other.within(self.path(), PART)).is_ok() {
                    contained.remove(&other);
                }
            }
            contained.insert(name, Some(hash));
        }
        Ok(())
    }

    /// Chooses the file name for a key, skipping existing files that the replica has not loaded.
    fn place(&self, contained: &Files, key: &str) -> io::Result<PartFileName> {
        let mut name = PartFileName { key: key.to_owned(), number: 0 };
        while !contained.contains_key(&name) {
            match fs::symlink_metadata(name.within(self.path(), PART)) {
                Ok(_) => name.number += 1,
                Err(error) if error.kind() == io::ErrorKind::NotFound => break,
                Err(error) => return Err(error),
            }
        }
        Ok(name)
    }

    /// Hard-links this directory's copy of a part to `place`. Returns whether that succeeded.
    fn link_part(&self, part: &Part, hash: &Hash, place: &Path) -> bool {
        let contained = self.contained();
        let Some(name) = find(&contained, &part.key, hash) else { return false };
        let path = name.within(self.path(), PART);
        file::exists_with_size(&path, part) && fs::hard_link(path, place).is_ok()
    }

    /// Removes the files of these keys, except those that could not be read.
    fn remove(&self, keys: &[String]) -> Result<(), CheckpointError> {
        let mut contained = self.contained();
        let names: Vec<PartFileName> =
            keys.iter().flat_map(|key| of_key(&contained, key)).map(|(name, _)| name.clone()).collect();
        for name in names {
            let path = name.within(self.path(), PART);
            if let Err(error) = fs::remove_file(&path)
                && error.kind() != io::ErrorKind::NotFound
            {
                return Err(failed(&path, "cannot be removed", &error));
            }
            contained.remove(&name);
        }
        Ok(())
    }

    /// Removes the files whose parts are now stored elsewhere, and then the directory if it is
    /// empty.
    fn clear(&self) -> Result<(), CheckpointError> {
        let mut contained = self.contained();
        while let Some((name, _)) = contained.pop_first() {
            let path = name.within(self.path(), PART);
            fs::remove_file(&path).map_err(|error| failed(&path, "cannot be removed", &error))?;
        }
        let removed = fs::read_dir(self.path()).and_then(|mut entries| {
            if entries.any(|entry| entry.is_ok_and(|entry| entry.file_name() != LOCK)) {
                return Ok(());
            }
            self.lock.remove_directory()
        });
        removed.map_err(|error| failed(self.path(), "cannot be removed", &error))
    }
}

/// Returns whether a directory contains a part file with the right magic bytes. Other programs use
/// the `.part` extension too.
fn has_valid_part(directory: &Path) -> bool {
    let is_valid = |path: PathBuf| PartFileName::of(&path).is_some() && file::has_part_magic(&path);
    fs::read_dir(directory).is_ok_and(|all| all.filter_map(Result::ok).any(|entry| is_valid(entry.path())))
}

/// Completes a committed save by renaming its temporary files into place.
fn finish(directory: &Path) -> io::Result<()> {
    let commit = directory.join(COMMIT);
    if !commit.exists() {
        return Ok(());
    }
    for entry in fs::read_dir(directory)? {
        let temporary = entry?.path();
        if let Some(name) =
            PartFileName::of(&temporary).filter(|_| temporary.extension().is_some_and(|found| found == TEMPORARY))
        {
            fs::rename(&temporary, name.within(directory, PART))?;
        }
    }
    file::sync_directory(directory)?;
    fs::remove_file(commit)
}

/// Returns all files that belong to a key.
fn of_key<'a>(files: &'a Files, key: &'a str) -> impl Iterator<Item = (&'a PartFileName, &'a Option<Hash>)> {
    let first = PartFileName { key: key.to_owned(), number: 0 };
    files.range(first..).take_while(move |(name, _)| name.key == key)
}

/// Returns the name of the file that holds the part with this key and hash.
fn find(files: &Files, key: &str, hash: &Hash) -> Option<PartFileName> {
    of_key(files, key).find(|(_, held)| held.as_ref() == Some(hash)).map(|(name, _)| name.clone())
}
