//! Records the coverage points that are easiest to detect from outside the servers. It uses the invariant hooks, but is
//! not an invariant.

use std::collections::BTreeSet;

use carrack_authority::{
    Command, Outcome, Rejection, State, WatchKey,
    acl::AccessorId,
    id::{KeyId, NodeId},
    issuance::Grant,
    issuer::IssuerPhase,
    root::Ca,
    rotation::RotationCause,
};
use carrack_raft::MembershipId;

use super::{
    Invariant, InvariantContext,
    observations::{AppliedEntry, InstalledSnapshot},
    view::ServerView,
};
use crate::{
    coverage::CoveragePoint,
    disk::{DiskEvent, DiskFault},
    workloads::ENVELOPE_BYTES,
    world::{PRIMARY, server::Phase},
};

/// An observer that records coverage points.
#[derive(Default)]
pub(super) struct CoverageObserver {
    first_leader: Option<u64>,
    failed_disks: BTreeSet<String>,
    deleted: BTreeSet<AccessorId>,
    membership: Option<MembershipId>,
    /// Servers that had an issuer once.
    had_issuer: BTreeSet<NodeId>,
    /// Who was seen to lead first while the rotation under way was.
    rotation_leader: Option<u64>,
}

impl Invariant for CoverageObserver {
    fn disk(&mut self, scene: &InvariantContext<'_>, host: &str, event: &DiskEvent) {
        match event {
            DiskEvent::Purged { .. } => scene.shared.mark(CoveragePoint::Purged),
            DiskEvent::FaultInjected { what: DiskFault::SyncError | DiskFault::WriteError } => {
                self.failed_disks.insert(host.to_owned());
            }
            DiskEvent::Opened => drop(self.failed_disks.remove(host)),
            _ => {}
        }
    }

    fn decided(&mut self, scene: &InvariantContext<'_>, applied: &AppliedEntry) {
        let of_roots = WatchKey::Roots(Ca::Mesh);
        if applied.before.modified(&of_roots) != applied.after.modified(&of_roots) {
            scene.shared.book().generations.note(scene.datacenter, &applied.before, &applied.after);
        }
        if scene.datacenter != PRIMARY {
            let new = applied.after.issuers().filter(|issuer| applied.before.issuer(&issuer.id).is_none());
            scene.shared.book().issuers_came_at.extend(new.map(|issuer| (issuer.id, scene.shared.clock.now())));
        }
        for (proposal, outcome) in applied.commands.proposals.iter().zip(&*applied.outcomes) {
            self.look_at(scene, &proposal.command, outcome, applied);
        }
    }

    fn installed(&mut self, scene: &InvariantContext<'_>, installed: &InstalledSnapshot) {
        if installed.state.acl().policies().map(|policy| policy.source.len()).sum::<usize>() > ENVELOPE_BYTES {
            scene.shared.mark(CoveragePoint::LargeSnapshotRead);
        }
        if !installed.is_start {
            scene.shared.mark(CoveragePoint::SnapshotInstalled);
        }
    }

    fn looked(&mut self, scene: &InvariantContext<'_>, _host: &str, view: &ServerView) {
        if view.membership > self.membership {
            // The voters that the world knows are still those before this change.
            let voters = scene.shared.voters(scene.datacenter);
            let running = voters.iter().filter(|host| scene.shared.servers[*host].context().is_some()).count();
            if running < voters.len() && running == voters.len() / 2 + 1 {
                scene.shared.mark(CoveragePoint::MembershipAtTheEdge);
            }
            self.membership = view.membership;
        }
        if !view.leads() {
            return;
        }
        if view.state.rotation().is_some() {
            if *self.rotation_leader.get_or_insert(view.node) != view.node {
                scene.shared.mark(CoveragePoint::LeaderChangedInRotation);
            }
        } else {
            self.rotation_leader = None;
        }
        if *self.first_leader.get_or_insert(view.node) != view.node {
            scene.shared.mark(CoveragePoint::LeaderChanged);
        }
        if scene.views.values().filter(|other| other.leads()).count() > 1 {
            scene.shared.mark(CoveragePoint::TwoLeaders);
        }
    }

    fn stepped(&mut self, scene: &InvariantContext<'_>) {
        self.failed_disks.retain(|host| {
            let has_ended = matches!(scene.shared.servers[host].phase(), Phase::Fatal(_));
            if has_ended {
                scene.shared.mark(CoveragePoint::FlushErrorEnds);
            }
            !has_ended
        });
    }
}

