//! Fuzz targets for tokens and `--auth-token`; see [`crate::fuzzing`].

use std::sync::OnceLock;
use std::time::Duration;

use jsonwebtoken::{Algorithm, EncodingKey};

use super::jwt::{Jwt, Keys, provider};
use super::options::{JwtOptions, Kind, parse};
use super::{Now, Provider, Tokens, simple};

const SECRET: &[u8] = b"known to the fuzzer";
const KNOWN: &str = "AbCdEfGhIjKlMnOp";
const NOW: Duration = Duration::from_secs(1000);

/// Checks that no token is accepted but the one that was assigned.
pub fn token(bytes: &[u8]) {
    let Ok(token) = str::from_utf8(bytes) else { return };
    let now = Now { monotonic: NOW, unix: NOW };
    let simple = Tokens::parse("simple", NOW).expect("`simple` is valid");
    simple.assign(KNOWN, "ann", 41, now);
    let identity = simple.identity(token, 7, now);
    assert_eq!(identity.is_ok(), token == simple::format(KNOWN, 41));
    assert!(identity.is_err() || simple.awaits(token).is_ok_and(|index| index == Some(41)));
    let signed = Tokens(Provider::Jwt(Box::new(signer())));
    assert!(signed.identity(token, 7, now).is_err(), "the token has no valid signature");
}

/// Claims with a valid signature. They are accepted only if they contain a user name and a revision, and the
/// identity survives issuing and verifying a new token.
pub fn jwt(bytes: &[u8]) {
    static KEY: OnceLock<EncodingKey> = OnceLock::new();
    let key = KEY.get_or_init(|| EncodingKey::from_secret(SECRET));
    let signer = signer();
    let token = provider::sign(bytes, Algorithm::HS256, key).expect("the key signs");
    let Ok(identity) = signer.identity(&token, NOW) else { return };
    let claims = str::from_utf8(bytes).expect("claims are UTF-8");
    assert!(claims.contains("username") || claims.contains('\\'), "{claims:?}");
    let token = signer.issue(&identity, NOW).expect("there is a key");
    assert_eq!(signer.identity(&token, NOW).expect("a new token is valid"), identity);
    assert_eq!(
        signer.identity(&token, NOW + NOW).err().map(|error| error.to_string()).as_deref(),
        Some("etcdserver: invalid auth token")
    );
}

/// Parses `--auth-token`, without reading key files.
pub fn options(bytes: &[u8]) {
    let Ok(spec) = str::from_utf8(bytes) else { return };
    if let Ok(Kind::Jwt(options)) = parse(spec) {
        assert!(spec.starts_with("jwt,") && !options.ttl.is_zero());
    }
}

fn signer() -> Jwt {
    let ttl = Duration::from_secs(300);
    let options = JwtOptions { algorithm: Algorithm::HS256, public_key: None, private_key: None, ttl };
    let keys = Keys::of_secret(SECRET, &options).expect("every secret is valid");
    Jwt::with_keys(options, keys)
}
