//! Writes Prometheus' text format.

use std::fmt::{self, Arguments, Display, Formatter, Write as _};

/// The body of `/metrics`.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Page {
    /// The lines so far.
    pub text: String,
}

impl Page {
    /// Writes the help and the type of a metric, which its values must follow.
    pub fn about(&mut self, name: &str, kind: &str, help: &str) {
        self.line(format_args!("# HELP {name} {help}"));
        self.line(format_args!("# TYPE {name} {kind}"));
    }

    /// Writes a line.
    pub fn line(&mut self, line: Arguments<'_>) {
        writeln!(self.text, "{line}").expect("a string grows as needed");
    }

    /// Writes a gauge without labels.
    pub fn gauge(&mut self, name: &str, help: &str, value: impl Display) {
        self.about(name, "gauge", help);
        self.line(format_args!("{name} {value}"));
    }

    /// Writes a counter without labels.
    pub fn counter(&mut self, name: &str, help: &str, value: impl Display) {
        self.about(name, "counter", help);
        self.line(format_args!("{name} {value}"));
    }

    /// Writes a gauge that is always 1, and has the value in a label.
    pub fn labelled(&mut self, name: &str, help: &str, label: &str, value: &str) {
        self.about(name, "gauge", help);
        self.line(format_args!("{name}{{{label}=\"{value}\"}} 1"));
    }

    /// Writes one series of a histogram. The labels, if any, must end with a comma. `counts` has the number of values
    /// in each bucket, and then the number of values above the last bound.
    pub fn buckets(&mut self, name: &str, labels: &str, bounds: &[f64], counts: &[u64], sum: f64) {
        let mut below = 0;
        for (bound, count) in bounds.iter().zip(counts) {
            below += count;
            let bound = Bound(*bound);
            self.line(format_args!("{name}_bucket{{{labels}le=\"{bound}\"}} {below}"));
        }
        let count: u64 = counts.iter().sum();
        self.line(format_args!("{name}_bucket{{{labels}le=\"+Inf\"}} {count}"));
        let labels = match labels.strip_suffix(',') {
            Some(labels) => format!("{{{labels}}}"),
            None => String::new(),
        };
        self.line(format_args!("{name}_sum{labels} {sum}"));
        self.line(format_args!("{name}_count{labels} {count}"));
    }
}

/// Escapes the value of a label.
#[must_use]
pub fn escaped(value: &str) -> String {
    value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}

/// The upper bound of a bucket, formatted as in Go, because Prometheus aggregates buckets by this text.
struct Bound(f64);

impl Display for Bound {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let Self(bound) = self;
        match format!("{bound:e}").split_once('e') {
            Some((digits, power)) if *bound >= 1e6 => write!(f, "{digits}e+{power:0>2}"),
            _ => write!(f, "{bound}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_are_cumulative_and_end_at_infinity() {
        let mut page = Page::default();
        page.about("h", "histogram", "help");
        for labels in ["", "a=\"b\","] {
            page.buckets("h", labels, &[0.5, 1.0], &[1, 2, 3], 9.5);
        }
        let expected = "# HELP h help\n# TYPE h histogram\nh_bucket{le=\"0.5\"} 1\nh_bucket{le=\"1\"} 3\n\
                        h_bucket{le=\"+Inf\"} 6\nh_sum 9.5\nh_count 6\n\
                        h_bucket{a=\"b\",le=\"0.5\"} 1\nh_bucket{a=\"b\",le=\"1\"} 3\n\
                        h_bucket{a=\"b\",le=\"+Inf\"} 6\nh_sum{a=\"b\"} 9.5\nh_count{a=\"b\"} 6\n";
        assert_eq!(page.text, expected);
    }

    #[test]
    fn bucket_bounds_are_formatted_as_in_etcd() {
        let bounds = [0.0001, 0.5, 1.0, 102.4, 524_288.0, 1_048_576.0, 8_388_608.0].map(Bound);
        let names = ["0.0001", "0.5", "1", "102.4", "524288", "1.048576e+06", "8.388608e+06"];
        assert_eq!(bounds.map(|bound| bound.to_string()), names);
    }
}
