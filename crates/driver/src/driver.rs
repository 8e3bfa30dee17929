//! The driver: what happened, and what the component asked for. What follows from both stands in [`turn`].

mod due;
mod turn;

use std::collections::VecDeque;
use std::time::Duration;

use dayfly_amqp::Source;

use crate::answers::Answers;
use crate::backoff::Backoff;
use crate::frames::Frames;
use crate::gathering::Gathering;
use crate::host::{Effects, FrameId, Host, Now, Receipt, Timestamp, Verdict};
use crate::messages::Messages;
use crate::parked::Parked;
use crate::parting::Parting;
use crate::policy::{Grant, Lease, Policy};
use crate::saves::Saves;
use crate::task::Action;

/// How long a replica takes in what waited in its inbox before it answers its first invocation after a freeze.
const CATCH_UP_MAX: Duration = Duration::from_millis(500);
/// How long it waits meanwhile for the broker to hand out more.
const CATCH_UP_PAUSE_MAX: Duration = Duration::from_millis(100);
/// How long a replica that is woken, or starts anew, waits for the broker: a read is answered without it then.
const BROKER_WAIT: Duration = Duration::from_secs(2);
/// A component that asks to be called at once, always, gets a tick this often.
const TICK_MIN: Duration = Duration::from_millis(1);

/// In which part of its life a replica is.
#[derive(Debug)]
enum Phase {
    /// Nothing of it runs.
    Frozen,
    /// It is to be awake until then, or for as long as its lease says, and waits for a link.
    Waking { until: Option<Duration>, patience: Duration },
    /// It receives, ticks and answers.
    Awake,
    /// Its awake period ends.
    Parting(Parting),
    /// It has left.
    Gone,
}

/// The connection to the broker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum LinkState {
    /// There is none; the next attempt begins then.
    Down(Duration),
    /// An attempt is under way.
    Asked,
    Up,
}

/// What waited in the inbox is taken in before requests are answered, so that it answers from what it could know.
#[derive(Debug)]
struct CatchUp {
    /// So many messages are still to come.
    left: usize,
    /// That is waited for until then at most.
    until: Duration,
    /// And until then, if none comes.
    pause: Duration,
}

/// What a host does for one replica. See [the crate](crate).
pub struct Driver<H: Host> {
    policy: Policy,
    phase: Phase,
    link: LinkState,
    /// The host has a link, or an attempt to get one, that it has not been told to end.
    is_attached: bool,
    /// A link was lost, and the component has not been told.
    has_lost_link: bool,
    /// The broker may have lost the log, and the component has not been told.
    doubts_log: bool,
    backoff: Backoff,
    /// Where the turn has got to.
    step: usize,
    actions: VecDeque<Action<H>>,

    // What the component said last.
    next_tick: Option<Duration>,
    serves_anyone: bool,
    is_quiet: bool,
    wants_log: bool,
    /// It has started anew, and the host has not done its part.
    is_anew: bool,

    /// The next effects are those of a tick.
    is_ticking: bool,
    /// No tick comes before.
    tick_after: Duration,
    /// Until when it has announced to be awake; none while it is frozen.
    awake_until: Option<Duration>,
    /// The last `wake` was called without a link: nobody has heard of it.
    is_unannounced: bool,
    /// It is to be awake until then.
    prolonged: Option<Duration>,
    /// What ends a granted period early.
    quiet: Option<Duration>,
    /// Quiet ends no period before.
    held_until: Duration,
    /// Since when nobody has asked it anything.
    idle_since: Duration,
    /// It has started anew, and waits for a link until then, before it gets what is stored.
    renewing: Option<Duration>,
    catch_up: Option<CatchUp>,
    is_reading_log: bool,
    wakes: u64,
    /// How many writes were not with the broker when that was counted last.
    unsent: usize,
    /// The host waits for the answer to a call of a trigger.
    is_calling: bool,

    frames: Frames,
    answers: Answers<H::Answer>,
    gathering: Gathering,
    saves: Saves,
    // What has come and was not given to the component.
    receipts: Vec<Receipt>,
    messages: Messages<H>,
    log: VecDeque<(Vec<H::Body>, bool)>,
    requests: VecDeque<H::Request>,
    looks: VecDeque<H::Request>,
    parked: Parked<H::Request>,
}

