//! Executes a generated history on several stores. No `Replica` is involved: the stores exchange
//! state directly through `walk_down`, `extract`, `sketch` and `describe`.

use std::collections::BTreeSet;

use dayfly_common::Rng;
use dayfly_core::chunk::Chunk;
use dayfly_core::clock::Stamp;
use dayfly_core::dot::{Era, WriterId};
use dayfly_core::error::RequestError;
use dayfly_core::intervals::DotSet;
use dayfly_core::store::{DotRange, Store, Write};
use dayfly_core::types;

use crate::properties::contents::{Contents, whole};
use crate::properties::history::{HistoryStep, KeyedOperation, PartialTransfer, REPLICAS, SyncMethod};
use crate::properties::reconcile;

/// Random choices derived from a seed, for orderings that proptest does not need to shrink.
pub trait RngExt {
    fn index(&mut self, len: usize) -> usize;

    /// Returns the items in random order, with about a third of them duplicated.
    fn shuffled<T: Clone>(&mut self, items: impl IntoIterator<Item = T>) -> Vec<T>;
}

impl RngExt for Rng {
    fn index(&mut self, len: usize) -> usize {
        (self.next_u64() % len as u64) as usize
    }

    fn shuffled<T: Clone>(&mut self, items: impl IntoIterator<Item = T>) -> Vec<T> {
        let mut items: Vec<T> = items.into_iter().collect();
        for at in 0..items.len() {
            if self.index(3) == 0 {
                items.push(items[at].clone());
            }
        }
        for at in (1..items.len()).rev() {
            items.swap(at, self.index(at + 1));
        }
        items
    }
}

/// A simulated replica: a store and its current writer id.
pub struct PeerStore {
    pub store: Store,
    pub writer: WriterId,
    /// The writes that this peer has received, as indices into [`Execution::deltas`].
    pub known: BTreeSet<usize>,
}

/// The state of all peers after running a history.
pub struct Execution {
    pub peers: Vec<PeerStore>,
    /// The delta of each write, extracted right after it was applied.
    pub deltas: Vec<Chunk>,
    rng: Rng,
}

/// A store size limit that no test reaches.
pub const NO_LIMIT: usize = usize::MAX / 2;

impl Execution {
    pub fn new() -> Self {
        let mut rng = Rng::new(1);
        let peer = |_| PeerStore { store: Store::new(), writer: fresh_writer(&mut rng), known: BTreeSet::new() };
        Self { peers: (0..REPLICAS).map(peer).collect(), deltas: Vec::new(), rng }
    }

    /// Runs `history` on empty stores.
    pub fn of(history: &[HistoryStep]) -> Self {
        let mut execution = Self::new();
        execution.run(history);
        execution
    }

    /// Runs further steps on the current state.
    pub fn run(&mut self, history: &[HistoryStep]) {
        history.iter().for_each(|step| self.step(step));
    }

    fn step(&mut self, step: &HistoryStep) {
        match step {
            HistoryStep::Write { replica, fresh, stamp, operations } => {
                if *fresh {
                    self.renew_writer(*replica);
                }
                // A rejected write is a valid step of a history, so the error is ignored.
                let _ = self.write(*replica, *stamp, operations);
            }
            HistoryStep::Sync { from, to, method } => self.sync(*from, *to, method),
            HistoryStep::PartialSync { from, to, part } => self.sync_partially(*from, *to, part),
        }
    }

    pub fn renew_writer(&mut self, replica: usize) {
        self.peers[replica].writer = fresh_writer(&mut self.rng);
    }

    /// Applies one write on a peer. Returns the index of its delta, or `None` if it changed
    /// nothing.
    pub fn write(
        &mut self,
        replica: usize,
        stamp: u64,
        operations: &[KeyedOperation],
    ) -> Result<Option<usize>, RequestError> {
        let PeerStore { store, writer, known } = &mut self.peers[replica];
        let CommittedWrite { dots, wire_bytes } = write(store, *writer, stamp, operations)?;
        if dots.is_empty() {
            return Ok(None);
        }
        let delta = store.extract(&dots);
        let encoded = delta.encode().len();
        assert!(encoded <= wire_bytes, "{wire_bytes} bytes were announced, but the chunk has {encoded}");
        self.deltas.push(delta);
        known.insert(self.deltas.len() - 1);
        Ok(Some(self.deltas.len() - 1))
    }

