//! The application's key-value store, held in memory or in a directory with one file per key.
//!
//! A value is written to a temporary file and renamed into place. Writes are therefore atomic and
//! survive a kill of the emulator. They are not synced, since no test simulates power loss;
//! `store_access` adds the time that a sync takes.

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
const TEMPORARY_PREFIX: &str = "~";

/// A handle to a key-value store. Clones are cheap and share the same data.
#[derive(Clone, Debug)]
pub struct KeyValueStore {
    backend: Arc<KeyValueLocation>,
}

#[derive(Debug)]
enum KeyValueLocation {
    Memory(Mutex<BTreeMap<String, Vec<u8>>>),
    Directory { path: PathBuf, written: AtomicU64 },
}

/// The size of a key-value store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyValueSize {
    /// The number of keys.
    pub keys: u64,
    /// The total size of the values in bytes.
    pub bytes: u64,
}

impl KeyValueStore {
    /// Creates an empty store that is not persisted.
    pub fn in_memory() -> Self {
        Self { backend: Arc::new(KeyValueLocation::Memory(Mutex::default())) }
    }

    /// Opens the store in the directory `path`, creating it if needed. This deletes leftover
    /// temporary files, so processes that share a store must all open it before any of them writes.
    ///
    /// # Errors
    /// Returns any file system error.
    pub fn in_directory(path: &Path) -> Result<Self> {
        let context = || path.display().to_string();
        fs::create_dir_all(path).with_context(context)?;
        for entry in fs::read_dir(path).with_context(context)? {
            let entry = entry.with_context(context)?;
            if entry.file_name().to_string_lossy().starts_with(TEMPORARY_PREFIX) {
                fs::remove_file(entry.path()).with_context(context)?;
            }
        }
        Ok(Self {
            backend: Arc::new(KeyValueLocation::Directory { path: path.to_owned(), written: AtomicU64::new(0) }),
        })
    }

    /// Returns the value of `key`, or `None` if the key does not exist.
    ///
    /// # Errors
    /// Returns any file system error.
    pub fn get(&self, key: &str) -> io::Result<Option<Vec<u8>>> {
        match &*self.backend {
            KeyValueLocation::Memory(values) => Ok(values.lock().unwrap().get(key).cloned()),
            KeyValueLocation::Directory { path, .. } => unless_missing(fs::read(path.join(file_name(key)?))),
        }
    }

    /// Sets the value of `key`, replacing any previous value.
    ///
    /// # Errors
    /// Returns any file system error. The previous value is then unchanged.
    pub fn set(&self, key: &str, value: Vec<u8>) -> io::Result<()> {
        match &*self.backend {
            KeyValueLocation::Memory(values) => {
                values.lock().unwrap().insert(key.to_owned(), value);
                Ok(())
            }
            KeyValueLocation::Directory { path, written } => {
                let target = path.join(file_name(key)?);
                let number = written.fetch_add(1, Ordering::Relaxed);
                let temporary = path.join(format!("{TEMPORARY_PREFIX}{}-{number}", std::process::id()));
                fs::write(&temporary, value)?;
                fs::rename(&temporary, target)
            }
        }
    }

    /// Removes `key`, and returns whether it existed.
    ///
    /// # Errors
    /// Returns any file system error.
    pub fn delete(&self, key: &str) -> io::Result<bool> {
        match &*self.backend {
            KeyValueLocation::Memory(values) => Ok(values.lock().unwrap().remove(key).is_some()),
            KeyValueLocation::Directory { path, .. } => {
                unless_missing(fs::remove_file(path.join(file_name(key)?))).map(|removed| removed.is_some())
            }
        }
    }

    /// Returns all keys in sorted order.
    ///
    /// # Errors
    /// Returns any file system error.
    pub fn keys(&self) -> io::Result<Vec<String>> {
        match &*self.backend {
            KeyValueLocation::Memory(values) => Ok(values.lock().unwrap().keys().cloned().collect()),
            KeyValueLocation::Directory { path, .. } => {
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
    pub fn size(&self) -> io::Result<KeyValueSize> {
        let sizes: Vec<u64> = match &*self.backend {
            KeyValueLocation::Memory(values) => {
                values.lock().unwrap().values().map(|value| value.len() as u64).collect()
            }
            KeyValueLocation::Directory { path, .. } => files(path)?.into_iter().map(|(_, bytes)| bytes).collect(),
        };
        Ok(KeyValueSize { keys: sizes.len() as u64, bytes: sizes.iter().sum() })
    }
}

/// Returns the keys stored in a directory, each with the size of its value in bytes.
fn files(directory: &Path) -> io::Result<Vec<(String, u64)>> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        let name = entry.file_name();
        // Skip a file that was deleted while the directory was being listed.
        let Some(metadata) = unless_missing(entry.metadata())? else { continue };
        if let Some(key) = name.to_str().and_then(key_of) {
            found.push((key, metadata.len()));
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

    fn check(kv_store: &KeyValueStore) {
        let keys = ["", ".", "..", "a/b", "%41", "A", "a", "~0", "\u{e9}", "writer-0123456789abcdef"];
        for (number, key) in keys.into_iter().enumerate() {
            assert_eq!(kv_store.get(key).unwrap(), None, "{key:?}");
            kv_store.set(key, vec![0; 7]).unwrap();
            kv_store.set(key, vec![number as u8; number]).unwrap();
        }
        for (number, key) in keys.into_iter().enumerate() {
            assert_eq!(kv_store.get(key).unwrap(), Some(vec![number as u8; number]), "{key:?}");
        }
        let mut sorted = keys.map(str::to_owned).to_vec();
        sorted.sort_unstable();
        assert_eq!(kv_store.keys().unwrap(), sorted);
        assert_eq!(kv_store.size().unwrap(), KeyValueSize { keys: 10, bytes: 45 });
        kv_store.delete("a/b").unwrap();
        kv_store.delete("a/b").unwrap();
        assert_eq!(kv_store.get("a/b").unwrap(), None);
        assert_eq!(kv_store.size().unwrap(), KeyValueSize { keys: 9, bytes: 42 });
    }

    #[test]
    fn in_memory_values_are_kept() {
        check(&KeyValueStore::in_memory());
    }

    #[test]
    fn values_in_a_directory_survive_reopening() {
        let directory = ScratchPath::new("kept");
        check(&KeyValueStore::in_directory(&directory).unwrap());
        // A temporary file left by a killed process is not listed as a key, and is deleted on open.
        fs::write(directory.join("~17"), "half").unwrap();
        let again = KeyValueStore::in_directory(&directory).unwrap();
        assert_eq!(again.get("A").unwrap(), Some(vec![5; 5]));
        assert_eq!(again.size().unwrap(), KeyValueSize { keys: 9, bytes: 42 });
        assert!(!directory.join("~17").exists());
    }

    #[test]
    fn key_too_long_for_a_file_name_is_rejected() {
        let directory = ScratchPath::new("long");
        let kv_store = KeyValueStore::in_directory(&directory).unwrap();
        kv_store.set(&"k".repeat(239), Vec::new()).unwrap();
        assert_eq!(kv_store.set(&"k".repeat(240), Vec::new()).unwrap_err().kind(), io::ErrorKind::InvalidInput);
    }
}
