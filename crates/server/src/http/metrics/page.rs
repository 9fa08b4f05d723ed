//! Writes the histograms of raftlog to a page of metrics.

use raftlog::Histogram;
pub(super) use serve::prometheus::{Page, escaped};

pub(super) trait Histograms {
    /// Writes one series of a histogram. The labels, if any, must end with a comma.
    fn series(&mut self, name: &str, labels: &str, histogram: &Histogram);

    fn histogram(&mut self, name: &str, help: &str, histogram: &Histogram);

    /// Writes a histogram of seconds as milliseconds.
    fn milliseconds(&mut self, name: &str, help: &str, histogram: &Histogram) {
        // The bounds are rounded, because a slightly different bound would be a different bucket.
        let bounds = histogram.bounds.iter().map(|bound| (bound * 1000.0).round()).collect();
        let histogram = Histogram { bounds, sum: histogram.sum * 1000.0, ..histogram.clone() };
        self.histogram(name, help, &histogram);
    }
}

impl Histograms for Page {
    fn series(&mut self, name: &str, labels: &str, histogram: &Histogram) {
        self.buckets(name, labels, &histogram.bounds, &histogram.counts, histogram.sum);
    }

    fn histogram(&mut self, name: &str, help: &str, histogram: &Histogram) {
        self.about(name, "histogram", help);
        self.series(name, "", histogram);
    }
}
