//! Selects the DNS names of a leaf. The state machine checks again that the service owns them, but cannot check name
//! constraints.

use std::collections::BTreeSet;

use carrack_agent::issue_error::IssueError;
use carrack_authority::{
    State,
    issuance::{Grant, leaf::ip_addresses, service_names::NAMES_MAX},
    spiffe::Identity,
    x509::{
        CsrError, VerifiedCsr,
        dns_constraints::{DnsConstraints, NameViolation},
        dns_name::DnsNameError,
        extension::AlternativeName,
        leaf_name::LeafName,
    },
};
use carrack_base::log;

use super::DnsNameSelection;

/// Returns the names to add to the leaf for `csr`, under a root with these `constraints`.
pub(super) fn select(
    state: &State,
    constraints: &DnsConstraints,
    csr: &VerifiedCsr,
    grant: &Grant,
    selection: &DnsNameSelection,
) -> Result<BTreeSet<LeafName>, IssueError> {
    let record = state.issuance().named_services().for_identity(csr.identity());
    if let Some(error) =
        csr.names().iter().filter(|name| !record.is_some_and(|record| record.permits(name))).find_map(csr_error)
    {
        return Err(IssueError::CsrRefused(error));
    }

    let mut names = csr.names().clone();
    if let DnsNameSelection::Additional(additional) = selection {
        names.extend(additional.iter().cloned());
    }

    check_constraints(constraints, csr.identity(), &names).map_err(|violation| {
        IssueError::ForeignDnsName(format!(
            "{violation}; the certificate would not verify, so use a name that the CA allows"
        ))
    })?;
    state
        .issuance()
        .check_names_of(state.cluster(), csr.identity(), grant, &names)
        .map_err(|error| IssueError::ForeignDnsName(error.to_string()))?;

    let Some(record) = record else { return Ok(names) };
    let wants_all = *selection == DnsNameSelection::All;
    let is_added = |name: &&LeafName| match name.as_common() {
        Some(common) => wants_all || csr.common_name() == Some(common),
        None => wants_all && csr.names().is_empty() && name.is_certifiable(),
    };

    for name in record.names.iter().filter(is_added) {
        match constraints.check_name(name) {
            Ok(()) => names.extend([name.clone()]),
            // A stored state or a rollback can have a registered name that violates the root's name constraints.
            // Refusing the leaf would cut the service off from the mesh.
            Err(violation) => {
                log::warn!(service = %record.service, %violation, "omitted a service's registered name from its certificate, \
                    because the name violates the root's name constraints")
            }
        }
    }

    if names.len() > NAMES_MAX {
        return Err(IssueError::InvalidRequest(format!("a certificate can have at most {NAMES_MAX} names")));
    }
    Ok(names)
}

/// Returns the error for an unassigned address or wildcard in a CSR. Clients rely on the error code of an invalid CSR
/// for these, which differs from the code for an unassigned DNS name.
fn csr_error(name: &LeafName) -> Option<CsrError> {
    if name.is_wildcard() {
        return Some(DnsNameError::Wildcard(name.to_string()).into());
    }

    let allowed = "an operator can assign it with `carrack service names SERVICE --ip ADDRESS`";
    name.as_address().map(|address| CsrError::UnexpectedName { name: AlternativeName::Ip(address), allowed })
}

fn check_constraints(
    constraints: &DnsConstraints,
    identity: &Identity,
    names: &BTreeSet<LeafName>,
) -> Result<(), NameViolation> {
    if let Identity::LinkerdDns(name) = identity {
        constraints.check(name)?;
    }

    names.iter().try_for_each(|name| constraints.check_name(name))?;
    // An agent's certificate also has the loopback addresses.
    ip_addresses(identity, names).into_iter().try_for_each(|address| constraints.check_name(&address.into()))
}
