//! An exhaustive model check of folding (docs/internals/folding.md).
//!
//! Three dead writers each have a total in one counter. There are three replicas, and only the
//! third has received the second writer's total. The first two replicas may each fold, even
//! concurrently. The third may be frozen or disconnected, delete the counter, and save a
//! checkpoint. Frames and the checkpoint arrive at any time, in any order, any number of times, or
//! never.
//!
//! The model has no clock. The real protocol proposes to fold some writers and then waits for the
//! retention period, assuming that every member checks the proposal in that time. The model makes
//! those checks a precondition of folding instead.

use stateright::{Checker, HasDiscoveries, Model, Property};

/// A bit set of dots or of replicas.
type Set = u8;

/// The dots of the three dead writers' counter entries. The lowest bit is the oldest writer's.
const TOTALS: Set = 0b111;
/// The dots of the sums that replicas 0 and 1 write to replace dead writers' entries.
const SUMS: [Set; 2] = [1 << 3, 1 << 4];
/// The dot of the entry that makes replicas drop the oldest writer from their causal context.
const RETIREMENT: Set = 1 << 5;

/// The correct counter value. Each writer has added a different power of 8, so each octal digit
/// shows how many times that writer's total is counted.
const ALL_ONCE: u16 = 0o111;

const THIRD: usize = 2;

