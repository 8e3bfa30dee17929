//! Describes the processes of a simulated Lambda function: its runtime and its external extensions.

use std::ffi::OsString;
use std::io::ErrorKind;
use std::os::unix::fs::symlink;
use std::path::{self, Path, PathBuf};
use std::{env, fs};

use anyhow::{Context, Result, ensure};
use lambda_simulator::process::{ProcessConfig, ProcessRole};

use super::{bootstrap_file, component_directory};

/// The variable with the path of a Python interpreter that has `awslambdaric` and `httpx`.
pub const PYTHON_VARIABLE: &str = "DAYFLY_TEST_LAMBDA_PYTHON";

/// Starts AWS's Python runtime client. It decodes only events of type `application/json`, which
/// Lambda sends but the simulator does not, so this makes it ignore the type.
const PYTHON_RUNTIME: &str = "
import sys
from awslambdaric.__main__ import main
from awslambdaric.lambda_runtime_marshaller import LambdaMarshaller
decode = LambdaMarshaller.unmarshal_request
LambdaMarshaller.unmarshal_request = lambda self, event, _type: decode(self, event)
main(sys.argv)
";

/// The code that a function runs. The default is Dayfly's `bootstrap` without a layer.
#[derive(Clone, Debug, Default)]
pub struct FunctionCode {
    /// The runtime's program and arguments. If empty, the runtime is `bootstrap`.
    pub runtime: Vec<OsString>,
    /// An unpacked layer. Each file in its directory `extensions` runs as an external extension.
    pub layer: Option<PathBuf>,
    /// Environment variables that the code needs.
    pub variables: Vec<(String, String)>,
}

impl FunctionCode {
    /// Returns a function whose runtime is this program with its arguments.
    pub fn command(words: impl IntoIterator<Item = impl Into<OsString>>) -> Self {
        Self { runtime: words.into_iter().map(Into::into).collect(), ..Self::default() }
    }

    /// Returns a function that runs `DIRECTORY/MODULE.FUNCTION` in AWS's Python runtime client.
    pub fn python(handler: &Path) -> Result<Self> {
        let python = env::var_os(PYTHON_VARIABLE)
            .with_context(|| format!("{PYTHON_VARIABLE} must name a Python interpreter that has awslambdaric"))?;
        let handler = path::absolute(handler)?;
        let module = handler.with_extension("py");
        ensure!(module.is_file(), "the handler's module {} does not exist", module.display());
        let (directory, name) = handler.parent().zip(handler.file_name()).context("the handler has no name")?;
        let inherited = env::var_os("PYTHONPATH");
        let paths = [directory.to_owned()].into_iter().chain(inherited.iter().flat_map(env::split_paths));
        Ok(Self {
            variables: vec![("PYTHONPATH".to_owned(), env::join_paths(paths)?.to_string_lossy().into_owned())],
            ..Self::command([python, "-Bc".into(), PYTHON_RUNTIME.into(), name.to_owned()])
        })
    }

    /// Returns Dayfly's layer with `tests/lambda/forward.py`, a handler that passes function URL
    /// events and wake events on to the layer.
    pub fn layer_test_handler() -> Result<Self> {
        let handler = Path::new(env!("CARGO_MANIFEST_DIR")).join("lambda/forward.handler");
        Ok(Self::python(&handler)?.with_layer(layer_directory()?))
    }

    /// Adds the layer that is unpacked in `directory`.
    #[must_use]
    pub fn with_layer(self, directory: impl Into<PathBuf>) -> Self {
        Self { layer: Some(directory.into()), ..self }
    }

    /// Returns the path of the runtime's program.
    pub fn program(&self) -> Result<PathBuf> {
        let Some(program) = self.runtime.first().map(Path::new) else { return bootstrap_file() };
        if program.components().count() > 1 {
            return Ok(program.to_owned());
        }
        let path = env::var_os("PATH").unwrap_or_default();
        let found = env::split_paths(&path).map(|directory| directory.join(program)).find(|file| file.is_file());
        found.with_context(|| format!("{} is not on the PATH", program.display()))
    }

    /// Returns the paths of the layer's extensions.
    pub fn extensions(&self) -> Result<Vec<PathBuf>> {
        let Some(directory) = self.layer.as_ref().map(|layer| layer.join("extensions")) else { return Ok(Vec::new()) };
        let entries = fs::read_dir(&directory).with_context(|| format!("cannot list {}", directory.display()))?;
        let mut files = entries.map(|entry| Ok(entry?.path())).collect::<Result<Vec<_>>>()?;
        files.sort();
        Ok(files)
    }

    pub(super) fn runtime_process(&self) -> Result<ProcessConfig> {
        let program = self.program()?;
        let config = ProcessConfig::new(&program, ProcessRole::Runtime);
        Ok(match self.runtime.get(1..) {
            Some(arguments) => arguments.iter().fold(config, |config, word| config.arg(word.to_string_lossy())),
            None => config.env("DAYFLY_COMPONENT_DIR", component_directory(&program)?.to_string_lossy()),
        })
    }
}

/// Returns the directory of Dayfly's unpacked layer: `DAYFLY_TEST_LAYER` if set, otherwise a
/// directory of the same layout with links to `bootstrap` and its component.
pub fn layer_directory() -> Result<PathBuf> {
    if let Some(directory) = env::var_os("DAYFLY_TEST_LAYER") {
        return Ok(directory.into());
    }
    let bootstrap = path::absolute(bootstrap_file()?)?;
    let component = component_directory(&bootstrap)?;
    let layer = component.with_added_extension("layer");
    fs::create_dir_all(layer.join("extensions"))?;
    for (target, link) in [(bootstrap, "extensions/dayfly"), (component, "dayfly")] {
        match symlink(target, layer.join(link)) {
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            linked => linked?,
        }
    }
    Ok(layer)
}
