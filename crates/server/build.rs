//! Lists the files of the web console, which the binary embeds.

use std::env;
use std::fs;
use std::path::{Path, PathBuf};

fn main() {
    let root = Path::new(&env::var_os("CARGO_MANIFEST_DIR").expect("cargo sets it")).join("../..");
    list_page_files(&root).expect("the files of the web page can be listed");
}

/// Writes the table of URL paths and file contents that `src/console.rs` includes.
fn list_page_files(root: &Path) -> std::io::Result<()> {
    let mut rows = Vec::new();
    for (served, directory) in [("/page", "crates/server/page"), ("/client", "clients/js/src")] {
        println!("cargo:rerun-if-changed={}", root.join(directory).display());
        add_rows(served, &root.join(directory), &mut rows)?;
    }
    rows.sort();
    let out = PathBuf::from(env::var_os("OUT_DIR").expect("cargo sets it"));
    fs::write(out.join("page_files.rs"), format!("&[{}]", rows.concat()))
}

/// Adds the files in `directory` and below it, which are served under the URL path `served`.
fn add_rows(served: &str, directory: &Path, rows: &mut Vec<String>) -> std::io::Result<()> {
    for file in fs::read_dir(directory)? {
        let file = file?;
        let (url, path) = (format!("{served}/{}", file.file_name().display()), file.path());
        if path.is_dir() {
            add_rows(&url, &path, rows)?;
        } else if path.extension().is_some_and(|it| ["html", "css", "js", "svg"].iter().any(|kind| it == *kind)) {
            rows.push(format!("({url:?}, include_str!({path:?})),"));
        }
    }
    Ok(())
}
