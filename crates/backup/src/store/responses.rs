//! Checks the responses of a cloud before object_store reads them.
//!
//! | response | object_store alone would |
//! |---|---|
//! | a web page in place of a listing | find no objects in it |
//! | a listing with a name that is no path, such as `a//b` | reject the whole listing |
//! | an error | quote its body, in which a server may repeat the credentials of the request |

use std::io;

use futures_util::future::BoxFuture;
use object_store::client::{HttpClient, HttpError, HttpErrorKind, HttpRequest, HttpResponse, HttpService};
use object_store::path::Path;

/// The root elements of a listing in S3 and Google Cloud Storage, and in Azure.
const ROOTS: [&str; 2] = ["ListBucketResult", "EnumerationResults"];
/// The elements of a listing's entries, each with the element that has its name.
const ENTRIES: [(&str, &str); 4] =
    [("Contents", "Key"), ("CommonPrefixes", "Prefix"), ("Blob", "Name"), ("BlobPrefix", "Name")];
/// A header or a parameter whose name has one of these words carries a credential.
const CREDENTIALS: [&str; 6] = ["authorization", "token", "secret", "assertion", "key", "sig"];
/// A shorter value is a setting such as `max-keys`, and occurs in a text by chance.
pub(super) const SECRET_BYTES_MIN: usize = 6;

/// A client whose responses are checked.
#[derive(Debug)]
pub(super) struct CheckedClient(pub(super) HttpClient);

impl CheckedClient {
    async fn send(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        let mut query = request.uri().query().unwrap_or_default().split('&');
        let is_listing = query.any(|pair| ["list-type=2", "comp=list"].contains(&pair));
        let response = self.0.execute(request.clone()).await?;
        let is_success = response.status().is_success();
        if is_success && !is_listing {
            return Ok(response);
        }
        let (head, body) = response.into_parts();
        let body = body.bytes().await?;
        let text = String::from_utf8_lossy(&body);
        let invalid = |why| HttpError::new(HttpErrorKind::Decode, io::Error::other(why));
        let body = match is_success {
            true => usable_listing(&text).map_err(invalid)?,
            false => summary(&text, &credentials(&request)),
        };
        Ok(HttpResponse::from_parts(head, body.into()))
    }
}

impl HttpService for CheckedClient {
    fn call<'a: 'f, 'f>(&'a self, request: HttpRequest) -> BoxFuture<'f, Result<HttpResponse, HttpError>> {
        Box::pin(self.send(request))
    }
}

/// A page of a listing, without the entries whose names are no paths. No object of a backup has such a name.
///
/// object_store parses the result, and so rejects what is not well-formed.
pub(crate) fn usable_listing(text: &str) -> Result<String, &'static str> {
    let mut tags = text.split('<').skip(1).filter(|tag| !tag.starts_with(['?', '!']));
    let root = tags.next().and_then(|tag| tag.split([' ', '\t', '\r', '\n', '>', '/']).next());
    let is_known = root.and_then(|root| root.rsplit(':').next()).is_some_and(|root| ROOTS.contains(&root));
    // A document that begins with an object is a listing, whatever its server calls the root.
    if !is_known && !tags.next().is_some_and(|tag| tag.starts_with("Contents>")) {
        return Err("the response is not a listing; a proxy may have sent a web page");
    }
    if element(text, "IsTruncated") == Some("true")
        && element(text, "NextContinuationToken").is_none_or(str::is_empty)
    {
        return Err("the listing is truncated, and names no next page");
    }
    let mut page = text.to_owned();
    for (entry, name) in ENTRIES {
        let open = format!("<{entry}>");
        let close = format!("</{entry}>");
        let mut kept = String::with_capacity(page.len());
        for part in page.split_inclusive(&close) {
            kept += match part.rsplit_once(&open).filter(|_| part.ends_with(&close)) {
                Some((before, fields)) if element(fields, name).is_some_and(|name| !is_path(name)) => before,
                _ => part,
            };
        }
        page = kept;
    }
    Ok(page)
}

/// The text of the first element with this name, still escaped.
fn element<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    Some(text.split_once(&format!("<{name}>"))?.1.split_once('<')?.0.trim())
}

/// Whether object_store takes a name as it is. Only the numeric references of XML can stand for a character that it rejects.
fn is_path(escaped: &str) -> bool {
    let character = |number: &str| match number.strip_prefix('x') {
        Some(digits) => char::from_u32(u32::from_str_radix(digits, 16).ok()?),
        None => char::from_u32(number.parse().ok()?),
    };
    let mut parts = escaped.split("&#");
    let mut name = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let Some((number, rest)) = part.split_once(';') else { return false };
        name.push(character(number).unwrap_or('\0'));
        name += rest;
    }
    !name.starts_with('/') && Path::parse(name).is_ok()
}

