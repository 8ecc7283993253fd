//! Records the rotation progress that each secondary reports to the primary.

use std::sync::Arc;

use uuid::Uuid;

use super::RootsState;
use crate::{
    cluster::agent::Acknowledgement,
    id::Revision,
    outcome::{Outcome, Rejection, WatchKey},
    roots::{
        partners::BundleHost,
        root::ROOTS_MAX,
        rotation::{FORGOTTEN_ACTIVATIONS_MAX, ReportedProgress, RotationProgress},
    },
    spiffe::Name,
    state::{ApplyContext, ClusterState, FederationState, check, replay::FORGOTTEN_ACTIVATIONS},
    time::Timestamp,
};

impl RootsState {
    /// Returns the rotation status that another datacenter last reported.
    pub fn progress_of(&self, datacenter: &Name) -> Option<&ReportedProgress> {
        self.progress_reports.get(datacenter).map(|report| &**report)
    }

    /// Returns the sequence number of the root activation that `datacenter` reports, if this primary has lost that
    /// activation in a restore from backup. That datacenter rejects the primary's roots until there is a later
    /// activation.
    pub fn forgotten_activation(&self, datacenter: &Name) -> Option<u64> {
        let reported = self.progress_of(datacenter).map(|report| report.progress.activation);
        reported.filter(|reported| *reported > self.mesh.activation)
    }

    pub(in crate::state) fn announce_progress(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        federation: &FederationState,
        name: &Name,
        cluster_id: &Uuid,
        progress: &RotationProgress,
    ) -> Result<Outcome, Rejection> {
        federation.announcing_datacenter(cluster, name, cluster_id)?;
        check::at_most("roots in a datacenter's status report", progress.roots.len(), ROOTS_MAX)?;

        let forgotten_max = if cluster.supports(FORGOTTEN_ACTIVATIONS) { FORGOTTEN_ACTIVATIONS_MAX } else { 0 };
        if progress.activation > self.mesh.activation.saturating_add(forgotten_max) {
            let reported = progress.activation;
            let last = self.mesh.activation;
            let reason = format!("the primary's latest root activation is number {last}");
            return Err(check::invalid(format!("root activation {reported} reported by datacenter `{name}`"), reason));
        }

        let former = self.progress_reports.get(name);
        // Reject a delayed report from a deposed leader. A previously reported activation that is unknown here cannot
        // be used to order the reports.
        let known = |former: &ReportedProgress| former.progress.activation.min(self.mesh.activation);
        if let Some(former) = former.filter(|former| known(former) > progress.activation) {
            let what = format!("the root activation reported by datacenter `{name}`");
            let expected = Revision(progress.activation);
            let found = Revision(former.progress.activation);
            return Err(Rejection::Conflict { what, expected, found });
        }

        self.note_root_arrival(change, &BundleHost::Datacenter(name.clone(), *cluster_id), |roots, root| {
            let has_root = |progress: &RotationProgress| progress.for_root(&root.material.id).is_some();
            has_root(progress) && !roots.progress_of(name).is_some_and(|former| has_root(&former.progress))
        });

        let report = ReportedProgress { progress: progress.clone(), received_at: change.now };
        self.progress_reports.insert(name.clone(), Arc::new(report));
        change.touch(WatchKey::Rotation);
        Ok(Outcome::Done)
    }

    /// Limits the times at which the reports of datacenters and servers were received to `now`.
    pub(in crate::state) fn clamp_report_times(&mut self, now: Timestamp) {
        for (name, mut report) in self.progress_reports.clone() {
            Arc::make_mut(&mut report).received_at = report.received_at.min(now);
            self.progress_reports.insert(name, report);
        }

        for (node, report) in self.acknowledgements.clone() {
            self.acknowledgements.insert(node, Acknowledgement { reported_at: report.reported_at.min(now), ..report });
        }
    }
}