impl<H: Host> Driver<H> {
    /// For a replica that is about to start, without a link.
    pub fn new(policy: Policy, now: Now) -> Self {
        Self {
            policy,
            phase: Phase::Frozen,
            link: LinkState::Down(now.steady),
            is_attached: false,
            has_lost_link: false,
            doubts_log: false,
            backoff: Backoff::default(),
            step: 0,
            actions: VecDeque::new(),
            next_tick: None,
            serves_anyone: false,
            is_quiet: false,
            wants_log: false,
            is_anew: false,
            is_ticking: false,
            tick_after: Duration::ZERO,
            awake_until: None,
            is_unannounced: false,
            prolonged: None,
            quiet: None,
            held_until: Duration::ZERO,
            idle_since: now.steady,
            renewing: None,
            catch_up: None,
            is_reading_log: false,
            wakes: 0,
            unsent: 0,
            is_calling: false,
            frames: Frames::default(),
            answers: Answers::default(),
            gathering: Gathering::default(),
            saves: Saves::new(policy.save_every, now.steady),
            receipts: Vec::new(),
            messages: Messages::default(),
            log: VecDeque::new(),
            requests: VecDeque::new(),
            looks: VecDeque::new(),
            parked: Parked::default(),
        }
    }

    /// The replica has been started, and has what was stored: its life begins as its lease says. The host has tried to connect before
    /// that, so a broker that is away is not waited for.
    pub fn begin(&mut self, now: Now) {
        match self.policy.lease {
            Lease::Standing { .. } => self.wake(None, now),
            Lease::Invoked { .. } => {}
            Lease::Granted { first, .. } => self.grant(first, now),
        }
        if let Phase::Waking { patience, .. } = &mut self.phase {
            *patience = now.steady;
        }
    }

    // What the component asks for.

    /// Takes the effects of a call, whoever made it and why.
    pub fn take(&mut self, effects: Effects<H::Frame>, now: Now) {
        self.next_tick = effects.next_tick.map(Duration::from_millis);
        // What a tick asks for comes after it.
        let ticked = std::mem::take(&mut self.is_ticking);
        self.tick_after = if ticked { now.steady + TICK_MIN } else { Duration::ZERO };
        self.is_quiet = effects.quiet;
        self.wants_log = effects.replay;
        if effects.started_anew {
            self.is_anew = true;
            // What its former life took in was not passed on, and goes back with the link.
            self.messages.clear();
        }
        let done = self.messages.note_done(effects.done_with);
        while let Some(answer) = self.messages.answered() {
            self.actions.push_back(Action::Answer(answer));
        }
        let served = std::mem::replace(&mut self.serves_anyone, effects.serve_anyone);
        let is_linked = self.is_linked();
        for frame in &effects.frames {
            self.frames.add(H::frame_id(frame), is_linked.then_some(now.steady));
        }
        // Without a link the frames are failed when there is one again.
        if !is_linked {
            return;
        }
        if effects.serve_anyone != served {
            self.actions.push_back(Action::ServeAnyone(effects.serve_anyone));
        }
        if !effects.frames.is_empty() {
            self.actions.push_back(Action::Publish(effects.frames));
        }
        // Frames go out first: an answer to a request is on its way before the request is forgotten.
        if !done.is_empty() {
            self.actions.push_back(Action::Acknowledge(done));
        }
    }

    /// The next thing to carry out that takes no time.
    pub fn next_action(&mut self) -> Option<Action<H>> {
        self.actions.pop_front()
    }

    // The broker.

    /// There is a link. So many messages that wait in the inbox are to be taken in before requests are answered.
    pub fn linked(&mut self, backlog: usize, now: Now) {
        self.link = LinkState::Up;
        self.is_attached = true;
        let until = now.steady + CATCH_UP_MAX;
        self.catch_up =
            (backlog > 0).then_some(CatchUp { left: backlog, until, pause: now.steady + CATCH_UP_PAUSE_MAX });
        if self.serves_anyone {
            self.actions.push_back(Action::ServeAnyone(true));
        }
        if let Phase::Parting(parting) = &mut self.phase {
            // What failed comes at once then, and so does what was announced to nobody.
            (parting.is_told, parting.farewell_is_due) = (false, false);
        }
    }

    /// The link is gone, or an attempt to make one has failed. `chance` is drawn from 0 to 1.
    pub fn unlinked(&mut self, chance: f64, now: Now) {
        self.has_lost_link |= self.is_linked();
        let pause = self.backoff.pause(chance);
        self.forget_link(now.steady + pause);
        if self.policy.log_over_link {
            self.stop_reading();
        }
        if let Phase::Parting(parting) = &mut self.phase {
            parting.farewell_is_due = false;
        }
    }

    /// The broker did not confirm the end of a link, so it may still hold messages for it.
    pub fn abandoned_link(&mut self) {
        self.has_lost_link = true;
    }

