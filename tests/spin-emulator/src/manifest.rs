//! Parses `spin.toml`: version 2 of Spin's manifest, limited to one component with an HTTP trigger.
//!
//! Unsupported settings that affect run-time behaviour are rejected, so that a test never runs
//! something different from what Spin would run. Metadata and build settings are ignored.

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, Result, bail, ensure};
use serde::Deserialize;
use serde::de::IgnoredAny;

use super::outbound::AllowedHosts;
use super::variables::{SpinVariables, check_name};

/// The name of the manifest file in an application's directory.
const FILE: &str = "spin.toml";
/// The label of the only key-value store that Spin provides without extra configuration.
const DEFAULT_STORE: &str = "default";

/// A parsed manifest, with all variables substituted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SpinManifest {
    /// The component's name.
    pub component: String,
    /// The path of the component's Wasm file, relative to the application directory.
    pub source: String,
    /// Maps each imported package (`package:name`) or interface (`package:name/interface`), with an
    /// optional `@version`, to the Wasm file that exports it. Paths are relative to the application
    /// directory.
    pub dependencies: BTreeMap<String, String>,
    /// The request paths that the component handles.
    pub route: HttpRoute,
    /// The component's variables, by name.
    pub variables: BTreeMap<String, String>,
    /// The hosts to which the component may connect.
    pub allowed_hosts: AllowedHosts,
    /// The labels of the key-value stores that the component may open.
    pub key_value_stores: Vec<String>,
    /// The component's environment variables.
    pub environment: BTreeMap<String, String>,
}

/// The set of request paths that an HTTP trigger matches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HttpRoute {
    /// Matches exactly this path.
    Exact(String),
    /// Matches this path and all paths below it. The path has no trailing `/`.
    Below(String),
}

impl HttpRoute {
    fn parse(text: &str) -> Result<Self> {
        ensure!(text.starts_with('/'), "route {text:?}: it must begin with '/'");
        let route = match text.strip_suffix("/...") {
            Some(prefix) => Self::Below(prefix.to_owned()),
            None => Self::Exact(text.to_owned()),
        };
        let (Self::Exact(path) | Self::Below(path)) = &route;
        ensure!(
            !path.contains([':', '*']) && !path.contains("..."),
            "route {text:?}: only '...' at the end is offered"
        );
        Ok(route)
    }

