//! The identity in a client's certificate. The trust domain is compared once, here, so that later code cannot mistake a
//! federated trust domain's service for a local service with the same name.

use std::fmt;

use super::{Party, Source};
use crate::spiffe::{Name, SpiffeError, SpiffeId, SpiffePath, SpiffeUri, TrustDomain};

/// The identity of a client.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ClientId {
    /// An identity in the local trust domain.
    Local(SpiffeId),
    /// An identity in another trust domain. carrack does not interpret its path.
    Foreign(SpiffeUri),
}

impl ClientId {
    /// Classifies an ID by comparing its trust domain with `ours`.
    pub fn new(id: SpiffeId, ours: &TrustDomain) -> Self {
        if id.trust_domain == *ours { Self::Local(id) } else { Self::Foreign(SpiffeUri::from(&id)) }
    }

    /// Parses an ID. In the local trust domain, only the paths that carrack issues are valid.
    pub fn parse(text: &str, ours: &TrustDomain) -> Result<Self, SpiffeError> {
        text.parse().map(|id| Self::new(id, ours)).or_else(|error| match text.parse::<SpiffeUri>() {
            Ok(id) if id.trust_domain() != ours && !id.path().is_empty() => Ok(Self::Foreign(id)),
            Ok(_) | Err(_) => Err(error),
        })
    }

    /// Returns the service name if the client is a service in the local trust domain.
    pub const fn service(&self) -> Option<&Name> {
        match self {
            Self::Local(SpiffeId { path: SpiffePath::Service { service, .. }, .. }) => Some(service),
            Self::Local(_) | Self::Foreign(_) => None,
        }
    }

    /// Returns the client as an intention source, or `None` for an agent or a server.
    pub fn source(&self) -> Option<Source<'_>> {
        match self {
            Self::Local(id) => match &id.path {
                SpiffePath::Service { service, .. } => Some(Source::Service(service)),
                SpiffePath::Account { .. } => Some(Source::FullId(Party::from_full_id(id.into()))),
                SpiffePath::Agent { .. } | SpiffePath::Server { .. } => None,
            },
            Self::Foreign(id) => Some(Source::FullId(Party::from_full_id(id.clone()))),
        }
    }

    /// Returns the ID in the form that traffic records store. Returns `None` for a foreign ID whose path is not in one
    /// of carrack's formats.
    pub fn to_spiffe_id(&self) -> Option<SpiffeId> {
        match self {
            Self::Local(id) => Some(id.clone()),
            Self::Foreign(id) => id.to_spiffe_id(),
        }
    }
}

impl fmt::Display for ClientId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Local(id) => id.fmt(f),
            Self::Foreign(id) => id.fmt(f),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<ClientId, SpiffeError> {
        ClientId::parse(text, &"example.org".parse().unwrap())
    }

    #[test]
    fn only_local_ids_have_service_names() {
        let ours = parse("spiffe://example.org/ns/default/dc/dc1/svc/web").unwrap();
        assert_eq!(ours.service().map(Name::as_str), Some("web"));
        assert_eq!(parse("spiffe://example.org.partner.test/ns/default/dc/dc1/svc/web").unwrap().service(), None);
        assert!(parse("spiffe://example.org/billing").is_err());
        assert!(parse("spiffe://partner.test").is_err());
    }

    #[test]
    fn a_full_id_matches_only_the_intention_that_names_it() {
        let ids = [
            "spiffe://example.org/ns/shop/sa/web",
            "spiffe://partner.test/ns/shop/sa/web",
            "spiffe://partner.test/ns/default/dc/dc1/svc/web",
            "spiffe://partner.test/ns/default/dc/dc2/svc/web",
            "spiffe://partner.test/web",
            "spiffe://partner.test/Web",
        ];

        for id in ids {
            let client = parse(id).unwrap();
            let source = client.source().unwrap();
            let names = ["web", "*", "shop/web", "shop/*", "*/*"].into_iter().chain(ids);
            let matched: Vec<&str> =
                names.filter(|name| source.is_matched_by(&Party::parse("name", name).unwrap())).collect();

            assert_eq!(matched, [id]);
            assert_eq!(source.parties().map(|party| party.to_string()).collect::<Vec<_>>(), [id]);
        }
    }
}
