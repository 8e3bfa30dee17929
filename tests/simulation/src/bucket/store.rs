//! An object store with the semantics of S3.

use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};

use anyhow::{Result, anyhow, ensure};
use dayfly_bucket_log::{Condition, HEAD_KEY, Head, ObjectOutcome, ObjectRequest};

/// The objects of one prefix, and counts of the requests for them.
#[derive(Debug, Default)]
pub struct ModelStore {
    /// The bodies by key.
    pub objects: BTreeMap<String, Vec<u8>>,
    /// Whether a PUT succeeds whatever its condition, as on Garage.
    pub ignores_conditions: bool,
    /// Whether a PUT of the head whose condition fails returns the head.
    pub is_home: bool,
    /// The number of GETs.
    pub gets: u64,
    /// The number of PUTs.
    pub puts: u64,
    /// The size of the bodies that GETs have returned.
    pub read_bytes: usize,
    /// The latest head that a replica has stored.
    pub head: Head,
}

/// As on S3, equal bodies have equal ETags.
fn etag(body: &[u8]) -> String {
    let mut hasher = DefaultHasher::new();
    body.hash(&mut hasher);
    hasher.finish().to_string()
}

impl ModelStore {
    /// Runs a request. Fails if that leaves a head that lacks frames or objects.
    pub fn run(&mut self, request: ObjectRequest) -> Result<ObjectOutcome> {
        let outcome = match request {
            ObjectRequest::Get { key, known, .. } => return Ok(self.get(&key, known)),
            ObjectRequest::List => return Ok(ObjectOutcome::Listed(self.objects.keys().cloned().collect())),
            ObjectRequest::Put(key, body, condition) => self.put(key, body, condition)?,
            ObjectRequest::Delete(key) => {
                self.objects.remove(&key);
                ObjectOutcome::Done(String::new(), Vec::new())
            }
        };
        let missing = self.head.keys().find(|key| !self.objects.contains_key(key));
        ensure!(missing.is_none(), "the head names {missing:?}, which does not exist");
        Ok(outcome)
    }

    fn get(&mut self, key: &str, known: Option<String>) -> ObjectOutcome {
        self.gets += 1;
        match self.objects.get(key).map(|body| (etag(body), body)) {
            None => ObjectOutcome::Missing,
            Some((etag, _)) if known.as_ref() == Some(&etag) => ObjectOutcome::Unchanged,
            Some((etag, body)) => {
                self.read_bytes += body.len();
                ObjectOutcome::Done(etag, body.clone())
            }
        }
    }

    fn put(&mut self, key: String, body: Vec<u8>, condition: Condition) -> Result<ObjectOutcome> {
        self.puts += 1;
        match (condition, self.objects.get(&key)) {
            _ if self.ignores_conditions => {}
            (Condition::Absent, Some(_)) => return Ok(ObjectOutcome::Mismatch),
            (Condition::Matches(_), None) => return Ok(ObjectOutcome::Missing),
            (Condition::Matches(expected), Some(old)) if expected != etag(old) => {
                let grants_turn = self.is_home && key == HEAD_KEY;
                return Ok(if grants_turn {
                    ObjectOutcome::Overtaken(etag(old), old.clone())
                } else {
                    ObjectOutcome::Mismatch
                });
            }
            _ => {}
        }
        if key == HEAD_KEY {
            let head = Head::decode(&body).map_err(|reason| anyhow!("the new head {reason}"))?;
            ensure!(head.end() >= self.head.end(), "the new head has fewer frames");
            self.head = head;
        }
        let outcome = ObjectOutcome::Done(etag(&body), Vec::new());
        self.objects.insert(key, body);
        Ok(outcome)
    }
}
