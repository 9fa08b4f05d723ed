//! Signs and verifies tokens with aws-lc-rs, which rustls uses too: one such library in the program is enough.
//!
//! `jsonwebtoken` only parses keys and headers. Its signatures need a global provider, which belongs to the embedding program.

use aws_lc_rs::hmac;
use aws_lc_rs::rand::SystemRandom;
use aws_lc_rs::signature::{
    self, EcdsaKeyPair, EcdsaSigningAlgorithm, Ed25519KeyPair, KeyPair as _, RsaEncoding, RsaKeyPair,
    UnparsedPublicKey, VerificationAlgorithm,
};
use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use jsonwebtoken::errors::{Error, ErrorKind, Result};
use jsonwebtoken::{Algorithm, DecodingKey, EncodingKey, Header};

/// A token with these claims.
pub(in crate::token) fn sign(claims: &[u8], algorithm: Algorithm, key: &EncodingKey) -> Option<String> {
    let header = serde_json::to_vec(&Header::new(algorithm)).ok()?;
    let message = [&header[..], claims].map(|part| BASE64_URL_SAFE_NO_PAD.encode(part)).join(".");
    let signature = PrivateKey::new(algorithm, key).ok()?.sign(message.as_bytes())?;
    Some(format!("{message}.{}", BASE64_URL_SAFE_NO_PAD.encode(signature)))
}

/// The claims of a token, if it names this algorithm and has a valid signature.
pub(super) fn verify(token: &str, algorithm: Algorithm, key: &DecodingKey) -> Option<Vec<u8>> {
    jsonwebtoken::decode_header(token).ok().filter(|header| header.alg == algorithm)?;
    let (message, signature) = token.rsplit_once('.')?;
    let signature = BASE64_URL_SAFE_NO_PAD.decode(signature).ok()?;
    let verified = match PublicKey::new(algorithm, key).ok()? {
        // The library compares HMACs in constant time.
        PublicKey::Hmac(key) => hmac::verify(&key, message.as_bytes(), &signature),
        PublicKey::Signature(key) => key.verify(message.as_bytes(), &signature),
    };
    verified.ok()?;
    BASE64_URL_SAFE_NO_PAD.decode(message.split_once('.')?.1).ok()
}

/// The public key of a private key.
pub(super) fn public_key(algorithm: Algorithm, key: &EncodingKey) -> Result<DecodingKey> {
    Ok(match PrivateKey::new(algorithm, key)? {
        PrivateKey::Hmac(_) => DecodingKey::from_secret(key.as_bytes()),
        PrivateKey::Rsa(pair, _) => DecodingKey::from_rsa_der(pair.public_key().as_ref()),
        PrivateKey::Ec(pair) => DecodingKey::from_ec_der(pair.public_key().as_ref()),
        PrivateKey::Ed(pair) => DecodingKey::from_ed_der(pair.public_key().as_ref()),
    })
}

enum PrivateKey {
    Hmac(Box<hmac::Key>),
    Rsa(RsaKeyPair, &'static dyn RsaEncoding),
    Ec(EcdsaKeyPair),
    Ed(Ed25519KeyPair),
}

impl PrivateKey {
    fn new(algorithm: Algorithm, key: &EncodingKey) -> Result<Self> {
        if key.family() != algorithm.family() {
            return Err(ErrorKind::InvalidKeyFormat.into());
        }
        let bytes = key.as_bytes();
        let hmac = |kind| Self::Hmac(Box::new(hmac::Key::new(kind, bytes)));
        let rsa = |encoding| rsa_pair(bytes).map(|pair| Self::Rsa(pair, encoding));
        let key = match algorithm {
            Algorithm::HS256 => hmac(hmac::HMAC_SHA256),
            Algorithm::HS384 => hmac(hmac::HMAC_SHA384),
            Algorithm::HS512 => hmac(hmac::HMAC_SHA512),
            Algorithm::RS256 => rsa(&signature::RSA_PKCS1_SHA256)?,
            Algorithm::RS384 => rsa(&signature::RSA_PKCS1_SHA384)?,
            Algorithm::RS512 => rsa(&signature::RSA_PKCS1_SHA512)?,
            Algorithm::PS256 => rsa(&signature::RSA_PSS_SHA256)?,
            Algorithm::PS384 => rsa(&signature::RSA_PSS_SHA384)?,
            Algorithm::PS512 => rsa(&signature::RSA_PSS_SHA512)?,
            Algorithm::ES256 => ec_pair(&signature::ECDSA_P256_SHA256_FIXED_SIGNING, bytes)?,
            Algorithm::ES384 => ec_pair(&signature::ECDSA_P384_SHA384_FIXED_SIGNING, bytes)?,
            Algorithm::EdDSA => Self::Ed(
                Ed25519KeyPair::from_pkcs8_maybe_unchecked(bytes)
                    .map_err(|_| Error::from(ErrorKind::InvalidEddsaKey))?,
            ),
            _ => return Err(ErrorKind::UnsupportedAlgorithm.into()),
        };
        Ok(key)
    }

