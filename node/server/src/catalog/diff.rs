//! Computes the changes that turn a node's stored instances into the reported ones.

use std::collections::{BTreeMap, BTreeSet};

use carrack_authority::catalog::{
    CHANGES_PER_UPDATE_MAX, Check, CheckKind, CheckOutputs, CheckStatus, Instance, InstanceChange, InstanceKey,
    StoredInstance,
};

use super::{
    InstanceRefusal, InstanceReport, ReportedInstance,
    registration_check::{POD_INSTANCES_MAX, RegistrationCheck},
};

/// The changes of one turn.
#[derive(Debug, Default)]
pub(super) struct Diff {
    pub(super) changes: Vec<InstanceChange>,
    pub(super) refused: Vec<(InstanceKey, InstanceRefusal)>,
    /// Whether differences remain for the agent's next report.
    pub(super) is_incomplete: bool,
}

impl Diff {
    /// Returns changes of at most `bytes_max` bytes, or a single larger one.
    pub(super) fn new<'a>(
        stored: impl Iterator<Item = &'a StoredInstance>,
        report: &InstanceReport,
        check: &impl RegistrationCheck,
        bytes_max: usize,
    ) -> Self {
        let mut unlisted: BTreeMap<_, _> = stored.map(|stored| (stored.instance.definition.key(), stored)).collect();
        let mut diff = Self::default();
        let mut updates = Vec::new();
        let mut additions = Vec::new();

        for (key, reported) in &report.instances {
            let stored = unlisted.remove(key);
            let previous = stored.map(|stored| &stored.instance);
            let change = authorized_change(previous, reported, check).unwrap_or_else(|refusal| {
                diff.refused.push((key.clone(), refusal));
                change_after_refusal(previous?, reported, check)
            });

            match stored {
                Some(stored) => updates.extend(change.map(|change| (stored.modified, change))),
                None => additions.extend(change),
            }
        }

        // The least recently written instance goes first, so that flapping instances cannot starve the others.
        updates.sort_by_key(|(modified, _)| *modified);
        let updates = updates.into_iter().map(|(_, change)| change).collect();

        let removed = unlisted.into_keys().filter(|key| !report.keeps_unlisted || report.removed.contains(key));
        let removals: Vec<_> = removed.map(InstanceChange::Remove).collect();
        if !removals.is_empty() {
            diff.defer_rejections();
        }

        diff.fill([removals, updates, additions], bytes_max);
        diff
    }

    /// Refuses the additions beyond a pod agent's limit. The other changes are still stored.
    pub(super) fn apply_pod_limit(&mut self, mut stored: BTreeSet<InstanceKey>) {
        for change in &self.changes {
            if let InstanceChange::Remove(key) = change {
                stored.remove(key);
            }
        }

        self.changes.retain(|change| {
            let InstanceChange::Put(instance) = change else { return true };
            let key = instance.definition.key();

            let fits = stored.len() < POD_INSTANCES_MAX || stored.contains(&key);
            if fits {
                stored.insert(key);
            } else {
                self.refused.push((key, InstanceRefusal::PodLimit));
            }
            fits
        });
    }

    /// Uses the rest of the turn for changed outputs, so that they never delay a change of health.
    pub(super) fn add_outputs<'a>(
        &mut self,
        report: &InstanceReport,
        stored_outputs: impl Fn(&InstanceKey) -> Option<&'a CheckOutputs>,
        bytes_max: usize,
    ) {
        if self.is_incomplete {
            return;
        }

        let changed: BTreeSet<_> = self.changes.iter().map(InstanceChange::key).collect();
        let refused: BTreeSet<_> = self.refused.iter().map(|(key, _)| key).collect();
        let mut bytes: usize = self.changes.iter().map(InstanceChange::size).sum();

        for (key, reported) in report.instances.iter().filter(|(key, _)| !refused.contains(key)) {
            // A change to an instance deletes its outputs.
            let stored = if changed.contains(key) { None } else { stored_outputs(key) };
            if *stored.unwrap_or(&CheckOutputs::default()) == reported.outputs {
                continue;
            }

            let change = InstanceChange::SetOutputs(key.clone(), reported.outputs.clone());
            bytes += change.size();
            if bytes > bytes_max || self.changes.len() >= CHANGES_PER_UPDATE_MAX {
                self.is_incomplete = true;
                return;
            }
            self.changes.push(change);
        }
    }

    /// Leaves the instances that exceed a limit to the next report, because a removal may make room for them.
    fn defer_rejections(&mut self) {
        let count = self.refused.len();
        self.refused.retain(|(_, refusal)| !matches!(refusal, InstanceRefusal::Rejected(_)));
        self.is_incomplete |= self.refused.len() < count;
    }

    /// Takes changes from each list in turn, so that many registrations do not delay a change of health.
    fn fill(&mut self, lists: [Vec<InstanceChange>; 3], bytes_max: usize) {
        let mut ranked: Vec<_> = lists.into_iter().flat_map(|list| list.into_iter().enumerate()).collect();
        ranked.sort_by_key(|(position, _)| *position);

        let mut bytes = 0;
        for (_, change) in ranked {
            bytes += change.size();
            if bytes > bytes_max && !self.changes.is_empty() {
                self.is_incomplete = true;
                return;
            }
            self.changes.push(change);
        }
    }
}

