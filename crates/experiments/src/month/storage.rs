//! Checkpoint storage for the `month` experiment. It keeps Spin's key-value layout in memory, and
//! tracks which files a data directory would contain.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use dayfly_common::storage::{BundlePart, KeyValueBackend, KeyValueCheckpoints, SavedParts};
use dayfly_engine::{Instance, contract};
use futures_util::FutureExt;

use super::cluster::{MonthCluster, MonthSlot};

pub struct MonthStorage {
    values: MemoryValues,
    /// The checkpoint store opened for the replica that most recently loaded a checkpoint.
    store: KeyValueCheckpoints<MemoryValues>,
    /// Keys of the saved checkpoint parts that are not obsolete yet. Each would be one file in a
    /// data directory.
    parts: BTreeSet<String>,
}

impl MonthStorage {
    pub fn new() -> Self {
        let values = MemoryValues::default();
        Self { store: values.store(0), values, parts: BTreeSet::new() }
    }

    /// Loads the checkpoint into a newly started replica.
    pub fn load(&mut self, cluster: &mut MonthCluster, slot: MonthSlot) -> anyhow::Result<()> {
        self.store = self.values.store(cluster.now_ms());
        for (key, chunk) in expect_ready(self.store.load()).parts {
            let effects = cluster.instance(slot).load(&contract::Part { key, chunk })?;
            cluster.perform(slot, effects)?;
        }
        self.store.note_version(cluster.instance(slot).save(u64::MAX)?.version);
        Ok(())
    }

    pub fn save(&mut self, instance: &mut Instance) -> anyhow::Result<()> {
        // The callbacks below cannot return errors, so they ignore failed component calls. The
        // instance records such a failure, and the last line of this function reports it.
        let instance = RefCell::new(instance);
        let retired = |keys: &[String]| instance.borrow_mut().retired(keys).unwrap_or_default();
        let save = |since| {
            let saved = instance.borrow_mut().save(since);
            let (version, parts) = saved.map(|saved| (saved.version, saved.parts)).unwrap_or_default();
            self.parts.extend(parts.iter().map(|part| part.key.clone()));
            SavedParts {
                version,
                parts: parts.into_iter().map(|part| BundlePart { key: part.key, chunk: part.chunk }).collect(),
            }
        };
        expect_ready(self.store.bundle(save, retired));
        for key in retired(&Vec::from_iter(self.parts.clone())) {
            self.parts.remove(&key);
        }
        instance.into_inner().lost().map_or(Ok(()), |lost| Err(lost.clone().into()))
    }

    pub fn spin_bytes(&self) -> usize {
        self.values.0.borrow().iter().map(|(key, value)| key.len() + value.len()).sum()
    }

    pub fn parts(&self) -> usize {
        self.parts.len()
    }
}

fn expect_ready<T>(work: impl Future<Output = Result<T, String>>) -> T {
    work.now_or_never().and_then(Result::ok).expect("a map in memory neither waits nor fails")
}

#[derive(Clone, Default)]
struct MemoryValues(Rc<RefCell<BTreeMap<String, Vec<u8>>>>);

impl MemoryValues {
    fn store(&self, started_ms: u64) -> KeyValueCheckpoints<Self> {
        KeyValueCheckpoints::new(self.clone(), "month", &started_ms.to_string())
    }
}

impl KeyValueBackend for MemoryValues {
    async fn get(&self, key: &str) -> Result<Option<Vec<u8>>, String> {
        Ok(self.0.borrow().get(key).cloned())
    }

    async fn set(&self, key: &str, value: Vec<u8>) -> Result<(), String> {
        self.0.borrow_mut().insert(key.to_owned(), value);
        Ok(())
    }

    async fn delete(&self, key: &str) -> Result<(), String> {
        self.0.borrow_mut().remove(key);
        Ok(())
    }

    async fn keys(&self) -> Result<Vec<String>, String> {
        Ok(self.0.borrow().keys().cloned().collect())
    }
}
