//! Tests `dayfly precompile`, which compiles the component to a machine code artifact ahead of
//! time.

use std::fs;
use std::path::Path;

use dayfly_engine::artefact::{Artefact, CODE_FILE};
use dayfly_engine::{Limits, Runtime, SystemWorld, default_config};

use crate::commands::binary::run;

/// The command creates the output directory, and compiles for x86-64 on every machine.
#[test]
fn precompiled_artefact_is_reproducible() {
    let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join("precompiled");
    let _ = fs::remove_dir_all(&directory);
    let (first, second) = (directory.join("first"), directory.join("second"));
    let stdout = run("", &["precompile", first.to_str().expect("UTF-8")]).ok();
    run("", &["precompile", "--target", "x86_64", second.to_str().expect("UTF-8")]).ok();
    let code = fs::read(first.join(CODE_FILE)).expect("it was written");
    assert!(code == fs::read(second.join(CODE_FILE)).expect("it was written"), "two runs differ");
    assert!(stdout.contains(&code.len().to_string()), "{stdout}");
    assert!(stdout.contains(&Artefact::hash_in(&first).expect("it was written")), "{stdout}");
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "needs Linux, for which the code is compiled")]
fn precompiled_artefact_runs() {
    let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join("precompiled-local");
    let target = if cfg!(target_arch = "aarch64") { "arm64" } else { "x86_64" };
    run("", &["precompile", "--target", target, directory.to_str().expect("UTF-8")]).ok();
    // SAFETY: `dayfly precompile` just wrote the artifact, and nothing else writes to this
    // directory.
    let runtime = unsafe { Runtime::map(&directory, Limits { instances: 1, ..Limits::default() }) }.expect("it loads");
    let mut instance = runtime.instantiate(SystemWorld).expect("an instance slot is free");
    let mut config = default_config("c");
    config.component_hash = runtime.component_hash().to_owned();
    instance.start(&config).expect("it starts");
}

#[test]
fn invalid_directory_or_target_is_reported() {
    let file = Path::new(env!("CARGO_TARGET_TMPDIR")).join("precompiled-file");
    fs::write(&file, "not a directory").expect("it is written");
    run("", &["precompile", file.to_str().expect("UTF-8")]).assert_exit(1, &["cannot write", "precompiled-file"]);
    run("", &["precompile", "--target", "z80", "x"]).assert_exit(2, &["x86_64, arm64"]);
    run("", &["precompile"]).assert_exit(2, &["<DIR>"]);
}
