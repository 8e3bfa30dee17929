//! Builds the Debian package with the binary, shell completions and man pages. `dpkg-shlibdeps`
//! computes its dependencies.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result};

use super::{Staging, VERSION, write};
use crate::command;

/// Path of each shell's completion file, relative to `/usr/share`.
const COMPLETIONS: [(&str, &str); 3] = [
    ("bash", "bash-completion/completions/dayfly"),
    ("zsh", "zsh/vendor-completions/_dayfly"),
    ("fish", "fish/vendor_completions.d/dayfly.fish"),
];

pub(super) fn make(staging: &Staging<'_>) -> Result<()> {
    let debian = staging.scratch.join("debian");
    let (root, share) = (debian.join("tmp"), debian.join("tmp/usr/share"));
    let tool = |name: &str| {
        let mut command = Command::new(name);
        command.current_dir(&staging.scratch);
        command
    };
    staging.copy_program(&root.join("usr/bin"))?;
    for (shell, path) in COMPLETIONS {
        write(&share.join(path), command::capture(Command::new(&staging.program).args(["completions", shell]))?)?;
    }
    let (pages, documents) = (share.join("man/man1"), share.join("doc/dayfly"));
    fs::create_dir_all(&pages)?;
    command::capture(Command::new(&staging.program).arg("man").arg(&pages))?;
    staging.copy("packaging/debian/control", &debian.join("control"))?;
    let changelog = changelog(&fs::read_to_string(debian.join("control"))?)?;
    write(&debian.join("changelog"), &changelog)?;
    write(&documents.join("changelog"), &changelog)?;
    staging.copy("CHANGELOG.md", &documents.join("NEWS"))?;
    staging.copy("docs/reference/http-api.md", &documents.join("http-api.md"))?;
    command::run(tool("gzip").args(["-9", "--no-name", "--recursive"]).args([&pages, &documents]))?;
    staging.copy("packaging/debian/copyright", &documents.join("copyright"))?;

    let sums = ["usr", "-type", "f", "-exec", "md5sum", "{}", "+"];
    write(&root.join("DEBIAN/md5sums"), command::capture(tool("find").current_dir(&root).args(sums))?)?;
    // Remove `LD_LIBRARY_PATH`, to which cargo adds its own directories.
    command::run(tool("dpkg-shlibdeps").env_remove("LD_LIBRARY_PATH").arg(root.join("usr/bin/dayfly")))?;
    command::run(&mut tool("dpkg-gencontrol"))?;
    // Normalise permissions, so that they do not depend on the builder's umask.
    command::run(tool("chmod").args(["-R", "u=rwX,go=rX,g-s"]).arg(&root))?;
    let build = ["--root-owner-group", "-Zxz", "-z2", "--build"];
    command::capture(tool("dpkg-deb").args(build).args([&root, &staging.output])).map(drop)
}

/// Generates the Debian changelog, from which dpkg reads the package version.
fn changelog(control: &str) -> Result<String> {
    let maintainer = control.lines().find_map(|line| line.strip_prefix("Maintainer: "));
    let maintainer = maintainer.context("packaging/debian/control names no maintainer")?;
    let date = command::capture(Command::new("date").arg("-uR"))?;
    Ok(format!("dayfly ({VERSION}) unstable; urgency=medium\n\n  * See NEWS.gz.\n\n -- {maintainer}  {date}"))
}
