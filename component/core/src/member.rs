//! Membership: a replicated map from names to leases, of which the greatest counts.
//!
//! There is no failure detector: an awake replica announces until when it will be awake.

pub(crate) mod clocks;
mod directory;
mod news;

use std::collections::BTreeMap;

use crate::ids::digest::Digest;
use crate::time::Timestamp;
use crate::wire::formats::Formats;
pub use crate::wire::record::{Member, Record};
pub use crate::wire::roster::Roster;
pub use directory::MEMBERS_MAX;
use directory::{Directory, HEAD_BYTES};
pub(crate) use news::News;

/// The longest lease, so that a wrong clock makes no member immortal.
pub const LEASE_MAX_MS: u64 = 3_600_000;

/// The name of a replica that was given none, from 55 random bits.
pub fn name_from(chance: u64) -> String {
    // 5 bits a character: as many characters as the table stores inline.
    let digit = |at| char::from_digit((chance >> (5 * at)) as u32 % 32, 32).expect("it is less than 32");
    (0..HEAD_BYTES).map(digit).collect()
}

/// Whether a member is awake, by its record and the time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Presence {
    /// Its lease lasts.
    Awake,
    /// Its lease is over, but not longer than the retention.
    Dormant,
    /// It has said farewell. A member whose retention is over is not in the table at all.
    Gone,
}

/// The state of a member, as far as its roots show it, and whether it can be asked.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Source {
    /// The latest root that was received from it.
    told: Option<Digest>,
    /// The latest root whose state this replica includes.
    included: Option<Digest>,
    /// Whether that root was sent by it as combiner.
    is_combiner: bool,
    /// Whether it did not answer, and was not heard since.
    is_silent: bool,
    /// When its latest root was received.
    heard_at: Timestamp,
    /// Since when no root was long in coming; 0: since the first.
    steady_since: Timestamp,
}

/// The table of members, oneself included.
#[derive(Clone, Debug)]
pub struct Members {
    table: Directory,
    /// By name; only members that sent a root. With a combiner hardly any other does.
    sources: BTreeMap<String, Source>,
    retention_ms: u64,
    skew_ms: u64,
    expire_at: Timestamp,
    /// The end of the first lease.
    least_awake_until: Timestamp,
    /// Members that were not added, since the table was full.
    pub refused: u64,
    /// Whether a peer has sent its list of members.
    pub has_list: bool,
    /// How often this replica has asked for that list outside a repair session.
    pub list_requests: u8,
}

/// A member heard within this time counts as awake whatever its lease says: its clock may be behind this one.
const HEARD_MS: u64 = 5_000;
/// How often expired records are dropped. Until then nothing shows them.
const EXPIRE_EVERY_MS: u64 = 10_000;

impl Members {
    /// An empty table.
    pub fn new(retention_ms: u64, skew_ms: u64) -> Self {
        Self {
            table: Directory::default(),
            sources: BTreeMap::new(),
            has_list: false,
            list_requests: 0,
            retention_ms,
            skew_ms,
            expire_at: Timestamp(0),
            least_awake_until: Timestamp(u64::MAX),
            refused: 0,
        }
    }

    /// Joins a record that the member itself sent. Gives whether that changed anything. Gossip about an expired member
    /// does not, since a record carries its own expiry.
    pub fn observe(&mut self, record: &Record, now: Timestamp) -> bool {
        self.join(&record.name, record.member(false), false, now)
    }

    /// The same for a record from another member.
    pub fn observe_told(&mut self, name: &str, member: Member<'_>, now: Timestamp) -> bool {
        self.join(name, member, true, now)
    }

    /// In a large cluster this is most of the work of a newcomer, so each record is searched for once.
    /// `tells_complete`: whether `complete` is known as well.
    fn join(&mut self, name: &str, member: Member<'_>, tells_complete: bool, now: Timestamp) -> bool {
        let awake_until = member.awake_until.min(now.plus_ms(LEASE_MAX_MS + self.skew_ms));
        let member = Member { awake_until, ..member };
        let is_expired = self.is_expired(awake_until, now);
        if !is_expired {
            self.least_awake_until = self.least_awake_until.min(awake_until);
        }
        match self.table.find(name) {
            Ok(at) => {
                let known = self.table.at(at);
                let is_news = !is_expired && member.order() > known.order();
                // What the member itself said is preferred. It is looked up only where that makes a difference.
                let has_told = || self.sources.get(name).is_some_and(|source| source.told.is_some());
                let is_believed = tells_complete && member.complete != known.complete && !has_told();
                let complete = if is_believed { member.complete } else { known.complete };
                if is_news {
                    self.table.set(at, Member { complete, ..member });
                } else {
                    self.table.set_complete(at, complete);
                }
                is_news
            }
            Err(at) if !is_expired && self.table.len() < MEMBERS_MAX => {
                self.table.insert(at, name, member);
                true
            }
            Err(_) => {
                self.refused += u64::from(!is_expired);
                false
            }
        }
    }

