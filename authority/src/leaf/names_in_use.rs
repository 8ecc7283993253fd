//! Checks the DNS names of the mesh against the name constraints of its roots.
//!
//! These checks parse certificates, so they run before a command is proposed, never in `State::apply`.

use std::collections::BTreeMap;

use crate::{
    State,
    root::RootPhase,
    spiffe::{Identity, Name},
    x509::{
        dns_constraints::DnsConstraints,
        leaf_name::{COMMON_NAME_PREFIX, LeafName},
        supplied::{SuppliedCertificates, SuppliedError},
    },
};

/// The names that leaves contain, in the text form of [`LeafName`]. Each maps to its service, or to `None` for a Linkerd identity.
#[derive(Clone, Debug, Default)]
pub struct NamesInUse(BTreeMap<String, Option<Name>>);

impl NamesInUse {
    /// Collects the registered DNS names of services.
    pub fn from_services(state: &State) -> Self {
        let mut names = BTreeMap::new();
        for record in state.issuance().named_services().all() {
            names.extend(record.names.iter().map(|name| (name.to_string(), Some(record.service.clone()))));
        }
        Self(names)
    }

    /// Collects the registered DNS names of services, and the Linkerd identities that are in use in this datacenter.
    pub fn from_state(state: &State) -> Self {
        let mut names = Self::from_services(state);
        for root in state.roots().mesh().bundle() {
            for record in state.issuance().in_use_under(root.made.id) {
                if let Identity::LinkerdDns(name) = &*record.issuance.identity {
                    names.0.insert(name.to_string(), None);
                }
            }
        }
        names
    }

    /// Rejects a new root whose name constraints exclude one of the names.
    pub fn check(&self, supplied: &SuppliedCertificates) -> Result<(), SuppliedError> {
        let constraints = DnsConstraints::for_chain(&supplied.root.der, &supplied.chain);
        let constraints = constraints.map_err(|source| SuppliedError::Certificate { number: 1, source })?;
        self.check_constraints(&constraints).map_err(SuppliedError::NamesInUse)
    }

    /// Checks the names against the active root and any root that is about to become active. The error describes the
    /// names that are not allowed.
    pub fn check_roots(&self, state: &State) -> Result<(), String> {
        issuing_constraints(state)?.iter().try_for_each(|constraints| self.check_constraints(constraints))
    }

    fn check_constraints(&self, constraints: &DnsConstraints) -> Result<(), String> {
        let mut violations = self.0.iter().filter_map(|(name, service)| {
            Some((name, service, constraints.check(name.trim_start_matches(COMMON_NAME_PREFIX)).err()?))
        });
        let Some((name, service, violation)) = violations.next() else { return Ok(()) };
        let others = match violations.count() {
            0 => String::new(),
            count => format!(" ({} names are affected)", count + 1),
        };
        let remedy = match service {
            Some(service) if name.starts_with(COMMON_NAME_PREFIX) => {
                format!("remove the common name with `carrack service names {service} --no-common-name`, or")
            }
            Some(service) => format!("remove the DNS name with `carrack service names {service} --remove {name}`, or"),
            None => "the DNS name is a Linkerd identity, so".into(),
        };
        Err(format!(
            "{violation}{others}; {remedy} have the CA certificate reissued with name constraints that allow the name"
        ))
    }
}

/// Rejects a name that the active root, or a root that is about to become active, does not allow.
pub fn check_name_under_roots(state: &State, name: &LeafName) -> Result<(), String> {
    let checked = issuing_constraints(state)?.iter().try_for_each(|constraints| constraints.check(name.host()));
    checked.map_err(|violation| {
        format!("{violation}; a certificate with this name would not verify, so choose another name")
    })
}

fn issuing_constraints(state: &State) -> Result<Vec<DnsConstraints>, String> {
    // A rollback reactivates a retired root, so that root is checked too.
    let next = state.roots().rotation().and_then(|rotation| rotation.root);
    let mut all = Vec::new();
    for root in state.roots().mesh().bundle() {
        let id = root.made.id;
        if root.phase != RootPhase::Retired || next == Some(id) {
            let constraints = DnsConstraints::for_root(&root.made);
            all.push(constraints.map_err(|error| format!("cannot read the name constraints of root {id}: {error}"))?);
        }
    }
    Ok(all)
}
