//! Parses `--auth-token`: the kind of token, followed for JWTs by options, separated by commas.
//!
//! No error quotes an option, because users put keys there by mistake.

use std::path::PathBuf;
use std::time::Duration;

use api::GoDuration;
use jsonwebtoken::Algorithm;

use crate::{Error, Result};

/// The lifetime of a JWT without `ttl`.
const DEFAULT_TTL: Duration = Duration::from_secs(300);

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Kind {
    None,
    Simple,
    Jwt(JwtOptions),
}

/// `jwt,sign-method=METHOD[,pub-key=FILE][,priv-key=FILE][,ttl=DURATION]`
#[derive(Debug, PartialEq, Eq)]
pub(super) struct JwtOptions {
    pub(super) algorithm: Algorithm,
    pub(super) public_key: Option<PathBuf>,
    pub(super) private_key: Option<PathBuf>,
    pub(super) ttl: Duration,
}

pub(super) fn parse(spec: &str) -> Result<Kind> {
    let (kind, options) = spec.split_once(',').map_or((spec, None), |(kind, options)| (kind, Some(options)));
    // As in etcd, options of simple tokens must be well-formed, but are ignored.
    let options = pairs(options)?;
    match kind {
        "" if options.is_empty() => Ok(Kind::None),
        "simple" => Ok(Kind::Simple),
        "jwt" => jwt(&options).map(Kind::Jwt),
        _ => Err(invalid("the token type must be simple or jwt".to_owned())),
    }
}

fn pairs(options: Option<&str>) -> Result<Vec<(&str, &str)>> {
    let mut pairs: Vec<(&str, &str)> = Vec::new();
    for (number, option) in (1..).zip(options.into_iter().flat_map(|options| options.split(','))) {
        let Some((name, value)) = option.split_once('=').filter(|(_, value)| !value.contains('=')) else {
            return Err(invalid(format!("option {number} is not NAME=VALUE")));
        };
        if pairs.iter().any(|(other, _)| *other == name) {
            return Err(invalid(format!("option {number} repeats the name of an earlier one")));
        }
        pairs.push((name, value));
    }
    Ok(pairs)
}

fn jwt(options: &[(&str, &str)]) -> Result<JwtOptions> {
    let mut algorithm = None;
    let mut public_key = None;
    let mut private_key = None;
    let mut ttl = DEFAULT_TTL;
    for (name, value) in options {
        match *name {
            "sign-method" => algorithm = Some(parse_algorithm(value)?),
            "pub-key" => public_key = Some(PathBuf::from(value)),
            "priv-key" => private_key = Some(PathBuf::from(value)),
            "ttl" => {
                ttl = parse_duration(value)
                    .ok_or_else(|| invalid("ttl is not a positive duration".to_owned()))?;
            }
            // Unknown options are ignored, as in etcd.
            _ => {}
        }
    }
    let algorithm = algorithm.ok_or_else(|| invalid("sign-method is missing".to_owned()))?;
    Ok(JwtOptions { algorithm, public_key, private_key, ttl })
}

/// The supported values of `sign-method`. etcd also has ES512, which `jsonwebtoken` lacks.
const ALGORITHMS: &[(&str, Algorithm)] = &[
    ("HS256", Algorithm::HS256),
    ("HS384", Algorithm::HS384),
    ("HS512", Algorithm::HS512),
    ("RS256", Algorithm::RS256),
    ("RS384", Algorithm::RS384),
    ("RS512", Algorithm::RS512),
    ("PS256", Algorithm::PS256),
    ("PS384", Algorithm::PS384),
    ("PS512", Algorithm::PS512),
    ("ES256", Algorithm::ES256),
    ("ES384", Algorithm::ES384),
    ("EdDSA", Algorithm::EdDSA),
];

fn parse_algorithm(name: &str) -> Result<Algorithm> {
    let known = ALGORITHMS.iter().find(|(known, _)| *known == name);
    known.map(|(_, algorithm)| *algorithm).ok_or_else(|| {
        let names: Vec<&str> = ALGORITHMS.iter().map(|(name, _)| *name).collect();
        let method = if name == "ES512" { "sign-method=ES512" } else { "this sign-method" };
        invalid(format!("{method} is not supported; use one of {}", names.join(", ")))
    })
}

/// Parses a positive duration in Go's syntax: `1h30m` or `0.5s`.
fn parse_duration(text: &str) -> Option<Duration> {
    GoDuration::parse(text).ok()?.to_std().filter(|duration| !duration.is_zero())
}

pub(super) fn invalid(detail: String) -> Error {
    Error::InvalidAuthOptions(detail)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_specifications_are_parsed() {
        assert_eq!(parse("").unwrap(), Kind::None);
        assert_eq!(parse("simple").unwrap(), Kind::Simple);
        let Kind::Jwt(options) =
            parse("jwt,pub-key=a.pem,priv-key=b.pem,sign-method=PS384,ttl=1h30m").unwrap()
        else {
            panic!("no jwt")
        };
        let expected = JwtOptions {
            algorithm: Algorithm::PS384,
            public_key: Some("a.pem".into()),
            private_key: Some("b.pem".into()),
            ttl: Duration::from_secs(5400),
        };
        assert_eq!(options, expected);
        let Kind::Jwt(options) = parse("jwt,sign-method=EdDSA").unwrap() else { panic!("no jwt") };
        assert_eq!((options.ttl, options.public_key), (Duration::from_secs(300), None));
    }

    #[test]
    fn invalid_specifications_are_refused_with_the_prefix_of_etcd() {
        for spec in [
            "simpl",
            "JWT",
            ",",
            "jwt",
            "jwt,",
            "simple,x",
            "jwt,sign-method",
            "jwt,sign-method=RS256=x",
            "jwt,sign-method=RS256,sign-method=RS256",
            "jwt,sign-method=none",
            "jwt,sign-method=rs256",
            "jwt,sign-method=RS256,ttl=5",
            "jwt,sign-method=RS256,ttl=",
            "jwt,sign-method=RS256,ttl=0s",
            "jwt,sign-method=RS256,ttl=-1s",
            "jwt,sign-method=RS256,ttl=1e3s",
        ] {
            let error = parse(spec).unwrap_err().to_string();
            assert!(error.starts_with("auth: invalid auth options: "), "{spec}: {error}");
        }
        let error = parse("jwt,sign-method=ES512").unwrap_err().to_string();
        assert!(error.contains("sign-method=ES512 is not supported; use one of HS256, "), "{error}");
    }
}
