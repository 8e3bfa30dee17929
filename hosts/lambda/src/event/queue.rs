//! Parses events from Lambda's RabbitMQ event source, which groups base64-encoded messages by
//! queue.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde_json::Value;

use super::MessageBatch;

#[derive(Deserialize)]
struct Queues {
    #[serde(rename = "rmqMessagesByQueue")]
    by_queue: BTreeMap<String, Vec<QueueMessage>>,
}

#[derive(Deserialize)]
struct QueueMessage {
    data: String,
}

/// Decodes the message bodies. A message with invalid base64 is counted and skipped, because
/// failing the event would make the event source redeliver it forever.
pub(super) fn read(event: Value) -> Result<MessageBatch, String> {
    let queues: Queues = serde_json::from_value(event).map_err(|error| format!("malformed queue event: {error}"))?;
    let mut messages = MessageBatch { bodies: Vec::new(), broken: 0 };
    for message in queues.by_queue.into_values().flatten() {
        match STANDARD.decode(message.data) {
            Ok(body) => messages.bodies.push(body),
            Err(_) => messages.broken += 1,
        }
    }
    Ok(messages)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn bodies_are_read_from_all_queues() {
        let event = json!({
            "eventSource": "aws:rmq",
            "eventSourceArn": "arn:aws:mq:us-east-1:111122223333:broker:frames:b-1",
            "rmqMessagesByQueue": {
                "dayfly.c.combiner::/": [
                    {"basicProperties": {"contentType": null, "deliveryMode": 1}, "redelivered": false, "data": "AQI="},
                    {"basicProperties": {}, "redelivered": true, "data": "not base64"}
                ],
                "other::/": [{"data": ""}]
            }
        });
        assert_eq!(read(event), Ok(MessageBatch { bodies: vec![vec![1, 2], vec![]], broken: 1 }));
        let broken = read(json!({"rmqMessagesByQueue": {"q": [{}]}})).expect_err("no data");
        assert!(broken.contains("missing field `data`"), "{broken}");
    }
}
