//! Performs the runtime's commands on the broker connection, and reports the broker's events.

use std::mem::take;
use std::sync::Arc;
use std::time::Duration;

use dayfly_amqp::session::{SessionDelivery, SessionEvent};
use dayfly_driver::SETTLE_MAX;
use dayfly_runtime::HostRuntime;
use dayfly_runtime::native::{LinkCommand, NativeLink};
use futures_util::future::OptionFuture;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::log_replay::LogReplay;
use crate::broker::{Attachment, BoxFuture, Broker, BrokerError, Delivery, Link, LinkEvent, PROBE_MAX};
use crate::contract::{Config, Convert};

/// Timeout of a connection attempt, in case the broker accepts the socket but never responds.
const ATTACH_MAX: Duration = Duration::from_secs(20);

/// The result of a connection attempt.
struct Attempt {
    /// The link, and the number of peers that can serve a bootstrap if they were counted.
    result: Result<(Box<dyn Link>, Option<usize>), BrokerError>,
    /// Whether the broker may have lost its log. Even a failed attempt may have recreated the
    /// missing queues, in which case the next one would not notice the loss.
    log_may_be_lost: bool,
}

pub(super) struct Connection {
    broker: Arc<dyn Broker>,
    attachment: Attachment,
    is_first_attempt: bool,
    /// Whether the replica has yet to start, and will then look for peers.
    counts_servers: bool,
    link: Option<Box<dyn Link>>,
    attaching: Option<BoxFuture<'static, Attempt>>,
    counting: Option<JoinHandle<Option<usize>>>,
    replay: LogReplay,
}

impl Connection {
    pub(super) fn new(broker: Arc<dyn Broker>, name: &str, config: &Config) -> Self {
        Self {
            replay: LogReplay::new(Arc::clone(&broker), name, config.log_bytes),
            broker,
            attachment: Attachment { name: name.to_owned(), retention_ms: config.retention_ms },
            is_first_attempt: true,
            counts_servers: config.bootstrap_ms > 0,
            link: None,
            attaching: None,
            counting: None,
        }
    }

    pub(super) fn note_alarm(&self, host: &mut HostRuntime) {
        if let Some(state) = host.link() {
            state.blocked = self.link.as_ref().and_then(|link| link.blocked());
            state.has_alarm = self.link.as_ref().is_some_and(|link| link.has_alarm());
        }
    }

    pub(super) async fn perform(&mut self, commands: Vec<LinkCommand>, host: &mut HostRuntime) {
        for command in commands {
            let Some(state) = host.link() else { return };
            let blocks = matches!(command, LinkCommand::Disconnect(_) | LinkCommand::Retire | LinkCommand::Probe);
            match (command, &mut self.link) {
                (LinkCommand::Connect, _) => self.connect(),
                (LinkCommand::Disconnect(limit), _) => state.is_abandoned |= !self.close(limit, |it| it.detach()).await,
                (LinkCommand::Retire, _) => _ = self.close(SETTLE_MAX, |it| it.retire()).await,
                (LinkCommand::Abandon, _) => state.events.extend(self.link.take().map(|it| failure(it.abandon()))),
                (LinkCommand::Probe, _) => self.probe(state).await,
                (LinkCommand::CountServers, _) => self.count_servers(),
                (LinkCommand::ReadLog(cursor), _) => self.replay.read_from(cursor),
                (LinkCommand::Publish(frames, replayed), Some(link)) => {
                    link.set_replayed(replayed);
                    link.publish(frames.convert());
                }
                (LinkCommand::Acknowledge(tags), Some(link)) => link.acknowledge(&tags),
                (LinkCommand::ServeAnyone(serves), Some(link)) => link.serve_anyone(serves),
                (LinkCommand::Publish(..) | LinkCommand::Acknowledge(_) | LinkCommand::ServeAnyone(_), None) => {}
            }
            if blocks {
                host.note_running();
            }
        }
    }

