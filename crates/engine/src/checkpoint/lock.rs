//! An exclusive lock on a data directory, and a way to identify the process that holds it for error
//! messages.

use std::fs::{self, File, TryLockError};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use tracing::warn;

use super::permissions::{self, private_file};
use super::{CheckpointError, failed};

/// The start of the file names of the npm package, whose format differs.
const NPM_FILE_PREFIX: &str = "dayfly+";
/// Name of the lock file. It contains the PID of the last holder and the directory's original name,
/// which distinguishes a copied directory from the original.
pub(super) const LOCK: &str = "lock";
/// Name of the temporary file used to check that a directory is writable.
const WRITE_TEST: &str = "trial.torn";
/// Size of the file written to test a directory, equal to the maximum size of a database value.
/// With less free space, the directory is unusable in practice.
const WRITE_TEST_BYTES: usize = 64 * 1024;
/// How long a new process waits for its predecessor to shut down and release the directory.
const PREDECESSOR_WAIT: Duration = Duration::from_secs(20);
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// An exclusive lock on a directory. The operating system releases it when the process exits, even
/// after a crash.
#[derive(Debug)]
pub struct DirectoryLock {
    path: PathBuf,
    /// `None` once the directory has been removed.
    file: Mutex<Option<File>>,
}

impl Drop for DirectoryLock {
    fn drop(&mut self) {
        self.release();
    }
}

impl DirectoryLock {
    /// Locks a directory, creating it if needed. If it is in use, this call blocks for up to 20 s.
    ///
    /// # Errors
    /// Fails if the directory cannot be created or written, or if it stays in use. In that case the
    /// message names the process that holds it.
    pub fn take(path: impl Into<PathBuf>) -> Result<Self, CheckpointError> {
        Self::take_within(&path.into(), PREDECESSOR_WAIT)
    }

    fn take_within(path: &Path, wait: Duration) -> Result<Self, CheckpointError> {
        if let Some(lock) = Self::try_take(path)? {
            return Ok(lock);
        }
        let in_use = || format!("{} is in use by {}", path.display(), holder(&path.join(LOCK)));
        warn!("{}; waiting up to {} s for it to stop", in_use(), wait.as_secs());
        let deadline = Instant::now() + wait;
        while Instant::now() < deadline {
            std::thread::sleep(RETRY_PAUSE);
            if let Some(lock) = Self::try_take(path)? {
                return Ok(lock);
            }
        }
        Err(CheckpointError(format!(
            "{}: stop that process, or give each its own directory and connect them with a broker",
            in_use()
        )))
    }

    /// Like [`DirectoryLock::take`], but returns `None` at once if the directory is in use.
    ///
    /// # Errors
    /// Fails if the directory cannot be created or written, if it belongs to the npm package, or if
    /// an unrelated file has the lock file's name.
    pub fn try_take(path: &Path) -> Result<Option<Self>, CheckpointError> {
        ignore_sigxfsz();
        permissions::create_directory(path).map_err(|error| failed(path, "cannot be created", &error))?;
        let lock_path = path.join(LOCK);
        if !lock_path.exists() && has_npm_files(path) {
            return Err(CheckpointError(format!(
                "{} holds the data of the npm package dayfly-embedded, which `dayfly` cannot open: set --data to \
                 another directory, and copy the data with `dayfly export` and `dayfly import`",
                path.display()
            )));
        }
        let contents = match fs::read(&lock_path) {
            Ok(bytes) => LockFileContents::parse(&bytes).ok_or_else(|| {
                CheckpointError(format!("{} is not a Dayfly lock file: use a different directory", lock_path.display()))
            })?,
            // The lock file probably does not exist yet, or Windows denies reading it because it is
            // locked. Any other read error is reported when the file is opened below.
            Err(_) => LockFileContents { pid: None, name: name_of(path) },
        };
        let file = private_file().open(&lock_path);
        let mut file = file.map_err(|error| failed(&lock_path, "cannot be opened", &error))?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Ok(None),
            Err(TryLockError::Error(error)) => return Err(failed(&lock_path, "cannot be locked", &error)),
        }
        permissions::restrict(&lock_path);
        // Ignore write errors: the contents are informational, and the lock works even on a full
        // disk.
        let _ = file.set_len(0).and_then(|()| writeln!(file, "{} {}", std::process::id(), contents.name));
        Ok(Some(Self { path: path.to_owned(), file: Mutex::new(Some(file)) }))
    }

    /// Returns the path of the locked directory.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Checks that the directory is writable by writing, syncing and removing a file.
    ///
    /// # Errors
    /// Fails with the path and the reason if the directory is not writable.
    pub fn try_writing(&self) -> Result<(), CheckpointError> {
        let trial = self.path.join(WRITE_TEST);
        let written = private_file().open(&trial).and_then(|mut file| {
            file.write_all(&[0; WRITE_TEST_BYTES])?;
            file.sync_all()
        });
        let removed = fs::remove_file(&trial);
        written.and(removed).map_err(|error| failed(&self.path, "cannot be written", &error))
    }

    /// Removes the directory, which must hold only the lock file.
    pub(super) fn remove_directory(&self) -> io::Result<()> {
        fs::remove_file(self.path.join(LOCK))?;
        // Windows may keep a removed file in its directory until the file is closed.
        self.release();
        fs::remove_dir(&self.path)
    }

    fn release(&self) {
        if let Some(file) = self.file.lock().unwrap_or_else(PoisonError::into_inner).take() {
            // Closing is not enough: a child process that is just starting shares the open file.
            let _ = file.unlock();
        }
    }
}

