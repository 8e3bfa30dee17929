//! A writer for version 0.0.4 of the Prometheus text exposition format.

/// A Prometheus metric type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Type {
    /// A value that only increases until its process or replica stops. Its name ends in `_total`.
    Counter,
    /// A value that can rise and fall.
    Gauge,
    /// Counts of observations in buckets.
    Histogram,
}

impl Type {
    fn as_str(self) -> &'static str {
        match self {
            Self::Counter => "counter",
            Self::Gauge => "gauge",
            Self::Histogram => "histogram",
        }
    }
}

pub type Label<'a> = (&'a str, &'a str);

/// Builds a Prometheus metrics page. Write all samples of a family before starting the next family.
#[derive(Debug, Default)]
pub struct Exposition {
    text: String,
}

impl Exposition {
    /// Begins a metric with its `HELP` and `TYPE` lines.
    pub fn family(&mut self, name: &str, kind: Type, help: &str) {
        let help = help.replace('\\', "\\\\").replace('\n', "\\n");
        self.line(&format!("# HELP {name} {help}"));
        self.line(&format!("# TYPE {name} {}", kind.as_str()));
    }

    /// Writes a sample of the current family. For a histogram, `name` must include the suffix, such
    /// as `_sum`.
    pub fn sample(&mut self, name: &str, labels: &[Label<'_>], value: f64) {
        let label = |(label, value): &Label<'_>| {
            let value = value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
            format!("{label}=\"{value}\"")
        };
        let labels = labels.iter().map(label).collect::<Vec<_>>().join(",");
        let labels = if labels.is_empty() { labels } else { format!("{{{labels}}}") };
        self.line(&format!("{name}{labels} {}", number(value)));
    }

    /// Writes the samples of a histogram.
    ///
    /// `buckets` holds ascending upper bounds with non-cumulative counts. `beyond` counts the
    /// observations above the last bound, and `sum` is the total of all observations.
    pub fn histogram(&mut self, name: &str, labels: &[Label<'_>], buckets: &[(f64, u64)], beyond: u64, sum: f64) {
        let mut count = 0;
        for (bound, within) in buckets.iter().copied().chain([(f64::INFINITY, beyond)]) {
            count += within;
            let bound = number(bound);
            self.sample(&format!("{name}_bucket"), &[labels, &[("le", bound.as_str())]].concat(), count as f64);
        }
        self.sample(&format!("{name}_sum"), labels, sum);
        self.sample(&format!("{name}_count"), labels, count as f64);
    }

    /// Returns the body for `/metrics`.
    pub fn into_text(self) -> String {
        self.text
    }

    fn line(&mut self, line: &str) {
        self.text.push_str(line);
        self.text.push('\n');
    }
}

fn number(value: f64) -> String {
    if value == f64::INFINITY { "+Inf".to_owned() } else { value.to_string() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_follows_prometheus_text_format() {
        let mut page = Exposition::default();
        page.family("a_total", Type::Counter, "back\\slash\nand line");
        page.sample("a_total", &[("x", "say \"hi\"\n\\"), ("y", "z")], 3.0);
        page.family("b_seconds", Type::Histogram, "h");
        page.histogram("b_seconds", &[("x", "y")], &[(0.5, 2), (1.0, 1)], 4, 12.5);
        assert_eq!(
            page.into_text(),
            "# HELP a_total back\\\\slash\\nand line\n\
             # TYPE a_total counter\n\
             a_total{x=\"say \\\"hi\\\"\\n\\\\\",y=\"z\"} 3\n\
             # HELP b_seconds h\n\
             # TYPE b_seconds histogram\n\
             b_seconds_bucket{x=\"y\",le=\"0.5\"} 2\n\
             b_seconds_bucket{x=\"y\",le=\"1\"} 3\n\
             b_seconds_bucket{x=\"y\",le=\"+Inf\"} 7\n\
             b_seconds_sum{x=\"y\"} 12.5\n\
             b_seconds_count{x=\"y\"} 7\n"
        );
    }
}
