//! Records the coverage points that are easiest to detect from outside the servers. It uses the invariant hooks, but is
//! not an invariant.

use std::collections::BTreeSet;

use carrack_authority::{
    Command, Outcome, Rejection, State, WatchKey,
    access::acl::AccessorId,
    id::{KeyId, NodeId},
    issuance::{Grant, issuer::IssuerPhase},
    roots::{root::Ca, rotation::RotationCause},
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
    /// The servers that have ever had an issuer.
    had_issuer: BTreeSet<NodeId>,
    /// The node ID of the first leader that was observed during the current root rotation.
    rotation_leader: Option<u64>,
}

impl Invariant for CoverageObserver {
    fn on_disk_event(&mut self, context: &InvariantContext<'_>, host: &str, event: &DiskEvent) {
        match event {
            DiskEvent::Purged { .. } => context.shared.mark(CoveragePoint::Purged),
            DiskEvent::FaultInjected { what: DiskFault::SyncError | DiskFault::WriteError } => {
                self.failed_disks.insert(host.to_owned());
            }
            DiskEvent::Opened => drop(self.failed_disks.remove(host)),
            _ => {}
        }
    }

    fn on_first_apply(&mut self, context: &InvariantContext<'_>, applied: &AppliedEntry) {
        let roots_key = WatchKey::Roots(Ca::Mesh);
        if applied.before.modified(&roots_key) != applied.after.modified(&roots_key) {
            context.shared.workload_record().generations.note(context.datacenter, &applied.before, &applied.after);
        }

        if context.datacenter != PRIMARY {
            let new = applied
                .after
                .issuance()
                .issuers()
                .filter(|issuer| applied.before.issuance().issuer(&issuer.id).is_none());
            context
                .shared
                .workload_record()
                .issuers_received_at
                .extend(new.map(|issuer| (issuer.id, context.shared.clock.now())));
        }

        for (proposal, outcome) in applied.commands.proposals.iter().zip(&*applied.outcomes) {
            self.observe_command(context, &proposal.command, outcome, applied);
        }
    }

    fn on_snapshot_install(&mut self, context: &InvariantContext<'_>, installed: &InstalledSnapshot) {
        if installed.state.access().acl().policies().map(|policy| policy.source.len()).sum::<usize>() > ENVELOPE_BYTES {
            context.shared.mark(CoveragePoint::LargeSnapshotRead);
        }
        if !installed.is_start {
            context.shared.mark(CoveragePoint::SnapshotInstalled);
        }
    }

    fn on_server_view(&mut self, context: &InvariantContext<'_>, _host: &str, view: &ServerView) {
        if view.membership > self.membership {
            // The `RunContext` still lists the voters from before this Raft membership change.
            let voters = context.shared.voters(context.datacenter);
            let running = voters.iter().filter(|host| context.shared.servers[*host].context().is_some()).count();
            if running < voters.len() && running == voters.len() / 2 + 1 {
                context.shared.mark(CoveragePoint::MembershipAtTheEdge);
            }
            self.membership = view.membership;
        }

        if !view.is_leader() {
            return;
        }

        if view.state.roots().rotation().is_some() {
            if *self.rotation_leader.get_or_insert(view.node) != view.node {
                context.shared.mark(CoveragePoint::LeaderChangedInRotation);
            }
        } else {
            self.rotation_leader = None;
        }

        if *self.first_leader.get_or_insert(view.node) != view.node {
            context.shared.mark(CoveragePoint::LeaderChanged);
        }
        if context.views.values().filter(|other| other.is_leader()).count() > 1 {
            context.shared.mark(CoveragePoint::TwoLeaders);
        }
    }

    fn on_step_end(&mut self, context: &InvariantContext<'_>) {
        self.failed_disks.retain(|host| {
            let has_exited = matches!(context.shared.servers[host].phase(), Phase::Fatal(_));
            if has_exited {
                context.shared.mark(CoveragePoint::FlushErrorEnds);
            }
            !has_exited
        });
    }
}

