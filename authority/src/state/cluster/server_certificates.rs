//! Records each server's request for a server certificate, and the certificate that the leader signs.

use super::ClusterState;
use crate::{
    cluster::member::{ServerCertificate, ServerCertificateRequest},
    id::{NodeId, Revision},
    key::REQUEST_BYTES_MAX,
    outcome::{Outcome, Rejection},
    state::{ApplyContext, RootsState, check},
};

impl ClusterState {
    pub(in crate::state) fn request_server_certificate(
        &mut self,
        change: &mut ApplyContext,
        proposer: NodeId,
        node: NodeId,
        request: &ServerCertificateRequest,
    ) -> Result<Outcome, Rejection> {
        check::proposed_by_self(node, proposer)?;
        let member = self.require_member(node)?;
        if member.request.as_ref().is_some_and(|found| found.csr == request.csr) {
            return Ok(Outcome::Done);
        }
        check::der("the CSR for a server certificate", &request.csr, REQUEST_BYTES_MAX)?;

        let revision = change.revision();
        let request = ServerCertificateRequest { revision, ..request.clone() };
        self.change_member(change, node, |member| member.request = Some(request))
    }

    pub(in crate::state) fn record_server_certificate(
        &mut self,
        change: &mut ApplyContext,
        roots: &RootsState,
        node: NodeId,
        expected: Revision,
        certificate: &ServerCertificate,
    ) -> Result<Outcome, Rejection> {
        let member = self.require_member(node)?;
        if member.certificate.as_ref() == Some(certificate) {
            return Ok(Outcome::Done);
        }

        let Some(request) = &member.request else {
            return Err(check::not_found(format!("the certificate request of server {}", member.name)));
        };
        check::unchanged(format!("the certificate request of server {}", member.name), expected, request.revision)?;
        if request.public_key != certificate.public_key {
            return Err(check::invalid(
                "the server certificate",
                "the certificate's public key does not match the certificate request",
            ));
        }
        roots.check_server_certificate(change, certificate)?;

        let replaced = member.certificate.as_ref().map(|certificate| certificate.public_key);
        let replaced = replaced.filter(|key| *key != certificate.public_key);
        self.change_member(change, node, |member| {
            member.former_key = replaced.or(member.former_key);
            member.certificate = Some(certificate.clone());
            member.request = None;
        })
    }
}
