//! Reports the credentials for an external CA provider that a revoked server had, with the remaining steps.

use carrack_authority::{
    State, id::NodeId, levels::PROVIDER_CREDENTIALS, revocation::compromise::ExposedProvider, roots::root::RootPhase,
};

/// Warns if the revoked server `node` of this primary had credentials that could sign under a trusted root.
pub(super) fn warning(state: &State, node: NodeId) -> Option<String> {
    let exposed = state.exposed_providers().into_iter().find(|exposed| exposed.servers.contains(&node))?;

    Some(format!(
        "the compromised server had credentials for the CA provider at {}. Until you revoke them there, they can sign \
         under every root in that provider, including a new one. `carrack status` in the primary lists the remaining \
         steps",
        exposed.provider.location
    ))
}

pub(super) fn problems(state: &State) -> impl Iterator<Item = String> {
    state.exposed_providers().into_iter().map(|exposed| describe(state, &exposed))
}

fn describe(state: &State, exposed: &ExposedProvider) -> String {
    let roots: Vec<_> = exposed.roots.iter().map(|root| root.material.id.to_string()).collect();
    let servers: Vec<_> = exposed.servers.iter().map(|node| format!("server {node}")).collect();
    let servers = if servers.is_empty() { "in the old primary".to_owned() } else { servers.join(", ") };

    format!(
        "a revoked server ({servers}) had credentials for the CA provider at {}, with which an attacker may have \
         signed under these roots: {}. Remaining steps: {}. carrack cannot detect every replacement of credentials; \
         if you have completed these steps, run `carrack ca dismiss --provider-credentials`",
        exposed.provider.location,
        roots.join(", "),
        remaining_steps(state, exposed).join("; "),
    )
}

fn remaining_steps(state: &State, exposed: &ExposedProvider) -> Vec<&'static str> {
    let mut steps = Vec::new();

    if !state.cluster().supports(PROVIDER_CREDENTIALS) {
        steps.push("run `carrack upgrade finish`, so that carrack can record the next steps");
    }
    if exposed.servers.iter().any(|node| state.cluster().member(*node).is_some()) {
        steps.push("wait until the server is removed");
    }

    let needs_rotation = exposed.roots.iter().any(|root| root.phase != RootPhase::Retired);
    if needs_rotation && !exposed.has_new_credentials {
        steps.push("replace the credentials (`carrack ca config`)");
    }
    if needs_rotation {
        steps.extend(["revoke the old credentials in the provider", "run `carrack ca rotate --watch`"]);
    }

    steps.push("run `carrack ca revoke --root ID` for each of those roots");
    steps
}
