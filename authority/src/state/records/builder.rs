//! Rebuilds a state one record at a time, so that a snapshot is never in memory both as records and as a state.

use super::{InvalidSnapshot, StateHead, StateRecord, contradiction};
use crate::{
    issuance::{InternedKeys, RestoreJob, RestoreJobResult},
    state::{State, issuance::records::PendingIssuances},
};

/// The highest counter value accepted from a snapshot. No real counter reaches it, and incrementing it cannot overflow.
const COUNTER_MAX: u64 = u64::MAX / 2;

/// A state that is being restored from snapshot records.
#[derive(Default)]
pub struct StateBuilder {
    /// `None` until the header record has arrived.
    state: Option<State>,
    pending: PendingIssuances,
}

impl StateBuilder {
    /// Adds the next record. The builder must be discarded after an error.
    pub fn push(&mut self, record: StateRecord) -> Result<(), InvalidSnapshot> {
        if let Some(state) = &mut self.state {
            return state.put_record(record, &mut self.pending);
        }

        let StateRecord::Head(head) = record else { return Err(InvalidSnapshot::NoHead) };
        let counters = [head.next_node.0, head.mesh_activation, head.server_activation, head.issuance_length];
        if let Some(last) = counters.into_iter().find(|counter| *counter > COUNTER_MAX) {
            return Err(contradiction("the snapshot header", format!("the counter {last} exceeds {COUNTER_MAX}")));
        }

        self.state = Some(State::from_head(&head));
        Ok(())
    }

    /// Returns the work that remains after the last record. The jobs may run concurrently.
    pub fn jobs(&mut self) -> Vec<RestoreJob> {
        // Free the interned keys first, so that the indexes can reuse their memory.
        self.pending.keys = InternedKeys::default();

        let Some(state) = &self.state else { return Vec::new() };
        state.issuance.log().restore_jobs()
    }

    /// Runs the checks that need all records, and returns the state.
    ///
    /// # Panics
    /// Panics if `results` lacks the result of one of the [jobs](Self::jobs).
    pub fn finish(self, results: Vec<RestoreJobResult>) -> Result<State, InvalidSnapshot> {
        let mut state = self.state.ok_or(InvalidSnapshot::NoHead)?;
        state.issuance.finish_loading(self.pending, results)?;
        state.revisions.rebuild_uppercase_revisions(&state.access);

        state.catalog.check_loaded()?;
        if let Some(sequence) = state.issuance.log().names_without_record() {
            return Err(contradiction(
                format!("the DNS name list of issuance record {sequence}"),
                "the issuance record does not exist",
            ));
        }
        if state.cluster.identity().is_none() && state.to_records().nth(1).is_some() {
            return Err(contradiction(
                "a missing datacenter record",
                "the snapshot contains other records, which require a datacenter record",
            ));
        }
        Ok(state)
    }
}

impl State {
    fn from_head(head: &StateHead) -> Self {
        let mut state = Self { index: head.index, ..Self::default() };

        state.cluster.load_head(head);
        state.roots.load_head(head);
        state.issuance.load_head(head);
        state.access.load_head(head);
        state
    }

