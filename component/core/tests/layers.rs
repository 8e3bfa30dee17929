//! Enforces the core's layering: a module may use only its own layer and lower ones. The order of
//! the layers is read from the list in `src/lib.rs`.

use std::fs;
use std::path::{Path, PathBuf};

/// Returns the top-level modules that `source` references through `crate::`, ignoring comments and
/// tests.
fn used(source: &str) -> impl Iterator<Item = &str> {
    let product = source.split("#[cfg(test)]\nmod tests {").next().unwrap_or_default();
    let code = product.lines().filter(|line| !line.trim_start().starts_with("//"));
    let names = code.flat_map(|line| line.split("crate::").skip(1));
    names.map(|rest| rest.split(|letter: char| !letter.is_alphanumeric() && letter != '_').next().unwrap_or_default())
}

fn sources(directory: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(directory).expect("the sources are there") {
        let path = entry.expect("the directory is readable").path();
        if path.is_dir() { sources(&path, found) } else { found.push(path) }
    }
}

#[test]
fn no_layer_uses_one_above_it() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let list = fs::read_to_string(root.join("lib.rs")).expect("the crate has a root");
    let layers: Vec<&str> =
        list.lines().filter_map(|line| line.strip_prefix("//! - `")?.split_once('`')).map(|(layer, _)| layer).collect();
    assert!(layers.len() > 5 && layers.last() == Some(&"replica"), "the list has another form: {layers:?}");
    // Modules that are not in the list form the host interface, which every layer may use.
    let layer_of = |name: &str| layers.iter().position(|layer| *layer == name);

    let mut files = Vec::new();
    sources(&root, &mut files);
    let mut violations = Vec::new();
    // The crate root only re-exports items of the layers.
    let exempt = ["lib.rs", "tests.rs"];
    for file in files.iter().filter(|file| !exempt.iter().any(|name| file.ends_with(name))) {
        let module = file.strip_prefix(&root).expect("the file was listed under src").with_extension("");
        let own = module.iter().next().and_then(|name| layer_of(name.to_str()?));
        let source = fs::read_to_string(file).expect("the file was listed under src");
        violations.extend(
            used(&source).filter(|name| layer_of(name) > own).map(|name| format!("{} uses {name}", module.display())),
        );
    }
    assert!(violations.is_empty(), "{}", violations.join("\n"));
}
