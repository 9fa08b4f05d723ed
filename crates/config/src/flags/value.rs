//! Parses the values of flags.
//!
//! All values that Go's flags accept have the same meaning here. Ansible, Helm and users write some of them
//! in other ways, such as `yes` or `8.589934592e+09`. These are accepted if they are unambiguous. Errors say
//! which values are allowed.

use std::path::{Path, PathBuf};
use std::time::Duration;

use api::{DurationError, GoDuration};

use crate::url::Url;

/// Sets a field of the configuration if the value is valid.
pub(super) fn put<T>(
    field: &mut T,
    value: &str,
    parse: impl FnOnce(&str) -> Result<T, String>,
) -> Result<(), String> {
    *field = parse(value)?;
    Ok(())
}

/// Returns the text as it is.
#[expect(clippy::unnecessary_wraps, reason = "as the other functions for values")]
pub(super) fn text(value: &str) -> Result<String, String> {
    Ok(value.to_owned())
}

/// Returns the path, or `None` if the value is empty.
#[expect(clippy::unnecessary_wraps, reason = "as the other functions for values")]
pub(super) fn path(value: &str) -> Result<Option<PathBuf>, String> {
    Ok((!value.is_empty()).then(|| PathBuf::from(value)))
}

/// Replaces a zero, which selects the default.
pub(super) fn unless_zero<T: Default + PartialEq>(value: Result<T, String>, default: T) -> Result<T, String> {
    value.map(|value| if value == T::default() { default } else { value })
}

/// Parses URLs that are separated by commas, sorts them and removes duplicates.
pub(super) fn urls(value: &str) -> Result<Vec<String>, String> {
    let parsed = Url::parse_list(value.split(',')).map_err(|error| error.to_string())?;
    let mut urls: Vec<String> = parsed.iter().map(Url::to_string).collect();
    urls.dedup();
    Ok(urls)
}

/// Like [`urls`], but the value may be empty.
pub(super) fn urls_or_none(value: &str) -> Result<Vec<String>, String> {
    if value.is_empty() { Ok(Vec::new()) } else { urls(value) }
}

/// Parses strings that are separated by commas, and keeps their order.
#[expect(clippy::unnecessary_wraps, reason = "as the other functions for values")]
pub(super) fn list(value: &str) -> Result<Vec<String>, String> {
    Ok(value.split(',').map(str::trim).filter(|item| !item.is_empty()).map(str::to_owned).collect())
}

/// Like [`list`], but sorts the strings and removes duplicates.
pub(super) fn sorted_list(value: &str) -> Result<Vec<String>, String> {
    let mut list = list(value)?;
    list.sort();
    list.dedup();
    Ok(list)
}

/// Removes white space and quotes around a value. Shells keep the carriage returns of a file with CRLF, and
/// Docker also keeps blanks and quotes in the file of `--env-file`.
#[must_use]
pub fn bare(value: &str) -> &str {
    let value = value.trim();
    let inside = |quote| value.strip_prefix(quote)?.strip_suffix(quote).filter(|text| !text.contains(quote));
    inside('"').or_else(|| inside('\'')).map_or(value, str::trim)
}

/// Chooses between a path as it was typed and its [`bare`] form. The typed path counts only if it has data:
/// etcd and earlier versions took it literally, so a member may have run there.
///
/// # Errors
/// Both paths have data.
pub(super) fn path_in_use<'a>(typed: &'a str, bare: &'a str) -> Result<&'a str, String> {
    let has_data = |path: &str| {
        std::fs::read_dir(path)
            .map_or_else(|_| Path::new(path).exists(), |mut entries| entries.next().is_some())
    };
    if typed == bare || !has_data(typed) {
        return Ok(bare);
    }
    if has_data(bare) {
        return Err(format!(
            "both {bare:?} and {typed:?} exist, because a value has white space or quotes around it; move the wrong one aside"
        ));
    }
    Ok(typed)
}

/// Parses a whole number in Go's notations, such as `1000`, `1_000` or `0x3e8`. Helm writes large numbers as
/// `8.589934592e+09`.
pub(super) fn number<T: TryFrom<i128>>(value: &str) -> Result<T, String> {
    let number = whole(value.trim())?;
    T::try_from(number)
        .map_err(|_| if number < 0 { "must not be negative" } else { "is too large" }.to_owned())
}

/// Parses a number of bytes, which may have a unit: `512MiB`, `512Mi` as in Kubernetes, or `1.5 GB`.
pub(super) fn size(value: &str) -> Result<i128, String> {
    match whole(value) {
        Err(_) if value.ends_with(char::is_alphabetic) => parse_size::parse_size(value)
            .map(i128::from)
            .map_err(|_| "must be a whole number of bytes, or a size such as 512MiB or 2GB".to_owned()),
        bytes => bytes,
    }
}

