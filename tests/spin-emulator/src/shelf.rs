//! The application's key-value store, held in memory or in a directory with one file per key.
//!
//! A value is written to a temporary file and renamed into place. Writes are therefore atomic and
//! survive a kill of the emulator. They are not synced, since no test simulates power loss.

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use anyhow::{Context, Result};

/// The maximum length of a file name. It is below the file system's limit, to leave room for a
/// suffix.
const NAME_BYTES_MAX: usize = 240;
/// The prefix of temporary files. The file name of a key never starts with it.
const UNFINISHED: &str = "~";

/// A handle to a key-value store. Clones are cheap and share the same data.
#[derive(Clone, Debug)]
pub struct Shelf {
    place: Arc<Place>,
}

#[derive(Debug)]
enum Place {
    Memory(Mutex<BTreeMap<String, Vec<u8>>>),
    Folder { path: PathBuf, written: AtomicU64 },
}

/// The size of a key-value store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Holding {
    /// The number of keys.
    pub keys: u64,
    /// The total size of the values in bytes.
    pub bytes: u64,
}

impl Shelf {
    /// Creates an empty store that is not persisted.
    pub fn in_memory() -> Self {
        Self { place: Arc::new(Place::Memory(Mutex::default())) }
    }

    /// Opens the store in the directory `path`, creating it if needed. This deletes leftover
    /// temporary files, so processes that share a store must all open it before any of them writes.
    ///
    /// # Errors
    /// Returns any file system error.
    pub fn in_folder(path: &Path) -> Result<Self> {
        let told = || path.display().to_string();
        fs::create_dir_all(path).with_context(told)?;
        for entry in fs::read_dir(path).with_context(told)? {
            let entry = entry.with_context(told)?;
            if entry.file_name().to_string_lossy().starts_with(UNFINISHED) {
                fs::remove_file(entry.path()).with_context(told)?;
            }
        }
        Ok(Self { place: Arc::new(Place::Folder { path: path.to_owned(), written: AtomicU64::new(0) }) })
    }

    /// Returns the value of `key`, or `None` if the key does not exist.
    ///
    /// # Errors
    /// Returns any file system error.
    pub fn get(&self, key: &str) -> io::Result<Option<Vec<u8>>> {
        match &*self.place {
            Place::Memory(values) => Ok(values.lock().unwrap().get(key).cloned()),
            Place::Folder { path, .. } => unless_missing(fs::read(path.join(file_name(key)?))),
        }
    }

    /// Sets the value of `key`, replacing any previous value.
    ///
    /// # Errors
    /// Returns any file system error. The previous value is then unchanged.
    pub fn set(&self, key: &str, value: Vec<u8>) -> io::Result<()> {
        match &*self.place {
            Place::Memory(values) => {
                values.lock().unwrap().insert(key.to_owned(), value);
                Ok(())
            }
            Place::Folder { path, written } => {
                let place = path.join(file_name(key)?);
                let number = written.fetch_add(1, Ordering::Relaxed);
                let beside = path.join(format!("{UNFINISHED}{}-{number}", std::process::id()));
                fs::write(&beside, value)?;
                fs::rename(&beside, place)
            }
        }
    }

    /// Removes `key`. Removing a missing key succeeds.
    ///
    /// # Errors
    /// Returns any file system error.
    pub fn delete(&self, key: &str) -> io::Result<()> {
        match &*self.place {
            Place::Memory(values) => {
                values.lock().unwrap().remove(key);
                Ok(())
            }
            Place::Folder { path, .. } => unless_missing(fs::remove_file(path.join(file_name(key)?))).map(drop),
        }
    }

    /// Returns all keys in sorted order.
    ///
    /// # Errors
    /// Returns any file system error.
    pub fn keys(&self) -> io::Result<Vec<String>> {
        match &*self.place {
            Place::Memory(values) => Ok(values.lock().unwrap().keys().cloned().collect()),
            Place::Folder { path, .. } => {
                let mut keys: Vec<_> = files(path)?.into_iter().map(|(key, _)| key).collect();
                keys.sort_unstable();
                Ok(keys)
            }
        }
    }

    /// Returns the number of keys and the total size of their values.
    ///
    /// # Errors
    /// Returns any file system error.
    pub fn holding(&self) -> io::Result<Holding> {
        let sizes: Vec<u64> = match &*self.place {
            Place::Memory(values) => values.lock().unwrap().values().map(|value| value.len() as u64).collect(),
            Place::Folder { path, .. } => files(path)?.into_iter().map(|(_, bytes)| bytes).collect(),
        };
        Ok(Holding { keys: sizes.len() as u64, bytes: sizes.iter().sum() })
    }
}

