//! Protobuf conversions for the JWT-SVID signing keys and federated trust bundles that are replicated between
//! datacenters.

use carrack_authority::{
    id::{NodeId, Revision},
    issuance::trust::{BundleEndpoint, BundleProfile, FederatedBundle, JwtKey},
    time::Timestamp,
};

use super::{MalformedMessage, der_to_wire, malformed_field, name_from_wire, public_key_from_wire};
use crate::wan;

pub(super) fn jwt_key_to_wire(key: &JwtKey) -> wan::JwtKey {
    wan::JwtKey {
        datacenter: key.datacenter.to_string(),
        node_id: key.node.0,
        public_key: der_to_wire(&key.public_key.spki),
        signs_until_ms: key.signs_until.0,
        not_after_ms: key.not_after.0,
        unconfirmed: key.unconfirmed.iter().map(ToString::to_string).collect(),
    }
}

pub(super) fn jwt_key_from_wire(key: &wan::JwtKey) -> Result<JwtKey, MalformedMessage> {
    let unconfirmed = key.unconfirmed.iter().map(|name| name_from_wire("datacenter", name));
    Ok(JwtKey {
        datacenter: name_from_wire("datacenter", &key.datacenter)?,
        node: NodeId(key.node_id),
        public_key: public_key_from_wire(&key.public_key)?,
        signs_until: Timestamp(key.signs_until_ms),
        not_after: Timestamp(key.not_after_ms),
        unconfirmed: unconfirmed.collect::<Result<_, _>>()?,
        created: Revision(0),
        modified: Revision(0),
    })
}

pub(super) fn bundle_to_wire(bundle: &FederatedBundle) -> wan::FederatedBundle {
    let endpoint = bundle.endpoint.as_ref();
    let endpoint_id = endpoint.and_then(|endpoint| match &endpoint.profile {
        BundleProfile::Web => None,
        BundleProfile::Spiffe(id) => Some(id.clone()),
    });

    wan::FederatedBundle {
        trust_domain: bundle.trust_domain.to_string(),
        document: bundle.document.clone(),
        url: endpoint.map(|endpoint| endpoint.url.clone()).unwrap_or_default(),
        endpoint_id: endpoint_id.unwrap_or_default(),
        came_at_ms: bundle.received_at.0,
    }
}

pub(super) fn bundle_from_wire(bundle: &wan::FederatedBundle) -> Result<FederatedBundle, MalformedMessage> {
    let profile = match bundle.endpoint_id.as_str() {
        "" => BundleProfile::Web,
        id => BundleProfile::Spiffe(id.into()),
    };

    Ok(FederatedBundle {
        trust_domain: bundle.trust_domain.parse().map_err(|error| malformed_field("trust domain", error))?,
        document: bundle.document.clone(),
        endpoint: (!bundle.url.is_empty()).then(|| BundleEndpoint { url: bundle.url.clone(), profile }),
        received_at: Timestamp(bundle.came_at_ms),
        created: Revision(0),
        modified: Revision(0),
    })
}
