//! Selects the DNS names of a leaf. The state machine checks again that the service owns them, but cannot check name
//! constraints.

use std::collections::BTreeSet;

use carrack_agent::issue_error::IssueError;
use carrack_authority::{
    State,
    issuance::Grant,
    leaf::ip_addresses,
    spiffe::{Identity, SpiffeId, SpiffePath},
    x509::{VerifiedCsr, dns_constraints::DnsConstraints, leaf_name::LeafName},
};
use carrack_base::log;

use super::DnsNameSelection;

/// Returns the DNS names and the common name to add to the leaf for `csr`, under a root with these `constraints`.
pub(super) fn select(
    state: &State,
    constraints: &DnsConstraints,
    csr: &VerifiedCsr,
    grant: &Grant,
    wanted: DnsNameSelection,
) -> Result<BTreeSet<LeafName>, IssueError> {
    let check = |name: &str| {
        constraints.check(name).map_err(|violation| {
            IssueError::ForeignDnsName(format!(
                "{violation}; the certificate would not verify, so use a name that the CA allows"
            ))
        })
    };
    if let Identity::LinkerdDns(name) = csr.identity() {
        check(name)?;
    }
    let mut names: BTreeSet<LeafName> = csr.dns_names().iter().map(LeafName::from).collect();
    names.iter().try_for_each(|name| check(name.as_str()))?;
    state
        .issuance()
        .check_names_of(state.cluster(), csr.identity(), grant, &names)
        .map_err(IssueError::ForeignDnsName)?;
    if constraints.constrains_ip_addresses && !ip_addresses(csr.identity(), &names).is_empty() {
        return Err(IssueError::ForeignDnsName(
            "the CA has name constraints on IP addresses, so it cannot certify the loopback addresses".into(),
        ));
    }
    let Identity::Spiffe(SpiffeId { path: SpiffePath::Service { service, .. }, .. }) = csr.identity() else {
        return Ok(names);
    };
    let is_added = |name: &&LeafName| match name.as_common() {
        Some(common) => wanted == DnsNameSelection::All || csr.common_name() == Some(common),
        None => wanted == DnsNameSelection::All && csr.dns_names().is_empty(),
    };
    for name in state
        .issuance()
        .named_services()
        .for_service(service)
        .into_iter()
        .flat_map(|record| &record.names)
        .filter(is_added)
    {
        match constraints.check(name.host()) {
            Ok(()) => names.extend([name.clone()]),
            // An older release or a rollback can leave a registered name that violates the root's name constraints.
            // Refusing the leaf would cut the service off from the mesh.
            Err(violation) => {
                log::warn!(%service, %violation, "omitted a service's registered name from its certificate, \
                    because the name violates the root's name constraints")
            }
        }
    }
    Ok(names)
}
