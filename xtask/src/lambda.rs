//! Builds the AWS Lambda zips of the function and the layer. Both contain the `bootstrap` binary and
//! the precompiled component.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};

use crate::command;
use crate::program::DayflyBinary;
use crate::pypi::Virtualenv;
use crate::quick_build;
use crate::toolchain::{require_target, set_rustflags};
use crate::workspace::Workspace;
use crate::zip::{self, ZipEntry};

/// Environment variable that passes the directory of the unpacked zip to tests.
const DIRECTORY_VARIABLE: &str = "DAYFLY_TEST_LAMBDA";
/// Environment variable that makes tests run the packaged `bootstrap` instead of the one built with
/// them.
const BOOTSTRAP_VARIABLE: &str = "DAYFLY_BOOTSTRAP";
/// Environment variable that passes the directory of the unpacked layer to tests.
const LAYER_VARIABLE: &str = "DAYFLY_TEST_LAYER";
/// Environment variable that passes the interpreter of [`python`] to tests.
pub const PYTHON_VARIABLE: &str = "DAYFLY_TEST_LAMBDA_PYTHON";

/// PyPI packages for Python handlers: AWS's runtime client, and the dependency of Dayfly's client.
const HANDLER_PACKAGES: [&str; 2] = ["awslambdaric==4.2.3", "httpx==0.29.0"];

pub const ZIG: &str = "ziglang==0.17.1";

/// PyPI packages for the build. cargo-lambda uses zig to link against an older glibc than the local
/// one.
const TOOLS: [&str; 2] = ["cargo-lambda==1.9.2", ZIG];

/// The glibc version of Amazon Linux 2, on which Lambda's older runtimes run the layer.
const GLIBC: (u32, u32) = (2, 26);

/// Dayfly's own size budget for the zip. Lambda's limit for a direct upload is 50 MB.
const ZIP_BYTES_MAX: usize = 15_000_000;

/// The files in the zip: `bootstrap`, and the output of `dayfly precompile` that it loads.
const FILES: [&str; 3] = ["bootstrap", "replica.cwasm", "replica.sha256"];
/// The paths of [`FILES`] in the layer. Lambda unpacks it in `/opt`, and runs each file in
/// `extensions`.
const LAYER_FILES: [&str; 3] = ["extensions/dayfly", "dayfly/replica.cwasm", "dayfly/replica.sha256"];

/// Python script that unpacks a zip archive and preserves file permissions.
const UNPACK: &str = "
import os, sys, zipfile
with zipfile.ZipFile(sys.argv[1]) as archive:
    for entry in archive.infolist():
        os.chmod(archive.extract(entry, sys.argv[2]), entry.external_attr >> 16)
";

/// The CPU architectures that Lambda supports.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum PackageArchitecture {
    X86_64,
    Arm64,
}

impl PackageArchitecture {
    const LOCAL: Self = if cfg!(target_arch = "aarch64") { Self::Arm64 } else { Self::X86_64 };

    /// Returns the architecture's name in AWS.
    fn name(self) -> &'static str {
        match self {
            Self::X86_64 => "x86_64",
            Self::Arm64 => "arm64",
        }
    }

    /// Returns the Rust target triple.
    fn target(self) -> &'static str {
        match self {
            Self::X86_64 => "x86_64-unknown-linux-gnu",
            Self::Arm64 => "aarch64-unknown-linux-gnu",
        }
    }
}

/// The build of `bootstrap` that a package contains.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Bootstrap {
    /// Optimised for size, and linked for Lambda's glibc.
    Deployed,
    /// That of the quick build, which only has to run on this machine.
    OfQuickBuild,
}

pub struct Packager<'a> {
    workspace: &'a Workspace,
    bootstrap: Bootstrap,
}

impl<'a> Packager<'a> {
    pub fn new(workspace: &'a Workspace, bootstrap: Bootstrap) -> Self {
        Self { workspace, bootstrap }
    }

    /// Builds a `dayfly` that can precompile for `architecture`, and creates the zip.
    pub fn build(&self, architecture: PackageArchitecture) -> Result<PathBuf> {
        let features: &[&str] = match architecture {
            PackageArchitecture::Arm64 if architecture != PackageArchitecture::LOCAL => &["compiler-arm64"],
            _ => &[],
        };
        self.package(&DayflyBinary::build(self.workspace, features)?, architecture)
    }

