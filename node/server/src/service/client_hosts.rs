//! Distinguishes the hosts of programs without an agent, which can have the same host name and directory.
//!
//! A host's ID is appended to the program's slot and name. A stored slot may lack the ID, and the ID changes with the
//! host's hardware, so a program takes over the records that it had before.

use carrack_authority::{
    Command, State,
    id::Serial,
    issuance::{Holder, Issuance, SLOT_BYTES_MAX},
    revocation::crl::subscriber::SubscriberId,
    roots::party::PartyId,
    spiffe::Name,
    text::redacted::Redacted,
};
use carrack_base::log;
use carrack_client::ca::ClientHost;
use carrack_ports::error_chain::format_chain;
use sha2::{Digest as _, Sha256};

use super::ServiceError;
use crate::{agent_feed::party_reports, context::ServerContext, reconciler::propose};

/// The length of the digest that replaces a slot which has no room for a host's ID.
const SLOT_DIGEST_DIGITS: usize = 32;

/// A validated [`ClientHost`].
pub struct Host {
    id: String,
    previous_leaf: Option<Serial>,
}

impl Host {
    pub fn parse(host: &ClientHost) -> Result<Self, ServiceError> {
        if !ClientHost::is_valid_id(&host.id) {
            return Err(ServiceError::Invalid(format!(
                "Host.ID must be {} lowercase hexadecimal digits",
                ClientHost::ID_DIGITS
            )));
        }

        let previous_leaf = host.previous_serial_number.as_deref().map(str::parse).transpose().map_err(|_| {
            ServiceError::Invalid("Host.PreviousSerialNumber must be 20 pairs of hexadecimal digits".into())
        })?;

        Ok(Self { id: host.id.clone(), previous_leaf })
    }

    pub fn slot(&self, requested: &str) -> String {
        slot_on_host(requested, &self.id)
    }

    /// Stops counting the leaf that `issued` replaces as in use, if that leaf is in an earlier slot of the program.
    pub async fn release_previous_leaf(&self, server: &ServerContext, requested_slot: &str, issued: &Issuance) {
        let Some(serial) = self.replaced_leaf(&server.replica.state().state, requested_slot, issued) else { return };

        // The client must still receive its new certificate, which is already recorded.
        if let Err(error) =
            propose(&server.replica, Command::Release { logins: Vec::new(), leaves: vec![serial] }).await
        {
            let error = format_chain(&*error);
            log::warn!(%serial, %error, "cannot release a replaced certificate; it counts as in use until it expires");
        }
    }

    fn replaced_leaf(&self, state: &State, requested_slot: &str, issued: &Issuance) -> Option<Serial> {
        let log = state.issuance().log();
        let previous = self.previous_leaf.and_then(|serial| log.find(&serial));

        // An emptied directory has no previous leaf, but it may have used the slot without an ID.
        let previous_id = previous.and_then(|previous| host_id_in(&previous.issuance.holder.slot));
        let slot = previous_id.map_or_else(|| requested_slot.to_owned(), |id| slot_on_host(requested_slot, id));
        if *issued.holder.slot == slot {
            return None;
        }

        // The token and the identity must match, as they do when a leaf supersedes another.
        let current = log.current_of(&Holder { id: issued.holder.id.clone(), slot: slot.into() }, &issued.identity)?;
        let is_of_other_host = previous.is_some_and(|previous| previous.sequence != current.sequence);
        (!is_of_other_host).then_some(current.issuance.serial)
    }

    /// Returns the IDs that the program may have had before, starting with the more recent one.
    fn previous_program_ids(&self, state: &State, service: &Name, name: &str) -> Vec<SubscriberId> {
        let previous = self.previous_leaf.and_then(|serial| state.issuance().log().find(&serial));
        let previous_id = previous.and_then(|previous| host_id_in(&previous.issuance.holder.slot));

        let names = previous_id.map(|id| with_host_id(name, id)).into_iter().chain([name.to_owned()]);
        names.map(|name| SubscriberId::for_service(service, &name)).collect()
    }
}

/// Returns the ID of a program, after moving its records to that ID. The caller checks `service:write`.
pub async fn identify_program(
    server: &ServerContext,
    service: &Name,
    name: &str,
    host: Option<&ClientHost>,
) -> Result<SubscriberId, ServiceError> {
    let Some(host) = host else { return Ok(SubscriberId::for_service(service, name)) };
    let host = Host::parse(host)?;
    let state = server.replica.state().state.clone();

    let id = SubscriberId::for_service(service, &with_host_id(name, &host.id));
    if state.has_program(&id) {
        return Ok(id);
    }

    let mut previous_ids = host.previous_program_ids(&state, service, name).into_iter();
    if let Some(from) = previous_ids.find(|previous| state.has_program(previous)) {
        party_reports::rename_program(server, from, id.clone()).await.map_err(|error| {
            ServiceError::Unavailable(format!("cannot rename the program: {}", format_chain(&*error)))
        })?;
    }
    Ok(id)
}

/// Completes a program's ID that omits the host's ID. Other IDs are unchanged.
pub fn complete_program_id(state: &State, id: SubscriberId) -> Result<SubscriberId, ServiceError> {
    if state.has_program(&id) {
        return Ok(id);
    }

    let prefix = format!("{id}:");
    let programs = state.roots().parties().programs_with_prefix(prefix.clone());
    let mut matching = programs.filter_map(|party| match &party.id {
        PartyId::Program(candidate) if ClientHost::is_valid_id(&candidate.0[prefix.len()..]) => Some(candidate),
        _ => None,
    });

    match (matching.next(), matching.next()) {
        (None, _) => Ok(id),
        (Some(only), None) => Ok(only.clone()),
        (Some(first), Some(second)) => Err(ServiceError::Invalid(format!(
            "several hosts run the program `{}`, such as {first} and {second}; name one by its complete ID",
            Redacted::new(&id.0)
        ))),
    }
}

fn with_host_id(name: &str, host_id: &str) -> String {
    format!("{name}:{host_id}")
}

fn host_id_in(slot: &str) -> Option<&str> {
    ClientHost::split_slot(slot).1
}

fn slot_on_host(requested: &str, host_id: &str) -> String {
    let slot = with_host_id(requested, host_id);
    if slot.len() <= SLOT_BYTES_MAX {
        return slot;
    }

    let digest = format!("{:x}", Sha256::digest(requested));
    with_host_id(&digest[..SLOT_DIGEST_DIGITS], host_id)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slot_of_any_length_keeps_its_host_id() {
        for requested in ["debian:/etc/certs".to_owned(), "x".repeat(SLOT_BYTES_MAX)] {
            let slot = slot_on_host(&requested, "0123456789ab");

            assert!(slot.len() <= SLOT_BYTES_MAX, "{slot}");
            assert_eq!((host_id_in(&requested), host_id_in(&slot)), (None, Some("0123456789ab")));
        }
    }
}
