//! Formats sizes in bytes with one decimal below ten, as etcdctl does.

const DECIMAL: [&str; 7] = ["B", "kB", "MB", "GB", "TB", "PB", "EB"];
const BINARY: [&str; 7] = ["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"];

/// A size in decimal units.
pub fn si(bytes: u64) -> String {
    in_units(bytes, 1000, &DECIMAL)
}

/// A size in the units in which a limit is a round number: 512 MiB stay 512 MiB.
pub(super) fn like(limit: i64, bytes: i64) -> String {
    let is_binary = limit > 0 && limit % 1024 == 0;
    let (step, units) = if is_binary { (1024, &BINARY) } else { (1000, &DECIMAL) };
    in_units(bytes.unsigned_abs(), step, units)
}

fn in_units(bytes: u64, step: u128, units: &[&str]) -> String {
    let mut unit = 0;
    let mut scale: u128 = 1;
    while u128::from(bytes) >= scale * step && unit + 1 < units.len() {
        scale *= step;
        unit += 1;
    }
    if bytes < 10 {
        return format!("{bytes} B");
    }
    // Tenths, rounded half up.
    let tenths = (u128::from(bytes) * 10 + scale / 2) / scale;
    if tenths < 100 {
        format!("{}.{} {}", tenths / 10, tenths % 10, units[unit])
    } else {
        // Rounds half to even, as Go does when it prints a float without decimals.
        let whole = tenths / 10;
        let rest = tenths % 10;
        let up = rest > 5 || (rest == 5 && whole % 2 == 1);
        format!("{} {}", whole + u128::from(up), units[unit])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_a_decimal_only_below_ten() {
        let cases = [
            (0, "0 B"),
            (9, "9 B"),
            (10, "10 B"),
            (999, "999 B"),
            (1_000, "1.0 kB"),
            (20_480, "20 kB"),
            (24_576, "25 kB"),
            (6_900_000, "6.9 MB"),
            (9_960_000, "10 MB"),
            (12_500_000, "12 MB"),
            (13_500_000, "14 MB"),
            (2_147_483_648, "2.1 GB"),
            (u64::MAX, "18 EB"),
        ];
        for (bytes, text) in cases {
            assert_eq!(si(bytes), text, "{bytes}");
        }
    }

    #[test]
    fn a_size_has_the_units_of_its_limit() {
        assert_eq!(
            (like(512 << 20, 512 << 20), like(512 << 20, 62_000_000)),
            ("512 MiB".into(), "59 MiB".into())
        );
        assert_eq!((like(1 << 30, 1536 << 20), like(1 << 30, 1010)), ("1.5 GiB".into(), "1010 B".into()));
        assert_eq!(
            (like(1_500_000_000, 1_500_000_000), like(0, 1 << 20)),
            ("1.5 GB".into(), "1.0 MB".into())
        );
    }
}
