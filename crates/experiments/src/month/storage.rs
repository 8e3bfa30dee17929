//! Checkpoint storage for the `month` experiment. It keeps Spin's key-value layout in memory, and
//! tracks which files a data directory would contain.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use dayfly_engine::{Instance, contract};
use dayfly_host::storage::{Part, Saved, Shelf, Values};
use futures_util::FutureExt;

use super::cluster::{Cluster, Seat};

pub struct Storage {
    values: MemoryValues,
    /// The checkpoint store of the replica that loaded most recently.
    shelf: Shelf<MemoryValues>,
    /// Keys of the checkpoint parts that have been saved and not retired.
    parts: BTreeSet<String>,
}

impl Storage {
    pub fn new() -> Self {
        let values = MemoryValues::default();
        Self { shelf: values.shelf(0), values, parts: BTreeSet::new() }
    }

    /// Loads the checkpoint into a newly started replica.
    pub fn load(&mut self, cluster: &mut Cluster, seat: Seat) -> anyhow::Result<()> {
        self.shelf = self.values.shelf(cluster.now_ms());
        for (key, chunk) in at_once(self.shelf.load()).parts {
            let effects = cluster.instance(seat).load(&contract::Part { key, chunk })?;
            cluster.perform(seat, effects)?;
        }
        self.shelf.note_version(cluster.instance(seat).save(u64::MAX)?.version);
        Ok(())
    }

    pub fn save(&mut self, instance: &mut Instance) -> anyhow::Result<()> {
        // The store's callbacks cannot return errors. A failed instance stays failed, so its error
        // is reported at the end of this function.
        let instance = RefCell::new(instance);
        let retired = |keys: &[String]| instance.borrow_mut().retired(keys).unwrap_or_default();
        let save = |since| {
            let saved = instance.borrow_mut().save(since);
            let (version, parts) = saved.map(|saved| (saved.version, saved.parts)).unwrap_or_default();
            self.parts.extend(parts.iter().map(|part| part.key.clone()));
            Saved { version, parts: parts.into_iter().map(|part| Part { key: part.key, chunk: part.chunk }).collect() }
        };
        at_once(self.shelf.bundle(save, retired));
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

fn at_once<T>(work: impl Future<Output = Result<T, String>>) -> T {
    work.now_or_never().and_then(Result::ok).expect("a map in memory neither waits nor fails")
}

#[derive(Clone, Default)]
struct MemoryValues(Rc<RefCell<BTreeMap<String, Vec<u8>>>>);

impl MemoryValues {
    fn shelf(&self, started_ms: u64) -> Shelf<Self> {
        Shelf::new(self.clone(), "month", &started_ms.to_string())
    }
}

impl Values for MemoryValues {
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
