//! One public key that verifies JWT signatures, parsed from a JWK (RFC 7517) or a PEM block.

use aws_lc_rs::signature::{self, ParsedPublicKey, RsaPublicKeyComponents, UnparsedPublicKey, VerificationAlgorithm};
use base64::{
    Engine, alphabet,
    engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig, general_purpose::URL_SAFE_NO_PAD},
};
use carrack_authority::x509::{
    DerError,
    pem::{CERTIFICATE, label_matches},
    public_key::external::ExternalKey,
};
use serde_json::{Value, json};

use super::{algorithm::Algorithm, printable, token::SignedToken};

/// Accepted RSA modulus sizes, 2048 to 8192 bits: from the minimum of RFC 7518 section 3.3 to the maximum of aws-lc-rs.
const RSA_MODULUS_BYTES: std::ops::RangeInclusive<usize> = 256..=1024;
const BASE64: GeneralPurpose = GeneralPurpose::new(
    &alphabet::STANDARD,
    GeneralPurposeConfig::new()
        .with_decode_padding_mode(DecodePaddingMode::Indifferent)
        .with_decode_allow_trailing_bits(true),
);

/// The reason why a key cannot verify signatures.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// The key's owner has restricted it to another purpose, such as encryption.
    #[error("the JWK member `{0}` does not permit signature verification")]
    OtherPurpose(&'static str),
    /// The key is well-formed, but its type, size or algorithm is not supported.
    #[error("{0} is not supported")]
    Unsupported(String),
    /// The named JWK member is invalid.
    #[error("the JWK member `{0}` is missing or malformed")]
    Member(&'static str),
    /// The PEM block is invalid.
    #[error("expected a complete PUBLIC KEY, RSA PUBLIC KEY or CERTIFICATE block with valid base64")]
    Pem,
    /// The DER inside the PEM block or in `x5c` is invalid.
    #[error("the key's DER encoding is invalid: {0}")]
    Der(#[from] DerError),
}

#[derive(Clone, Debug)]
pub(super) struct VerifyingKey {
    key: ExternalKey,
    /// The algorithms that fit the key type, narrowed to the JWK's `alg` if it has one.
    pub(super) algorithms: Vec<Algorithm>,
}

impl VerifyingKey {
    fn new(key: ExternalKey) -> Result<Self, KeyError> {
        use Algorithm::{EdDsa, Es256, Es384, Es512, Ps256, Ps384, Ps512, Rs256, Rs384, Rs512};

        let algorithms = match &key {
            ExternalKey::Rsa { modulus, .. } if !RSA_MODULUS_BYTES.contains(&modulus.len()) => {
                let bits = modulus.len() * 8;
                return Err(KeyError::Unsupported(format!("an RSA key of {bits} bits (expected 2048 to 8192)")));
            }
            ExternalKey::Rsa { .. } => vec![Rs256, Rs384, Rs512, Ps256, Ps384, Ps512],
            ExternalKey::P256(_) => vec![Es256],
            ExternalKey::P384(_) => vec![Es384],
            ExternalKey::P521(_) => vec![Es512],
            ExternalKey::Ed25519(_) => vec![EdDsa],
            ExternalKey::Other(name) => return Err(KeyError::Unsupported(format!("the key type {}", printable(name)))),
        };

        Ok(Self { key, algorithms })
    }

    /// Parses one PEM block. Unlike `x509::pem`, this accepts RFC 1421 headers and single-line blocks, which stored
    /// auth methods may contain.
    pub(super) fn from_pem(block: &str) -> Result<Self, KeyError> {
        let parts = block.strip_prefix("-----BEGIN ").and_then(|rest| rest.split_once("-----"));
        let (label, rest) = parts.ok_or(KeyError::Pem)?;
        let (body, _) = rest.split_once("-----END ").ok_or(KeyError::Pem)?;

        let body: String = body.lines().filter(|line| !line.contains(':')).collect();
        let der = decode_base64(&body).ok_or(KeyError::Pem)?;

        Self::new(match label {
            // Some tools put PKCS#1 under the SubjectPublicKeyInfo label or vice versa, so try both encodings.
            "PUBLIC KEY" => {
                ExternalKey::from_spki(&der).or_else(|error| ExternalKey::from_pkcs1(&der).or(Err(error)))?
            }
            "RSA PUBLIC KEY" => {
                ExternalKey::from_pkcs1(&der).or_else(|error| ExternalKey::from_spki(&der).or(Err(error)))?
            }
            label if label_matches(label, CERTIFICATE) => ExternalKey::from_certificate(&der)?,
            _ => return Err(KeyError::Pem),
        })
    }

    pub(super) fn from_jwk(jwk: &Value) -> Result<Self, KeyError> {
        string_member(jwk, "kid")?;
        // SPIFFE bundles mark their signature keys with `jwt-svid`.
        if !matches!(string_member(jwk, "use")?, None | Some("sig" | "jwt-svid")) {
            return Err(KeyError::OtherPurpose("use"));
        }
        match &jwk["key_ops"] {
            Value::Null => {}
            Value::Array(operations) if operations.is_empty() || operations.iter().any(|name| name == "verify") => {}
            Value::Array(_) => return Err(KeyError::OtherPurpose("key_ops")),
            _ => return Err(KeyError::Member("key_ops")),
        }

        let mut key = Self::new(jwk_components(jwk)?)?;
        if let Some(name) = string_member(jwk, "alg")? {
            key.algorithms.retain(|algorithm| Algorithm::from_name(name) == Some(*algorithm));
            if key.algorithms.is_empty() {
                return Err(KeyError::Unsupported(format!("signing with this key type and `alg` {}", printable(name))));
            }
        }

        Ok(key)
    }

    /// Returns the key's JWK members in the strict encoding of RFC 7518 section 6. Fails if the key cannot verify a
    /// JWT-SVID.
    pub(super) fn to_svid_jwk(&self) -> Result<Value, KeyError> {
        let encode = |bytes: &[u8]| URL_SAFE_NO_PAD.encode(bytes);
        let ec_jwk = |name: &str, algorithm: &'static dyn VerificationAlgorithm, point: &[u8]| {
            let is_on_curve = ParsedPublicKey::new(algorithm, point).is_ok();
            let coordinates = point.strip_prefix(&[4]).filter(|_| is_on_curve).ok_or(KeyError::Member("x"))?;
            let (x, y) = coordinates.split_at(coordinates.len() / 2);
            Ok(json!({ "kty": "EC", "crv": name, "x": encode(x), "y": encode(y) }))
        };

        match &self.key {
            ExternalKey::P256(point) => ec_jwk("P-256", &signature::ECDSA_P256_SHA256_FIXED, point),
            ExternalKey::P384(point) => ec_jwk("P-384", &signature::ECDSA_P384_SHA384_FIXED, point),
            ExternalKey::P521(point) => ec_jwk("P-521", &signature::ECDSA_P521_SHA512_FIXED, point),
            ExternalKey::Rsa { modulus, exponent } => match exponent.as_slice() {
                [1] => Err(KeyError::Member("e")),
                [.., last] if last % 2 == 1 => Ok(json!({ "kty": "RSA", "n": encode(modulus), "e": encode(exponent) })),
                _ => Err(KeyError::Member("e")),
            },
            ExternalKey::Ed25519(_) | ExternalKey::Other(_) => {
                Err(KeyError::Unsupported("a key that is neither RSA nor ECDSA".into()))
            }
        }
    }

    pub(super) fn verifies(&self, token: &SignedToken<'_>) -> bool {
        let message = token.signing_input;
        let signature = token.signature.as_slice();
        let verify_with = |algorithm: &'static dyn VerificationAlgorithm, point: &[u8]| {
            UnparsedPublicKey::new(algorithm, point).verify(message, signature).is_ok()
        };

        match (&self.key, token.algorithm) {
            (ExternalKey::P256(point), Algorithm::Es256) => verify_with(&signature::ECDSA_P256_SHA256_FIXED, point),
            (ExternalKey::P384(point), Algorithm::Es384) => verify_with(&signature::ECDSA_P384_SHA384_FIXED, point),
            (ExternalKey::P521(point), Algorithm::Es512) => verify_with(&signature::ECDSA_P521_SHA512_FIXED, point),
            (ExternalKey::Ed25519(point), Algorithm::EdDsa) => verify_with(&signature::ED25519, point),
            (ExternalKey::Rsa { modulus, exponent }, algorithm) => {
                let parameters = match algorithm {
                    Algorithm::Rs256 => &signature::RSA_PKCS1_2048_8192_SHA256,
                    Algorithm::Rs384 => &signature::RSA_PKCS1_2048_8192_SHA384,
                    Algorithm::Rs512 => &signature::RSA_PKCS1_2048_8192_SHA512,
                    Algorithm::Ps256 => &signature::RSA_PSS_2048_8192_SHA256,
                    Algorithm::Ps384 => &signature::RSA_PSS_2048_8192_SHA384,
                    Algorithm::Ps512 => &signature::RSA_PSS_2048_8192_SHA512,
                    Algorithm::Es256 | Algorithm::Es384 | Algorithm::Es512 | Algorithm::EdDsa => return false,
                };
                RsaPublicKeyComponents { n: modulus, e: exponent }.verify(parameters, message, signature).is_ok()
            }
            _ => false,
        }
    }
}