    /// Creates the zip for this machine's architecture, with the component that `program` contains.
    pub fn package_local(&self, program: &DayflyBinary) -> Result<PathBuf> {
        self.package(program, PackageArchitecture::LOCAL)
    }

    /// Creates the zip and prints its size. Fails if one for deployment is too large or needs a
    /// newer glibc than Lambda has.
    fn package(&self, program: &DayflyBinary, architecture: PackageArchitecture) -> Result<PathBuf> {
        let directory = self.directory(architecture);
        fs::create_dir_all(&directory)?;
        match self.bootstrap {
            Bootstrap::Deployed => command::run(&mut self.bootstrap_build(architecture)?)?,
            Bootstrap::OfQuickBuild => {
                fs::copy(quick_build::directory(self.workspace).join(FILES[0]), directory.join(FILES[0]))?;
            }
        }
        let mut precompile = program.command();
        precompile.args(["precompile", "--target", architecture.name()]).arg(&directory);
        // Redirect to stderr, because xtask's stdout may be parsed by another program.
        command::run(precompile.stdout(std::io::stderr()))?;
        self.write_zip(architecture, "lambda", FILES)
    }

    /// Creates the layer's zip from the files that [`Self::package`] has built.
    pub fn package_layer(&self, architecture: PackageArchitecture) -> Result<PathBuf> {
        self.write_zip(architecture, "layer", LAYER_FILES)
    }

    /// Writes `dayfly-KIND-ARCHITECTURE.zip`, which contains the staged [`FILES`] under `names`.
    fn write_zip(&self, architecture: PackageArchitecture, kind: &str, names: [&str; 3]) -> Result<PathBuf> {
        let directory = self.directory(architecture);
        let mut parts = Vec::new();
        for (file, name) in FILES.into_iter().zip(names) {
            let path = directory.join(file);
            parts.push((name, fs::read(&path).with_context(|| format!("cannot read {}", path.display()))?));
        }
        let is_deployed = self.bootstrap == Bootstrap::Deployed;
        if is_deployed {
            check_glibc(&parts[0].1)?;
        }
        let entries: Vec<ZipEntry<'_>> =
            parts.iter().map(|(name, bytes)| ZipEntry { name, bytes, is_executable: *name == names[0] }).collect();
        let archive = zip::archive(&entries)?;

        let zip = directory.with_file_name(format!("dayfly-{kind}-{}.zip", architecture.name()));
        fs::write(&zip, &archive).with_context(|| format!("cannot write {}", zip.display()))?;
        for (name, bytes) in &parts {
            eprintln!("xtask: {:>8} kB  {name}", bytes.len().div_ceil(1000));
        }
        eprintln!("xtask: {:>8} kB  {}", archive.len().div_ceil(1000), self.workspace.display_path(&zip));
        ensure!(
            !is_deployed || archive.len() <= ZIP_BYTES_MAX,
            "the zip is larger than {} MB",
            ZIP_BYTES_MAX / 1_000_000
        );
        Ok(zip)
    }

    /// Unpacks a zip into a directory beside it, and returns that directory. Unpacking with Python
    /// also checks that an independent implementation can read the archive.
    pub fn unpack(&self, zip: &Path) -> Result<PathBuf> {
        let directory = self.workspace.cleared(zip.with_extension("unpacked"))?;
        command::run(python(self.workspace)?.command("python")?.args(["-c", UNPACK]).arg(zip).arg(&directory))?;
        Ok(directory)
    }

    /// Unpacks the function's zip and the matching layer, and exports their locations and
    /// that of the Python runtime to a test command.
    pub fn export_to(&self, zip: &Path, command: &mut Command) -> Result<()> {
        let directory = self.unpack(zip)?;
        command
            .env(LAYER_VARIABLE, self.unpack(&self.package_layer(PackageArchitecture::LOCAL)?)?)
            .env(PYTHON_VARIABLE, python(self.workspace)?.path("python"))
            .env(BOOTSTRAP_VARIABLE, directory.join(FILES[0]))
            .env(DIRECTORY_VARIABLE, directory);
        Ok(())
    }

