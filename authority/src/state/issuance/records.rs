//! Converts this part's tables to and from snapshot records, and compares them for the audit log.

use std::sync::Arc;

use super::IssuanceState;
use crate::{
    id::Serial,
    issuance::{InternedKeys, IssuanceLog, RestoreJobResult, ServedPod, trust::JwtKey},
    roots::party::PartyId,
    state::{
        InvalidSnapshot, StateHead, StateRecord,
        differences::{Differences, Subject},
        records::{
            contradiction, ensure_unique,
            sections::{Section, Sections},
        },
    },
    x509::leaf_name::leaf_names,
};

/// The temporary data of an issuance log that is being restored. The facts about its leaves wait here for the indexes.
#[derive(Default)]
pub(in crate::state) struct PendingIssuances {
    pub(in crate::state) keys: InternedKeys,
    pub(in crate::state) revoked: Vec<Serial>,
    pods: Vec<(u64, Arc<ServedPod>)>,
    gone: Vec<(u64, PartyId)>,
}

impl IssuanceState {
    /// Omits the issuance records up to `sequence`.
    pub(in crate::state) fn list_records<'a>(&'a self, sections: &mut Sections<'a>, sequence: u64) {
        let Self { issuers, issuer_requests, remote_issuers, issuances, named_services, jwt_keys } = self;

        sections.add(Section::Issuers, issuers.values().cloned().map(StateRecord::Issuer));
        sections.add(Section::IssuerRequests, issuer_requests.values().cloned().map(StateRecord::IssuerRequest));
        sections.add(Section::LeafNames, issuances.named().map(StateRecord::for_leaf_names));
        sections.add(Section::Issuances, issuances.after(sequence).cloned().map(StateRecord::Issuance));
        sections.add(Section::RemoteIssuers, remote_issuers.values().cloned().map(StateRecord::RemoteIssuer));
        sections.add(Section::NamedServices, named_services.all().cloned().map(StateRecord::for_assigned_names));
        sections.add(Section::JwtKeys, jwt_keys.values().cloned().map(StateRecord::JwtKey));

        let pods = issuances.served_pods().map(|(sequence, pod)| StateRecord::LeafPod(sequence, pod.clone()));
        sections.add(Section::LeafPods, pods);

        let gone =
            issuances.gone_leaves().map(|(record, holder)| StateRecord::GoneLeaf(record.sequence, holder.clone()));
        sections.add(Section::GoneLeaves, gone);
    }

    pub(in crate::state) fn load_head(&mut self, head: &StateHead) {
        self.issuances = IssuanceLog::with_head(head.issuance_head, head.issuance_length);
    }

    pub(in crate::state) fn load_record(
        &mut self,
        record: StateRecord,
        pending: &mut PendingIssuances,
    ) -> Result<(), InvalidSnapshot> {
        match record {
            StateRecord::Issuer(issuer) => ensure_unique("an issuer", self.issuers.insert(issuer.id, issuer)),
            StateRecord::IssuerRequest(request) => {
                ensure_unique("an issuer request", self.issuer_requests.insert(request.node, request))
            }
            StateRecord::Issuance(record) => Ok(self.issuances.restore(record, &mut pending.keys)?),
            StateRecord::RemoteIssuer(issuer) => {
                ensure_unique("an issuer of another datacenter", self.remote_issuers.insert(issuer.id, issuer))
            }
            StateRecord::NamesOfIssuance(sequence, names) => {
                self.load_record(StateRecord::LeafNames(sequence, leaf_names(&names)), pending)
            }
            StateRecord::LeafNames(sequence, names) => {
                let former = self.issuances.restore_names(sequence, names);
                ensure_unique("the DNS name list of an issuance record", former.then_some(()))
            }
            StateRecord::LeafPod(sequence, pod) => {
                pending.pods.push((sequence, pod));
                Ok(())
            }
            StateRecord::GoneLeaf(sequence, holder) => {
                pending.gone.push((sequence, holder));
                Ok(())
            }
            StateRecord::ServiceNames(record) => {
                self.load_record(StateRecord::AssignedNames(Arc::new((&*record).into())), pending)
            }
            StateRecord::AssignedNames(record) => {
                let former = self.named_services.find_by_key(record.key()).cloned();
                self.named_services.put(record);
                ensure_unique("the DNS name list of a service", former)
            }
            StateRecord::JwtKey(key) => {
                ensure_unique("a JWT-SVID signing key", self.jwt_keys.insert(JwtKey::key_of(&key.public_key.id), key))
            }
            _ => unreachable!("`State::put_record` passes each record to its owner"),
        }
    }

    /// Completes the issuance log after the last record of a snapshot.
    pub(in crate::state) fn finish_loading(
        &mut self,
        pending: PendingIssuances,
        results: Vec<RestoreJobResult>,
    ) -> Result<(), InvalidSnapshot> {
        self.issuances.finish_restore(results)?;

        for serial in &pending.revoked {
            self.issuances.note_revoked(serial);
        }

        for (sequence, pod) in pending.pods {
            if !self.issuances.assign_pod(sequence, &pod) {
                return Err(contradiction(
                    format!("the pod of issuance record {sequence}"),
                    "the record is not current, or already has a pod",
                ));
            }
        }

        for (sequence, holder) in pending.gone {
            if !self.issuances.mark_gone(sequence, &holder) {
                return Err(contradiction(
                    format!("the destroyed holder of issuance record {sequence}"),
                    "the record is not current, or already has such a holder",
                ));
            }
        }
        Ok(())
    }

    pub(in crate::state) fn compare(&self, after: &Self, differences: &mut Differences) {
        let both = [self, after];

        differences.table(Subject::Issuers, both.map(|part| &part.issuers), StateRecord::Issuer);
        differences.table(Subject::RemoteIssuers, both.map(|part| &part.remote_issuers), StateRecord::RemoteIssuer);
        differences.table(
            Subject::NamedServices,
            both.map(|part| &part.named_services.by_key),
            StateRecord::for_assigned_names,
        );
        differences.table(Subject::JwtKeys, both.map(|part| &part.jwt_keys), StateRecord::JwtKey);

        for (sequence, holder) in after.issuances.gone_since(&self.issuances) {
            let record = |holder| StateRecord::GoneLeaf(sequence, holder);
            differences.value(Subject::GoneLeaves, [None, Some(holder.clone())], record);
        }
    }
}
