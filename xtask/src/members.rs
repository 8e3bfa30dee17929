//! Inspects the workspace members with `cargo metadata`, so that a new crate needs no registration.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::test_binary::{self, INTEGRATION};
use crate::workspace::Workspace;
use crate::{command, quick_build};

/// Fails if a manifest has a target whose tests `cargo test` would skip.
pub fn check_targets(workspace: &Workspace) -> Result<()> {
    check_packages(&metadata(workspace)?)
}

/// A target that has tests.
pub struct TestTarget {
    /// The argument with which `cargo test` builds it.
    pub cargo_flag: String,
    pub job_labels: Vec<String>,
}

/// Returns the test targets of all packages.
pub fn test_targets(workspace: &Workspace) -> Result<Vec<TestTarget>> {
    let mut targets = Vec::new();
    for package in metadata(workspace)?["packages"].as_array().context("`cargo metadata` lists no packages")? {
        let manifest = Path::new(package["manifest_path"].as_str().context("a package has no manifest")?);
        for target in package["targets"].as_array().context("a package has no targets")? {
            if target["test"] == true {
                targets.push(test_target(&manifest.with_file_name(""), target)?);
            }
        }
    }
    Ok(targets)
}

fn test_target(package: &Path, target: &Value) -> Result<TestTarget> {
    let name = target["name"].as_str().context("a target has no name")?;
    let cargo_flag = match target["kind"][0].as_str() {
        Some(kind @ ("test" | "bin")) => format!("--{kind}={name}"),
        _ => "--lib".to_owned(),
    };
    if !test_binary::has_job_per_module(package, name) {
        return Ok(TestTarget { cargo_flag, job_labels: vec![test_binary::job_label(package, name)] });
    }
    let main = fs::read_to_string(target["src_path"].as_str().context("a target has no source file")?)?;
    let job_labels = declared_modules(&main).map(|module| test_binary::job_label(package, module)).collect();
    Ok(TestTarget { cargo_flag, job_labels })
}

fn declared_modules(source: &str) -> impl Iterator<Item = &str> {
    source.lines().filter_map(|line| Some(line.strip_suffix(';')?.split_once("mod ")?.1))
}

/// Returns the packages in `crates/`.
pub fn libraries(workspace: &Workspace) -> Result<Vec<String>> {
    let metadata = metadata(workspace)?;
    let root = Path::new(metadata["workspace_root"].as_str().context("`cargo metadata` has no root")?);
    let is_library = |package: &&Value| {
        Path::new(package["manifest_path"].as_str().unwrap_or_default()).starts_with(root.join("crates"))
    };
    let packages = metadata["packages"].as_array().context("`cargo metadata` lists no packages")?;
    Ok(packages.iter().filter(is_library).filter_map(|package| package["name"].as_str()).map(str::to_owned).collect())
}

fn metadata(workspace: &Workspace) -> Result<Value> {
    let text = command::capture(workspace.cargo().args(["metadata", "--no-deps", "--format-version", "1"]))?;
    Ok(serde_json::from_str(&text)?)
}

fn check_packages(metadata: &Value) -> Result<()> {
    for package in metadata["packages"].as_array().context("`cargo metadata` lists no packages")? {
        let name = package["name"].as_str().context("a package has no name")?;
        for target in package["targets"].as_array().context("a package has no targets")? {
            check_target(target).with_context(|| format!("some tests of the package {name} would never run"))?;
        }
    }
    Ok(())
}

/// Rejects a target that `cargo test` skips although it may contain tests.
fn check_target(target: &Value) -> Result<()> {
    let name = &target["name"];
    let features = &target["required-features"];
    let is_built = features.is_null() || *features == json!([quick_build::ALL_HOSTS]);
    ensure!(is_built, "the target {name} requires the features {features}, which xtask does not enable");
    if target["test"] == false && target["kind"][0] != "custom-build" {
        let root = target["src_path"].as_str().context("a target has no source file")?;
        ensure!(target["kind"][0] != "test" && !has_tests(Path::new(root))?, "the target {name} has `test = false`");
    }
    if name.as_str().is_some_and(|name| name.ends_with(INTEGRATION)) {
        check_modules(Path::new(target["src_path"].as_str().context("a target has no source file")?))?;
    }
    Ok(())
}

