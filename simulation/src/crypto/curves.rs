//! Builds P-256 and P-384 keys from given scalars, and signs with deterministic nonces (RFC 6979). aws-lc uses random
//! nonces, so the simulator cannot sign with it. aws-lc still parses the keys, multiplies points and verifies the
//! signatures.

use std::fmt;

use aws_lc_rs::{
    agreement,
    encoding::{AsBigEndian as _, AsDer as _, EcPrivateKeyBin, Pkcs8V1Der},
};
use carrack_authority::key::{KeyKind, PublicKey, Signer, SignerError};
use carrack_base::keys::secret::{KeyError, SecretKey};
use p256::elliptic_curve::{
    Curve as _, PrimeField as _,
    bigint::ArrayEncoding as _,
    ops::{Invert as _, Reduce},
};
use sha2::{Digest as _, Sha256, Sha384};
use zeroize::Zeroizing;

use super::verifiers::cache_own_signature;

/// The length of a P-384 scalar, which is the largest supported.
pub(super) const SCALAR_BYTES_MAX: usize = 48;

/// Returns the length of a scalar on the curve, in bytes.
pub(super) const fn scalar_bytes(kind: KeyKind) -> usize {
    if matches!(kind, KeyKind::EcP384) { SCALAR_BYTES_MAX } else { 32 }
}

/// Builds a private key from a scalar. Returns `None` if the scalar is zero or not less than the curve's order.
pub(super) fn key_from_scalar(kind: KeyKind, scalar: &[u8]) -> Option<SecretKey> {
    let key = agreement::PrivateKey::from_private_key(curve_of(kind), scalar).ok()?;
    let pkcs8: Pkcs8V1Der<'_> = key.as_der().expect("failed to encode the EC private key as PKCS#8");
    Some(SecretKey::from_checked_pkcs8(kind, Zeroizing::new(pkcs8.as_ref().to_vec())))
}

fn curve_of(kind: KeyKind) -> &'static agreement::Algorithm {
    if kind == KeyKind::EcP384 { &agreement::ECDH_P384 } else { &agreement::ECDH_P256 }
}

/// A deterministic ECDSA signer for P-256 with SHA-256 or P-384 with SHA-384. Signatures are DER-encoded.
pub(super) struct CurveSigner {
    key: CurveKey,
    public_key: PublicKey,
}

enum CurveKey {
    P256(p256::SecretKey),
    P384(p384::SecretKey),
}

macro_rules! deterministic_ecdsa {
    ($name:ident, $curve:ident, $order:ty, $hash:ty, $agreement:expr) => {
        /// Returns a DER-encoded signature (FIPS 186-5 section 6.4.1) with a deterministic nonce (RFC 6979 section
        /// 3.2). Returns `None` with a probability of about 2^-255.
        fn $name(key: &$curve::SecretKey, message: &[u8]) -> Option<Vec<u8>> {
            let digest = <$curve::Scalar as Reduce<_>>::reduce_bytes(&<$hash>::digest(message));
            let secret = *key.to_nonzero_scalar();
            let order = <$order>::ORDER.to_be_byte_array();
            let nonce = rfc6979::generate_k::<$hash, _>(&secret.to_repr(), &order, &digest.to_repr(), b"");

            // Compute the nonce times the base point by treating the nonce as a private key. The public key is encoded
            // as a tag byte, x and y (SEC 1 section 2.3.3).
            let point = agreement::PrivateKey::from_private_key($agreement, &nonce).ok()?.compute_public_key().ok()?;
            let abscissa = $curve::FieldBytes::from_slice(&point.as_ref()[1..=nonce.len()]);
            let r = <$curve::Scalar as Reduce<_>>::reduce_bytes(abscissa);

            let nonce = Option::<$curve::Scalar>::from($curve::Scalar::from_repr(nonce))?;
            let s = Option::<$curve::Scalar>::from(nonce.invert_vartime())? * (digest + r * secret);
            Some($curve::ecdsa::Signature::from_scalars(r, s).ok()?.to_der().as_bytes().to_vec())
        }
    };
}

deterministic_ecdsa!(sign_p256, p256, p256::NistP256, Sha256, &agreement::ECDH_P256);
deterministic_ecdsa!(sign_p384, p384, p384::NistP384, Sha384, &agreement::ECDH_P384);

