//! ECDSA on the curve P-521, which Go supports and ring does not.

use std::sync::{Arc, LazyLock};

use p521::ecdsa::signature::Signer as _;
use p521::ecdsa::signature::hazmat::PrehashVerifier as _;
use p521::ecdsa::{Signature, VerifyingKey};
use p521::pkcs8::EncodePublicKey as _;
use ring::digest;
use tokio_rustls::rustls::crypto::ring::sign::any_supported_type;
use tokio_rustls::rustls::crypto::{CryptoProvider, KeyProvider, WebPkiSupportedAlgorithms};
use tokio_rustls::rustls::pki_types::{
    AlgorithmIdentifier, InvalidSignature, PrivateKeyDer, SignatureVerificationAlgorithm,
    SubjectPublicKeyInfoDer, alg_id,
};
use tokio_rustls::rustls::sign::{Signer, SigningKey};
use tokio_rustls::rustls::{Error as Rustls, SignatureAlgorithm, SignatureScheme};

use crate::suites::ring_provider;

const SCHEME: SignatureScheme = SignatureScheme::ECDSA_NISTP521_SHA512;

/// The provider of ring, with keys and signatures on P-521.
pub(crate) fn provider() -> CryptoProvider {
    CryptoProvider { signature_verification_algorithms: *ALGORITHMS, key_provider: &Keys, ..ring_provider() }
}

/// A key on P-521 signs certificates with any hash; openssl uses SHA-256. In TLS 1.2 a scheme names only the hash,
/// so such a key also signs handshakes under the schemes of smaller curves.
static VERIFIERS: [(SignatureScheme, Verifier); 3] = [
    (SignatureScheme::ECDSA_NISTP256_SHA256, Verifier { hash: &digest::SHA256, id: alg_id::ECDSA_SHA256 }),
    (SignatureScheme::ECDSA_NISTP384_SHA384, Verifier { hash: &digest::SHA384, id: alg_id::ECDSA_SHA384 }),
    (SCHEME, Verifier { hash: &digest::SHA512, id: alg_id::ECDSA_SHA512 }),
];

static ALGORITHMS: LazyLock<WebPkiSupportedAlgorithms> = LazyLock::new(|| {
    let ring = ring_provider().signature_verification_algorithms;
    let with_ours = |known: &[&'static dyn SignatureVerificationAlgorithm],
                     scheme: Option<SignatureScheme>| {
        let mut all = known.to_vec();
        for (_, verifier) in VERIFIERS.iter().filter(|(own, _)| scheme.is_none_or(|scheme| scheme == *own)) {
            // TLS 1.3 uses only the first algorithm of a scheme, which stays that of ring.
            all.push(verifier);
        }
        &*all.leak()
    };
    let mut mapping: Vec<_> =
        ring.mapping.iter().map(|(scheme, known)| (*scheme, with_ours(known, Some(*scheme)))).collect();
    // The last scheme is the least preferred: ring cannot verify SHA-512 with a key on a smaller curve.
    mapping.push((SCHEME, with_ours(&[], Some(SCHEME))));
    WebPkiSupportedAlgorithms { all: with_ours(ring.all, None), mapping: mapping.leak() }
});

/// Verifies the signatures of keys on P-521 with one hash.
#[derive(Debug)]
struct Verifier {
    hash: &'static digest::Algorithm,
    id: AlgorithmIdentifier,
}

impl SignatureVerificationAlgorithm for Verifier {
    fn verify_signature(
        &self,
        public_key: &[u8],
        message: &[u8],
        signature: &[u8],
    ) -> Result<(), InvalidSignature> {
        let key = VerifyingKey::from_sec1_bytes(public_key).map_err(|_| InvalidSignature)?;
        let signature = Signature::from_der(signature).map_err(|_| InvalidSignature)?;
        key.verify_prehash(digest::digest(self.hash, message).as_ref(), &signature)
            .map_err(|_| InvalidSignature)
    }

    fn public_key_alg_id(&self) -> AlgorithmIdentifier {
        alg_id::ECDSA_P521
    }

    fn signature_alg_id(&self) -> AlgorithmIdentifier {
        self.id
    }
}

/// Loads the keys that ring supports, and those on P-521.
#[derive(Debug)]
struct Keys;

impl KeyProvider for Keys {
    fn load_private_key(&self, der: PrivateKeyDer<'static>) -> Result<Arc<dyn SigningKey>, Rustls> {
        any_supported_type(&der).or_else(|refusal| {
            let key = PrivateKey::from_der(der.secret_der()).ok_or(refusal)?;
            Ok(Arc::new(key) as Arc<dyn SigningKey>)
        })
    }
}

/// A private key on P-521.
#[derive(Clone, Debug)]
struct PrivateKey {
    key: p521::ecdsa::SigningKey,
    /// rustls compares the public key with the certificate.
    public_key: SubjectPublicKeyInfoDer<'static>,
}

impl PrivateKey {
    /// Reads PKCS #8 or SEC1.
    fn from_der(der: &[u8]) -> Option<Self> {
        let secret = p521::SecretKey::from_der(der).ok()?;
        let public_key = secret.public_key().to_public_key_der().ok()?.into_vec().into();
        Some(Self { key: secret.into(), public_key })
    }
}

impl SigningKey for PrivateKey {
    fn choose_scheme(&self, offered: &[SignatureScheme]) -> Option<Box<dyn Signer>> {
        offered.contains(&SCHEME).then(|| Box::new(self.clone()) as Box<dyn Signer>)
    }

    fn public_key(&self) -> Option<SubjectPublicKeyInfoDer<'_>> {
        Some(self.public_key.clone())
    }

    fn algorithm(&self) -> SignatureAlgorithm {
        SignatureAlgorithm::ECDSA
    }
}

impl Signer for PrivateKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, Rustls> {
        let signature: Signature =
            self.key.try_sign(message).map_err(|error| Rustls::General(error.to_string()))?;
        Ok(signature.to_der().as_bytes().to_vec())
    }

    fn scheme(&self) -> SignatureScheme {
        SCHEME
    }
}

#[cfg(test)]
mod tests {
    use p521::ecdsa::signature::hazmat::PrehashSigner as _;

    use super::*;

    #[test]
    fn a_signature_is_valid_only_for_its_key_message_and_hash() {
        let key = |byte| p521::ecdsa::SigningKey::from_slice(&[&[0], &[byte; 65][..]].concat()).unwrap();
        let public = |byte| key(byte).verifying_key().to_sec1_bytes();
        for (signed_as, Verifier { hash, .. }) in &VERIFIERS {
            let hashed = digest::digest(hash, b"text");
            let signature: Signature = key(1).sign_prehash(hashed.as_ref()).unwrap();
            let signature = signature.to_der();
            for (scheme, verifier) in &VERIFIERS {
                let is_valid = |key: &[u8], text: &[u8]| {
                    verifier.verify_signature(key, text, signature.as_bytes()).is_ok()
                };
                assert_eq!(is_valid(&public(1), b"text"), scheme == signed_as);
                assert!(
                    !is_valid(&public(2), b"text")
                        && !is_valid(&public(1), b"next")
                        && !is_valid(&[], b"text")
                );
            }
        }
    }
}