fn jwk_components(jwk: &Value) -> Result<ExternalKey, KeyError> {
    let has_components = string_member(jwk, "n")?.or(string_member(jwk, "x")?).is_some();
    if !has_components && let Some(certificate) = jwk["x5c"].get(0) {
        let der = certificate.as_str().and_then(decode_base64).ok_or(KeyError::Member("x5c"))?;
        return Ok(ExternalKey::from_certificate(&der)?);
    }

    let point = |size| Ok::<_, KeyError>([vec![4], coordinate(jwk, "x", size)?, coordinate(jwk, "y", size)?].concat());
    Ok(match (string_member(jwk, "kty")?.ok_or(KeyError::Member("kty"))?, string_member(jwk, "crv")?) {
        ("RSA", _) => ExternalKey::Rsa { modulus: integer(jwk, "n")?, exponent: integer(jwk, "e")? },
        ("EC", Some("P-256")) => ExternalKey::P256(point(32)?),
        ("EC", Some("P-384")) => ExternalKey::P384(point(48)?),
        ("EC", Some("P-521")) => ExternalKey::P521(point(66)?),
        ("OKP", Some("Ed25519")) => ExternalKey::Ed25519(coordinate(jwk, "x", 32)?),
        ("EC" | "OKP", None) => return Err(KeyError::Member("crv")),
        (_, Some(name)) | (name, None) => ExternalKey::Other(name.into()),
    })
}