/// Returns the name that a data directory had when it was created. Returns `None` if it is not a
/// Dayfly directory, or if an older version created it without recording the name.
pub fn first_name(path: &Path) -> Option<String> {
    LockFileContents::parse(&fs::read(path.join(LOCK)).ok()?)
        .map(|written| written.name)
        .filter(|name| !name.is_empty())
}

fn name_of(path: &Path) -> String {
    path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default()
}

/// The parsed contents of a lock file.
#[derive(Debug, Default, PartialEq)]
struct LockFileContents {
    /// PID of the last holder, or `None` if the file is empty.
    pid: Option<u32>,
    name: String,
}

impl LockFileContents {
    /// Parses a lock file, or returns `None` if no Dayfly version could have written it.
    fn parse(bytes: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(bytes).ok()?.trim_end_matches('\n');
        if text.is_empty() {
            return Some(Self::default());
        }
        let (pid, name) = text.split_once(' ').unwrap_or((text, ""));
        Some(Self { pid: Some(pid.parse().ok()?), name: name.to_owned() })
    }
}

/// Ignores `SIGXFSZ`, so that exceeding the file size limit (`ulimit -f`) fails the write instead
/// of killing the process.
fn ignore_sigxfsz() {
    #[cfg(unix)]
    // SAFETY: `SIG_IGN` installs no handler, so no code runs in signal context.
    unsafe {
        libc::signal(libc::SIGXFSZ, libc::SIG_IGN);
    }
}

/// Describes the process that holds a lock, using `/proc/locks` or else the PID in the lock file.
fn holder(lock: &Path) -> String {
    let recorded_pid = fs::read(lock).ok().and_then(|bytes| LockFileContents::parse(&bytes)?.pid);
    // `/proc/locks` lists only processes that are visible in this PID namespace.
    let listed = fs::read_to_string("/proc/locks").ok().map(|locks| owners(&locks, lock));
    let seen = listed.as_ref().and_then(|pids| pids.iter().find(|pid| Some(**pid) == recorded_pid).or(pids.first()));
    match (seen, recorded_pid) {
        (Some(pid), _) => match command(*pid) {
            Some(command) => format!("process {pid} ({command})"),
            None => format!("process {pid}"),
        },
        (None, Some(pid)) if listed.is_some() => format!("process {pid} in another container or on another machine"),
        (None, Some(pid)) => format!("process {pid}"),
        (None, None) => "another process".to_owned(),
    }
}

/// Returns the PIDs that hold a lock on the file, given the contents of `/proc/locks`. Its lines
/// look like `1: FLOCK  ADVISORY  WRITE 4242 fd:01:5308428 0 EOF`.
#[cfg(unix)]
fn owners(locks: &str, lock: &Path) -> Vec<u32> {
    use std::os::unix::fs::MetadataExt;

    let Ok(inode) = fs::metadata(lock).map(|lock| lock.ino().to_string()) else { return Vec::new() };
    let owner = |line: &str| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [_, "FLOCK", _, _, pid, place, ..] = fields[..] else { return None };
        // Compare only the inode, because on some file systems the device number in `/proc/locks`
        // differs from the one that `stat` reports.
        (place.rsplit(':').next() == Some(&inode)).then(|| pid.parse().ok())?
    };
    locks.lines().filter_map(owner).collect()
}

#[cfg(not(unix))]
fn owners(_: &str, _: &Path) -> Vec<u32> {
    Vec::new()
}

/// Returns a process's program name and subcommand, such as `dayfly up`, if available. Other
/// arguments are omitted because they may contain passwords.
fn command(pid: u32) -> Option<String> {
    let line = fs::read(format!("/proc/{pid}/cmdline")).ok()?;
    let mut words = line.split(|byte| *byte == 0).map(String::from_utf8_lossy);
    let program = Path::new(words.next()?.as_ref()).file_name()?.to_string_lossy().into_owned();
    let is_command = |word: &str| !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_lowercase());
    Some(match words.next().filter(|word| is_command(word)) {
        Some(word) => format!("{program} {word}"),
        None => program,
    })
}

fn has_npm_files(path: &Path) -> bool {
    let is_npm_file = |entry: fs::DirEntry| entry.file_name().to_string_lossy().starts_with(NPM_FILE_PREFIX);
    fs::read_dir(path).is_ok_and(|entries| entries.filter_map(Result::ok).any(is_npm_file))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_is_released_although_a_child_process_shares_its_file() {
        let path = std::env::temp_dir().join(format!("dayfly-lock-{}", std::process::id()));
        let lock = DirectoryLock::take(&path).unwrap();
        let _inherited = lock.file.lock().unwrap().as_ref().unwrap().try_clone().unwrap();
        drop(lock);
        let again = DirectoryLock::take_within(&path, Duration::ZERO);
        fs::remove_dir_all(&path).unwrap();
        again.unwrap();
    }
}
