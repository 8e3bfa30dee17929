//! Keeps machine code from one start of a program to the next: compiling the component takes seconds on a small machine.

use std::collections::hash_map::DefaultHasher;
use std::env;
use std::fs::{self, DirBuilder, File};
use std::hash::{Hash, Hasher};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use wasmtime::Engine;
use wasmtime::component::Component;

/// How long a file stays. Each version of the program leaves its own, and nobody else removes them.
const KEPT: Duration = Duration::from_secs(30 * 24 * 3_600);

/// `$XDG_CACHE_HOME/dayfly` or `~/.cache/dayfly`, if nobody but this user can write there: what is in it runs as a part of
/// the program.
pub(crate) fn folder_of_user() -> Option<PathBuf> {
    let absolute = |variable| env::var_os(variable).map(PathBuf::from).filter(|path| path.is_absolute());
    let caches = absolute("XDG_CACHE_HOME").or_else(|| Some(absolute("HOME")?.join(".cache")))?;
    let folder = caches.join("dayfly");
    make_private(&folder).ok()?;
    is_private(&folder).then_some(folder)
}

#[cfg(unix)]
fn make_private(folder: &Path) -> io::Result<()> {
    use std::os::unix::fs::DirBuilderExt as _;
    DirBuilder::new().recursive(true).mode(0o700).create(folder)
}

#[cfg(unix)]
fn is_private(folder: &Path) -> bool {
    use std::os::unix::fs::MetadataExt as _;
    const WRITABLE_BY_OTHERS: u32 = 0o022;
    let user = rustix::process::geteuid().as_raw();
    fs::symlink_metadata(folder)
        .is_ok_and(|found| found.is_dir() && found.uid() == user && found.mode() & WRITABLE_BY_OTHERS == 0)
}

/// Who may write is not known here.
#[cfg(not(unix))]
fn make_private(_: &Path) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

#[cfg(not(unix))]
fn is_private(_: &Path) -> bool {
    false
}

/// Compiles a component of this hash, unless its machine code for this engine is in the folder already; else it is left there.
pub(crate) fn component(engine: &Engine, bytes: &[u8], hash: &str, folder: &Path) -> wasmtime::Result<Component> {
    let mut settings = DefaultHasher::new();
    engine.precompile_compatibility_hash().hash(&mut settings);
    let path = folder.join(format!("{hash}-{:016x}.cwasm", settings.finish()));
    // SAFETY: only this user can write to the folder, and the program writes whole files, each named for what it was made
    // of and for.
    if let Ok(found) = unsafe { Component::deserialize_file(engine, &path) } {
        return Ok(found);
    }
    let compiled = Component::new(engine, bytes)?;
    // A full disk or one that is only read makes the next start slower, and is no reason to refuse this one.
    let _ = compiled.serialize().map(|code| keep(&path, &code));
    Ok(compiled)
}

/// Puts a whole file into its place, also if the machine stops meanwhile, and removes old ones.
fn keep(path: &Path, code: &[u8]) -> io::Result<()> {
    let own = path.with_extension(format!("{}.new", std::process::id()));
    let mut file = File::create(&own)?;
    file.write_all(code)?;
    file.sync_all()?;
    fs::rename(&own, path)?;
    for entry in fs::read_dir(path.parent().unwrap_or(path))?.flatten() {
        let written = entry.metadata()?.modified()?;
        if written.elapsed().is_ok_and(|age| age > KEPT) {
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

    /// A component that exports a module under this name.
    fn named(name: &str) -> Vec<u8> {
        let text = format!(r#"(component (core module $m) (export "{name}" (core module $m)))"#);
        wat::parse_str(text).expect("a component")
    }

    fn exports(component: &Component, name: &str) -> bool {
        component.get_export(None, name).is_some()
    }

    fn files(folder: &Path) -> Vec<PathBuf> {
        fs::read_dir(folder).expect("a folder").map(|entry| entry.expect("an entry").path()).collect()
    }

    #[test]
    fn code_is_compiled_once_and_again_if_its_file_is_broken() {
        let folder = ScratchPath::new("cache");
        make_private(&folder).expect("a folder");
        let engine = Engine::default();
        let component = |bytes: &[u8]| component(&engine, bytes, &hash_hex(bytes), &folder);
        let (first, other) = (named("first"), named("other"));
        assert!(exports(&component(&first).expect("it compiles"), "first"));
        let file = files(&folder).pop().expect("its file");

        // Another's code in its place shows that the file is what runs.
        fs::write(&file, engine.precompile_component(&other).expect("it compiles")).expect("it is written");
        assert!(exports(&component(&first).expect("it loads"), "other"));

        fs::write(&file, b"half a fi").expect("it is written");
        assert!(exports(&component(&first).expect("it compiles"), "first"));
        assert!(exports(&component(&first).expect("it loads"), "first"));

        // What nobody made anew for long goes with the next that is written.
        let long_ago = SystemTime::now() - KEPT - Duration::from_secs(60);
        File::options().append(true).open(&file).and_then(|file| file.set_modified(long_ago)).expect("a time");
        component(&other).expect("it compiles");
        let left = files(&folder);
        assert!(left.len() == 1 && !left.contains(&file), "{left:?}");
    }

    #[cfg(unix)]
    #[test]
    fn a_folder_in_which_others_may_write_is_not_trusted() {
        use std::os::unix::fs::PermissionsExt as _;
        let folder = ScratchPath::new("cache");
        make_private(&folder).expect("a folder");
        assert!(is_private(&folder));
        fs::set_permissions(&folder, fs::Permissions::from_mode(0o777)).expect("it is ours");
        assert!(!is_private(&folder));
    }
}
