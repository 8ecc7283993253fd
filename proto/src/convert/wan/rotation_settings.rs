//! Converts the rotation settings in the CA table.

use std::{collections::BTreeSet, time::Duration};

use carrack_authority::{
    federation::{IstioAnchors, RotationSettings},
    id::KeyId,
    roots::{ca_config::LeafLifetimes, mesh::LinkerdAnchors},
    time::Timestamp,
};

use super::{MalformedMessage, key_id_from_wire, millis};
use crate::wan;

pub(super) fn to_wire(settings: &RotationSettings) -> wan::RotationSettings {
    let linkerd = match &settings.linkerd {
        LinkerdAnchors::Confirmed(roots) => Some(anchors_to_wire(roots)),
        LinkerdAnchors::Unrecorded | LinkerdAnchors::Overridden => None,
    };

    wan::RotationSettings {
        period_ms: settings.period.map(millis),
        linkerd,
        is_linkerd_overridden: settings.linkerd == LinkerdAnchors::Overridden,
        istio: settings.istio.as_ref().map(|anchors| anchors_to_wire(&anchors.roots)),
        is_istio_after_revocation: settings.istio.as_ref().is_some_and(|anchors| anchors.is_after_revocation),
        default_leaf_ttl_ms: settings.leaf_lifetimes.default.map(millis),
        earlier_leaves_expire_at_ms: settings.leaf_lifetimes.earlier_leaves_expire_at.0,
    }
}

pub(super) fn from_wire(settings: &wan::RotationSettings) -> Result<RotationSettings, MalformedMessage> {
    let linkerd = match &settings.linkerd {
        Some(anchors) => LinkerdAnchors::Confirmed(anchors_from_wire(anchors)?),
        None if settings.is_linkerd_overridden => LinkerdAnchors::Overridden,
        None => LinkerdAnchors::Unrecorded,
    };

    let istio_roots = settings.istio.as_ref().map(anchors_from_wire).transpose()?;
    let istio =
        istio_roots.map(|roots| IstioAnchors { roots, is_after_revocation: settings.is_istio_after_revocation });

    let leaf_lifetimes = LeafLifetimes {
        default: settings.default_leaf_ttl_ms.map(Duration::from_millis),
        earlier_leaves_expire_at: Timestamp(settings.earlier_leaves_expire_at_ms),
    };

    Ok(RotationSettings { period: settings.period_ms.map(Duration::from_millis), linkerd, istio, leaf_lifetimes })
}

fn anchors_to_wire(roots: &BTreeSet<KeyId>) -> wan::TrustAnchors {
    wan::TrustAnchors { roots: roots.iter().map(|root| root.0.to_vec().into()).collect() }
}

fn anchors_from_wire(anchors: &wan::TrustAnchors) -> Result<BTreeSet<KeyId>, MalformedMessage> {
    anchors.roots.iter().map(|root| key_id_from_wire("trust anchor", root)).collect()
}
