//! Times and durations as people type them. A time is a number of milliseconds since 1970.

mod zones;

use std::time::Duration;

use api::GoDuration;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::{Error, Result};

pub use changes::unix_millis as now;

/// The clocks of two hosts may differ by this many milliseconds.
pub const SKEW_MILLIS: i64 = 60_000;

/// Whether a time comes from a clock that was wrong. The times of a chain never descend, so they then stay wrong.
pub(crate) fn is_future(time: i64) -> bool {
    time > now().saturating_add(SKEW_MILLIS)
}

/// Words for units, each before the words that it begins with.
const WORDS: [(&str, &str); 7] = [
    ("week", "w"),
    ("day", "d"),
    ("hour", "h"),
    ("minute", "m"),
    ("min", "m"),
    ("second", "s"),
    ("sec", "s"),
];

const MONTHS: &str = "JANUARY FEBRUARY MARCH APRIL MAY JUNE JULY AUGUST SEPTEMBER OCTOBER NOVEMBER DECEMBER";
const WEEKDAYS: &str = "MONDAY TUESDAY WEDNESDAY THURSDAY FRIDAY SATURDAY SUNDAY";

/// Reads a duration of Go, such as `1h30m`. It may begin with weeks and days, as in `7d`, and have words for units.
///
/// # Errors
/// The text is no duration, or a negative one.
pub fn parse_duration(text: &str) -> Result<Duration> {
    duration(text).ok_or_else(|| {
        Error::Invalid(format!("{text:?} is not a duration; write for example 30s, 1h30m or 7d"))
    })
}

fn duration(text: &str) -> Option<Duration> {
    let mut text = text.replace(' ', "");
    for (word, unit) in WORDS {
        text = text.replace(&format!("{word}s"), unit).replace(word, unit);
    }
    let go = |text: &str| GoDuration::parse(text).ok()?.to_std();
    let mut total = Duration::ZERO;
    let mut rest = text.as_str();
    for (unit, hours) in [('w', 7 * 24), ('d', 24)] {
        if let Some((number, after)) = rest.split_once(unit) {
            number.parse::<f64>().ok()?;
            total += go(&format!("{number}h"))? * hours;
            rest = if after.is_empty() { "0" } else { after };
        }
    }
    Some(total + go(rest)?)
}

/// Reads a time: RFC 3339, in which the zone, the seconds, the clock or the date may be missing, or a duration before
/// `now`, or what `date`, systemd and Go print. The default zone is UTC.
///
/// # Errors
/// The text is no time.
pub fn parse(text: &str, now: i64) -> Result<i64> {
    // `systemctl status` appends the age.
    let words = text
        .split_once("; ")
        .filter(|parts| parts.1.trim().ends_with("ago"))
        .map_or(text, |parts| parts.0)
        .trim();
    let before = match words {
        "now" => Some(Duration::ZERO),
        _ => duration(words.trim_start_matches('-').trim_end_matches("ago")),
    };
    let time = before.map(|before| now.saturating_sub(millis(before))).or_else(|| unix(words));
    time.or_else(|| absolute(words, now)).or_else(|| printed(words, now)).ok_or_else(|| {
        if let Some(choice) = words.to_ascii_uppercase().split(' ').find_map(zones::choice) {
            return Error::Invalid(format!("{text:?} is not a time in one zone; {choice}"));
        }
        Error::Invalid(format!(
            "{text:?} is not a time; write for example 2026-12-24T10:15:00+01:00, \"2026-12-24 09:15\" for UTC, or \
             10m for ten minutes ago"
        ))
    })
}

/// Reads seconds since 1970. Without `@` they have ten digits, so that a duration without its unit is no time.
fn unix(text: &str) -> Option<i64> {
    let seconds = text.strip_prefix('@').or_else(|| (text.split('.').next()?.len() == 10).then_some(text))?;
    seconds.parse::<f64>().ok().and_then(|_| duration(&format!("{seconds}s"))).map(millis)
}

/// Reads a time whose parts are words in any order, such as `Thu Dec 24 10:15:00 CET 2026`.
fn printed(text: &str, now: i64) -> Option<i64> {
    let text = text.to_ascii_uppercase().replace(", ", " ");
    let number =
        |names: &str, word: &str| names.split(' ').position(|name| word.len() >= 3 && name.starts_with(word));
    let mut parts = [None; 9];
    // Go appends the monotonic clock.
    for word in text.split_whitespace().filter(|word| !word.starts_with("M=")) {
        let index = match word {
            "AM" | "PM" => 0,
            // For a zone without a name, Go prints the offset twice.
            _ if word.starts_with(['+', '-']) => 1 + usize::from(parts[1].is_some()),
            _ if word.contains(':') => 3,
            _ if word.contains(['-', '/']) => 4,
            _ if word.len() == 4 && word.parse::<u16>().is_ok() => 5,
            _ if word.parse::<u16>().is_ok() => 6,
            _ if number(MONTHS, word).is_some() => 7,
            _ if number(WEEKDAYS, word).is_some() => 8,
            _ => 2,
        };
        parts[index].replace(word).is_none().then_some(())?;
    }
    let [half, offset, zone, clock, date, year, day, month, _] = parts;
    let offset = offset.or_else(|| zone.map_or(Some(""), zones::offset))?;
    let (hour, rest) = clock?.split_once(':')?;
    let hour = match (hour.parse::<u8>().ok()?, half) {
        (hour, None) => hour,
        (hour @ 1..=12, Some(half)) => hour % 12 + if half == "PM" { 12 } else { 0 },
        _ => return None,
    };
    let on = |date: String| absolute(&format!("{date}T{hour:02}:{rest}{offset}"), now);
    let in_year = |year: i32| on(format!("{year}-{:02}-{:0>2}", number(MONTHS, month?)? + 1, day?));
    match (date, year) {
        (Some(date), _) => on(date.replace('/', "-")).filter(|_| year.or(day).or(month).is_none()),
        (None, Some(year)) => in_year(year.parse().ok()?),
        // The journal prints no year. A time of tomorrow rather has a wrong zone than the last year.
        (None, None) => {
            let year: i32 = format(now).get(..4)?.parse().ok()?;
            in_year(year).filter(|time| *time < now.saturating_add(86_400_000)).or_else(|| in_year(year - 1))
        }
    }
}

