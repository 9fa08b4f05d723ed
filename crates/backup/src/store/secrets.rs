//! Keeps credentials out of the errors of object_store, which quote the values that it cannot use.

use std::path::Path;

use object_store::aws::AmazonS3ConfigKey;
use object_store::azure::AzureConfigKey;
use object_store::gcp::GoogleConfigKey;

use super::responses::SECRET_BYTES_MIN;

/// The settings with these words are checked to be addresses and names, which an error needs.
const PUBLIC: [&str; 6] = ["ENDPOINT", "BASE_URL", "AUTHORITY_HOST", "REGION", "ACCOUNT_NAME", "BUCKET"];
/// Behind these words, a parser quotes its input. Each has the cause that replaces the rest of the text.
const QUOTES: [(&str, &str); 6] = [
    ("Unable to decode service account file", "the credentials are not the JSON key of an account"),
    ("Error reading pem file", "the private_key of the account is not in PEM format"),
    ("Invalid symbol", "a key is not in Base64"),
    ("Invalid last symbol", "a key is not in Base64"),
    ("invalid type: ", "a value has the wrong type"),
    ("invalid value: ", "a value is not valid"),
];

/// The text of an error, with the name of each secret variable in place of its value.
pub(super) fn hide(mut text: String) -> String {
    let mut variables = secret_variables();
    // One value may contain another.
    variables.sort_by_key(|(_, value)| std::cmp::Reverse(value.len()));
    for (name, value) in &variables {
        // The name of a file is no secret, but the variable for it may have been given the contents.
        if !Path::new(value).exists() {
            text = text.replace(value, &format!("${name}"));
        }
    }
    for (words, cause) in QUOTES {
        if let Some((before, _)) = text.split_once(words) {
            let names: Vec<&str> = variables.iter().map(|(name, _)| name.as_str()).collect();
            let hint = if names.is_empty() { String::new() } else { format!("; check {}", names.join(", ")) };
            text = format!("{before}{cause}{hint}");
        }
    }
    text
}

fn secret_variables() -> Vec<(String, String)> {
    let is_setting = |name: &str| {
        let key = name.to_ascii_lowercase();
        match name.split('_').next() {
            Some("AWS") => key.parse::<AmazonS3ConfigKey>().is_ok(),
            Some("GOOGLE" | "SERVICE") => key.parse::<GoogleConfigKey>().is_ok(),
            Some("AZURE") => key.parse::<AzureConfigKey>().is_ok(),
            _ => false,
        }
    };
    let secret = std::env::vars_os().filter_map(|(name, value)| {
        let name = name.to_str()?;
        let value = value.to_str()?.trim();
        let is_public = PUBLIC.iter().any(|word| name.contains(word));
        (is_setting(name) && !is_public && value.len() >= SECRET_BYTES_MIN)
            .then(|| (name.to_owned(), value.to_owned()))
    });
    secret.collect()
}