/// Checks the token only for a new or changed definition, because an instance outlives its token.
fn authorized_change(
    stored: Option<&Instance>,
    reported: &ReportedInstance,
    check: &impl RegistrationCheck,
) -> Result<Option<InstanceChange>, InstanceRefusal> {
    let definition = &reported.instance.definition;
    if reported.is_address_unusable {
        return Err(InstanceRefusal::NoUsableAddress(definition.port));
    }

    let replaced = stored.map(|stored| &stored.definition);
    if replaced != Some(definition) {
        check.authorize(reported.secret.as_ref(), definition, replaced)?;
    }

    smallest_change(stored, &reported.instance, check)
}

fn smallest_change(
    stored: Option<&Instance>,
    target: &Instance,
    check: &impl RegistrationCheck,
) -> Result<Option<InstanceChange>, InstanceRefusal> {
    if stored == Some(target) {
        return Ok(None);
    }

    if stored.is_some_and(|stored| differs_only_in_status(stored, target)) {
        let statuses = target.checks.iter().map(|check| check.status).collect();
        return Ok(Some(InstanceChange::SetStatuses(target.definition.key(), statuses)));
    }

    check.admit(target)?;
    Ok(Some(InstanceChange::Put(Box::new(target.clone()))))
}

fn differs_only_in_status(stored: &Instance, target: &Instance) -> bool {
    let stored_checks = stored.checks.iter().map(|check| (&check.id, &check.name, check.kind));
    let target_checks = target.checks.iter().map(|check| (&check.id, &check.name, check.kind));

    stored.definition == target.definition && stored_checks.eq(target_checks)
}

/// Keeps the stored definition, and corrects its health. The agent now checks only the refused definition. Those results
/// apply if both definitions describe the same usable listener. Otherwise the stored instance becomes critical.
fn change_after_refusal(
    stored: &Instance,
    refused: &ReportedInstance,
    check: &impl RegistrationCheck,
) -> Option<InstanceChange> {
    let old = &stored.definition;
    let new = &refused.instance.definition;
    let is_same_listener =
        old.service == new.service && old.kind == new.kind && old.address == new.address && old.port == new.port;
    let is_usable = is_same_listener && !refused.is_address_unusable;
    let status = if is_usable { refused.instance.status() } else { CheckStatus::Critical };

    let mut corrected = stored.clone();
    corrected.checks.iter_mut().for_each(|check| check.status = status);
    if corrected.status() != status {
        let id = "refused-redefinition".into();
        corrected.checks.push(Check { id, name: "Refused redefinition".into(), kind: CheckKind::Alias, status });
    }

    // An instance without room for that check cannot show its health, so it is removed.
    smallest_change(Some(stored), &corrected, check).unwrap_or_else(|_| Some(InstanceChange::Remove(old.key())))
}

#[cfg(test)]
mod tests;