fn whole(text: &str) -> Result<i128, String> {
    let none = || "must be a whole number".to_owned();
    let (sign, digits) = match text.strip_prefix('-') {
        Some(digits) => (-1, digits),
        None => (1, text.strip_prefix('+').unwrap_or(text)),
    };
    if !digits.starts_with(|first: char| first.is_ascii_digit()) {
        return Err(none());
    }
    let digits = digits.replace('_', "").to_ascii_lowercase();
    let radix = [("0x", 16), ("0o", 8), ("0b", 2)];
    let magnitude = if let Some((prefix, radix)) = radix.iter().find(|(prefix, _)| digits.starts_with(prefix))
    {
        let digits = &digits[prefix.len()..];
        if digits.starts_with(['+', '-']) {
            return Err(none());
        }
        i128::from_str_radix(digits, *radix).map_err(|_| none())?
    } else if digits.len() > 1 && digits.starts_with('0') && digits.bytes().all(|b| b.is_ascii_digit()) {
        return Err("must not begin with a zero, which makes a number octal for etcd".to_owned());
    } else if let Ok(number) = digits.parse() {
        number
    } else {
        let number: f64 = digits.parse().map_err(|_| none())?;
        // Above 2^53, a floating-point number may have lost digits.
        if number.fract() != 0.0 || number > 9_007_199_254_740_992.0 {
            return Err(none());
        }
        format!("{number:.0}").parse().map_err(|_| none())?
    };
    Ok(sign * magnitude)
}

/// Parses a duration in Go's notation.
pub(super) fn duration(value: &str) -> Result<Duration, String> {
    go_duration(value.trim())
        .map_err(|_| "must be a duration with a unit, such as 100ms, 30s or 1h30m".into())
}

/// Parses a number of milliseconds.
pub(super) fn millis(value: &str) -> Result<Duration, String> {
    number(value).map(Duration::from_millis)
}

/// Parses a duration in Go's notation, such as `1h30m` or `250ms`.
///
/// # Errors
/// The duration is invalid. The text is Go's.
pub fn go_duration(value: &str) -> Result<Duration, DurationError> {
    GoDuration::parse(value)?.to_std().ok_or_else(|| DurationError::Invalid(value.to_owned()))
}

/// Parses a boolean in the notations of Go and YAML.
pub(super) fn boolean(value: &str) -> Result<bool, String> {
    match value.trim().to_ascii_lowercase().as_str() {
        "1" | "t" | "true" | "y" | "yes" | "on" => Ok(true),
        "0" | "f" | "false" | "n" | "no" | "off" => Ok(false),
        _ => Err("must be true or false".to_owned()),
    }
}

/// Returns the name that equals the value in any case.
pub(super) fn choice<'a>(value: &str, names: &[&'a str]) -> Result<&'a str, String> {
    let found = names.iter().find(|name| name.eq_ignore_ascii_case(value.trim()));
    found.copied().ok_or_else(|| format!("must be one of: {}", names.join(", ")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_have_gos_notation() {
        for (text, millis) in [("2h0m0s", 7_200_000), ("250ms", 250), ("1.5s", 1500), ("0", 0), ("0s", 0)] {
            assert_eq!(duration(text), Ok(Duration::from_millis(millis)), "{text}");
        }
        for text in ["", "5", "5x", "s", "-1s"] {
            assert!(go_duration(text).unwrap_err().to_string().starts_with("time: "), "{text}");
            assert!(duration(text).unwrap_err().starts_with("must be a duration with a unit"), "{text}");
        }
    }

    #[test]
    fn numbers_are_accepted_in_the_notations_of_go_and_helm() {
        for text in ["8589934592", " 8589934592 ", "8_589_934_592", "0x200000000", "8.589934592e+09"] {
            assert_eq!(number::<i64>(text), Ok(8_589_934_592), "{text}");
        }
        assert_eq!((number::<i64>("-1"), number::<u32>("0"), number::<u32>("5.0")), (Ok(-1), Ok(0), Ok(5)));
    }

    #[test]
    fn invalid_numbers_are_refused_with_the_reason() {
        for text in ["", "x", "1.5", "--1", "0x", "0x-1", "5s", "1e400", "inf", "-"] {
            assert_eq!(number::<u64>(text), Err("must be a whole number".to_owned()), "{text}");
        }
        assert_eq!(number::<u32>("-5"), Err("must not be negative".to_owned()));
        assert_eq!(number::<u32>("4294967296"), Err("is too large".to_owned()));
        // Go reads this as octal 8, but users probably mean 10.
        assert!(number::<u32>("010").unwrap_err().contains("octal"));
    }

    #[test]
    fn switches_and_choices_are_case_insensitive() {
        assert!(["true", "True", "YES", "on", "1"].iter().all(|text| boolean(text) == Ok(true)));
        assert!(["false", "FALSE", "no", "Off", "0"].iter().all(|text| boolean(text) == Ok(false)));
        assert_eq!(boolean("maybe"), Err("must be true or false".to_owned()));
        assert_eq!(choice("NEW", &["new", "existing"]), Ok("new"));
        assert_eq!(choice("old", &["new", "existing"]), Err("must be one of: new, existing".to_owned()));
    }
}
