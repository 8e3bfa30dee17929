//! The data directory of `dayfly up`, which has one subdirectory of checkpoints per replica.
//!
//! Replica names restart with each run, so a name does not identify a successor. Instead, the next
//! replica to start adopts every subdirectory that an earlier run or a dead replica abandoned. It
//! loads and joins their parts, and deletes them only once its own subdirectory holds the merged
//! state. If it dies first, the next replica adopts them. Unreadable files are never deleted.
//!
//! Users may add other subdirectories. Those without checkpoints are ignored, and a copy of a
//! replica's directory is loaded once and left in place.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use dayfly_engine::broker::BoxFuture;
use dayfly_engine::contract::Part;
use dayfly_engine::{DirectoryVault, FolderLock, Loaded, Vault, VaultError, first_name};
use dayfly_host::settings::is_name;
use tracing::{info, warn};

/// Separates the replica name from a unique suffix in an adopted directory's name. Replica names
/// cannot contain this character.
const LEFT: char = '~';
/// The maximum length of a replica name.
const NAME_MAX: usize = 64;

/// The data directory of a local cluster. It is locked by one process, because a second process
/// would use the same replica names and be unable to save.
#[derive(Debug)]
pub struct Estate {
    lock: FolderLock,
    /// The copied directories whose state this process has already saved. The lock also serializes
    /// adoption, so that no other replica can claim a directory between its check and its rename.
    taking: Mutex<BTreeSet<PathBuf>>,
}

impl Estate {
    /// Creates and locks the directory, and checks that it is writable.
    ///
    /// # Errors
    /// Fails if another process uses the directory or a subdirectory, if it is not writable, or if
    /// it is the data directory of a single replica.
    pub fn open(root: impl Into<PathBuf>) -> Result<Self, VaultError> {
        let root = root.into();
        if DirectoryVault::has_parts(&root) && replicas_in(&root).is_ok_and(|folders| folders.is_empty()) {
            let root = root.display();
            let text = format!(
                "{root} is the data directory of a single replica, as used by `dayfly node`, but `dayfly up` expects \
                 one subdirectory per replica: move it into a parent directory and pass that instead"
            );
            return Err(VaultError(text));
        }
        let lock = FolderLock::take(root)?;
        lock.try_writing()?;
        let estate = Self { lock, taking: Mutex::default() };
        for path in replicas_in(estate.lock.path())? {
            // `dayfly node` and older versions lock only the subdirectory. If it is locked, `take`
            // produces the error that names the owner.
            if let Ok(None) = FolderLock::try_take(&path) {
                FolderLock::take(path)?;
            }
        }
        Ok(estate)
    }

    /// Returns the checkpoint store for a new replica: its own subdirectory plus all abandoned
    /// ones. Blocks on disk I/O.
    pub fn vault(self: &Arc<Self>, name: &str) -> Heir {
        let known = locked(&self.taking);
        let mut folders = Folders::default();
        match replicas_in(self.lock.path()) {
            Ok(found) => found.into_iter().filter(|path| !known.contains(path)).for_each(|path| {
                let (of, taken) = match whose(&path) {
                    Some(whose) => (&mut folders.left, self.take_over(path, &whose)),
                    None => (&mut folders.staying, DirectoryVault::try_open(&path)),
                };
                match taken {
                    Ok(vault) => of.extend(vault),
                    Err(error) => folders.unread.push(VaultError::left(error.0)),
                }
            }),
            Err(error) => folders.unread.push(VaultError::left(error.0)),
        }
        for vault in &folders.staying {
            info!(
                replica = name,
                "also loading {}, which is a copied data directory and will be left in place",
                vault.path().display()
            );
        }
        if !folders.left.is_empty() {
            info!(replica = name, "adopting the stored state of {} stopped replicas", folders.left.len());
        }
        // If the directory cannot be created now, the first save tries again.
        folders.own = self.own(name).ok();
        Heir { estate: Arc::clone(self), name: name.to_owned(), folders: Mutex::new(folders) }
    }

    /// Opens an abandoned subdirectory, renaming it so that its replica name can be reused. Returns
    /// `None` if a live replica holds it.
    fn take_over(&self, path: PathBuf, whose: &str) -> Result<Option<DirectoryVault>, VaultError> {
        let Some(vault) = DirectoryVault::try_open(&path)? else { return Ok(None) };
        if path.file_name().is_some_and(|name| name.to_string_lossy().contains(LEFT)) {
            return Ok(Some(vault));
        }
        drop(vault);
        let renamed = self.unused(whose);
        // If the rename fails, adopt the directory under its old name. A new replica of that name
        // then uses a different directory.
        let path = if fs::rename(&path, &renamed).is_ok() { renamed } else { path };
        DirectoryVault::try_open(&path)
    }