    /// Passes a record to the part that owns it.
    fn put_record(&mut self, record: StateRecord, pending: &mut PendingIssuances) -> Result<(), InvalidSnapshot> {
        match &record {
            StateRecord::Head(_) => Err(InvalidSnapshot::SecondHead),

            StateRecord::Cluster(_)
            | StateRecord::Member(_)
            | StateRecord::RemovedMember(_)
            | StateRecord::JoinToken(_)
            | StateRecord::ProvenNode(..)
            | StateRecord::ProvenPod(..)
            | StateRecord::AgentSettings(_)
            | StateRecord::AgentTokenPod(..)
            | StateRecord::Primary(_)
            | StateRecord::Agent(_)
            | StateRecord::AgentToken(_)
            | StateRecord::JoinTokenBy(..)
            | StateRecord::AdmittedBy(..)
            | StateRecord::RemovedBy(..)
            | StateRecord::Reader(..)
            | StateRecord::Clock(_)
            | StateRecord::SupersededBy(_)
            | StateRecord::JoinSecrets(_)
            | StateRecord::PrimaryHalted(_) => self.cluster.load_record(&self.federation, record),

            StateRecord::Datacenter(_)
            | StateRecord::FederationToken(_)
            | StateRecord::ReplicationProgress(..)
            | StateRecord::ServersOf(..)
            | StateRecord::ForbiddenPromotion(_)
            | StateRecord::ReplacedServerCa(_)
            | StateRecord::FederatedBundle(_) => self.federation.load_record(record),

            StateRecord::Root(..)
            | StateRecord::Acknowledgement(_)
            | StateRecord::Rotation(_)
            | StateRecord::LastRotation(_)
            | StateRecord::RolledBack(_)
            | StateRecord::Fence(_)
            | StateRecord::TaintedRoot(_)
            | StateRecord::RotationProgress(..)
            | StateRecord::PendingActivation(_)
            | StateRecord::RotationPeriod(_)
            | StateRecord::LeafLifetimes(_)
            | StateRecord::WrittenCaConfig(_)
            | StateRecord::ExternalProvider(_)
            | StateRecord::CredentialHistory(_)
            | StateRecord::CredentialHolders(_)
            | StateRecord::RequestedRoot(_)
            | StateRecord::BundleVersion(_)
            | StateRecord::BannedRootKey(_)
            | StateRecord::FormerServerRoot(_)
            | StateRecord::SuccessionKey(_)
            | StateRecord::UnloggedRoot(_)
            | StateRecord::PartnerPolling(_)
            | StateRecord::CrossSignature(_)
            | StateRecord::RootWarning(..)
            | StateRecord::MeshTrust(_)
            | StateRecord::Party(_)
            | StateRecord::PartyDetails(..)
            | StateRecord::KeyRemoval(..)
            | StateRecord::TrustRemoval(..)
            | StateRecord::ProxyReport(..) => self.roots.load_record(&self.cluster, &self.federation, record),

            StateRecord::Issuer(_)
            | StateRecord::IssuerRequest(_)
            | StateRecord::Issuance(_)
            | StateRecord::RemoteIssuer(_)
            | StateRecord::NamesOfIssuance(..)
            | StateRecord::LeafNames(..)
            | StateRecord::LeafPod(..)
            | StateRecord::GoneLeaf(..)
            | StateRecord::ServiceNames(_)
            | StateRecord::AssignedNames(_)
            | StateRecord::JwtKey(_) => self.issuance.load_record(record, pending),

            StateRecord::Token(_)
            | StateRecord::LoginSubject(..)
            | StateRecord::Annotations(..)
            | StateRecord::TokenSecretKey(_)
            | StateRecord::Migration(_)
            | StateRecord::PodBundle(..)
            | StateRecord::Imported(..)
            | StateRecord::Policy(_)
            | StateRecord::HiddenToken(_)
            | StateRecord::Intention(_)
            | StateRecord::Role(_)
            | StateRecord::AuthMethod(_)
            | StateRecord::BindingRule(_)
            | StateRecord::SourceOrder(..)
            | StateRecord::Flow(_)
            | StateRecord::PortFlow(_)
            | StateRecord::DroppedTraffic(..)
            | StateRecord::Login(..)
            | StateRecord::LoginAgent(..)
            | StateRecord::DueLogin(_)
            | StateRecord::Person(_)
            | StateRecord::Creator(..)
            | StateRecord::OneTimeTokenCreator(..)
            | StateRecord::Acme(_) => self.access.load_record(record),

            StateRecord::Revocation(revocation) => {
                pending.revoked.push(revocation.serial);
                self.revocation.load_record(record)
            }
            StateRecord::RevokedIssuer(_)
            | StateRecord::CompromisedServer(_)
            | StateRecord::RemovedDatacenter(_)
            | StateRecord::RevokedServer(_)
            | StateRecord::ReplicatedIssuer(..)
            | StateRecord::UnforwardedRevocation(_)
            | StateRecord::ChargedRevocation(..)
            | StateRecord::Tombstone(_)
            | StateRecord::Crl(_) => self.revocation.load_record(record),

            StateRecord::StagedChunk(_)
            | StateRecord::Takeover(_)
            | StateRecord::AwaitedHandback(_)
            | StateRecord::FormerPosition(_)
            | StateRecord::FormerTakeover(_)
            | StateRecord::Switchover(_)
            | StateRecord::Recovery(_)
            | StateRecord::HandbackHold => self.recovery.load_record(record),

            StateRecord::CatalogNode(_)
            | StateRecord::Instance(_)
            | StateRecord::Query(_)
            | StateRecord::ExtendedQuery(_)
            | StateRecord::DatacenterOrder(_)
            | StateRecord::CheckOutputs(..)
            | StateRecord::EmptiedService(_) => self.catalog.load_record(record),

            StateRecord::Modified(..) | StateRecord::Changed(..) | StateRecord::Forgotten(..) => {
                self.revisions.load_record(record, self.index)
            }
        }
    }
}
