//! Decides whether a server with an empty data directory joins a datacenter, forms a new one, or waits.
//!
//! A new datacenter needs a durable commitment to the same founder from every expected server. As long as one of their
//! disks survives, its server is a member or is still committed, so no other founder can collect all commitments.

use std::collections::{BTreeMap, BTreeSet};

use crate::{id::StoreId, spiffe::Name};

/// A server's durable promise to help only one founder create the datacenter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Commitment {
    /// The founder's disk. A founder that loses its disk returns as a different server.
    pub founder: StoreId,
    /// The disks of all servers at the time of the commitment.
    pub servers: BTreeSet<StoreId>,
}

/// The report of a server that belongs to no datacenter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EmptyServer {
    pub name: Name,
    pub store: StoreId,
    /// A description of the datacenter that the server would form. It must be the same on all servers.
    pub settings: String,
    /// The founder that the server has committed to.
    pub founder: Option<StoreId>,
    /// The reason why the server must not form a datacenter, such as an existing marker file.
    pub refusal: Option<String>,
}

/// The result of probing one address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Report {
    /// The server belongs to a datacenter.
    Member,
    Empty(EmptyServer),
    /// The probe failed for this reason, so a member may be at the address.
    Unknown(String),
}

/// The next step of a server that belongs to no datacenter.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FormationStep {
    /// Join through the members at these addresses.
    Join(Vec<String>),
    /// Store this commitment, and only then report it.
    Commit(Commitment),
    /// Delete the commitment, because the founder lost its disk before the datacenter could create a CA.
    Release,
    /// Create the datacenter.
    Found,
    Wait(FormationBlocker),
}

/// The condition that keeps a server from joining or forming a datacenter.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FormationBlocker {
    #[error("no member of the datacenter was found, and every address must respond before a new one can form: {0}")]
    Unreachable(String),
    #[error("no member of the datacenter was found, and server `{server}` refuses to form a new one: {reason}")]
    Refused { server: Name, reason: String },
    #[error(
        "server_address resolves to {found} servers including this one ({names}), but bootstrap_expect needs \
         exactly {expected}"
    )]
    WrongCount { found: usize, names: String, expected: usize },
    #[error("two servers have the name `{0}`; set a unique node_name on each")]
    DuplicateName(Name),
    #[error("server `{server}` would form {theirs}, but this server would form {ours}; use the same settings on both")]
    DifferentSettings { server: Name, theirs: String, ours: String },
    #[error(
        "server `{0}` is committed to a founder that is gone, and that founder may have created a CA. If the \
         datacenter was in use, recover it from a backup (docs/runbooks/all-servers-lost.md). Otherwise, stop all \
         servers and delete their data directories"
    )]
    FounderLost(Name),
    #[error("waiting for server `{0}` to commit to the same founder")]
    Uncommitted(Name),
    #[error("waiting for the founder `{0}` to create the datacenter")]
    Founding(Name),
}

/// Returns the number of voters that a new datacenter of `expected` servers needs before it creates or joins a CA.
pub const fn initial_quorum(expected: usize) -> usize {
    expected / 2 + 1
}

/// Returns whether a new datacenter of `expected` servers has enough voters to create or join a CA.
pub fn may_create_ca(voters: usize, expected: usize) -> bool {
    voters >= initial_quorum(expected)
}

/// Plans the next step from one report per address. The reports may include this server, and may be from different
/// moments. `expected` is `None` for a server that may only join.
pub fn plan(
    own: &EmptyServer,
    commitment: Option<&Commitment>,
    expected: Option<usize>,
    reports: &BTreeMap<String, Report>,
) -> FormationStep {
    let members = reports.iter().filter(|(_, report)| **report == Report::Member);
    let members = Vec::from_iter(members.map(|(address, _)| address.clone()));
    if !members.is_empty() {
        return FormationStep::Join(members);
    }

    let servers = all_empty_servers(own, expected, reports);
    servers.and_then(|servers| agree_on_founder(own, commitment, &servers)).unwrap_or_else(FormationStep::Wait)
}

