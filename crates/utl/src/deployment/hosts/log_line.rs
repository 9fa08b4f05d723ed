//! Turns a line of a service's log into text for a person.

use serde_json::{Map, Value};

/// A line of JSON becomes `TIME LEVEL MESSAGE; NAME: VALUE`, without its empty fields. Any other line stays as it is.
pub(crate) fn readable(line: &str) -> String {
    let Ok(mut fields) = serde_json::from_str::<Map<String, Value>>(line) else { return line.to_owned() };
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), str::to_owned);
    let [time, level, message, _] =
        ["ts", "level", "msg", "caller"].map(|name| fields.remove(name).as_ref().map(text));
    let Some(message) = message else { return line.to_owned() };
    let time = time.map(|time| {
        time.split_once('.').map_or_else(|| time.clone(), |(seconds, _)| seconds.replace('T', " "))
    });
    let start = Vec::from_iter([time, level, Some(message)].into_iter().flatten()).join(" ");
    fields.retain(|_, value| *value != "");
    fields.iter().fold(start, |line, (name, value)| format!("{line}; {name}: {}", text(value)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn json_becomes_text_and_other_lines_stay() {
        let line = r#"{"level":"warn","ts":"2026-12-24T09:15:00.396930Z","caller":"a.rs:1","msg":"waiting","count":2,"name":"","reason":"see \"a\""}"#;
        assert_eq!(readable(line), r#"2026-12-24 09:15:00 warn waiting; count: 2; reason: see "a""#);
        for line in ["Error: invalid value", r#"{"other":1}"#, "{"] {
            assert_eq!(readable(line), line);
        }
    }
}
