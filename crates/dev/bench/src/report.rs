//! The report: a table with one row per load that compares both products, and the conditions of the
//! measurement.

use std::fmt::Write as _;
use std::fs;
use std::process::Command;
use std::time::Duration;

use crate::flags::Flags;
use crate::results::{Figure, Results, Row, Unit};
use crate::server::Product;

/// Shorter pauses of the machine are not reported.
const LONG_PAUSE: Duration = Duration::from_millis(30);

/// Prints which server is measured next, and the speed of the machine.
#[expect(clippy::print_stderr, reason = "progress messages go to the terminal")]
pub(crate) fn turn(product: &str, pace: Duration) {
    eprintln!("{product:<9} starts; pace of the machine: {}", time(pace));
}

/// Prints a result as soon as it is available.
#[expect(clippy::print_stderr, reason = "progress messages go to the terminal")]
pub(crate) fn progress(product: &str, load: &str, unit: Unit, figure: &Figure) {
    eprintln!("{product:<9} {load:<44} {:>10}  {}", value(unit, figure.value), details(figure));
}

fn details(figure: &Figure) -> String {
    let mut text = String::new();
    for (name, duration) in [("p50", figure.p50), ("p99", figure.p99), ("max", figure.max)] {
        if let Some(duration) = duration {
            write_to(&mut text, format_args!("{name} {} ", time(duration)));
        }
    }
    if let Some(cpu) = figure.cpu_micros {
        write_to(&mut text, format_args!("cpu {} us ", digits(cpu)));
    }
    if let Some(pause) = figure.pause.filter(|pause| *pause >= LONG_PAUSE) {
        write_to(&mut text, format_args!("machine paused {} ", time(pause)));
    }
    if let Some(note) = &figure.note {
        write_to(&mut text, format_args!("({note})"));
    }
    text
}

/// The complete report in Markdown.
pub(crate) fn markdown(flags: &Flags, products: &[Product], results: &Results) -> String {
    let mut text = String::new();
    let line = |text: &mut String, what: std::fmt::Arguments<'_>| write_to(text, format_args!("{what}\n"));
    line(&mut text, format_args!("{}\n", conditions(flags, products, &results.paces)));
    let names: Vec<&str> = products.iter().map(|product| product.name.as_str()).collect();
    let both = names.join(" / ");
    line(&mut text, format_args!("Each cell: {both}. Ratios above 1 favour {}.\n", names[0]));
    line(
        &mut text,
        format_args!(
            "| load | result | ratio | p50 | p99 | longest | server CPU per request | written per request |"
        ),
    );
    line(&mut text, format_args!("|---|---|---|---|---|---|---|---|"));
    for row in &results.rows {
        line(&mut text, format_args!("{}", table_line(row, products.len())));
    }
    let notes = notes(results, products);
    if !notes.is_empty() {
        line(&mut text, format_args!("\n{notes}"));
    }
    text
}

fn table_line(row: &Row, products: usize) -> String {
    let cell = |show: &dyn Fn(&Figure) -> Option<String>| {
        let shown: Vec<Option<String>> =
            (0..products).map(|product| row.median(product).as_ref().and_then(show)).collect();
        if shown.iter().all(Option::is_none) {
            return String::new();
        }
        shown.into_iter().map(|text| text.unwrap_or_else(|| "-".to_owned())).collect::<Vec<_>>().join(" / ")
    };
    let ratio = row.ratio().map_or_else(String::new, |ratio| format!("{}x", digits(ratio)));
    format!(
        "| {} | {} | {ratio} | {} | {} | {} | {} | {} |",
        row.load,
        cell(&|figure| Some(value(row.unit, figure.value))),
        cell(&|figure| figure.p50.map(time)),
        cell(&|figure| figure.p99.map(time)),
        cell(&|figure| figure.max.map(time)),
        cell(&|figure| figure.cpu_micros.map(|micros| format!("{} us", digits(micros)))),
        cell(&|figure| figure.written.map(bytes)),
    )
}

fn notes(results: &Results, products: &[Product]) -> String {
    let mut text = String::new();
    for row in &results.rows {
        for (index, product) in products.iter().enumerate() {
            let Some(figure) = row.median(index) else { continue };
            let mut note = |remark: &str| {
                write_to(&mut text, format_args!("- {}, {}: {remark}.\n", product.name, row.load));
            };
            if let Some(remark) = &figure.note {
                note(remark);
            }
            if let Some(pause) = figure.pause.filter(|pause| *pause >= LONG_PAUSE) {
                note(&format!("the machine paused for {}", time(pause)));
            }
        }
    }
    for omission in &results.omissions {
        write_to(&mut text, format_args!("- {omission}.\n"));
    }
    text
}