/// Rejects a Rust file or module directory beside `main` that it does not declare. Cargo would not
/// compile it.
fn check_modules(main: &Path) -> Result<()> {
    let source = fs::read_to_string(main).with_context(|| format!("cannot read {}", main.display()))?;
    for entry in main.with_file_name("").read_dir()? {
        let path = entry?.path();
        let is_module = path.join("mod.rs").is_file() || path.extension().is_some_and(|extension| extension == "rs");
        let declaration = format!("mod {};", path.file_stem().unwrap_or_default().display());
        let is_declared = source.lines().any(|line| line == declaration);
        ensure!(!is_module || is_declared || path == main, "{} lacks `{declaration}`", main.display());
    }
    Ok(())
}

/// Returns whether this file, or a module that it declares, contains a test function.
fn has_tests(file: &Path) -> Result<bool> {
    let source = fs::read_to_string(file).with_context(|| format!("cannot read {}", file.display()))?;
    if source.contains("#[test]") || source.contains("::test]") {
        return Ok(true);
    }
    let directories = [file.with_file_name(""), file.with_extension("")];
    for module in declared_modules(&source) {
        let candidates = directories
            .iter()
            .flat_map(|directory| [directory.join(module).with_extension("rs"), directory.join(module).join("mod.rs")]);
        for candidate in candidates.filter(|candidate| candidate.is_file() && candidate != file) {
            if has_tests(&candidate)? {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn libraries_include_the_promised_ones() -> Result<()> {
        let libraries = libraries(&Workspace::find()?)?;
        for name in ["dayfly-driver", "dayfly-engine"] {
            assert!(libraries.iter().any(|library| library == name), "{libraries:?}");
        }
        Ok(())
    }

    #[test]
    fn plain_cargo_test_covers_the_core() -> Result<()> {
        let defaults = metadata(&Workspace::find()?)?["workspace_default_members"].to_string();
        assert!(["dayfly-core", "dayfly-simulation"].iter().all(|name| defaults.contains(name)), "{defaults}");
        Ok(())
    }

    #[test]
    fn a_test_file_must_be_a_module_or_a_target() -> Result<()> {
        let directory = dayfly_test_support::ScratchPath::new("members");
        fs::create_dir_all(directory.join("fixtures"))?;
        let main = directory.join("main.rs");
        fs::write(&main, "mod listed;\n")?;
        fs::write(directory.join("listed.rs"), "")?;
        check_modules(&main)?;
        fs::write(directory.join("forgotten.rs"), "")?;
        assert!(check_modules(&main).is_err());
        Ok(())
    }

    #[test]
    fn shipped_crates_have_no_unwanted_dependencies() -> Result<()> {
        let workspace = Workspace::find()?;
        let tree = |package| {
            command::capture(workspace.cargo().args(["tree", "--edges", "normal,build", "--package", package]))
        };
        let cli = tree("dayfly-cli")?;
        assert!(!cli.contains("wasmtime") && !cli.contains("dayfly-experiments"), "{cli}");
        let tests = workspace.root.join("tests").display().to_string();
        for host in ["dayfly", "dayfly-lambda", "dayfly-spin", crate::host_component::PACKAGE] {
            let tree = tree(host)?;
            for unwanted in [&tests, "dayfly-test-support", "dayfly-core"] {
                assert!(!tree.contains(unwanted), "{host} depends on {unwanted}");
            }
        }
        Ok(())
    }

    #[test]
    fn a_new_member_cannot_hide_its_tests() -> Result<()> {
        let with_target =
            |target: Value| check_packages(&json!({ "packages": [{ "name": "new", "targets": [target] }] }));
        let main = Workspace::find()?.root.join("xtask/src/main.rs");
        with_target(json!({ "kind": ["bin"], "test": true, "src_path": main }))?;
        // xtask's tests are in its submodules, so this also checks that modules are searched.
        assert!(with_target(json!({ "kind": ["bin"], "test": false, "src_path": main })).is_err());
        assert!(with_target(json!({ "kind": ["test"], "test": true, "required-features": ["extra"] })).is_err());
        Ok(())
    }
}
