//! Simulates restores, recoveries and promotions in a federation of three datacenters, once for each seed.
//!
//! It drives the replicated states directly, without Raft, networks or agents, because the main simulation assumes that
//! a datacenter never loses a committed entry. Each table of each secondary lags by a random amount.

mod datacenter;
mod migration;
mod operator;
mod pods;
mod wan;

use std::{collections::BTreeSet, time::Duration};

use carrack_authority::{
    Command, Rejection, State,
    federation::Table,
    id::{KeyId, Revision},
    root::Ca,
    time::Timestamp,
};
use rand::{RngExt, seq::IndexedRandom};

use self::{
    datacenter::Datacenter,
    operator::{Operator, Revoked},
    wan::Link,
};
use crate::{
    random::{Seed, Stream},
    world::shared::Violation,
};

const DISASTERS: usize = 4;
/// The number of random steps before each disaster, and again before the federation converges.
const STEPS: usize = 80;
const START: Timestamp = Timestamp::from_seconds(1_800_000_000);

/// Runs the simulation for one seed, and returns the first violation of an invariant.
pub fn run(seed: Seed) -> Result<(), Violation> {
    let mut federation = Federation::form(seed.stream("takeover"))?;
    for _ in 0..DISASTERS {
        (0..STEPS).try_for_each(|_| federation.step())?;
        federation.lose_datacenter()?;
        (0..federation.random.random_range(0..STEPS)).try_for_each(|_| federation.step())?;
        federation.converge()?;
    }
    migration::run(seed)?;
    pods::run(seed)
}

fn ensure(holds: bool, invariant: &str, text: impl FnOnce() -> String) -> Result<(), Violation> {
    if holds { Ok(()) } else { Err(Violation { invariant: invariant.into(), text: text() }) }
}

/// The simulation proposes only commands that must succeed.
impl From<Rejection> for Violation {
    fn from(rejection: Rejection) -> Self {
        Self { invariant: "takeover_completes".into(), text: rejection.to_string() }
    }
}

struct Federation {
    random: Stream,
    now: Timestamp,
    primary: Datacenter,
    secondaries: Vec<Datacenter>,
    /// The backups of the primary.
    backups: Vec<State>,
    /// A backup of each secondary from the last time that the federation had converged.
    secondary_backups: Vec<State>,
    /// The revocations that must stay in effect. Each has its revision in the primary's log until it has converged.
    revoked: Vec<(Revoked, Option<Revision>)>,
    /// The roots under which lost servers may have issued certificates. Those outlast the simulation run.
    inherited: BTreeSet<KeyId>,
}

impl Federation {
    fn form(mut random: Stream) -> Result<Self, Violation> {
        let mut primary = Datacenter::new(&mut random, START, "dc1", None)?;
        let mut secondaries = Vec::new();
        for name in ["dc2", "dc3"] {
            let mut secondary = Datacenter::new(&mut random, START, name, Some(primary.record()))?;
            Link { primary: &mut primary, secondary: &mut secondary, now: START }.attach(&mut random)?;
            secondaries.push(secondary);
        }
        let (backups, secondary_backups, revoked, inherited) = Default::default();
        let mut federation =
            Self { random, now: START, primary, secondaries, backups, secondary_backups, revoked, inherited };
        federation.converge()?;
        Ok(federation)
    }

    fn step(&mut self) -> Result<(), Violation> {
        self.now = self.now.plus(Duration::from_secs(1));
        let (choice, backup) = (self.random.random_range(0..20), self.backups.choose(&mut self.random).cloned());
        let mut operator = Operator { primary: &mut self.primary, random: &mut self.random, now: self.now };
        match choice {
            0 | 1 => operator.create_token()?,
            2..=4 => {
                let revoked = operator.revoke()?;
                self.revoked.extend(revoked.map(|revoked| (revoked, Some(self.primary.revision()))));
            }
            5..=7 => operator.rotate()?,
            8 => operator.assign_name()?,
            9 => {
                let early = operator.prune()?.into_iter().find(|root| self.inherited.contains(root));
                ensure(early.is_none(), "restored_root_stays_trusted", || format!("{early:?} was pruned"))?;
            }
            10 => self.backups.push(self.primary.state.clone()),
            11 => {
                let Some(backup) = backup else { return Ok(()) };
                match operator.restore(&backup) {
                    Err(Rejection::ReadersTooOld { .. }) => return Ok(()),
                    result => result?,
                }
                let [found, saved] = [&self.primary.state, &backup].map(|state| {
                    let named = state.named_services().all().filter(|record| !record.names.is_empty());
                    Vec::from_iter(named.map(|record| (record.service.clone(), record.names.clone())))
                });
                ensure(found == saved, "restore_is_exact", || format!("{found:?} was restored from {saved:?}"))?;
            }
            _ => self.exchange()?,
        }
        Ok(())
    }

    /// Performs one exchange between a random secondary and the primary.
    fn exchange(&mut self) -> Result<(), Rejection> {
        let position = self.random.random_range(0..self.secondaries.len().max(1));
        let Some(secondary) = self.secondaries.get_mut(position) else { return Ok(()) };
        let mut link = Link { primary: &mut self.primary, secondary, now: self.now };
        match self.random.random_range(0..8) {
            0 if !link.is_attached() => link.attach(&mut self.random),
            _ if !link.is_attached() => Ok(()),
            0 => link.announce(),
            1 => link.hand_back(self.random.random_range(0..8)),
            2 => link.follow_activation(),
            3 | 4 => link.replicate(Table::Ca),
            5 | 6 => link.replicate(Table::Tokens),
            _ => link.replicate(Table::Revocations),
        }
    }

