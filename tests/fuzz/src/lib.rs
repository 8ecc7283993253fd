//! Fixtures shared by the fuzz targets and the seed generator.

use std::time::Duration;

use carrack_authority::{
    id::Serial,
    key::{PublicKey, Signer, SignerError},
    spiffe::TrustDomain,
    time::Timestamp,
    x509::{
        CertificateFacts, SignedCertificate,
        certificate::{RootProfile, create_root},
    },
};
use rcgen::{KeyPair, PublicKeyData, SigningKey};

/// The time at which the seed certificates and tokens are valid.
pub const NOW: Timestamp = Timestamp::from_seconds(1_800_000_000);

/// The trust domain of the seed inputs.
pub fn trust_domain() -> TrustDomain {
    "example.org".parse().expect("invalid trust domain")
}

/// An in-memory signer that does not need the `node` feature.
pub struct TestSigner {
    /// The private key.
    pub pair: KeyPair,
    public_key: PublicKey,
}

impl TestSigner {
    /// Wraps a key of a kind that carrack accepts.
    pub fn new(pair: KeyPair) -> Self {
        let public_key = PublicKey::from_spki(&pair.subject_public_key_info()).expect("unsupported key type");
        Self { pair, public_key }
    }

    /// The same Ed25519 key in every process, so that a saved input reproduces its failure.
    pub fn fixed() -> Self {
        let pair = aws_lc_rs::signature::Ed25519KeyPair::from_seed_unchecked(&[7; 32]).expect("invalid Ed25519 seed");
        let pkcs8 = pair.to_pkcs8v1().expect("failed to export the key");
        Self::new(KeyPair::try_from(pkcs8.as_ref()).expect("failed to import the key"))
    }
}

impl Signer for TestSigner {
    fn public_key(&self) -> &PublicKey {
        &self.public_key
    }

    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, SignerError> {
        let PublicKey { kind, id, .. } = self.public_key;
        self.pair.sign(message).map_err(|error| SignerError { kind, id, reason: error.to_string() })
    }
}

/// Returns the same CA in every process.
pub fn fixed_ca() -> (CertificateFacts, TestSigner) {
    (fixed_root().facts, TestSigner::fixed())
}

/// Returns the certificate of [`fixed_ca`].
pub fn fixed_root() -> SignedCertificate {
    let signer = TestSigner::fixed();
    let trust_domain = &trust_domain();
    let ttl = Duration::from_secs(86_400);
    let root = create_root(&signer, &RootProfile { trust_domain, serial: Serial([9; 20]), now: NOW, ttl });
    root.expect("failed to create the root")
}

/// Converts `result` to an `Option`. Also formats the error, so that fuzzing covers the code that slices and escapes
/// the input for error messages.
pub fn accepted<T, E: ToString>(result: Result<T, E>) -> Option<T> {
    result.inspect_err(|error| assert!(!error.to_string().is_empty(), "an error has no message")).ok()
}

/// Claims that the auth method of the `jwt` target accepts at [`NOW`].
pub const LOGIN_CLAIMS: &str = r#"{"iss":"https://issuer.example.org","aud":["carrack"],"sub":"web","iat":1799999990,
"nbf":1799999990,"exp":1800000600,"groups":["a",1,true],"pod":{"name":"web-0"}}"#;

/// The settings of the `oidc` target's auth method.
pub const OIDC_CONFIG: &str = r#"{"OIDCDiscoveryURL":"https://issuer.example.org","OIDCClientID":"carrack",
"AllowedRedirectURIs":["http://localhost:8550/callback"],"OIDCScopes":["email"],"JWKSURL":"",
"ClaimMappings":{"/org/team":"team"},"ListClaimMappings":{"groups":"groups"}}"#;

/// Claims that the `oidc` target accepts. They lack the groups, so the target also parses UserInfo.
pub const OIDC_CLAIMS: &str =
    r#"{"iss":"https://issuer.example.org","azp":"carrack","sub":"u1","nonce":"n","org":{"team":"web"}}"#;