/// The conditions that a reader must know to compare the results with others.
fn conditions(flags: &Flags, products: &[Product], paces: &[Duration]) -> String {
    let file = |path: &str| fs::read_to_string(path).unwrap_or_default();
    let field = |text: &str, name: &str| {
        let line = text.lines().find(|line| line.starts_with(name))?;
        Some(line.split_once(':')?.1.trim().to_owned())
    };
    let unknown = || "unknown".to_owned();
    let cpu = field(&file("/proc/cpuinfo"), "model name").unwrap_or_else(unknown);
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let memory = field(&file("/proc/meminfo"), "MemTotal").unwrap_or_else(unknown);
    let kernel = file("/proc/sys/kernel/osrelease").trim().to_owned();
    let disk = output_of(Command::new("df").args(["--output=fstype,source"]).arg(&flags.data))
        .lines()
        .last()
        .map_or_else(unknown, |line| line.split_whitespace().collect::<Vec<_>>().join(" on "));
    let versions: Vec<String> =
        products.iter().map(|product| format!("{} {}", product.name, product.version)).collect();
    let mut text = String::new();
    for (name, what) in [
        ("Versions", versions.join(", ")),
        ("Machine", format!("{cores} cores of {cpu}, {memory} of memory, Linux {kernel}")),
        ("Disk", disk),
        (
            "Pace",
            format!(
                "{} to {} for a fixed piece of work on one core, measured before each server's turn",
                time(paces.iter().min().copied().unwrap_or_default()),
                time(paces.iter().max().copied().unwrap_or_default())
            ),
        ),
        ("Date", output_of(Command::new("date").arg("+%Y-%m-%d")).trim().to_owned()),
        (
            "Conditions",
            format!(
                "fsync on, loopback, the generator on the same machine; unless a workload has its own: one member, 10 \
                 connections, 256-byte values, {} keys of 60 bytes, {} s, median of {} rounds{}{}",
                flags.keys(),
                flags.seconds,
                flags.rounds,
                if flags.quick { "; --quick" } else { "" },
                if flags.random_objects { "; --random-objects" } else { "" },
            ),
        ),
    ] {
        write_to(&mut text, format_args!("- {name}: {what}\n"));
    }
    text
}

fn output_of(command: &mut Command) -> String {
    command.output().map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default()
}

/// Appends to a string, which cannot fail.
pub(crate) fn write_to(text: &mut String, what: std::fmt::Arguments<'_>) {
    text.write_fmt(what).unwrap_or_default();
}

/// A value with its unit, rounded to three digits.
pub(crate) fn value(unit: Unit, value: f64) -> String {
    match unit {
        Unit::PerSecond if value >= 1e6 => format!("{} M/s", digits(value / 1e6)),
        Unit::PerSecond if value >= 1e3 => format!("{} k/s", digits(value / 1e3)),
        Unit::PerSecond => format!("{} /s", digits(value)),
        Unit::Seconds => time(Duration::from_secs_f64(value.clamp(0.0, 1e9))),
        Unit::Bytes => bytes(value),
        Unit::Share => format!("{:.1} %", 100.0 * value),
        Unit::Factor => digits(value),
        Unit::Count => value.to_string(),
    }
}

fn bytes(value: f64) -> String {
    match value {
        value if value >= 1024.0 * 1024.0 => format!("{} MiB", digits(value / 1024.0 / 1024.0)),
        value if value >= 1024.0 => format!("{} KiB", digits(value / 1024.0)),
        value => format!("{value:.0} B"),
    }
}

/// A duration in a suitable unit.
pub(crate) fn time(duration: Duration) -> String {
    match duration.as_secs_f64() {
        seconds if seconds >= 1.0 => format!("{} s", digits(seconds)),
        seconds if seconds >= 1e-3 => format!("{} ms", digits(seconds * 1e3)),
        seconds => format!("{} us", digits(seconds * 1e6)),
    }
}

/// A number with three significant digits, or all digits before the decimal point.
fn digits(value: f64) -> String {
    match value {
        value if value >= 100.0 => format!("{value:.0}"),
        value if value >= 10.0 => format!("{value:.1}"),
        value => format!("{value:.2}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_rounded_to_three_digits() {
        assert_eq!(value(Unit::PerSecond, 31_234.5), "31.2 k/s");
        assert_eq!(value(Unit::PerSecond, 6.0), "6.00 /s");
        assert_eq!(value(Unit::Seconds, 0.0035), "3.50 ms");
        assert_eq!(value(Unit::Bytes, 681.0 * 1024.0 * 1024.0), "681 MiB");
    }

    #[test]
    fn the_ratio_of_times_is_inverted() {
        let mut results = Results { products: 2, ..Results::default() };
        results.add(0, "x", Unit::Seconds, Figure { value: 2.0, ..Figure::default() });
        results.add(1, "x", Unit::Seconds, Figure { value: 6.0, ..Figure::default() });
        assert_eq!(results.rows[0].ratio(), Some(3.0));
    }
}
