//! Explains why a connection between two services fails. It uses only the replicated state and the agents' reports.
//!
//! `side` collects what is known about the source or the destination, as far as the caller may read it. Each other
//! module checks one step. If the sides are in different datacenters, each checks its own, and
//! [`Diagnoser::merge`] combines the results.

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
        let authorizer = state.authorizer(token);
        let catalog = CatalogReader::new(state, token);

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

    /// Checks only the source, for a destination in `datacenter`.
    pub fn check_source_side(
        &self,
        source: &Side<'_>,
        datacenter: &Name,
        destination: Option<SideSummary>,
    ) -> Diagnosis {
        let destination = destination.unwrap_or_else(|| side::default_summary(self.state));
        let mut findings = Findings::default();

        identity::check(self, source, &mut findings);
        trust::check(self, source, &destination, &mut findings);
        discovery::check_subscription(source, &mut findings);
        route::check_source(self, source, None, datacenter, &mut findings);
        observation::check(self, source, &destination, &mut findings);

        let has_fixed_addresses = AddressSource::for_source(source, datacenter) == AddressSource::Listed;
        if !has_fixed_addresses {
            route::check_gateways(self, Role::Source, &mut findings);
        }

        let summary = Some(SideSummary { has_fixed_addresses, ..source.summary(self) });
        Diagnosis { summary, ..findings.into_diagnosis(self.connection, datacenter) }
    }

    /// Checks only the destination, for a source in another datacenter.
    pub async fn check_destination_side(&self, source: Option<SideSummary>) -> Diagnosis {
        let source = source.unwrap_or_else(|| side::default_summary(self.state));
        let destination = Side::read(self, Role::Destination).await;
        let mut findings = Findings::default();

        // A fixed address may be the instance itself, so neither the gateways nor the catalog matter.
        let addresses = if source.has_fixed_addresses { AddressSource::Listed } else { AddressSource::Unknown };
        if !source.has_fixed_addresses {
            route::check_gateways(self, Role::Destination, &mut findings);
        }
        self.check_destination(&destination, &source, addresses, &mut findings);

        let diagnosis = findings.into_diagnosis(self.connection, &self.context.identity.datacenter);
        Diagnosis { summary: Some(destination.summary(self)), ..diagnosis }
    }

    /// Combines the results of two datacenters.
    pub fn merge(
        &self,
        (source_datacenter, source): (&Name, Diagnosis),
        (datacenter, destination): (&Name, Result<Diagnosis, RemoteError>),
    ) -> Diagnosis {
        let own = &self.context.identity.datacenter;
        let remote_source = (source_datacenter != own).then_some(source_datacenter);
        let remote_destination = (datacenter != own).then_some(datacenter);
        let mut findings = Findings::default();

        // The source often observes only the effect of a fault that the destination has observed itself.
        let (observed, checked): (Vec<_>, Vec<_>) =
            source.steps.into_iter().partition(|step| step.name == Step::Observation);

        findings.add_steps(checked, remote_source);
        match destination {
            Ok(destination) => findings.add_steps(destination.steps, remote_destination),
            Err(error) => report_remote_error(datacenter, &error, &mut findings),
        }
        findings.add_steps(observed, remote_source);

        findings.into_diagnosis(self.connection, datacenter)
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
                .advise("check its servers and the network between the datacenters; running gateways may still carry connections")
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
