//! The data directory of `dayfly up`, which has one subdirectory of checkpoints per replica.
//!
//! Replica names restart with each run, so a name does not identify a successor. Instead, the next
//! replica to start adopts every subdirectory that an earlier run or a dead replica abandoned. It
//! loads and joins their parts, and deletes them only once its own subdirectory holds the merged
//! state. If it dies first, the next replica adopts them. A damaged file is deleted only once
//! its data has been recovered.
//!
//! Users may add other subdirectories. Those without checkpoints are ignored, and a copy of a
//! replica's directory is loaded once and left in place.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use dayfly_common::settings::is_name;
use dayfly_engine::broker::BoxFuture;
use dayfly_engine::contract::Part;
use dayfly_engine::{CheckpointError, CheckpointStore, Damage, DirectoryLock, DirectoryStore, Loaded, first_name};
use tracing::{info, warn};

/// Separates the replica name from a unique suffix when a stopped replica's directory is renamed
/// for adoption by a new replica. Replica names cannot contain this character.
const ADOPTED_SEPARATOR: char = '~';
/// The maximum length of a replica name.
const NAME_MAX: usize = 64;

/// The data directory of a local cluster. It is locked by one process, because a second process
/// would use the same replica names and be unable to save.
#[derive(Debug)]
pub struct ClusterDataDirectory {
    lock: DirectoryLock,
    /// The user-made copies of replica directories whose state this process has already loaded and
    /// saved. The mutex also serializes taking over abandoned directories, so that two replicas
    /// cannot claim the same one.
    adoption: Mutex<BTreeSet<PathBuf>>,
}

impl ClusterDataDirectory {
    /// Creates and locks the directory, and checks that it is writable.
    ///
    /// # Errors
    /// Fails if another process keeps using the directory or a subdirectory, if it is not writable,
    /// or if it is the data directory of a single replica.
    pub fn open(root: impl Into<PathBuf>) -> Result<Self, CheckpointError> {
        let root = root.into();
        if DirectoryStore::has_parts(&root) && replicas_in(&root).is_ok_and(|directories| directories.is_empty()) {
            let root = root.display();
            let text = format!(
                "{root} is the data directory of a single replica, as used by `dayfly node`, but `dayfly up` expects \
                 one subdirectory per replica: move it into a parent directory and pass that instead"
            );
            return Err(CheckpointError(text));
        }
        let lock = DirectoryLock::take(root)?;
        lock.try_writing()?;
        let data_directory = Self { lock, adoption: Mutex::default() };
        for path in replicas_in(data_directory.lock.path())? {
            // `dayfly node` locks only a replica's subdirectory, so check each one. If a
            // subdirectory is locked, call `take` to wait for its owner.
            if let Ok(None) = DirectoryLock::try_take(&path) {
                DirectoryLock::take(path)?;
            }
        }
        Ok(data_directory)
    }

    /// Returns the checkpoint store for a new replica, which saves to the replica's own
    /// subdirectory and also loads those left by stopped replicas. Blocks on disk I/O.
    pub fn checkpoint_store(self: &Arc<Self>, name: &str) -> AdoptingStore {
        let known = locked(&self.adoption);
        let mut directories = AdoptedDirectories::default();
        match replicas_in(self.lock.path()) {
            Ok(found) => found.into_iter().filter(|path| !known.contains(path)).for_each(|path| {
                let (of, taken) = match original_owner(&path) {
                    Some(owner) => (&mut directories.adopted, self.adopt(path, &owner)),
                    None => (&mut directories.copies, DirectoryStore::try_open(&path)),
                };
                match taken {
                    Ok(checkpoint_store) => of.extend(checkpoint_store),
                    Err(error) => directories.unread.push(error.into()),
                }
            }),
            Err(error) => directories.unread.push(error.into()),
        }
        for checkpoint_store in &directories.copies {
            info!(
                replica = name,
                "also loading {}, which is a copied data directory and will be left in place",
                checkpoint_store.path().display()
            );
        }
        if !directories.adopted.is_empty() {
            info!(replica = name, "adopting the stored state of {} stopped replicas", directories.adopted.len());
        }
        // If the directory cannot be created now, the first save tries again.
        directories.own = self.own(name).ok();
        AdoptingStore { data_directory: Arc::clone(self), name: name.to_owned(), directories: Mutex::new(directories) }
    }

