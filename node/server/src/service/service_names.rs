//! Lists and changes the names and lifetimes of services, and the DNS suffixes of namespaces.

use std::{
    collections::BTreeSet,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    sync::Arc,
};

use carrack_authority::{
    Command, Rejection, State,
    id::Revision,
    issuance::{
        leaf::check_name_under_roots,
        service_names::{NameAssignment, delegation_holder},
    },
    spiffe::Name,
    time::format_go_duration,
    x509::leaf_name::LeafName,
};
use carrack_base::log;
use carrack_client::{
    ca::{DnsDelegation, DnsDelegationRequest, ReleasedDnsName, ServiceNamesEntry, ServiceNamesRequest},
    warning::{Warning, WarningCode},
};
use carrack_raft::AppliedState;

use super::{ServiceError, Session, parse_service};

/// The maximum number of attempts when a change conflicts with concurrent writes.
const ATTEMPTS_MAX: usize = 8;
/// Maximum number of warnings for one change. They are sent in a header.
const WARNINGS_MAX: usize = 4;
const LOOPBACK_ADDRESSES: [IpAddr; 2] = [IpAddr::V4(Ipv4Addr::LOCALHOST), IpAddr::V6(Ipv6Addr::LOCALHOST)];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Assigner {
    Operator,
    /// A namespace administrator, who can change only the names under the namespace's DNS suffixes.
    Administrator,
}

pub fn list(state: &State, includes_namespace: impl Fn(&str) -> bool) -> Vec<ServiceNamesEntry> {
    let records = state.issuance().named_services().all().filter(|record| {
        let has_names = record.names.iter().any(|name| name.as_suffix().is_none());
        let has_reservations = record.released.values().any(|until| *until > state.now());
        includes_namespace(record.service.namespace()) && (has_names || has_reservations)
    });

    let mut entries: Vec<_> = records.map(|record| entry(state, &record.service)).collect();
    entries.sort_by(|one, other| one.service.cmp(&other.service));
    entries
}

pub fn entry(state: &State, service: &Name) -> ServiceNamesEntry {
    let Some(record) = state.issuance().named_services().for_service(service) else {
        return ServiceNamesEntry { service: service.to_string(), ..ServiceNamesEntry::default() };
    };

    let addresses = record.names.iter().filter(|name| name.as_network().is_some());
    let released = record.released.iter().filter(|(_, until)| **until > state.now());
    let released = released.map(|(name, until)| ReleasedDnsName {
        dns_name: name.host().into(),
        is_common_name: name.as_common().is_some(),
        until: until.to_string(),
    });

    ServiceNamesEntry {
        service: service.to_string(),
        dns_names: record.names.iter().filter_map(LeafName::as_dns).map(Into::into).collect(),
        ip_addresses: addresses.map(|name| name.value().into()).collect(),
        common_name: record.common_name().map(|name| name.host().into()),
        ttl: record.ttl().map(format_go_duration),
        released: released.collect(),
        create_index: record.created.0,
        modify_index: record.modified.0,
    }
}

pub fn delegation(state: &State, namespace: &Name) -> Result<DnsDelegation, ServiceError> {
    if !state.access().has_namespace(namespace.as_str()) {
        return Err(Rejection::NotFound { what: "the namespace".into() }.into());
    }

    let suffixes = state.issuance().named_services().delegated_suffixes(namespace.as_str());
    let dns_suffixes = suffixes.iter().map(|suffix| suffix.value().into()).collect();
    Ok(DnsDelegation { namespace: namespace.to_string(), dns_suffixes })
}

/// A requested change of one record.
pub struct NamesUpdate {
    pub service: Name,
    add: BTreeSet<LeafName>,
    remove: BTreeSet<LeafName>,
    /// Whether the service loses its current common name. `add` may have a new one.
    replaces_common_name: bool,
    replaces_ttl: bool,
    takes_over: bool,
}

impl NamesUpdate {
    pub fn for_service(body: ServiceNamesRequest, namespace: &Name) -> Result<Self, ServiceError> {
        let mut add = parse_all(&body.add, LeafName::parse_dns)?;
        add.extend(parse_all(&body.add_ip_addresses, LeafName::parse_ip)?);
        add.extend(parse_all(body.common_name.as_slice(), LeafName::parse_common_name)?);
        let remove = parse_all(&body.remove, |text| LeafName::parse_ip(text).or_else(|_| LeafName::parse_dns(text)))?;

        let ttl = body.ttl.unwrap_or_default();
        add.extend(ttl.non_zero().map(LeafName::from_ttl));

        let service = body.service.ok_or_else(|| invalid("Service is missing: set it to the name of a service"))?;
        if body.common_name.is_some() && body.remove_common_name {
            return Err(invalid("CommonName and RemoveCommonName are both set: set only one"));
        }

        let update = Self {
            service: parse_service("Service", &service, namespace)?,
            add,
            remove,
            replaces_common_name: body.common_name.is_some() || body.remove_common_name,
            replaces_ttl: ttl.get().is_some(),
            takes_over: body.take_over,
        };
        update.validated()
    }

