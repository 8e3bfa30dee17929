//! A directory in memory.

use std::collections::{BTreeMap, BTreeSet};

use dayfly_runtime::wit::{Command, Outcome};

#[derive(Clone, Default)]
pub struct Disk {
    files: BTreeMap<String, Vec<u8>>,
    /// How many more bytes fit, if that is limited. An append writes as much as it can.
    pub free_bytes: Option<usize>,
    pub flushes: usize,
    pub written_bytes: usize,
}

impl Disk {
    pub fn bytes(&self) -> usize {
        self.files.values().map(Vec::len).sum()
    }

    /// Performs a `store-*` command, and returns its id and its outcome.
    pub fn perform(&mut self, command: Command) -> (u32, Outcome) {
        match command {
            Command::StoreList(id) => (id, self.list("")),
            Command::StoreListIn((id, directory)) => (id, self.list(&format!("{directory}/"))),
            Command::StoreGet((id, key)) => (id, self.files.get(&key).cloned().map_or(Outcome::Done, Outcome::Value)),
            Command::StorePut((id, key, value)) => {
                let (fitting, outcome) = self.write(&value);
                if fitting.len() == value.len() {
                    self.files.insert(key, value);
                }
                (id, outcome)
            }
            Command::StoreAppend((id, key, value)) => {
                let (fitting, outcome) = self.write(&value);
                self.files.get_mut(&key).expect("the file exists").extend(fitting);
                (id, outcome)
            }
            Command::StoreRename((id, from, to)) => {
                let renamed = self.files.remove(&from).map(|value| (to, value));
                self.files.extend(renamed);
                (id, Outcome::Done)
            }
            Command::StoreDelete((id, key)) => {
                self.files.remove(&key);
                (id, Outcome::Done)
            }
            other => panic!("a lone replica has no use for {other:?}"),
        }
    }

    fn list(&self, prefix: &str) -> Outcome {
        let entry = |path: &String| path.strip_prefix(prefix)?.split_inclusive('/').next().map(str::to_owned);
        Outcome::Keys(self.files.keys().filter_map(entry).collect::<BTreeSet<_>>().into_iter().collect())
    }

    /// Returns the bytes that fit.
    fn write<'a>(&mut self, bytes: &'a [u8]) -> (&'a [u8], Outcome) {
        let length = self.free_bytes.map_or(bytes.len(), |free| free.min(bytes.len()));
        self.free_bytes = self.free_bytes.map(|free| free - length);
        self.flushes += 1;
        self.written_bytes += length;
        let outcome = if length < bytes.len() { Outcome::Failed("the disk is full".to_owned()) } else { Outcome::Done };
        (&bytes[..length], outcome)
    }
}