    /// Notes a frame of a member: whether it is complete, and its root, if that can be compared.
    pub fn heard(&mut self, name: &str, complete: bool, root: Option<Digest>, now: Timestamp) {
        if let Ok(at) = self.table.find(name) {
            self.table.set_complete(at, complete);
        }
        self.learn(name, |source| Source {
            told: root.or(source.told),
            is_combiner: source.is_combiner && root.is_none(),
            is_silent: false,
            heard_at: if root.is_some() { now } else { source.heard_at },
            steady_since: match source.heard_at {
                Timestamp(0) => source.steady_since,
                last if now.since_ms(last) <= HEARD_MS => source.steady_since,
                _ => now,
            },
            ..source
        });
    }

    /// Whether a frame of this member cannot have been on its way for so long: it has been heard all the time, or never before.
    pub fn is_heard_steadily(&self, name: &str, for_ms: u64, now: Timestamp) -> bool {
        self.sources.get(name).is_none_or(|source| {
            let is_present = source.heard_at == Timestamp(0) || now.since_ms(source.heard_at) <= HEARD_MS;
            is_present && now.since_ms(source.steady_since) >= for_ms
        })
    }

    /// Notes that this replica includes the state that a member had at this root.
    pub fn include(&mut self, name: &str, root: Digest) {
        // With a combiner the member may send no later root itself.
        self.learn(name, |source| Source { told: Some(root), included: Some(root), ..source });
    }

    /// Notes that a root was sent by a combiner. A combiner receives no roots of others, so it has to be asked while
    /// its root differs, even if its state is included here: the request shows it what it lacks.
    pub fn heard_combiner(&mut self, name: &str) {
        self.learn(name, |source| Source { included: None, is_combiner: true, ..source });
    }

    /// The latest root of a member that can be asked about it.
    pub fn told_by(&self, name: &str) -> Option<Digest> {
        self.sources.get(name).filter(|source| !source.is_silent).and_then(|source| source.told)
    }

    /// Notes that a member does not answer. It is not asked until it is heard again.
    pub fn silence(&mut self, name: &str) {
        self.learn(name, |source| Source { is_silent: true, ..source });
    }

    /// Changes the entry of a member, if the table has that member.
    fn learn(&mut self, name: &str, change: impl FnOnce(Source) -> Source) {
        if let Some(source) = self.sources.get_mut(name) {
            *source = change(*source);
            return;
        }
        let source = change(Source::default());
        if source != Source::default() && self.table.get(name).is_some() {
            self.sources.insert(name.to_owned(), source);
        }
    }

    /// Whether the latest root of a member was sent by it as combiner.
    pub fn is_combiner(&self, name: &str) -> bool {
        self.sources.get(name).is_some_and(|source| source.is_combiner)
    }

    /// The latest root of a member whose state this replica includes.
    pub fn included(&self, name: &str) -> Option<Digest> {
        self.sources.get(name)?.included
    }

    /// Marks members as included whose latest root satisfies `is_here`, but for combiners.
    pub fn include_where(&mut self, is_here: impl Fn(Digest) -> bool, mut with: impl FnMut(&str)) {
        for (name, source) in &mut self.sources {
            let Source { told, included, is_combiner, .. } = *source;
            if !is_combiner && told.is_some_and(|root| included != told && is_here(root)) {
                source.included = told;
                with(name);
            }
        }
    }

    /// Forgets all roots: those that matter will be sent again.
    pub fn forget_roots(&mut self) {
        self.sources.retain(|_, source| {
            source.told = None;
            source.heard_at = Timestamp(0);
            *source != Source::default()
        });
    }

