//! Checks built WebAssembly components: their WIT, their imports, and that they embed no local
//! paths. Results are printed and counted like libtest's.

use std::fs;
use std::str::Lines;

use anyhow::{Context, Result, bail, ensure};
use wit_component::{DecodedWasm, WitPrinter};

use crate::test_counts::TestCounts;
use crate::workspace::Workspace;

/// Path of the golden file with the replica component's WIT, relative to the workspace root.
pub const REPLICA_GOLDEN: &str = "tests/fixtures/golden/component.wit";

/// The only interfaces that the replica component may import. Simulations replace both with
/// deterministic implementations.
pub const REPLICA_IMPORTS: [&str; 2] = ["wasi:clocks/wall-clock", "wasi:random/random"];

/// A built component and the expectations to check it against.
pub struct Artifact<'a> {
    /// Prefix for the names of the checks in the output.
    pub name: &'static str,
    pub bytes: &'a [u8],
    /// Path of the golden file with the component's WIT, relative to the workspace root.
    pub golden: &'static str,
    /// Allowed imports, without versions. A package name allows all interfaces in that package.
    pub imports: &'a [&'a str],
    /// Path prefixes of the build machine, which must not appear in the component.
    pub machine_paths: &'a [String],
}

pub fn check(workspace: &Workspace, artifact: &Artifact<'_>, bless: bool, counts: &mut TestCounts) -> Result<()> {
    type Test<'a> = (&'a str, &'a dyn Fn() -> Result<()>);
    let tests: [Test<'_>; 3] = [
        ("has_the_golden_wit", &|| matches_golden(workspace, artifact, bless)),
        ("has_only_allowed_imports", &|| imports_are_permitted(artifact)),
        ("contains_no_local_paths", &|| contains_no_local_paths(artifact)),
    ];
    let failed_before = counts.failed;
    for (name, test) in tests {
        match test() {
            Ok(()) => {
                println!("test {}_{name} ... ok", artifact.name);
                counts.passed += 1;
            }
            Err(error) => {
                println!("test {}_{name} ... FAILED\n{error:#}", artifact.name);
                counts.failed += 1;
            }
        }
    }
    ensure!(counts.failed == failed_before, "checks of {} failed", artifact.name);
    Ok(())
}

/// Compares the component's WIT with the golden file, or overwrites the file if `bless` is set.
fn matches_golden(workspace: &Workspace, artifact: &Artifact<'_>, bless: bool) -> Result<()> {
    let (printed, golden) = (printed_wit(artifact.bytes)?, artifact.golden);
    let path = workspace.root.join(golden);
    if bless {
        return fs::write(&path, printed).with_context(|| format!("cannot write {golden}"));
    }
    let expected = fs::read_to_string(&path)
        .with_context(|| format!("cannot read {golden}; `cargo xtask test --bless` writes it"))?;
    ensure!(
        sorted_items(&mut expected.lines(), false) == sorted_items(&mut printed.lines(), false),
        "The built component differs from {golden}:\n{}If that is intended, run `cargo xtask test --bless`.",
        similar::TextDiff::from_lines(&expected, &printed).unified_diff().header(golden, "component")
    );
    Ok(())
}

/// Returns the items of a WIT block, up to its closing brace, in a canonical order. The linker
/// determines the printed order, which changes even with the version number. The members of a type
/// keep their order, since it is part of the ABI.
fn sorted_items(lines: &mut Lines<'_>, is_type: bool) -> Vec<String> {
    let mut items = Vec::new();
    while let Some(line) = lines.next().map(str::trim).filter(|line| *line != "}") {
        if line.ends_with('{') {
            let is_type = ["record ", "variant ", "enum ", "flags "].iter().any(|kind| line.starts_with(kind));
            items.push(format!("{line} {} }}", sorted_items(lines, is_type).join(" ")));
        } else if !line.is_empty() {
            items.push(line.to_owned());
        }
    }
    if !is_type {
        items.sort();
    }
    items
}

fn printed_wit(bytes: &[u8]) -> Result<String> {
    let decoded = wit_component::decode(bytes)?;
    let main = decoded.package();
    let others: Vec<_> = decoded.resolve().packages.iter().map(|(id, _)| id).filter(|id| *id != main).collect();
    let mut printer = WitPrinter::default();
    printer.print(decoded.resolve(), main, &others)?;
    Ok(printer.output.to_string())
}

/// Checks the component's imports against the allowlist. The golden file lists the imports too, but
/// someone could regenerate it without noticing a new one.
fn imports_are_permitted(artifact: &Artifact<'_>) -> Result<()> {
    let DecodedWasm::Component(resolve, world) = wit_component::decode(artifact.bytes)? else {
        bail!("the file is not a WebAssembly component");
    };
    let is_permitted = |name: &String| {
        let interface = name.split('@').next().unwrap_or(name);
        let package = interface.split('/').next().unwrap_or(interface);
        artifact.imports.iter().any(|permitted| *permitted == interface || *permitted == package)
    };
    let imports = resolve.worlds[world].imports.keys().map(|key| resolve.name_world_key(key));
    let others: Vec<String> = imports.filter(|name| !is_permitted(name)).collect();
    ensure!(others.is_empty(), "unexpected imports {others:?}; allowed imports: {:?}", artifact.imports);
    Ok(())
}

fn contains_no_local_paths(artifact: &Artifact<'_>) -> Result<()> {
    let is_embedded = |path: &&String| artifact.bytes.windows(path.len()).any(|window| window == path.as_bytes());
    match artifact.machine_paths.iter().find(is_embedded) {
        None => Ok(()),
        Some(path) => bail!("the component contains the local path {path}"),
    }
}

#[cfg(test)]
mod tests {
    use super::sorted_items;

    #[test]
    fn only_the_order_of_items_is_ignored() {
        let items = |wit: &str| sorted_items(&mut wit.replace('|', "\n").lines(), false);
        let golden = items("interface i {|resource a {|f: func();|}||record r {|x: u8,|y: u8,|}|}|world w {|}");
        assert_eq!(golden, items("world w {|}|interface i {|record r {|x: u8,|y: u8,|}|resource a {|f: func();|}|}"));
        assert_ne!(golden, items("interface i {|resource a {|f: func();|}|record r {|y: u8,|x: u8,|}|}|world w {|}"));
        assert_ne!(golden, items("interface i {|resource a {|}|f: func();|record r {|x: u8,|y: u8,|}|}|world w {|}"));
    }
}
