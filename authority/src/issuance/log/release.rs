//! Releases leaves, which ends their use before they expire, and tracks the pods that node agents have served.

use std::sync::Arc;

use super::{IssuanceLog, IssuanceRecord, RELEASED, ServedPod};
use crate::id::Serial;

impl IssuanceLog {
    /// Ends the use of a leaf. Returns whether the leaf was current.
    pub(crate) fn release(&mut self, serial: &Serial) -> bool {
        let Some(record) = self.find(serial).filter(|record| record.superseded_by.is_none()) else { return false };
        self.supersede(record.sequence, RELEASED);
        true
    }

    /// Records the pod of a leaf, and releases the pod's earlier leaves for the same identity. Returns `false`, and
    /// changes nothing, if the leaf is not current or already has a pod.
    pub(crate) fn assign_pod(&mut self, sequence: u64, pod: &Arc<ServedPod>) -> bool {
        let Some(record) = self.records.find(sequence) else { return false };
        if record.superseded_by.is_some() || self.pods.contains_key(&sequence) {
            return false;
        }

        let replaced = self.for_pod(pod).find(|earlier| earlier.issuance.identity == record.issuance.identity);
        if let Some(serial) = replaced.map(|earlier| earlier.issuance.serial) {
            self.release(&serial);
        }

        self.pods.insert(sequence, pod.clone());
        self.by_pod.insert((pod.clone(), sequence));
        true
    }

    pub(super) fn forget_pod(&mut self, sequence: u64) {
        if let Some(pod) = self.pods.remove(&sequence) {
            self.by_pod.remove(&(pod, sequence));
        }
    }

    /// Returns the pod to which a node's agent has served a current leaf.
    pub fn pod_of(&self, sequence: u64) -> Option<&Arc<ServedPod>> {
        self.pods.get(&sequence)
    }

    /// Returns the sequence number and the pod of each current leaf that a node's agent has served, in order.
    pub fn served_pods(&self) -> impl Iterator<Item = (u64, &Arc<ServedPod>)> {
        self.pods.iter().map(|(sequence, pod)| (*sequence, pod))
    }

    /// Returns the current leaves that node agents have served to a pod: at most one for each identity.
    pub fn for_pod<'a>(&'a self, pod: &Arc<ServedPod>) -> impl Iterator<Item = &'a IssuanceRecord> + use<'a> {
        let entries = self.by_pod.range((pod.clone(), 0)..=(pod.clone(), u64::MAX));
        entries.filter_map(|(_, sequence)| self.records.find(*sequence))
    }
}
