//! Prometheus' text format.

use std::fmt::Display;
use std::time::Duration;

use common::ops::metrics::{BUCKETS_US, Histogram};

/// The text of a scrape.
#[derive(Debug, Default)]
pub(crate) struct Page {
    pub(crate) text: String,
    /// The metric that samples are added to.
    family: &'static str,
}

impl Page {
    pub(crate) fn family(&mut self, name: &'static str, kind: &str, help: &str) -> &mut Self {
        self.family = name;
        self.text += &format!("# HELP {name} {help}\n# TYPE {name} {kind}\n");
        self
    }

    /// `rest` is what follows the name: a suffix, and labels.
    pub(crate) fn sample(&mut self, rest: impl Display, value: impl Display) {
        self.text += &format!("{}{rest} {value}\n", self.family);
    }

    pub(crate) fn gauge(&mut self, name: &'static str, help: &str, value: impl Display) {
        self.family(name, "gauge", help).sample("", value);
    }

    pub(crate) fn histogram(&mut self, labels: &str, histogram: &Histogram) {
        let seconds = |us| Duration::from_micros(us).as_secs_f64().to_string();
        let bounds = BUCKETS_US.into_iter().map(seconds).chain(["+Inf".to_owned()]);
        let mut within = 0;
        for (bound, count) in bounds.zip(histogram.counts) {
            within += count;
            self.sample(format_args!(r#"_bucket{{{labels},le="{bound}"}}"#), within);
        }
        self.sample(format_args!("_sum{{{labels}}}"), seconds(histogram.sum_us));
        self.sample(format_args!("_count{{{labels}}}"), within);
    }
}