/// The code and the message of an error in XML, or the code of one in OAuth's JSON. All else is left out.
pub(crate) fn summary(body: &str, credentials: &[String]) -> String {
    let oauth = body.split_once("\"error\":").and_then(|(_, rest)| rest.trim_start().strip_prefix('"'));
    let code = element(body, "Code").or_else(|| oauth?.split('"').next());
    let message = element(body, "Message").and_then(|message| message.lines().next());
    let is_harmless = |text: &&str| !credentials.iter().any(|secret| text.contains(secret));
    code.into_iter().chain(message).filter(is_harmless).collect::<Vec<_>>().join(": ")
}

/// The tokens and signatures in the headers, the query and the form of a request.
fn credentials(request: &HttpRequest) -> Vec<String> {
    let headers = request.headers().iter().filter_map(|(name, value)| {
        Some((name.to_string(), value.to_str().ok()?.rsplit(' ').next()?.to_owned()))
    });
    let form = request.body().as_bytes().and_then(|body| std::str::from_utf8(body).ok());
    let parameters = request.uri().query().into_iter().chain(form).flat_map(|text| {
        let encoded = text.split('&').filter_map(|pair| pair.split_once('='));
        let url = reqwest::Url::parse(&format!("form:?{text}"));
        let decoded: Vec<_> = url.iter().flat_map(|url| url.query_pairs().into_owned()).collect();
        encoded.map(|(name, value)| (name.to_owned(), value.to_owned())).chain(decoded)
    });
    let is_credential = |(name, value): &(String, String)| {
        let name = name.to_ascii_lowercase();
        value.len() >= SECRET_BYTES_MIN && CREDENTIALS.iter().any(|word| name.contains(word))
    };
    headers.chain(parameters).filter(is_credential).map(|(_, value)| value).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_page_of_a_listing_is_usable() {
        let page = |fields: &str| {
            format!("<?xml version=\"1.0\"?>\n<ListBucketResult xmlns=\"a\">{fields}</ListBucketResult>")
        };
        let truncated = "<IsTruncated>true</IsTruncated>";
        for text in [
            page(""),
            page("<IsTruncated>false</IsTruncated><NextContinuationToken/>"),
            page(&format!("{truncated}<NextContinuationToken>a</NextContinuationToken>")),
            "<s3:ListBucketResult/>".to_owned(),
            "<Objects><Contents><Key>a</Key></Contents></Objects>".to_owned(),
            "\u{feff}<EnumerationResults><Blobs/></EnumerationResults>".to_owned(),
        ] {
            assert_eq!(usable_listing(&text), Ok(text.clone()));
        }
        for text in [
            "",
            "OK",
            "<!DOCTYPE html><html><ListBucketResult/></html>",
            "<Error><Code>SlowDown</Code></Error>",
            "<ListAllMyBucketsResult/>",
            &page(&format!("{truncated}<NextMarker>a</NextMarker>")),
        ] {
            assert!(usable_listing(text).is_err(), "{text}");
        }
    }

    #[test]
    fn only_names_that_are_no_paths_are_left_out() {
        for (entry, field) in ENTRIES {
            let page = |names: &[&str]| {
                let one = |name| format!("<{entry}><{field}>{name}</{field}></{entry}>");
                format!("<ListBucketResult>{}</ListBucketResult>", names.iter().map(one).collect::<String>())
            };
            let usual = ["a/b", "a/", "ann&#39;s/&amp;#1;", "a/...", "a/b c"];
            for odd in ["a//b", "/a", "a/./b", "a/..", "a/\tb", "a/b&#xD;", "a/&#0;", "a/&#47;b"] {
                let listed = page(&[&[odd], &usual[..2], &[odd], &usual[2..], &[odd]].concat());
                assert_eq!(usable_listing(&listed), Ok(page(&usual)), "{odd}");
            }
        }
    }

    #[test]
    fn an_error_keeps_its_code_and_a_harmless_message() {
        let body =
            "<Error><Code>Denied</Code><Message>no a+b/cdef\nid</Message><Token>a+b/cdef</Token></Error>";
        let mut request = HttpRequest::new("grant=a&client_secret=a%2Bb%2Fcdef".to_owned().into());
        assert_eq!(summary(body, &credentials(&request)), "Denied");
        *request.body_mut() = String::new().into();
        assert_eq!(summary(body, &credentials(&request)), "Denied: no a+b/cdef");
        assert_eq!(summary(r#"{"error": "invalid_grant", "more": "text"}"#, &[]), "invalid_grant");
        assert_eq!(summary("<html>GET /?sig=abcdef</html>", &[]), "");
    }
}
