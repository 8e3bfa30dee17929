//! Validates the Lambda deployment templates with the tools that work without an AWS account.

use anyhow::{Context, Result};

use crate::command;
use crate::pypi::Virtualenv;
use crate::workspace::Workspace;

/// The SAM CLI, the CloudFormation linter, and an HCL parser. `terraform validate` is not used,
/// because it needs the AWS provider, which is not on PyPI.
const TOOLS: [&str; 3] = ["aws-sam-cli==1.170.0", "cfn-lint==1.58.0", "python-hcl2==8.4.0"];

const DIRECTORY: &str = "hosts/lambda/templates";

pub fn check(workspace: &Workspace) -> Result<()> {
    let tools = Virtualenv::find_or_install(workspace, "templates", &TOOLS)?;
    let directory = workspace.root.join(DIRECTORY);
    let templates = ["sam", "layer", "bucket", "bucket/node"].map(|name| directory.join(name).join("template.yaml"));
    command::run(tools.command("cfn-lint")?.arg("--").args(templates)).context("a SAM template is invalid")?;
    command::run(tools.command("python")?.arg(directory.join("package.py")))
        .context("SAM cannot package its template")?;
    command::run(tools.command("python")?.arg(directory.join("check.py"))).context("a deployment template is invalid")
}
