//! Caches the component's machine code on disk, because compiling it takes seconds on a small
//! machine.

use std::collections::hash_map::DefaultHasher;
use std::env;
use std::fs::{self, DirBuilder, File};
use std::hash::{Hash, Hasher};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use wasmtime::Engine;
use wasmtime::component::Component;

/// Age after which cache files are deleted. Every Dayfly version adds a file, and nothing else
/// cleans them up.
const MAX_AGE: Duration = Duration::from_secs(30 * 24 * 3_600);

/// Returns `$XDG_CACHE_HOME/dayfly` or `~/.cache/dayfly`, or on Windows `%LOCALAPPDATA%\dayfly`,
/// provided that only the current user can write to it. Its contents are executed as native code.
pub(crate) fn user_cache_directory() -> Option<PathBuf> {
    let absolute = |variable| env::var_os(variable).map(PathBuf::from).filter(|path| path.is_absolute());
    let caches = if cfg!(windows) {
        absolute("LOCALAPPDATA")?
    } else {
        absolute("XDG_CACHE_HOME").or_else(|| Some(absolute("HOME")?.join(".cache")))?
    };
    let directory = caches.join("dayfly");
    make_private(&directory).ok()?;
    is_private(&directory).then_some(directory)
}

#[cfg(unix)]
fn make_private(directory: &Path) -> io::Result<()> {
    use std::os::unix::fs::DirBuilderExt as _;
    DirBuilder::new().recursive(true).mode(0o700).create(directory)
}

#[cfg(unix)]
fn is_private(directory: &Path) -> bool {
    use std::os::unix::fs::MetadataExt as _;
    const WRITABLE_BY_OTHERS: u32 = 0o022;
    let user = rustix::process::geteuid().as_raw();
    fs::symlink_metadata(directory)
        .is_ok_and(|found| found.is_dir() && found.uid() == user && found.mode() & WRITABLE_BY_OTHERS == 0)
}

#[cfg(windows)]
fn make_private(directory: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).create(directory)
}

/// The directory inherits the access rights of the user's profile.
#[cfg(windows)]
fn is_private(directory: &Path) -> bool {
    directory.is_dir()
}

/// Loads a component's machine code from the cache, or calls `compile` and caches the result.
pub(crate) fn component(
    engine: &Engine,
    hash: &str,
    directory: &Path,
    compile: impl FnOnce() -> wasmtime::Result<Component>,
) -> wasmtime::Result<Component> {
    let mut settings = DefaultHasher::new();
    engine.precompile_compatibility_hash().hash(&mut settings);
    let path = directory.join(format!("{hash}-{:016x}.cwasm", settings.finish()));
    // SAFETY: only this user can write to the directory. Files are written atomically, and named
    // after the component hash and engine settings that they were compiled with.
    if let Ok(found) = unsafe { Component::deserialize_file(engine, &path) } {
        return Ok(found);
    }
    let compiled = compile()?;
    // Ignore write errors: a full or read-only disk only makes the next start slower.
    let _ = compiled.serialize().map(|code| write_cache_file(&path, &code));
    Ok(compiled)
}

/// Writes a cache file atomically and durably, and deletes expired files.
fn write_cache_file(path: &Path, code: &[u8]) -> io::Result<()> {
    let temporary = path.with_extension(format!("{}.new", std::process::id()));
    let mut file = File::create(&temporary)?;
    file.write_all(code)?;
    file.sync_all()?;
    fs::rename(&temporary, path)?;
    for entry in fs::read_dir(path.parent().unwrap_or(path))?.flatten() {
        let written = entry.metadata()?.modified()?;
        if written.elapsed().is_ok_and(|age| age > MAX_AGE) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use dayfly_test_support::ScratchPath;

    use std::time::SystemTime;

    use super::*;
    use crate::artefact::hash_hex;

    /// Builds a component that exports a module with the given name.
    fn named(name: &str) -> Vec<u8> {
        let text = format!(r#"(component (core module $m) (export "{name}" (core module $m)))"#);
        wat::parse_str(text).expect("a component")
    }

    fn exports(component: &Component, name: &str) -> bool {
        component.get_export(None, name).is_some()
    }

    fn files(directory: &Path) -> Vec<PathBuf> {
        fs::read_dir(directory)
            .expect("the cache directory is accessible")
            .map(|entry| entry.expect("an entry").path())
            .collect()
    }

    #[test]
    fn cached_code_is_reused_unless_corrupt() {
        let directory = ScratchPath::new("cache");
        make_private(&directory).expect("the cache directory is accessible");
        let engine = Engine::default();
        let component =
            |bytes: &[u8]| component(&engine, &hash_hex(bytes), &directory, || Component::new(&engine, bytes));
        let (first, other) = (named("first"), named("other"));
        assert!(exports(&component(&first).expect("it compiles"), "first"));
        let file = files(&directory).pop().expect("a cache file was written");

        // Replace the cached code with another component's, to prove that the cache is used.
        fs::write(&file, engine.precompile_component(&other).expect("it compiles")).expect("it is written");
        assert!(exports(&component(&first).expect("it loads"), "other"));

        fs::write(&file, b"half a fi").expect("it is written");
        assert!(exports(&component(&first).expect("it compiles"), "first"));
        assert!(exports(&component(&first).expect("it loads"), "first"));

        // Writing a new cache file deletes expired ones.
        let long_ago = SystemTime::now() - MAX_AGE - Duration::from_secs(60);
        File::options().append(true).open(&file).and_then(|file| file.set_modified(long_ago)).expect("mtime is set");
        component(&other).expect("it compiles");
        let left = files(&directory);
        assert!(left.len() == 1 && !left.contains(&file), "{left:?}");
    }

    #[cfg(unix)]
    #[test]
    fn world_writable_cache_directory_is_not_trusted() {
        use std::os::unix::fs::PermissionsExt as _;
        let directory = ScratchPath::new("cache");
        make_private(&directory).expect("the cache directory is accessible");
        assert!(is_private(&directory));
        fs::set_permissions(&directory, fs::Permissions::from_mode(0o777)).expect("the test owns the directory");
        assert!(!is_private(&directory));
    }
}
