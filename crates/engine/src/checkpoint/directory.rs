//! A checkpoint store in a directory, with one file per part, named after the part's key.
//!
//! A save writes and syncs temporary files, creates a commit marker, and then renames the files
//! into place. If the process crashes during the renames, the next open completes them, so each
//! save is atomic.
//!
//! A file is replaced or removed only by a state that covers its contents, because the replica
//! either loaded or wrote it. Unreadable files are left in place and tried again at the next start.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use super::file::{self, Hash, Name, PART, TORN};
use super::lock::{FolderLock, LOCK};
use super::{Loaded, Vault, VaultError, failed};
use crate::broker::BoxFuture;
use crate::contract::Part;

/// Name of the commit marker. While it exists, all parts of a save are on disk but some may still
/// need renaming. Saves must be atomic, because one part may omit an entry that was superseded by
/// an entry in another part.
const COMMIT: &str = "commit";

/// A checkpoint store in a local directory. A lock prevents opening it twice, even from different
/// processes. Clones share the same store.
#[derive(Clone, Debug)]
pub struct DirectoryVault(Arc<Directory>);

#[derive(Debug)]
struct Directory {
    lock: FolderLock,
    /// The files that the replica's state covers and that may therefore be replaced or removed,
    /// each with its part's hash (`None` if it may not be on disk). The lock is held during all
    /// file I/O, because a save keeps running if its future is cancelled.
    contained: Mutex<Files>,
}

type Files = BTreeMap<Name, Option<Hash>>;

impl DirectoryVault {
    /// Opens a directory, creating it if needed. This call blocks on disk I/O.
    ///
    /// # Errors
    /// Fails if the directory cannot be created or read, or if it is already open. In that case the
    /// message names the process that holds it.
    pub fn open(path: impl Into<PathBuf>) -> Result<Self, VaultError> {
        Self::locked(FolderLock::take(path)?)
    }

    /// Like [`DirectoryVault::open`], but returns `None` if the directory is already open.
    ///
    /// # Errors
    /// Fails if the directory cannot be created or read.
    pub fn try_open(path: &Path) -> Result<Option<Self>, VaultError> {
        FolderLock::try_take(path)?.map(Self::locked).transpose()
    }

    fn locked(lock: FolderLock) -> Result<Self, VaultError> {
        let directory = Directory { lock, contained: Mutex::default() };
        finish(directory.path()).map_err(|error| failed(directory.path(), "cannot be written", &error))?;
        for torn in directory.files(TORN)? {
            // Ignore errors: a leftover temporary file is overwritten when its part is next stored.
            let _ = fs::remove_file(torn);
        }
        Ok(Self(Arc::new(directory)))
    }

    /// Returns whether a directory is a checkpoint store, without modifying it. It must contain a
    /// lock file with parts or no other data, or valid parts that were copied without the lock
    /// file.
    pub fn is_at(path: &Path) -> bool {
        let is_left = |path: PathBuf| {
            path.ends_with(LOCK) || path.ends_with(COMMIT) || path.extension().is_some_and(|found| found == TORN)
        };
        let is_empty =
            || fs::read_dir(path).is_ok_and(|mut all| all.all(|entry| entry.is_ok_and(|it| is_left(it.path()))));
        path.join(LOCK).is_file() && (Self::has_parts(path) || is_empty()) || holds_sound(path)
    }

