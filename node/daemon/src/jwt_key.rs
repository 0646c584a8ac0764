//! The key with which a member signs and verifies JSON Web Tokens, for each method that etcd knows.
use std::{fmt, fs, sync::Arc};

use aws_lc_rs::{
    hmac,
    rand::SystemRandom,
    signature::{
        self as sign, EcdsaKeyPair, EcdsaSigningAlgorithm, Ed25519KeyPair, KeyPair, ParsedPublicKey, RsaEncoding,
        RsaKeyPair, VerificationAlgorithm,
    },
};
use detcd_node::config::JwtKey;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, SubjectPublicKeyInfoDer, pem::PemObject};
use x509_parser::prelude::{FromDer, X509Certificate};

#[derive(Clone, Copy)]
enum Method {
    Hmac(&'static hmac::Algorithm),
    Rsa(&'static dyn RsaEncoding, &'static dyn VerificationAlgorithm),
    Ecdsa(&'static EcdsaSigningAlgorithm, &'static dyn VerificationAlgorithm),
    Ed25519,
}

const METHODS: [(&str, Method); 13] = [
    ("RS256", Method::Rsa(&sign::RSA_PKCS1_SHA256, &sign::RSA_PKCS1_2048_8192_SHA256)),
    ("RS384", Method::Rsa(&sign::RSA_PKCS1_SHA384, &sign::RSA_PKCS1_2048_8192_SHA384)),
    ("RS512", Method::Rsa(&sign::RSA_PKCS1_SHA512, &sign::RSA_PKCS1_2048_8192_SHA512)),
    ("PS256", Method::Rsa(&sign::RSA_PSS_SHA256, &sign::RSA_PSS_2048_8192_SHA256)),
    ("PS384", Method::Rsa(&sign::RSA_PSS_SHA384, &sign::RSA_PSS_2048_8192_SHA384)),
    ("PS512", Method::Rsa(&sign::RSA_PSS_SHA512, &sign::RSA_PSS_2048_8192_SHA512)),
    ("ES256", Method::Ecdsa(&sign::ECDSA_P256_SHA256_FIXED_SIGNING, &sign::ECDSA_P256_SHA256_FIXED)),
    ("ES384", Method::Ecdsa(&sign::ECDSA_P384_SHA384_FIXED_SIGNING, &sign::ECDSA_P384_SHA384_FIXED)),
    ("ES512", Method::Ecdsa(&sign::ECDSA_P521_SHA512_FIXED_SIGNING, &sign::ECDSA_P521_SHA512_FIXED)),
    ("EdDSA", Method::Ed25519),
    ("HS256", Method::Hmac(&hmac::HMAC_SHA256)),
    ("HS384", Method::Hmac(&hmac::HMAC_SHA384)),
    ("HS512", Method::Hmac(&hmac::HMAC_SHA512)),
];

enum PrivateKey {
    Rsa(RsaKeyPair, &'static dyn RsaEncoding),
    Ecdsa(EcdsaKeyPair),
    Ed25519(Ed25519KeyPair),
}

enum Keys {
    Shared(Box<hmac::Key>),
    /// A key pair. Without the private key, the member can only accept tokens that others have signed.
    Pair(ParsedPublicKey, Option<PrivateKey>),
}

struct Key {
    algorithm: &'static str,
    keys: Keys,
}

/// Reads the files that the options `priv-key` and `pub-key` name. The error says what to change.
pub fn load(method: &str, private: Option<&str>, public: Option<&str>) -> Result<Arc<dyn JwtKey>, String> {
    let Some((algorithm, method)) = METHODS.into_iter().find(|(name, _)| *name == method) else {
        return Err(format!("sign-method={method:?} is none of {}", METHODS.map(|(name, _)| name).join(", ")));
    };
    let verification = match method {
        Method::Hmac(hash) => {
            let secret = private.map(|path| read("priv-key", path)).transpose()?.filter(|secret| !secret.is_empty());
            let secret = secret.ok_or_else(|| format!("{algorithm} needs priv-key, a file with a secret"))?;
            if secret.windows(b"PUBLIC KEY-----".len()).any(|part| part == b"PUBLIC KEY-----") {
                return Err(format!("priv-key is a public key, with which anybody could sign for {algorithm}"));
            }
            return Ok(Arc::new(Key { algorithm, keys: Keys::Shared(Box::new(hmac::Key::new(*hash, &secret))) }));
        }
        Method::Rsa(_, verification) | Method::Ecdsa(_, verification) => verification,
        Method::Ed25519 => &sign::ED25519,
    };
    let unfit = |option, path| format!("{option}={path} has no key for {algorithm} in PEM format{}", method.demands());
    let private_key =
        private.map(|path| PrivateKey::parse(method, &read("priv-key", path)?).ok_or_else(|| unfit("priv-key", path)));
    let private_key = private_key.transpose()?;
    let public_key = match (public, &private_key) {
        (Some(path), _) => {
            let der = public_der(&read("pub-key", path)?);
            der.and_then(|der| ParsedPublicKey::new(verification, der).ok()).ok_or_else(|| unfit("pub-key", path))?
        }
        (None, Some(key)) => ParsedPublicKey::new(verification, key.public()).map_err(|error| error.to_string())?,
        (None, None) => return Err(format!("{algorithm} needs priv-key, or pub-key if others sign the tokens")),
    };
    let key = Key { algorithm, keys: Keys::Pair(public_key, private_key) };
    if key.sign(b"test").is_some_and(|signature| !key.verify(b"test", &signature)) {
        return Err("pub-key does not belong to priv-key; leave it out, or name the right file".into());
    }
    Ok(Arc::new(key))
}

fn read(option: &str, path: &str) -> Result<Vec<u8>, String> {
    fs::read(path).map_err(|error| format!("cannot read {option}={path}: {error}; check the path and the permissions"))
}

/// Converts a public key from PEM to DER. As in etcd, the PEM text may hold a certificate instead of a bare key.
fn public_der(pem: &[u8]) -> Option<Vec<u8>> {
    if let Ok(key) = SubjectPublicKeyInfoDer::from_pem_slice(pem) {
        return Some(key.to_vec());
    }
    if let Ok(certificate) = CertificateDer::from_pem_slice(pem) {
        return Some(X509Certificate::from_der(&certificate).ok()?.1.public_key().raw.to_vec());
    }
    // The only format that remains is a PEM section `RSA PUBLIC KEY`.
    Some(x509_parser::pem::parse_x509_pem(pem).ok()?.1.contents)
}

impl Method {
    fn demands(self) -> &'static str {
        match self {
            Method::Rsa(..) => "; it must be an unencrypted RSA key of 2048 to 8192 bits",
            Method::Ecdsa(..) => "; it must be unencrypted, and ES256 needs the curve P-256, ES384 P-384, ES512 P-521",
            Method::Ed25519 => "; it must be an unencrypted Ed25519 key",
            Method::Hmac(_) => "",
        }
    }
}

impl PrivateKey {
    fn parse(method: Method, pem: &[u8]) -> Option<PrivateKey> {
        let key = PrivateKeyDer::from_pem_slice(pem).ok()?;
        let der = key.secret_der();
        Some(match method {
            Method::Rsa(padding, _) => {
                PrivateKey::Rsa(RsaKeyPair::from_pkcs8(der).or_else(|_| RsaKeyPair::from_der(der)).ok()?, padding)
            }
            Method::Ecdsa(curve, _) => PrivateKey::Ecdsa(EcdsaKeyPair::from_private_key_der(curve, der).ok()?),
            Method::Ed25519 => PrivateKey::Ed25519(Ed25519KeyPair::from_pkcs8_maybe_unchecked(der).ok()?),
            Method::Hmac(_) => return None,
        })
    }

