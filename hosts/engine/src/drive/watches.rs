//! Reads whose clients wait for another answer. Who asks the same shares a watch, and gets the same bytes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dayfly_driver::Disclosure;
use dayfly_events::tag_of;
use tokio::sync::oneshot::error::TryRecvError;
use tokio::sync::watch;
use tokio::time::Instant;

use super::stored::SaveOutcome;
use super::{Drive, End, not_stored, nothing};
use crate::checkpoint::VaultError;
use crate::contract::{Request, Response};
use crate::instance::Instance;
use crate::lost::Lost;
use crate::options::Confirm;

/// How often reads are asked again of a component that does not tell which have changed; and how often it is asked otherwise, since
/// members come and go by time.
const ASK_EVERY: Duration = Duration::from_millis(100);
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// How long an answer stands at least, for each client that gets it: so however fast a value changes, most of the time is left to
/// other requests.
const PACE: Duration = Duration::from_micros(30);
/// A read that takes longer to evaluate is costly. Such reads take turns, and each is followed by a
/// pause of this many times its duration: together they get a fifth of the replica's time.
const COSTLY: Duration = Duration::from_millis(2);
const PAUSE_FACTOR: u32 = 4;
/// How long a watch waits before it is evaluated again, after its response could not be stored.
const RETRY_AFTER: Duration = Duration::from_secs(1);

/// The answers to a read, as they change.
#[derive(Debug)]
pub struct Watched(watch::Receiver<Option<Arc<Response>>>);

impl Watched {
    /// The latest answer, once there is one that was not given yet; the first time at once. Answers that came and went meanwhile are
    /// left out. `None`: the replica was frozen or has ended, so another may know more.
    pub async fn next(&mut self) -> Option<Arc<Response>> {
        self.0.changed().await.ok()?;
        self.0.borrow_and_update().clone()
    }
}

/// A read that clients watch.
struct Read {
    request: Request,
    /// The component's number for it.
    watch: u64,
    /// The last published response. No client is notified before there is one.
    answers: watch::Sender<Option<Arc<Response>>>,
    /// The next response, while it waits for a save. The read is not evaluated again meanwhile.
    held: Option<Held>,
    /// The answer may be another.
    is_due: bool,
    /// It is not asked again before.
    stands_until: Instant,
    is_costly: bool,
}

/// A response that must not be published before the state that it shows is stored.
struct Held {
    response: Response,
    stored: SaveOutcome,
    replica: String,
}

impl Read {
    /// Whether it is to be evaluated again, once `stands_until` has passed.
    fn is_stale(&self) -> bool {
        self.is_due && self.held.is_none()
    }

    /// Publishes the held response if its save has succeeded, or an error if that has failed.
    fn release(&mut self) {
        let Some(held) = &mut self.held else { return };
        let outcome = match held.stored.try_recv() {
            Err(TryRecvError::Empty) => return,
            Err(TryRecvError::Closed) => Err(VaultError("the replica dropped its state".to_owned())),
            Ok(outcome) => outcome,
        };
        let Some(Held { mut response, replica, .. }) = self.held.take() else { return };
        if let Err(VaultError(reason)) = outcome {
            response = not_stored(&replica, Disclosure::Observation, &reason);
            (self.is_due, self.stands_until) = (true, Instant::now() + RETRY_AFTER);
        }
        self.answers.send_replace(Some(Arc::new(response)));
    }
}

#[derive(Default)]
pub(super) struct Watches {
    /// By what is asked.
    reads: BTreeMap<String, Read>,
    looked_at: Option<Instant>,
    /// No costly read is evaluated again before.
    paused_until: Option<Instant>,
}

/// What tells reads apart.
fn key(request: &Request) -> String {
    format!("{} {}?{} {:?} {:?}", request.method, request.path, request.query, request.headers, request.body)
}

impl Watches {
    /// All who wait are to ask another replica.
    pub(super) fn clear(&mut self) {
        self.reads.clear();
    }

    /// Publishes the held responses whose saves have finished.
    pub(super) fn release(&mut self) {
        self.reads.values_mut().for_each(Read::release);
    }

    /// When a read is to be evaluated again; `None` if it is up to date or waits for a save.
    fn ready_at(&self, read: &Read) -> Option<Instant> {
        read.is_stale()
            .then_some(read.stands_until)
            .map(|at| at.max(self.paused_until.filter(|_| read.is_costly).unwrap_or(at)))
    }

    /// When to look again, whatever happens until then.
    pub(super) fn due(&self) -> Option<Instant> {
        let paced = self.reads.values().filter_map(|read| self.ready_at(read));
        let look = self.looked_at.filter(|_| !self.reads.is_empty()).map(|at| at + LOOK_EVERY);
        paced.chain(look).min()
    }

    /// The replica goes on in another instance, which knows of no watch.
    pub(super) fn renew(&mut self, instance: &mut Instance) -> Result<(), Lost> {
        for read in self.reads.values_mut() {
            read.watch = instance.watch(&read.request)?.unwrap_or_default();
            read.is_due = true;
        }
        Ok(())
    }
}

