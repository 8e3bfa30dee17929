//! Whose a folder is: a lock that a process holds for as long as it uses the folder, and who holds it, for people.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::Write;
use std::path::{Path, PathBuf};

use super::{VaultError, failed};

/// The file whose lock makes a folder a process's own. It contains the id of the process that locked it last, and how the folder was
/// called when it was made: so a copy can be told from what it was made of.
pub(super) const LOCK: &str = "lock";
/// The file that is written to see whether a folder can be written.
const TRIAL: &str = "trial.torn";
/// As long as the longest value: with less room a folder can hardly store anything.
const TRIAL_BYTES: usize = 64 * 1024;

/// A folder that no other process uses. The system gives the lock up when the process ends, however it does.
#[derive(Debug)]
pub struct FolderLock {
    path: PathBuf,
    _file: File,
}

impl FolderLock {
    /// Makes the folder if it is not there, and locks it.
    ///
    /// # Errors
    /// It is in use, and the text names the process; or it cannot be made or written.
    pub fn take(path: impl Into<PathBuf>) -> Result<Self, VaultError> {
        let path = path.into();
        Self::try_take(&path)?
            .ok_or_else(|| VaultError(format!("{} is in use by {}", path.display(), holder(&path.join(LOCK)))))
    }

    /// As [`FolderLock::take`]; none if the folder is in use.
    ///
    /// # Errors
    /// It cannot be made or written, or a file of somebody else has the lock's name.
    pub fn try_take(path: &Path) -> Result<Option<Self>, VaultError> {
        limits_are_errors();
        fs::create_dir_all(path).map_err(|error| failed(path, "cannot be created", &error))?;
        let lock_path = path.join(LOCK);
        let written = match fs::read(&lock_path) {
            Ok(bytes) => Written::parse(&bytes).ok_or_else(|| {
                VaultError(format!("{} is not a Dayfly lock file: use a different directory", lock_path.display()))
            })?,
            // It is new, or whatever is wrong with it shows when it is opened.
            Err(_) => Written { pid: None, name: name_of(path) },
        };
        let file = OpenOptions::new().create(true).truncate(false).write(true).open(&lock_path);
        let mut file = file.map_err(|error| failed(&lock_path, "cannot be opened", &error))?;
        match file.try_lock() {
            Ok(()) => {}
            Err(TryLockError::WouldBlock) => return Ok(None),
            Err(TryLockError::Error(error)) => return Err(failed(&lock_path, "cannot be locked", &error)),
        }
        // Only for people: on a full disk the lock holds all the same.
        let _ = file.set_len(0).and_then(|()| writeln!(file, "{} {}", std::process::id(), written.name));
        Ok(Some(Self { path: path.to_owned(), _file: file }))
    }

    /// The folder.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Writes a file, flushes it to the disk and removes it: whether anything can be stored here.
    ///
    /// # Errors
    /// It cannot; the text names the folder and the reason.
    pub fn try_writing(&self) -> Result<(), VaultError> {
        let trial = self.path.join(TRIAL);
        let written = File::create(&trial).and_then(|mut file| {
            file.write_all(&[0; TRIAL_BYTES])?;
            file.sync_all()
        });
        let removed = fs::remove_file(&trial);
        written.and(removed).map_err(|error| failed(&self.path, "cannot be written", &error))
    }
}

/// How a folder was called when it was made. None: it is no folder of ours, or an earlier version made it, which did not note that.
pub fn first_name(path: &Path) -> Option<String> {
    Written::parse(&fs::read(path.join(LOCK)).ok()?).map(|written| written.name).filter(|name| !name.is_empty())
}

fn name_of(path: &Path) -> String {
    path.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default()
}

/// What a lock's file says.
#[derive(Debug, Default, PartialEq)]
struct Written {
    /// None if it is empty.
    pid: Option<u32>,
    name: String,
}

impl Written {
    /// None for a text that no version has written.
    fn parse(bytes: &[u8]) -> Option<Self> {
        let text = std::str::from_utf8(bytes).ok()?.trim_end_matches('\n');
        if text.is_empty() {
            return Some(Self::default());
        }
        let (pid, name) = text.split_once(' ').unwrap_or((text, ""));
        Some(Self { pid: Some(pid.parse().ok()?), name: name.to_owned() })
    }
}

/// Where the size of files is limited (`ulimit -f`), has a write beyond it fail. Without this the system ends the process.
fn limits_are_errors() {
    #[cfg(unix)]
    // SAFETY: it installs no handler, so nothing of ours runs at a signal.
    unsafe {
        libc::signal(libc::SIGXFSZ, libc::SIG_IGN);
    }
}

/// The process that holds the lock of a file, as far as the system or the file tells.
fn holder(lock: &Path) -> String {
    let written = fs::read(lock).ok().and_then(|bytes| Written::parse(&bytes)?.pid);
    // The system lists the locks of the processes that can be seen from here.
    let listed = fs::read_to_string("/proc/locks").ok().map(|locks| owners(&locks, lock));
    let seen = listed.as_ref().and_then(|pids| pids.iter().find(|pid| Some(**pid) == written).or(pids.first()));
    match (seen, written) {
        (Some(pid), _) => match command(*pid) {
            Some(command) => format!("process {pid} ({command})"),
            None => format!("process {pid}"),
        },
        (None, Some(pid)) if listed.is_some() => format!("process {pid} in another container or on another machine"),
        (None, Some(pid)) => format!("process {pid}"),
        (None, None) => "another process".to_owned(),
    }
}

/// Who holds the lock of this file, by Linux's list of locks. Its lines are
/// `1: FLOCK  ADVISORY  WRITE 4242 fd:01:5308428 0 EOF`.
#[cfg(unix)]
fn owners(locks: &str, lock: &Path) -> Vec<u32> {
    use std::os::unix::fs::MetadataExt;

    let Ok(inode) = fs::metadata(lock).map(|lock| lock.ino().to_string()) else { return Vec::new() };
    let owner = |line: &str| {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let [_, "FLOCK", _, _, pid, place, ..] = fields[..] else { return None };
        // Some file systems show another device here than they tell of their files, so only the inode is compared.
        (place.rsplit(':').next() == Some(&inode)).then(|| pid.parse().ok())?
    };
    locks.lines().filter_map(owner).collect()
}

#[cfg(not(unix))]
fn owners(_: &str, _: &Path) -> Vec<u32> {
    Vec::new()
}

/// The program and its command (`dayfly up`), where the system tells. Arguments are left out: they may hold passwords.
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
