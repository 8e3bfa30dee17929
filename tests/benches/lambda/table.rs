//! Formats the results of the Lambda benchmark as text.

use std::fmt::Write;

use dayfly_tests::platform::ProcessMemory;

use crate::LambdaBenchReport;
use crate::hour::{HourlyCost, MEMORY_MIB, REPLICAS};

const LABEL_WIDTH: usize = 40;
const COLUMN_WIDTH: usize = 10;

/// A row of the cost table: its label and the function that formats a cell.
type CostRow = (&'static str, fn(&HourlyCost) -> String);

/// Renders all results.
pub fn table(report: &LambdaBenchReport) -> String {
    let mut text = String::new();
    let format_load = |load: Option<f64>| load.map_or_else(|| "unknown".to_owned(), |load| format!("{load:.1}"));
    let [before, after] = report.load_average;
    // Writing to a `String` cannot fail.
    let _ = writeln!(
        text,
        "\nThe packaged function on {} cores. Load average: {} before, {} after.\n",
        report.cores,
        format_load(before),
        format_load(after)
    );
    let mut line = |label: &str, value: String| {
        let _ = writeln!(text, "{label:<LABEL_WIDTH$} {value}");
    };
    if let Some(bytes) = report.zip_bytes {
        line("zip", format!("{:.2} MB", bytes as f64 / 1e6));
    }
    if let Some(start) = &report.start {
        let times = format!("p50 {:.1} ms, max {:.1} ms of {} runs", start.p50_ms, start.max_ms, start.runs);
        line("process start to first event request", times);
        line("memory after startup", memory(start.memory));
    }
    if let Some(usage) = &report.memory {
        line("memory after the first write", memory(usage.first_write));
        line(&format!("memory with {} entries", usage.entries), memory(usage.loaded));
    }
    if report.hours.is_empty() {
        return text;
    }
    let _ = writeln!(
        text,
        "\n{REPLICAS} replicas of {MEMORY_MIB} MiB on x86-64, each invoked once a minute with a write. Measured \
         for {} s.",
        report.hours[0].window_s
    );
    let lines: [CostRow; 9] = [
        ("linger after the response", |hour| hour.shown.to_owned()),
        ("invocations", |hour| hour.counted.requests.to_string()),
        ("response time, p50, ms", |hour| format!("{:.1}", hour.answer_p50_ms)),
        ("response time, max, ms", |hour| format!("{:.1}", hour.answer_max_ms)),
        ("billed per invocation, ms", |hour| format!("{:.0}", hour.billed_ms_each)),
        ("GB-s per hour", |hour| format!("{:.1}", hour.hour_gb_s)),
        ("requests per hour", |hour| format!("{:.0}", hour.hour_requests)),
        ("USD per hour", |hour| format!("{:.6}", hour.hour_usd)),
        ("USD per month, without the free tier", |hour| format!("{:.2}", hour.month_usd)),
    ];
    for (label, cell) in lines {
        let _ = write!(text, "{label:<LABEL_WIDTH$}");
        for hour in &report.hours {
            let _ = write!(text, " {:>COLUMN_WIDTH$}", cell(hour));
        }
        text.push('\n');
    }
    text
}

fn memory(memory: ProcessMemory) -> String {
    let mib = |kib: u64| kib as f64 / 1_024.0;
    format!("{:.1} MiB resident, {:.1} MiB peak", mib(memory.resident_kib), mib(memory.peak_kib))
}
