//! An exclusive lock on a data directory, and a way to identify the process that holds it for error
//! messages.

use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind, Seek, Write};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use tracing::warn;

use super::permissions::{self, private_file};
use super::{CheckpointError, failed};

/// Name of the lock file. It contains `FORMAT`, and the PID of its holder.
const LOCK: &str = "lock";
/// Binaries before 0.4 wrote only a PID and a name. They reject a directory with this mark, whose
/// data they would not see.
const FORMAT: &str = "format-2 ";
/// The start of the name of a socket on which a holder from the npm package listens. Its mode, its
/// PID and a random number follow.
const SOCKET_PREFIX: &str = ".dayfly-";
/// How long a new process waits for its predecessor to shut down and release the directory.
const PREDECESSOR_WAIT: Duration = Duration::from_secs(20);
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// An exclusive lock on a directory. The operating system releases it when the process exits, even
/// after a crash.
#[derive(Debug)]
pub(super) struct DirectoryLock {
    path: PathBuf,
    file: File,
    /// What an older binary wrote. It shows which subdirectories were its own.
    older: String,
}

impl Drop for DirectoryLock {
    fn drop(&mut self) {
        self.describe("");
        // Closing is not enough: a child process that is just starting shares the open file.
        let _ = self.file.unlock();
    }
}

impl DirectoryLock {
    /// Locks a directory, creating it if needed. If it is in use, this call blocks for up to 20 s.
    pub(super) fn take(path: &Path) -> Result<Self, CheckpointError> {
        Self::take_within(path, PREDECESSOR_WAIT)
    }

    fn take_within(path: &Path, wait: Duration) -> Result<Self, CheckpointError> {
        ignore_sigxfsz();
        permissions::create_directory(path).map_err(|error| failed(path, "cannot be created", &error))?;
        let (deadline, mut has_warned) = (Instant::now() + wait, false);
        loop {
            let in_use = match Self::try_take(path)? {
                Ok(lock) => return Ok(lock),
                Err(holder) => format!("{} is in use by {holder}", path.display()),
            };
            if Instant::now() >= deadline {
                let advice = "stop that process, or give each its own directory and connect them with a broker";
                return Err(CheckpointError(format!("{in_use}: {advice}")));
            }
            if !std::mem::replace(&mut has_warned, true) {
                warn!("{in_use}; waiting up to {} s for it to stop", wait.as_secs());
            }
            std::thread::sleep(RETRY_PAUSE);
        }
    }

    /// The inner error describes the process that uses the directory.
    fn try_take(path: &Path) -> Result<Result<Self, String>, CheckpointError> {
        let lock_path = path.join(LOCK);
        // Windows denies reading a locked file. Any other error is reported when it is opened.
        let contents = String::from_utf8_lossy(&fs::read(&lock_path).unwrap_or_default()).into_owned();
        if !contents.is_empty() && !contents.starts_with(FORMAT) && recorded_pid(contents.as_bytes()).is_none() {
            let lock_path = lock_path.display();
            return Err(CheckpointError(format!("{lock_path} is not a Dayfly lock file: use a different directory")));
        }
        let file = private_file().open(&lock_path).map_err(|error| failed(&lock_path, "cannot be opened", &error))?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Ok(Err(holder(&lock_path))),
            Err(TryLockError::Error(error)) => return Err(failed(&lock_path, "cannot be locked", &error)),
        }
        let older = contents.lines().last().filter(|line| !line.starts_with(FORMAT)).unwrap_or_default().to_owned();
        let lock = Self { path: path.to_owned(), file, older };
        lock.describe(&std::process::id().to_string());
        Ok(npm_holder(path).map_or(Ok(lock), |pid| Err(format!("process {pid}"))))
    }

    /// Ignores write errors, since the lock works even on a full disk.
    fn describe(&self, pid: &str) {
        let (mut file, contents) = (&self.file, format!("{FORMAT}{pid}\n{}", self.older));
        let written = file.rewind().and_then(|()| file.write_all(contents.as_bytes()));
        let _ = written.and_then(|()| file.set_len(contents.len() as u64));
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }
}

fn recorded_pid(lock: &[u8]) -> Option<u32> {
    std::str::from_utf8(lock).ok()?.trim_start_matches(FORMAT).split([' ', '\n']).next()?.parse().ok()
}

/// Returns the PID of a process that holds the directory through the npm package.
fn npm_holder(directory: &Path) -> Option<u32> {
    fs::read_dir(directory).ok()?.find_map(|entry| {
        let name = entry.ok()?.file_name().into_string().ok()?;
        let [_mode, pid, _random] = name.strip_prefix(SOCKET_PREFIX)?.split('-').collect::<Vec<_>>()[..] else {
            return None;
        };
        let is_dead = |error: io::Error| matches!(error.kind(), ErrorKind::ConnectionRefused | ErrorKind::NotFound);
        pid.parse().ok().filter(|_| !connect(directory, &name).is_err_and(is_dead))
    })
}

#[cfg(unix)]
fn connect(directory: &Path, name: &str) -> io::Result<()> {
    use std::os::fd::AsRawFd;

    // The path of a socket can have only about 100 bytes.
    let opened = File::open(directory)?;
    let short = PathBuf::from(format!("/proc/self/fd/{}", opened.as_raw_fd()));
    std::os::unix::net::UnixStream::connect(if short.exists() { &short } else { directory }.join(name)).map(drop)
}

#[cfg(not(unix))]
fn connect(_: &Path, name: &str) -> io::Result<()> {
    File::open(format!(r"\\.\pipe\{name}")).map(drop)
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
    let recorded_pid = fs::read(lock).ok().and_then(|bytes| recorded_pid(&bytes));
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_is_released_although_a_child_process_shares_its_file() {
        let path = std::env::temp_dir().join(format!("dayfly-lock-{}", std::process::id()));
        let lock = DirectoryLock::take(&path).unwrap();
        let _inherited = lock.file.try_clone().unwrap();
        drop(lock);
        let again = DirectoryLock::take_within(&path, Duration::ZERO);
        fs::remove_dir_all(&path).unwrap();
        again.unwrap();
    }
}