/// Returns the keys stored in a directory, each with the size of its value in bytes.
fn files(folder: &Path) -> io::Result<Vec<(String, u64)>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(folder)? {
        let entry = entry?;
        let name = entry.file_name();
        // Skip a file that was deleted while the directory was being listed.
        let Some(about) = unless_missing(entry.metadata())? else { continue };
        if let Some(key) = name.to_str().and_then(key_of) {
            found.push((key, about.len()));
        }
    }
    Ok(found)
}

fn unless_missing<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Ok(value) => Ok(Some(value)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Encodes a key as a unique file name. Bytes other than letters, digits, `-` and `_` are
/// percent-encoded. The prefix `=` makes the name of the empty key valid.
fn file_name(key: &str) -> io::Result<String> {
    let mut name = String::from("=");
    for byte in key.bytes() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'-' | b'_' => name.push(char::from(byte)),
            other => name.push_str(&format!("%{other:02x}")),
        }
    }
    let reason = || format!("the key is too long for the name of a file: {key:?}");
    (name.len() <= NAME_BYTES_MAX).then_some(name).ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, reason()))
}

/// Decodes a file name into its key. Returns `None` if the name is not an encoded key.
fn key_of(name: &str) -> Option<String> {
    let mut bytes = Vec::new();
    let mut rest = name.strip_prefix('=')?.as_bytes();
    while let [first, others @ ..] = rest {
        rest = others;
        if *first != b'%' {
            bytes.push(*first);
            continue;
        }
        let (hex, others) = rest.split_at_checked(2)?;
        bytes.push(u8::from_str_radix(std::str::from_utf8(hex).ok()?, 16).ok()?);
        rest = others;
    }
    String::from_utf8(bytes).ok()
}

#[cfg(test)]
mod tests {
    use dayfly_test_support::ScratchPath;

    use super::*;

    fn check(shelf: &Shelf) {
        let keys = ["", ".", "..", "a/b", "%41", "A", "a", "~0", "\u{e9}", "writer-0123456789abcdef"];
        for (number, key) in keys.into_iter().enumerate() {
            assert_eq!(shelf.get(key).unwrap(), None, "{key:?}");
            shelf.set(key, vec![0; 7]).unwrap();
            shelf.set(key, vec![number as u8; number]).unwrap();
        }
        for (number, key) in keys.into_iter().enumerate() {
            assert_eq!(shelf.get(key).unwrap(), Some(vec![number as u8; number]), "{key:?}");
        }
        let mut sorted = keys.map(str::to_owned).to_vec();
        sorted.sort_unstable();
        assert_eq!(shelf.keys().unwrap(), sorted);
        assert_eq!(shelf.holding().unwrap(), Holding { keys: 10, bytes: 45 });
        shelf.delete("a/b").unwrap();
        shelf.delete("a/b").unwrap();
        assert_eq!(shelf.get("a/b").unwrap(), None);
        assert_eq!(shelf.holding().unwrap(), Holding { keys: 9, bytes: 42 });
    }

    #[test]
    fn in_memory_values_are_kept() {
        check(&Shelf::in_memory());
    }

    #[test]
    fn in_a_folder_values_outlive_the_platform() {
        let folder = ScratchPath::new("kept");
        check(&Shelf::in_folder(&folder).unwrap());
        // A temporary file left by a killed process is not listed as a key, and is deleted on open.
        fs::write(folder.join("~17"), "half").unwrap();
        let again = Shelf::in_folder(&folder).unwrap();
        assert_eq!(again.get("A").unwrap(), Some(vec![5; 5]));
        assert_eq!(again.holding().unwrap(), Holding { keys: 9, bytes: 42 });
        assert!(!folder.join("~17").exists());
    }

    #[test]
    fn a_key_that_no_file_can_be_named_by_is_refused() {
        let folder = ScratchPath::new("long");
        let shelf = Shelf::in_folder(&folder).unwrap();
        shelf.set(&"k".repeat(239), Vec::new()).unwrap();
        assert_eq!(shelf.set(&"k".repeat(240), Vec::new()).unwrap_err().kind(), io::ErrorKind::InvalidInput);
    }
}
