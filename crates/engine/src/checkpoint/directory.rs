//! The file operations of a data directory. The host runtime decides what to store.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use dayfly_runtime::wit::{Command, Outcome};
use tokio::sync::broadcast;

use super::lock::DirectoryLock;
use super::permissions::private_file;
use super::{CheckpointError, failed};

/// Ends the name of a file that is still being written.
const PARTIAL: &str = ".partial";
/// The start of every key. Other partial files are never deleted.
const KEY_PREFIX: &str = "dayfly+";
/// The size of the largest value. With less free space, the directory is unusable in practice.
const PROBE_BYTES: usize = 64 << 10;
/// How many deltas a replica may fall behind the others. It stores those that it has missed again.
const DELTAS_MAX: usize = 256;

/// A locked data directory. Clones share the lock, and any number of replicas can use them.
#[derive(Clone, Debug)]
pub struct DataDirectory {
    lock: Arc<DirectoryLock>,
    /// Shows each replica what the others have stored, so that a write is flushed only once.
    pub(crate) deltas: broadcast::Sender<Arc<StoredDelta>>,
}

#[derive(Debug)]
pub(crate) struct StoredDelta {
    /// The name of the replica that has stored it.
    pub replica: String,
    pub chunks: Vec<Vec<u8>>,
}

impl DataDirectory {
    /// Creates and locks a directory. If it is in use, this call blocks for up to 20 s.
    ///
    /// # Errors
    /// Fails if the directory cannot be created or written, or if it stays in use.
    pub fn open(path: impl Into<PathBuf>) -> Result<Self, CheckpointError> {
        let lock = Arc::new(DirectoryLock::take(&path.into())?);
        let directory = Self { lock, deltas: broadcast::Sender::new(DELTAS_MAX) };
        directory.prepare().map_err(|error| failed(directory.path(), "cannot be written", &error))?;
        Ok(directory)
    }

    /// Returns the path of the directory.
    pub fn path(&self) -> &Path {
        self.lock.path()
    }

    /// Deletes the files that a crash has left, and checks that a file can be written.
    fn prepare(&self) -> io::Result<()> {
        for name in self.names("")?.iter().filter(|name| name.starts_with(KEY_PREFIX) && name.ends_with(PARTIAL)) {
            fs::remove_file(self.path().join(name))?;
        }
        let probe = self.path().join(format!("{KEY_PREFIX}probe{PARTIAL}"));
        let written = write_durably(&probe, &[0; PROBE_BYTES]);
        written.and(fs::remove_file(&probe))
    }

    fn names(&self, subdirectory: &str) -> io::Result<Vec<String>> {
        let name_of = |entry: fs::DirEntry| {
            let is_directory = entry.file_type().is_ok_and(|kind| kind.is_dir());
            entry.file_name().to_string_lossy().into_owned() + if is_directory { "/" } else { "" }
        };
        fs::read_dir(self.path().join(subdirectory))?.map(|entry| entry.map(name_of)).collect()
    }

    fn put(&self, key: &str, value: &[u8]) -> io::Result<()> {
        let partial = self.path().join(format!("{key}{PARTIAL}"));
        let stored = write_durably(&partial, value).and_then(|()| fs::rename(&partial, self.path().join(key)));
        // Free the space, since the disk may be full.
        stored.inspect_err(|_| drop(fs::remove_file(&partial)))?;
        self.flush_names()
    }

    fn flush_names(&self) -> io::Result<()> {
        // Windows cannot flush a directory, and NTFS journals its names in order.
        if cfg!(windows) { Ok(()) } else { File::open(self.path())?.sync_all() }
    }

    /// Performs a `store-*` command, and blocks meanwhile. Returns its id and its outcome.
    pub(crate) fn perform(&self, command: Command) -> (u32, Outcome) {
        // The message omits the file's name, so that one cause is logged only once.
        let written = |result: io::Result<()>| {
            result.map(|()| Outcome::Done).map_err(|error| failed(self.path(), "cannot be written", &error))
        };
        let (id, result) = match command {
            Command::StoreList(id) => (id, self.list("")),
            Command::StoreListIn((id, subdirectory)) => (id, self.list(&subdirectory)),
            Command::StoreGet((id, key)) => (id, self.get(&key)),
            Command::StorePut((id, key, value)) => (id, written(self.put(&key, &value))),
            Command::StoreAppend((id, key, bytes)) => (id, written(self.append(&key, &bytes))),
            Command::StoreRename((id, from, to)) => (id, written(unless_missing(self.rename(&from, &to)))),
            Command::StoreDelete((id, key)) => (id, self.delete(&key)),
            other => unreachable!("a native host does not get {other:?}"),
        };
        (id, result.unwrap_or_else(|CheckpointError(reason)| Outcome::Failed(reason)))
    }

    fn get(&self, key: &str) -> Result<Outcome, CheckpointError> {
        let path = self.path().join(key);
        match fs::read(&path) {
            // A broken link stays listed, so reporting it as deleted would repeat the load forever.
            Err(error) if error.kind() == io::ErrorKind::NotFound && !path.is_symlink() => Ok(Outcome::Done),
            Err(error) => {
                let CheckpointError(reason) = failed(&path, "cannot be read", &error);
                Err(CheckpointError(reason + ": make it readable, or restore it from a backup"))
            }
            Ok(value) => Ok(Outcome::Value(value)),
        }
    }

    fn delete(&self, key: &str) -> Result<Outcome, CheckpointError> {
        let path = self.path().join(key);
        unless_missing(fs::remove_file(&path)).map_err(|error| failed(&path, "cannot be removed", &error))?;
        if let Some((subdirectory, _)) = key.split_once('/') {
            // This fails until the subdirectory is empty.
            let _ = fs::remove_dir(self.path().join(subdirectory));
        }
        Ok(Outcome::Done)
    }

    fn list(&self, subdirectory: &str) -> Result<Outcome, CheckpointError> {
        let unreadable = |error| failed(&self.path().join(subdirectory), "cannot be read", &error);
        let mut names = unless_missing(self.names(subdirectory)).map_err(unreadable)?;
        names.retain(|name| !name.ends_with(PARTIAL));
        Ok(Outcome::Keys(names))
    }

    fn append(&self, key: &str, bytes: &[u8]) -> io::Result<()> {
        let path = self.path().join(key);
        let mut file = File::options().append(true).open(&path)?;
        file.write_all(bytes)?;
        file.sync_data()?;
        fs::metadata(&path).map(drop)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let to = self.path().join(to);
        fs::rename(self.path().join(from), &to)?;
        File::options().append(true).open(&to)?.sync_data()?;
        self.flush_names()
    }
}

fn write_durably(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut file = private_file().truncate(true).open(path)?;
    file.write_all(bytes)?;
    file.sync_all()
}

fn unless_missing<T: Default>(result: io::Result<T>) -> io::Result<T> {
    result.or_else(|error| if error.kind() == io::ErrorKind::NotFound { Ok(T::default()) } else { Err(error) })
}
