//! The value of `--restore-request`: `NUMBER[@OPTION]...`.
//!
//! The point is a part of the request, so that the next request cannot inherit it by mistake.

use crate::error::{Error, Result};

/// The highest number that fits into a cluster id.
pub const NUMBER_MAX: u64 = 4095;

/// Asks the members to replace their cluster once.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RestoreRequest {
    /// The number of the request. 0 requests no restore.
    pub number: u64,
    /// The id of the only cluster that the request replaces.
    pub cluster: Option<u64>,
    /// Whether the new cluster begins without data.
    pub is_empty: bool,
    pub time: Option<String>,
    pub revision: Option<i64>,
    pub chain: Option<String>,
    pub skip_hash_check: bool,
    pub bump_revision: Option<i64>,
}

impl RestoreRequest {
    /// An empty text asks for nothing.
    pub fn parse(text: &str) -> Result<Self> {
        let mut request = Self::default();
        let mut parts = text.split('@');
        if text.is_empty() {
            return Ok(request);
        }
        let number = parts.next().and_then(|number| number.parse().ok());
        request.number = number.filter(|number| (1..=NUMBER_MAX).contains(number)).ok_or_else(|| {
            Error::Config(format!("must begin with a number from 1 to {NUMBER_MAX}, as in 1 or 1@10m"))
        })?;
        let mut points = 0;
        for part in parts {
            let positive = |value: &str| match value.parse() {
                Ok(number @ 1..) => Ok(Some(number)),
                _ => Err(Error::Config(format!("{part} needs a positive number"))),
            };
            let (name, value) = part.split_once('=').unwrap_or(match part {
                "empty" | "skip-hash-check" => (part, ""),
                time => ("to-time", time),
            });
            points += usize::from(matches!(name, "empty" | "to-time" | "to-revision"));
            match (name, value.is_empty()) {
                ("empty", true) => request.is_empty = true,
                ("skip-hash-check", true) => request.skip_hash_check = true,
                ("to-time", false) => request.time = Some(value.to_owned()),
                ("to-revision", _) => request.revision = positive(value)?,
                ("chain", false) => request.chain = Some(value.to_owned()),
                ("cluster", _) => {
                    let id = cluster_id(value)
                        .ok_or_else(|| Error::Config(format!("{part} needs the id of a cluster")))?;
                    request.cluster = Some(id);
                }
                ("bump-revision", _) => request.bump_revision = positive(value)?,
                _ => return Err(Error::Config(format!("has the unknown option {part:?}"))),
            }
        }
        if points > 1 {
            return Err(Error::config("must have only one of a time, to-revision and empty"));
        }
        Ok(request)
    }
}

/// Logs have an id in hexadecimal. `endpoint status` prints it in decimal, with more than 16 digits.
fn cluster_id(text: &str) -> Option<u64> {
    let digits = text.strip_prefix("0x").unwrap_or(text);
    u64::from_str_radix(digits, if digits.len() > 16 { 10 } else { 16 }).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_has_a_number_and_at_most_one_point() {
        let parse = |text| RestoreRequest::parse(text).unwrap();
        assert_eq!(parse("").number, 0);
        assert_eq!(parse("2@09:15"), parse("2@to-time=09:15"));
        assert!(parse("2@empty").is_empty);
        let request = parse("3@to-revision=7@chain=ab");
        assert_eq!((request.number, request.revision, request.chain.as_deref()), (3, Some(7), Some("ab")));
        for text in
            ["1@cluster=cdf818194e3a8c32", "1@cluster=0xCDF818194E3A8C32", "1@cluster=14841639068965178418"]
        {
            assert_eq!(parse(text).cluster, Some(0xcdf8_1819_4e3a_8c32), "{text}");
        }
        RestoreRequest::parse("1@cluster=").unwrap_err();
        // `1@` is what remains of a variable that is not set.
        for text in ["0", "4096", "10m", "1@", "1@empty=false", "1@empty@10m", "1@to-revision=0", "1@a=b"] {
            RestoreRequest::parse(text).expect_err(text);
        }
    }
}
