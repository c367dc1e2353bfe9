//! Token verification keys, loaded from a shared secret, PEM or a JSON Web Key Set (JWKS, RFC 7517).

use ring::hmac;
use ring::signature;
use ring::signature::RsaPublicKeyComponents;
use ring::signature::UnparsedPublicKey;
use serde::Deserialize;
use serde_json::Value;
use sha2::Digest as _;
use sha2::Sha256;
use tokio_rustls::rustls::pki_types::CertificateDer;
use tokio_rustls::rustls::pki_types::SubjectPublicKeyInfoDer;
use tokio_rustls::rustls::pki_types::alg_id;
use tokio_rustls::rustls::pki_types::pem::PemObject as _;
use tokio_rustls::rustls::server::ParsedCertificate;

use crate::config::algorithm::Algorithm;

/// The maximum number of keys taken from a JWKS. A token without `kid` is tried against every key.
const KEYS_MAX: usize = 32;
/// The supported RSA modulus sizes: 2,048 to 8,192 bits.
const RSA_BYTES: std::ops::RangeInclusive<usize> = 256..=1_024;

pub(super) fn hmac_key(algorithm: Algorithm, secret: &[u8]) -> Option<hmac::Key> {
    let hash = match algorithm {
        Algorithm::HS256 => hmac::HMAC_SHA256,
        Algorithm::HS384 => hmac::HMAC_SHA384,
        Algorithm::HS512 => hmac::HMAC_SHA512,
        _ => return None,
    };
    Some(hmac::Key::new(hash, secret))
}

/// A verification key. It does not implement `Debug`, because it may hold a secret.
#[derive(Clone)]
pub struct Key {
    id: Option<String>,
    /// The only algorithm that the key may be used with, if its JWKS entry has `alg`.
    algorithm: Option<Algorithm>,
    material: Material,
}

#[derive(Clone)]
enum Material {
    Secret(Vec<u8>),
    Rsa(RsaPublicKeyComponents<Vec<u8>>),
    P256(Vec<u8>),
    P384(Vec<u8>),
    Ed25519(Vec<u8>),
}

impl Key {
    pub fn from_secret(secret: Vec<u8>) -> Key {
        Key::from_material(Material::Secret(secret))
    }

    pub fn is_secret(&self) -> bool {
        matches!(self.material, Material::Secret(_))
    }

    /// Parses the supported keys in a file of PEM public keys, PEM certificates or a JWKS.
    pub fn parse_key_file(bytes: &[u8]) -> Vec<Key> {
        let certified = CertificateDer::pem_slice_iter(bytes)
            .flatten()
            .filter_map(|certificate| {
                Some(
                    ParsedCertificate::try_from(&certificate)
                        .ok()?
                        .subject_public_key_info(),
                )
            });
        let infos = SubjectPublicKeyInfoDer::pem_slice_iter(bytes)
            .flatten()
            .chain(certified);
        let keys = infos
            .filter_map(|info| Material::from_spki(&info))
            .map(Key::from_material);
        keys.chain(Key::parse_jwks(bytes)).collect()
    }

    /// Parses the supported keys in a JWKS. Skips encryption keys, and symmetric keys because a published key
    /// is not secret.
    pub fn parse_jwks(bytes: &[u8]) -> Vec<Key> {
        let set: Value = serde_json::from_slice(bytes).unwrap_or_default();
        let listed = set["keys"].as_array().into_iter().flatten();
        listed.filter_map(Key::from_jwk).take(KEYS_MAX).collect()
    }

    /// Hashes the key's material, which identifies it across reloads.
    pub fn hash(&self) -> [u8; 32] {
        let bytes = match &self.material {
            Material::Rsa(key) => &key.n,
            Material::Secret(bytes)
            | Material::P256(bytes)
            | Material::P384(bytes)
            | Material::Ed25519(bytes) => bytes,
        };
        Sha256::digest(bytes).into()
    }

