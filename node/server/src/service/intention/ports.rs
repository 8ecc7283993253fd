//! Agents of 0.5.0 and older do not know ports. If an intention restricts a port, they deny its whole service.

use std::sync::Arc;

use carrack_authority::{
    State,
    access::intention::Intention,
    federation::Datacenter,
    levels::{PORT_INTENTIONS, readers::Reader},
    spiffe::Name,
};
use carrack_client::warning::{Warning, WarningCode};

use crate::service::ServiceError;

/// Maximum number of agents that a message names.
const NAMED_MAX: usize = 10;
/// Maximum number of services that the status names.
const PROBLEMS_MAX: usize = 20;

/// Refuses a write after which an older agent would deny a service that it runs, unless `is_forced` is set. Returns a
/// warning, because the servers know neither the sidecars' releases nor the agents of other datacenters.
pub fn check_write(state: &State, intentions: &[Intention], is_forced: bool) -> Result<Option<Warning>, ServiceError> {
    let restriction = intentions.iter().find(|intention| intention.restricts_port());
    let Some(service) = restriction.and_then(|intention| intention.destination.service()) else { return Ok(None) };

    // Forcing cannot help below this level, so that error comes first.
    state.cluster().require(PORT_INTENTIONS)?;
    state.cluster().require_datacenters(state.federation(), PORT_INTENTIONS)?;

    if !is_forced && let Some(agents) = state.agents_without_ports().get(service) {
        return Err(ServiceError::Conflict(format!(
            "this intention would deny every client of {service} on {}, whose agent does not support ports; \
             upgrade that agent, or repeat the command with --force (`?force=true` in the API)",
            list(agents)
        )));
    }

    let text = format!(
        "Check that {service} has no sidecar or agent of 0.5.0 or older. Such a proxy, or an Envoy configuration from \
         that release, applies this intention to every port. Such an agent denies every client."
    );
    Ok(Some(Warning::new(WarningCode::ProxyRequirement, text)))
}

/// Describes each service that an older agent or datacenter denies entirely.
pub(crate) fn problems(state: &State) -> Vec<String> {
    let intentions = state.access().intentions();
    if intentions.port_restrictions().next().is_none() {
        return Vec::new();
    }

    let mut problems = Vec::new();
    for (service, agents) in &state.agents_without_ports() {
        if let Some(restriction) = intentions.port_restriction(service) {
            problems.push(format!(
                "every client of {service} is denied on {}, whose agent does not support the intentions of {}. \
                 Upgrade that agent, or delete those intentions",
                list(agents),
                restriction.destination
            ));
        }
    }
    problems.truncate(PROBLEMS_MAX);

    // A datacenter can join after a port was restricted.
    let is_older = |other: &&Arc<Datacenter>| {
        state.cluster().level_of(&Reader::Datacenter(other.name.clone(), other.cluster)) < PORT_INTENTIONS
    };
    let older = Vec::from_iter(state.federation().datacenters().filter(is_older).map(|other| &other.name));

    if state.cluster().primary().is_none() && !older.is_empty() {
        problems.push(format!(
            "every client of {} is denied in {}, because intentions for ports need feature level {PORT_INTENTIONS}. \
             Upgrade the servers there, and run `carrack upgrade finish`",
            list(intentions.port_restrictions().map(|(service, _)| service)),
            list(older)
        ));
    }
    problems
}

fn list<'a>(names: impl IntoIterator<Item = &'a Name>) -> String {
    let mut names = names.into_iter().map(Name::as_str);
    let named = Vec::from_iter(names.by_ref().take(NAMED_MAX)).join(", ");

    if names.next().is_some() { format!("{named} and others") } else { named }
}
