//! The fixtures in `tests/fixtures/stored`, and the comparison of their expected contents with a
//! running replica. `tests/fixtures/stored/README.md` describes the files.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use dayfly_conformance::expectation::percent_encode;
use dayfly_tests::client::RawHttpClient;
use dayfly_tests::listing::{Key, list_keys};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::clock::OpenTime;
use crate::script::{FixtureCall, FixtureSession, FixtureStep};

/// The file that holds a fixture's [`FixtureManifest`].
pub const MANIFEST: &str = "manifest.json";
/// The export file of a fixture.
pub const EXPORT: &str = "export.jsonl";
/// The data directory of the npm package in a fixture.
pub const EMBEDDED: &str = "embedded";
/// The objects of a bucket-only cluster in a fixture.
pub const BUCKET_LOG: &str = "bucket-log.jsonl";
/// Maximum number of differences listed in an error message.
const MAX_DIFFERENCES: usize = 5;

/// The data that one release stored, in either its unencrypted or its encrypted variant.
#[derive(Clone, Debug)]
pub struct Fixture {
    /// The fixture's directory name, which is the version or commit that wrote it.
    pub name: String,
    /// The manifest, or `None` for releases that had no TTLs, encryption or buckets.
    pub manifest: Option<FixtureManifest>,
    /// Whether this is the variant that is encrypted with the manifest's cluster key.
    pub is_sealed: bool,
    directory: PathBuf,
}

/// The times and the key that are needed to open a fixture.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FixtureManifest {
    /// When the fixture was written, in milliseconds since the Unix epoch.
    pub written_at: u64,
    /// The far-future deadline that the fixture's `expires_at` values use.
    pub deadline: u64,
    /// The dummy key with which the fixture's encrypted variant is encrypted.
    pub cluster_key: String,
    /// Whether the release had exports and the npm package.
    #[serde(default)]
    pub has_export_and_embedded: bool,
    /// Whether the release had bucket-only clusters.
    #[serde(default)]
    pub has_bucket_log: bool,
}

/// The expected state of one key, from `expected.json`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ExpectedKey {
    key: String,
    #[serde(rename = "type")]
    data_type: String,
    value: Value,
    expires_at: Option<u64>,
    /// The expected value after the deadline, if some elements or fields expire.
    after_deadline: Option<Value>,
}

/// The first line of `log.jsonl`, which describes the broker log's stream.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LogHeader {
    /// The name of the cluster that wrote the log.
    pub cluster: String,
    /// The value of the `broker-log-mib` setting.
    pub log_mib: u32,
    /// The AMQP arguments that the stream was declared with.
    pub arguments: BTreeMap<String, Value>,
    /// The stream offset of the first saved message. Earlier messages were trimmed.
    pub first_offset: i64,
}

/// One AMQP message in the broker log.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StoredLogMessage {
    /// The AMQP `type` property.
    #[serde(rename = "type", default, skip_serializing_if = "Option::is_none")]
    pub kind: Option<String>,
    /// The AMQP `message-id` property.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// The message body, stored as base64.
    #[serde(with = "bytes")]
    pub body: Vec<u8>,
}

/// An entry in a key-value store, or an object in a bucket.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StoredPair {
    /// The entry's key or the object's name.
    pub key: String,
    /// The contents, stored as base64.
    #[serde(with = "bytes")]
    pub value: Vec<u8>,
}

/// Serde adapter that encodes bytes as base64.
mod bytes {
    use serde::de::Error;
    use serde::{Deserialize, Deserializer, Serializer};

    use super::{Engine, STANDARD};

    pub fn serialize<S: Serializer>(bytes: &[u8], serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(&STANDARD.encode(bytes))
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Vec<u8>, D::Error> {
        STANDARD.decode(String::deserialize(deserializer)?).map_err(D::Error::custom)
    }
}

impl Fixture {
    /// Returns every variant of every fixture. Fails if there are none.
    pub fn all() -> Result<Vec<Self>> {
        let root = fixtures_directory();
        let mut found = Vec::new();
        for entry in fs::read_dir(&root).with_context(|| root.display().to_string())? {
            let entry = entry?;
            if entry.file_type()?.is_dir() {
                found.extend(Self::named(&entry.file_name().to_string_lossy())?.variants());
            }
        }
        ensure!(!found.is_empty(), "{} has no fixtures", root.display());
        found.sort_by_key(Self::label);
        Ok(found)
    }

