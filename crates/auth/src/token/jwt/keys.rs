//! The keys of JWTs. Their files contain PEM for signatures, and any bytes for an HMAC secret.

use std::fs;
use std::path::Path;

use aws_lc_rs::digest;
use jsonwebtoken::{Algorithm, AlgorithmFamily, DecodingKey, EncodingKey};

use super::provider;
use crate::Result;
use crate::token::options::{JwtOptions, invalid};

pub(in crate::token) struct Keys {
    /// `None` if tokens can only be verified.
    pub(super) private: Option<EncodingKey>,
    pub(super) public: DecodingKey,
    /// A digest of the files, to detect changes without keeping their contents.
    digest: Digest,
}

type Digest = [u8; 32];

/// The contents of the key files; kept only while the keys are parsed.
struct Files {
    private: Option<Vec<u8>>,
    public: Option<Vec<u8>>,
}

impl Keys {
    pub(super) fn read(options: &JwtOptions) -> Result<Self> {
        Files::read(options)?.keys(options)
    }

    /// An HMAC key that is not read from a file.
    #[cfg(any(test, feature = "fuzzing"))]
    pub(in crate::token) fn of_secret(secret: &[u8], options: &JwtOptions) -> Result<Self> {
        Files { private: Some(secret.to_vec()), public: None }.keys(options)
    }

    /// `None` if the files have not changed.
    pub(super) fn read_if_changed(options: &JwtOptions, former: &Self) -> Result<Option<Self>> {
        let files = Files::read(options)?;
        if files.digest() == former.digest { Ok(None) } else { files.keys(options).map(Some) }
    }
}

impl Files {
    fn read(options: &JwtOptions) -> Result<Self> {
        let read = |which, path: &Option<_>| path.as_deref().map(|path| read(which, path)).transpose();
        Ok(Self {
            private: read("priv-key", &options.private_key)?,
            public: read("pub-key", &options.public_key)?,
        })
    }

    fn digest(&self) -> Digest {
        let mut context = digest::Context::new(&digest::SHA256);
        for file in [&self.private, &self.public].into_iter().flatten() {
            context.update(&file.len().to_be_bytes());
            context.update(file);
        }
        let mut digest = Digest::default();
        digest.copy_from_slice(context.finish().as_ref());
        digest
    }

    fn keys(&self, options: &JwtOptions) -> Result<Keys> {
        let family = options.algorithm.family();
        if family == AlgorithmFamily::Hmac {
            let secret = self.private.as_deref().ok_or_else(|| invalid("priv-key is missing".to_owned()))?;
            return Ok(Keys {
                private: Some(EncodingKey::from_secret(secret)),
                public: DecodingKey::from_secret(secret),
                digest: self.digest(),
            });
        }
        for (which, file) in [("priv-key", &self.private), ("pub-key", &self.public)] {
            if matches!(file.as_deref(), Some([0xff, 0xfe, ..] | [0xfe, 0xff, ..])) {
                return Err(invalid(format!("{which} is UTF-16 text; save it as UTF-8")));
            }
        }
        let private = self.private.as_deref().map(|pem| private_key(family, pem)).transpose();
        let private = private.map_err(|_| unusable("priv-key", options))?;
        let of_private = private.as_ref().map(|key| provider::public_key(options.algorithm, key)).transpose();
        // Checked at startup rather than when the first token is issued.
        let of_private = of_private.map_err(|_| unusable("priv-key", options))?;
        let public = match &self.public {
            Some(pem) => Some(public_key(family, pem).map_err(|_| unusable("pub-key", options))?),
            None => of_private,
        };
        let public = public.ok_or_else(|| invalid("pub-key and priv-key are missing".to_owned()))?;
        Ok(Keys { private, public, digest: self.digest() })
    }
}

fn private_key(family: AlgorithmFamily, pem: &[u8]) -> jsonwebtoken::errors::Result<EncodingKey> {
    match family {
        AlgorithmFamily::Rsa => EncodingKey::from_rsa_pem(pem),
        AlgorithmFamily::Ec => match sec1_section(pem) {
            Some(section) => Ok(EncodingKey::from_ec_der(section.contents())),
            None => EncodingKey::from_ec_pem(pem),
        },
        AlgorithmFamily::Ed => EncodingKey::from_ed_pem(pem),
        AlgorithmFamily::Hmac => Ok(EncodingKey::from_secret(pem)),
    }
}

/// openssl and Go write elliptic-curve keys in SEC1, but `jsonwebtoken` finds only PKCS #8 in a file.
fn sec1_section(pem: &[u8]) -> Option<pem::Pem> {
    pem::parse_many(pem).ok()?.into_iter().find(|section| section.tag() == "EC PRIVATE KEY")
}

fn public_key(family: AlgorithmFamily, pem: &[u8]) -> jsonwebtoken::errors::Result<DecodingKey> {
    match family {
        AlgorithmFamily::Rsa => DecodingKey::from_rsa_pem(pem),
        AlgorithmFamily::Ec => DecodingKey::from_ec_pem(pem),
        AlgorithmFamily::Ed => DecodingKey::from_ed_pem(pem),
        AlgorithmFamily::Hmac => Ok(DecodingKey::from_secret(pem)),
    }
}

/// The option may have the key itself, so the error quotes it only if it is evidently a path.
fn read(which: &str, path: &Path) -> Result<Vec<u8>> {
    fs::read(path).map_err(|error| {
        let exists_in_part = path.ancestors().any(|part| part.file_name().is_some() && part.exists());
        let is_path = exists_in_part || (path.is_absolute() && path.extension().is_some());
        let file = if is_path { path.display().to_string() } else { format!("the file that {which} names") };
        invalid(format!("cannot read {file}: {error}"))
    })
}

/// Says which keys the algorithm needs.
fn unusable(which: &str, options: &JwtOptions) -> crate::Error {
    let needed = match options.algorithm {
        Algorithm::ES256 => "an ECDSA key on the curve P-256",
        Algorithm::ES384 => "an ECDSA key on the curve P-384",
        Algorithm::EdDSA => "an Ed25519 key",
        _ if which == "priv-key" => "an RSA key of 2048 to 8192 bits",
        _ => "an RSA key",
    };
    invalid(format!("{which} is not a key for {:?}, which needs {needed} in PEM", options.algorithm))
}
