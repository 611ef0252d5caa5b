//! The text format of Prometheus, version 0.0.4.

use std::fmt::{Display, Write as _};
use std::time::Duration;

use quorumsql_observe::stats::Percentiles;

/// The upper bounds of a histogram's buckets, in microseconds.
const BUCKETS: [u64; 14] = [
    250, 500, 1000, 2500, 5000, 10_000, 25_000, 50_000, 100_000, 250_000, 500_000, 1_000_000,
    2_500_000, 10_000_000,
];

/// Collects families in order.
#[derive(Debug, Default)]
pub(super) struct Exposition {
    text: String,
}

/// The Prometheus type of a family.
#[derive(Clone, Copy, Debug)]
pub(super) enum MetricKind {
    /// Only grows. The name ends in `_total`.
    Counter,
    /// Goes up and down.
    Gauge,
    /// A number of events and the sum of their durations.
    Summary,
    /// A summary whose events are also counted by duration.
    Histogram,
}

/// Adds samples to one family.
pub(super) struct Family<'a> {
    text: &'a mut String,
    name: &'a str,
}

impl Exposition {
    /// Begins a family.
    pub(super) fn family<'a>(
        &'a mut self,
        name: &'a str,
        kind: MetricKind,
        help: &str,
    ) -> Family<'a> {
        let kind = match kind {
            MetricKind::Counter => "counter",
            MetricKind::Gauge => "gauge",
            MetricKind::Summary => "summary",
            MetricKind::Histogram => "histogram",
        };
        self.push(format_args!("# HELP {name} {help}\n# TYPE {name} {kind}\n"));
        self.resume(name)
    }

    /// Continues the family that was begun last.
    pub(super) fn resume<'a>(&'a mut self, name: &'a str) -> Family<'a> {
        Family {
            text: &mut self.text,
            name,
        }
    }

    /// Writes a family of one sample without labels.
    pub(super) fn single(
        &mut self,
        name: &'static str,
        kind: MetricKind,
        help: &str,
        value: impl Display,
    ) {
        self.family(name, kind, help).sample(&[], value);
    }

    pub(super) fn finish(self) -> String {
        self.text
    }

    fn push(&mut self, text: std::fmt::Arguments<'_>) {
        self.text
            .write_fmt(text)
            .expect("writing to a String does not fail");
    }
}

impl Family<'_> {
    pub(super) fn sample(&mut self, labels: &[(&str, &str)], value: impl Display) {
        self.line("", labels, value);
    }

    /// Writes the two lines of a summary.
    pub(super) fn summary(&mut self, labels: &[(&str, &str)], count: u64, sum: Duration) {
        self.line("_count", labels, count);
        self.line("_sum", labels, sum.as_secs_f64());
    }

    /// Writes a histogram with the standard [`BUCKETS`].
    pub(super) fn histogram(
        &mut self,
        labels: &[(&str, &str)],
        times: &Percentiles,
        sum_micros: u64,
    ) {
        let buckets = BUCKETS.map(|micros| (micros, times.at_most(micros)));
        self.buckets(labels, buckets, times.count(), sum_micros);
    }

    /// Writes a histogram from upper bounds in microseconds, each with the cumulative number of
    /// events.
    pub(super) fn buckets(
        &mut self,
        labels: &[(&str, &str)],
        buckets: impl IntoIterator<Item = (u64, u64)>,
        count: u64,
        sum_micros: u64,
    ) {
        for (micros, events) in buckets {
            let bound = (micros as f64 / 1e6).to_string();
            self.line("_bucket", &[labels, &[("le", &bound)]].concat(), events);
        }
        self.line("_bucket", &[labels, &[("le", "+Inf")]].concat(), count);
        self.summary(labels, count, Duration::from_micros(sum_micros));
    }

    fn line(&mut self, suffix: &str, labels: &[(&str, &str)], value: impl Display) {
        self.text.extend([self.name, suffix]);
        for (position, (label, value)) in labels.iter().enumerate() {
            self.text.push(if position == 0 { '{' } else { ',' });
            self.text.push_str(label);
            self.text.push_str("=\"");
            for character in value.chars() {
                match character {
                    '\\' => self.text.push_str("\\\\"),
                    '"' => self.text.push_str("\\\""),
                    '\n' => self.text.push_str("\\n"),
                    other => self.text.push(other),
                }
            }
            self.text.push('"');
        }
        if !labels.is_empty() {
            self.text.push('}');
        }
        writeln!(self.text, " {value}").expect("writing to a String does not fail");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_are_escaped() {
        let mut exposition = Exposition::default();
        exposition.single("up", MetricKind::Gauge, "whether it runs", 1);
        exposition
            .family("rows_total", MetricKind::Counter, "rows")
            .sample(&[("a", "x\"y\\z\n"), ("b", "c")], 2);
        assert_eq!(
            exposition.finish(),
            "# HELP up whether it runs\n# TYPE up gauge\nup 1\n# HELP rows_total rows\n# TYPE rows_total counter\nrows_total{a=\"x\\\"y\\\\z\\n\",b=\"c\"} 2\n"
        );
    }
}