    pub fn for_delegation(body: &DnsDelegationRequest, namespace: &Name) -> Result<Self, ServiceError> {
        let parse = |text: &str| {
            let suffix = text.strip_prefix('.').unwrap_or(text).to_ascii_lowercase();
            suffix.parse().map(|suffix| LeafName::from_suffix(&suffix))
        };
        if body.add.iter().any(|text| text.contains('*')) {
            return Err(invalid("a DNS suffix already covers all names below it; write it without `*.`"));
        }

        let update = Self {
            service: delegation_holder(namespace),
            add: parse_all(&body.add, parse)?,
            remove: parse_all(&body.remove, parse)?,
            replaces_common_name: false,
            replaces_ttl: false,
            takes_over: false,
        };
        update.validated()
    }

    fn validated(self) -> Result<Self, ServiceError> {
        if self.add.is_empty() && self.remove.is_empty() && !self.replaces_common_name && !self.replaces_ttl {
            return Err(invalid(
                "Add and Remove are both missing, and the request changes nothing else: list at least one name",
            ));
        }
        if let Some(both) = self.add.intersection(&self.remove).next() {
            return Err(invalid(format!("{} is in both Add and Remove", both.describe())));
        }
        Ok(self)
    }

    /// Commits the change, and returns a state that includes it.
    pub async fn commit(&self, session: &dyn Session, assigner: Assigner) -> Result<Arc<AppliedState>, ServiceError> {
        let mut attempts = 1;

        loop {
            let view = session.committed_view().await?;
            view.state().cluster().require_primary("a service's DNS names")?;
            self.add.iter().try_for_each(|name| check_name_under_roots(view.state(), name)).map_err(invalid)?;

            match session.propose(self.command(view.state(), assigner)).await {
                Err(ServiceError::Rejected(Rejection::Conflict { .. })) if attempts < ATTEMPTS_MAX => attempts += 1,
                result => {
                    let index = result?.index;
                    let accessor = view.accessor.map(log::display);
                    log::info!(service = %self.service, accessor, "a service's DNS names were changed");
                    return Ok(session.latest_state_after(index).await);
                }
            }
        }
    }

    fn command(&self, state: &State, assigner: Assigner) -> Command {
        let record = state.issuance().named_services().for_service(&self.service);
        let record = record.filter(|record| !record.names.is_empty());

        let is_removed = |name: &LeafName| {
            self.remove.contains(name)
                || (self.replaces_common_name && name.as_common().is_some())
                || (self.replaces_ttl && name.as_ttl().is_some())
        };
        let kept = record.iter().flat_map(|record| &record.names).filter(|name| !is_removed(name));

        let assignment = NameAssignment {
            expected: record.map_or_else(Revision::default, |record| record.modified),
            service: self.service.clone(),
            names: kept.chain(&self.add).cloned().collect(),
            takes_over: self.takes_over,
        };
        match assigner {
            Assigner::Operator => assignment.into(),
            Assigner::Administrator => Command::AssignDelegatedNames(assignment),
        }
    }

    /// Warns about probable mistakes in the added IP addresses and ranges.
    pub fn warnings(&self, state: &State) -> Vec<Warning> {
        let ranges = self.add.iter().filter_map(warn_about_single_address_range);
        ranges.chain(self.warn_about_shared_addresses(state)).take(WARNINGS_MAX).collect()
    }

    /// Warns about the added IP addresses that do not identify this service alone.
    fn warn_about_shared_addresses(&self, state: &State) -> Vec<Warning> {
        let mut messages = Vec::new();

        for name in self.add.iter().filter(|name| name.as_network().is_some()) {
            let address = name.value();
            if LOOPBACK_ADDRESSES.iter().any(|loopback| name.permits(&LeafName::from(*loopback))) {
                messages.push(format!("With {address}, this service can pass for the HTTPS listener of an agent."));
            }

            let mut others = state.issuance().named_services().all().filter(|record| record.service != self.service);
            if let Some(other) = others.find(|record| record.names.iter().any(|own| own.shares_address_with(name))) {
                messages.push(format!(
                    "{address} overlaps an address of {}. A client that verifies only the address accepts either service.",
                    other.service
                ));
            }
        }

        messages.into_iter().map(|text| Warning::new(WarningCode::SharedIpAddress, text)).collect()
    }
}

/// Such a range stays a range, because certificates would otherwise gain an address that no client has requested.
fn warn_about_single_address_range(name: &LeafName) -> Option<Warning> {
    let range = name.as_network()?;
    if name.as_address().is_some() || range.prefix_len() < range.max_prefix_len() {
        return None;
    }

    let address = range.addr();
    let message = format!(
        "{range} is a range, so a certificate contains {address} only if its client requests that address. To put it \
         into every certificate, add {address} without the prefix length."
    );
    Some(Warning::new(WarningCode::SuspiciousAddress, message))
}

fn parse_all<E: ToString>(
    texts: &[String],
    parse: impl Fn(&str) -> Result<LeafName, E>,
) -> Result<BTreeSet<LeafName>, ServiceError> {
    texts.iter().map(|text| parse(text.trim()).map_err(invalid)).collect()
}

fn invalid(reason: impl ToString) -> ServiceError {
    ServiceError::Invalid(reason.to_string())
}
