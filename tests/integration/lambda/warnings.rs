//! Tests what the function writes to its log.

use std::fs;
use std::path::Path;

use anyhow::{Result, ensure};
use dayfly_test_support::ScratchPath;
use dayfly_test_support::poll::await_that;
use dayfly_tests::function::{FunctionCode, SimulatedFunction, bootstrap_file, layer_directory};
use dayfly_tests::node::fresh_cluster;
use serde_json::json;

fn function_logging_to(log: &Path) -> Result<FunctionCode> {
    let redirect = ["sh", "-c", r#"exec "$0" 2> "$1""#].map(Into::into);
    let mut code = FunctionCode::command(redirect.into_iter().chain([bootstrap_file()?, log.to_owned()]));
    let component = layer_directory()?.join("dayfly");
    code.variables.push(("DAYFLY_COMPONENT_DIR".to_owned(), component.display().to_string()));
    Ok(code)
}

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn function_warns_once_of_a_nearly_full_store() -> Result<()> {
    const WARNING: &str = "% full, and writes will get 507 once it reaches store-mib";
    let log = ScratchPath::new("log");
    let variables = [("DAYFLY_STORE_MIB", "1"), ("DAYFLY_LOG_LEVEL", "warn")];
    let function = SimulatedFunction::start_code(&function_logging_to(&log)?, &fresh_cluster("lambda"), &variables)?;
    for key in 0..18 {
        function.post(&format!("/v1/data/lwwregister/{key}"), &json!({"set": "x".repeat(50_000)}))?.value()?;
    }
    await_that("the function warns", || {
        function.wake(0.5)?;
        Ok(fs::read_to_string(&log)?.contains(WARNING))
    })?;
    function.wake(0.5)?;
    ensure!(fs::read_to_string(&log)?.matches(WARNING).count() == 1);
    function.kill()
}
