//! Keeps passwords and keys out of messages, where a user has put them in the place of an address or a file name.

use std::ops::Range;

use crate::failure::{Failure, Result};

/// Stands for a secret.
pub(crate) const HIDDEN: &str = "<hidden>";

const PEM_BEGIN: &str = "-----BEGIN";
/// The same in base64, as secret stores hold it.
const ENCODED_PEM_BEGIN: &str = "LS0tLS1CRUdJT";

/// The place of `USER:PASSWORD` in a URL, which may lack its scheme. A password may contain any character.
pub fn login(url: &str) -> Option<Range<usize>> {
    let end = url.rfind('@')?;
    let is_scheme = |at: &usize| url[..*at].bytes().all(|byte| byte.is_ascii_alphanumeric());
    Some(url[..end].find("://").filter(is_scheme).map_or(0, |at| at + "://".len())..end)
}

/// A URL, or a list of them, without anything that may belong to a login.
pub(crate) fn without_login(url: &str) -> String {
    let mut url = url.to_owned();
    if let Some(login) = login(&url) {
        url.replace_range(login, HIDDEN);
    }
    url
}

/// Fails if an endpoint has a login. No connection would use it, and many messages name an endpoint.
pub(crate) fn refuse_logins(endpoints: &[String], flag: &str) -> Result {
    let has_login = |endpoint: &String| endpoint.contains('@') && !endpoint.starts_with("unix");
    if endpoints.iter().any(has_login) {
        let text = format!("an endpoint contains a user or a password; pass those with {flag} instead");
        return Err(Failure::bad_args(text));
    }
    Ok(())
}

/// A message without the passwords of its URLs, and without PEM text.
pub fn redact(message: &str) -> String {
    let message = hide_each(message, PEM_BEGIN, |rest| {
        let end = rest.find("-----END").map(|at| at + "-----END".len());
        let end = end.and_then(|at| Some(at + rest[at..].find("-----")? + "-----".len()));
        Some(0..end.unwrap_or(rest.len()))
    });
    let message = hide_each(&message, ENCODED_PEM_BEGIN, |rest| {
        let is_base64 = |letter: char| letter.is_ascii_alphanumeric() || "+/=\\\r\n".contains(letter);
        Some(0..rest.find(|letter| !is_base64(letter)).unwrap_or(rest.len()))
    });
    hide_each(&message, "://", |rest| {
        let start = "://".len();
        let word = rest[start..].split(char::is_whitespace).next()?.split("://").next()?;
        word.rfind('@').filter(|end| word[..*end].contains(':')).map(|end| start..start + end)
    })
}

/// `secret` gets the text from each `mark` on, and returns the place of a secret in it. That place is not empty.
fn hide_each(text: &str, mark: &str, secret: impl Fn(&str) -> Option<Range<usize>>) -> String {
    let mut shown = String::new();
    let mut rest = text;
    while let Some(at) = rest.find(mark) {
        let (kept, hidden, end) = match secret(&rest[at..]) {
            Some(place) => (place.start, HIDDEN, place.end),
            None => (mark.len(), "", mark.len()),
        };
        shown.extend([&rest[..at + kept], hidden]);
        rest = &rest[at + end..];
    }
    shown + rest
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_loses_its_passwords_and_keys() {
        for (message, expected) in [
            ("bad \"http://a:1,https://me:p@/s,s@b:2\": why", "bad \"http://a:1,https://<hidden>@b:2\": why"),
            ("open -----BEGIN KEY-----\nMI\n-----END KEY-----: missing", "open <hidden>: missing"),
            ("open -----BEGIN KEY----- MI", "open <hidden>"),
            ("open LS0tLS1CRUdJTiBF+/\nMI==: missing", "open <hidden>: missing"),
        ] {
            assert_eq!(redact(message), expected);
        }
    }

    #[test]
    fn a_message_without_secrets_stays() {
        for message in
            ["", "://", "http://a:1 has 1@cluster=5", "abfss://container@account/a", "ssh me@host:22"]
        {
            assert_eq!(redact(message), message);
        }
    }

    #[test]
    fn a_login_ends_at_the_last_at_sign() {
        for (url, expected) in [
            ("https://me:a b@c@host", "https://<hidden>@host"),
            ("me:a://b@host", "<hidden>@host"),
            ("https://host:1", "https://host:1"),
        ] {
            assert_eq!(without_login(url), expected);
        }
        assert!(refuse_logins(&["unix://@name".to_owned(), "a:1".to_owned()], "--user").is_ok());
    }
}
