//! Checks the DNS names of the mesh against the name constraints of its roots.
//!
//! These checks parse certificates, so they run before a command is proposed, never in `State::apply`.

use std::collections::BTreeMap;

use crate::{
    State,
    id::KeyId,
    roots::root::RootPhase,
    spiffe::{Identity, Name},
    x509::{
        dns_constraints::{DnsConstraints, NameViolation},
        facts::CertificateError,
        leaf_name::LeafName,
        supplied::{SuppliedCertificates, SuppliedError},
    },
};

/// The names that leaves contain.
#[derive(Clone, Debug, Default)]
pub struct NamesInUse(BTreeMap<LeafName, Origin>);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Origin {
    Operator(Name),
    /// The service, and the suffix under which its namespace can assign the name.
    Delegation(Name, LeafName),
    Linkerd,
}

/// A failed check of names against the name constraints of the roots.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NameConstraintError {
    #[error("cannot read the name constraints of root {id}: {error}")]
    UnreadableRoot { id: KeyId, error: Box<CertificateError> },
    #[error("{violation}; a certificate with this name would not verify, so choose another name")]
    NotAllowed { violation: NameViolation },
    #[error(transparent)]
    InUse(Box<ExcludedNames>),
}

/// The names in use that a root's name constraints exclude. Only the first one is described.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{violation}{}; {} have the CA certificate reissued with name constraints that allow the name",
    self.count_note(),
    self.remedy()
)]
pub struct ExcludedNames {
    name: LeafName,
    origin: Origin,
    violation: NameViolation,
    count: usize,
}

impl ExcludedNames {
    fn count_note(&self) -> String {
        if self.count > 1 { format!(" ({} names are affected)", self.count) } else { String::new() }
    }

    fn remedy(&self) -> String {
        let Self { name, origin, .. } = self;
        match origin {
            Origin::Operator(service) if name.as_common().is_some() => {
                format!("remove the common name with `carrack service names {service} --no-common-name`, or")
            }
            Origin::Operator(service) if name.is_wildcard() => {
                format!("remove the wildcard with `carrack service names {service} --remove '{name}'`, or")
            }
            Origin::Operator(service) => {
                format!("remove the name with `carrack service names {service} --remove {}`, or", name.value())
            }
            Origin::Delegation(service, suffix) => format!(
                "the service {service} has the name through a delegation; withdraw that with `carrack namespace \
                 delegate {} --remove {}`, or",
                service.namespace(),
                suffix.value()
            ),
            Origin::Linkerd => "the DNS name is a Linkerd identity, so".into(),
        }
    }
}

impl NamesInUse {
    /// Collects the registered names of services.
    pub fn from_services(state: &State) -> Self {
        let services = state.issuance().named_services();
        let mut names = BTreeMap::new();

        for record in services.all() {
            let suffixes = services.delegated_suffixes(record.service.namespace());
            for name in &record.names {
                let origin = match suffixes.iter().find(|suffix| suffix.delegates(name)) {
                    Some(suffix) => Origin::Delegation(record.service.clone(), suffix.clone()),
                    None => Origin::Operator(record.service.clone()),
                };
                names.insert(name.clone(), origin);
            }
        }
        Self(names)
    }

    /// Collects the registered DNS names of services, and the Linkerd identities that are in use in this datacenter.
    pub fn from_state(state: &State) -> Self {
        let mut names = Self::from_services(state);
        for root in state.roots().mesh().bundle() {
            for record in state.issuance().in_use_under(root.material.id) {
                if let Identity::LinkerdDns(name) = &*record.issuance.identity {
                    // The identity was validated as a DNS name when its leaf was signed.
                    names.0.extend(LeafName::parse_dns(name).map(|name| (name, Origin::Linkerd)));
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
    pub fn check_roots(&self, state: &State) -> Result<(), NameConstraintError> {
        for constraints in issuing_constraints(state)? {
            self.check_constraints(&constraints).map_err(NameConstraintError::InUse)?;
        }
        Ok(())
    }

    fn check_constraints(&self, constraints: &DnsConstraints) -> Result<(), Box<ExcludedNames>> {
        let mut violations =
            self.0.iter().filter_map(|(name, origin)| Some((name, origin, constraints.check_name(name).err()?)));
        let Some((name, origin, violation)) = violations.next() else { return Ok(()) };

        let count = violations.count() + 1;
        Err(Box::new(ExcludedNames { name: name.clone(), origin: origin.clone(), violation, count }))
    }
}

/// Rejects a name that the active root, or a root that is about to become active, does not allow.
pub fn check_name_under_roots(state: &State, name: &LeafName) -> Result<(), NameConstraintError> {
    let checked = issuing_constraints(state)?.iter().try_for_each(|constraints| constraints.check_name(name));
    checked.map_err(|violation| NameConstraintError::NotAllowed { violation })
}

fn issuing_constraints(state: &State) -> Result<Vec<DnsConstraints>, NameConstraintError> {
    // A rollback reactivates a retired root, so that root is checked too.
    let next = state.roots().rotation().and_then(|rotation| rotation.root);

    let mut all = Vec::new();
    for root in state.roots().mesh().bundle() {
        let id = root.material.id;
        if root.phase != RootPhase::Retired || next == Some(id) {
            let constraints = DnsConstraints::for_root(&root.material);
            all.push(constraints.map_err(|error| NameConstraintError::UnreadableRoot { id, error: Box::new(error) })?);
        }
    }
    Ok(all)
}
