//! `dayfly precompile`: compiles the replica component ahead of time, for hosts that have no
//! compiler and for packages.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Context;
use clap::{Args, ValueEnum};
use dayfly_engine::artefact::{CODE_FILE, HASH_FILE};
use dayfly_engine::{Limits, Runtime, Target, bundled};

use crate::COMPONENT;

const HELP: &str = "\
Compiles the replica component embedded in this binary and writes two files to DIR, creating it if needed:
  replica.cwasm    the machine code, which a host maps into memory
  replica.sha256   the SHA-256 hash of the source component

Only hosts of the same Dayfly version accept these files. The output is reproducible: the same component
compiles to the same bytes on every machine. `cargo xtask package lambda` puts both files in the Lambda zip.

With --bundle, writes DIR/dayfly instead: a copy of this binary that contains machine code for every CPU
of this architecture, and so starts without compiling. `strip` removes that code, so strip the binary first.

Examples:
  dayfly precompile build/                   for x86-64 with AVX2: all of Lambda's x86-64 CPUs, and most
                                             CPUs of the last ten years
  dayfly precompile --target arm64 build/    for 64-bit ARM; needs an ARM machine, or a binary built with
                                             the Cargo feature compiler-arm64

Exit codes: 0 success, 1 compiling or writing failed, 2 usage error";

/// Compile the replica component to machine code, for a host without a compiler
#[derive(Debug, Args)]
#[command(after_help = HELP)]
pub struct PrecompileArgs {
    /// CPU architecture to compile for
    #[arg(long, value_enum, default_value_t = TargetArchitecture::X86_64)]
    target: TargetArchitecture,

    /// Write a copy of this binary that contains the machine code (Linux only)
    #[arg(long, conflicts_with = "target")]
    bundle: bool,

    /// Output directory
    #[arg(value_name = "DIR")]
    directory: PathBuf,
}

/// The target CPU architectures, named as in AWS Lambda.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum TargetArchitecture {
    /// 64-bit x86 with AVX2
    #[value(name = "x86_64")]
    X86_64,
    /// 64-bit ARM
    Arm64,
}

pub fn run(args: &PrecompileArgs) -> anyhow::Result<()> {
    if args.bundle {
        return write_bundle(&args.directory);
    }
    let target = match args.target {
        TargetArchitecture::X86_64 => Target::X86_64,
        TargetArchitecture::Arm64 => Target::Arm64,
    };
    let write_error = |file: &str| format!("cannot write {}", args.directory.join(file).display());
    fs::create_dir_all(&args.directory).with_context(|| write_error(""))?;
    // `Limits` affects the compiled code only through the memory layout. That layout is the same
    // for any host that runs fewer than 16,000 replicas, so the defaults suffice.
    let artefact = Runtime::precompile(COMPONENT, Limits::default(), target)?;
    artefact.write(&args.directory).with_context(|| write_error(CODE_FILE))?;
    println!("{}  {} bytes", args.directory.join(CODE_FILE).display(), artefact.code.len());
    println!("{}  {}", args.directory.join(HASH_FILE).display(), artefact.component_hash);
    Ok(())
}

fn write_bundle(directory: &Path) -> anyhow::Result<()> {
    anyhow::ensure!(cfg!(target_os = "linux"), "--bundle is supported only on Linux");
    let source = std::env::current_exe().context("cannot find this binary")?;
    let executable = fs::read(&source).with_context(|| format!("cannot read {}", source.display()))?;
    fs::create_dir_all(directory).with_context(|| format!("cannot write {}", directory.display()))?;
    let bundle = bundled::bundle(executable, COMPONENT)?;
    // A rename can also replace the running binary, which cannot be opened for writing.
    let (temporary, path) = (directory.join("dayfly.new"), directory.join("dayfly"));
    fs::write(&temporary, &bundle)
        .and_then(|()| fs::set_permissions(&temporary, fs::metadata(&source)?.permissions()))
        .and_then(|()| fs::rename(&temporary, &path))
        .with_context(|| format!("cannot write {}", path.display()))?;
    println!("{}  {} bytes", path.display(), bundle.len());
    Ok(())
}
