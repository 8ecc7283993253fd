//! Conversions for the replicated table of revoked issuers, roots, servers and datacenters.

use carrack_authority::{
    federation::Change,
    id::{KeyId, NodeId, Revision},
    key::Der,
    revocation::exposure::{
        CrossSignature, IssuerSummary, RemovalDecision, RemovedDatacenter, RevokedServer, Withdrawals,
    },
    time::Timestamp,
};

use super::{
    MalformedMessage, der_from_wire, der_to_wire, key_from_wire, key_id_from_wire, key_to_wire, name_from_wire,
    revoked_issuer_from_wire, revoked_issuer_to_wire, uuid_from_wire, uuid_to_wire,
};
use crate::wan;

pub(super) fn withdrawals_to_wire(all: &Withdrawals) -> wan::RevokedIssuersChange {
    let encode_signature = |signature: &CrossSignature| wan::CrossSignature {
        root: signature.root.0.to_vec().into(),
        signed_by: signature.signed_by.0.to_vec().into(),
        signer_key: signature.signer_key.0.to_vec().into(),
        not_after_ms: signature.not_after.0,
        is_revoked: signature.is_revoked,
    };
    let encode_server =
        |server: &RevokedServer| wan::RevokedServer { cluster: uuid_to_wire(server.cluster), node_id: server.node.0 };

    let withdrawals = wan::Withdrawals {
        cross_signatures: all.cross_signatures.iter().map(encode_signature).collect(),
        servers: all.servers.iter().map(encode_server).collect(),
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

    let decode_signature = |signature: &wan::CrossSignature| {
        Ok(CrossSignature {
            root: key_id_from_wire("cross-signed root", &signature.root)?,
            signed_by: key_id_from_wire("cross-signing root", &signature.signed_by)?,
            signer_key: key_id_from_wire("key of a cross-signing root", &signature.signer_key)?,
            not_after: Timestamp(signature.not_after_ms),
            is_revoked: signature.is_revoked,
            issuers: Vec::new(),
        })
    };
    let decode_server = |server: &wan::RevokedServer| {
        Ok(RevokedServer { cluster: uuid_from_wire("cluster", &server.cluster)?, node: NodeId(server.node_id) })
    };

    Ok(Change::Withdrawals(Box::new(Withdrawals {
        issuers,
        cross_signatures: all.cross_signatures.iter().map(decode_signature).collect::<Result<_, _>>()?,
        servers: all.servers.iter().map(decode_server).collect::<Result<_, _>>()?,
        datacenters: all.datacenters.into_iter().map(removal_from_wire).collect::<Result<_, _>>()?,
        issuer_certificates: all.issuers.iter().map(issuer_certificate_from_wire).collect::<Result<_, _>>()?,
    })))
}

fn removal_to_wire(removed: &RemovedDatacenter) -> wan::RemovedDatacenter {
    let encode_issuer = |issuer: &IssuerSummary| wan::RemovedIssuer {
        id: issuer.id.0.to_vec().into(),
        root: issuer.root.0.to_vec().into(),
        node_id: issuer.node.0,
        not_after_ms: issuer.not_after.0,
    };

    wan::RemovedDatacenter {
        name: removed.name.to_string(),
        cluster: key_to_wire(removed.cluster),
        issuers: removed.issuers.iter().map(encode_issuer).collect(),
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
    let decode_issuer = |issuer: &wan::RemovedIssuer| {
        let id = key_id_from_wire("issuer", &issuer.id)?;
        let root = key_id_from_wire("root", &issuer.root)?;
        Ok(IssuerSummary {
            id,
            root,
            datacenter: name.clone(),
            node: NodeId(issuer.node_id),
            not_after: Timestamp(issuer.not_after_ms),
        })
    };

    Ok(RemovedDatacenter {
        cluster: key_from_wire("cluster", &removed.cluster)?,
        created: Revision(0),
        issuers: removed.issuers.iter().map(decode_issuer).collect::<Result<_, _>>()?,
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
