//! Invariant: a token authorizes no issuance after it expires, or after it or its namespace is deleted. It authorizes
//! only its own services and namespace (in Consul's ACLs, a service identity is `service:write` on that name). The
//! check recomputes permissions from the token commands. A secondary is checked against the tokens that it has
//! replicated, which `secondary_mirrors_primary` verifies. These authorize nothing once they are staler than
//! `acl.token_staleness_max` plus the issuance timeout. If that is unset, a deletion applies when it is replicated, as
//! with Consul's `extend-cache`.

use std::collections::{BTreeMap, BTreeSet};

use carrack_authority::{
    Command, Outcome,
    acl::{AccessorId, PolicyId, Role, RoleId, Token},
    federation::{Change, Page, Table},
    id::{Revision, Serial},
    issuance::{Grant, Issuance},
    spiffe::{Identity, Name, SpiffePath},
    time::Timestamp,
};
use carrack_daemon::server::issuance::service::ISSUE_TIMEOUT;

use crate::invariants::{Invariant, InvariantContext, observations::AppliedEntry};
use crate::{
    coverage::CoveragePoint,
    world::{PRIMARY, datacenter_name},
};

/// The invariant's name.
const NAME: &str = "no_issue_after_delete";
/// A secondary that hears of a deletion so much later was cut off.
const LATE_MICROS: u64 = 5_000_000;

#[derive(Default)]
pub(crate) struct NoIssueAfterDelete {
    /// The tokens of each datacenter.
    tokens: BTreeMap<usize, DatacenterTokens>,
    recorded: BTreeSet<Serial>,
    /// When the primary deleted a token.
    deleted: BTreeMap<AccessorId, u64>,
}

/// The tokens that one datacenter knows: its own and, in a secondary, those replicated from the primary. A datacenter's
/// own token shadows a replicated token with the same accessor ID or secret.
#[derive(Default)]
struct DatacenterTokens {
    /// The agents that may have certificates of their own.
    agents: BTreeSet<Name>,
    own: BTreeMap<AccessorId, Token>,
    followed: BTreeMap<AccessorId, Token>,
    roles: BTreeMap<RoleId, Role>,
}

impl DatacenterTokens {
    /// The token of this public id, if it is honoured.
    fn honoured(&self, accessor: &AccessorId) -> Result<&Token, String> {
        if let Some(own) = self.own.get(accessor) {
            return Ok(own);
        }
        let gone = || format!("the token {accessor}, which is gone");
        let found = self.followed.get(accessor).ok_or_else(gone)?;
        match self.own.values().find(|own| own.secret == found.secret) {
            Some(own) => Err(format!("the token {accessor}, behind which the local {} stands", own.accessor)),
            None => Ok(found),
        }
    }

    fn is_hidden(&self, token: &Token) -> bool {
        self.own.contains_key(&token.accessor) || self.own.values().any(|own| own.secret == token.secret)
    }
}

impl Invariant for NoIssueAfterDelete {
    fn decided(&mut self, scene: &InvariantContext<'_>, applied: &AppliedEntry) {
        let tokens = self.tokens.entry(scene.datacenter).or_default();
        for (proposal, outcome) in applied.commands.proposals.iter().zip(&*applied.outcomes) {
            match (&proposal.command, outcome) {
                (command, Outcome::Done) if let Some(token) = command.token() => {
                    tokens.own.insert(token.accessor, token.clone());
                }
                (Command::BootstrapAcl { token, .. }, Outcome::Done) => {
                    tokens.own.insert(token.accessor, token.clone());
                }
                (Command::DeleteToken { accessor }, Outcome::Done) => {
                    tokens.own.remove(accessor);
                    if scene.datacenter == PRIMARY {
                        self.deleted.insert(*accessor, scene.shared.clock.micros());
                    }
                }
                (Command::DeleteAuthMethod { name }, Outcome::Done) => {
                    tokens.own.retain(|_, token| token.auth_method.as_ref() != Some(name));
                }
                (Command::PutRole { role, .. }, Outcome::Done) => {
                    if role.of_namespace.is_some() && !role.is_live_namespace() {
                        tokens.own.retain(|_, token| !token.roles.contains(&role.id));
                    }
                    tokens.roles.insert(role.id, Role::clone(role));
                }
                (Command::DeleteRole { role }, Outcome::Done) => drop(tokens.roles.remove(role)),
                (Command::AdmitAgent { node, .. }, Outcome::Done) => drop(tokens.agents.insert(node.clone())),
                (Command::RemoveAgent { node, .. }, Outcome::Done) => drop(tokens.agents.remove(node)),
                (Command::ReplicateFromPrimary(followed), Outcome::Done) => {
                    match &followed.change {
                        Change::Policies { page, deleted, .. } => {
                            follow_roles(&mut tokens.roles, page.as_ref(), &[], deleted);
                        }
                        Change::PoliciesAndRoles { page, roles, deleted, .. } => {
                            follow_roles(&mut tokens.roles, page.as_ref(), roles, deleted);
                        }
                        _ => {}
                    }
                    if let Change::Tokens { page, put, deleted } = &followed.change {
                        follow(&mut tokens.followed, page.as_ref(), put, deleted);
                        if put.iter().any(|token| tokens.is_hidden(token)) {
                            scene.shared.mark(CoveragePoint::TokenHidden);
                        }
                        let now = scene.shared.clock.micros();
                        let is_late = |accessor| self.deleted.get(accessor).is_some_and(|at| at + LATE_MICROS < now);
                        if deleted.iter().any(is_late) {
                            scene.shared.mark(CoveragePoint::DeletionHeardLate);
                        }
                        if followed.from.revision > Revision(0) && page.is_some_and(|page| page.after.is_none()) {
                            scene.shared.mark(CoveragePoint::ReadAnew);
                        }
                    }
                }
                (
                    Command::RecordIssuance(issuance) | Command::RecordNamedIssuance { issuance, .. },
                    Outcome::Recorded { .. },
                ) if self.recorded.insert(issuance.serial) => {
                    let now = applied.after.now();
                    let judged = match &*issuance.grant {
                        Grant::Agent(node) => judge_agent(tokens, issuance, node),
                        _ => judge(tokens, issuance, now).and_then(|token| is_fresh(scene, applied, token, now)),
                    };
                    if let Err(text) = judged {
                        let name = datacenter_name(scene.datacenter);
                        scene.shared.violate(NAME, format!("{name}, entry {}: {text}", applied.index));
                    }
                }
                _ => {}
            }
        }
    }
}