/// Returns the expected servers, provided that all have responded and are willing to form the same datacenter.
fn all_empty_servers<'a>(
    own: &'a EmptyServer,
    expected: Option<usize>,
    reports: &'a BTreeMap<String, Report>,
) -> Result<BTreeMap<StoreId, &'a EmptyServer>, FormationBlocker> {
    let mut servers = BTreeMap::new();
    let mut failures = Vec::new();
    for (address, report) in reports {
        match report {
            Report::Empty(server) => drop(servers.insert(server.store, server)),
            Report::Unknown(reason) => failures.push(format!("{address}: {reason}")),
            Report::Member => {}
        }
    }
    servers.insert(own.store, own);
    if !failures.is_empty() {
        return Err(FormationBlocker::Unreachable(failures.join("; ")));
    }

    let mut names = BTreeSet::new();
    for server in servers.values() {
        let name = server.name.clone();
        if let Some(reason) = server.refusal.clone() {
            return Err(FormationBlocker::Refused { server: name, reason });
        }
        if server.settings != own.settings {
            let theirs = server.settings.clone();
            let ours = own.settings.clone();
            return Err(FormationBlocker::DifferentSettings { server: name, theirs, ours });
        }
        if !names.insert(server.name.as_str()) {
            return Err(FormationBlocker::DuplicateName(name));
        }
    }

    let expected = expected.unwrap_or_default();
    if servers.len() != expected {
        let names = Vec::from_iter(names).join(", ");
        return Err(FormationBlocker::WrongCount { found: servers.len(), names, expected });
    }

    Ok(servers)
}

fn agree_on_founder(
    own: &EmptyServer,
    commitment: Option<&Commitment>,
    servers: &BTreeMap<StoreId, &EmptyServer>,
) -> Result<FormationStep, FormationBlocker> {
    if let Some(commitment) = commitment.filter(|commitment| !servers.contains_key(&commitment.founder)) {
        // A server that has been empty since the commitment was never a voter.
        let never_voted = commitment.servers.iter().filter(|store| servers.contains_key(store)).count();
        if servers.len() - never_voted < initial_quorum(servers.len()) {
            return Ok(FormationStep::Release);
        }
    }

    let is_orphan = |server: &&&EmptyServer| server.founder.is_some_and(|founder| !servers.contains_key(&founder));
    if let Some(orphan) = servers.values().find(is_orphan) {
        return Err(FormationBlocker::FounderLost(orphan.name.clone()));
    }

    let Some(commitment) = commitment else {
        let chosen = servers.values().find_map(|server| server.founder);
        let first = servers.values().min_by_key(|server| &server.name).map_or(own.store, |server| server.store);
        let founder = chosen.unwrap_or(first);
        let servers = servers.keys().copied().collect();
        return Ok(FormationStep::Commit(Commitment { founder, servers }));
    };

    if let Some(other) = servers.values().find(|server| server.founder != Some(commitment.founder)) {
        return Err(FormationBlocker::Uncommitted(other.name.clone()));
    }

    match servers.get(&commitment.founder).filter(|founder| founder.store != own.store) {
        Some(founder) => Err(FormationBlocker::Founding(founder.name.clone())),
        None => Ok(FormationStep::Found),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server(name: &str, store: u8) -> EmptyServer {
        let name = Name::parse("node name", name).unwrap();
        EmptyServer { name, store: StoreId([store; 16]), settings: "dc1".into(), founder: None, refusal: None }
    }

    fn step_of_a(peers: &[EmptyServer]) -> FormationStep {
        let reports = peers.iter().enumerate().map(|(number, peer)| (number.to_string(), Report::Empty(peer.clone())));
        plan(&server("a", 1), None, Some(3), &reports.collect())
    }

    #[test]
    fn a_server_with_two_addresses_counts_once() {
        let step = step_of_a(&[server("a", 1), server("b", 2), server("b", 2)]);
        assert!(matches!(step, FormationStep::Wait(FormationBlocker::WrongCount { found: 2, .. })), "{step:?}");

        let step = step_of_a(&[server("b", 2), server("b", 2), server("c", 3)]);
        assert!(
            matches!(&step, FormationStep::Commit(commitment) if commitment.founder == StoreId([1; 16])),
            "{step:?}"
        );
    }

    #[test]
    fn conflicting_settings_names_or_counts_block_formation() {
        let blocker = |peers: &[EmptyServer]| match step_of_a(peers) {
            FormationStep::Wait(blocker) => blocker,
            step => panic!("{step:?}"),
        };
        let b = server("b", 2);
        let c = server("c", 3);
        let other = EmptyServer { settings: "dc2".into(), ..c.clone() };

        assert!(matches!(blocker(&[b.clone(), other]), FormationBlocker::DifferentSettings { .. }));
        assert!(matches!(blocker(&[b.clone(), server("b", 3)]), FormationBlocker::DuplicateName(_)));
        assert!(matches!(blocker(&[b, c, server("d", 4)]), FormationBlocker::WrongCount { found: 4, .. }));
    }
}