    /// Opens the replica's own subdirectory, falling back to a unique name if `name` is unusable.
    fn own(&self, name: &str) -> Result<DirectoryVault, VaultError> {
        DirectoryVault::open(self.lock.path().join(name)).or_else(|error| {
            let other = self.unused(name);
            DirectoryVault::open(&other).map_err(|_| {
                // Remove the empty directory that the failed open may have created.
                let _ = fs::remove_dir(other);
                error
            })
        })
    }

    /// Returns an unused subdirectory path derived from the replica name.
    fn unused(&self, whose: &str) -> PathBuf {
        let mut number = 0;
        loop {
            let path = self.lock.path().join(format!("{whose}{LEFT}{}.{number}", std::process::id()));
            if fs::symlink_metadata(&path).is_err() {
                return path;
            }
            number += 1;
        }
    }
}

/// Lists the subdirectories of `root` that contain checkpoints.
pub fn replicas_in(root: &Path) -> Result<Vec<PathBuf>, VaultError> {
    let entries = fs::read_dir(root).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let entries = entries.map_err(|error| VaultError(format!("{} cannot be read: {error}", root.display())))?;
    let folders = entries.iter().filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    Ok(folders.map(fs::DirEntry::path).filter(|path| DirectoryVault::is_at(path)).collect())
}

/// Returns the name of the replica that created a directory, or `None` if the directory is a copy.
fn whose(path: &Path) -> Option<String> {
    let name = path.file_name()?.to_str()?;
    let without_number = |name: &str| name.split(LEFT).next().unwrap_or_default().to_owned();
    let whose = without_number(name);
    let is_first = match first_name(path) {
        Some(first) => without_number(&first) == whose,
        // Older versions did not record the original name. Replica names end in a number, while the
        // suffixes that users give to copies usually do not.
        None => whose.rsplit_once('-').is_some_and(|(_, last)| {
            last.ends_with(|last: char| last.is_ascii_digit()) && last.bytes().all(|byte| byte.is_ascii_alphanumeric())
        }),
    };
    (is_first && is_name(&whose, NAME_MAX)).then_some(whose)
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The checkpoint store of one replica, which also loads the directories that it has adopted.
#[derive(Debug)]
pub struct Heir {
    estate: Arc<Estate>,
    name: String,
    folders: Mutex<Folders>,
}

#[derive(Clone, Debug, Default)]
struct Folders {
    /// The replica's own directory, or `None` if it could not be created yet.
    own: Option<DirectoryVault>,
    /// Abandoned directories, which are deleted once their state is saved in `own`.
    left: Vec<DirectoryVault>,
    /// Copied directories, which are loaded but never modified. Cleared after the first save.
    staying: Vec<DirectoryVault>,
    /// The errors for directories that could not be adopted.
    unread: Vec<VaultError>,
}

impl Heir {
    fn vaults(&self) -> Vec<DirectoryVault> {
        let Folders { own, left, staying, unread: _ } = locked(&self.folders).clone();
        own.into_iter().chain(left).chain(staying).collect()
    }

    async fn own(&self) -> Result<DirectoryVault, VaultError> {
        if let Some(own) = locked(&self.folders).own.clone() {
            return Ok(own);
        }
        let (estate, name) = (Arc::clone(&self.estate), self.name.clone());
        let made = tokio::task::spawn_blocking(move || {
            let _taking = locked(&estate.taking);
            estate.own(&name)
        });
        let own = made.await.map_err(|_| VaultError("the process is shutting down".to_owned()))??;
        locked(&self.folders).own = Some(own.clone());
        Ok(own)
    }
}

impl Vault for Heir {
    fn load(&self) -> BoxFuture<'_, Result<Loaded, VaultError>> {
        Box::pin(async move {
            let mut loaded = Loaded { parts: Vec::new(), broken: locked(&self.folders).unread.clone() };
            for vault in self.vaults() {
                match vault.load().await {
                    Ok(Loaded { parts, broken }) => {
                        loaded.broken.extend(broken);
                        // Replicas of one cluster store mostly identical parts, so deduplicate as
                        // we go.
                        loaded.parts.extend(parts);
                        loaded.parts.sort_unstable_by(|a, b| (&a.key, &a.chunk).cmp(&(&b.key, &b.chunk)));
                        loaded.parts.dedup();
                    }
                    Err(error) => loaded.broken.push(VaultError::left(error.0)),
                }
            }
            Ok(loaded)
        })
    }

    fn store(&self, parts: Vec<Part>) -> BoxFuture<'_, Result<(), VaultError>> {
        Box::pin(async move {
            let own = self.own().await?;
            // The first save after a load contains the whole state (`checkpoint.save` from version
            // 0), including the adopted data, so the adopted directories can be deleted with it.
            let left = locked(&self.folders).left.clone();
            for error in own.store_all(parts, left).await? {
                warn!("{} (its contents are now saved elsewhere)", error.0);
            }
            let staying = {
                let mut folders = locked(&self.folders);
                folders.left.clear();
                std::mem::take(&mut folders.staying)
            };
            if !staying.is_empty() {
                locked(&self.estate.taking).extend(staying.iter().map(|vault| vault.path().to_owned()));
            }
            Ok(())
        })
    }

    // Only our own keys are listed, because adopted directories are deleted as a whole.
    fn keys(&self) -> Vec<String> {
        locked(&self.folders).own.as_ref().map(Vault::keys).unwrap_or_default()
    }

    fn remove(&self, keys: Vec<String>) -> BoxFuture<'_, Result<(), VaultError>> {
        Box::pin(async move { self.own().await?.remove(keys).await })
    }

    fn refused(&self, part: &Part, reason: &str) -> VaultError {
        let kept: Vec<PathBuf> = self.vaults().iter().filter_map(|vault| vault.keep(part)).collect();
        let path = kept.first().map_or(self.estate.lock.path(), PathBuf::as_path);
        VaultError::left(format_args!("{} cannot be used: {reason}", path.display()))
    }
}