/// Takes over what was heard of the primary: within a page only what comes with it is there.
fn follow(tokens: &mut BTreeMap<AccessorId, Token>, page: Option<&Page>, put: &[Token], deleted: &[AccessorId]) {
    if let Some(page) = page {
        tokens.retain(|accessor, _| !page.contains(accessor.0));
    }
    tokens.retain(|accessor, _| !deleted.contains(accessor));
    tokens.extend(put.iter().map(|token| (token.accessor, token.clone())));
}

/// The same of roles; what is deleted has the ids of policies and of roles.
fn follow_roles(roles: &mut BTreeMap<RoleId, Role>, page: Option<&Page>, put: &[Role], deleted: &[PolicyId]) {
    roles.retain(|id, _| page.is_none_or(|page| !page.contains(id.0)) && !deleted.contains(&PolicyId(id.0)));
    roles.extend(put.iter().map(|role| (role.id, role.clone())));
}

/// An agent may have a certificate of its own name alone, while it is one.
fn judge_agent(tokens: &DatacenterTokens, issuance: &Issuance, node: &Name) -> Result<(), String> {
    let is_own = matches!(
        &*issuance.identity,
        Identity::Spiffe(id) if matches!(&id.path, SpiffePath::Agent { node: named, .. } if named == node)
    );
    match is_own && tokens.agents.contains(node) {
        true => Ok(()),
        false => Err(format!("the leaf {} of {} is recorded for the agent {node}", issuance.serial, issuance.identity)),
    }
}

fn judge<'a>(tokens: &'a DatacenterTokens, issuance: &Issuance, now: Timestamp) -> Result<&'a Token, String> {
    let Grant::Token(accessor) = &*issuance.grant else {
        return Err(format!("the leaf {} is recorded for {}", issuance.serial, issuance.grant));
    };
    let recorded_for = |what: String| format!("the leaf {} is recorded for {what}", issuance.serial);
    let token = tokens.honoured(accessor).map_err(recorded_for)?;
    if token.expires_at.is_some_and(|end| end <= now) {
        return Err(recorded_for(format!("the token {accessor}, which has ended")));
    }
    let Identity::Spiffe(id) = &*issuance.identity else {
        return Err(format!("the token {accessor} entitles to no {}", issuance.identity));
    };
    let roles = token.roles.iter().filter_map(|role| tokens.roles.get(role));
    let (namespaces, roles): (Vec<&Role>, Vec<&Role>) = roles.partition(|role| role.of_namespace.is_some());
    let own = namespaces.first().map(|role| role.namespace());
    if let (Some(own), SpiffePath::Service { service, .. }) = (own, &id.path)
        && service.namespace() != own
    {
        return Err(format!("the token {accessor} of the namespace {own} entitles to no {}", issuance.identity));
    }
    // What policies allow is `acl`'s to decide; a token without any is its identities, and those of its roles.
    let mut services = token.service_identities.iter().chain(roles.iter().flat_map(|role| &role.service_identities));
    let mut nodes = token.node_identities.iter().chain(roles.iter().flat_map(|role| &role.node_identities));
    let is_entitled = match &id.path {
        SpiffePath::Service { service, .. } => services.any(|of| of.service == *service),
        SpiffePath::Agent { node, .. } => nodes.any(|of| of.node == *node),
        SpiffePath::Server { .. } | SpiffePath::Account { .. } => false,
    };
    let has_policies = !token.policies.is_empty() || roles.iter().any(|role| !role.policies.is_empty());
    if !has_policies && !is_entitled {
        return Err(format!("the token {accessor} does not entitle to {}", issuance.identity));
    }
    Ok(token)
}

