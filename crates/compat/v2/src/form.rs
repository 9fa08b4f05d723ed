//! Parameters from the query of a URL and from the body of a form.

use http::{HeaderMap, Method, header};

use crate::error::{Error, Number};

/// The number of parameters of a request. Each takes memory, also if it has only one character.
const PARAMETERS_MAX: usize = 1000;

/// Decoded parameters. As in Go, the body's parameters come before the query's parameters, and the first of several
/// with the same name counts.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Form(Vec<(Vec<u8>, Vec<u8>)>);

impl Form {
    /// Reads the parameters of a request.
    pub(crate) fn read(
        method: &Method,
        headers: &HeaderMap,
        query: &str,
        body: &[u8],
    ) -> Result<Self, Error> {
        let invalid = |cause: String| Error::new(Number::InvalidForm, cause, 0);
        let mut form = Self::default();
        let mut result = Ok(());
        if matches!(*method, Method::PUT | Method::POST) && !body.is_empty() {
            let content_type = headers.get(header::CONTENT_TYPE).map_or(&b""[..], |value| value.as_bytes());
            let content_type = String::from_utf8_lossy(content_type).to_ascii_lowercase();
            let kind = content_type.split(';').next().unwrap_or_default().trim();
            // etcd ignores any other body, and so stores an empty value.
            if !["", "application/x-www-form-urlencoded"].contains(&kind) {
                let cause = format!("Content-Type is {kind:?} instead of application/x-www-form-urlencoded");
                return Err(invalid(cause));
            }
            result = form.add(body);
        }
        result.and(form.add(query.as_bytes())).map_err(invalid)?;
        Ok(form)
    }

    /// Adds all valid parameters, and returns the first error.
    fn add(&mut self, text: &[u8]) -> Result<(), String> {
        let mut result = Ok(());
        for pair in text.split(|byte| *byte == b'&').filter(|pair| !pair.is_empty()) {
            if self.0.len() == PARAMETERS_MAX {
                return result.and(Err(format!("the request has more than {PARAMETERS_MAX} parameters")));
            }
            if pair.contains(&b';') {
                result = result.and(Err("invalid semicolon separator in query".to_owned()));
                continue;
            }
            let split = pair.iter().position(|byte| *byte == b'=');
            let (name, value) = split.map_or((pair, &b""[..]), |at| (&pair[..at], &pair[at + 1..]));
            match decode(name, true).and_then(|name| Ok((name, decode(value, true)?))) {
                Ok(pair) => self.0.push(pair),
                Err(error) => result = result.and(Err(error)),
            }
        }
        result
    }

    pub(crate) fn get(&self, name: &str) -> Option<&[u8]> {
        self.0.iter().find(|(known, _)| known == name.as_bytes()).map(|(_, value)| &**value)
    }

    /// A boolean in one of the spellings that Go accepts.
    pub(crate) fn boolean(&self, name: &str) -> Result<Option<bool>, ()> {
        self.get(name).map_or(Ok(None), |value| match value {
            b"1" | b"t" | b"T" | b"true" | b"TRUE" | b"True" => Ok(Some(true)),
            b"0" | b"f" | b"F" | b"false" | b"FALSE" | b"False" => Ok(Some(false)),
            _ => Err(()),
        })
    }

    pub(crate) fn number(&self, name: &str) -> Result<Option<u64>, ()> {
        let Some(value) = self.get(name) else { return Ok(None) };
        let text = std::str::from_utf8(value).map_err(|_| ())?;
        // Rust also accepts a plus sign.
        if text.starts_with('+') { Err(()) } else { text.parse().map(Some).map_err(|_| ()) }
    }
}

/// Decodes `%20` and, in a form, `+`.
pub(crate) fn decode(text: &[u8], is_form: bool) -> Result<Vec<u8>, String> {
    let mut decoded = Vec::with_capacity(text.len());
    let mut rest = text;
    while let Some((&byte, after)) = rest.split_first() {
        rest = after;
        match byte {
            b'%' => {
                let digit = |at: usize| rest.get(at).and_then(|digit| char::from(*digit).to_digit(16));
                let (Some(high), Some(low)) = (digit(0), digit(1)) else {
                    let wrong = [b"%", &rest[..rest.len().min(2)]].concat();
                    return Err(format!("invalid URL escape {:?}", String::from_utf8_lossy(&wrong)));
                };
                decoded.push(u8::try_from(high * 16 + low).unwrap_or_default());
                rest = &rest[2..];
            }
            b'+' if is_form => decoded.push(b' '),
            byte => decoded.push(byte),
        }
    }
    Ok(decoded)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn form(body: &str, query: &str) -> Result<Form, Error> {
        Form::read(&Method::PUT, &HeaderMap::new(), query, body.as_bytes())
    }

    #[test]
    fn the_body_comes_before_the_query() {
        let form = form("value=a+b%21&value=c&empty", "value=d&only=e").unwrap();
        let text = |name| form.get(name).map(|value| String::from_utf8(value.to_vec()).unwrap());
        assert_eq!(text("value").as_deref(), Some("a b!"));
        assert_eq!(text("empty").as_deref(), Some(""));
        assert_eq!(text("only").as_deref(), Some("e"));
        assert_eq!(text("none"), None);
    }

    #[test]
    fn malformed_forms_are_refused_in_the_words_of_go() {
        for (body, cause) in [
            ("a=%zz", "invalid URL escape \"%zz\""),
            ("a=b%1", "invalid URL escape \"%1\""),
            ("a=1;b=2", "invalid semicolon separator in query"),
        ] {
            assert_eq!(form(body, "").unwrap_err().cause, cause);
            assert_eq!(form("", body).unwrap_err().cause, cause);
        }
    }

    #[test]
    fn a_body_that_is_no_form_is_refused() {
        let headers =
            HeaderMap::from_iter([(header::CONTENT_TYPE, "Multipart/form-data; a=b".parse().unwrap())]);
        let refused = Form::read(&Method::PUT, &headers, "", b"value").unwrap_err();
        assert!(refused.cause.contains("multipart/form-data"), "{refused:?}");
        assert_eq!(Form::read(&Method::PUT, &headers, "", b"").unwrap(), Form::default());
    }

    #[test]
    fn booleans_and_numbers_are_those_of_go() {
        let form = form("yes=True&no=0&odd=yes&none=&n=18446744073709551615&plus=%2B5&far=1e3", "").unwrap();
        assert_eq!(form.boolean("yes"), Ok(Some(true)));
        assert_eq!(form.boolean("no"), Ok(Some(false)));
        assert_eq!(form.boolean("absent"), Ok(None));
        assert!(form.boolean("odd").is_err() && form.boolean("none").is_err());
        assert_eq!(form.number("n"), Ok(Some(u64::MAX)));
        assert!(["none", "plus", "far"].iter().all(|name| form.number(name).is_err()));
    }
}
