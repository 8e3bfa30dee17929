//! What the broker takes to confirm a message, without any of ours in between.

use std::time::Instant;

use anyhow::{Result, anyhow, ensure};
use futures_util::StreamExt;
use lapin::options::{
    BasicAckOptions, BasicConsumeOptions, BasicPublishOptions, ConfirmSelectOptions, QueueDeclareOptions,
    QueueDeleteOptions,
};
use lapin::types::FieldTable;
use lapin::uri::AMQPUri;
use lapin::{BasicProperties, Channel, Confirmation, Connection, ConnectionProperties};
use tokio::runtime::Runtime;

use crate::contest::median;

/// How many are published in a round, one after the other.
const MESSAGES: usize = 200;
/// As long as a frame with one write.
pub const BYTES: usize = 150;
/// A message that is written to disk.
pub const PERSISTENT: u8 = 2;
/// Durable.
const QUEUES: [&str; 2] = ["dayfly-bench-kept", "dayfly-bench-delivered"];

pub fn address_of(broker: &str) -> Result<AMQPUri> {
    let mut address: AMQPUri = broker.parse().map_err(|reason| anyhow!("this is no URL of a broker: {reason}"))?;
    if address.vhost.is_empty() {
        "/".clone_into(&mut address.vhost);
    }
    Ok(address)
}

/// A connection to the broker, and a queue on it.
pub struct Bare {
    runtime: Runtime,
    channel: Channel,
    queue: &'static str,
    /// Closed when it is dropped.
    _connection: Connection,
}

impl Bare {
    /// Makes the queue; `is_delivered`: and takes what comes to it, over the same connection.
    pub fn open(broker: &str, is_delivered: bool) -> Result<Self> {
        let queue = QUEUES[usize::from(is_delivered)];
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
        let address = address_of(broker)?;
        let (connection, channel) = runtime.block_on(async {
            let connection = Connection::connect_uri(address, ConnectionProperties::default()).await?;
            let channel = connection.create_channel().await?;
            channel.confirm_select(ConfirmSelectOptions::default()).await?;
            let durable = QueueDeclareOptions { durable: true, ..QueueDeclareOptions::default() };
            channel.queue_declare(queue.into(), durable, FieldTable::default()).await?;
            if is_delivered {
                let options = BasicConsumeOptions::default();
                let consuming = connection.create_channel().await?;
                let mut consumer =
                    consuming.basic_consume(queue.into(), "".into(), options, FieldTable::default()).await?;
                tokio::spawn(async move {
                    while let Some(Ok(delivery)) = consumer.next().await {
                        // If the connection is gone, so is the consumer.
                        let _ = delivery.ack(BasicAckOptions::default()).await;
                    }
                });
            }
            anyhow::Ok((connection, channel))
        })?;
        Ok(Self { runtime, channel, queue, _connection: connection })
    }

    /// How long it takes for one message, in milliseconds.
    pub fn publish_ms(&self) -> Result<f64> {
        self.runtime.block_on(async {
            let mut times = Vec::new();
            for _ in 0..MESSAGES {
                let began = Instant::now();
                let properties = BasicProperties::default().with_delivery_mode(PERSISTENT);
                let options = BasicPublishOptions::default();
                let published =
                    self.channel.basic_publish("".into(), self.queue.into(), options, &[0; BYTES], properties);
                let confirm = published.await?.await?;
                ensure!(matches!(confirm, Confirmation::Ack(None)), "the broker did not take a message: {confirm:?}");
                times.push(began.elapsed().as_secs_f64() * 1e3);
            }
            Ok(median(times.into_iter()))
        })
    }

    /// Leaves nothing on the broker.
    pub fn close(self) -> Result<()> {
        self.runtime.block_on(self.channel.queue_delete(self.queue.into(), QueueDeleteOptions::default()))?;
        Ok(())
    }
}
