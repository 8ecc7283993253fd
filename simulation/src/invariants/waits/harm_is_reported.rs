//! Invariant: the primary's status names every program that accepts a revoked certificate or rejects a valid one, until
//! the program's certificate expires or an operator dismisses it. This includes the programs of stopped agents and of
//! lost datacenters, and those that have missed the withdrawal of an issuer.
//!
//! The short form of the status shows only causes, so every problem must also belong to a cause.

use std::{collections::BTreeMap, time::Duration};

use carrack_client::status::{ProblemEntry, StatusResponse};

use super::program_model::{VerificationError, is_valid};
use crate::{
    coverage::CoveragePoint,
    world::{agent::AgentHost, datacenter_name, shared::RunContext},
};

pub(crate) const NAME: &str = "harm_is_reported";

/// The interval between two reads of the status.
pub(crate) const STATUS_INTERVAL: Duration = Duration::from_secs(2);
/// The total time for which the status may omit a harm: 30 s, and the time that a secondary's report takes.
pub(crate) const UNREPORTED_MAX: Duration = Duration::from_secs(46);

/// The problems that say that the primary cannot know the state of a datacenter's programs.
const DATACENTER_PROBLEMS: [&str; 3] = ["secondary_unreachable", "second_primary", "handback_pending"];
/// The problems that say that the current trust bundle leads to a revoked key, which affects every program.
const BUNDLE_PROBLEMS: [&str; 2] = ["root_compromised", "revoked_issuer_trusted"];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Harm {
    AcceptsRevokedKey,
    LacksRoot,
    HasOutdatedCrls,
    AuthorizesWithdrawnLeaf,
    PresentsWithdrawnLeaf,
}

/// A description of each harm, by the host that the status must name.
pub(crate) type Harms = BTreeMap<(String, Harm), String>;

#[derive(Default)]
pub(crate) struct HarmRecord {
    current: Harms,
    /// The total time for which the status has omitted each current harm.
    unreported_for: BTreeMap<(String, Harm), Duration>,
    /// The harms that the last status has reported.
    reported: Vec<(String, Harm)>,
}

impl HarmRecord {
    pub(crate) fn replace(&mut self, harms: Harms) {
        self.unreported_for.retain(|key, _| harms.contains_key(key));
        self.current = harms;
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.current.is_empty()
    }

    /// Describes a harm that the last status has omitted.
    pub(crate) fn find_unreported(&self) -> Option<String> {
        self.current.iter().find(|(key, _)| !self.reported.contains(key)).map(|(_, text)| text.clone())
    }

    /// Checks the problems in a status of the primary's leader.
    pub(crate) fn check(&mut self, shared: &RunContext, problems: &[ProblemEntry]) {
        self.reported.clear();

        for (key @ (host, harm), text) in &self.current {
            if is_reported(problems, &shared.agents[host], *harm) {
                shared.mark(CoveragePoint::HarmReported);
                if *harm == Harm::AuthorizesWithdrawnLeaf && shared.agents[host].connection().is_none() {
                    shared.mark(CoveragePoint::MissedWithdrawalReported);
                }

                self.reported.push(key.clone());
                continue;
            }

            let unreported_for = self.unreported_for.entry(key.clone()).or_default();
            *unreported_for += STATUS_INTERVAL;
            if *unreported_for > UNREPORTED_MAX {
                let seconds = unreported_for.as_secs();
                shared.violate(NAME, format!("{text}; the status has omitted {host} for {seconds} s: {problems:?}"));
            }
        }
    }
}

/// Checks that the causes in a status include each of its problems.
pub(crate) fn check_causes(shared: &RunContext, status: &StatusResponse) {
    for ProblemEntry { code, message } in &status.problem_details {
        let mut explained = status.causes.iter().flat_map(|cause| &cause.problems);

        if !explained.any(|problem| problem.code == *code && problem.message == *message) {
            shared.violate(NAME, format!("no cause in the status of {} has {code}: {message}", status.node_name));
        }
    }
}

/// Returns whether one of the problems leads an operator to the harmed program on an agent's host.
pub(crate) fn is_reported(problems: &[ProblemEntry], agent: &AgentHost, harm: Harm) -> bool {
    let datacenter = datacenter_name(agent.datacenter);
    problems.iter().any(|problem| covers(problem, &agent.name, &datacenter, harm))
}

