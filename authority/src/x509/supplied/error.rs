//! Errors for an operator-supplied root. Each message names the certificate, the offending value, the reason and the
//! fix.

use std::{fmt, time::Duration};

use crate::{
    id::KeyId,
    issuance::leaf::ExcludedNames,
    roots::root::ROOT_CHAIN_MAX,
    spiffe::TrustDomain,
    time::{Timestamp, format_go_duration},
    x509::{chain_file::ChainFileError, extension::ConstrainedName, facts::CertificateError},
};

/// The position and subject that identify one certificate of the `RootCert` setting in an error message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateLabel {
    /// The certificate's 1-based position in the `RootCert` setting.
    pub number: usize,
    pub subject: String,
}

impl fmt::Display for CertificateLabel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "certificate {} of RootCert ({})", self.number, self.subject)
    }
}

/// The reason why a supplied root is rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SuppliedError {
    /// The text is not in a supported format.
    #[error("RootCert cannot be read: {0}")]
    Format(#[from] ChainFileError),
    /// The name constraints exclude a DNS name that leaves contain.
    #[error("the new root cannot issue certificates for a DNS name that is in use: {0}")]
    NamesInUse(Box<ExcludedNames>),
    /// The chain is too long.
    #[error(
        "there are {count} certificates in RootCert, but at most {count_max} are allowed: the root and up to \
         {ROOT_CHAIN_MAX} parent CAs, of which the self-signed top one may be omitted; verifiers reject longer \
         chains"
    )]
    TooMany { count: usize, count_max: usize },
    /// A certificate cannot be parsed, or has an unsupported key or extension.
    #[error("certificate {number} of RootCert is refused: {source}")]
    Certificate {
        /// The certificate's 1-based position in the `RootCert` setting.
        number: usize,
        source: CertificateError,
    },
    /// The private key does not match the root's certificate.
    #[error(
        "PrivateKey does not belong to {certificate}: the certificate is for key {certified}, but PrivateKey is key \
         {supplied}; include the certificate for PrivateKey, or supply the matching private key"
    )]
    KeyMismatch {
        certificate: CertificateLabel,
        /// The ID of the public key in the certificate.
        certified: KeyId,
        /// The ID of the key in the `PrivateKey` setting.
        supplied: KeyId,
    },
    /// A certificate is not a CA certificate.
    #[error(
        "{0} is not a CA: its basic constraints lack CA:TRUE, so no certificate that it signs would be trusted; \
         have it reissued as a CA certificate"
    )]
    NotACa(CertificateLabel),
    /// A certificate's key usage lacks keyCertSign.
    #[error(
        "{certificate} cannot sign certificates: its key usage is `{found}`, but keyCertSign is required (X509-SVID \
         section 4.3); have it reissued with keyCertSign and cRLSign"
    )]
    KeyUsage {
        certificate: CertificateLabel,
        /// The certificate's key usages, or `none`.
        found: String,
    },
    /// A certificate's extended key usage lacks serverAuth or clientAuth.
    #[error(
        "{certificate} is restricted to the extended key usages {found}: verifiers apply this to all certificates below \
         it, and leaves need both serverAuth and clientAuth; have it reissued without an extended key usage"
    )]
    Purposes {
        certificate: CertificateLabel,
        /// The certificate's extended key usages.
        found: String,
    },
    /// The root's subject is empty, so the certificates that it signs would have no issuer name.
    #[error(
        "{0} has an empty subject, so the certificates that it signs would have no issuer name; have it reissued \
         with a subject"
    )]
    NoSubject(CertificateLabel),
    /// The root has no subject key identifier, from which carrack derives its ID.
    #[error(
        "{0} has no subject key identifier, which is needed to identify a root and to build chains (RFC 5280 \
         section 4.2.1.2); have it reissued with one"
    )]
    NoKeyId(CertificateLabel),
    /// More certificates follow a self-signed certificate.
    #[error(
        "{certificate} is self-signed and must be the last in the chain, but {count} more follow it; remove the \
         certificates after it"
    )]
    CertificatesAfterSelfSigned {
        certificate: CertificateLabel,
        /// The number of certificates that follow the self-signed one.
        count: usize,
    },
    /// A certificate was not signed by the next one in the chain.
    #[error(
        "{certificate} was not signed by {next}: {reason}; supply the certificate of the CA that signed it, and remove \
         unrelated certificates"
    )]
    NotSignedByNext { certificate: CertificateLabel, next: CertificateLabel, reason: String },
    /// A certificate's subject and issuer are the same, but its own key did not sign it.
    #[error(
        "{certificate} names itself as its issuer, but is not signed by its own key: {reason}; supply the certificate \
         exactly as it was issued"
    )]
    NotSelfSigned { certificate: CertificateLabel, reason: String },
    /// A certificate has a signature algorithm that verifiers do not accept.
    #[error(
        "{certificate} is signed with the algorithm {found}, which is weak or does not match the signing key; have it \
         reissued with Ed25519, or with ECDSA, RSA PKCS#1 v1.5 or RSA-PSS using SHA-256, SHA-384 or SHA-512"
    )]
    WeakSignature {
        certificate: CertificateLabel,
        /// The algorithm's OIDs.
        found: String,
    },
    /// A path length constraint does not allow an issuer below the root.
    #[error(
        "{certificate} has path length {path_length}, but at least {needed} is needed: every leaf's chain has that many \
         CA certificates below it, including carrack's issuer, so no leaf would verify; have it reissued with path \
         length {with_cross_cert} or more, or without a path length constraint"
    )]
    PathLength {
        certificate: CertificateLabel,
        path_length: u8,
        /// The number of CA certificates below the constrained certificate in a leaf's chain.
        needed: usize,
        /// The number of CA certificates below the constrained certificate during a rotation to the next root.
        with_cross_cert: usize,
    },
    /// A path length constraint allows an issuer, but not a cross-signed certificate with an issuer below it.
    #[error(
        "{certificate} has path length {path_length}, which allows an issuer but is too short to cross-sign the next root \
         (that needs path length {with_cross_cert}), so clients that trust only this root would fail at the next \
         rotation; have it reissued with path length {with_cross_cert} or more, or without a path length constraint, or \
         accept this with ForceWithoutCrossSigning"
    )]
    PathLengthForCrossCert {
        certificate: CertificateLabel,
        path_length: u8,
        /// The number of CA certificates below the constrained certificate during a rotation to the next root.
        with_cross_cert: usize,
    },
    #[error(
        "{certificate} is not valid until {not_before}, and the current time is {now}; wait until then, or check the clocks"
    )]
    NotYetValid { certificate: CertificateLabel, not_before: Timestamp, now: Timestamp },
    #[error("{certificate} expired at {not_after}, and the current time is {now}; have it renewed")]
    Expired { certificate: CertificateLabel, not_after: Timestamp, now: Timestamp },
    /// A certificate expires before one issuer TTL plus one leaf TTL have passed.
    #[error(
        "{certificate} expires at {not_after}, but must be valid until {needed_until} to cover the lifetime of an issuer \
         (IntermediateCertTTL, {}) plus that of a leaf (LeafCertTTL, {}); have it renewed, or set a shorter \
         IntermediateCertTTL", format_go_duration(*.intermediate_ttl), format_go_duration(*.leaf_ttl)
    )]
    ExpiresTooSoon {
        certificate: CertificateLabel,
        not_after: Timestamp,
        /// The current time plus `IntermediateCertTTL` plus `LeafCertTTL`.
        needed_until: Timestamp,
        /// The configured `IntermediateCertTTL`.
        intermediate_ttl: Duration,
        /// The configured `LeafCertTTL`.
        leaf_ttl: Duration,
    },
    /// The root's URI SAN names another trust domain.
    #[error(
        "{certificate} has the URI SAN {found}, but the trust domain is `spiffe://{own}` and cannot be changed; supply a \
         root with only that URI, or without a URI"
    )]
    OtherTrustDomain {
        certificate: CertificateLabel,
        /// The root's URI SANs.
        found: String,
        /// This CA's trust domain.
        own: TrustDomain,
    },
    /// A certificate's name constraints exclude the trust domain.
    #[error(
        "the name constraints of {certificate} exclude the trust domain `{trust_domain}`: {base} is {how}; have it \
         reissued without constraints on URIs"
    )]
    ExcludesTrustDomain {
        certificate: CertificateLabel,
        trust_domain: TrustDomain,
        /// The permitted or excluded subtree.
        base: ConstrainedName,
        /// How the name constraint uses the subtree, as worded in the error message: `excluded` or
        /// `the only permitted subtree`.
        how: &'static str,
    },
    /// A certificate has a type of name constraint that verifiers do not implement.
    #[error(
        "{certificate} has name constraints on {base}: agents and other verifiers do not support such constraints and \
         would reject every chain below it; have it reissued without constraints on URIs or subjects"
    )]
    NameConstraints {
        certificate: CertificateLabel,
        /// The constrained subtree.
        base: ConstrainedName,
    },
    /// The root has the same key, key identifier or subject as a root in the trust bundle.
    #[error(
        "the new root has the same {what} as root {other}, which is in the bundle, so verifiers could not \
         distinguish them; supply a root with a different key and subject"
    )]
    ConflictsWithBundle {
        /// The field that the supplied root shares with the existing root.
        what: &'static str,
        /// The ID of the existing root.
        other: KeyId,
    },
}
