//! Builds the runtime component (`wit/runtime`), which exports the logic of a host.

use anyhow::Result;

use crate::component::{self, BuiltComponent, ComponentProfile};
use crate::workspace::Workspace;

pub const PACKAGE: &str = "dayfly-runtime-component";

/// Path of the golden file with the component's WIT, relative to the workspace root.
pub const GOLDEN: &str = "tests/fixtures/golden/host.wit";

/// The only imports that the component may have. None of them does I/O.
pub const IMPORTS: [&str; 4] =
    ["dayfly:replica", "wasi:clocks/monotonic-clock", "wasi:clocks/wall-clock", "wasi:random/random"];

pub fn build(workspace: &Workspace, profile: ComponentProfile) -> Result<BuiltComponent> {
    let bytes = component::compile(workspace, profile, PACKAGE, &[])?;
    let path = workspace.target.join(profile.name()).join("dayfly-host.wasm");
    component::write_if_changed(&path, &bytes)?;
    eprintln!("xtask: {}, {} kB", workspace.display_path(&path), bytes.len().div_ceil(1000));
    Ok(BuiltComponent { profile, path, bytes })
}
