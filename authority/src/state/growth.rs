//! Which commands make the state larger for good. Where disks are nearly full they are refused, and the others go on.

use super::State;
use crate::{command::Command, id::Revision};

impl State {
    /// Whether a command adds a leaf, or something else that stays until it is deleted. One that replaces a record needs room until the next
    /// snapshot alone, and may be what takes a permission away. Servers, their certificates, issuers and roots always go on.
    pub fn adds_record(&self, command: &Command) -> bool {
        let is_new = |expected: &Revision| *expected == Revision::default();
        match command {
            Command::RecordIssuance(_)
            | Command::RecordNamedIssuance { .. }
            | Command::NoteFlows(_)
            | Command::CreateAgentToken(_)
            | Command::AdmitAgent { .. } => true,
            Command::PutToken { expected, .. }
            | Command::PutPolicy { expected, .. }
            | Command::PutRole { expected, .. }
            | Command::PutAuthMethod { expected, .. }
            | Command::PutBindingRule { expected, .. }
            | Command::PutFederatedBundle { expected, .. }
            | Command::PutIntention { expected, .. }
            | Command::PutServiceNames { expected, .. } => is_new(expected),
            Command::PutServiceIntentions { destination, .. } => !self.intentions.has_destination(destination),
            _ => false,
        }
    }
}
