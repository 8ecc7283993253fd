//! The secrets that SDS serves, by resource name. The names are those of SPIRE's agent, so a configuration written for
//! SPIRE works here.

use bytes::Bytes;
use carrack_agent::leaf_source::CachedLeaf;
use carrack_authority::{spiffe, text::redacted::Redacted, x509::pem::encode_certificates};
use carrack_base::crl_subscriptions::CrlSet;
use carrack_proto::{
    convert::envoy::pack_any,
    envoy_secrets::{
        CertificateValidationContext, DataSource, Secret, SpiffeCertValidatorConfig, TlsCertificate, TrustDomain,
        TypedExtensionConfig, secret::Type,
    },
};
use tonic::Status;

use crate::socket::identities::Identity;

const VALIDATOR: &str = "type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.SPIFFECertValidatorConfig";
const SCHEME: &str = "spiffe://";
/// A trust domain that no certificate can match, because the trust domain of a SPIFFE ID ends at the first slash.
const UNMATCHABLE_DOMAIN: &str = "no/trust-domain";

/// The secret with the caller's first certificate, regardless of its service.
const OWN_LEAF: &str = "default";
/// The secret with the roots of the agent's own trust domain.
pub const ROOTS: &str = "ROOTCA";
/// The secret with the roots of every trust domain. Each set of roots is trusted only for its own trust domain.
pub const ROOTS_BY_DOMAIN: &str = "ALL";

/// The secrets that are currently available to one caller.
pub(super) struct Resources<'a> {
    identity: &'a Identity,
    own: TrustDomain,
    /// The federated trust domains that have at least one root.
    partners: Vec<TrustDomain>,
    /// Whether the SDS client requested Envoy's SPIFFE validator instead of plain roots. `None` if it did not specify.
    wants_validator: Option<bool>,
}

fn inline(text: String) -> Option<DataSource> {
    Some(DataSource { inline_bytes: text.into_bytes().into() })
}

fn certificate(leaf: &CachedLeaf) -> Type {
    let served = encode_certificates(std::iter::once(&leaf.certificate).chain(&leaf.chain));
    let key = DataSource { inline_bytes: Bytes::copy_from_slice(leaf.key.to_pem().as_bytes()) };
    Type::TlsCertificate(TlsCertificate { certificate_chain: inline(served), private_key: Some(key) })
}

fn spiffe_validator(trust_domains: Vec<TrustDomain>) -> TypedExtensionConfig {
    TypedExtensionConfig {
        name: "envoy.tls.cert_validator.spiffe".into(),
        typed_config: Some(pack_any(VALIDATOR, &SpiffeCertValidatorConfig { trust_domains })),
    }
}

fn validator_only(trust_domains: Vec<TrustDomain>) -> Type {
    let custom_validator_config = Some(spiffe_validator(trust_domains));
    Type::ValidationContext(CertificateValidationContext { trusted_ca: None, custom_validator_config })
}

/// Builds the validation context for one trust domain. Envoy ignores `trusted_ca` when there is a validator, but it is
/// still set for SDS clients that read only that field.
fn bundle(domain: &TrustDomain, has_validator: bool) -> Type {
    Type::ValidationContext(CertificateValidationContext {
        trusted_ca: domain.trust_bundle.clone(),
        custom_validator_config: has_validator.then(|| spiffe_validator(vec![domain.clone()])),
    })
}

/// Returns whether a secret contains the roots of any trust domain.
pub(super) fn is_trust_bundle(name: &str) -> bool {
    name == ROOTS || name == ROOTS_BY_DOMAIN || name.strip_prefix(SCHEME).is_some_and(|rest| !rest.contains('/'))
}

impl<'a> Resources<'a> {
    pub(super) fn new(identity: &'a Identity, wants_validator: Option<bool>, withheld: &[String]) -> Self {
        let roots = &identity.roots;
        let own =
            TrustDomain { name: roots.trust_domain(), trust_bundle: inline(encode_certificates(roots.anchors())) };

        let served = roots.federated_anchors().filter(|(name, _)| !withheld.iter().any(|other| other == name.as_str()));
        let partners = served.map(|(name, roots)| TrustDomain {
            name: name.to_string(),
            trust_bundle: inline(encode_certificates(&roots)),
        });

        Self { identity, own, partners: partners.collect(), wants_validator }
    }

