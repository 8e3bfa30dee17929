//! Messages on their way into the component, and what is owed for them: an acknowledgement to the broker, or an answer to whoever
//! handed them in.
//!
//! A message of the queue `combiner` may be forgotten once the component is done with it (`effects.done-with`), since what was made of it
//! has been confirmed then. Until then the broker keeps it for the next combiner.

use std::collections::VecDeque;

use dayfly_amqp::Source;

use crate::host::Host;

/// How many messages the component takes in at once: enough that a call costs little a message.
pub const BATCH_MESSAGES_MAX: usize = 256;

/// How many bytes it takes in at once, unless it is one message: a call stays short, and what it takes for a moment the component keeps.
pub const BATCH_BYTES_MAX: usize = 128 << 10;

struct Message<H: Host> {
    body: H::Body,
    /// The queue that it came from, and its tag there; none: the host brought it by itself.
    from: Option<(Source, u64)>,
    /// Who waits until the component is done with it and with those before it.
    answer: Option<H::Answer>,
}

/// The messages of a replica.
pub(crate) struct Messages<H: Host> {
    arrived: VecDeque<Message<H>>,
    /// How many were taken in since the start, over all links.
    count: u64,
    /// Which of them are of `combiner` and not acknowledged, counted from 1, with their tags; ascending.
    combining: VecDeque<(u64, u64)>,
    /// Tags of others that were taken in: to be acknowledged once the effects of that are carried out.
    taken: Vec<u64>,
    /// Who waits for the component to be done, and with how many messages; ascending.
    waiting: VecDeque<(u64, H::Answer)>,
    /// With how many it is done.
    done_with: u64,
}

impl<H: Host> Default for Messages<H> {
    fn default() -> Self {
        Self {
            arrived: VecDeque::new(),
            count: 0,
            combining: VecDeque::new(),
            taken: Vec::new(),
            waiting: VecDeque::new(),
            done_with: 0,
        }
    }
}

impl<H: Host> Messages<H> {
    /// A queue delivered one.
    pub(crate) fn deliver(&mut self, source: Source, tag: u64, body: H::Body) {
        self.arrived.push_back(Message { body, from: Some((source, tag)), answer: None });
    }

    /// The host brought some, and waits until the component is done with them. They come after all that was taken in.
    pub(crate) fn hand_in(&mut self, bodies: Vec<H::Body>, answer: H::Answer) {
        let mut messages: Vec<_> = bodies.into_iter().map(|body| Message { body, from: None, answer: None }).collect();
        match messages.last_mut() {
            Some(last) => last.answer = Some(answer),
            None => self.waiting.push_back((self.count, answer)),
        }
        self.arrived.extend(messages);
    }

    /// The next ones that the component is to take in, and how many of them came from the inbox. Empty, if none wait.
    pub(crate) fn batch(&mut self) -> (Vec<H::Body>, usize) {
        let (mut batch, mut bytes, mut from_inbox) = (Vec::new(), 0, 0);
        while batch.len() < BATCH_MESSAGES_MAX
            && let Some(Message { body, from, answer }) = self.arrived.pop_front_if(|message| {
                bytes += H::body_bytes(&message.body);
                batch.is_empty() || bytes <= BATCH_BYTES_MAX
            })
        {
            self.count += 1;
            match from {
                Some((Source::Combiner, tag)) => self.combining.push_back((self.count, tag)),
                Some((source, tag)) => {
                    from_inbox += usize::from(source == Source::Inbox);
                    self.taken.push(tag);
                }
                None => self.waiting.extend(answer.map(|answer| (self.count, answer))),
            }
            batch.push(body);
        }
        (batch, from_inbox)
    }

    /// The component is done with so many from the first on. Gives the tags of what is to be acknowledged now.
    pub(crate) fn note_done(&mut self, count: u64) -> Vec<u64> {
        self.done_with = count;
        let mut tags = Vec::new();
        while let Some((_, tag)) = self.combining.pop_front_if(|(number, _)| *number <= count) {
            tags.push(tag);
        }
        tags.append(&mut self.taken);
        tags
    }

    /// One who need not wait any longer.
    pub(crate) fn answered(&mut self) -> Option<H::Answer> {
        self.waiting.pop_front_if(|(last, _)| *last <= self.done_with).map(|(_, answer)| answer)
    }

    /// The link is gone: what it brought comes again. What the host handed in stays.
    pub(crate) fn unlink(&mut self) {
        self.arrived.retain(|message| message.from.is_none());
        self.combining.clear();
        self.taken.clear();
    }

    /// Nothing will be made of any of them here: whoever waits for that is dropped.
    pub(crate) fn clear(&mut self) {
        self.unlink();
        self.arrived.clear();
        self.waiting.clear();
    }

    pub(crate) fn have_arrived(&self) -> bool {
        !self.arrived.is_empty()
    }

    /// How many wait for the component to be done.
    pub(crate) fn waiting(&self) -> usize {
        self.waiting.len() + self.arrived.iter().filter(|message| message.answer.is_some()).count()
    }
}