    fn public(&self) -> &[u8] {
        match self {
            PrivateKey::Rsa(key, _) => key.public_key().as_ref(),
            PrivateKey::Ecdsa(key) => key.public_key().as_ref(),
            PrivateKey::Ed25519(key) => key.public_key().as_ref(),
        }
    }

    fn sign(&self, message: &[u8]) -> Option<Vec<u8>> {
        match self {
            PrivateKey::Rsa(key, padding) => {
                let mut signature = vec![0; key.public_modulus_len()];
                key.sign(*padding, &SystemRandom::new(), message, &mut signature).ok().map(|()| signature)
            }
            PrivateKey::Ecdsa(key) => Some(key.sign(&SystemRandom::new(), message).ok()?.as_ref().to_vec()),
            PrivateKey::Ed25519(key) => Some(key.sign(message).as_ref().to_vec()),
        }
    }
}

impl JwtKey for Key {
    fn algorithm(&self) -> &'static str {
        self.algorithm
    }

    fn sign(&self, message: &[u8]) -> Option<Vec<u8>> {
        match &self.keys {
            Keys::Shared(key) => Some(hmac::sign(key, message).as_ref().to_vec()),
            Keys::Pair(_, private) => private.as_ref()?.sign(message),
        }
    }

    fn verify(&self, message: &[u8], signature: &[u8]) -> bool {
        match &self.keys {
            Keys::Shared(key) => hmac::verify(key, message, signature).is_ok(),
            Keys::Pair(public, _) => public.verify_sig(message, signature).is_ok(),
        }
    }
}

/// Prints the key without any secret.
impl fmt::Debug for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a key for {}", self.algorithm)
    }
}
