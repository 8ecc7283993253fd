//! Checks the CRLs and revoked leaves that emulated agents receive, either complete or as deltas.

use std::sync::{Mutex, MutexGuard, PoisonError};

use carrack_authority::id::Serial;
use carrack_proto::{
    agent::follow_response::Update,
    convert::{
        agent::{bundle_from_wire, revoked_from_wire},
        crl::crl_from_wire,
    },
    lists::{ListReceiver, ReceivedList},
};

/// Maximum number of agents that rebuild and verify their lists with a real agent's code. The others discard each
/// update, because real agents do that work on their own hosts, and these share their cores with the servers.
const VERIFYING_AGENTS_MAX: usize = 20;

/// Tracks the delivery of one revocation at a time to all streams.
#[derive(Default)]
pub(crate) struct ListTracker(Mutex<ListProgress>);

#[derive(Default)]
struct ListProgress {
    verifying_agents: usize,
    expected: Option<Serial>,
    delivery: ListDelivery,
}

/// The totals of all streams for one revocation.
#[derive(Clone, Copy, Default)]
pub(crate) struct ListDelivery {
    /// The encoded size of the updates, without the framing of gRPC, HTTP/2 and TLS.
    pub(crate) bytes: usize,
    pub(crate) updates: usize,
    /// The number of updates that consisted of deltas.
    pub(crate) deltas: usize,
    /// The number of lists in which a verifying agent has found the revoked serial number.
    confirmations: usize,
}

impl ListTracker {
    /// Resets the totals before `serial` is revoked.
    pub(crate) fn expect(&self, serial: Serial) {
        let mut progress = self.progress();
        progress.expected = Some(serial);
        progress.delivery = ListDelivery::default();
    }

    /// Returns the totals if all `agents` have received both lists, and the verifying agents have found the revocation.
    pub(crate) fn delivery(&self, agents: usize) -> Option<ListDelivery> {
        let ListProgress { verifying_agents, delivery, .. } = *self.progress();
        let is_complete = delivery.updates >= 2 * agents && delivery.confirmations >= 2 * verifying_agents;
        is_complete.then_some(delivery)
    }

    /// Returns a receiver if the calling stream is to verify its lists.
    pub(super) fn assign_receiver(&self) -> Option<ListReceiver> {
        let mut progress = self.progress();
        if progress.verifying_agents == VERIFYING_AGENTS_MAX {
            return None;
        }

        progress.verifying_agents += 1;
        Some(ListReceiver::default())
    }

    /// Counts an update of a list, and ignores all other updates.
    pub(super) fn count(&self, update: &Update) {
        let is_delta = match update {
            Update::List(list) => !list.deltas.is_empty(),
            Update::Crl(_) | Update::Revoked(_) => false,
            _ => return,
        };
        let bytes = update.encoded_len();

        let delivery = &mut self.progress().delivery;
        delivery.bytes += bytes;
        delivery.updates += 1;
        delivery.deltas += usize::from(is_delta);
    }

    /// Decodes or rebuilds a list, and searches it for the expected revocation. A mismatch fails the benchmark.
    pub(super) fn verify(&self, receiver: &mut ListReceiver, update: &Update) -> anyhow::Result<()> {
        if let Update::Bundle(bundle) = update {
            receiver.set_bundle(&bundle_from_wire(bundle.clone())?);
        }

        let list = match update {
            Update::List(list) => receiver.receive(list)?,
            Update::Crl(crl) => ReceivedList::Crl(crl_from_wire(crl)?),
            Update::Revoked(revoked) => ReceivedList::Revoked(revoked_from_wire(revoked)?),
            _ => return Ok(()),
        };

        let expected = self.progress().expected;
        if expected.is_some_and(|serial| lists_serial(&list, &serial)) {
            self.progress().delivery.confirmations += 1;
        }
        Ok(())
    }

    fn progress(&self) -> MutexGuard<'_, ListProgress> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn lists_serial(list: &ReceivedList, serial: &Serial) -> bool {
    match list {
        ReceivedList::Revoked(revoked) => revoked.leaves.contains_key(serial),
        ReceivedList::Crl(crl) => {
            // DER omits leading zeros.
            let octets: Vec<u8> = serial.0.into_iter().skip_while(|octet| *octet == 0).collect();
            crl.der.as_bytes().windows(octets.len()).any(|window| window == octets)
        }
    }
}