    /// Destroys a datacenter, and recovers it or promotes a secondary.
    fn lose_datacenter(&mut self) -> Result<(), Violation> {
        if self.secondaries.is_empty() {
            return Ok(());
        }
        let (position, choice) = (self.random.random_range(0..self.secondaries.len()), self.random.random_range(0..5));
        if choice == 0 {
            let recovered = Datacenter::recover(&mut self.random, self.now, &self.secondary_backups[position])?;
            return check_indexes_grow(
                &std::mem::replace(&mut self.secondaries[position], recovered),
                &self.secondaries[position],
            );
        }
        // A revocation that no surviving datacenter has replicated is lost with the primary.
        let is_replicated = |secondary: &Datacenter, revoked: Revoked, revision: Option<Revision>| {
            Some(secondary.state.replication_progress(revoked.table()).cursor.revision) >= revision
        };
        self.revoked
            .retain(|(revoked, revision)| self.secondaries.iter().any(|it| is_replicated(it, *revoked, *revision)));
        if choice == 1 {
            self.promote(position)?;
        } else {
            let backup = self.backups.choose(&mut self.random).expect("each convergence adds a backup");
            let recovered = Datacenter::recover(&mut self.random, self.now, backup)?;
            check_indexes_grow(&std::mem::replace(&mut self.primary, recovered), &self.primary)?;
        }
        self.inherited = self.primary.state.roots(Ca::Mesh).bundle().iter().map(|root| root.made.id).collect();
        Ok(())
    }

    fn promote(&mut self, position: usize) -> Result<(), Violation> {
        let mut former = std::mem::replace(&mut self.primary, self.secondaries.remove(position));
        self.primary.apply(self.now, Command::Promote { root_key: None })?;
        self.backups.clear();
        // The former primary returns. It issues until it receives the notice of the promotion.
        former.issue(&mut self.random, self.now)?;
        let (datacenter, cluster) = (self.primary.cluster().datacenter.clone(), self.primary.cluster().id);
        former.apply(self.now, Command::Supersede { datacenter, cluster })?;
        let issued = former.issue(&mut self.random, self.now);
        ensure(issued.is_err(), "fenced_primary_issues_nothing", || "the superseded primary recorded a leaf".into())
    }

    /// Reconnects every secondary, and checks that all datacenters agree and that no revocation was undone.
    fn converge(&mut self) -> Result<(), Violation> {
        for _ in 0..2 {
            for secondary in &mut self.secondaries {
                let mut link = Link { primary: &mut self.primary, secondary, now: self.now };
                if !link.is_attached() {
                    link.attach(&mut self.random)?;
                }
                // The replication streams may reconnect before the handback.
                link.replicate(Table::Tokens)?;
                link.hand_back(usize::MAX)?;
                Table::ALL.into_iter().try_for_each(|table| link.replicate(table))?;
                link.follow_activation()?;
                link.announce()?;
            }
        }
        let summary = |state: &State| {
            let roots = BTreeSet::from_iter(state.roots(Ca::Mesh).bundle().iter().map(|root| root.made.id));
            let active = state.roots(Ca::Mesh).active().map(|root| root.made.id);
            (active, roots, Vec::from_iter(state.acl().tokens().map(|token| token.accessor)))
        };
        for datacenter in self.secondaries.iter().chain([&self.primary]) {
            let (name, state) = (&datacenter.cluster().datacenter, &datacenter.state);
            let undone = self.revoked.iter().find(|(revoked, _)| !revoked.is_in_effect(state));
            ensure(undone.is_none(), "revocation_survives_takeover", || format!("{name} has lost {undone:?}"))?;
            let (found, expected) = (summary(state), summary(&self.primary.state));
            ensure(found == expected, "takeover_completes", || format!("{name} has {found:?}, not {expected:?}"))?;
            let loaded = State::from_records(state.to_records()).map(drop);
            ensure(loaded.is_ok(), "takeover_completes", || format!("a snapshot of {name} is invalid: {loaded:?}"))?;
        }
        self.revoked.iter_mut().for_each(|(_, revision)| *revision = None);
        self.backups.push(self.primary.state.clone());
        self.secondary_backups = self.secondaries.iter().map(|secondary| secondary.state.clone()).collect();
        Ok(())
    }
}

/// Checks that a recovered datacenter reuses no server ID, Raft index or table revision of the lost one.
fn check_indexes_grow(lost: &Datacenter, recovered: &Datacenter) -> Result<(), Violation> {
    let (old, new) = (&lost.state, &recovered.state);
    let has_new_ids = new.members().all(|member| member.node >= old.own_servers().next);
    let has_new_revisions = new.table_revision(Table::Ca).0 > old.index() && new.index() > old.index();
    ensure(has_new_ids && has_new_revisions, "indexes_grow_across_recovery", || {
        format!("the lost servers reached index {}, and the recovered one starts at {}", old.index(), new.index())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_seeds(seeds: std::ops::RangeInclusive<u64>) {
        let failed = Vec::from_iter(seeds.filter_map(|seed| Some((seed, run(Seed(seed)).err()?))));
        assert!(failed.is_empty(), "{failed:#?}");
    }

    #[test]
    fn the_invariants_hold_for_the_first_seeds() {
        check_seeds(1..=50);
    }

    #[test]
    #[ignore = "run by .ci/full slow"]
    fn the_invariants_hold_for_more_seeds() {
        check_seeds(51..=300);
    }
}
