//! RabbitMQ as a cluster uses it, in memory. A state machine: time is an argument, and there is no I/O, no lock and no chance.
//! The engine's bus, the experiments and the simulation are made of it, each with its own clock and its own accidents.
//!
//! | route | what becomes of a message |
//! |---|---|
//! | `everyone` | a copy goes into each inbox, and one into the log |
//! | `one(NAME)` | goes into that inbox; without one it is unroutable |
//! | `anyone` | those that serve this queue get its messages in turn |
//! | `combiner` | of those that serve this queue, the first gets all; the next is its successor |
//! | `log` | is kept to be read again; without a log it is unroutable |
//!
//! An inbox outlives its replica's link, and vanishes when nobody has consumed it for the retention. At its bound it drops the
//! oldest; `anyone` and `combiner` refuse what is new. What a replica has taken is its own until it acknowledges it, or until its
//! link ends: then it goes back to where it was in its queue.
//!
//! ```
//! use std::time::Duration;
//! use dayfly_host::memory_broker::{Bounds, Broker, Message, Route};
//!
//! let now = Duration::ZERO;
//! let mut broker = Broker::new(Bounds::default());
//! broker.attach(&"a", Duration::from_secs(60), now);
//! broker.publish(&Route::One("a"), &Message::new(b"hello", None), now, |_| 1);
//! assert_eq!(broker.ready(), ["a"]);
//! let delivery = broker.take(&"a", usize::MAX, now).expect("a message waits");
//! broker.acknowledge(&"a", &[delivery.tag], now);
//! ```

mod bounds;
mod broker;
mod log;
mod queue;

pub use bounds::Bounds;
pub use broker::{Broker, Counts, Delivery};
pub use dayfly_amqp::{Route, Source, Verdict};
pub use log::{ENTRY_OVERHEAD_BYTES, Log};
pub use queue::{MESSAGE_OVERHEAD_BYTES, Message};