    fn sign(&self, message: &[u8]) -> Option<Vec<u8>> {
        let random = SystemRandom::new();
        Some(match self {
            Self::Hmac(key) => hmac::sign(key, message).as_ref().to_vec(),
            Self::Rsa(pair, encoding) => {
                let mut signature = vec![0; pair.public_modulus_len()];
                pair.sign(*encoding, &random, message, &mut signature).ok()?;
                signature
            }
            Self::Ec(pair) => pair.sign(&random, message).ok()?.as_ref().to_vec(),
            Self::Ed(pair) => pair.sign(message).as_ref().to_vec(),
        })
    }
}

fn rsa_pair(der: &[u8]) -> Result<RsaKeyPair> {
    RsaKeyPair::from_der(der).map_err(|error| ErrorKind::InvalidRsaKey(error.to_string()).into())
}

fn ec_pair(algorithm: &'static EcdsaSigningAlgorithm, der: &[u8]) -> Result<PrivateKey> {
    let pair = EcdsaKeyPair::from_private_key_der(algorithm, der);
    pair.map(PrivateKey::Ec).map_err(|_| ErrorKind::InvalidEcdsaKey.into())
}

enum PublicKey {
    Hmac(Box<hmac::Key>),
    Signature(UnparsedPublicKey<Vec<u8>>),
}

impl PublicKey {
    fn new(algorithm: Algorithm, key: &DecodingKey) -> Result<Self> {
        if key.family() != algorithm.family() {
            return Err(ErrorKind::InvalidKeyFormat.into());
        }
        let bytes = key.try_get_as_bytes()?;
        let hmac = |kind| Self::Hmac(Box::new(hmac::Key::new(kind, bytes)));
        let signature = |kind: &'static dyn VerificationAlgorithm| {
            Self::Signature(UnparsedPublicKey::new(kind, bytes.to_vec()))
        };
        let key = match algorithm {
            Algorithm::HS256 => hmac(hmac::HMAC_SHA256),
            Algorithm::HS384 => hmac(hmac::HMAC_SHA384),
            Algorithm::HS512 => hmac(hmac::HMAC_SHA512),
            Algorithm::RS256 => signature(&signature::RSA_PKCS1_2048_8192_SHA256),
            Algorithm::RS384 => signature(&signature::RSA_PKCS1_2048_8192_SHA384),
            Algorithm::RS512 => signature(&signature::RSA_PKCS1_2048_8192_SHA512),
            Algorithm::PS256 => signature(&signature::RSA_PSS_2048_8192_SHA256),
            Algorithm::PS384 => signature(&signature::RSA_PSS_2048_8192_SHA384),
            Algorithm::PS512 => signature(&signature::RSA_PSS_2048_8192_SHA512),
            Algorithm::ES256 => signature(&signature::ECDSA_P256_SHA256_FIXED),
            Algorithm::ES384 => signature(&signature::ECDSA_P384_SHA384_FIXED),
            Algorithm::EdDSA => signature(&signature::ED25519),
            _ => return Err(ErrorKind::UnsupportedAlgorithm.into()),
        };
        Ok(key)
    }
}
