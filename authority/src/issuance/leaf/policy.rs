//! Restricts issuance to identities in the CA's own trust domain and datacenter.
//!
//! URI name constraints in the CA certificates would let verifiers enforce this, but rustls-webpki and Python's
//! cryptography reject even conforming leaves under such a constraint.

use crate::{
    spiffe::{Identity, Name, TrustDomain},
    text::redacted::Redacted,
};

/// The error for an identity that belongs to another trust domain or datacenter.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ForeignIdentity {
    /// The identity is in another trust domain. The message is Consul's.
    #[error("SPIFFE ID in CSR from a different trust domain: {requested}, we are {own}")]
    TrustDomain {
        /// The trust domain in the CSR.
        requested: String,
        /// The local trust domain.
        own: TrustDomain,
    },
    /// The identity is in another datacenter. The message is Consul's.
    #[error("SPIFFE ID in CSR from a different datacenter: {}, we are {own}", Redacted::new(requested.as_str()))]
    Datacenter {
        /// The datacenter in the CSR.
        requested: Name,
        /// The local datacenter.
        own: Name,
    },
}

/// Checks that an identity belongs to this trust domain and datacenter.
pub fn check_local(identity: &Identity, trust_domain: &TrustDomain, datacenter: &Name) -> Result<(), ForeignIdentity> {
    match identity {
        Identity::Spiffe(id) if id.trust_domain != *trust_domain => {
            Err(ForeignIdentity::TrustDomain { requested: id.trust_domain.to_string(), own: trust_domain.clone() })
        }
        Identity::Spiffe(id) if id.datacenter().is_some_and(|requested| requested != datacenter) => {
            let requested = id.datacenter().unwrap_or(datacenter).clone();
            Err(ForeignIdentity::Datacenter { requested, own: datacenter.clone() })
        }
        Identity::LinkerdDns(name) if !is_below(name, trust_domain) => {
            Err(ForeignIdentity::TrustDomain { requested: name.to_string(), own: trust_domain.clone() })
        }
        Identity::Spiffe(_) | Identity::LinkerdDns(_) => Ok(()),
    }
}

fn is_below(name: &str, trust_domain: &TrustDomain) -> bool {
    name.strip_suffix(trust_domain.as_str()).is_some_and(|rest| rest.ends_with('.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_identities_of_this_trust_domain_and_datacenter_are_local() {
        let trust_domain: TrustDomain = "example.org".parse().unwrap();
        let datacenter = Name::parse("datacenter", "dc1").unwrap();
        let check =
            |identity: Identity| check_local(&identity, &trust_domain, &datacenter).map_err(|error| error.to_string());
        let spiffe = |text: &str| check(Identity::Spiffe(text.parse().unwrap()));
        let linkerd = |text: &str| check(Identity::LinkerdDns(text.into()));

        assert_eq!(spiffe("spiffe://example.org/ns/default/dc/dc1/svc/web"), Ok(()));
        assert_eq!(
            spiffe("spiffe://evil.org/ns/default/dc/dc1/svc/web"),
            Err("SPIFFE ID in CSR from a different trust domain: evil.org, we are example.org".into())
        );
        assert_eq!(
            spiffe("spiffe://example.org/agent/client/dc/dc2/id/n"),
            Err("SPIFFE ID in CSR from a different datacenter: dc2, we are dc1".into())
        );

        assert_eq!(linkerd("web.default.serviceaccount.identity.linkerd.example.org"), Ok(()));
        assert!(linkerd("web.default.serviceaccount.identity.linkerd.badexample.org").is_err());
        assert!(linkerd("web.default.serviceaccount.identity.linkerd.example.org.evil.org").is_err());
    }
}
