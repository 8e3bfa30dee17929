//! Tests who may call the application without access tokens.

use anyhow::{Result, ensure};
use dayfly_tests::application::{SpinApplication, SpinRuntime};

use super::durability::SpinDeployment;

#[test]
#[ignore = "needs RabbitMQ and the packaged hosts: cargo xtask test --ci"]
fn only_other_components_are_served_by_default() -> Result<()> {
    let SpinDeployment { cluster, state, .. } = &SpinDeployment::new(SpinRuntime::Emulator)?;
    let variables = [("allow_anonymous", "false")];
    let application = SpinApplication::start_in_cluster(SpinRuntime::Emulator, cluster, state, &variables, &[])?;
    let mut public = application.client()?;
    for headers in [&[][..], &[("spin-client-addr".into(), "0.0.0.0:0".into())]] {
        let response = public.send("GET", "/v1/export", headers, b"")?;
        ensure!(response.status == 403 && String::from_utf8_lossy(&response.body).contains("token_keys"));
    }
    ensure!(public.get("/healthz")?.status == 200);
    ensure!(public.get("/metrics")?.status == 403);
    ensure!(application.control()?.get("/v1/export")?.status == 200);
    ensure!(String::from_utf8(application.control()?.get("/metrics")?.body)?.contains("\ndayfly_keys{"));
    Ok(())
}