impl CoverageObserver {
    fn observe_command(
        &mut self,
        context: &InvariantContext<'_>,
        command: &Command,
        outcome: &Outcome,
        applied: &AppliedEntry,
    ) {
        let before = &applied.before;
        match (command, outcome) {
            (Command::RevokeRoot { .. }, Outcome::Done) => {
                context.shared.workload_record().generations.note_revocation(before, &applied.after);
            }
            (Command::RecordServerCertificate { node, .. }, Outcome::Done) => {
                let Some(former) = before.cluster().member(*node).and_then(|member| member.certificate.as_ref()) else {
                    return;
                };
                context.shared.mark(CoveragePoint::ServerCertificateRenewed);
                if former.not_after < applied.after.now() {
                    context.shared.mark(CoveragePoint::SleptPastCertificates);
                }
            }
            (Command::RecordIssuer(signed), Outcome::Done) => {
                if before
                    .issuance()
                    .issuers()
                    .any(|issuer| issuer.node == signed.node && issuer.phase == IssuerPhase::Live)
                {
                    context.shared.mark(CoveragePoint::IssuerRenewed);
                } else if self.had_issuer.contains(&signed.node) && context.datacenter != PRIMARY {
                    context.shared.mark(CoveragePoint::IssuerAfterOutage);
                }
                self.had_issuer.insert(signed.node);
            }
            (Command::FinishRotation { .. }, Outcome::Done) => {
                self.rotation_leader = None;
                context.shared.mark(CoveragePoint::RootRotated);

                if before.roots().mesh().active().is_some_and(|root| root.material.key_kind.is_post_quantum()) {
                    context.shared.mark(CoveragePoint::RotatedToMlDsa);
                }
                if let Some(rotation) = before.roots().rotation()
                    && provider(before, Some(rotation.former)) != provider(before, rotation.root)
                {
                    context.shared.mark(CoveragePoint::ProviderChanged);
                }
                if before
                    .roots()
                    .rotation()
                    .is_some_and(|rotation| !rotation.is_cross_signed && rotation.cause == RotationCause::Operator)
                {
                    context.shared.mark(CoveragePoint::RotatedWithoutCrossCert);
                }
            }
            (Command::StartRotation(_), Outcome::Rejected(Rejection::AlreadyExists { .. })) => {
                context.shared.mark(CoveragePoint::SecondRotationRefused);
            }
            (Command::FollowActivation { .. }, Outcome::Done) => context.shared.mark(CoveragePoint::ActivationFollowed),
            (Command::PruneServerRoot { .. }, Outcome::Done) => context.shared.mark(CoveragePoint::ServerCaRotated),
            (Command::PruneRoot { .. }, Outcome::Done) => context.shared.mark(CoveragePoint::RootPruned),
            (Command::RollBack { .. }, Outcome::Done) => context.shared.mark(match applied.after.roots().rotation() {
                Some(_) => CoveragePoint::RotationRolledBack,
                None => CoveragePoint::RotationAbandoned,
            }),
            (Command::DeleteToken { accessor }, Outcome::Done) => drop(self.deleted.insert(*accessor)),
            (command, Outcome::Rejected(Rejection::GrantRefused { .. }))
                if let Some(issuance) = command.issuance()
                    && matches!(&*issuance.grant, Grant::Token(accessor) if self.deleted.contains(accessor)) =>
            {
                context.shared.mark(CoveragePoint::TokenDeletedInFlight);
            }
            _ => {}
        }
    }
}

/// Returns the CA provider that holds a root's key.
fn provider(state: &State, root: Option<KeyId>) -> Option<&str> {
    root.and_then(|root| state.roots().mesh().find(&root)).map(|root| &*root.material.provider)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::invariants::testing::{InvariantFixture, leader};

    #[test]
    fn a_leader_change_and_two_concurrent_leaders_are_coverage_points() {
        let mut fixture = InvariantFixture::new();
        let mut observer = CoverageObserver::default();

        fixture.send_view(&mut observer, "a", leader(1, 1, 1));
        assert!(fixture.shared.marks.all().is_empty());

        fixture.send_view(&mut observer, "b", leader(2, 2, 1));
        assert_eq!(
            fixture.shared.marks.all(),
            BTreeSet::from([CoveragePoint::LeaderChanged, CoveragePoint::TwoLeaders])
        );
    }
}
