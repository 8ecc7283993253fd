//! Reports the credentials for an external CA provider that a revoked or lost server had, with the remaining steps.

use carrack_authority::{
    State,
    id::NodeId,
    revocation::compromise::ExposedProvider,
    roots::{external_ca::CredentialHolder, root::RootPhase},
    spiffe::Name,
};

/// Maximum number of holders that a problem names.
const HOLDERS_NAMED_MAX: usize = 5;
const CONSEQUENCE: &str = "Until you revoke them there, they can sign under every root in that provider, including a new \
                           one. `carrack status` in the primary lists the remaining steps";

/// Warns if the revoked server `node` had credentials that could sign under a trusted root.
pub(super) fn warning(state: &State, datacenter: &Name, node: NodeId) -> Option<String> {
    if let Some(other) = state.federation().datacenter(datacenter) {
        let server = CredentialHolder::RevokedServer(other.cluster, node);
        return former_primary_warning(state, datacenter, |holder| *holder == server);
    }

    let exposed = state.exposed_providers().into_iter().find(|exposed| exposed.servers.contains(&node))?;
    let location = &exposed.provider.location;
    Some(format!("the compromised server had credentials for the CA provider at {location}. {CONSEQUENCE}"))
}

/// Like [`warning`], for a revoked datacenter.
pub(super) fn datacenter_warning(state: &State, datacenter: &Name) -> Option<String> {
    let is_revoked = |holder: &CredentialHolder| matches!(holder, CredentialHolder::RevokedDatacenter(name, _) if name == datacenter);
    former_primary_warning(state, datacenter, is_revoked)
}

fn former_primary_warning(
    state: &State,
    datacenter: &Name,
    is_revoked: impl Fn(&CredentialHolder) -> bool,
) -> Option<String> {
    let exposed = state.exposed_providers().into_iter().find(|exposed| exposed.holders.iter().any(&is_revoked))?;

    Some(format!(
        "if `{datacenter}` has ever been the primary, its servers had credentials for the CA provider at {}. \
         {CONSEQUENCE}",
        exposed.provider.location
    ))
}

pub(super) fn problems(state: &State) -> impl Iterator<Item = String> {
    state.exposed_providers().into_iter().map(|exposed| describe(state, &exposed)).chain(secondary_problem(state))
}

fn secondary_problem(state: &State) -> Option<String> {
    let servers: Vec<_> = state.lost_servers_of_former_primary().iter().map(|node| format!("server {node}")).collect();
    if servers.is_empty() {
        return None;
    }

    Some(format!(
        "a lost server ({}) had credentials for a CA provider while this datacenter was the primary, and they may still \
         sign under a trusted root. Unless its disk is destroyed, replace the credentials and then the root in the \
         primary (docs/runbooks/compromised-server.md). In both cases, then run `carrack ca dismiss-lost-servers` here",
        servers.join(", ")
    ))
}

fn describe(state: &State, exposed: &ExposedProvider) -> String {
    let roots: Vec<_> = exposed.roots.iter().map(|root| root.material.id.to_string()).collect();

    format!(
        "{} had credentials for the CA provider at {}, with which an attacker may have signed under these roots: {}. \
         Remaining steps: {}. {}",
        describe_holders(state, exposed),
        exposed.provider.location,
        roots.join(", "),
        remaining_steps(state, exposed).join("; "),
        dismissals(exposed).join(". "),
    )
}

fn describe_holders(state: &State, exposed: &ExposedProvider) -> String {
    let mut named = Vec::new();

    if !exposed.servers.is_empty() {
        let servers: Vec<_> = exposed.servers.iter().map(|node| format!("server {node}")).collect();
        named.push(format!("a revoked server ({})", servers.join(", ")));
    }

    // The flag has no details, so it adds nothing to the name of a revoked server.
    let names_other_server = exposed.holders.iter().any(|holder| matches!(holder, CredentialHolder::RevokedServer(..)));
    if exposed.is_exposed_by_former_primary && !names_other_server {
        named.push("a revoked server (in the old primary)".into());
    }

    named.extend(exposed.holders.iter().take(HOLDERS_NAMED_MAX).map(|holder| describe_holder(state, holder)));
    if exposed.holders.len() > HOLDERS_NAMED_MAX {
        named.push(format!("{} more", exposed.holders.len() - HOLDERS_NAMED_MAX));
    }
    named.join(" and ")
}

fn describe_holder(state: &State, holder: &CredentialHolder) -> String {
    match holder {
        CredentialHolder::RevokedServer(cluster, node) => {
            match state.federation().datacenters().find(|member| member.cluster == *cluster) {
                Some(member) => format!("a revoked server (server {node} of `{}`)", member.name),
                None => format!("a revoked server (server {node} of the former member {cluster})"),
            }
        }
        CredentialHolder::RevokedDatacenter(name, _) => format!("the revoked datacenter `{name}`"),
        CredentialHolder::RemovedDatacenter(name, _) => format!("the removed datacenter `{name}`"),
        CredentialHolder::LostPrimary(name, _) => format!("the lost primary `{name}`"),
        CredentialHolder::LostGeneration(_) => "the lost servers from before a recovery".into(),
        CredentialHolder::LostServer(node) => format!("a lost server (server {node})"),
    }
}

/// Describes the situations in which a dismissal is the right response.
fn dismissals(exposed: &ExposedProvider) -> Vec<String> {
    let has = |is_kind: fn(&CredentialHolder) -> bool| exposed.holders.iter().any(is_kind);
    let has_removed = has(|holder| matches!(holder, CredentialHolder::RemovedDatacenter(..)));
    let has_revoked =
        has(|holder| matches!(holder, CredentialHolder::RevokedServer(..) | CredentialHolder::RevokedDatacenter(..)));
    let has_lost = has(|holder| {
        matches!(
            holder,
            CredentialHolder::LostPrimary(..) | CredentialHolder::LostGeneration(_) | CredentialHolder::LostServer(_)
        )
    });

    let mut sentences = Vec::new();
    if has_lost {
        sentences.push("If the lost servers' disks are destroyed, run `carrack ca dismiss-lost-servers`".into());
    }
    if has_removed {
        sentences
            .push("If a removed datacenter's disks are destroyed, run `carrack ca dismiss --datacenter NAME`".into());
    }

    let never_primary =
        if has_removed || has_revoked { ", or if none of these servers ever belonged to a primary" } else { "" };
    sentences.push(format!(
        "carrack cannot detect every replacement of credentials; if you have completed these steps{never_primary}, run \
         `carrack ca dismiss --provider-credentials`"
    ));
    sentences
}

fn remaining_steps(state: &State, exposed: &ExposedProvider) -> Vec<&'static str> {
    let mut steps = Vec::new();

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
