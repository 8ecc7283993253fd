//! Finds tokens, policies, roles and agents.

use carrack_authority::spiffe::SpiffePath;
use carrack_client::{
    acl::{TenancyFields, TokenEntry},
    cluster::AgentEntry,
    endpoints::{LIST_AGENTS, LIST_POLICIES, LIST_ROLES, LIST_TOKENS},
};

use super::{SearchHit, is_foreign, term::SearchTerm};
use crate::{
    api::{Failure, Query},
    browser::url,
    views::intentions::qualified,
    visit::Visit,
};

const ALL_NAMESPACES: &Query<'static> = &[("ns", "*")];

pub(super) async fn tokens(visit: &Visit<'_>, term: &SearchTerm) -> Result<Vec<SearchHit>, Failure> {
    let mut tokens = visit.api.get(&LIST_TOKENS, ALL_NAMESPACES).await?;
    tokens.retain(|token| matches_id(term, &token.accessor_id) || term.is_part_of(&describe(token)));

    let hits = tokens.into_iter().map(|token| SearchHit {
        link: url("/ui/access", [("search", token.accessor_id.as_str())]),
        detail: describe(&token),
        name: token.accessor_id,
    });
    Ok(hits.collect())
}

/// Returns the token's person or description, and its service identities.
fn describe(token: &TokenEntry) -> String {
    let owner = token.person.as_ref().map_or(&token.description, |person| &person.name);
    let services = token.identities.service_identities.iter().map(|identity| identity.service_name.as_str());

    let parts = [owner.as_str()].into_iter().chain(services).filter(|part| !part.is_empty());
    Vec::from_iter(parts).join(", ")
}

pub(super) async fn policies(visit: &Visit<'_>, term: &SearchTerm) -> Result<Vec<SearchHit>, Failure> {
    let mut policies = visit.api.get(&LIST_POLICIES, ALL_NAMESPACES).await?;
    policies.retain(|policy| matches_id(term, &policy.id) || term.is_part_of(&policy.name));

    let hits = policies.into_iter().map(|policy| SearchHit {
        name: qualified(visit, namespace(&policy.tenancy), &policy.name),
        link: url("/ui/access/policy", [("id", policy.id.as_str()), ("ns", namespace(&policy.tenancy))]),
        detail: policy.description,
    });
    Ok(hits.collect())
}

pub(super) async fn roles(visit: &Visit<'_>, term: &SearchTerm) -> Result<Vec<SearchHit>, Failure> {
    let mut roles = visit.api.get(&LIST_ROLES, ALL_NAMESPACES).await?;
    roles.retain(|role| matches_id(term, &role.id) || term.is_part_of(&role.name));

    let hits = roles.into_iter().map(|role| SearchHit {
        name: qualified(visit, namespace(&role.tenancy), &role.name),
        link: url("/ui/access", [("kind", "roles"), ("search", role.id.as_str())]),
        detail: role.description,
    });
    Ok(hits.collect())
}

pub(super) async fn agents(visit: &Visit<'_>, term: &SearchTerm) -> Result<Vec<SearchHit>, Failure> {
    let mut agents = visit.api.get(&LIST_AGENTS, &[]).await?;
    agents.retain(|agent| matches_agent(visit, term, agent));

    let hits = agents.into_iter().map(|agent| SearchHit {
        link: url("/ui/agents", [("search", agent.node_name.as_str())]),
        name: agent.node_name,
        detail: agent.pod.unwrap_or_default(),
    });
    Ok(hits.collect())
}

pub(crate) fn matches_agent(visit: &Visit<'_>, term: &SearchTerm, agent: &AgentEntry) -> bool {
    match term.spiffe_id.as_ref().map(|id| &id.path) {
        Some(SpiffePath::Agent { datacenter, node }) => {
            !is_foreign(visit, term) && datacenter.as_str() == visit.datacenter() && node.as_str() == agent.node_name
        }
        _ => term.is_part_of(&agent.node_name) || agent.pod.as_ref().is_some_and(|pod| term.is_part_of(pod)),
    }
}

/// A short name such as `db` must not match every UUID that contains those digits.
fn matches_id(term: &SearchTerm, id: &str) -> bool {
    term.short_accessor().is_some() && term.is_part_of(id)
}

fn namespace(tenancy: &TenancyFields) -> &str {
    tenancy.namespace.as_deref().unwrap_or_default()
}