    /// Appends CRLs to the local roots, which makes Envoy check them. Its SPIFFE validator ignores the `crl` field.
    pub(super) fn with_crls(mut self, crls: Option<&CrlSet>) -> Self {
        if let Some(crls) = crls {
            self.own.trust_bundle = inline(encode_certificates(self.identity.roots.anchors()) + &crls.pem);
        }
        self
    }

    /// Returns whether a secret contains the roots of the local trust domain.
    pub(super) fn has_own_roots(&self, name: &str) -> bool {
        name == ROOTS || name == ROOTS_BY_DOMAIN || name.strip_prefix(SCHEME) == Some(&self.own.name)
    }

    fn domains(&self) -> impl Iterator<Item = &TrustDomain> {
        std::iter::once(&self.own).chain(&self.partners)
    }

    fn partner(&self, name: &str) -> Option<&TrustDomain> {
        self.partners.iter().find(|partner| name.strip_prefix(SCHEME) == Some(&partner.name))
    }

    /// Returns the SPIFFE ID of each trust domain and of each of the caller's certificates.
    pub(super) fn all_names(&self) -> Vec<String> {
        let domains = self.domains().map(|domain| format!("{SCHEME}{}", domain.name));
        domains.chain(self.identity.leaves.iter().map(|leaf| leaf.identity.to_string())).collect()
    }

    /// Returns the federated trust domains whose roots are included in the named secrets.
    pub(super) fn partners_in(&self, names: &[String]) -> Vec<String> {
        let is_included = |partner: &String| {
            names.iter().any(|name| name == ROOTS_BY_DOMAIN || name.strip_prefix(SCHEME) == Some(partner))
        };
        self.partners.iter().map(|partner| partner.name.clone()).filter(is_included).collect()
    }

    pub(super) fn get(&self, name: &str) -> Option<Secret> {
        let leaves = if self.identity.error.is_none() { self.identity.leaves.as_slice() } else { &[] };
        let secret = if name == OWN_LEAF {
            certificate(leaves.first()?)
        } else if name == ROOTS_BY_DOMAIN {
            validator_only(self.domains().cloned().collect())
        } else if name == ROOTS || name.strip_prefix(SCHEME) == Some(&self.own.name) {
            // Default to plain roots, because the SPIFFE validator ignores DNS name matchers, which existing
            // configurations may rely on.
            bundle(&self.own, self.wants_validator.unwrap_or(false))
        } else if let Some(partner) = self.partner(name) {
            // Default to the SPIFFE validator. With plain roots, a federated trust domain could issue certificates for
            // any trust domain.
            bundle(partner, self.wants_validator.unwrap_or(true))
        } else {
            certificate(leaves.iter().find(|leaf| {
                leaf.identity.to_string() == name || leaf.service().is_some_and(|service| service.as_str() == name)
            })?)
        };

        Some(Secret { name: name.into(), r#type: Some(secret) })
    }

    /// Returns a secret that accepts no certificate, if `name` is the SPIFFE ID of a trust domain.
    ///
    /// Envoy keeps its previous secret if a response omits the secret or has a validator without roots, and it skips
    /// verification if `trusted_ca` is empty. This validator therefore has roots, but for a trust domain that cannot
    /// occur.
    pub(super) fn deny_all_secret(&self, name: &str) -> Option<Secret> {
        name.strip_prefix(SCHEME)?.parse::<spiffe::TrustDomain>().ok()?;
        let unmatchable = TrustDomain { name: UNMATCHABLE_DOMAIN.into(), ..self.own.clone() };
        Some(Secret { name: name.into(), r#type: Some(validator_only(vec![unmatchable])) })
    }

    pub(super) fn unknown(&self, name: &str) -> Status {
        let services = self.identity.leaves.iter().filter_map(|leaf| leaf.service().map(ToString::to_string));
        Status::invalid_argument(format!(
            "there is no secret `{}` for this SDS client; request {OWN_LEAF}, {ROOTS}, {ROOTS_BY_DOMAIN}, \
             {SCHEME}{}, the SPIFFE ID of a federated trust domain that has roots, or one of the client's \
             services ({})",
            Redacted::new(name),
            self.own.name,
            services.collect::<Vec<_>>().join(", ")
        ))
    }
}
