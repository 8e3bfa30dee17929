//! What replicas leave behind: a folder with a subfolder for the stored state of each.
//!
//! Replicas of `up` have names that begin anew with each run, so a name says nothing about who was whose successor.
//! What a former run, or a replica that died, left is therefore taken over by the next replica that starts, whichever
//! it is: it loads the parts, since parts join, and once its own folder holds them all, those it came from are removed.
//! Nothing is removed before that, and if the heir dies first, the next one inherits. What could not be read is never
//! removed.
//!
//! Somebody else may have put other folders there. Those without stored state are not touched; a copy of a replica's folder is read
//! once, and stays as it is.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use dayfly_engine::broker::BoxFuture;
use dayfly_engine::contract::Part;
use dayfly_engine::{DirectoryVault, FolderLock, Loaded, Vault, VaultError, first_name};
use dayfly_host::settings::is_name;
use tracing::{info, warn};

/// Between a replica's name and a number, in the name of a folder that somebody inherits. No name has it.
const LEFT: char = '~';
/// The longest name of a replica.
const NAME_MAX: usize = 64;

/// The folder. It is one process's: a second one would have replicas of the same names, and store nothing.
#[derive(Debug)]
pub struct Estate {
    lock: FolderLock,
    /// The folders that stay as they are, and whose state this process has stored. Held locked while a replica takes folders: nobody
    /// else does between its look at one and its renaming.
    taking: Mutex<BTreeSet<PathBuf>>,
}

impl Estate {
    /// Makes the folder if it is not there, and tries whether anything can be stored in it.
    ///
    /// # Errors
    /// Another process uses it or a subfolder, and the text names it; or nothing can be stored; or it is the folder of one replica.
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
            // That of a single node, or of an earlier version, which locks nothing but subfolders.
            if let Ok(None) = FolderLock::try_take(&path) {
                FolderLock::take(path)?;
            }
        }
        Ok(estate)
    }

    /// The vault of a replica that starts: a folder of its own, and what others left. Blocks for as long as the disk takes.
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
        // If there is no room for it now, there may be when something is to be stored.
        folders.own = self.own(name).ok();
        Heir { estate: Arc::clone(self), name: name.to_owned(), folders: Mutex::new(folders) }
    }

    /// Opens a subfolder under a name that no replica has, so that its own is free. None if a replica uses it.
    fn take_over(&self, path: PathBuf, whose: &str) -> Result<Option<DirectoryVault>, VaultError> {
        let Some(vault) = DirectoryVault::try_open(&path)? else { return Ok(None) };
        if path.file_name().is_some_and(|name| name.to_string_lossy().contains(LEFT)) {
            return Ok(Some(vault));
        }
        drop(vault);
        let renamed = self.unused(whose);
        // One that cannot be renamed is as good under its name: its heir has another.
        let path = if fs::rename(&path, &renamed).is_ok() { renamed } else { path };
        DirectoryVault::try_open(&path)
    }

    /// The folder of a replica of this name: called like it, if that can be used.
    fn own(&self, name: &str) -> Result<DirectoryVault, VaultError> {
        DirectoryVault::open(self.lock.path().join(name)).or_else(|error| {
            let other = self.unused(name);
            DirectoryVault::open(&other).map_err(|_| {
                // Made and not to be used; it is empty.
                let _ = fs::remove_dir(other);
                error
            })
        })
    }

    /// Where no subfolder is yet.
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

/// The subfolders with stored state.
pub fn replicas_in(root: &Path) -> Result<Vec<PathBuf>, VaultError> {
    let entries = fs::read_dir(root).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let entries = entries.map_err(|error| VaultError(format!("{} cannot be read: {error}", root.display())))?;
    let folders = entries.iter().filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    Ok(folders.map(fs::DirEntry::path).filter(|path| DirectoryVault::is_at(path)).collect())
}

/// The name of the replica that had a folder first. None: it is a copy.
fn whose(path: &Path) -> Option<String> {
    let name = path.file_name()?.to_str()?;
    let without_number = |name: &str| name.split(LEFT).next().unwrap_or_default().to_owned();
    let whose = without_number(name);
    let is_first = match first_name(path) {
        Some(first) => without_number(&first) == whose,
        // Of an earlier version: a replica's name ends with a number, and what people add to that of a copy mostly does not.
        None => whose.rsplit_once('-').is_some_and(|(_, last)| {
            last.ends_with(|last: char| last.is_ascii_digit()) && last.bytes().all(|byte| byte.is_ascii_alphanumeric())
        }),
    };
    (is_first && is_name(&whose, NAME_MAX)).then_some(whose)
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The vault of a replica that takes over what others left.
#[derive(Debug)]
pub struct Heir {
    estate: Arc<Estate>,
    name: String,
    folders: Mutex<Folders>,
}

#[derive(Clone, Debug, Default)]
struct Folders {
    /// None if it could not be made yet.
    own: Option<DirectoryVault>,
    /// Those that others left, until what is in them is in the own one.
    left: Vec<DirectoryVault>,
    /// Those that stay as they are, until what is in them is in the own one too.
    staying: Vec<DirectoryVault>,
    /// Those that could not be taken over.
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
                        // Replicas of one cluster leave mostly the same.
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
            // The first store after a load has everything (`checkpoint.save` with a version of 0), also what was
            // inherited.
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

    // The folders that others left are cleared as a whole.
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
            // Both live at first, so neither inherits from the other.
            let heirs = ["a-1", "a-2"].map(|name| (estate.vault(name), name));
            for (heir, name) in &heirs {
                heir.store(vec![part(name)]).await.expect("it can be written");
            }
        }
        let unlucky = estate.vault("a-1");
        assert_eq!(keys(&unlucky.load().await.expect("it can be read")), ["a-1", "a-2"]);
        drop(unlucky);
        // The heir died before it stored anything: the next one inherits.
        let heir = estate.vault("a-3");
        let loaded = heir.load().await.expect("it can be read");
        assert_eq!(keys(&loaded), ["a-1", "a-2"]);
        let neighbour = estate.vault("a-4");
        assert_eq!(keys(&neighbour.load().await.expect("it can be read")), [""; 0], "they are taken");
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
        fs::write(left.join("x.part"), &written).expect("it can be mended");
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
        Estate::open(&*folder).expect("its parent has a folder for each");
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
                let own = locked(&heir.folders).own.clone().expect("its folder is its own");
                assert!(own.path().is_dir(), "{} is its own", own.path().display());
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

        // As an earlier version uses it, which locks subfolders alone.
        let used = DirectoryVault::open(folder.join("a-1")).expect("it can be made");
        let error = Estate::open(&*folder).expect_err("it is in use").to_string();
        assert!(error.contains(&format!("a-1 is in use by process {}", std::process::id())), "{error}");
        drop(used);
        Estate::open(&*folder).expect("it is free");
    }
}
