//! Checkpoint storage for the `month` experiment. It keeps Spin's key-value layout in memory.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use dayfly_common::storage::shared::StepStart;
use dayfly_common::storage::{KeyValueBackend, KeyValueCheckpoints};
use dayfly_engine::contract;
use dayfly_runtime::ReplicaSource;
use dayfly_runtime::replica::Replica;
use futures_util::FutureExt;

use super::cluster::{MonthCluster, MonthSlot};

pub struct MonthStorage {
    values: MemoryValues,
    /// The checkpoint store opened for the replica that most recently loaded a checkpoint.
    store: KeyValueCheckpoints<MemoryValues>,
    /// Keys of the saved checkpoint parts that are not obsolete yet.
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

    /// Stores the changes of the replica in a slot, and takes the steps of compaction that are due.
    pub fn save(&mut self, cluster: &mut MonthCluster, slot: MonthSlot) -> anyhow::Result<()> {
        let state_bytes = cluster.get(slot, "/v1/status")?["store_bytes"].as_u64().unwrap_or(u64::MAX) as usize;
        let now_ms = cluster.now_ms();
        let replica: &mut dyn Replica = cluster.instance(slot);
        let saved = replica.save(self.store.version());
        self.parts.extend(saved.parts.iter().map(|part| part.key.clone()));
        expect_ready(self.store.store_checkpoint(saved.into()));
        self.store.check_outdated(state_bytes, |writers| replica.retired(writers));
        while let StepStart::Locked(step) = expect_ready(self.store.begin_step(now_ms)) {
            let output = self.store.build_step(step, &mut ReplicaSource { replica, state_bytes });
            expect_ready(self.store.commit_step(output.map_err(anyhow::Error::msg)?));
        }
        for key in replica.retired(&Vec::from_iter(self.parts.clone())) {
            self.parts.remove(&key);
        }
        cluster.instance(slot).lost().map_or(Ok(()), |lost| Err(lost.clone().into()))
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
