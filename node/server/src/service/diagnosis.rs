//! Explains why a connection between two services fails. It uses only the replicated state and the agents' reports.
//!
//! [`side`] collects what is known about the source or the destination, as far as the caller may read it. Each other
//! module checks one step. A destination in another datacenter is checked there, by [`Diagnoser::check_for_remote_source`].

mod authorization;
mod discovery;
mod identity;
mod observation;
mod report;
mod route;
mod side;
mod trust;

use std::num::NonZeroU16;

use carrack_authority::{
    State,
    access::{
        acl::{Token, resolve::Authorizer},
        intention::Request,
    },
    spiffe::Name,
};
use carrack_base::{limits::FairPermit, live_traffic::Role, terminal_text::shell_quote};
use carrack_client::diagnosis::{Diagnosis, FindingStatus, SideSummary, Step};

pub use self::side::Side;
use self::{discovery::AddressSource, report::Findings};
use super::{ServiceError, catalog::CatalogReader};
use crate::context::ServerContext;

/// The connection to check.
pub struct Connection {
    pub source: Name,
    pub destination: Name,
    pub port: Option<NonZeroU16>,
    pub request: Option<Request>,
    /// The namespace in which the caller's commands resolve a name without one.
    pub namespace: Name,
}

/// The reason why another datacenter has not checked the destination.
pub enum RemoteError {
    Unreachable(String),
    /// The datacenter may work, but it does not accept the token or the request.
    Unchecked(String),
}

/// One diagnosis for one caller.
pub struct Diagnoser<'a> {
    context: &'a ServerContext,
    state: &'a State,
    authorizer: Authorizer,
    catalog: CatalogReader<'a>,
    connection: &'a Connection,
    _permit: FairPermit<Name>,
}

impl<'a> Diagnoser<'a> {
    pub fn new(
        context: &'a ServerContext,
        state: &'a State,
        token: &Token,
        connection: &'a Connection,
    ) -> Result<Self, ServiceError> {
        let permit = context.agent_feed.live_traffic.try_start_read(state.access().namespace_of(token));
        let (authorizer, catalog) = (state.authorizer(token), CatalogReader::new(state, token));

        Ok(Self { context, state, authorizer, catalog, connection, _permit: permit.ok_or(ServiceError::Busy)? })
    }

    pub async fn read_source(&self) -> Side<'a> {
        Side::read(self, Role::Source).await
    }

    /// Checks a connection within this datacenter.
    pub async fn check_locally(&self, source: &Side<'_>) -> Diagnosis {
        let destination = Side::read(self, Role::Destination).await;
        let datacenter = &self.context.identity.datacenter;
        let mut findings = Findings::default();

        identity::check(self, source, &mut findings);
        trust::check(self, source, &destination.summary(self), &mut findings);
        discovery::check_subscription(source, &mut findings);
        route::check_source(self, source, Some(&destination), datacenter, &mut findings);

        let addresses = AddressSource::for_source(source, datacenter);
        self.check_destination(&destination, &source.summary(self), addresses, &mut findings);
        observation::check(self, source, &destination.summary(self), &mut findings);

        findings.into_diagnosis(self.connection, datacenter)
    }

    /// Checks the source, and adds what the destination's datacenter has found.
    pub fn check_with_remote(
        &self,
        source: &Side<'_>,
        datacenter: &Name,
        remote: Result<Diagnosis, RemoteError>,
    ) -> Diagnosis {
        let summary = remote.as_ref().ok().and_then(|remote| remote.destination_summary.clone());
        let summary = summary.unwrap_or_else(|| side::default_summary(self.state));
        let mut findings = Findings::default();

        identity::check(self, source, &mut findings);
        trust::check(self, source, &summary, &mut findings);
        discovery::check_subscription(source, &mut findings);
        route::check_source(self, source, None, datacenter, &mut findings);

        let uses_gateways = AddressSource::for_source(source, datacenter) != AddressSource::Listed;
        if uses_gateways {
            route::check_gateways(self, Role::Source, &mut findings);
        }

        match remote {
            Ok(remote) => {
                // A listed address may be the instance itself, so the other datacenter's catalog does not matter.
                let is_of_catalog = |step| matches!(step, Step::Discovery | Step::Route);
                findings.add_remote(remote, datacenter, |step| uses_gateways || !is_of_catalog(step));
            }
            Err(error) => report_remote_error(datacenter, &error, &mut findings),
        }

        observation::check(self, source, &summary, &mut findings);
        findings.into_diagnosis(self.connection, datacenter)
    }

    /// Checks only the destination, for the datacenter that checks the source.
    pub async fn check_for_remote_source(&self, source: &SideSummary) -> Diagnosis {
        let destination = Side::read(self, Role::Destination).await;
        let mut findings = Findings::default();

        route::check_gateways(self, Role::Destination, &mut findings);
        self.check_destination(&destination, source, AddressSource::Unknown, &mut findings);

        let diagnosis = findings.into_diagnosis(self.connection, &self.context.identity.datacenter);
        Diagnosis { destination_summary: Some(destination.summary(self)), ..diagnosis }
    }

    fn check_destination(
        &self,
        destination: &Side<'_>,
        source: &SideSummary,
        addresses: AddressSource,
        findings: &mut Findings,
    ) {
        identity::check(self, destination, findings);
        trust::check(self, destination, source, findings);
        discovery::check(self, destination, addresses, findings);
        route::check_destination(self, destination, findings);
        authorization::check(self, destination, findings);
        observation::check(self, destination, source, findings);
    }

    /// Formats a service as an argument that means the same to the caller's CLI.
    fn argument(&self, service: &Name) -> String {
        if self.connection.namespace.is_default() {
            return shell_quote(service.as_str());
        }
        shell_quote(&format!("{}/{}", service.namespace(), service.local()))
    }
}

fn report_remote_error(datacenter: &Name, error: &RemoteError, findings: &mut Findings) {
    let reason = match error {
        RemoteError::Unreachable(reason) => {
            let message = format!("the servers cannot reach the datacenter {datacenter}: {reason}");
            findings
                .add(Step::Route, FindingStatus::Failed, "datacenter_unreachable", message)
                .advise("check that its servers run, and the network between the datacenters")
                .run("carrack federation show".into());
            "it is unreachable"
        }
        RemoteError::Unchecked(reason) => reason,
    };

    for step in Step::ALL {
        let message = format!("the destination was not checked in {datacenter}: {reason}");
        findings.add(step, FindingStatus::Unknown, "datacenter_unchecked", message);
    }
}
