//! The plots, as SVG: a bar for the ratio of each load, and latency against rate.

use std::time::Duration;

use crate::report::{time, write_to};
use crate::results::{FIXED, Figure, Results};
use crate::server::Product;

const WIDTH: usize = 1000;
const LINE: usize = 18;
/// Where the names of the loads end.
const LABELS: usize = 520;
/// The position of the ratio 1.
const AXIS: f64 = 640.0;
/// The length of a factor of two.
const DOUBLING: f64 = 50.0;
/// Bars end at these ratios.
const RATIOS: (f64, f64) = (0.25, 64.0);
/// The colours of the first and the second product.
const COLOURS: [&str; 2] = ["#b7410e", "#7a8793"];
/// The left and right, and the bottom and top edge of the area for latencies.
const X: (f64, f64) = (80.0, 560.0);
const Y: (f64, f64) = (330.0, 50.0);

/// Draws the loads that both products have run.
pub(crate) fn ratios(results: &Results) -> String {
    let bars: Vec<_> =
        results.rows.iter().filter_map(|row| Some((escaped(&row.load), row.ratio()?))).collect();
    let height = (bars.len() + 3) * LINE;
    let mut svg = String::new();
    let mut put = |what: std::fmt::Arguments<'_>| write_to(&mut svg, format_args!("{what}\n"));
    put(format_args!(
        r#"<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" font-family="sans-serif" font-size="12">"#
    ));
    put(format_args!(r#"<rect width="{WIDTH}" height="{height}" fill="white"/>"#));
    put(format_args!(
        r#"<text x="{LABELS}" y="22" font-size="14">How many times better than etcd (logarithmic scale)</text>"#
    ));
    for (line, (load, ratio)) in bars.iter().enumerate() {
        let top = (line + 2) * LINE;
        let end = AXIS + ratio.clamp(RATIOS.0, RATIOS.1).log2() * DOUBLING;
        let left = end.min(AXIS);
        let right = end.max(AXIS);
        let y = top + 11;
        let colour = COLOURS[usize::from(*ratio < 1.0)];
        put(format_args!(r#"<text x="{LABELS}" y="{y}" text-anchor="end">{load}</text>"#));
        put(format_args!(
            r#"<rect x="{left:.0}" y="{top}" width="{:.0}" height="13" fill="{colour}"/>"#,
            right - left
        ));
        put(format_args!(r#"<text x="{:.0}" y="{y}">{ratio:.2}</text>"#, right + 5.0));
    }
    put(format_args!("</svg>"));
    svg
}

/// Draws the median and the 99th percentile of each product against the rate; `None` if no fixed rate was measured.
pub(crate) fn latencies(results: &Results, products: &[Product]) -> Option<String> {
    let rows: Vec<_> = results.rows.iter().filter(|row| row.load.starts_with(FIXED)).collect();
    let curve = |product| {
        let point =
            |figure: Figure| Some((figure.value, [figure.p50?, figure.p99?].map(|at| at.as_secs_f64())));
        let mut points: Vec<_> = rows.iter().filter_map(|row| point(row.median(product)?)).collect();
        points.sort_by(|a, b| a.0.total_cmp(&b.0));
        points
    };
    let curves: Vec<_> = (0..products.len()).map(curve).collect();
    let rates = LogAxis::new(curves.iter().flatten().map(|(rate, _)| *rate), X)?;
    let seconds = LogAxis::new(curves.iter().flatten().flat_map(|(_, seconds)| *seconds), Y)?;

    let mut svg = String::new();
    let mut put = |what: std::fmt::Arguments<'_>| write_to(&mut svg, format_args!("{what}\n"));
    let (left, right) = X;
    let (bottom, top) = Y;
    put(format_args!(
        r#"<svg xmlns="http://www.w3.org/2000/svg" width="720" height="380" font-family="sans-serif" font-size="12">
<rect width="720" height="380" fill="white"/>
<text x="{left}" y="26" font-size="14">Latency of 8 kB updates on three members with mTLS (logarithmic scales)</text>
<text x="{right}" y="368" text-anchor="end">updates per second</text>"#
    ));
    for (rate, x) in rates.ticks() {
        put(format_args!(r##"<path d="M{x:.0} {top}V{bottom}" stroke="#ddd"/>"##));
        put(format_args!(r#"<text x="{x:.0}" y="348" text-anchor="middle">{rate:.0}</text>"#));
    }
    for (latency, y) in seconds.ticks() {
        let label = time(Duration::from_secs_f64(latency));
        put(format_args!(r##"<path d="M{left} {y:.0}H{right}" stroke="#ddd"/>"##));
        put(format_args!(r#"<text x="72" y="{:.0}" text-anchor="end">{label}</text>"#, y + 4.0));
    }
    let mut legend = top;
    for ((product, curve), colour) in products.iter().zip(&curves).zip(COLOURS) {
        for (index, (name, dashes)) in [("median", "none"), ("p99", "6 4")].into_iter().enumerate() {
            let style = format!(r#"stroke="{colour}" stroke-width="2" stroke-dasharray="{dashes}""#);
            let mut points = String::new();
            for (rate, latencies) in curve {
                let x = rates.position(*rate);
                let y = seconds.position(latencies[index]);
                put(format_args!(r#"<circle cx="{x:.0}" cy="{y:.0}" r="3" fill="{colour}"/>"#));
                write_to(&mut points, format_args!("{x:.0},{y:.0} "));
            }
            legend += 20.0;
            put(format_args!(r#"<polyline points="{}" fill="none" {style}/>"#, points.trim_end()));
            put(format_args!(r#"<path d="M575 {}h26" {style}/>"#, legend - 4.0));
            put(format_args!(r#"<text x="608" y="{legend}">{} {name}</text>"#, escaped(&product.name)));
        }
    }
    put(format_args!("</svg>"));
    Some(svg)
}

/// A logarithmic axis with a margin around its values.
struct LogAxis {
    low: f64,
    high: f64,
    /// The positions of `low` and `high`.
    ends: (f64, f64),
}

impl LogAxis {
    fn new(values: impl Iterator<Item = f64> + Clone, ends: (f64, f64)) -> Option<Self> {
        let values = values.filter(|value| *value > 0.0);
        Some(Self { low: values.clone().reduce(f64::min)? / 1.5, high: values.reduce(f64::max)? * 1.5, ends })
    }

    fn position(&self, value: f64) -> f64 {
        self.ends.0 + (self.ends.1 - self.ends.0) * (value / self.low).log(self.high / self.low)
    }

    /// The values 1, 2 and 5 of each decade, with their positions.
    fn ticks(&self) -> impl Iterator<Item = (f64, f64)> {
        let round = (-6..9).flat_map(|power| [1.0, 2.0, 5.0].map(|digit| digit * 10_f64.powi(power)));
        round
            .filter(|value| (self.low..=self.high).contains(value))
            .map(|value| (value, self.position(value)))
    }
}

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::results::Unit;

    #[test]
    fn a_curve_has_the_rates_that_its_product_sustained_in_ascending_order() {
        let product =
            |name: &str| Product { name: name.to_owned(), program: name.into(), version: String::new() };
        let products = [product("ours"), product("peer")];
        let mut results = Results { products: 2, ..Results::default() };
        assert_eq!(latencies(&results, &products), None);
        for (product, value, millis) in [(0, 1000.0, 10), (0, 100.0, 1), (1, 100.0, 10)] {
            let latency = Some(Duration::from_millis(millis));
            let figure = Figure { value, p50: latency, p99: latency, ..Figure::default() };
            results.add(product, &format!("{FIXED} {value}/s"), Unit::PerSecond, figure);
        }
        let svg = latencies(&results, &products).unwrap();
        for part in [r#"points="143,294 497,86""#, r#"points="143,86""#, "peer p99"] {
            assert!(svg.contains(part), "{svg}");
        }
    }

    #[test]
    fn a_loss_points_left_a_gain_right_and_labels_are_escaped() {
        let mut results = Results { products: 2, ..Results::default() };
        for (load, unit) in [("a < b", Unit::PerSecond), ("time", Unit::Seconds)] {
            results.add(0, load, unit, Figure { value: 50.0, ..Figure::default() });
            results.add(1, load, unit, Figure { value: 100.0, ..Figure::default() });
        }
        let svg = ratios(&results);
        for part in [r#"x="590" y="36" width="50""#, r#"x="640" y="54" width="50""#, "a &lt; b"] {
            assert!(svg.contains(part), "{svg}");
        }
    }
}
