//! Units of metrics, and compact formatting of values for plots and tables.

use indicatif::HumanCount;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// Bytes, with decimal prefixes (1 MB is 1,000,000 bytes).
    Bytes,
    BytesPerSecond,
    Count,
    Milliseconds,
    Seconds,
    Percent,
    Dollars,
}

impl Unit {
    pub fn of(metric: &str) -> Self {
        match metric {
            _ if metric.contains("_bytes") => Self::Bytes,
            _ if metric.ends_with("_ms") => Self::Milliseconds,
            _ if metric.contains("_usd") => Self::Dollars,
            _ if metric.contains("_percent") => Self::Percent,
            _ => Self::Count,
        }
    }

    /// Formats `value` with this unit, usually to three significant digits.
    pub fn format(self, value: f64) -> String {
        match self {
            Self::Bytes => scaled(value, &["B", "kB", "MB", "GB", "TB"]),
            Self::BytesPerSecond => scaled(value, &["B/s", "kB/s", "MB/s", "GB/s", "TB/s"]),
            Self::Count if value.abs() < 100_000.0 && value.fract() == 0.0 && value >= 0.0 => {
                HumanCount(value as u64).to_string()
            }
            Self::Count => scaled(value, &["", "thousand", "million", "billion", "trillion"]),
            Self::Milliseconds if value >= 1_000.0 => format!("{} s", digits(value / 1_000.0)),
            Self::Milliseconds => format!("{} ms", digits(value)),
            Self::Seconds => format!("{} s", digits(value)),
            Self::Percent => format!("{} %", digits(value)),
            Self::Dollars => format!("${}", digits(value)),
        }
    }
}

fn scaled(value: f64, names: &[&str]) -> String {
    let (mut value, mut names) = (value, names.iter());
    let mut name = names.next().copied().unwrap_or_default();
    while value.abs() >= 999.5
        && let Some(next) = names.next()
    {
        (value, name) = (value / 1_000.0, *next);
    }
    format!("{} {name}", digits(value)).trim_end().to_owned()
}

/// Formats `value` to three significant digits, without trailing zeros after the decimal point.
fn digits(value: f64) -> String {
    if value == 0.0 {
        return "0".to_owned();
    }
    let fraction = (2.0 - value.abs().log10().floor()).clamp(0.0, 9.0) as usize;
    let text = format!("{value:.fraction$}");
    if text.contains('.') { text.trim_end_matches('0').trim_end_matches('.').to_owned() } else { text }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_have_three_significant_digits() {
        for (unit, value, expected) in [
            (Unit::Bytes, 0.0, "0 B"),
            (Unit::Bytes, 999.0, "999 B"),
            (Unit::Bytes, 999.9, "1 kB"),
            (Unit::Bytes, 41_600_000_000.0, "41.6 GB"),
            (Unit::BytesPerSecond, 1_234.0, "1.23 kB/s"),
            (Unit::Count, 21_000.0, "21,000"),
            (Unit::Count, 4_601_128.0, "4.6 million"),
            (Unit::Count, 0.5, "0.5"),
            (Unit::Milliseconds, 0.25, "0.25 ms"),
            (Unit::Milliseconds, 5_012.0, "5.01 s"),
            (Unit::Percent, 100.0, "100 %"),
            (Unit::Dollars, 0.001_234, "$0.00123"),
        ] {
            assert_eq!(unit.format(value), expected, "{unit:?} {value}");
        }
        assert_eq!(Unit::of("replica_memory_bytes_max"), Unit::Bytes);
        assert_eq!(Unit::of("convergence_p99_ms"), Unit::Milliseconds);
        assert_eq!(Unit::of("cost_usd_a_month"), Unit::Dollars);
        assert_eq!(Unit::of("frozen_percent_min"), Unit::Percent);
        assert_eq!(Unit::of("replica_entries_max"), Unit::Count);
    }
}