    /// Awake members other than `own` that may have writes which a state with this root lacks, by name. `of_all`:
    /// including those that are not complete.
    pub fn with_news<'a>(
        &'a self,
        own: &'a str,
        own_root: Digest,
        of_all: bool,
        now: Timestamp,
    ) -> impl Iterator<Item = (&'a str, Member<'a>)> + 'a {
        let has_news = move |source: &Source| {
            let Source { told, included, is_silent, .. } = *source;
            !is_silent && told.is_some_and(|root| root != own_root && included != told)
        };
        let sources = self.sources.iter().filter(move |(name, source)| *name != own && has_news(source));
        let may_ask = move |member: Member<'_>, source: &Source| {
            let is_there = match self.presence(member, now) {
                Presence::Awake => true,
                Presence::Dormant => now.since_ms(source.heard_at) < HEARD_MS,
                Presence::Gone => false,
            };
            is_there && (of_all || member.complete)
        };
        sources.filter_map(move |(name, source)| {
            let member = self.get(name).filter(|member| may_ask(*member, source))?;
            Some((&**name, member))
        })
    }

    /// Forgets a member whose inbox is gone. A farewell is kept, or old gossip could bring its member back.
    pub fn forget(&mut self, name: &str) {
        if self.table.get(name).is_some_and(|member| !member.left) {
            self.table.remove(name);
            self.sources.remove(name);
        }
    }

    /// Drops expired records from time to time.
    pub fn expire(&mut self, now: Timestamp) {
        let is_pause = now < self.expire_at && self.expire_at <= now.plus_ms(EXPIRE_EVERY_MS);
        if is_pause || !self.is_expired(self.least_awake_until, now) {
            return;
        }
        self.expire_at = now.plus_ms(EXPIRE_EVERY_MS);
        let (retention_ms, skew_ms) = (self.retention_ms, self.skew_ms);
        self.table.retain(|member| !expired(member.awake_until, now, retention_ms, skew_ms));
        self.sources.retain(|name, _| self.table.get(name).is_some());
        let leases = self.table.iter().map(|(_, member)| member.awake_until);
        self.least_awake_until = leases.min().unwrap_or(Timestamp(u64::MAX));
    }

    fn is_expired(&self, awake_until: Timestamp, now: Timestamp) -> bool {
        expired(awake_until, now, self.retention_ms, self.skew_ms)
    }

    /// Whether a member is awake.
    pub fn presence(&self, member: Member<'_>, now: Timestamp) -> Presence {
        if member.left {
            Presence::Gone
        } else if now <= member.awake_until.plus_ms(self.skew_ms) {
            Presence::Awake
        } else {
            Presence::Dormant
        }
    }

    /// The member of this name.
    pub fn get(&self, name: &str) -> Option<Member<'_>> {
        self.table.get(name)
    }

    /// The members that are not expired, by name.
    pub fn current(&self, now: Timestamp) -> impl Iterator<Item = (&str, Member<'_>)> + '_ {
        self.table.iter().filter(move |(_, member)| !self.is_expired(member.awake_until, now))
    }

    /// A member that does not understand these formats, frozen ones included, if there is one.
    pub fn without(&self, formats: Formats, now: Timestamp) -> Option<&str> {
        if formats == Formats::default() {
            None
        } else {
            self.whose_host(|host| Formats::of_host(host).1 < formats, now)
        }
    }

    /// The same for one that does not understand folding, or holds it back.
    pub fn against_folding(&self, now: Timestamp) -> Option<&str> {
        self.whose_host(|host| !Formats::lets_fold(host), now)
    }

    fn whose_host(&self, lacks: impl Fn(&str) -> bool + Copy, now: Timestamp) -> Option<&str> {
        // Members share the texts of their hosts, so this is short.
        if !self.table.hosts().any(lacks) {
            return None;
        }
        self.current(now).find(|(_, member)| !member.left && lacks(member.host)).map(|(name, _)| name)
    }

    /// How many members the table holds.
    pub fn len(&self) -> usize {
        self.table.len()
    }

    /// Whether the table is empty.
    pub fn is_empty(&self) -> bool {
        self.table.len() == 0
    }

    /// The awake members other than `own`, by name.
    pub fn awake_peers<'a>(&'a self, own: &'a str, now: Timestamp) -> impl Iterator<Item = (&'a str, Member<'a>)> + 'a {
        // An expired member is never awake.
        let is_awake = move |member| self.presence(member, now) == Presence::Awake;
        self.table.iter().filter(move |(name, member)| is_awake(*member) && *name != own)
    }
}

fn expired(awake_until: Timestamp, now: Timestamp, retention_ms: u64, skew_ms: u64) -> bool {
    awake_until.plus_ms(retention_ms + skew_ms) < now
}

#[cfg(test)]
mod tests {
    use std::rc::Rc;

    use proptest::prelude::*;

    use super::*;
    use crate::config::is_name;

    const NOW: Timestamp = Timestamp(1_795_000_000_000);

    fn record(name: &str, incarnation: u64, left: bool, awake_until: Timestamp) -> Record {
        let [host, region, zone] = ["native", "eu", "a"].map(Rc::from);
        Record { name: name.to_owned(), incarnation, left, awake_until, host, region, zone }
    }