#[cfg(test)]
mod tests {
    use dayfly_test_support::ScratchPath;

    use std::path::Path;

    use super::*;

    fn part(key: &str) -> Part {
        Part { key: key.to_owned(), chunk: vec![1, 2, 3] }
    }

    fn names(folder: &Path) -> Vec<String> {
        let entries = fs::read_dir(folder).expect("it can be read");
        let mut names: Vec<String> =
            entries.map(|entry| entry.expect("it can be read").file_name().into_string().expect("UTF-8")).collect();
        names.sort_unstable();
        names
    }

    fn keys(loaded: &Loaded) -> Vec<&str> {
        let mut keys: Vec<&str> = loaded.parts.iter().map(|part| part.key.as_str()).collect();
        keys.sort_unstable();
        keys
    }

    #[tokio::test]
    async fn what_is_left_is_inherited_and_removed_once_it_is_held_elsewhere() {
        let folder = ScratchPath::new("inherited");
        let estate = Arc::new(Estate::open(&*folder).expect("it can be made"));
        {
            // Both replicas are alive at the same time, so neither adopts the other's directory.
            let heirs = ["a-1", "a-2"].map(|name| (estate.vault(name), name));
            for (heir, name) in &heirs {
                heir.store(vec![part(name)]).await.expect("it can be written");
            }
        }
        let unlucky = estate.vault("a-1");
        assert_eq!(keys(&unlucky.load().await.expect("it can be read")), ["a-1", "a-2"]);
        drop(unlucky);
        // The adopting replica died before its first save, so the next replica adopts the data.
        let heir = estate.vault("a-3");
        let loaded = heir.load().await.expect("it can be read");
        assert_eq!(keys(&loaded), ["a-1", "a-2"]);
        let neighbour = estate.vault("a-4");
        assert_eq!(
            keys(&neighbour.load().await.expect("it can be read")),
            [""; 0],
            "the directories are already adopted"
        );
        heir.store(loaded.parts).await.expect("it can be written");
        assert_eq!(names(&folder), ["a-3", "a-4", "lock"]);
    }

