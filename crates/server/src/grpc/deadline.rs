//! The deadline of a call: its `grpc-timeout`.
//!
//! A client cancels its call when the deadline has passed, but the cancellation may arrive late or never. So
//! the server enforces the deadline, too, and stops the work for the call.

use std::time::Duration;

use http::HeaderMap;

use super::header;

/// The client's timeout for the call, if it has sent one.
///
/// # Errors
/// The value is not valid: it must have up to eight digits and a unit. The text is the same as in gRPC for Go.
pub(crate) fn timeout(headers: &HeaderMap) -> Result<Option<Duration>, String> {
    let Some(value) = headers.get(&header::TIMEOUT) else { return Ok(None) };
    parse(value.as_bytes()).map(Some).map_err(|error| format!("malformed grpc-timeout: {error}"))
}

/// Waits for the timeout; forever if there is none.
pub(crate) async fn passed(timeout: Option<Duration>) {
    match timeout {
        Some(timeout) => tokio::time::sleep(timeout).await,
        None => std::future::pending().await,
    }
}

fn parse(value: &[u8]) -> Result<Duration, String> {
    let refuse = |why: &str| Err(format!("transport: timeout {why}: {:?}", String::from_utf8_lossy(value)));
    let (digits, unit) = match value {
        [] | [_] => return refuse("string is too short"),
        [digits @ .., unit] if digits.len() <= 8 => (digits, unit),
        _ => return refuse("string is too long"),
    };
    let unit = match unit {
        b'H' => Duration::from_secs(60 * 60),
        b'M' => Duration::from_secs(60),
        b'S' => Duration::from_secs(1),
        b'm' => Duration::from_millis(1),
        b'u' => Duration::from_micros(1),
        b'n' => Duration::from_nanos(1),
        _ => return refuse("unit is not recognized"),
    };
    let number = digits.iter().try_fold(0_u32, |number, digit| {
        digit.is_ascii_digit().then(|| 10 * number + u32::from(digit - b'0'))
    });
    match number {
        Some(number) => Ok(unit * number),
        None => {
            let digits = String::from_utf8_lossy(digits);
            Err(format!("strconv.ParseUint: parsing {digits:?}: invalid syntax"))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(value: &'static str) -> Result<Option<Duration>, String> {
        let headers =
            [(http::HeaderName::from_static("grpc-timeout"), http::HeaderValue::from_static(value))];
        timeout(&headers.into_iter().collect())
    }

    #[test]
    fn timeouts_have_up_to_eight_digits_and_a_unit() {
        assert_eq!(timeout(&HeaderMap::new()), Ok(None));
        for (value, seconds) in [
            ("1H", 3600.0),
            ("2M", 120.0),
            ("0S", 0.0),
            ("00000003S", 3.0),
            ("40m", 0.04),
            ("5u", 5e-6),
            ("6n", 6e-9),
        ] {
            assert_eq!(check(value), Ok(Some(Duration::from_secs_f64(seconds))), "{value}");
        }
        assert_eq!(check("99999999H"), Ok(Some(Duration::from_secs(99_999_999 * 3600))));
    }

    #[test]
    fn invalid_timeouts_are_refused_with_gos_error() {
        for (value, error) in [
            ("", r#"transport: timeout string is too short: """#),
            ("5", r#"transport: timeout string is too short: "5""#),
            ("123456789S", r#"transport: timeout string is too long: "123456789S""#),
            ("5x", r#"transport: timeout unit is not recognized: "5x""#),
            ("xS", r#"strconv.ParseUint: parsing "x": invalid syntax"#),
            ("+1S", r#"strconv.ParseUint: parsing "+1": invalid syntax"#),
        ] {
            assert_eq!(check(value), Err(format!("malformed grpc-timeout: {error}")));
        }
    }
}