/// Whether a secondary has heard of the primary recently enough to honour one of its tokens.
fn is_fresh(scene: &InvariantContext<'_>, applied: &AppliedEntry, token: &Token, now: Timestamp) -> Result<(), String> {
    let Some(most) = scene.shared.scenario.federation.token_staleness_max else { return Ok(()) };
    if scene.datacenter == PRIMARY || token.is_local {
        return Ok(());
    }
    let heard_at = applied.before.replication_progress(Table::Tokens).heard_at;
    if now <= heard_at.plus(most).plus(ISSUE_TIMEOUT) {
        return Ok(());
    }
    Err(format!("a leaf is recorded at {now} for the token {}, of which {heard_at} was heard last", token.accessor))
}

#[cfg(test)]
mod tests {
    use carrack_authority::federation::ReplicationUpdate;

    use super::*;
    use crate::invariants::testing::{InvariantFixture, applied, issuance, issuance_of, token_for};

    fn decide(commands: &[Command]) -> InvariantFixture {
        let (trial, mut invariant) = (InvariantFixture::new(), NoIssueAfterDelete::default());
        for (index, command) in commands.iter().enumerate() {
            let outcome = match command {
                Command::RecordIssuance(_) => Outcome::Recorded { sequence: 1 },
                _ => Outcome::Done,
            };
            invariant.decided(&trial.scene(), &applied("a", index as u64, std::slice::from_ref(command), &[outcome]));
        }
        trial
    }

    fn put(service: &str) -> Command {
        Command::PutToken { expected: carrack_authority::id::Revision(0), token: token_for(service) }
    }

    fn delete() -> Command {
        Command::DeleteToken { accessor: token_for("web").accessor }
    }

    fn record(serial: u8) -> Command {
        Command::RecordIssuance(issuance(serial))
    }

    #[test]
    fn a_leaf_of_a_token_that_is_there_and_a_retry_after_it_is_gone_are_good() {
        decide(&[put("web"), record(1), delete(), record(1), put("web"), record(2)]).expect_good();
    }

    #[test]
    fn a_leaf_of_a_deleted_token_or_of_another_service_is_found() {
        decide(&[put("web"), delete(), record(1)]).expect_broken(NAME);
        decide(&[put("db"), record(1)]).expect_broken(NAME);
        let other = issuance_of(1, "spiffe://x.example/ns/default/dc/dc1/svc/db");
        decide(&[put("web"), Command::RecordIssuance(other)]).expect_broken(NAME);
    }

    #[test]
    fn an_agent_has_certificates_of_its_own_name_from_its_admission_to_its_removal() {
        let (node, digest) = (Name::parse("node", "n1").unwrap(), carrack_authority::id::Digest([1; 32]));
        let admit = || Command::AdmitAgent { secret: digest, node: node.clone(), public_key: digest };
        let of = |identity: &str, serial| {
            let grant = Grant::Agent(node.clone()).into();
            Command::RecordIssuance(Issuance { grant, ..issuance_of(serial, identity) })
        };
        let own = "spiffe://x.example/agent/client/dc/dc1/id/n1";
        let remove = Command::RemoveAgent { node: node.clone(), expected: Revision(0) };
        decide(&[admit(), of(own, 1)]).expect_good();
        decide(&[of(own, 1)]).expect_broken(NAME);
        decide(&[admit(), remove, of(own, 1)]).expect_broken(NAME);
        decide(&[admit(), of("spiffe://x.example/agent/client/dc/dc1/id/n2", 1)]).expect_broken(NAME);
        decide(&[admit(), of("spiffe://x.example/ns/default/dc/dc1/svc/web", 1)]).expect_broken(NAME);
    }

    fn heard(page: Option<Page>, put: &[&str], deleted: &[AccessorId]) -> Command {
        let change =
            Change::Tokens { page, put: put.iter().map(|it| token_for(it)).collect(), deleted: deleted.to_vec() };
        let (from, to) = Default::default();
        let primary = uuid::Uuid::nil();
        Command::ReplicateFromPrimary(Box::new(ReplicationUpdate {
            primary,
            table: Table::Tokens,
            from,
            to,
            change,
            is_all: true,
        }))
    }

    #[test]
    fn a_followed_token_entitles_until_its_deletion_is_heard_or_a_page_comes_without_it() {
        let whole = Page { after: None, upto: None };
        decide(&[heard(Some(whole), &["web"], &[]), record(1)]).expect_good();
        decide(&[heard(None, &["web"], &[]), heard(None, &[], &[token_for("web").accessor]), record(1)])
            .expect_broken(NAME);
        decide(&[heard(None, &["web"], &[]), heard(Some(whole), &[], &[]), record(1)]).expect_broken(NAME);
    }
}