    #[tokio::test]
    async fn what_cannot_be_read_is_named_and_outlives_its_heirs() {
        let folder = ScratchPath::new("unread");
        let estate = Arc::new(Estate::open(&*folder).expect("it can be made"));
        estate.vault("a-1").store(vec![part("x"), part("y")]).await.expect("it can be written");
        let written = fs::read(folder.join("a-1/x.part")).expect("it is there");
        fs::write(folder.join("a-1/x.part"), &written[..20]).expect("it can be cut");
        let left = folder.join(format!("a-1~{}.0", std::process::id()));
        for _ in 0..3 {
            let heir = estate.vault("a-1");
            let loaded = heir.load().await.expect("it can be read");
            assert_eq!(keys(&loaded), ["y"]);
            let [error] = &loaded.broken[..] else { panic!("{:?}", loaded.broken) };
            assert!(error.0.contains(left.to_str().expect("UTF-8")), "{error}");
            heir.store(loaded.parts).await.expect("it can be written");
            assert_eq!(names(&left), ["lock", "x.part"]);
        }
        fs::write(left.join("x.part"), &written).expect("the file can be restored");
        assert_eq!(keys(&estate.vault("a-1").load().await.expect("it can be read")), ["x", "y"]);
    }

    #[tokio::test]
    async fn what_others_put_there_stays_and_a_copy_is_read() {
        let folder = ScratchPath::new("others");
        let estate = Arc::new(Estate::open(&*folder).expect("it can be made"));
        estate.vault("a-1").store(vec![part("x")]).await.expect("it can be written");
        for (path, text) in
            [("src/main.c", "int"), ("a-9/notes", "mine"), ("a-1.bak/x.part", "copied"), ("a-8/lock", "no number")]
        {
            fs::create_dir_all(folder.join(path).parent().expect("it has one")).expect("it can be made");
            fs::write(folder.join(path), text).expect("it can be written");
        }
        for name in ["lock", "x.part"] {
            fs::copy(folder.join("a-1").join(name), folder.join("a-1.bak").join(name)).expect("it can be copied");
        }
        let before = names(&folder);
        for start in 0..2 {
            let heir = estate.vault("a-1");
            assert_eq!(keys(&heir.load().await.expect("it can be read")), ["x"]);
            assert_eq!(locked(&heir.folders).staying.len(), 1 - start, "it is read once");
            heir.store(vec![part("x")]).await.expect("it can be written");
            drop(heir);
            assert_eq!(names(&folder), before);
            assert_eq!(names(&folder.join("a-1.bak")), ["lock", "x.part"]);
        }
        assert_eq!(fs::read_to_string(folder.join("a-8/lock")).expect("it is there"), "no number");
    }

    #[tokio::test]
    async fn the_folder_of_one_replica_and_the_lock_of_somebody_else_are_refused() {
        let folder = ScratchPath::new("kinds");
        DirectoryVault::open(folder.join("n"))
            .expect("it can be made")
            .store(vec![part("x")])
            .await
            .expect("it can be written");
        let error = Estate::open(folder.join("n")).expect_err("it has one replica's parts").to_string();
        assert!(error.contains("dayfly node"), "{error}");
        Estate::open(&*folder).expect("the parent is a cluster directory");
        fs::write(folder.join("lock"), "my own text").expect("it can be written");
        let error = Estate::open(&*folder).expect_err("the file is not ours").to_string();
        assert!(error.contains("is not a Dayfly lock file"), "{error}");
    }

    #[test]
    fn many_start_at_once_and_none_loses_its_folder_to_another() {
        let folder = ScratchPath::new("at-once");
        let estate = Arc::new(Estate::open(&*folder).expect("it can be made"));
        for _ in 0..50 {
            let heirs: Vec<Heir> = std::thread::scope(|scope| {
                let estate = &estate;
                let starts = ["a-1", "a-2", "a-3", "a-4"].map(|name| scope.spawn(move || estate.vault(name)));
                starts.map(|start| start.join().expect("it does not panic")).into()
            });
            for heir in &heirs {
                let own = locked(&heir.folders).own.clone().expect("the replica has a directory");
                assert!(own.path().is_dir(), "{} must still exist", own.path().display());
            }
        }
    }

    #[test]
    fn a_folder_that_cannot_be_made_or_is_in_use_is_named() {
        let folder = ScratchPath::new("file");
        fs::write(&folder, "").expect("it can be written");
        let error = Estate::open(folder.join("x")).expect_err("there is a file").to_string();
        assert!(error.contains(&*folder.to_string_lossy()), "{error}");
        fs::remove_file(&folder).expect("it can be removed");

        // Simulate an older version, which locks only the subdirectories.
        let used = DirectoryVault::open(folder.join("a-1")).expect("it can be made");
        let error = Estate::open(&*folder).expect_err("it is in use").to_string();
        assert!(error.contains(&format!("a-1 is in use by process {}", std::process::id())), "{error}");
        drop(used);
        Estate::open(&*folder).expect("it is free");
    }
}
