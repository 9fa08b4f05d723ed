//! The plot of the ratios, as SVG: a bar for each load, on a logarithmic scale.

use crate::report::write_to;
use crate::results::Results;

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

/// Draws the loads that both products have run.
pub(crate) fn ratios(results: &Results) -> String {
    let bars: Vec<_> =
        results.rows.iter().filter_map(|row| Some((escaped(&row.load), row.ratio()?))).collect();
    let (height, mut svg) = ((bars.len() + 3) * LINE, String::new());
    let mut put = |what: std::fmt::Arguments<'_>| write_to(&mut svg, format_args!("{what}\n"));
    put(format_args!(
        r#"<svg xmlns="http://www.w3.org/2000/svg" width="{WIDTH}" height="{height}" font-family="sans-serif" font-size="12">"#
    ));
    put(format_args!(r#"<rect width="{WIDTH}" height="{height}" fill="white"/>"#));
    put(format_args!(
        r#"<text x="{LABELS}" y="22" font-size="14">How many times better than etcd (logarithmic scale)</text>"#
    ));
    for (line, (load, ratio)) in bars.iter().enumerate() {
        let (top, end) = ((line + 2) * LINE, AXIS + ratio.clamp(RATIOS.0, RATIOS.1).log2() * DOUBLING);
        let (left, right, y) = (end.min(AXIS), end.max(AXIS), top + 11);
        let colour = if *ratio >= 1.0 { "#b7410e" } else { "#7a8793" };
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

fn escaped(text: &str) -> String {
    text.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::results::{Figure, Unit};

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
