//! The fixtures in `tests/fixtures/stored`, and the comparison of their expected contents with a running
//! replica. `tests/fixtures/stored/README.md` describes the files.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use dayfly_conformance::expectation::percent_encode;
use dayfly_tests::client::Client;
use dayfly_tests::plain::{Key, list_keys};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use crate::clock::Moment;
use crate::script::{Call, Session, Step};

/// The file that holds a fixture's [`Manifest`].
pub const MANIFEST: &str = "manifest.json";
/// The most differences that an error lists.
const DIFFERENCES_MAX: usize = 5;

/// The data that one release stored, either plain or sealed.
#[derive(Clone, Debug)]
pub struct Fixture {
    /// The name of its directory: the version or commit that wrote it.
    pub name: String,
    /// Absent for releases that had no TTLs, sealing or buckets.
    pub manifest: Option<Manifest>,
    /// Whether this is the variant that is encrypted with the manifest's cluster key.
    pub is_sealed: bool,
    directory: PathBuf,
}

/// The times and the key that are needed to open a fixture.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Manifest {
    /// When it was written, in milliseconds since 1970.
    pub written_at: u64,
    /// The distant deadline that its `expires_at` values use.
    pub deadline: u64,
    /// The made-up key of the sealed variant.
    pub cluster_key: String,
}

/// One key in `expected.json`.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Expected {
    key: String,
    #[serde(rename = "type")]
    data_type: String,
    value: Value,
    expires_at: Option<u64>,
    /// The value once some of its elements or fields have expired.
    after_deadline: Option<Value>,
}

/// Whose log it was, and how the queue was declared.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Log {
    /// The cluster's name, which frames begin with.
    pub cluster: String,
    /// The setting `log-mib`.
    pub log_mib: u32,
    /// What the stream was declared with.
    pub arguments: BTreeMap<String, Value>,
    /// The offset of the first message: the broker had forgotten those before it.
    pub first_offset: i64,
}

/// A message of the log.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Message {
    /// Its property `type`.
    #[serde(rename = "type", default, skip_serializing_if = "Option::is_none")]
    pub kind: Option<String>,
    /// Its property `message-id`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// Its body.
    #[serde(with = "bytes")]
    pub body: Vec<u8>,
}

/// A pair of a key-value store, or an object in a bucket.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Pair {
    /// The key.
    pub key: String,
    /// The value.
    #[serde(with = "bytes")]
    pub value: Vec<u8>,
}

