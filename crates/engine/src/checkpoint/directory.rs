//! Stored state in a folder: a file for each part, named by its key.
//!
//! Files are written beside their places, flushed to the disk, and then moved into place. Whoever opens the folder after an end in the midst
//! of that goes on with it, so that the folder has either all of what was saved together, or what was there before.
//!
//! A file is replaced or removed only by a state that contains what is in it: one that was given the file's part, or that
//! the part came from. What could not be read stays where it is, whatever the reason, and is read again at the next start.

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

/// While this file is there, all parts of a save are on the disk, and some may still have to be moved into place. Parts are stored
/// together or not at all: one may lack an entry since another has what replaced it.
const COMMIT: &str = "commit";

/// A vault in a folder of a file system. It can be open once at a time, in whichever process; clones are the same vault.
#[derive(Clone, Debug)]
pub struct DirectoryVault(Arc<Directory>);

#[derive(Debug)]
struct Directory {
    lock: FolderLock,
    /// The files that may be replaced and removed: the state that is stored here contains their parts. With each the hash
    /// of its part, or none if it is not certain to be on the disk. Held locked while files are read or written; a
    /// cancelled store goes on.
    contained: Mutex<Files>,
}

type Files = BTreeMap<Name, Option<Hash>>;

impl DirectoryVault {
    /// Opens a folder, and makes it if it is not there. Blocks for as long as the disk takes.
    ///
    /// # Errors
    /// It is open already, here or in another process, which the text names; or it cannot be made or read.
    pub fn open(path: impl Into<PathBuf>) -> Result<Self, VaultError> {
        Self::locked(FolderLock::take(path)?)
    }

    /// As [`DirectoryVault::open`]; none if it is open already.
    ///
    /// # Errors
    /// It cannot be made or read.
    pub fn try_open(path: &Path) -> Result<Option<Self>, VaultError> {
        FolderLock::try_take(path)?.map(Self::locked).transpose()
    }

    fn locked(lock: FolderLock) -> Result<Self, VaultError> {
        let directory = Directory { lock, contained: Mutex::default() };
        finish(directory.path()).map_err(|error| failed(directory.path(), "cannot be written", &error))?;
        for torn in directory.files(TORN)? {
            // One that stays takes room, and is written over when its part is stored.
            let _ = fs::remove_file(torn);
        }
        Ok(Self(Arc::new(directory)))
    }

    /// Whether there is stored state in a folder, or was: a lock, and beside it parts or nothing; or parts that were copied without the
    /// lock. Nothing is changed by looking.
    pub fn is_at(path: &Path) -> bool {
        let is_left = |path: PathBuf| {
            path.ends_with(LOCK) || path.ends_with(COMMIT) || path.extension().is_some_and(|found| found == TORN)
        };
        let is_empty =
            || fs::read_dir(path).is_ok_and(|mut all| all.all(|entry| entry.is_ok_and(|it| is_left(it.path()))));
        path.join(LOCK).is_file() && (Self::has_parts(path) || is_empty()) || holds_sound(path)
    }

    /// Whether there are files of parts in a folder.
    pub fn has_parts(path: &Path) -> bool {
        let is_part = |path: PathBuf| path.extension().is_some_and(|found| found == PART) && Name::of(&path).is_some();
        fs::read_dir(path).is_ok_and(|all| all.filter_map(Result::ok).any(|entry| is_part(entry.path())))
    }

    /// The folder.
    pub fn path(&self) -> &Path {
        self.0.path()
    }

    /// Writes and removes a file, to see whether anything can be stored here. Blocks for as long as the disk takes.
    ///
    /// # Errors
    /// It cannot; the text names the folder and the reason.
    pub fn try_writing(&self) -> Result<(), VaultError> {
        self.0.lock.try_writing()
    }

    /// Stores all parts of a state that was given everything that these other folders could give, and clears them: files
    /// that hold what is to be stored get a name here, theirs are removed, and folders in which nothing is left as well.
    /// Gives what could not be removed, which does no harm to whoever loads it again.
    ///
    /// # Errors
    /// As [`Vault::store`]. Then nothing was removed.
    pub async fn store_all(&self, parts: Vec<Part>, others: Vec<Self>) -> Result<Vec<VaultError>, VaultError> {
        self.blocking(move |directory| {
            directory.store(&parts, &others)?;
            Ok(others.iter().filter_map(|other| other.0.clear().err()).collect())
        })
        .await
    }

    /// Has the file of a part that was loaded stay, since the state does not contain it. None if there is no such file.
    pub fn keep(&self, part: &Part) -> Option<PathBuf> {
        let mut contained = self.0.contained();
        let name = find(&contained, &part.key, &file::hash(&part.chunk))?;
        contained.remove(&name);
        Some(name.within(self.path(), PART))
    }

    /// Does something with the disk, beside the tasks of the runtime.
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
        // An entry changes with its file or after it, so a panic in between leaves a file that is not replaced.
        self.contained.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The files with this extension, in the order of their names.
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
        // Whoever asks has nothing yet.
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

    /// Stores parts, all or none. What stands here with the same bytes is not written again.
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

    /// Puts parts into their places: all are on the disk before the first one is moved there.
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
                // It takes room on a disk that may be full; if it stays, the next start removes it.
                let _ = fs::remove_file(name.within(self.path(), TORN));
            }
            return Err(error);
        }
        File::create(self.path().join(COMMIT))?.sync_all()?;
        // Names are the folder's content: they too have to reach the disk before anything counts as stored.
        File::open(self.path())?.sync_all()?;
        finish(self.path())?;
        for (name, hash) in names {
            // What was stored beside a file that could not be read and now was.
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

    /// Where a part of this key goes: not where a file is that nobody has read.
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

    /// Gives the file of this part, if it is here, another name there.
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

    /// Removes the files whose parts are stored elsewhere, and the folder if nothing else is in it.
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

/// Whether there is a file of a part in a folder, by what it begins with: others call theirs `.part` too.
fn holds_sound(folder: &Path) -> bool {
    let is_sound = |path: PathBuf| Name::of(&path).is_some() && file::begins_as_part(&path);
    fs::read_dir(folder).is_ok_and(|all| all.filter_map(Result::ok).any(|entry| is_sound(entry.path())))
}

/// Moves the parts of a save into place that are all on the disk.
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

/// The files of a key.
fn of_key<'a>(files: &'a Files, key: &'a str) -> impl Iterator<Item = (&'a Name, &'a Option<Hash>)> {
    let first = Name { key: key.to_owned(), number: 0 };
    files.range(first..).take_while(move |(name, _)| name.key == key)
}

/// The file that holds a part with this hash.
fn find(files: &Files, key: &str, hash: &Hash) -> Option<Name> {
    of_key(files, key).find(|(_, held)| held.as_ref() == Some(hash)).map(|(name, _)| name.clone())
}