    /// Transfers everything that peer `from` knows to peer `to`, using the given sync method.
    pub fn sync(&mut self, from: usize, to: usize, method: &SyncMethod) {
        if from == to {
            return;
        }
        let [sender, receiver] = self.peers.get_disjoint_mut([from, to]).expect("two peers");
        match method {
            SyncMethod::Whole => {
                receiver.store.join(&whole(&sender.store));
            }
            SyncMethod::Pieces { fill_bytes, order } => {
                let pieces = sender.store.walk_down(DotRange::ALL, None, *fill_bytes);
                for piece in Rng::new(*order).shuffled(pieces) {
                    receiver.store.join(&piece.chunk);
                }
            }
            SyncMethod::Deltas { order } => {
                let missing: Vec<usize> = sender.known.difference(&receiver.known).copied().collect();
                for delta in Rng::new(*order).shuffled(missing) {
                    receiver.store.join(&self.deltas[delta]);
                }
            }
            SyncMethod::Sketch => reconcile::by_sketch(&mut receiver.store, &sender.store),
            SyncMethod::Description { weight } => {
                reconcile::by_description(&mut receiver.store, &sender.store, *weight)
            }
        }
        receiver.known.extend(&sender.known);
    }

    /// Transfers an arbitrary part of the state of peer `from` to peer `to`.
    fn sync_partially(&mut self, from: usize, to: usize, part: &PartialTransfer) {
        let chunks = match part {
            PartialTransfer::Delta { which } => {
                let known: Vec<&usize> = self.peers[from].known.iter().collect();
                if known.is_empty() { vec![] } else { vec![self.deltas[**which.get(&known)].clone()] }
            }
            PartialTransfer::Pieces { fill_bytes, keep } => {
                let pieces = self.peers[from].store.walk_down(DotRange::ALL, None, *fill_bytes);
                let mut rng = Rng::new(*keep);
                pieces.map(|piece| piece.chunk).filter(|_| rng.index(2) == 0).collect()
            }
            PartialTransfer::Dots { keep } => vec![some_dots(&self.peers[from].store, *keep)],
        };
        chunks.iter().for_each(|chunk| {
            self.peers[to].store.join(chunk);
        });
    }

    /// Returns a variety of chunks from this execution: deltas, full states, partial states and
    /// joins of those.
    pub fn chunks(&self) -> Vec<Chunk> {
        let mut chunks = self.deltas.clone();
        for (index, peer) in self.peers.iter().enumerate() {
            chunks.push(whole(&peer.store));
            chunks.push(some_dots(&peer.store, index as u64));
            chunks.extend(peer.store.walk_down(DotRange::ALL, None, 60).map(|piece| piece.chunk));
        }
        let mut rng = Rng::new(chunks.len() as u64);
        for _ in 0..4 {
            let mut store = Store::new();
            for _ in 0..3 {
                store.join(&chunks[rng.index(chunks.len())]);
            }
            chunks.push(whole(&store));
        }
        chunks
    }
}

/// The result of a committed write.
pub struct CommittedWrite {
    pub dots: DotSet,
    /// An upper bound on the encoded size of the write's delta, as estimated by `Write`.
    pub wire_bytes: usize,
}

/// Applies `operations` to `store` as one atomic write.
pub fn write(
    store: &mut Store,
    writer: WriterId,
    stamp: u64,
    operations: &[KeyedOperation],
) -> Result<CommittedWrite, RequestError> {
    let mut write = Write::begin(store, writer, NO_LIMIT);
    for (name, data_type, operation) in operations {
        types::apply(&mut write, name, *data_type, operation, Stamp(stamp))?;
    }
    let wire_bytes = write.wire_bytes();
    Ok(CommittedWrite { dots: write.commit(), wire_bytes })
}

fn fresh_writer(rng: &mut Rng) -> WriterId {
    // A writer id starts with its era. Pick that at random, so that ids do not sort in creation
    // order.
    let era = Era(rng.index(3) as u32);
    WriterId::generate(era.start(), &mut || rng.next_u64())
}

/// Returns a chunk with a random half of the dots that `store` has seen. `seed` selects them.
pub fn some_dots(store: &Store, seed: u64) -> Chunk {
    let mut rng = Rng::new(seed);
    let mut dots = DotSet::default();
    Contents::of(store).dots().filter(|_| rng.index(2) == 0).for_each(|dot| {
        dots.insert(dot);
    });
    store.extract(&dots)
}