impl CoverageObserver {
    fn look_at(&mut self, scene: &InvariantContext<'_>, command: &Command, outcome: &Outcome, applied: &AppliedEntry) {
        let before = &applied.before;
        match (command, outcome) {
            (Command::RevokeRoot { .. }, Outcome::Done) => {
                scene.shared.book().generations.note_revocation(before, &applied.after);
            }
            (Command::RecordServerCertificate { node, .. }, Outcome::Done) => {
                let Some(former) = before.member(*node).and_then(|member| member.certificate.as_ref()) else { return };
                scene.shared.mark(CoveragePoint::ServerCertificateRenewed);
                if former.not_after < applied.after.now() {
                    scene.shared.mark(CoveragePoint::SleptPastCertificates);
                }
            }
            (Command::RecordIssuer(signed), Outcome::Done) => {
                if before.issuers().any(|issuer| issuer.node == signed.node && issuer.phase == IssuerPhase::Live) {
                    scene.shared.mark(CoveragePoint::IssuerRenewed);
                } else if self.had_issuer.contains(&signed.node) && scene.datacenter != PRIMARY {
                    scene.shared.mark(CoveragePoint::IssuerAfterOutage);
                }
                self.had_issuer.insert(signed.node);
            }
            (Command::FinishRotation { .. }, Outcome::Done) => {
                self.rotation_leader = None;
                scene.shared.mark(CoveragePoint::RootRotated);
                if before.roots(Ca::Mesh).active().is_some_and(|root| root.made.key_kind.is_post_quantum()) {
                    scene.shared.mark(CoveragePoint::RotatedToMlDsa);
                }
                if let Some(rotation) = before.rotation()
                    && provider(before, Some(rotation.former)) != provider(before, rotation.root)
                {
                    scene.shared.mark(CoveragePoint::ProviderChanged);
                }
                if before.rotation().is_some_and(|it| !it.is_cross_signed && it.cause == RotationCause::Operator) {
                    scene.shared.mark(CoveragePoint::RotatedWithoutBridge);
                }
            }
            (Command::StartRotation(_), Outcome::Rejected(Rejection::AlreadyExists { .. })) => {
                scene.shared.mark(CoveragePoint::SecondRotationRefused);
            }
            (Command::FollowActivation { .. }, Outcome::Done) => scene.shared.mark(CoveragePoint::ActivationFollowed),
            (Command::PruneServerRoot { .. }, Outcome::Done) => scene.shared.mark(CoveragePoint::ServerCaRotated),
            (Command::PruneRoot { .. }, Outcome::Done) => scene.shared.mark(CoveragePoint::RootPruned),
            (Command::RollBack { .. }, Outcome::Done) => scene.shared.mark(match applied.after.rotation() {
                Some(_) => CoveragePoint::RotationRolledBack,
                None => CoveragePoint::RotationAbandoned,
            }),
            (Command::DeleteToken { accessor }, Outcome::Done) => drop(self.deleted.insert(*accessor)),
            (
                Command::RecordIssuance(issuance) | Command::RecordNamedIssuance { issuance, .. },
                Outcome::Rejected(Rejection::GrantRefused { .. }),
            ) if matches!(&*issuance.grant, Grant::Token(accessor) if self.deleted.contains(accessor)) => {
                scene.shared.mark(CoveragePoint::TokenDeletedInFlight);
            }
            _ => {}
        }
    }
}

/// Who keeps the key of a root.
fn provider(state: &State, root: Option<KeyId>) -> Option<&str> {
    root.and_then(|root| state.roots(Ca::Mesh).find(&root)).map(|root| &*root.made.provider)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::{InvariantFixture, leader};

    #[test]
    fn a_second_leader_and_two_at_a_time_are_marked() {
        let (mut trial, mut situations) = (InvariantFixture::new(), CoverageObserver::default());
        trial.look(&mut situations, "a", leader(1, 1, 1));
        assert!(trial.shared.marks.all().is_empty());
        trial.look(&mut situations, "b", leader(2, 2, 1));
        assert_eq!(trial.shared.marks.all(), BTreeSet::from([CoveragePoint::LeaderChanged, CoveragePoint::TwoLeaders]));
    }
}