    /// Returns the staging directory for the zip's files.
    fn directory(&self, architecture: PackageArchitecture) -> PathBuf {
        self.root().join(architecture.name())
    }

    /// Returns the directory of the zips. The quick build must not overwrite those to deploy.
    fn root(&self) -> PathBuf {
        match self.bootstrap {
            Bootstrap::Deployed => self.workspace.target.join("lambda"),
            Bootstrap::OfQuickBuild => quick_build::directory(self.workspace).join("lambda"),
        }
    }

    /// Returns the command that builds `bootstrap`, which does not need the component. It uses a
    /// separate target directory, because its features and linker differ from those of the other
    /// hosts.
    fn bootstrap_build(&self, architecture: PackageArchitecture) -> Result<Command> {
        let (workspace, target) = (self.workspace, architecture.target());
        let staging_directory = self.directory(architecture);
        require_target(workspace, target)?;
        let target = self.root().join("cargo");
        let mut build = Virtualenv::find_or_install(workspace, "cargo-lambda", &TOOLS)?.command("cargo-lambda")?;
        build.current_dir(&self.workspace.root).args(["lambda", "build", "--profile", "lambda"]);
        build
            .args(["--package", "dayfly-lambda", "--bin", FILES[0], "--flatten", FILES[0], "--lambda-dir"])
            .arg(staging_directory);
        build.arg("--target").arg(format!("{}.{}.{}", architecture.target(), GLIBC.0, GLIBC.1));
        set_rustflags(&mut build, self.workspace, &[])?;
        build
            .env("CARGO_TARGET_DIR", &target)
            // Keep zig's caches out of the user's home directory.
            .env("CARGO_ZIGBUILD_CACHE_DIR", target.join("zigbuild"))
            .env("ZIG_GLOBAL_CACHE_DIR", target.join("zig"))
            .env("ZIG_LOCAL_CACHE_DIR", target.join("zig"));
        Ok(build)
    }
}

/// Returns a virtualenv that can run Python handlers as Lambda does.
pub fn python(workspace: &Workspace) -> Result<Virtualenv> {
    Virtualenv::find_or_install(workspace, "lambda-python", &HANDLER_PACKAGES)
}

/// Rejects a binary that needs a newer glibc than [`GLIBC`], since it would start locally but not
/// on Lambda.
fn check_glibc(program: &[u8]) -> Result<()> {
    match newest_glibc(program) {
        None => bail!("bootstrap is not linked against glibc, as Lambda's runtime expects"),
        Some(newest) if newest > GLIBC => {
            bail!("bootstrap needs glibc {}.{}, but Lambda has {}.{}", newest.0, newest.1, GLIBC.0, GLIBC.1)
        }
        Some(_) => Ok(()),
    }
}

/// Returns the newest glibc version that a binary requires, by scanning for NUL-terminated strings
/// such as `GLIBC_2.34`. A false match can only make the result too high, which is the safe
/// direction.
pub fn newest_glibc(program: &[u8]) -> Option<(u32, u32)> {
    const PREFIX: &[u8] = b"GLIBC_";
    let starts = (0..program.len()).filter(|at| program[*at..].starts_with(PREFIX));
    let version = |at: usize| {
        let rest = &program[at + PREFIX.len()..];
        let text = std::str::from_utf8(&rest[..rest.iter().position(|byte| *byte == 0)?]).ok()?;
        let mut numbers = text.split('.').map(str::parse);
        Some((numbers.next()?.ok()?, numbers.next()?.ok()?))
    };
    starts.filter_map(version).max()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn newest_required_glibc_is_detected() {
        let program = b"\x7fELF\0GLIBC_2.2.5\0GLIBC_2.26\0GLIBC_2.9\0GLIBC_PRIVATE\0GLIBC_9.9";
        assert_eq!(newest_glibc(program), Some((2, 26)));
        assert!(check_glibc(program).is_ok());
        assert!(check_glibc(b"GLIBC_2.27\0").is_err());
        assert!(check_glibc(b"a static program").is_err());
    }
}