    /// Returns whether the signature is valid, or `None` if this key does not match the token's `id` and
    /// `algorithm`.
    pub(super) fn verify_signature(
        &self,
        id: Option<&str>,
        algorithm: Algorithm,
        signed: &[u8],
        signature: &[u8],
    ) -> Option<bool> {
        let is_other = self
            .id
            .as_deref()
            .zip(id)
            .is_some_and(|(own, wanted)| own != wanted);
        if is_other || self.algorithm.is_some_and(|own| own != algorithm) {
            return None;
        }
        let on_curve =
            |curve, point| UnparsedPublicKey::new(curve, point).verify(signed, signature);
        let verified = match (&self.material, algorithm) {
            (Material::Secret(secret), _) => {
                let is_signed_with = |secret: &[u8]| {
                    Some(hmac::verify(&hmac_key(algorithm, secret)?, signed, signature).is_ok())
                };
                // A backend may pass the secret's file to its library, with the line break that an editor has added.
                return Some(
                    is_signed_with(secret)?
                        || is_signed_with(&[secret, &b"\n"[..]].concat())?
                        || is_signed_with(&[secret, &b"\r\n"[..]].concat())?,
                );
            }
            (Material::P256(point), Algorithm::ES256) => {
                on_curve(&signature::ECDSA_P256_SHA256_FIXED, point)
            }
            (Material::P384(point), Algorithm::ES384) => {
                on_curve(&signature::ECDSA_P384_SHA384_FIXED, point)
            }
            (Material::Ed25519(point), Algorithm::EdDSA) => on_curve(&signature::ED25519, point),
            (Material::Rsa(key), _) => {
                let padding = match algorithm {
                    Algorithm::RS256 => &signature::RSA_PKCS1_2048_8192_SHA256,
                    Algorithm::RS384 => &signature::RSA_PKCS1_2048_8192_SHA384,
                    Algorithm::RS512 => &signature::RSA_PKCS1_2048_8192_SHA512,
                    Algorithm::PS256 => &signature::RSA_PSS_2048_8192_SHA256,
                    Algorithm::PS384 => &signature::RSA_PSS_2048_8192_SHA384,
                    Algorithm::PS512 => &signature::RSA_PSS_2048_8192_SHA512,
                    _ => return None,
                };
                key.verify(padding, signed, signature)
            }
            _ => return None,
        };
        Some(verified.is_ok())
    }

    fn from_material(material: Material) -> Key {
        Key {
            id: None,
            algorithm: None,
            material,
        }
    }

    fn from_jwk(key: &Value) -> Option<Key> {
        if key.get("use").is_some_and(|purpose| purpose != "sig") {
            return None;
        }
        // Some providers add base64 padding, although RFC 7517 omits it.
        let bytes = |name| super::decode(key[name].as_str()?.trim_end_matches('=')).ok();
        let point = || Some([vec![4], bytes("x")?, bytes("y")?].concat());
        let material = match (key["kty"].as_str()?, key["crv"].as_str()) {
            ("RSA", _) => Material::rsa(bytes("n")?, bytes("e")?)?,
            ("EC", Some("P-256")) => Material::P256(point()?),
            ("EC", Some("P-384")) => Material::P384(point()?),
            ("OKP", Some("Ed25519")) => Material::Ed25519(bytes("x")?),
            _ => return None,
        };
        Some(Key {
            id: key["kid"].as_str().map(str::to_owned),
            algorithm: Option::deserialize(&key["alg"]).ok()?,
            material,
        })
    }
}

impl Material {
    /// Parses a DER `SubjectPublicKeyInfo` (RFC 5280, section 4.1).
    fn from_spki(der: &[u8]) -> Option<Material> {
        let info = yasna::parse_der(der, |info| {
            info.read_sequence(|info| {
                Ok((
                    info.next().read_tagged_der()?,
                    info.next().read_bitvec_bytes()?.0,
                ))
            })
        });
        let (kind, key) = info.ok()?;
        match kind.value() {
            kind if *kind == *alg_id::ECDSA_P256 => Some(Material::P256(key)),
            kind if *kind == *alg_id::ECDSA_P384 => Some(Material::P384(key)),
            kind if *kind == *alg_id::ED25519 => Some(Material::Ed25519(key)),
            kind if *kind == *alg_id::RSA_ENCRYPTION => {
                let numbers = yasna::parse_der(&key, |key| {
                    key.collect_sequence_of(|it| Ok(it.read_bigint_bytes()?.0))
                });
                let [modulus, exponent] = numbers.ok()?.try_into().ok()?;
                Material::rsa(modulus, exponent)
            }
            _ => None,
        }
    }

    fn rsa(modulus: Vec<u8>, exponent: Vec<u8>) -> Option<Material> {
        let [n, e]: [Vec<u8>; 2] =
            [modulus, exponent].map(|it| it.into_iter().skip_while(|byte| *byte == 0).collect());
        RSA_BYTES
            .contains(&n.len())
            .then_some(Material::Rsa(RsaPublicKeyComponents { n, e }))
    }
}