impl CurveSigner {
    /// Creates a signer from a P-256 or P-384 private key and its public key.
    pub(super) fn new(key: &SecretKey, public_key: PublicKey) -> Result<Self, KeyError> {
        let kind = key.kind();
        let parsed = agreement::PrivateKey::from_private_key_der(curve_of(kind), key.expose_pkcs8()).ok();
        let scalar: EcPrivateKeyBin<'_> =
            parsed.and_then(|parsed| parsed.as_be_bytes().ok()).ok_or(KeyError::Damaged { kind })?;

        let damaged = |_| KeyError::Damaged { kind };
        let key = if kind == KeyKind::EcP384 {
            CurveKey::P384(p384::SecretKey::from_slice(scalar.as_ref()).map_err(damaged)?)
        } else {
            CurveKey::P256(p256::SecretKey::from_slice(scalar.as_ref()).map_err(damaged)?)
        };
        Ok(Self { key, public_key })
    }
}

impl Signer for CurveSigner {
    fn public_key(&self) -> &PublicKey {
        &self.public_key
    }

    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, SignerError> {
        let signed = match &self.key {
            CurveKey::P256(key) => sign_p256(key, message),
            CurveKey::P384(key) => sign_p384(key, message),
        };

        signed.inspect(|signature| cache_own_signature(&self.public_key, message, signature)).ok_or_else(|| {
            SignerError {
                kind: self.public_key.kind,
                id: self.public_key.id,
                reason: "the deterministic nonce produced an invalid signature".into(),
            }
        })
    }
}

impl fmt::Debug for CurveSigner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "CurveSigner({} {}, ...)", self.public_key.kind, self.public_key.id)
    }
}

#[cfg(test)]
mod tests {
    use carrack_base::keys::signer::SoftwareSigner;

    use super::*;

    fn decode_hex(text: &str) -> Vec<u8> {
        hex::decode(String::from_iter(text.split_whitespace())).unwrap()
    }

    /// Encodes an ECDSA-Sig-Value (RFC 3279 section 2.2.3) that is shorter than 128 bytes.
    fn encode_signature(r: &str, s: &str) -> Vec<u8> {
        let integer = |hex| {
            let mut bytes = decode_hex(hex);
            if bytes[0] >= 0x80 {
                bytes.insert(0, 0);
            }
            [vec![2, u8::try_from(bytes.len()).unwrap()], bytes].concat()
        };

        let both = [integer(r), integer(s)].concat();
        [vec![0x30, u8::try_from(both.len()).unwrap()], both].concat()
    }

    fn sign(kind: KeyKind, scalar: &str, message: &[u8]) -> Vec<u8> {
        let key = key_from_scalar(kind, &decode_hex(scalar)).unwrap();
        let public_key = SoftwareSigner::new(&key).unwrap().public_key().clone();
        CurveSigner::new(&key, public_key).unwrap().sign(message).unwrap()
    }

    /// Checks the P-256 test vector of RFC 6979 appendix A.2.5.
    #[test]
    fn p256_matches_the_rfc_6979_test_vectors() {
        let scalar = "C9AFA9D845BA75166B5C215767B1D6934E50C3DB36E89B127B8A622B120F6721";
        let of_sample = encode_signature(
            "EFD48B2AACB6A8FD1140DD9CD45E81D69D2C877B56AAF991C34D0EA84EAF3716",
            "F7CB1C942D657C41D436C7A1B6E29F65F3E900DBB9AFF4064DC4AB2F843ACDA8",
        );
        let of_test = encode_signature(
            "F1ABB023518351CD71D881567B1EA663ED3EFCF6C5132B354F28D3B0B7D38367",
            "019F4113742A2B14BD25926B49C649155F267E60D3814B4C0CC84250E46F0083",
        );

        assert_eq!(sign(KeyKind::EcP256, scalar, b"sample"), of_sample);
        assert_eq!(sign(KeyKind::EcP256, scalar, b"test"), of_test);
    }

    /// Checks the P-384 test vector of RFC 6979 appendix A.2.6.
    #[test]
    fn p384_matches_the_rfc_6979_test_vectors() {
        let scalar = "6B9D3DAD2E1B8C1C05B19875B6659F4DE23C3B667BF297BA9AA47740787137D8
                      96D5724E4C70A825F872C9EA60D2EDF5";
        let of_sample = encode_signature(
            "94EDBB92A5ECB8AAD4736E56C691916B3F88140666CE9FA73D64C4EA95AD133C
             81A648152E44ACF96E36DD1E80FABE46",
            "99EF4AEB15F178CEA1FE40DB2603138F130E740A19624526203B6351D0A3A94F
             A329C145786E679E7B82C71A38628AC8",
        );

        assert_eq!(sign(KeyKind::EcP384, scalar, b"sample"), of_sample);
    }

    #[test]
    fn out_of_range_scalars_are_rejected() {
        for kind in [KeyKind::EcP256, KeyKind::EcP384] {
            assert!(key_from_scalar(kind, &vec![0; scalar_bytes(kind)]).is_none());
            assert!(key_from_scalar(kind, &vec![0xff; scalar_bytes(kind)]).is_none());
        }
    }
}
