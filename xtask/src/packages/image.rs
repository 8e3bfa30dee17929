//! Builds the container image from the last stage of packaging/Dockerfile. It uses buildah, which
//! needs no daemon or registry.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result};

use super::{Staging, VERSION, write};
use crate::command;

pub(super) fn make(staging: &Staging<'_>) -> Result<()> {
    let (packaging, context) = (staging.workspace.root.join("packaging"), staging.scratch.join("context"));
    let mut lay_out = Command::new(packaging.join("image-root"));
    command::run(lay_out.env_remove("LD_LIBRARY_PATH").arg(&staging.program).arg(context.join("image")))?;
    let dockerfile = fs::read_to_string(packaging.join("Dockerfile"))?;
    let last_stage = dockerfile.rfind("\nFROM ").context("packaging/Dockerfile has no stages")?;
    write(&context.join("Dockerfile"), &dockerfile[last_stage..])?;

    let buildah = |arguments: &[&str]| {
        let mut buildah = Command::new("buildah");
        // Use a private image store with the vfs driver, which needs no mounts.
        buildah.current_dir(&staging.output).args(["--storage-driver", "vfs"]);
        buildah.arg("--root").arg(staging.scratch.join("store")).arg("--runroot").arg(staging.scratch.join("run"));
        command::capture(buildah.args(arguments)).map(drop)
    };
    let (name, context) = (format!("docker.io/library/dayfly:{VERSION}"), context.display().to_string());
    let stage = format!("--build-context=build={context}");
    buildah(&["build", "--quiet", "--pull-never", &stage, "--tag", &name, &context])?;
    buildah(&["push", "--quiet", &name, &format!("oci:dayfly-{VERSION}-oci:{VERSION}")])?;
    // Also export a Docker archive, since not every Docker version can load an OCI layout.
    buildah(&["push", "--quiet", &name, &format!("docker-archive:dayfly-{VERSION}-docker.tar:{name}")])?;
    // In a rootless build, some files in the image store belong to subordinate user ids, and only
    // buildah can remove them.
    buildah(&["rmi", &name])
}
