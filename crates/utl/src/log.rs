//! Log lines on stderr in the format of etcdutl: time, level, source, message and fields, separated by tabs.

use ctl::output::err_line;
use ctl::printer::json_string;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

/// The value of a log field, as JSON.
#[derive(Debug)]
pub(crate) struct Value(String);

impl From<&str> for Value {
    fn from(text: &str) -> Self {
        Self(json_string(text))
    }
}

impl From<&[String]> for Value {
    fn from(texts: &[String]) -> Self {
        let texts: Vec<String> = texts.iter().map(|text| json_string(text)).collect();
        Self(format!("[{}]", texts.join(",")))
    }
}

macro_rules! plain_values {
    ($($kind:ty)+) => {$(
        impl From<$kind> for Value {
            fn from(value: $kind) -> Self {
                Self(value.to_string())
            }
        }
    )+};
}

plain_values!(bool i64 u64 usize);

/// Logs an info message. `place` is the running command.
pub(crate) fn info(place: &str, message: &str, fields: &[(&str, Value)]) {
    line("info", place, message, fields);
}

/// Logs a warning.
pub(crate) fn warn(place: &str, message: &str, fields: &[(&str, Value)]) {
    line("warn", place, message, fields);
}

fn line(level: &str, place: &str, message: &str, fields: &[(&str, Value)]) {
    let now = OffsetDateTime::now_utc().truncate_to_second().format(&Rfc3339).unwrap_or_default();
    let fields: Vec<String> =
        fields.iter().map(|(name, Value(value))| format!("{}: {value}", json_string(name))).collect();
    let fields = if fields.is_empty() { String::new() } else { format!("\t{{{}}}", fields.join(", ")) };
    err_line(format!("{now}\t{level}\t{place}\t{message}{fields}"));
}