    /// Returns whether a directory contains any part files.
    pub fn has_parts(path: &Path) -> bool {
        let is_part = |path: PathBuf| path.extension().is_some_and(|found| found == PART) && Name::of(&path).is_some();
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
    pub fn try_writing(&self) -> Result<(), VaultError> {
        self.0.lock.try_writing()
    }

    /// Stores all parts of a state that has absorbed the stores in `others`, and then clears those
    /// stores.
    ///
    /// Identical files are hard-linked instead of rewritten. Directories left empty are removed.
    /// Returns the errors from clearing, which are harmless because leftover parts can be loaded
    /// again.
    ///
    /// # Errors
    /// Fails like [`Vault::store`], in which case nothing has been removed.
    pub async fn store_all(&self, parts: Vec<Part>, others: Vec<Self>) -> Result<Vec<VaultError>, VaultError> {
        self.blocking(move |directory| {
            directory.store(&parts, &others)?;
            Ok(others.iter().filter_map(|other| other.0.clear().err()).collect())
        })
        .await
    }

    /// Protects a loaded part's file from being replaced, because the replica's state does not
    /// cover it. Returns its path, or `None` if there is no such file.
    pub fn keep(&self, part: &Part) -> Option<PathBuf> {
        let mut contained = self.0.contained();
        let name = find(&contained, &part.key, &file::hash(&part.chunk))?;
        contained.remove(&name);
        Some(name.within(self.path(), PART))
    }

    /// Runs file I/O on tokio's blocking thread pool.
    async fn blocking<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Directory) -> Result<T, VaultError> + Send + 'static,
    ) -> Result<T, VaultError> {
        let directory = Arc::clone(&self.0);
        let done = tokio::task::spawn_blocking(move || work(&directory)).await;
        done.unwrap_or_else(|_| Err(VaultError("the process is shutting down".to_owned())))
    }
}

impl Vault for DirectoryVault {
    fn load(&self) -> BoxFuture<'_, Result<Loaded, VaultError>> {
        Box::pin(self.blocking(Directory::load))
    }

    fn store(&self, parts: Vec<Part>) -> BoxFuture<'_, Result<(), VaultError>> {
        Box::pin(self.blocking(move |directory| directory.store(&parts, &[])))
    }

    fn keys(&self) -> Vec<String> {
        self.0.contained().keys().map(|name| name.key.clone()).collect()
    }

    fn remove(&self, keys: Vec<String>) -> BoxFuture<'_, Result<(), VaultError>> {
        Box::pin(self.blocking(move |directory| directory.remove(&keys)))
    }

    fn refused(&self, part: &Part, reason: &str) -> VaultError {
        let path = self.keep(part).unwrap_or_else(|| self.path().to_owned());
        VaultError::left(format_args!("{} cannot be used: {reason}", path.display()))
    }
}

impl Directory {
    fn path(&self) -> &Path {
        self.lock.path()
    }