/// A replica state or a delta: the causal context and the dots that are still live.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct ModelChunk {
    seen: Set,
    live: Set,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct ModelSum {
    anchor: Set,
    amount: u16,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct ModelProposal {
    writers: Set,
    /// The dead writers' dots that the proposing replica had seen when it proposed to fold
    /// `writers`.
    seen: Set,
    /// The replicas that have checked and accepted this proposal to fold `writers`, and have not
    /// withdrawn their agreement.
    agreed: Set,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum ModelConnectivity {
    Awake,
    Frozen,
    Disconnected,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct FoldingModelState {
    replicas: [ModelChunk; 3],
    third: ModelConnectivity,
    /// The proposal to fold the two oldest writers, and the proposal to fold all three.
    proposals: [Option<ModelProposal>; 2],
    sums: [ModelSum; 2],
    /// Frames in the network, indexed by the constants below. An empty frame has not been sent yet.
    frames: [ModelChunk; 6],
}

/// Index in `frames` of the delayed frame that carries the second dead writer's counter entry.
/// Frames 0 and 1 come from replicas 0 and 1, and replace the dead writers' entries with a sum.
const LATE_TOTAL: usize = 2;
const DELETION: usize = 3;
const RETIRING: usize = 4;
const CHECKPOINT: usize = 5;

#[derive(Clone, Copy, Debug, PartialEq)]
enum FoldingModelAction {
    Receive {
        at: usize,
        frame: usize,
    },
    /// The replica proposes to fold some writers, agrees with such a proposal, or withdraws it.
    CheckProposal {
        at: usize,
        proposal: usize,
    },
    Fold {
        at: usize,
        proposal: usize,
    },
    Retire,
    Delete,
    Save,
    Become(ModelConnectivity),
}

#[derive(Clone, Copy, PartialEq)]
enum ProtocolVariant {
    Correct,
    FoldsBeforeAllHaveSeen,
    FoldsTwice,
}

fn amount(totals: Set) -> u16 {
    (0..3).filter(|writer| totals >> writer & 1 == 1).map(|writer| 1 << (3 * writer)).sum()
}

impl ProtocolVariant {
    fn sums_in_force(self, state: &FoldingModelState, live: Set) -> impl Iterator<Item = (Set, ModelSum)> + use<> {
        let [first, second] = [0, 1].map(|nth| {
            Some((SUMS[nth], state.sums[nth])).filter(|(dot, sum)| live & dot != 0 && live & sum.anchor != 0)
        });
        let is_duplicate = self != Self::FoldsTwice && first.is_some_and(|(_, sum)| sum.anchor == state.sums[1].anchor);
        first.into_iter().chain(second.filter(|_| !is_duplicate))
    }

    fn value(self, state: &FoldingModelState, live: Set) -> u16 {
        amount(live) + self.sums_in_force(state, live).map(|(_, sum)| sum.amount).sum::<u16>()
    }

    fn join(self, state: &FoldingModelState, one: ModelChunk, other: ModelChunk) -> ModelChunk {
        let seen = one.seen | other.seen;
        let live = one.live & other.live | one.live & !other.seen | other.live & !one.seen;
        let live = self.sums_in_force(state, live).fold(live, |live, (_, sum)| live & !(sum.anchor - 1));
        let forgotten = Set::from(live & RETIREMENT != 0);
        ModelChunk { seen: seen & !forgotten, live: live & !forgotten }
    }

    fn write(self, state: &mut FoldingModelState, at: usize, frame: usize, removed: Set, live: Set) -> Option<()> {
        (state.frames[frame] == ModelChunk::default()).then_some(())?;
        state.frames[frame] = ModelChunk { seen: removed | live, live };
        state.replicas[at] = self.join(state, state.replicas[at], state.frames[frame]);
        Some(())
    }

    /// Returns the counter value that `replica` reads after merging all frames and replica states.
    fn converged_value(self, state: &FoldingModelState, replica: ModelChunk) -> u16 {
        let all = state.frames.iter().chain(&state.replicas);
        self.value(state, all.fold(replica, |all, chunk| self.join(state, all, *chunk)).live)
    }
}

/// Returns the dots of `writers` that the replica has seen. The dot of a folded writer counts as
/// seen, although it has left the causal context.
fn seen_of(replica: ModelChunk, writers: Set) -> Set {
    (replica.seen | Set::from(replica.live & RETIREMENT != 0)) & writers
}

impl Model for ProtocolVariant {
    type State = FoldingModelState;
    type Action = FoldingModelAction;

    fn init_states(&self) -> Vec<FoldingModelState> {
        let with = |dots| ModelChunk { seen: dots, live: dots };
        let mut frames = [ModelChunk::default(); 6];
        frames[LATE_TOTAL] = with(0b010);
        let replicas = [0b101, 0b101, TOTALS].map(with);
        vec![FoldingModelState {
            replicas,
            third: ModelConnectivity::Awake,
            proposals: [None; 2],
            sums: Default::default(),
            frames,
        }]
    }

    fn actions(&self, state: &FoldingModelState, actions: &mut Vec<FoldingModelAction>) {
        for at in (0..3).filter(|at| *at != THIRD || state.third == ModelConnectivity::Awake) {
            actions.extend((0..state.frames.len()).map(|frame| FoldingModelAction::Receive { at, frame }));
            actions.extend((0..2).map(|proposal| FoldingModelAction::CheckProposal { at, proposal }));
            actions.extend((0..2).filter(|_| at != THIRD).map(|proposal| FoldingModelAction::Fold { at, proposal }));
        }
        if state.third != ModelConnectivity::Frozen {
            actions.extend([FoldingModelAction::Delete, FoldingModelAction::Save]);
        }
        actions.push(FoldingModelAction::Retire);
        actions.extend(
            [ModelConnectivity::Awake, ModelConnectivity::Frozen, ModelConnectivity::Disconnected]
                .map(FoldingModelAction::Become),
        );
    }

    fn next_state(&self, before: &FoldingModelState, action: FoldingModelAction) -> Option<FoldingModelState> {
        let mut state = before.clone();
        match action {
            FoldingModelAction::Receive { at, frame } => {
                state.replicas[at] = self.join(before, before.replicas[at], before.frames[frame])
            }
            FoldingModelAction::CheckProposal { at, proposal } => {
                let writers = [0b011, TOTALS][proposal];
                let seen = seen_of(before.replicas[at], writers);
                let agreed = before.proposals[proposal].filter(|it| it.seen == seen).map_or(0, |it| it.agreed);
                state.proposals[proposal] = Some(ModelProposal { writers, seen, agreed: agreed | 1 << at });
            }
            FoldingModelAction::Fold { at, proposal } => {
                let (ModelProposal { writers, seen, agreed }, replica) =
                    (before.proposals[proposal]?, before.replicas[at]);
                let has_stood = agreed == 0b111 || *self == Self::FoldsBeforeAllHaveSeen;
                let totals = replica.live & writers;
                (has_stood && seen == seen_of(replica, writers) && totals.count_ones() > 1).then_some(())?;
                let (anchor, old) = (1 << totals.ilog2(), replica.live & (writers | !TOTALS));
                state.sums[at] = ModelSum { anchor, amount: self.value(before, old) - amount(anchor) };
                let replaced = self.sums_in_force(before, old).fold(totals, |all, (dot, _)| all | dot);
                self.write(&mut state, at, at, replaced, SUMS[at] | anchor)?;
            }
            FoldingModelAction::Retire => {
                // Forget the oldest dead writer only if its counter entry is no longer live at any
                // replica. In the real protocol, a replica that still has the entry would block
                // this step.
                before.replicas.iter().all(|replica| replica.live & 1 == 0).then_some(())?;
                self.write(&mut state, 0, RETIRING, 0, RETIREMENT)?;
            }
            FoldingModelAction::Delete => {
                self.write(&mut state, THIRD, DELETION, before.replicas[THIRD].live & !RETIREMENT, 0)?
            }
            FoldingModelAction::Save => state.frames[CHECKPOINT] = before.replicas[THIRD],
            FoldingModelAction::Become(link) => state.third = link,
        }
        (state != *before).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        fn is_deleted(state: &FoldingModelState) -> bool {
            state.frames[DELETION].seen != 0
        }
        vec![
            Property::<Self>::always("nothing counts twice", |model, state| {
                state.replicas.iter().all(|replica| model.value(state, replica.live) & !ALL_ONCE == 0)
            }),
            Property::<Self>::always("nothing is lost", |model, state| {
                is_deleted(state)
                    || state.replicas.iter().all(|replica| model.converged_value(state, *replica) >= ALL_ONCE)
            }),
            Property::<Self>::always("a deletion wins", |model, state| {
                !is_deleted(state) || state.replicas.iter().all(|replica| model.converged_value(state, *replica) == 0)
            }),
            Property::<Self>::sometimes("two different folds merge, and all forget a writer", |_, state| {
                let is_done = |replica: &ModelChunk| replica.live == 0b100 | SUMS[0] | SUMS[1] | RETIREMENT;
                state.sums[0] != state.sums[1] && state.replicas.iter().all(is_done)
            }),
        ]
    }
}

#[test]
fn folding_is_exact_in_every_state() {
    let checked = ProtocolVariant::Correct.checker().spawn_bfs().join();
    println!("{} states", checked.unique_state_count());
    checked.assert_properties();
}

fn assert_violates(protocol: ProtocolVariant, property: &'static str) {
    let checked = protocol.checker().finish_when(HasDiscoveries::AnyOf([property].into())).spawn_bfs().join();
    println!("{:?}", checked.assert_any_discovery(property).into_actions());
}

#[test]
fn premature_folding_loses_increments() {
    assert_violates(ProtocolVariant::FoldsBeforeAllHaveSeen, "nothing is lost");
}

#[test]
fn folding_twice_counts_twice() {
    assert_violates(ProtocolVariant::FoldsTwice, "nothing counts twice");
}