/// Reads a string member of a JWK. Null and the empty string are treated as absent, because some serializers write
/// every member.
fn string_member<'a>(jwk: &'a Value, name: &'static str) -> Result<Option<&'a str>, KeyError> {
    match &jwk[name] {
        Value::Null => Ok(None),
        Value::String(text) => Ok(Some(text.as_str()).filter(|text| !text.is_empty())),
        _ => Err(KeyError::Member(name)),
    }
}

/// Decodes a big-endian integer member of a JWK. Strips leading zeros, which some libraries add as a sign byte (RFC
/// 7518 section 6.3.1.1).
fn integer(jwk: &Value, name: &'static str) -> Result<Vec<u8>, KeyError> {
    let bytes = string_member(jwk, name)?.and_then(decode_base64).ok_or(KeyError::Member(name))?;
    Ok(bytes.into_iter().skip_while(|byte| *byte == 0).collect())
}

/// Decodes a curve coordinate and left-pads it to `size` bytes, because some libraries drop leading zeros.
fn coordinate(jwk: &Value, name: &'static str, size: usize) -> Result<Vec<u8>, KeyError> {
    let bytes = integer(jwk, name)?;
    let padding = size.checked_sub(bytes.len()).ok_or(KeyError::Member(name))?;
    Ok([vec![0; padding], bytes].concat())
}

/// Decodes base64 in either alphabet, with or without padding and white space.
pub(super) fn decode_base64(text: &str) -> Option<Vec<u8>> {
    BASE64.decode(text.split_whitespace().collect::<String>().replace('-', "+").replace('_', "/")).ok()
}