/// Bytes as base64.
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
    /// Every variant of every fixture. Finding none is an error.
    pub fn all() -> Result<Vec<Self>> {
        let place = place();
        let mut found = Vec::new();
        for entry in fs::read_dir(&place).with_context(|| place.display().to_string())? {
            let entry = entry?;
            if entry.file_type()?.is_dir() {
                found.extend(Self::named(&entry.file_name().to_string_lossy())?.variants());
            }
        }
        ensure!(!found.is_empty(), "{} has no fixtures", place.display());
        found.sort_by_key(Self::label);
        Ok(found)
    }

    /// The plain variant of the fixture with this name, which need not exist yet.
    pub fn named(name: &str) -> Result<Self> {
        let directory = place().join(name);
        let path = directory.join(MANIFEST);
        let manifest = if path.exists() { read_lines(&path)?.pop() } else { None };
        Ok(Self { name: name.to_owned(), manifest, is_sealed: false, directory })
    }

    /// The plain variant, and the sealed one if the release could seal.
    pub fn variants(self) -> Vec<Self> {
        let sealed = self.manifest.is_some().then(|| Self { is_sealed: true, ..self.clone() });
        std::iter::once(self).chain(sealed).collect()
    }

    /// The prefix of this variant's test names.
    pub fn label(&self) -> String {
        format!("{}{}", self.name, if self.is_sealed { "-sealed" } else { "" })
    }

    /// The name of the cluster that wrote one of this variant's stores.
    pub fn cluster(&self, store: &str) -> String {
        format!("stored-{store}-{}", self.label())
    }

    /// The cluster key, if this variant is sealed.
    pub fn key(&self) -> Option<&str> {
        self.manifest.as_ref().filter(|_| self.is_sealed).map(|manifest| manifest.cluster_key.as_str())
    }

    /// Command-line arguments, with the cluster key added if this variant is sealed.
    pub fn with_key<'a>(&'a self, arguments: &[&'a str]) -> Vec<&'a str> {
        arguments.iter().copied().chain(self.key().into_iter().flat_map(|key| ["--cluster-keys", key])).collect()
    }

    /// The path of a file that both variants share.
    pub fn path(&self, name: &str) -> PathBuf {
        self.directory.join(name)
    }

    /// The path of one of this variant's stores.
    pub fn stored(&self, name: &str) -> PathBuf {
        if self.is_sealed { self.path("sealed").join(name) } else { self.path(name) }
    }

    /// The steps that wrote the data.
    pub fn steps(&self) -> Result<Vec<Step>> {
        read_lines(&self.path("ops.jsonl"))
    }

    /// The broker log.
    pub fn log(&self) -> Result<(Log, Vec<Message>)> {
        let mut lines = read_lines::<Value>(&self.stored("log.jsonl"))?.into_iter();
        let head = serde_json::from_value(lines.next().context("log.jsonl is empty")?)?;
        let messages = lines.map(|line| Ok(serde_json::from_value(line)?)).collect::<Result<_>>()?;
        Ok((head, messages))
    }

    /// The contents of Spin's key-value store or of the bucket.
    pub fn pairs(&self, file: &str) -> Result<Vec<Pair>> {
        read_lines(&self.stored(file))
    }

    /// Compares the contents, then checks that the data still behaves correctly under writes:
    /// retries take no effect, and the requests in `checks.jsonl` get their expected responses.
    pub fn verify(&self, store: &str, url: &str, moment: Moment) -> Result<()> {
        self.compare(url, moment)?;
        if self.manifest.is_none() {
            return Ok(());
        }
        let mut session = Session::new(url);
        if moment == Moment::SameDay {
            self.retry_writes(&mut session)?;
            self.compare(url, moment).context("after retrying the writes that have an idempotency key")?;
        }
        let mut checks: Vec<Call> = read_lines(&self.path("checks.jsonl"))?;
        checks.retain(|check| check.after_deadline.is_none_or(|after| after == (moment == Moment::AfterDeadline)));
        checks.retain(|check| check.except.as_deref() != Some(store));
        checks.iter().try_for_each(|check| session.check(check))
    }

    fn retry_writes(&self, session: &mut Session) -> Result<()> {
        let other = Call::batch(&json!({ "type": "gcounter", "key": "reused", "increment": 1 }));
        let expect = [("error".to_owned(), json!({ "code": "key_reused" }))].into_iter().collect();
        let other = Call { expect, ..other };
        for step in self.steps()? {
            if let Step::Request(call @ Call { idempotency_key: Some(_), .. }) = step {
                session.check(&call)?;
                session.check(&Call { idempotency_key: call.idempotency_key, ..other.clone() })?;
            }
        }
        Ok(())
    }

    /// Checks that a replica has exactly the expected keys, values and deadlines.
    pub fn compare(&self, url: &str, moment: Moment) -> Result<()> {
        let expected = self.expected(moment)?;
        let mut client = Client::new(url)?;
        let mut found = BTreeMap::new();
        for key in list_keys(|target| client.get(target))? {
            let response = client.get(&format!("/v1/data/{}/{}", key.0, percent_encode(&key.1)))?;
            let value = response.value().with_context(|| format!("{key:?} is listed"))?;
            found.insert(key, (value, response.json()?["expires_at"].as_u64()));
        }
        let keys = expected.keys().chain(found.keys().filter(|key| !expected.contains_key(*key)));
        let differs = |key: &&Key| expected.get(*key) != found.get(*key);
        let describe = |key: &Key| format!("{key:?} is {:?}, expected {:?}", found.get(key), expected.get(key));
        let differences: Vec<String> = keys.filter(differs).take(DIFFERENCES_MAX).map(describe).collect();
        ensure!(differences.is_empty(), "{url}: {}", differences.join("; "));
        Ok(())
    }

    /// Every key with its value and deadline.
    fn expected(&self, moment: Moment) -> Result<BTreeMap<Key, (Value, Option<u64>)>> {
        let path = self.path("expected.json");
        let text = fs::read(&path).with_context(|| path.display().to_string())?;
        let entries: Vec<Expected> = serde_json::from_slice(&text)?;
        ensure!(!entries.is_empty(), "{} has no keys", path.display());
        let is_late = moment == Moment::AfterDeadline;
        let live = entries.into_iter().filter(|entry| !is_late || entry.expires_at.is_none());
        let row = |entry: Expected| {
            let value = entry.after_deadline.filter(|_| is_late).unwrap_or(entry.value);
            ((entry.data_type, entry.key), (value, entry.expires_at))
        };
        Ok(live.map(row).collect())
    }
}

/// Where the folders are.
fn place() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures/stored")
}

fn read_lines<T: DeserializeOwned>(path: &Path) -> Result<Vec<T>> {
    let text = fs::read_to_string(path).with_context(|| path.display().to_string())?;
    let read =
        |(number, line)| serde_json::from_str(line).with_context(|| format!("{}:{}", path.display(), number + 1));
    text.lines().enumerate().map(read).collect()
}

/// Writes a file of one JSON value a line.
pub fn write_lines(path: &Path, lines: impl IntoIterator<Item = Result<Value, serde_json::Error>>) -> Result<()> {
    let mut text = String::new();
    for line in lines {
        text += &line?.to_string();
        text.push('\n');
    }
    fs::write(path, text).with_context(|| path.display().to_string())
}

/// Copies a directory with all that is in it.
pub fn copy(from: &Path, to: &Path) -> Result<()> {
    fs::create_dir_all(to).with_context(|| to.display().to_string())?;
    for entry in fs::read_dir(from).with_context(|| from.display().to_string())? {
        let entry = entry?;
        let place = to.join(entry.file_name());
        if entry.file_type()?.is_dir() {
            copy(&entry.path(), &place)?;
        } else {
            fs::copy(entry.path(), &place).with_context(|| place.display().to_string())?;
        }
    }
    Ok(())
}