fn covers(problem: &ProblemEntry, agent: &str, datacenter: &str, harm: Harm) -> bool {
    let code = problem.code.as_str();
    let names_agent = problem.message.contains(&format!("agent/{agent}"));
    let names_datacenter = problem.message.contains(&format!("datacenter/{datacenter}"));

    match (harm, code) {
        (Harm::AcceptsRevokedKey, "party_accepts_revoked") | (Harm::LacksRoot, "party_rejects_valid") => {
            names_agent || names_datacenter
        }
        (Harm::HasOutdatedCrls, "crl_subscribers_late")
        | (Harm::AuthorizesWithdrawnLeaf, "party_accepts_revoked")
        | (Harm::PresentsWithdrawnLeaf, "party_rejects_valid") => names_agent,
        (Harm::HasOutdatedCrls, "party_rejects_valid") => names_datacenter,
        (Harm::AcceptsRevokedKey, _) if BUNDLE_PROBLEMS.contains(&code) => true,
        _ => DATACENTER_PROBLEMS.contains(&code) && problem.message.contains(datacenter),
    }
}

/// Presents every valid and every revoked certificate to the file-based programs that the status must cover.
pub(crate) fn find_harmed_programs(shared: &RunContext) -> Harms {
    let now = shared.clock.now();
    let mut record = shared.workload_record();

    let mut peers = record.programs.loaded(|program| program.healthy_from.is_some());
    peers.retain(|(_, files)| is_valid(&record, &files.chain, now));

    let revoked_keys = record.stolen.keys_revoked_at(u64::MAX).into_iter();
    let forgeries: Vec<_> = revoked_keys.filter_map(|key| Some((key, record.presentation(key, now)?))).collect();

    let mut verifiers = record.programs.loaded(|program| !program.is_dismissed);
    verifiers.retain(|(_, files)| now < files.chain.not_after);

    let mut harms = Harms::new();
    for (host, files) in verifiers {
        let mut add = |harm, text: String| harms.insert((host.clone(), harm), format!("the program on {host} {text}"));

        for (holder, presented) in &peers {
            let Err(error) = files.verify(&presented.chain, now) else { continue };
            let lacks_root = matches!(error, VerificationError::NoPath(..));
            let harm = if lacks_root { Harm::LacksRoot } else { Harm::HasOutdatedCrls };
            add(harm, format!("rejects the certificate of {holder}: {error}"));
        }

        let anchors: Vec<_> = files.roots.iter().collect();
        if let Some((key, _)) = forgeries.iter().find(|(_, forgery)| forgery.verifies(&anchors, now)) {
            add(Harm::AcceptsRevokedKey, format!("accepts a leaf that is forged with {key}"));
        }

        if files.crls.is_some() && record.programs.revoked_leaves.iter().any(|leaf| files.verify(leaf, now).is_ok()) {
            add(Harm::HasOutdatedCrls, "accepts a revoked leaf".into());
        }

        let Some(withdrawn) = &record.programs.withdrawn_leaf else { continue };
        if files.chain.issuer == withdrawn.issuer {
            add(Harm::PresentsWithdrawnLeaf, "presents a leaf of the withdrawn issuer".into());
        }

        // A stopped agent counts too, because the servers cannot distinguish it from a partitioned one.
        let program = &record.programs.by_host[&host];
        if program.authorizes && !program.denies_withdrawn_leaf && now < withdrawn.not_after {
            add(Harm::AuthorizesWithdrawnLeaf, "has an agent that authorizes a leaf of the withdrawn issuer".into());
        }
    }

    harms
}

#[cfg(test)]
mod tests {
    use super::*;

    fn covers_missing_root(code: &str, message: &str) -> bool {
        covers(&ProblemEntry { code: code.into(), message: message.into() }, "agent1", "dc2", Harm::LacksRoot)
    }

    #[test]
    fn a_problem_must_name_the_harm_and_the_party() {
        assert!(covers_missing_root("party_rejects_valid", "agent/agent1"));
        assert!(covers_missing_root("party_rejects_valid", "datacenter/dc2"));
        assert!(covers_missing_root("secondary_unreachable", "dc2"));

        assert!(!covers_missing_root("party_rejects_valid", "agent/agent2 in dc2"));
        assert!(!covers_missing_root("party_accepts_revoked", "agent/agent1"));
        assert!(!covers_missing_root("secondary_unreachable", "dc3"));
        assert!(!covers_missing_root("root_compromised", ""));
    }
}
