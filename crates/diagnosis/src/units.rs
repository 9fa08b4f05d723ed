//! Formats measured values.

pub(crate) const DAY: f64 = 86_400.0;

/// A size in binary units, as limits are set.
pub(crate) fn size(bytes: f64) -> String {
    let units = [("TiB", 40), ("GiB", 30), ("MiB", 20), ("KiB", 10)];
    let mut scaled = units.into_iter().map(|(unit, power)| (unit, bytes / f64::from(power).exp2()));
    match scaled.find(|(_, number)| *number >= 1.0) {
        Some((unit, number)) => format!("{number:.*} {unit}", usize::from(number < 10.0)),
        None => format!("{bytes:.0} B"),
    }
}

pub(crate) fn time(seconds: f64) -> String {
    match seconds {
        ..1.0 => format!("{:.0} ms", seconds * 1000.0),
        ..120.0 => format!("{seconds:.1} s"),
        ..7200.0 => format!("{:.0} minutes", seconds / 60.0),
        ..172_800.0 => format!("{:.0} hours", seconds / 3600.0),
        _ => format!("{:.0} days", seconds / 86_400.0),
    }
}

pub(crate) fn count(number: f64, one: &str, many: &str) -> String {
    format!("{number:.0} {}", if number == 1.0 { one } else { many })
}

/// Rounds down to one digit, so that the members of a busy cluster share a finding.
pub(crate) fn about(number: f64) -> f64 {
    let step = 10_f64.powf(number.max(1.0).log10().floor());
    (number / step).floor() * step
}