    fn contained(&self) -> MutexGuard<'_, Files> {
        // Ignoring poisoning is safe. Entries are updated after their files, so a panic can only
        // leave a file that is never replaced.
        self.contained.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the files with the given extension, sorted by name.
    fn files(&self, extension: &str) -> Result<Vec<PathBuf>, VaultError> {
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

    fn load(&self) -> Result<Loaded, VaultError> {
        let mut contained = self.contained();
        // The caller starts from an empty state, which covers no file yet.
        contained.clear();
        let mut loaded = Loaded::default();
        for path in self.files(PART)? {
            let problem = match (Name::of(&path), fs::read(&path)) {
                (None, _) => "is not a valid name for a checkpoint part".to_owned(),
                (Some(_), Err(error)) => format!("cannot be read: {error}"),
                (Some(name), Ok(bytes)) => match file::parse(&name, &bytes) {
                    Some((part, hash)) => {
                        contained.insert(name, Some(hash));
                        loaded.parts.push(part);
                        continue;
                    }
                    None => "is corrupt: its contents have changed since it was written".to_owned(),
                },
            };
            loaded.broken.push(VaultError::left(format_args!("{} {problem}", path.display())));
        }
        Ok(loaded)
    }

    /// Stores parts atomically, skipping those that are already on disk with the same contents.
    fn store(&self, parts: &[Part], others: &[DirectoryVault]) -> Result<(), VaultError> {
        if let Some(part) = parts.iter().find(|part| !file::is_key(&part.key)) {
            return Err(VaultError(format!("{:?} is not a valid key for a checkpoint part", part.key)));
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
        find(contained, &part.key, hash).is_some_and(|name| file::is_there(&name.within(self.path(), PART), part))
    }

    /// Writes and syncs all parts as temporary files, and only then renames them into place.
    fn put(&self, contained: &mut Files, parts: &[(&Part, Hash)], others: &[DirectoryVault]) -> io::Result<()> {
        let (mut names, mut files) = (Vec::with_capacity(parts.len()), Vec::new());
        let mut prepare = || {
            for (part, hash) in parts {
                let name = self.place(contained, &part.key)?;
                let torn = name.within(self.path(), TORN);
                if !others.iter().any(|other| other.0.lend(part, hash, &torn)) {
                    files.push((torn, *part, *hash));
                }
                names.push((name, *hash));
            }
            file::write_all(self.path(), &files)
        };
        if let Err(error) = prepare() {
            for (name, _) in &names {
                // Free the space, since the disk may be full. If this fails, the next start removes
                // the file.
                let _ = fs::remove_file(name.within(self.path(), TORN));
            }
            return Err(error);
        }
        File::create(self.path().join(COMMIT))?.sync_all()?;
        // Sync the directory too, so that the new file names are durable before the renames begin.
        File::open(self.path())?.sync_all()?;
        finish(self.path())?;
        for (name, hash) in names {
            // Remove other loaded files with this key. Duplicates arise when a part was stored
            // while its original file was unreadable.
            let beside: Vec<Name> = of_key(contained, &name.key).map(|(other, _)| other.clone()).collect();
            for other in beside.into_iter().filter(|other| *other != name) {
                if fs::remove_file(other.within(self.path(), PART)).is_ok() {
                    contained.remove(&other);
                }
            }
            contained.insert(name, Some(hash));
        }
        Ok(())
    }

    /// Chooses the file name for a key, skipping existing files that the replica has not loaded.
    fn place(&self, contained: &Files, key: &str) -> io::Result<Name> {
        let mut name = Name { key: key.to_owned(), number: 0 };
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
    fn lend(&self, part: &Part, hash: &Hash, place: &Path) -> bool {
        let contained = self.contained();
        let Some(name) = find(&contained, &part.key, hash) else { return false };
        let path = name.within(self.path(), PART);
        file::is_there(&path, part) && fs::hard_link(path, place).is_ok()
    }

    /// Removes the files of these keys, except those that could not be read.
    fn remove(&self, keys: &[String]) -> Result<(), VaultError> {
        let mut contained = self.contained();
        let names: Vec<Name> =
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
    fn clear(&self) -> Result<(), VaultError> {
        let mut contained = self.contained();
        while let Some((name, _)) = contained.pop_first() {
            let path = name.within(self.path(), PART);
            fs::remove_file(&path).map_err(|error| failed(&path, "cannot be removed", &error))?;
        }
        let removed = fs::read_dir(self.path()).and_then(|mut entries| {
            if entries.any(|entry| entry.is_ok_and(|entry| entry.file_name() != LOCK)) {
                return Ok(());
            }
            fs::remove_file(self.path().join(LOCK))?;
            fs::remove_dir(self.path())
        });
        removed.map_err(|error| failed(self.path(), "cannot be removed", &error))
    }
}

/// Returns whether a directory contains a part file with the right magic bytes. Other programs use
/// the `.part` extension too.
fn holds_sound(folder: &Path) -> bool {
    let is_sound = |path: PathBuf| Name::of(&path).is_some() && file::begins_as_part(&path);
    fs::read_dir(folder).is_ok_and(|all| all.filter_map(Result::ok).any(|entry| is_sound(entry.path())))
}

/// Completes a committed save by renaming its temporary files into place.
fn finish(folder: &Path) -> io::Result<()> {
    let commit = folder.join(COMMIT);
    if !commit.exists() {
        return Ok(());
    }
    for entry in fs::read_dir(folder)? {
        let torn = entry?.path();
        if let Some(name) = Name::of(&torn).filter(|_| torn.extension().is_some_and(|found| found == TORN)) {
            fs::rename(&torn, name.within(folder, PART))?;
        }
    }
    File::open(folder)?.sync_all()?;
    fs::remove_file(commit)
}

/// Returns all files that belong to a key.
fn of_key<'a>(files: &'a Files, key: &'a str) -> impl Iterator<Item = (&'a Name, &'a Option<Hash>)> {
    let first = Name { key: key.to_owned(), number: 0 };
    files.range(first..).take_while(move |(name, _)| name.key == key)
}

/// Returns the name of the file that holds the part with this key and hash.
fn find(files: &Files, key: &str, hash: &Hash) -> Option<Name> {
    of_key(files, key).find(|(_, held)| held.as_ref() == Some(hash)).map(|(name, _)| name.clone())
}
