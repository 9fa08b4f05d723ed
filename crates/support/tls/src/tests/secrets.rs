//! No error quotes a private key, in whatever form and setting it is given.

use super::*;
use crate::error::BASE64_OF_BEGIN;

/// The errors of both sides if one file of their settings is this one.
fn errors(authority: &Authority, file: &Path) -> Vec<String> {
    let good = Settings { trusted_ca_file: authority.ca(), ..authority.server() };
    let file = Some(file.to_owned());
    let all = [
        Settings { key_file: file.clone(), ..good.clone() },
        Settings { cert_file: file.clone(), ..good.clone() },
        Settings { trusted_ca_file: file.clone(), ..good.clone() },
        Settings { crl_file: file.clone(), ..good.clone() },
        Settings { key_file: file, cert_file: None, ..good },
    ];
    let of = |settings: Settings| {
        let accepting = Acceptor::new(settings.clone(), Side::Client).unwrap_err();
        format!("{accepting}\n{}\n{settings}", Connector::new(settings.clone()).unwrap_err())
    };
    all.map(of).into()
}

fn assert_hides(errors: &[String], key: &str) {
    let body = key.lines().filter(|line| !line.starts_with("-----"));
    for piece in body.filter_map(|line| line.get(..12)) {
        assert!(errors.iter().all(|error| !error.contains(piece)), "{errors:#?}");
    }
}

/// Regression: a key without line ends was quoted whole, and an encrypted one was called invalid base64.
#[test]
fn the_error_for_a_damaged_key_names_its_file_and_the_cause_but_not_the_key() {
    let authority = Authority::new();
    let file = authority.path("damaged");
    for key in [EC_SEC1, EC_PKCS8, RSA_PKCS1] {
        let (begin, rest) = key.split_once('\n').unwrap();
        for (text, cause) in [
            (key.to_owned(), "does not match"),
            (key.replace('\n', " "), "lost its line ends"),
            (key.replace('\n', ""), "lost its line ends"),
            (key.replace('\n', "\\n"), "lost its line ends"),
            (format!("{begin}{rest}"), "BEGIN line of the PEM data is malformed"),
            (key[..key.len() - 40].to_owned(), "no END line"),
            (format!("{begin}\n!{rest}"), "not valid base64"),
            (format!("{key:?}"), "indented, quoted"),
            (format!("{begin}\nProc-Type: 4,ENCRYPTED\nDEK-Info: AES-128-CBC,00\n\n{rest}"), "encrypted"),
            (format!("-----BEGIN ENCRYPTED PRIVATE KEY-----\n{rest}"), "encrypted"),
            (format!("{BASE64_OF_BEGIN}\n"), "base64 once more"),
            (authority.issuer.pem(), "the file has a certificate"),
        ] {
            write(&file, text.as_bytes());
            let settings = Settings { key_file: Some(file.clone()), ..authority.server() };
            let error = Acceptor::new(settings, Side::Client).unwrap_err().to_string();
            assert!(error.contains("damaged: ") && error.contains(cause), "{error}");
            if !text.contains("CERTIFICATE") {
                assert_hides(&errors(&authority, &file), key);
            }
        }
    }
}

#[test]
fn a_key_in_place_of_a_path_is_not_shown() {
    let authority = Authority::new();
    let body: String = EC_SEC1.lines().filter(|line| !line.starts_with("-----")).collect();
    for text in [EC_SEC1, &body, &format!("{BASE64_OF_BEGIN}{body}")] {
        let errors = errors(&authority, Path::new(text));
        assert_hides(&errors, EC_SEC1);
        assert!(errors.iter().all(|error| error.contains("PEM data instead of a path")), "{errors:#?}");
    }
    let path = format!("Members/{}/server.key", "a".repeat(64));
    assert!(errors(&authority, Path::new(&path)).iter().all(|error| error.contains(&path)));
}