    /// Returns the unencrypted variant of the fixture `name`, which need not exist yet.
    pub fn named(name: &str) -> Result<Self> {
        let directory = fixtures_directory().join(name);
        let path = directory.join(MANIFEST);
        let manifest = if path.exists() { read_lines(&path)?.pop() } else { None };
        Ok(Self { name: name.to_owned(), manifest, is_sealed: false, directory })
    }

    /// Returns the fixture's unencrypted variant, and its encrypted variant if the release
    /// supported encryption.
    pub fn variants(self) -> Vec<Self> {
        let sealed = self.manifest.is_some().then(|| Self { is_sealed: true, ..self.clone() });
        std::iter::once(self).chain(sealed).collect()
    }

    /// Returns whether this variant of the fixture must contain `store`, a file or directory name.
    pub fn has(&self, store: &str) -> bool {
        let is_recent = self.manifest.as_ref().is_some_and(|manifest| manifest.has_export_and_embedded);
        match store {
            // Exports are never encrypted.
            EXPORT => is_recent && !self.is_sealed,
            EMBEDDED => is_recent,
            BUCKET_LOG => self.manifest.as_ref().is_some_and(|manifest| manifest.has_bucket_log),
            "bucket.jsonl" => self.manifest.is_some(),
            _ => true,
        }
    }

    /// Returns the prefix of the names of the tests that open this fixture.
    pub fn label(&self) -> String {
        format!("{}{}", self.name, if self.is_sealed { "-sealed" } else { "" })
    }

    /// Returns the name of the cluster that wrote this fixture's data for the storage kind `store`.
    pub fn cluster(&self, store: &str) -> String {
        format!("stored-{store}-{}", self.label())
    }

    /// Returns the encryption key, if this is the encrypted variant of the fixture.
    pub fn key(&self) -> Option<&str> {
        self.manifest.as_ref().filter(|_| self.is_sealed).map(|manifest| manifest.cluster_key.as_str())
    }

