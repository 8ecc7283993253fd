//! The age recipients to which secrets are sealed: the servers, and the operator's recovery keys.

use std::collections::BTreeSet;

use super::ClusterState;
use crate::{
    cluster::member::RECIPIENT_BYTES_MAX,
    id::NodeId,
    outcome::Rejection,
    roots::root::{RECIPIENT_SEPARATOR, RECOVERY_RECIPIENTS_MAX, SEALED_KEY_BYTES_MAX, SealedKey, recovery_recipients},
    state::{ApplyContext, check},
};

impl ClusterState {
    /// Returns the age recipients of the operator's recovery keys.
    pub fn recovery_recipients(&self) -> impl Iterator<Item = &str> {
        recovery_recipients(self.identity.as_ref().and_then(|cluster| cluster.recovery.as_deref()))
    }

    /// Returns the age recipients that Kubernetes reviewer tokens must be sealed to.
    pub fn reviewer_token_recipients(&self) -> Vec<String> {
        let recovery = self.recovery_recipients();
        self.members().map(|member| member.sealing_recipient.as_str()).chain(recovery).map(str::to_owned).collect()
    }

    /// Returns the node ID and encryption recipient of each registered server. A sealed (encrypted) CA key must be
    /// encrypted to exactly these recipients. A leaving server is included until it is removed.
    pub fn sealing_slots(&self) -> Vec<(NodeId, String)> {
        self.members.values().map(|member| (member.node, member.sealing_recipient.clone())).collect()
    }

    pub(in crate::state) fn check_recipients(&self, sealed: &SealedKey) -> Result<(), Rejection> {
        let recovery = self.identity.as_ref().and_then(|cluster| cluster.recovery.as_ref());
        let is_exact = sealed.slots == self.sealing_slots() && sealed.recovery.as_ref() == recovery;
        if is_exact { Ok(()) } else { Err(Rejection::WrongRecipients) }
    }

    /// Returns whether the recipients have changed.
    pub(in crate::state) fn replace_recovery_recipients(
        &mut self,
        change: &mut ApplyContext,
        recipients: &BTreeSet<String>,
    ) -> Result<bool, Rejection> {
        let list = Vec::from_iter(recipients.iter().map(String::as_str));
        check_recovery_recipients(&list)?;
        if let Some(member) = self.members().find(|member| recipients.contains(&member.sealing_recipient)) {
            let reason = format!("it is the key of server {}; generate a separate key with `age-keygen`", member.name);
            return Err(check::invalid("a recovery recipient", reason));
        }

        let has_changed = !self.recovery_recipients().eq(list.iter().copied());
        if has_changed {
            self.change_cluster(change, |cluster| cluster.recovery = Some(list.join(RECIPIENT_SEPARATOR)));
        }
        Ok(has_changed)
    }
}

pub(in crate::state) fn check_recovery_recipients(recipients: &[&str]) -> Result<(), Rejection> {
    if recipients.is_empty() || recipients.iter().any(|key| key.is_empty() || key.contains(RECIPIENT_SEPARATOR)) {
        return Err(check::invalid("the list of recovery recipients", "it must contain one or more age public keys"));
    }
    check::at_most("recovery recipients", recipients.len(), RECOVERY_RECIPIENTS_MAX)?;
    recipients.iter().try_for_each(|recipient| check::text("recovery recipient", recipient, RECIPIENT_BYTES_MAX))
}

pub(in crate::state) fn check_sealed_key(sealed: &SealedKey) -> Result<(), Rejection> {
    check::der("the sealed key", &sealed.ciphertext, SEALED_KEY_BYTES_MAX)
}
