//! Handlers that list and change the DNS names and common names that are registered for services.

use std::collections::BTreeSet;

use carrack_authority::{
    Command, Rejection, State, WatchKey,
    id::Revision,
    leaf::check_name_under_roots,
    service_names::{AssignedNames, NameAssignment},
    spiffe::Name,
    x509::{dns_name::DnsName, leaf_name::LeafName},
};
use carrack_base::log;
use carrack_client::ca::{ReleasedDnsName, ServiceNamesEntry, ServiceNamesRequest};
use carrack_server::service::{Session, parse_service};

use crate::http::{
    error::HttpError,
    request::context::{RequestContext, StateView},
    response::Reply,
};

/// The maximum number of attempts when a change conflicts with concurrent writes.
const ATTEMPTS_MAX: usize = 8;

fn entry(record: &AssignedNames, state: &State) -> ServiceNamesEntry {
    let released = record.released.iter().filter(|(_, until)| **until > state.now());
    ServiceNamesEntry {
        service: record.service.to_string(),
        dns_names: record.names.iter().filter_map(LeafName::as_dns).map(Into::into).collect(),
        common_name: record.common_name().map(|name| name.host().into()),
        released: released
            .map(|(name, until)| ReleasedDnsName {
                dns_name: name.host().into(),
                is_common_name: name.as_common().is_some(),
                until: until.to_string(),
            })
            .collect(),
        create_index: record.created.0,
        modify_index: record.modified.0,
    }
}

/// `GET /v1/carrack/service-names`
pub(crate) async fn list(request: RequestContext) -> Reply<Vec<ServiceNamesEntry>> {
    let read = |view: &StateView| {
        let records = view.state().issuance().named_services().all();
        let records = records.filter(|record| request.parameters.covers_namespace(record.service.namespace()));
        let mut entries: Vec<ServiceNamesEntry> = records.map(|record| entry(record, view.state())).collect();
        entries
            .retain(|entry| !entry.dns_names.is_empty() || entry.common_name.is_some() || !entry.released.is_empty());
        entries.sort_by(|one, other| one.service.cmp(&other.service));
        Ok(entries)
    };
    request.read(WatchKey::ServiceNames, read).await
}

/// A requested change of a service's DNS names.
struct DnsNamesUpdate {
    service: Name,
    add: BTreeSet<LeafName>,
    remove: BTreeSet<LeafName>,
    /// Whether the service loses its current common name. `add` may have a new one.
    replaces_common_name: bool,
    takes_over: bool,
}

impl DnsNamesUpdate {
    fn new(body: ServiceNamesRequest, namespace: &Name) -> Result<Self, HttpError> {
        let (service, mut add, remove, takes_over) =
            (body.service, dns_names(body.add)?, dns_names(body.remove)?, body.take_over);
        let service = service
            .ok_or_else(|| HttpError::BadRequest("Service is missing: set it to the name of a service".into()))?;
        let service = parse_service("Service", &service, namespace)?;
        if body.common_name.is_some() && body.remove_common_name {
            return Err(HttpError::BadRequest("CommonName and RemoveCommonName are both set: set only one".into()));
        }
        let replaces_common_name = body.common_name.is_some() || body.remove_common_name;
        let common_name = body.common_name.map(|text| LeafName::parse_common_name(text.trim()));
        add.extend(common_name.transpose().map_err(|error| HttpError::BadRequest(error.to_string()))?);
        if add.is_empty() && remove.is_empty() && !replaces_common_name {
            return Err(HttpError::BadRequest(
                "Add and Remove are both missing: set at least one of them to a list of DNS names, or set CommonName or RemoveCommonName"
                    .into(),
            ));
        }
        if let Some(both) = add.intersection(&remove).next() {
            return Err(HttpError::BadRequest(format!("the DNS name `{both}` is in both Add and Remove")));
        }
        Ok(Self { service, add, remove, replaces_common_name, takes_over })
    }

    /// Returns the command that applies this change to `state`.
    fn command(&self, state: &State) -> Command {
        let found =
            state.issuance().named_services().for_service(&self.service).filter(|found| !found.names.is_empty());
        let mut had = found.map(|found| found.names.clone()).unwrap_or_default();
        had.retain(|name| !self.replaces_common_name || name.as_common().is_none());
        Command::from(NameAssignment {
            expected: found.map_or_else(Revision::default, |found| found.modified),
            service: self.service.clone(),
            names: had.difference(&self.remove).chain(&self.add).cloned().collect(),
            takes_over: self.takes_over,
        })
    }
}

/// Parses DNS names, and converts them to lowercase because they are case-insensitive (RFC 4343).
fn dns_names(texts: Vec<String>) -> Result<BTreeSet<LeafName>, HttpError> {
    let name = |text: String| text.trim().to_ascii_lowercase().parse::<DnsName>().map(|name| LeafName::from(&name));
    texts.into_iter().map(name).collect::<Result<_, _>>().map_err(|error| HttpError::BadRequest(error.to_string()))
}

/// `PUT /v1/carrack/service-names`
pub(crate) async fn change(request: RequestContext, body: ServiceNamesRequest) -> Reply<ServiceNamesEntry> {
    let wanted = DnsNamesUpdate::new(body, &request.listed_namespace())?;
    let mut tries = 0;
    loop {
        let view = request.committed_view().await?;
        view.state().cluster().require_primary("a service's DNS names")?;
        let allowed = wanted.add.iter().try_for_each(|name| check_name_under_roots(view.state(), name));
        allowed.map_err(HttpError::BadRequest)?;
        tries += 1;
        match request.propose(wanted.command(view.state())).await {
            Err(HttpError::Rejected(Rejection::Conflict { .. })) if tries < ATTEMPTS_MAX => {}
            Err(error) => return Err(error),
            Ok(proposed) => {
                let (service, accessor) = (&wanted.service, view.caller.accessor());
                log::info!(%service, accessor = accessor.map(log::display), "a service's DNS names were changed");
                let applied = request.latest_state_after(proposed.index).await;
                let found = applied.state.issuance().named_services().for_service(service);
                let empty = || ServiceNamesEntry { service: service.to_string(), ..ServiceNamesEntry::default() };
                return request.json(&found.map_or_else(empty, |record| entry(record, &applied.state)));
            }
        }
    }
}
