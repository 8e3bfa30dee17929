//! An exhaustive model check of folding, the garbage collection of dead writers
//! (docs/internals/folding.md).
//!
//! Three dead writers each have a total in one counter. There are three replicas, and only the
//! third has received the second writer's total. The first two replicas may each fold, even
//! concurrently. The third may be frozen or disconnected, delete the counter, and save a
//! checkpoint. Frames and the checkpoint arrive at any time, in any order, any number of times, or
//! never.
//!
//! The model has no clock. It encodes the protocol's timing assumption instead: every member checks
//! a proposal before the retention period ends.

use stateright::{Checker, HasDiscoveries, Model, Property};

/// A bit set of dots or of replicas.
type Set = u8;

/// The dots of the three writers' totals, oldest first. The higher bits are the dots of the two
/// folding replicas' sums, and of the entry that retires the first writer.
const TOTALS: Set = 0b111;
const SUMS: [Set; 2] = [1 << 3, 1 << 4];
const RETIREMENT: Set = 1 << 5;

/// The correct counter value. Each writer has added a different power of 8, so each octal digit
/// shows how many times that writer's total is counted.
const ALL_ONCE: u16 = 0o111;

const THIRD: usize = 2;

/// A replica state or a delta: the causal context and the dots that are still live.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Chunk {
    seen: Set,
    live: Set,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct Sum {
    anchor: Set,
    amount: u16,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Proposal {
    writers: Set,
    /// The dots of `writers` that the proposer has seen.
    seen: Set,
    /// The replicas that have checked the proposal and not withdrawn it.
    looked: Set,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Link {
    Awake,
    Frozen,
    CutOff,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct State {
    replicas: [Chunk; 3],
    third: Link,
    /// The proposal to fold the two oldest writers, and the proposal to fold all three.
    proposals: [Option<Proposal>; 2],
    sums: [Sum; 2],
    /// Frames in the network, indexed by the constants below. An empty frame has not been sent yet.
    frames: [Chunk; 6],
}

/// Index in `frames` of the second writer's delayed total. Indexes 0 and 1 hold the two folds.
const LATE_TOTAL: usize = 2;
const DELETION: usize = 3;
const RETIRING: usize = 4;
const CHECKPOINT: usize = 5;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Action {
    Receive {
        at: usize,
        frame: usize,
    },
    /// The replica creates a proposal, agrees with it, or withdraws it.
    Look {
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
    Become(Link),
}

#[derive(Clone, Copy, PartialEq)]
enum Protocol {
    Right,
    FoldsBeforeAllHaveSeen,
    FoldsTwice,
}

fn amount(totals: Set) -> u16 {
    (0..3).filter(|writer| totals >> writer & 1 == 1).map(|writer| 1 << (3 * writer)).sum()
}

impl Protocol {
    fn sums_in_force(self, state: &State, live: Set) -> impl Iterator<Item = (Set, Sum)> + use<> {
        let [first, second] = [0, 1].map(|nth| {
            Some((SUMS[nth], state.sums[nth])).filter(|(dot, sum)| live & dot != 0 && live & sum.anchor != 0)
        });
        let is_double = self != Self::FoldsTwice && first.is_some_and(|(_, sum)| sum.anchor == state.sums[1].anchor);
        first.into_iter().chain(second.filter(|_| !is_double))
    }

    fn value(self, state: &State, live: Set) -> u16 {
        amount(live) + self.sums_in_force(state, live).map(|(_, sum)| sum.amount).sum::<u16>()
    }

    fn join(self, state: &State, one: Chunk, other: Chunk) -> Chunk {
        let seen = one.seen | other.seen;
        let live = one.live & other.live | one.live & !other.seen | other.live & !one.seen;
        let live = self.sums_in_force(state, live).fold(live, |live, (_, sum)| live & !(sum.anchor - 1));
        let forgotten = Set::from(live & RETIREMENT != 0);
        Chunk { seen: seen & !forgotten, live: live & !forgotten }
    }

    fn write(self, state: &mut State, at: usize, frame: usize, removed: Set, live: Set) -> Option<()> {
        (state.frames[frame] == Chunk::default()).then_some(())?;
        state.frames[frame] = Chunk { seen: removed | live, live };
        state.replicas[at] = self.join(state, state.replicas[at], state.frames[frame]);
        Some(())
    }

    /// Returns the counter value that `replica` reads after merging all frames and replica states.
    fn outcome(self, state: &State, replica: Chunk) -> u16 {
        let all = state.frames.iter().chain(&state.replicas);
        self.value(state, all.fold(replica, |all, chunk| self.join(state, all, *chunk)).live)
    }
}

/// Returns the dots of `writers` that the replica has seen. A retired writer's dot counts as seen.
fn seen_of(replica: Chunk, writers: Set) -> Set {
    (replica.seen | Set::from(replica.live & RETIREMENT != 0)) & writers
}

impl Model for Protocol {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let with = |dots| Chunk { seen: dots, live: dots };
        let mut frames = [Chunk::default(); 6];
        frames[LATE_TOTAL] = with(0b010);
        let replicas = [0b101, 0b101, TOTALS].map(with);
        vec![State { replicas, third: Link::Awake, proposals: [None; 2], sums: Default::default(), frames }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        for at in (0..3).filter(|at| *at != THIRD || state.third == Link::Awake) {
            actions.extend((0..state.frames.len()).map(|frame| Action::Receive { at, frame }));
            actions.extend((0..2).map(|proposal| Action::Look { at, proposal }));
            actions.extend((0..2).filter(|_| at != THIRD).map(|proposal| Action::Fold { at, proposal }));
        }
        if state.third != Link::Frozen {
            actions.extend([Action::Delete, Action::Save]);
        }
        actions.push(Action::Retire);
        actions.extend([Link::Awake, Link::Frozen, Link::CutOff].map(Action::Become));
    }

    fn next_state(&self, before: &State, action: Action) -> Option<State> {
        let mut state = before.clone();
        match action {
            Action::Receive { at, frame } => {
                state.replicas[at] = self.join(before, before.replicas[at], before.frames[frame])
            }
            Action::Look { at, proposal } => {
                let writers = [0b011, TOTALS][proposal];
                let seen = seen_of(before.replicas[at], writers);
                let looked = before.proposals[proposal].filter(|it| it.seen == seen).map_or(0, |it| it.looked);
                state.proposals[proposal] = Some(Proposal { writers, seen, looked: looked | 1 << at });
            }
            Action::Fold { at, proposal } => {
                let (Proposal { writers, seen, looked }, replica) = (before.proposals[proposal]?, before.replicas[at]);
                let has_stood = looked == 0b111 || *self == Self::FoldsBeforeAllHaveSeen;
                let totals = replica.live & writers;
                (has_stood && seen == seen_of(replica, writers) && totals.count_ones() > 1).then_some(())?;
                let (anchor, old) = (1 << totals.ilog2(), replica.live & (writers | !TOTALS));
                state.sums[at] = Sum { anchor, amount: self.value(before, old) - amount(anchor) };
                let replaced = self.sums_in_force(before, old).fold(totals, |all, (dot, _)| all | dot);
                self.write(&mut state, at, at, replaced, SUMS[at] | anchor)?;
            }
            Action::Retire => {
                // A replica that still has a live entry of this writer would withdraw the proposal.
                before.replicas.iter().all(|replica| replica.live & 1 == 0).then_some(())?;
                self.write(&mut state, 0, RETIRING, 0, RETIREMENT)?;
            }
            Action::Delete => self.write(&mut state, THIRD, DELETION, before.replicas[THIRD].live & !RETIREMENT, 0)?,
            Action::Save => state.frames[CHECKPOINT] = before.replicas[THIRD],
            Action::Become(link) => state.third = link,
        }
        (state != *before).then_some(state)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        fn is_deleted(state: &State) -> bool {
            state.frames[DELETION].seen != 0
        }
        vec![
            Property::<Self>::always("nothing counts twice", |model, state| {
                state.replicas.iter().all(|replica| model.value(state, replica.live) & !ALL_ONCE == 0)
            }),
            Property::<Self>::always("nothing is lost", |model, state| {
                is_deleted(state) || state.replicas.iter().all(|replica| model.outcome(state, *replica) >= ALL_ONCE)
            }),
            Property::<Self>::always("a deletion wins", |model, state| {
                !is_deleted(state) || state.replicas.iter().all(|replica| model.outcome(state, *replica) == 0)
            }),
            Property::<Self>::sometimes("two different folds merge, and all forget a writer", |_, state| {
                let is_done = |replica: &Chunk| replica.live == 0b100 | SUMS[0] | SUMS[1] | RETIREMENT;
                state.sums[0] != state.sums[1] && state.replicas.iter().all(is_done)
            }),
        ]
    }
}

#[test]
fn folding_is_exact_in_every_state() {
    let checked = Protocol::Right.checker().spawn_bfs().join();
    println!("{} states", checked.unique_state_count());
    checked.assert_properties();
}

fn assert_violates(protocol: Protocol, property: &'static str) {
    let checked = protocol.checker().finish_when(HasDiscoveries::AnyOf([property].into())).spawn_bfs().join();
    println!("{:?}", checked.assert_any_discovery(property).into_actions());
}

#[test]
fn folding_before_all_have_seen_a_writer_loses_its_count() {
    assert_violates(Protocol::FoldsBeforeAllHaveSeen, "nothing is lost");
}

#[test]
fn folding_twice_counts_twice() {
    assert_violates(Protocol::FoldsTwice, "nothing counts twice");
}
