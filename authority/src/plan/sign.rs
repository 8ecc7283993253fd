//! Lists the requests for server certificates and issuers that are waiting for the leader's signature.

use std::sync::Arc;

use crate::{
    State,
    cluster::member::{Member, ServerCertificateRequest},
    issuance::issuer::IssuerRequest,
    roots::root::{Root, RootPhase},
};

/// A server certificate that the leader must sign.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignServerCertificate {
    /// The requesting server.
    pub member: Arc<Member>,
    pub request: ServerCertificateRequest,
    /// The signing root.
    pub root: Arc<Root>,
}

/// An issuer that the leader must sign.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SignIssuer {
    /// The requesting server.
    pub member: Arc<Member>,
    pub request: Arc<IssuerRequest>,
    /// The signing root.
    pub root: Arc<Root>,
}

/// Returns the server certificates to sign under the server CA's active root.
pub fn server_certificates(state: &State) -> Vec<SignServerCertificate> {
    let Some(root) = state.roots().server().active() else { return Vec::new() };
    let waiting =
        state.cluster().members().filter_map(|member| member.request.as_ref().map(|request| (member, request)));
    waiting
        .map(|(member, request)| SignServerCertificate {
            member: member.clone(),
            request: request.clone(),
            root: root.clone(),
        })
        .collect()
}

/// Returns the issuers that this datacenter must sign, each under the root that its server requested. A secondary signs
/// none.
pub fn issuers(state: &State) -> Vec<SignIssuer> {
    if state.cluster().primary().is_some() { Vec::new() } else { requested_issuers(state) }
}

/// Returns the pending issuer requests of this datacenter's servers, regardless of which datacenter signs them.
pub fn requested_issuers(state: &State) -> Vec<SignIssuer> {
    let waiting = state.issuance().issuer_requests().filter_map(|request| {
        let root = state.roots().mesh().find(&request.root)?;
        let member = state.cluster().member(request.node)?;
        let can_sign = matches!(root.phase, RootPhase::Prepared | RootPhase::Active) && !root.material.is_key_lost();
        can_sign.then(|| SignIssuer { member: member.clone(), request: request.clone(), root: root.clone() })
    });
    waiting.collect()
}