    /// The log may lack what the replica has: it, or an inbox that the replica had, was not there when the host connected, or the state
    /// comes from a folder.
    pub fn doubt_log(&mut self) {
        self.doubts_log = true;
    }

    /// What came over the link and was not taken in comes again; what was published may or may not have arrived.
    fn forget_link(&mut self, retry_at: Duration) {
        self.link = LinkState::Down(retry_at);
        self.frames.unlink();
        self.messages.unlink();
        self.catch_up = None;
    }

    fn stop_reading(&mut self) {
        self.log.clear();
        self.is_reading_log = false;
    }

    /// The broker said what became of frames.
    pub fn settled(&mut self, outcomes: impl IntoIterator<Item = (FrameId, Verdict)>, now: Now) {
        self.backoff.reset();
        let receipts = outcomes.into_iter().filter_map(|(id, verdict)| self.frames.settle(id, verdict, now.steady));
        self.receipts.extend(receipts);
    }

    /// Whether messages are taken in. What comes while an awake period ends is not, and comes again after the freeze, or to another.
    pub fn takes_messages(&self) -> bool {
        matches!(self.phase, Phase::Awake | Phase::Waking { .. })
    }

    /// A queue delivered a message, to be acknowledged by its tag.
    pub fn delivered(&mut self, source: Source, tag: u64, body: H::Body, now: Now) {
        self.backoff.reset();
        if self.takes_messages() {
            self.messages.deliver(source, tag, body);
            self.idle_since = now.steady;
            if let Some(catch_up) = &mut self.catch_up {
                catch_up.pause = now.steady + CATCH_UP_PAUSE_MAX;
            }
        }
    }

    /// The next messages of the log. With `end` they are the last ones.
    pub fn log(&mut self, bodies: Vec<H::Body>, end: bool) {
        if self.is_reading_log {
            self.log.push_back((bodies, end));
        }
    }

    // Whoever wants something of it.

    /// Someone has a request. It is answered when the replica is awake, and wakes it, unless its awake periods are granted: then a
    /// frozen one drops it.
    pub fn ask(&mut self, request: H::Request) {
        if !self.is_frozen() || self.policy.lease.span().is_some() {
            self.requests.push_back(request);
        }
    }

    /// The same without being kept awake by it, and not waiting for what waited in the inbox. A frozen one drops it.
    pub fn look(&mut self, request: H::Request) {
        if self.awake_until.is_some() {
            self.looks.push_back(request);
        }
    }

    /// An answer is to wait for this frame.
    pub fn answer_after(&mut self, id: FrameId, answer: H::Answer, now: Now) {
        self.answers.add(id, now.steady + self.policy.confirm, answer);
        self.gathering.note_write();
    }

    /// A request [awaits a lease](crate::awaits_lease): it comes again as a task whenever the component may have its answer. It is dropped
    /// when the awake period ends, or after 10 s; the host then tells its client that nothing was applied.
    pub fn park(&mut self, request: H::Request, now: Now) {
        if self.is_awake() {
            self.parked.add(request, now.steady);
        }
    }

    /// Whether the host waits for the answer to a call of a trigger. That prolongs an awake period as an invocation does.
    pub fn calling(&mut self, is_calling: bool) {
        self.is_calling = is_calling;
    }

    /// Forgets answers that nobody waits for any more.
    pub fn retain_answers(&mut self, is_wanted: impl FnMut(&H::Answer) -> bool) {
        self.answers.retain(is_wanted);
    }

    /// The host has messages that it took from the broker by itself, and waits until the component is done with them. A frozen
    /// replica drops them.
    pub fn hand_in(&mut self, bodies: Vec<H::Body>, answer: H::Answer, now: Now) {
        if self.awake_until.is_some() {
            self.idle_since = now.steady;
            self.messages.hand_in(bodies, answer);
        }
    }

    /// It is to be awake until then; without a time, for as long as its lease says.
    pub fn wake(&mut self, until_ms: Option<Timestamp>, now: Now) {
        let until = until_ms.map(Duration::from_millis);
        match &self.phase {
            Phase::Frozen | Phase::Gone => {
                if let LinkState::Down(_) = self.link {
                    self.link = LinkState::Down(now.steady);
                    self.backoff = Backoff::default();
                }
                self.phase = Phase::Waking { until, patience: now.steady + BROKER_WAIT };
            }
            Phase::Waking { .. } | Phase::Awake | Phase::Parting(_) => {
                self.prolonged = until.or_else(|| Some(now.wall + self.policy.lease.span()?));
            }
        }
    }