    /// Opens an abandoned subdirectory, renaming it so that its replica name can be reused. Returns
    /// `None` if a live replica holds it.
    fn adopt(&self, path: PathBuf, owner: &str) -> Result<Option<DirectoryStore>, CheckpointError> {
        let Some(checkpoint_store) = DirectoryStore::try_open(&path)? else { return Ok(None) };
        if path.file_name().is_some_and(|name| name.to_string_lossy().contains(ADOPTED_SEPARATOR)) {
            return Ok(Some(checkpoint_store));
        }
        drop(checkpoint_store);
        let renamed = self.unused_path(owner);
        // If the rename fails, take over the directory under its old name. A new replica with that
        // name will then use a different directory.
        let path = if fs::rename(&path, &renamed).is_ok() { renamed } else { path };
        DirectoryStore::try_open(&path)
    }

    /// Opens the replica's own subdirectory, falling back to a unique name if `name` is unusable.
    fn own(&self, name: &str) -> Result<DirectoryStore, CheckpointError> {
        if let Ok(Some(own)) = DirectoryStore::try_open(&self.lock.path().join(name)) {
            return Ok(own);
        }
        let other = self.unused_path(name);
        // Remove the empty directory that a failed open may have created.
        DirectoryStore::open(&other).inspect_err(|_| drop(fs::remove_dir(&other)))
    }

    /// Returns an unused subdirectory path derived from the replica name.
    fn unused_path(&self, owner: &str) -> PathBuf {
        let mut number = 0;
        loop {
            let path = self.lock.path().join(format!("{owner}{ADOPTED_SEPARATOR}{}.{number}", std::process::id()));
            if fs::symlink_metadata(&path).is_err() {
                return path;
            }
            number += 1;
        }
    }
}

/// Lists the subdirectories of `root` that contain checkpoints, or that are named like a replica's
/// and cannot be read.
pub fn replicas_in(root: &Path) -> Result<Vec<PathBuf>, CheckpointError> {
    let entries = fs::read_dir(root).and_then(Iterator::collect::<Result<Vec<_>, _>>);
    let entries = entries.map_err(|error| CheckpointError(format!("{} cannot be read: {error}", root.display())))?;
    let directories = entries.iter().filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()));
    let is_hidden = |path: &Path| fs::read_dir(path).is_err() && path.exists() && original_owner(path).is_some();
    Ok(directories.map(fs::DirEntry::path).filter(|path| DirectoryStore::is_at(path) || is_hidden(path)).collect())
}

