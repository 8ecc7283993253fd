//! Marks the leaves of destroyed hosts as unused. Unlike a release, a mark is removed if the host reconnects after all.

use imbl::ordmap::DiffItem;

use super::{IssuanceLog, IssuanceRecord};
use crate::roots::party::PartyId;

impl IssuanceLog {
    /// Returns `false`, and changes nothing, if the leaf is not current or is already marked.
    pub(crate) fn mark_gone(&mut self, sequence: u64, holder: &PartyId) -> bool {
        let Some(record) = self.records.find(sequence) else { return false };
        if record.superseded_by.is_some() || self.gone.contains_key(&sequence) {
            return false;
        }

        if !self.revoked.contains(&sequence) {
            self.counts.entry(record.issuance.issuer).or_default().gone += 1;
        }

        self.gone.insert(sequence, holder.clone());
        self.by_gone_holder.insert((holder.clone(), sequence));
        true
    }

    pub(crate) fn unmark_gone(&mut self, sequence: u64) {
        let Some(holder) = self.gone.remove(&sequence) else { return };
        self.by_gone_holder.remove(&(holder, sequence));

        let record = self.records.find(sequence).expect("a mark is removed before its record");
        if !self.revoked.contains(&sequence) {
            self.counts.entry(record.issuance.issuer).or_default().gone -= 1;
        }
    }

    /// Returns each marked leaf with its holder, in order.
    pub fn gone_leaves(&self) -> impl Iterator<Item = (&IssuanceRecord, &PartyId)> {
        self.gone.iter().filter_map(|(sequence, holder)| Some((self.records.find(*sequence)?, holder)))
    }

    /// Returns the marked leaves of one holder, in order.
    pub fn gone_leaves_of<'a>(&'a self, holder: &PartyId) -> impl Iterator<Item = &'a IssuanceRecord> + use<'a> {
        let entries = self.by_gone_holder.range((holder.clone(), 0)..=(holder.clone(), u64::MAX));
        entries.filter_map(|(_, sequence)| self.records.find(*sequence))
    }

    /// Returns the sequence numbers and holders of the marks that an `earlier` version of the log lacks.
    pub(crate) fn gone_since<'a>(&'a self, earlier: &'a Self) -> impl Iterator<Item = (u64, &'a PartyId)> {
        earlier.gone.diff(&self.gone).filter_map(|change| match change {
            DiffItem::Add(sequence, holder) => Some((*sequence, holder)),
            DiffItem::Update { .. } | DiffItem::Remove(..) => None,
        })
    }
}