    /// Returns `arguments`, with `--cluster-keys` added if this is the encrypted variant of the
    /// fixture.
    pub fn with_key<'a>(&'a self, arguments: &[&'a str]) -> Vec<&'a str> {
        arguments.iter().copied().chain(self.key().into_iter().flat_map(|key| ["--cluster-keys", key])).collect()
    }

    /// Returns the path of a file that the fixture's encrypted and unencrypted variants share.
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    /// Returns the path of the stored data `name` in this variant (encrypted or not) of the
    /// fixture.
    pub fn stored(&self, name: &str) -> PathBuf {
        if self.is_sealed { self.path("sealed").join(name) } else { self.path(name) }
    }

    /// Reads the steps that wrote the data from `ops.jsonl`.
    pub fn steps(&self) -> Result<Vec<FixtureStep>> {
        read_lines(&self.path("ops.jsonl"))
    }

    /// Reads the broker log's header and messages from `log.jsonl`.
    pub fn log(&self) -> Result<(LogHeader, Vec<StoredLogMessage>)> {
        let mut lines = read_lines::<Value>(&self.stored("log.jsonl"))?.into_iter();
        let head = serde_json::from_value(lines.next().context("log.jsonl is empty")?)?;
        let messages = lines.map(|line| Ok(serde_json::from_value(line)?)).collect::<Result<_>>()?;
        Ok((head, messages))
    }

    /// Reads the saved contents of Spin's key-value store or of the bucket.
    pub fn pairs(&self, file: &str) -> Result<Vec<StoredPair>> {
        read_lines(&self.stored(file))
    }

    /// Compares the contents, then checks that the data still behaves correctly under writes:
    /// retries take no effect, and the requests in `checks.jsonl` get their expected responses.
    pub fn verify(&self, store: &str, url: &str, moment: OpenTime) -> Result<()> {
        self.compare(url, moment)?;
        if self.manifest.is_none() {
            return Ok(());
        }
        let mut session = FixtureSession::new(url);
        // An export holds no idempotency keys.
        if moment == OpenTime::SameDay && store != "export" {
            self.retry_writes(&mut session)?;
            self.compare(url, moment).context("after retrying the writes that have an idempotency key")?;
        }
        let mut checks: Vec<FixtureCall> = read_lines(&self.path("checks.jsonl"))?;
        checks.retain(|check| check.after_deadline.is_none_or(|after| after == (moment == OpenTime::AfterDeadline)));
        checks.retain(|check| check.except.iter().all(|name| name != store));
        checks.iter().try_for_each(|check| session.check(check))
    }

    fn retry_writes(&self, session: &mut FixtureSession) -> Result<()> {
        let other = FixtureCall::batch(&json!({ "type": "gcounter", "key": "reused", "increment": 1 }));
        let expect = [("error".to_owned(), json!({ "code": "key_reused" }))].into_iter().collect();
        let other = FixtureCall { expect, ..other };
        for step in self.steps()? {
            if let FixtureStep::Request(call @ FixtureCall { idempotency_key: Some(_), .. }) = step {
                session.check(&call)?;
                session.check(&FixtureCall { idempotency_key: call.idempotency_key, ..other.clone() })?;
            }
        }
        Ok(())
    }

    /// Checks that a replica has exactly the expected keys, values and deadlines.
    pub fn compare(&self, url: &str, moment: OpenTime) -> Result<()> {
        let expected = self.expected(moment)?;
        let mut client = RawHttpClient::new(url)?;
        let mut found = BTreeMap::new();
        for key in list_keys(|target| client.get(target))? {
            let response = client.get(&format!("/v1/data/{}/{}", key.0, percent_encode(&key.1)))?;
            let value = response.value().with_context(|| format!("{key:?} is listed"))?;
            found.insert(key, (value, response.json()?["expires_at"].as_u64()));
        }
        let keys = expected.keys().chain(found.keys().filter(|key| !expected.contains_key(*key)));
        let differs = |key: &&Key| expected.get(*key) != found.get(*key);
        let describe = |key: &Key| format!("{key:?} is {:?}, expected {:?}", found.get(key), expected.get(key));
        let differences: Vec<String> = keys.filter(differs).take(MAX_DIFFERENCES).map(describe).collect();
        ensure!(differences.is_empty(), "{url}: {}", differences.join("; "));
        Ok(())
    }

    /// Returns the expected value and deadline of every key at `moment`.
    fn expected(&self, moment: OpenTime) -> Result<BTreeMap<Key, (Value, Option<u64>)>> {
        let path = self.path("expected.json");
        let text = fs::read(&path).with_context(|| path.display().to_string())?;
        let entries: Vec<ExpectedKey> = serde_json::from_slice(&text)?;
        ensure!(!entries.is_empty(), "{} has no keys", path.display());
        let is_late = moment == OpenTime::AfterDeadline;
        let live = entries.into_iter().filter(|entry| !is_late || entry.expires_at.is_none());
        let row = |entry: ExpectedKey| {
            let value = entry.after_deadline.filter(|_| is_late).unwrap_or(entry.value);
            ((entry.data_type, entry.key), (value, entry.expires_at))
        };
        Ok(live.map(row).collect())
    }
}

/// Returns the directory that holds all fixtures.
fn fixtures_directory() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures/stored")
}

fn read_lines<T: DeserializeOwned>(path: &Path) -> Result<Vec<T>> {
    let text = fs::read_to_string(path).with_context(|| path.display().to_string())?;
    let read =
        |(number, line)| serde_json::from_str(line).with_context(|| format!("{}:{}", path.display(), number + 1));
    text.lines().enumerate().map(read).collect()
}

/// Writes a file with one JSON value per line.
pub fn write_lines(path: &Path, lines: impl IntoIterator<Item = Result<Value, serde_json::Error>>) -> Result<()> {
    let mut text = String::new();
    for line in lines {
        text += &line?.to_string();
        text.push('\n');
    }
    fs::write(path, text).with_context(|| path.display().to_string())
}

/// Copies a directory recursively, except for sockets, which the npm package uses as locks.
pub fn copy(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir_all(to).with_context(|| to.display().to_string())?;
    for entry in fs::read_dir(from).with_context(|| from.display().to_string())? {
        let entry = entry?;
        let destination = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy(&entry.path(), &destination)?;
        } else if entry.file_type()?.is_file() {
            fs::copy(entry.path(), &destination).with_context(|| destination.display().to_string())?;
        }
    }
    Ok(())
}

/// Returns a path as a command-line argument.
pub fn text(path: &Path) -> Result<&str> {
    path.to_str().with_context(|| format!("{} is not UTF-8", path.display()))
}