    fn connect(&mut self) {
        let (broker, attachment) = (Arc::clone(&self.broker), self.attachment.clone());
        let (is_first, counts_servers) = (take(&mut self.is_first_attempt), take(&mut self.counts_servers));
        self.attaching = Some(Box::pin(async move {
            let mut log_may_be_lost = false;
            let attach = async {
                log_may_be_lost = broker.may_have_lost_log((!is_first).then_some(&attachment.name)).await?;
                let link = broker.attach(attachment).await?;
                Ok((link, if counts_servers { broker.servers().await } else { None }))
            };
            let result = timeout(ATTACH_MAX, attach).await.unwrap_or_else(|_| Err(no_response(ATTACH_MAX)));
            Attempt { result, log_may_be_lost }
        }));
    }

    /// Returns whether the connection was closed within the `limit`.
    async fn close(&mut self, limit: Duration, close: fn(Box<dyn Link>) -> BoxFuture<'static, ()>) -> bool {
        (self.attaching, self.counting) = (None, None);
        timeout(limit, OptionFuture::from(self.link.take().map(close))).await.is_ok()
    }

    async fn probe(&mut self, state: &mut NativeLink) {
        if let Some(link) = &mut self.link
            && timeout(2 * PROBE_MAX, link.probe()).await.is_err()
        {
            self.link = None;
            state.events.push_back(failure(no_response(2 * PROBE_MAX)));
        }
    }

    fn count_servers(&mut self) {
        let broker = Arc::clone(&self.broker);
        // An unpolled future could hold the lock of a shared connection pool.
        self.counting.get_or_insert_with(|| tokio::spawn(async move { broker.servers().await }));
    }

    /// Waits for the broker's next event, and adds it to `state`. This method is cancel safe.
    pub(super) async fn receive(&mut self, state: Option<&mut NativeLink>, reads_log: bool) {
        let Some(state) = state else { return std::future::pending().await };
        tokio::select! {
            Some(attempt) = OptionFuture::from(self.attaching.as_mut()) => self.finish_attempt(attempt, state),
            Some(event) = OptionFuture::from(self.link.as_mut().map(|link| link.next())) => self.report(event, state),
            Some(servers) = OptionFuture::from(self.counting.as_mut()) => {
                self.counting = None;
                state.events.extend(servers.ok().flatten().map(|count| SessionEvent::Servers(saturate(count))));
            }
            read = self.replay.next(), if reads_log => match read {
                Ok(event) => state.events.push_back(event),
                // A broker node that was added later has no copy of the log. A new connection goes
                // to the next address, and gives the combiner's role to another replica.
                Err(refusal) => if let Some(link) = self.link.take() {
                    link.abandon();
                    state.events.push_back(failure(refusal));
                },
            },
            else => std::future::pending().await,
        }
    }

    fn finish_attempt(&mut self, Attempt { result, log_may_be_lost }: Attempt, state: &mut NativeLink) {
        self.attaching = None;
        state.doubts_log |= log_may_be_lost;
        state.events.push_back(result.map_or_else(failure, |(link, servers)| {
            let backlog = saturate(self.link.insert(link).backlog());
            SessionEvent::Ready { backlog, servers: servers.map_or(0, saturate) }
        }));
    }

    fn report(&mut self, event: LinkEvent, NativeLink { events, .. }: &mut NativeLink) {
        match event {
            LinkEvent::Settled(receipts) => {
                events.push_back(SessionEvent::Settled(receipts.iter().map(|it| (it.id, it.verdict.into())).collect()));
            }
            LinkEvent::Delivered(deliveries) => events.extend(deliveries.into_iter().map(delivered)),
            LinkEvent::Broken(error) => {
                self.link = None;
                events.push_back(failure(error));
            }
        }
    }
}

fn delivered(Delivery { tag, source, body, redelivered }: Delivery) -> SessionEvent {
    SessionEvent::Delivered(SessionDelivery { tag, source, body: body.into(), redelivered, stored_with: None })
}

fn failure(error: BrokerError) -> SessionEvent {
    match error {
        BrokerError::Unreachable(reason) => SessionEvent::Broken(reason),
        BrokerError::Refused(reason) => SessionEvent::Refused(reason),
        BrokerError::TakenOver => SessionEvent::TakenOver,
    }
}

fn no_response(limit: Duration) -> BrokerError {
    BrokerError::Unreachable(format!("no response within {} s", limit.as_secs()))
}

fn saturate(count: usize) -> u32 {
    u32::try_from(count).unwrap_or(u32::MAX)
}
