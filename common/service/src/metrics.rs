//! Writes metrics in Prometheus' text exposition format.

use std::fmt::{Display, Write};

use distdb_protocol::ops::metrics::{BUCKETS_US, Histogram};

/// A builder for the text that one Prometheus scrape returns.
#[derive(Debug, Default)]
pub struct MetricsPage {
    text: String,
    /// The name of the current metric, to which samples are added.
    family: &'static str,
}

impl MetricsPage {
    /// Starts a new metric by writing its HELP and TYPE lines. `kind` is `gauge`, `counter` or
    /// `histogram`.
    pub fn family(&mut self, name: &'static str, kind: &str, help: &str) -> &mut Self {
        self.family = name;
        let _ = writeln!(self.text, "# HELP {name} {help}\n# TYPE {name} {kind}");
        self
    }

    /// Adds a sample to the current metric. `rest` is the text after the metric's name: an optional
    /// suffix such as `_sum`, and labels in braces.
    pub fn sample(&mut self, rest: impl Display, value: impl Display) {
        let _ = writeln!(self.text, "{}{rest} {value}", self.family);
    }

    /// Adds a gauge without labels.
    pub fn gauge(&mut self, name: &'static str, help: &str, value: impl Display) {
        self.family(name, "gauge", help).sample("", value);
    }

    /// Adds a counter without labels.
    pub fn counter(&mut self, name: &'static str, help: &str, value: impl Display) {
        self.family(name, "counter", help).sample("", value);
    }

    /// Adds the samples of a histogram, in seconds, to the current metric. `labels` is written
    /// without braces, and may be empty.
    pub fn histogram(&mut self, labels: &str, histogram: &Histogram) {
        let (before_bound, braced) = match labels {
            "" => (String::new(), String::new()),
            _ => (format!("{labels},"), format!("{{{labels}}}")),
        };
        let seconds = |us| (us as f64 / 1e6).to_string();
        let bounds = BUCKETS_US.into_iter().map(seconds).chain(["+Inf".to_owned()]);
        let mut within = 0;
        for (bound, count) in bounds.zip(histogram.counts) {
            within += count;
            self.sample(format_args!(r#"_bucket{{{before_bound}le="{bound}"}}"#), within);
        }
        self.sample(format_args!("_sum{braced}"), seconds(histogram.sum_us));
        self.sample(format_args!("_count{braced}"), within);
    }

    /// Returns the text of all metrics that were added.
    pub fn into_text(self) -> String {
        self.text
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn a_metric_has_its_help_and_its_type() {
        let mut page = MetricsPage::default();
        page.counter("puts_total", "Puts.", 3);
        let expected = "# HELP puts_total Puts.\n# TYPE puts_total counter\nputs_total 3\n";
        assert_eq!(page.into_text(), expected);
    }

    #[test]
    fn buckets_add_up_with_and_without_labels() {
        let mut histogram = Histogram::default();
        histogram.add(Duration::from_micros(400));
        histogram.add(Duration::from_secs(6));
        let mut page = MetricsPage::default();
        page.family("took", "histogram", "Time.").histogram("", &histogram);
        page.histogram(r#"op="put""#, &histogram);
        let text = page.into_text();
        for expected in [
            r#"took_bucket{le="0.00025"} 0"#,
            r#"took_bucket{le="5"} 1"#,
            r#"took_bucket{le="+Inf"} 2"#,
            "took_sum 6.0004",
            "took_count 2",
            r#"took_bucket{op="put",le="0.0005"} 1"#,
            r#"took_count{op="put"} 2"#,
        ] {
            assert!(text.lines().any(|line| line == expected), "{expected} is not in:\n{text}");
        }
    }
}
