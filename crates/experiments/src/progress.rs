//! Formats the progress line that is shown while an experiment runs.

/// Formats the simulated time, the elapsed real time, and an estimate of the remaining time at the
/// average speed so far.
pub(super) fn progress_line(virtual_s: f64, total_s: f64, real_s: f64, replicas: usize) -> String {
    let left = if virtual_s > 0.0 {
        format!("about {} left", format_duration(real_s / virtual_s * (total_s - virtual_s)))
    } else {
        "time left unknown".to_owned()
    };
    let (virtual_time, total, real) = (format_duration(virtual_s), format_duration(total_s), format_duration(real_s));
    format!("{virtual_time} of {total} simulated, {replicas} replicas, {real} real, {left}")
}

fn format_duration(seconds: f64) -> String {
    let whole = seconds.max(0.0).round() as u64;
    match whole {
        0..3_600 => format!("{}:{:02} min", whole / 60, whole % 60),
        _ => format!("{}:{:02} h", whole / 3_600, whole / 60 % 60),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_line_shows_times_and_estimate() {
        let line = progress_line(600.0, 1_800.0, 30.0, 1_024);
        assert_eq!(line, "10:00 min of 30:00 min simulated, 1024 replicas, 0:30 min real, about 1:00 min left");
        assert!(progress_line(0.0, 7_320.0, 1.0, 0).contains("of 2:02 h simulated"));
        assert!(progress_line(0.0, 10.0, 1.0, 0).ends_with("time left unknown"));
    }
}