    /// A platform grants this period. One that lasts is prolonged, never shortened: everyone was told of it.
    pub fn grant(&mut self, grant: Grant, now: Now) {
        let until = Duration::from_millis(grant.until_ms);
        match grant.quiet_ms {
            None => self.held_until = self.held_until.max(until),
            Some(quiet_ms) => self.quiet = Some(Duration::from_millis(quiet_ms)),
        }
        if self.awake_until.is_none_or(|awake_until| awake_until < until) {
            self.wake(Some(grant.until_ms), now);
        }
        // What it was granted for comes now.
        self.idle_since = now.steady;
    }

    /// Its awake period is to end. A broker that takes none of its writes is waited for so long.
    pub fn suspend(&mut self, patience: Duration, now: Now) {
        match &mut self.phase {
            Phase::Parting(parting) => parting.patience = parting.patience.max(patience),
            Phase::Waking { .. } | Phase::Awake => self.part(false, patience, now),
            Phase::Frozen | Phase::Gone => {}
        }
    }

    /// It is to say farewell, awake or frozen, and then to be gone.
    pub fn leave(&mut self, patience: Duration, now: Now) {
        self.part(true, patience, now);
    }

    fn part(&mut self, leaves: bool, patience: Duration, now: Now) {
        let was_complete = self.awake_until.is_some() && self.serves_anyone;
        let parting = Parting::new(leaves, patience, self.policy.settle, self.is_linked(), was_complete);
        self.phase = Phase::Parting(parting);
        // The component gives up their leases.
        self.parked = Parked::default();
        if !self.is_linked() {
            // An attempt that is under way may be in a long pause.
            (self.backoff, self.link) = (Backoff::in_haste(), LinkState::Down(now.steady));
        }
    }

    /// Someone wants it awake while its awake period ends: that is cut short.
    pub fn hurry(&mut self, now: Now) {
        let is_linked = self.is_linked();
        if let Phase::Parting(parting) = &mut self.phase {
            parting.want(is_linked, now.steady);
        }
    }

    /// So many writes are not with the broker.
    pub fn unsent(&mut self, count: usize, now: Now) {
        self.unsent = count;
        if let Phase::Parting(parting) = &mut self.phase {
            parting.count(count, now.steady);
        }
    }

    /// What was to be stored has been, or could not be.
    pub fn saved(&mut self, is_stored: bool, now: Now) {
        self.saves.end(is_stored, now.steady);
    }

    // What can be told of it.

    /// Until when it has announced to be awake; none if it is frozen.
    pub fn awake_until_ms(&self) -> Option<Timestamp> {
        self.awake_until.map(millis)
    }

    /// Nothing of it runs, until someone wants it awake.
    pub fn is_frozen(&self) -> bool {
        matches!(self.phase, Phase::Frozen | Phase::Gone)
    }

    /// It receives, ticks and answers.
    pub fn is_awake(&self) -> bool {
        matches!(self.phase, Phase::Awake)
    }

    /// Its awake period ends.
    pub fn is_parting(&self) -> bool {
        matches!(self.phase, Phase::Parting(_))
    }

    /// The same, and it will be gone.
    pub fn is_leaving(&self) -> bool {
        matches!(&self.phase, Phase::Parting(parting) if parting.leaves)
    }

    /// The log is to be read on.
    pub fn is_reading_log(&self) -> bool {
        self.is_reading_log
    }

    /// It is to be awake, and is not ready to answer yet.
    pub fn is_waking(&self) -> bool {
        matches!(self.phase, Phase::Waking { .. })
            || self.is_anew
            || self.renewing.is_some()
            || self.catch_up.is_some()
            || self.prolonged.is_some()
    }

    /// It is awake and has all of the database that it heard of, or had until its awake period began to end.
    pub fn is_complete(&self) -> bool {
        let was_complete = matches!(&self.phase, Phase::Parting(parting) if parting.was_complete);
        self.awake_until.is_some() && (self.serves_anyone || was_complete)
    }

    /// The component has nothing left to do.
    pub fn is_quiet(&self) -> bool {
        self.is_quiet
    }

    /// There is a link.
    pub fn is_linked(&self) -> bool {
        self.link == LinkState::Up
    }

    /// How many frames the broker has not settled.
    pub fn unsettled(&self) -> usize {
        self.frames.len() + self.receipts.len()
    }

    /// How many answers are owed.
    pub fn unanswered(&self) -> usize {
        self.answers.len() + self.messages.waiting() + self.parked.len()
    }

    /// How many writes were not with the broker when an awake period last ended; counted on until it has.
    pub fn unsent_writes(&self) -> usize {
        self.unsent
    }

    /// How many awake periods it has begun.
    pub fn wakes(&self) -> u64 {
        self.wakes
    }
}

fn millis(time: Duration) -> Timestamp {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}