impl Drive {
    /// Watches a read for one more client.
    pub(super) fn watch(&mut self, request: Request) -> Result<Watched, End> {
        let key = key(&request);
        let (mut answers, may_be_stale) = match self.watches.reads.get_mut(&key) {
            Some(read) => {
                read.release();
                // This client may have seen a newer state while the published response was held.
                (read.answers.subscribe(), self.options.confirm == Confirm::Stored && read.held.is_none())
            }
            None => {
                // Before it is asked, so that no change falls between.
                let watch = self.instance.watch(&request)?.unwrap_or_default();
                let (answers, first) = watch::channel(None);
                let read = Read {
                    request,
                    watch,
                    answers,
                    held: None,
                    is_due: false,
                    stands_until: Instant::now(),
                    is_costly: false,
                };
                self.watches.reads.insert(key.clone(), read);
                self.watches.looked_at.get_or_insert_with(Instant::now);
                (first, true)
            }
        };
        if may_be_stale {
            self.evaluate(&key, Instant::now())?;
        }
        if self.watches.reads.get(&key).is_some_and(|read| read.held.is_none()) {
            answers.mark_changed();
        }
        Ok(Watched(answers))
    }

    /// Gives those who wait the answers that have changed.
    pub(super) fn tell_watchers(&mut self) -> Result<(), End> {
        if self.watches.reads.is_empty() {
            return Ok(());
        }
        let now = Instant::now();
        match self.instance.changed()? {
            Some(changed) => {
                self.watches.looked_at = Some(now);
                if !changed.is_empty() {
                    let reads = self.watches.reads.values_mut();
                    reads.filter(|read| changed.binary_search(&read.watch).is_ok()).for_each(|read| read.is_due = true);
                }
            }
            None if self.watches.looked_at.is_none_or(|at| now - at >= ASK_EVERY) => {
                self.watches.looked_at = Some(now);
                self.watches.reads.values_mut().for_each(|read| read.is_due = true);
            }
            None => {}
        }
        let is_ready = |watches: &Watches, read: &Read| watches.ready_at(read).is_some_and(|at| at <= now);
        let due = self.watches.reads.iter().filter(|(_, read)| is_ready(&self.watches, read));
        let mut due: Vec<(Instant, String)> = due.map(|(key, read)| (read.stands_until, key.clone())).collect();
        // The read that has waited longest comes first, in case a costly one pauses the others.
        due.sort_unstable();
        for (_, key) in due {
            let Some(read) = self.watches.reads.get(&key).filter(|read| is_ready(&self.watches, read)) else {
                continue;
            };
            if read.answers.receiver_count() == 0 {
                let watch = read.watch;
                self.watches.reads.remove(&key);
                self.instance.unwatch(watch)?;
                continue;
            }
            self.evaluate(&key, now)?;
        }
        Ok(())
    }

    /// Evaluates a watched read. A changed response is published, or held until it is stored.
    fn evaluate(&mut self, key: &str, now: Instant) -> Result<(), End> {
        let Some(request) = self.watches.reads.get(key).map(|read| read.request.clone()) else { return Ok(()) };
        let began = Instant::now();
        let response = self.look(&request)?;
        let took = began.elapsed();
        let Some(read) = self.watches.reads.get_mut(key) else { return Ok(()) };
        (read.is_due, read.is_costly, read.stands_until) = (false, took > COSTLY, read.stands_until.max(now));
        if read.is_costly {
            self.watches.paused_until = self.watches.paused_until.max(Some(began + took * (1 + PAUSE_FACTOR)));
        }
        if read.answers.borrow().as_ref().is_some_and(|published| is_same(published, &response)) {
            return Ok(());
        }
        if read.answers.borrow().is_some() {
            read.stands_until = now + PACE * u32::try_from(read.answers.receiver_count()).unwrap_or(u32::MAX);
        }
        let stored = self.disclosure(&request, &response).map(|_| self.request_save());
        let Some(read) = self.watches.reads.get_mut(key) else { return Ok(()) };
        match stored {
            Some(stored) => read.held = Some(Held { response, stored, replica: self.attachment.name.clone() }),
            None => drop(read.answers.send_replace(Some(Arc::new(response)))),
        }
        Ok(())
    }

    /// Asks the component for those who wait.
    fn look(&mut self, request: &Request) -> Result<Response, End> {
        let mut response = self.instance.invoke(request)?;
        let effects = std::mem::replace(&mut response.effects, nothing());
        self.take(effects);
        Ok(response)
    }
}

/// Whether two answers say the same.
fn is_same(one: &Response, other: &Response) -> bool {
    let is_incomplete = |response: &Response| response.headers.iter().any(|(name, _)| name == "dayfly-complete");
    one.status == other.status
        && is_incomplete(one) == is_incomplete(other)
        && match (tag_of(&one.headers), tag_of(&other.headers)) {
            (Some(one), Some(other)) => one == other,
            _ => one.body == other.body,
        }
}