    /// Returns the part of `path` that the route's `...` matches, or `None` if the route does not
    /// match.
    pub fn rest_of<'p>(&self, path: &'p str) -> Option<&'p str> {
        match self {
            Self::Exact(exact) => (path == exact).then_some(""),
            Self::Below(prefix) => {
                path.strip_prefix(prefix.as_str()).filter(|rest| rest.is_empty() || rest.starts_with('/'))
            }
        }
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawManifest {
    spin_manifest_version: u32,
    #[serde(rename = "application")]
    _application: IgnoredAny,
    #[serde(default)]
    variables: BTreeMap<String, Variable>,
    trigger: RawTriggers,
    component: BTreeMap<String, RawComponent>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Variable {
    default: Option<String>,
    #[serde(default)]
    required: bool,
    #[serde(default, rename = "secret")]
    _secret: bool,
    #[serde(rename = "description")]
    _description: Option<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawTriggers {
    http: Vec<RawHttpTrigger>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawHttpTrigger {
    #[serde(rename = "id")]
    _id: Option<String>,
    route: String,
    component: String,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct RawComponent {
    source: String,
    #[serde(default)]
    dependencies: BTreeMap<String, Dependency>,
    #[serde(default)]
    variables: BTreeMap<String, String>,
    #[serde(default)]
    allowed_outbound_hosts: Vec<String>,
    #[serde(default)]
    key_value_stores: Vec<String>,
    #[serde(default)]
    environment: BTreeMap<String, String>,
    #[serde(rename = "description")]
    _description: Option<String>,
    #[serde(rename = "build")]
    _build: Option<IgnoredAny>,
    #[serde(rename = "tool")]
    _tool: Option<IgnoredAny>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Dependency {
    path: String,
}

impl SpinManifest {
    /// Reads the manifest in an application directory. `overrides` replaces variable defaults.
    ///
    /// # Errors
    /// Fails if the manifest is missing or invalid, or needs an unsupported feature.
    pub fn read(directory: &Path, overrides: &BTreeMap<String, String>) -> Result<Self> {
        let file = directory.join(FILE);
        let text = std::fs::read_to_string(&file).with_context(|| file.display().to_string())?;
        Self::parse(&text, overrides).with_context(|| file.display().to_string())
    }

    /// Parses the text of a manifest. `overrides` replaces variable defaults.
    ///
    /// # Errors
    /// See [`SpinManifest::read`].
    pub fn parse(text: &str, overrides: &BTreeMap<String, String>) -> Result<Self> {
        let mut manifest: RawManifest = toml::from_str(text)?;
        let version = manifest.spin_manifest_version;
        ensure!(version == 2, "spin_manifest_version = {version}: only 2 is offered");
        let variables = values(&manifest.variables, overrides)?;
        let [trigger] = manifest.trigger.http.as_slice() else { bail!("exactly one [[trigger.http]] is offered") };
        let name = trigger.component.clone();
        let component = manifest.component.remove(&name).with_context(|| format!("[component.{name}] is missing"))?;
        if let Some(other) = manifest.component.keys().next() {
            bail!("[component.{other}]: only one component is offered");
        }
        for label in &component.key_value_stores {
            ensure!(label == DEFAULT_STORE, "key_value_stores: {label:?} is unknown: only {DEFAULT_STORE:?} is there");
        }
        let filled = |(name, template): (&String, &String)| {
            check_name(name)?;
            Ok((name.clone(), variables.substitute(template)?))
        };
        let hosts = component.allowed_outbound_hosts.iter().map(|entry| variables.substitute(entry));
        let hosts = hosts.collect::<Result<Vec<_>>>().context("allowed_outbound_hosts")?;
        Ok(Self {
            source: component.source,
            dependencies: component.dependencies.into_iter().map(|(name, found)| (name, found.path)).collect(),
            route: HttpRoute::parse(&trigger.route)?,
            variables: component.variables.iter().map(filled).collect::<Result<_>>()?,
            allowed_hosts: AllowedHosts::parse(hosts.iter().map(String::as_str))?,
            key_value_stores: component.key_value_stores,
            environment: component.environment,
            component: name,
        })
    }
}

/// Resolves each declared variable to its override, or else to its default.
fn values(declared: &BTreeMap<String, Variable>, overrides: &BTreeMap<String, String>) -> Result<SpinVariables> {
    if let Some(unknown) = overrides.keys().find(|name| !declared.contains_key(*name)) {
        bail!("variable {unknown:?} is given and not in [variables]");
    }
    let values = declared.iter().map(|(name, variable)| {
        let has_one = variable.required != variable.default.is_some();
        ensure!(has_one, "variable {name:?}: it has either a default or 'required = true'");
        let value = overrides.get(name).or(variable.default.as_ref());
        let value = value.with_context(|| format!("variable {name:?} is required and not given"))?;
        Ok((name.clone(), value.clone()))
    });
    SpinVariables::new(values.collect::<Result<Vec<_>>>()?)
}

#[cfg(test)]
mod tests {
    use super::*;

    const MANIFEST: &str = r#"
        spin_manifest_version = 2
        [application]
        name = "dayfly"
        version = "0.1.0"
        [variables]
        address = { default = "127.0.0.1:5672" }
        password = { required = true, secret = true }
        [[trigger.http]]
        route = "/..."
        component = "dayfly"
        [component.dayfly]
        source = "guest.wasm"
        allowed_outbound_hosts = ["tcp://{{ address }}"]
        key_value_stores = ["default"]
        [component.dayfly.variables]
        broker = "amqp://guest:{{ password }}@{{ address }}/%2f"
        [component.dayfly.dependencies]
        "dayfly:replica@0.1.0" = { path = "replica.wasm" }
    "#;

    fn overrides(values: &[(&str, &str)]) -> BTreeMap<String, String> {
        values.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
    }

    #[test]
    fn manifest_is_parsed_with_variables() {
        let application = SpinManifest::parse(MANIFEST, &overrides(&[("password", "secret")])).unwrap();
        assert_eq!(application.source, "guest.wasm");
        assert_eq!(application.dependencies["dayfly:replica@0.1.0"], "replica.wasm");
        assert_eq!(application.variables["broker"], "amqp://guest:secret@127.0.0.1:5672/%2f");
        assert!(application.allowed_hosts.allow("127.0.0.1:5672".parse().unwrap()));
        let other = overrides(&[("password", ""), ("address", "127.0.0.1:1")]);
        let application = SpinManifest::parse(MANIFEST, &other).unwrap();
        assert_eq!(application.variables["broker"], "amqp://guest:@127.0.0.1:1/%2f");
        assert!(!application.allowed_hosts.allow("127.0.0.1:5672".parse().unwrap()));
    }

    #[test]
    fn invalid_or_unsupported_manifests_are_rejected() {
        let changed = |from: &str, to: &str| {
            assert!(MANIFEST.contains(from));
            MANIFEST.replace(from, to)
        };
        let password = overrides(&[("password", "x")]);
        for (manifest, overrides, reason) in [
            (MANIFEST.to_owned(), overrides(&[]), "\"password\" is required and not given"),
            (MANIFEST.to_owned(), overrides(&[("password", "x"), ("pasword", "x")]), "\"pasword\" is given and not in"),
            (changed("_version = 2", "_version = 3"), password.clone(), "only 2 is offered"),
            (changed("required = true, ", ""), password.clone(), "either a default or"),
            (changed("key_value_stores", "sqlite_databases"), password.clone(), "unknown field `sqlite_databases`"),
            (changed("[\"default\"]", "[\"other\"]"), password.clone(), "only \"default\" is there"),
            (changed("{{ password }}", "{{ word }}"), password.clone(), "unknown variable \"word\""),
            (changed("path = \"replica.wasm\"", "component = \"x\""), password.clone(), "unknown field `component`"),
            (changed("\"/...\"", "\"/:id\""), password.clone(), "only '...' at the end"),
            (changed("tcp://", "amqp://"), password.clone(), "expected tcp://HOST:PORT"),
            (
                changed("[component.dayfly]", "[component.x]\nsource = \"\"\n[component.dayfly]"),
                password,
                "only one component",
            ),
        ] {
            let message = format!("{:#}", SpinManifest::parse(&manifest, &overrides).unwrap_err());
            assert!(message.contains(reason), "{message}\nexpected: {reason}");
        }
    }

    #[test]
    fn wildcard_routes_match_subpaths() {
        for (route, path, rest) in [
            ("/...", "/", Some("/")),
            ("/...", "/v1/data", Some("/v1/data")),
            ("/v1/...", "/v1", Some("")),
            ("/v1/...", "/v1/data", Some("/data")),
            ("/v1/...", "/v12", None),
            ("/v1", "/v1", Some("")),
            ("/v1", "/v1/data", None),
        ] {
            assert_eq!(HttpRoute::parse(route).unwrap().rest_of(path), rest, "{path} under {route}");
        }
    }
}