/// Returns the name of the replica that created a directory, or `None` if a user made the directory
/// by copying another.
fn original_owner(path: &Path) -> Option<String> {
    let name = path.file_name()?.to_str()?;
    let without_number = |name: &str| name.split(ADOPTED_SEPARATOR).next().unwrap_or_default().to_owned();
    let owner = without_number(name);
    let is_first = match first_name(path) {
        Some(first) => without_number(&first) == owner,
        // The lock file cannot be read, or is from a release that recorded no name. Guess from the
        // current name: a replica's ends in a number, whereas a user's name for a copy rarely does.
        None => owner.rsplit_once('-').is_some_and(|(_, last)| {
            last.ends_with(|last: char| last.is_ascii_digit()) && last.bytes().all(|byte| byte.is_ascii_alphanumeric())
        }),
    };
    (is_first && is_name(&owner, NAME_MAX)).then_some(owner)
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The checkpoint store of one replica. Besides the replica's own directory, it loads the
/// directories taken over (adopted) from stopped replicas.
#[derive(Debug)]
pub struct AdoptingStore {
    data_directory: Arc<ClusterDataDirectory>,
    name: String,
    directories: Mutex<AdoptedDirectories>,
}

#[derive(Clone, Debug, Default)]
struct AdoptedDirectories {
    /// The replica's own directory, or `None` if it could not be created yet.
    own: Option<DirectoryStore>,
    /// Directories taken over from stopped replicas, which are deleted once their state is saved in
    /// `own`.
    adopted: Vec<DirectoryStore>,
    /// User-made copies of replica directories, which are loaded but never modified. The list is
    /// cleared after the first save.
    copies: Vec<DirectoryStore>,
    /// The errors for stopped replicas' directories, or copies of them, that could not be opened.
    unread: Vec<Damage>,
}

impl AdoptingStore {
    fn all_stores(&self) -> Vec<DirectoryStore> {
        let AdoptedDirectories { own, adopted, copies, unread: _ } = locked(&self.directories).clone();
        own.into_iter().chain(adopted).chain(copies).collect()
    }

    async fn own(&self) -> Result<DirectoryStore, CheckpointError> {
        if let Some(own) = locked(&self.directories).own.clone() {
            return Ok(own);
        }
        let (data_directory, name) = (Arc::clone(&self.data_directory), self.name.clone());
        let made = tokio::task::spawn_blocking(move || {
            let _adoption = locked(&data_directory.adoption);
            data_directory.own(&name)
        });
        let own = made.await.map_err(|_| CheckpointError("the process is shutting down".to_owned()))??;
        locked(&self.directories).own = Some(own.clone());
        Ok(own)
    }
}

impl CheckpointStore for AdoptingStore {
    fn load(&self) -> BoxFuture<'_, Result<Loaded, CheckpointError>> {
        Box::pin(async move {
            let stores = self.all_stores();
            let loading = tokio::task::spawn_blocking(move || DirectoryStore::load_all(&stores));
            let mut loaded = loading.await.map_err(|_| CheckpointError("the process is shutting down".to_owned()))?;
            loaded.broken.extend_from_slice(&locked(&self.directories).unread);
            Ok(loaded)
        })
    }

    fn store(&self, parts: Vec<Part>) -> BoxFuture<'_, Result<(), CheckpointError>> {
        Box::pin(async move {
            let own = self.own().await?;
            // The first save after a load contains the whole state, including the data loaded from
            // stopped replicas' directories, so those directories can be deleted once it is stored.
            let adopted = locked(&self.directories).adopted.clone();
            for error in own.store_all(parts, adopted).await? {
                warn!("{} (its contents are now saved elsewhere)", error.0);
            }
            let copies = {
                let mut directories = locked(&self.directories);
                directories.adopted.clear();
                std::mem::take(&mut directories.copies)
            };
            if !copies.is_empty() {
                locked(&self.data_directory.adoption)
                    .extend(copies.iter().map(|checkpoint_store| checkpoint_store.path().to_owned()));
            }
            Ok(())
        })
    }

    // List only the keys in the replica's own directory. Directories taken over from stopped
    // replicas are deleted as a whole, not key by key.
    fn keys(&self) -> Vec<String> {
        locked(&self.directories).own.as_ref().map(CheckpointStore::keys).unwrap_or_default()
    }

    fn remove(&self, keys: Vec<String>) -> BoxFuture<'_, Result<(), CheckpointError>> {
        Box::pin(async move { self.own().await?.remove(keys).await })
    }

    fn note_recovered(&self) {
        let AdoptedDirectories { own, adopted, .. } = locked(&self.directories).clone();
        own.iter().chain(&adopted).for_each(CheckpointStore::note_recovered);
    }

    fn name_of(&self, part: &Part) -> String {
        let path = self.all_stores().iter().find_map(|checkpoint_store| checkpoint_store.path_of(part));
        path.as_deref().unwrap_or(self.data_directory.lock.path()).display().to_string()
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

    fn names(directory: &Path) -> Vec<String> {
        let entries = fs::read_dir(directory).expect("it can be read");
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
    async fn adopted_directories_are_removed_after_first_save() {
        let directory = ScratchPath::new("inherited");
        let data_directory = Arc::new(ClusterDataDirectory::open(&*directory).expect("it can be made"));
        {
            // Open both stores at once, so that neither replica treats the other's directory as
            // abandoned and takes it over.
            let stores = ["a-1", "a-2"].map(|name| (data_directory.checkpoint_store(name), name));
            for (store, name) in &stores {
                store.store(vec![part(name)]).await.expect("it can be written");
            }
        }
        let short_lived = data_directory.checkpoint_store("a-1");
        assert_eq!(keys(&short_lived.load().await.expect("it can be read")), ["a-1", "a-2"]);
        drop(short_lived);
        // `short_lived` took over both directories but was dropped before saving, so the next
        // replica must still find their data.
        let store = data_directory.checkpoint_store("a-3");
        let loaded = store.load().await.expect("it can be read");
        assert_eq!(keys(&loaded), ["a-1", "a-2"]);
        let neighbour = data_directory.checkpoint_store("a-4");
        assert_eq!(
            keys(&neighbour.load().await.expect("it can be read")),
            [""; 0],
            "the directories are already adopted"
        );
        store.store(loaded.parts).await.expect("it can be written");
        assert_eq!(names(&directory), ["a-3", "a-4", "lock"]);
    }

    #[tokio::test]
    async fn unreadable_files_are_reported_and_kept() {
        let directory = ScratchPath::new("unread");
        let data_directory = Arc::new(ClusterDataDirectory::open(&*directory).expect("it can be made"));
        data_directory.checkpoint_store("a-1").store(vec![part("x"), part("y")]).await.expect("it can be written");
        let written = fs::read(directory.join("a-1/x.part")).expect("it is there");
        fs::write(directory.join("a-1/x.part"), &written[..20]).expect("it can be cut");
        let adopted = directory.join(format!("a-1~{}.0", std::process::id()));
        for _ in 0..3 {
            let store = data_directory.checkpoint_store("a-1");
            let loaded = store.load().await.expect("it can be read");
            assert_eq!(keys(&loaded), ["y"]);
            let [error] = &loaded.broken[..] else { panic!("{:?}", loaded.broken) };
            assert!(error.problem.contains(adopted.to_str().expect("UTF-8")), "{error:?}");
            store.store(loaded.parts).await.expect("it can be written");
            assert_eq!(names(&adopted), ["lock", "x.part"]);
        }
        fs::write(adopted.join("x.part"), &written).expect("the file can be restored");
        assert_eq!(keys(&data_directory.checkpoint_store("a-1").load().await.expect("it can be read")), ["x", "y"]);
    }

    #[tokio::test]
    async fn foreign_directories_stay_and_copies_are_loaded() {
        let directory = ScratchPath::new("others");
        let data_directory = Arc::new(ClusterDataDirectory::open(&*directory).expect("it can be made"));
        data_directory.checkpoint_store("a-1").store(vec![part("x")]).await.expect("it can be written");
        for (path, text) in
            [("src/main.c", "int"), ("a-9/notes", "mine"), ("a-1.bak/x.part", "copied"), ("a-8/lock", "no number")]
        {
            fs::create_dir_all(directory.join(path).parent().expect("it has one")).expect("it can be made");
            fs::write(directory.join(path), text).expect("it can be written");
        }
        for name in ["lock", "x.part"] {
            fs::copy(directory.join("a-1").join(name), directory.join("a-1.bak").join(name)).expect("it can be copied");
        }
        let before = names(&directory);
        for start in 0..2 {
            let store = data_directory.checkpoint_store("a-1");
            assert_eq!(keys(&store.load().await.expect("it can be read")), ["x"]);
            assert_eq!(locked(&store.directories).copies.len(), 1 - start, "it is read once");
            store.store(vec![part("x")]).await.expect("it can be written");
            drop(store);
            assert_eq!(names(&directory), before);
            assert_eq!(names(&directory.join("a-1.bak")), ["lock", "x.part"]);
        }
        assert_eq!(fs::read_to_string(directory.join("a-8/lock")).expect("it is there"), "no number");
    }

    #[tokio::test]
    async fn node_directory_and_foreign_lock_are_rejected() {
        let directory = ScratchPath::new("kinds");
        DirectoryStore::open(directory.join("n"))
            .expect("it can be made")
            .store(vec![part("x")])
            .await
            .expect("it can be written");
        let error =
            ClusterDataDirectory::open(directory.join("n")).expect_err("it has one replica's parts").to_string();
        assert!(error.contains("dayfly node"), "{error}");
        ClusterDataDirectory::open(&*directory).expect("the parent is a cluster directory");
        fs::write(directory.join("lock"), "my own text").expect("it can be written");
        let error = ClusterDataDirectory::open(&*directory).expect_err("the file is not ours").to_string();
        assert!(error.contains("is not a Dayfly lock file"), "{error}");
    }

    #[test]
    fn concurrent_starts_keep_their_directories() {
        let directory = ScratchPath::new("at-once");
        let data_directory = Arc::new(ClusterDataDirectory::open(&*directory).expect("it can be made"));
        for _ in 0..50 {
            let stores: Vec<AdoptingStore> = std::thread::scope(|scope| {
                let data_directory = &data_directory;
                let starts =
                    ["a-1", "a-2", "a-3", "a-4"].map(|name| scope.spawn(move || data_directory.checkpoint_store(name)));
                starts.map(|start| start.join().expect("it does not panic")).into()
            });
            for store in &stores {
                let own = locked(&store.directories).own.clone().expect("the replica has a directory");
                assert!(own.path().is_dir(), "{} must still exist", own.path().display());
            }
        }
    }

    #[test]
    fn open_errors_name_the_directory() {
        let directory = ScratchPath::new("file");
        fs::write(&directory, "").expect("it can be written");
        let error = ClusterDataDirectory::open(directory.join("x")).expect_err("there is a file").to_string();
        assert!(error.contains(&*directory.to_string_lossy()), "{error}");
        fs::remove_file(&directory).expect("it can be removed");

        // `dayfly node` locks only a subdirectory.
        let used = DirectoryStore::open(directory.join("a-1")).expect("it can be made");
        let error = ClusterDataDirectory::open(&*directory).expect_err("it stays in use").to_string();
        assert!(error.contains(&format!("a-1 is in use by process {}", std::process::id())), "{error}");
        drop(used);
        ClusterDataDirectory::open(&*directory).expect("it is free");
    }
}
