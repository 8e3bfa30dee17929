//! Checks docs/reference/broker-protocol.md against the definitions in this crate.

use crate::*;

const PAGE: &str = include_str!("../../../docs/reference/broker-protocol.md");

// Distinct values for the page's placeholders.
const LOG: u64 = 48 << 20;
const SEGMENT: u64 = LOG / 16;
const RETENTION: u64 = 7;
const INBOX: u64 = 8;
const TIME: u64 = 9;

fn names() -> Names {
    Names::new("c").expect("it is a name")
}

#[track_caller]
pub(crate) fn assert_documented(text: &str) {
    let text = text.replace("dayfly.c.", "dayfly.CLUSTER.");
    let page = PAGE.split_whitespace().collect::<Vec<_>>().join(" ");
    assert!(page.contains(&text), "docs/reference/broker-protocol.md should contain: {text}");
}

pub(crate) fn yes_no(flag: bool) -> &'static str {
    if flag { "yes" } else { "no" }
}

fn listed(arguments: &[(&str, Argument)]) -> String {
    let shown = |argument: &Argument| match argument {
        Argument::Number(LOG) => "LOG".to_owned(),
        Argument::Number(SEGMENT) => "SEGMENT".to_owned(),
        Argument::Number(RETENTION) => "RETENTION".to_owned(),
        Argument::Number(INBOX) => "INBOX".to_owned(),
        Argument::Number(TIME) => "TIME".to_owned(),
        Argument::Number(number) => number.to_string(),
        Argument::NoLimit => "-1".to_owned(),
        Argument::Word(word) => (*word).to_owned(),
        Argument::Flag(flag) => flag.to_string(),
    };
    let entries: Vec<_> = arguments.iter().map(|(name, value)| format!("`{name}={}`", shown(value))).collect();
    if entries.is_empty() { "none".to_owned() } else { entries.join(", ") }
}

#[test]
fn queues_are_documented() {
    let bounds = Bounds { log_bytes: LOG, inbox_bytes: INBOX, ..Bounds::default() };
    let mut queues = Queue::shared(&names(), &bounds);
    queues.push(Queue::inbox(&names(), "NAME", &bounds, RETENTION));
    let row = |queue: &Queue| {
        format!("| `{}` | {} | {} |", queue.name, yes_no(queue.hears_everyone), listed(&queue.arguments))
    };
    assert_documented(&queues.iter().map(row).collect::<Vec<_>>().join(" "));
    assert_documented(&format!("by default {}.", Bounds::default().inbox_bytes));
    let [least, most] =
        [1, u64::MAX].map(|log_bytes| match Queue::shared(&names(), &Bounds { log_bytes, ..bounds })[2].arguments[2] {
            ("x-stream-max-segment-size-bytes", Argument::Number(bytes)) => bytes,
            other => panic!("{other:?} is not the segment size"),
        });
    assert_documented(&format!(
        "divided by {} and rounded down, but at least {least} and at most {most}.",
        LOG / SEGMENT
    ));
}

#[test]
fn queue_type_fallbacks_are_documented() {
    for word in QueueType::WORDS {
        let queue_type = QueueType::of_word(word);
        let queue = Queue { name: String::new(), arguments: Vec::new(), queue_type, hears_everyone: false };
        for version in ["3", "4"] {
            let ways = queue.ways(DeliveryLimit::unlimited_on("RabbitMQ", version));
            let cells: Vec<_> = ways.iter().map(|way| listed(way)).collect();
            assert_documented(&format!("| {word} | {version} | {} |", cells.join(" | ")));
        }
    }
}

#[test]
fn publish_flags_are_documented() {
    let cell = |text: &str| if text.is_empty() { "empty".to_owned() } else { format!("`{text}`") };
    for (label, route) in [
        ("everyone", Route::Everyone),
        ("one(NAME)", Route::One("NAME")),
        ("anyone", Route::Anyone),
        ("combiner", Route::Combiner),
        ("log", Route::Log),
    ] {
        let [plain, expiring] =
            [None, Some(1)].map(|ttl_ms| Publication::new(route, ttl_ms, &names(), true).expect("the log is enabled"));
        let (exchange, key, mandatory) = (cell(&plain.exchange), cell(&plain.key), yes_no(plain.mandatory));
        let (mode, ttl_mode) = (plain.delivery_mode(), expiring.delivery_mode());
        assert_documented(&format!("| `{label}` | {exchange} | {key} | {mandatory} | {mode} | {ttl_mode} |"));
    }
}

#[test]
fn consumers_are_documented() {
    let priority = listed(&Queue::inbox_consumer(&Birth { ms: TIME, random: 0 }));
    assert_documented(&format!("| inbox | {PREFETCH} | {priority} |"));
    assert_documented(&format!("| `combiner` | {PREFETCH} | none |"));
    assert_documented(&format!("| `anyone` | {ANYONE_PREFETCH} | none |"));
    assert_documented(&format!("| log | {LOG_PREFETCH} | {} |", listed(&LogSeek::Next.arguments())));
    assert_documented(&format!("the header `{}` came", FORWARDING_HEADERS.join("` or `")));
    assert_documented(&format!("for at most {} ms", TAKE_OVER_MAX.as_millis()));
}