fn absolute(text: &str, now: i64) -> Option<i64> {
    let text = text.to_ascii_uppercase().replace("UTC", "Z").replace(',', ".");
    let today = format(now);
    let (date, rest) = match text.find([':', '-']).filter(|at| text[*at..].starts_with('-')) {
        Some(_) => text.split_once(['T', ' ']).unwrap_or((&text, "00:00")),
        None => (today.get(..10)?, text.as_str()),
    };
    let (clock, zone) = rest.split_at(rest.find(['Z', '+', '-']).unwrap_or(rest.len()));
    let clock = clock.trim();
    let hour = if clock.find(':') == Some(1) { "0" } else { "" };
    let seconds = match clock.matches(':').count() {
        // `date -Ihours`
        0 if !zone.is_empty() && text.starts_with(date) => ":00:00",
        1 => ":00",
        _ => "",
    };
    let zone = match zone.replace(':', "") {
        zone if zone.is_empty() || zone == "Z" => "Z".to_owned(),
        zone if zone.len() == 3 => format!("{zone}:00"),
        zone => format!("{}:{}", zone.get(..3)?, zone.get(3..)?),
    };
    let time = OffsetDateTime::parse(&format!("{date}T{hour}{clock}{seconds}{zone}"), &Rfc3339).ok()?;
    i64::try_from(time.unix_timestamp_nanos().div_euclid(1_000_000)).ok()
}

/// Writes a time as RFC 3339, in UTC and with milliseconds.
#[must_use]
pub fn format(time: i64) -> String {
    let Ok(utc) = OffsetDateTime::from_unix_timestamp(time.div_euclid(1000)) else {
        return format!("{time} ms");
    };
    let (hour, minute, second) = utc.to_hms();
    format!("{}T{hour:02}:{minute:02}:{second:02}.{:03}Z", utc.date(), time.rem_euclid(1000))
}

pub(crate) fn millis(duration: Duration) -> i64 {
    i64::try_from(duration.as_millis()).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn times_are_read_as_people_type_them() {
        let now = parse("2026-12-24T09:25:00Z", 0).unwrap();
        assert_eq!(now, 1_798_104_300_000);
        let read = |text| parse(text, now).ok().map(format);
        for text in [
            "2026-12-24T09:15:00Z",
            "2026-12-24t09:15:00.000z",
            "2026-12-24T10:15:00+01:00",
            "2026-12-24 10:15:00 +0100",
            "2026-12-24T04:15-05",
            "2026-12-24T09:15:00",
            " 2026-12-24 09:15 ",
            "2026-12-24 9:15 UTC",
            "Thu Dec 24 09:15:00 UTC 2026",
            "Thu Dec 24 10:15:00 AM CET 2026",
            "Thu 24 Dec 2026 06:15:00 PM JST",
            "Thu Dec 24 12:15:00 AM -09 2026",
            "Thu, 24 Dec 2026 10:15:00 +0100",
            "2026-12-24T10:15:00,000000000+01:00",
            "Thu 2026-12-24 04:15:00 EST",
            "Thu 2026-12-24 19:45:00 ACDT; 3 days ago",
            "2026-12-24T15+05:45",
            "Dec 24 09:15:00",
            "2026-12-24 09:15:00 +0000 UTC",
            "2026-12-24 14:45:00.000000001 +0530 IST m=+0.000012",
            "2026-12-24 06:15:00 -0300 -03",
            "2026/12/24 09:15:00",
            "@1798103700.000",
            "1798103700",
            "09:15",
            "04:15-05:00",
            "10m",
            "-10m",
            "600s",
            "10 minutes ago",
        ] {
            assert_eq!(read(text).as_deref(), Some("2026-12-24T09:15:00.000Z"), "{text}");
        }
        assert_eq!(read("2026-12-24").as_deref(), Some("2026-12-24T00:00:00.000Z"));
        assert_eq!(read("2026-12-24T09:15:00.1239Z").as_deref(), Some("2026-12-24T09:15:00.123Z"));
        assert_eq!(read("Dec 31 23:00").as_deref(), Some("2025-12-31T23:00:00.000Z"));
        assert_eq!(parse("now", now).unwrap(), now);
        for text in [
            "",
            "10",
            "10M",
            "yesterday",
            "2026-13-01",
            "24.12.2026",
            "2026-12-24 09:15 XST",
            "09Z",
            "25:00",
            "Thu 09:15",
            "12/11/2026 09:15",
        ] {
            assert_eq!(read(text), None, "{text}");
        }
    }

    #[test]
    fn durations_may_have_days_and_weeks() {
        let hours = |text| parse_duration(text).ok().map(|duration| duration.as_secs() / 3600);
        assert_eq!(
            ["7d", "1w", "7 days", "168h", "6d24h", "1.5d"].map(hours),
            [168, 168, 168, 168, 168, 36].map(Some)
        );
        assert_eq!(hours("0"), Some(0));
        assert_eq!(["", "7", "d", "-1d", "1h1d", "1y"].map(hours), [None; 6]);
    }
}
