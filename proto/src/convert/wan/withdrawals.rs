//! Conversions for the replicated table of revoked issuers, roots, servers and datacenters.

use carrack_authority::{
    exposure::{CrossSignature, IssuerSummary, RemovalDecision, RemovedDatacenter, RevokedServer, Withdrawals},
    federation::Change,
    id::{KeyId, NodeId, Revision},
    key::Der,
    time::Timestamp,
};

use super::{
    MalformedMessage, der_from_wire, der_to_wire, key_from_wire, key_id_from_wire, key_to_wire, name_from_wire,
    revoked_issuer_from_wire, revoked_issuer_to_wire, uuid_from_wire, uuid_to_wire,
};
use crate::wan;

pub(super) fn withdrawals_to_wire(all: &Withdrawals) -> wan::RevokedIssuersChange {
    let signature = |it: &CrossSignature| wan::CrossSignature {
        root: it.root.0.to_vec().into(),
        signed_by: it.signed_by.0.to_vec().into(),
        signer_key: it.signer_key.0.to_vec().into(),
        not_after_ms: it.not_after.0,
        is_revoked: it.is_revoked,
    };
    let server = |it: &RevokedServer| wan::RevokedServer { cluster: uuid_to_wire(it.cluster), node_id: it.node.0 };
    let withdrawals = wan::Withdrawals {
        cross_signatures: all.cross_signatures.iter().map(signature).collect(),
        servers: all.servers.iter().map(server).collect(),
        datacenters: all.datacenters.iter().map(removal_to_wire).collect(),
        issuers: all.issuer_certificates.iter().map(issuer_certificate_to_wire).collect(),
    };
    wan::RevokedIssuersChange {
        all: all.issuers.iter().map(revoked_issuer_to_wire).collect(),
        withdrawals: Some(withdrawals),
    }
}

pub(super) fn withdrawals_from_wire(change: wan::RevokedIssuersChange) -> Result<Change, MalformedMessage> {
    let issuers = change.all.into_iter().map(revoked_issuer_from_wire).collect::<Result<_, _>>()?;
    let Some(all) = change.withdrawals else { return Ok(Change::RevokedIssuers(issuers)) };
    let signature = |it: &wan::CrossSignature| {
        Ok(CrossSignature {
            root: key_id_from_wire("cross-signed root", &it.root)?,
            signed_by: key_id_from_wire("cross-signing root", &it.signed_by)?,
            signer_key: key_id_from_wire("key of a cross-signing root", &it.signer_key)?,
            not_after: Timestamp(it.not_after_ms),
            is_revoked: it.is_revoked,
            issuers: Vec::new(),
        })
    };
    let server = |it: &wan::RevokedServer| {
        Ok(RevokedServer { cluster: uuid_from_wire("cluster", &it.cluster)?, node: NodeId(it.node_id) })
    };
    Ok(Change::Withdrawals(Box::new(Withdrawals {
        issuers,
        cross_signatures: all.cross_signatures.iter().map(signature).collect::<Result<_, _>>()?,
        servers: all.servers.iter().map(server).collect::<Result<_, _>>()?,
        datacenters: all.datacenters.into_iter().map(removal_from_wire).collect::<Result<_, _>>()?,
        issuer_certificates: all.issuers.iter().map(issuer_certificate_from_wire).collect::<Result<_, _>>()?,
    })))
}

fn removal_to_wire(removed: &RemovedDatacenter) -> wan::RemovedDatacenter {
    let issuer = |it: &IssuerSummary| wan::RemovedIssuer {
        id: it.id.0.to_vec().into(),
        root: it.root.0.to_vec().into(),
        node_id: it.node.0,
        not_after_ms: it.not_after.0,
    };
    wan::RemovedDatacenter {
        name: removed.name.to_string(),
        cluster: key_to_wire(removed.cluster),
        issuers: removed.issuers.iter().map(issuer).collect(),
        roots: removed.roots.iter().map(|root| root.0.to_vec().into()).collect(),
        until_ms: removed.until.0,
        is_dismissed: removed.decision == RemovalDecision::Dismissed,
        revocation_reason: if let RemovalDecision::Revoked(reason) = &removed.decision {
            Some(reason.clone())
        } else {
            None
        },
    }
}

fn removal_from_wire(removed: wan::RemovedDatacenter) -> Result<RemovedDatacenter, MalformedMessage> {
    let name = name_from_wire("removed datacenter", &removed.name)?;
    let issuer = |it: &wan::RemovedIssuer| {
        let (id, root) = (key_id_from_wire("issuer", &it.id)?, key_id_from_wire("root", &it.root)?);
        Ok(IssuerSummary {
            id,
            root,
            datacenter: name.clone(),
            node: NodeId(it.node_id),
            not_after: Timestamp(it.not_after_ms),
        })
    };
    Ok(RemovedDatacenter {
        cluster: key_from_wire("cluster", &removed.cluster)?,
        created: Revision(0),
        issuers: removed.issuers.iter().map(issuer).collect::<Result<_, _>>()?,
        roots: removed.roots.iter().map(|root| key_id_from_wire("root", root)).collect::<Result<_, _>>()?,
        until: Timestamp(removed.until_ms),
        decision: match removed.revocation_reason {
            Some(reason) => RemovalDecision::Revoked(reason),
            None if removed.is_dismissed => RemovalDecision::Dismissed,
            None => RemovalDecision::Pending,
        },
        name,
    })
}

pub(crate) fn issuer_certificate_to_wire((id, certificate): &(KeyId, Der)) -> wan::IssuerCertificate {
    wan::IssuerCertificate { id: id.0.to_vec().into(), certificate: der_to_wire(certificate) }
}

pub(crate) fn issuer_certificate_from_wire(issuer: &wan::IssuerCertificate) -> Result<(KeyId, Der), MalformedMessage> {
    Ok((key_id_from_wire("issuer", &issuer.id)?, der_from_wire(&issuer.certificate)))
}