    proptest! {
        /// Whatever numbers records bring, in any order: the greatest counts, to the last bit.
        #[test]
        fn it_is_a_join(told in prop::collection::vec(
            (prop_oneof![0..3_u64, any::<u64>(), u64::MAX - 2..=u64::MAX], any::<bool>(), 0..3_u64), 1..9,
        )) {
            let mut members = Members::new(7_200_000, 2_000);
            for (incarnation, left, lease_ms) in &told {
                members.observe(&record("a", *incarnation, *left, NOW.plus_ms(*lease_ms)), NOW);
            }
            let (incarnation, left, lease_ms) = told.into_iter().max().expect("there is one");
            let greatest = record("a", incarnation, left, NOW.plus_ms(lease_ms));
            prop_assert_eq!(members.get("a").map(|member| member.record("a")), Some(greatest));
        }
    }

    #[test]
    fn a_name_tells_55_bits_of_chance() {
        assert_eq!([0, 1, u64::MAX].map(name_from), ["00000000000", "10000000000", "vvvvvvvvvvv"]);
        let names: std::collections::BTreeSet<String> = (0..55).map(|bit| name_from(1 << bit)).collect();
        assert!(names.len() == 55 && names.iter().all(is_name));
    }

    #[test]
    fn who_was_silent_may_have_been_held_up_for_as_long() {
        let mut members = Members::new(7_200_000, 2_000);
        let is_steady = |members: &Members, at: u64| members.is_heard_steadily("a", 15_000, NOW.plus_ms(at));
        assert!(is_steady(&members, 0), "of a newcomer nothing waited");
        members.observe(&record("a", 1, false, NOW.plus_ms(60_000)), NOW);
        for at in (0..20_000).step_by(2_000) {
            members.heard("a", true, Some(Digest([at, 1])), NOW.plus_ms(at));
            assert!(is_steady(&members, at));
        }
        assert!(!is_steady(&members, 40_000));
        members.heard("a", true, Some(Digest::default()), NOW.plus_ms(40_000));
        assert!(!is_steady(&members, 40_001), "what waited comes all at once");
    }

    #[test]
    fn whose_retention_is_over_is_neither_shown_nor_taken_in() {
        let mut members = Members::new(7_200_000, 2_000);
        assert!(members.observe(&record("a", 1, false, NOW), NOW));
        let last = NOW.plus_ms(7_202_000);
        assert_eq!(members.current(last).count(), 1);
        assert_eq!(members.current(last.plus_ms(1)).count(), 0);
        members.expire(last.plus_ms(1));
        assert!(members.is_empty());
        assert!(!members.observe(&record("a", 1, false, NOW), last.plus_ms(1)));
        assert!(members.is_empty());
    }

    #[test]
    fn who_is_of_an_earlier_version_is_named_until_it_is_gone() {
        let mut members = Members::new(7_200_000, 2_000);
        let told = |name: &str, host: &str| Record { host: host.into(), ..record(name, 1, false, NOW) };
        members.observe(&told("a", "native+1"), NOW);
        assert_eq!(members.without(Formats::WITH_ENDS, NOW), None);
        members.observe(&told("b", "lambda"), NOW);
        assert_eq!(members.without(Formats::WITH_ENDS, NOW), Some("b"));
        assert_eq!(members.without(Formats::default(), NOW), None);
        assert_eq!(members.without(Formats::WITH_ENDS, NOW.plus_ms(7_202_001)), None, "it is forgotten");
        members.observe(&Record { left: true, ..told("b", "lambda") }, NOW);
        assert_eq!(members.without(Formats::WITH_ENDS, NOW), None, "it has left");
    }

    #[test]
    fn news_are_with_those_that_told_another_root() {
        let [own, other] = [Digest([1, 1]), Digest([2, 2])];
        let mut members = Members::new(7_200_000, 2_000);
        for name in ["e", "d", "c", "b", "a"] {
            members.observe(&record(name, 1, name == "e", NOW), NOW);
            members.heard(name, true, Some(if name == "b" { own } else { other }), NOW);
        }
        members.heard("unknown", true, Some(other), NOW);
        let news = |members: &Members| -> Vec<String> {
            members.with_news("a", own, true, NOW).map(|(name, _)| name.to_owned()).collect()
        };
        assert_eq!(news(&members), ["c", "d"], "neither itself, nor one with the same root, nor one that has left");

        members.silence("c");
        assert_eq!(news(&members), ["d"]);
        members.heard("c", true, None, NOW);
        members.heard_combiner("d");
        members.include_where(|root| root == other, |_| ());
        assert_eq!(news(&members), ["d"], "a combiner is to be asked all the same");

        members.forget("d");
        members.observe(&record("d", 1, false, NOW), NOW);
        assert!(news(&members).is_empty() && !members.is_combiner("d"), "what was known of it is forgotten");
        assert!(members.awake_peers("a", NOW).map(|(name, _)| name).eq(["b", "c", "d"]));
    }
}
