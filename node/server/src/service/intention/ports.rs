//! Agents of 0.5.0 and older do not know ports. If an intention restricts a port, they deny its whole service.

use carrack_authority::{
    State,
    access::intention::Intention,
    levels::{PORT_INTENTIONS, readers::Reader},
    spiffe::Name,
};
use carrack_client::warning::{Warning, WarningCode};

use crate::service::ServiceError;

/// Maximum number of agents that a message names.
const NAMED_MAX: usize = 10;
/// Maximum number of services that the status names.
const PROBLEMS_MAX: usize = 20;

/// Refuses a write that would make an older agent deny a service that it runs, unless `is_forced` is set. Returns a
/// warning if an agent that this datacenter cannot rule out may do so.
pub fn check_write(state: &State, intentions: &[Intention], is_forced: bool) -> Result<Option<Warning>, ServiceError> {
    let restriction = intentions.iter().find(|intention| intention.restricts_port());
    let Some(service) = restriction.and_then(|intention| intention.destination.service()) else { return Ok(None) };

    // Forcing cannot help below this level, so that error comes first.
    state.cluster().require(PORT_INTENTIONS)?;
    state.cluster().require_datacenters(state.federation(), PORT_INTENTIONS)?;

    if !is_forced && let Some(agents) = state.agents_without_ports().get(service) {
        return Err(ServiceError::Conflict(format!(
            "the agents on {} do not support ports, so this intention would make them deny every client of {service}; \
             upgrade them, or repeat the command with --force (`?force=true` in the API)",
            list(agents)
        )));
    }

    let cluster = state.cluster();
    let has_older_agent =
        cluster.agents().any(|agent| cluster.level_of(&Reader::Agent(agent.public_key)) < PORT_INTENTIONS);
    let has_other_datacenter = state.federation().datacenters().next().is_some();

    let text = format!("An agent of 0.5.0 or older, in any datacenter, now denies every client of {service}.");
    Ok((has_older_agent || has_other_datacenter).then(|| Warning::new(WarningCode::ProxyRequirement, text)))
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
                "the agents on {} deny every client of {service}, because they do not support the intentions of {}. \
                 Upgrade them, or delete those intentions",
                list(agents),
                restriction.destination
            ));
        }
    }
    problems.truncate(PROBLEMS_MAX);

    // A datacenter can join, or return from a backup, after a port was restricted.
    let is_primary = state.cluster().primary().is_none();
    if is_primary && let Err(refusal) = state.cluster().require_datacenters(state.federation(), PORT_INTENTIONS) {
        problems
            .push(format!("an older datacenter denies every client of each service with a restricted port; {refusal}"));
    }
    problems
}

fn list<'a>(names: impl IntoIterator<Item = &'a Name>) -> String {
    let mut names = names.into_iter().map(Name::as_str);
    let named = Vec::from_iter(names.by_ref().take(NAMED_MAX)).join(", ");

    if names.next().is_some() { format!("{named} and other hosts") } else { named }
}
