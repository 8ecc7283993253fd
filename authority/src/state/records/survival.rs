//! Declares what happens to each kind of record when a datacenter is replicated, backed up, restored or taken over.
//! The simulator checks every handback and every recovery against this table.

use super::StateRecord;
use crate::{recovery::command::RecoveryRecord, roots::root::Ca};

/// How one kind of record survives the loss of its datacenter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Survival {
    /// Whether secondaries receive the primary's records, and therefore keep them in a promotion.
    pub is_replicated: bool,
    /// Whether `snapshot recover` takes the records from a backup. The file itself contains all records.
    pub is_backed_up: bool,
    /// Whether `snapshot restore` makes the records equal to those in a backup.
    pub is_restored: bool,
    pub handback: Handback,
}

/// The effect of a secondary's handback on a kind of record in a primary that has taken over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Handback {
    /// The primary adds or updates records. Only kinds that cannot grant a permission qualify.
    Merged,
    /// The primary only deletes records, or lets them expire earlier.
    Deletions,
    /// No record is sent, but merging the others can change it.
    Derived,
    Never,
}

impl StateRecord {
    pub const fn survival(&self) -> Survival {
        use Handback::{Deletions, Derived, Merged, Never};

        let (is_replicated, is_backed_up, is_restored, handback) = match self {
            // Withdrawals of trust, and the roots and issuers that they refer to.
            Self::Root(Ca::Mesh, _)
            | Self::TaintedRoot(_)
            | Self::BannedRootKey(_)
            | Self::CrossSignature(_)
            | Self::Revocation(_)
            | Self::RevokedIssuer(_)
            | Self::RevokedServer(_)
            | Self::RemovedDatacenter(_)
            | Self::Tombstone(_)
            | Self::PrimaryHalted(_)
            | Self::Datacenter(_)
            | Self::ServersOf(..) => (true, true, false, Merged),
            Self::RemoteIssuer(_) => (false, true, false, Merged),
            // Credentials and trust anchors, whose deletions have tombstones.
            Self::Token(_) | Self::HiddenToken(_) | Self::JwtKey(_) | Self::FederatedBundle(_) => {
                (true, true, false, Deletions)
            }
            Self::LoginSubject(..)
            | Self::Login(..)
            | Self::LoginAgent(..)
            | Self::DueLogin(_)
            | Self::Annotations(..)
            | Self::Acme(_) => (false, true, false, Deletions),
            // These are replicated with the global tokens.
            Self::Person(_) | Self::Creator(..) => (true, true, false, Derived),
            // Permissions. Handing back either a change or a deletion could grant access.
            Self::Policy(_) | Self::Role(_) | Self::Intention(_) | Self::ServiceNames(_) | Self::AssignedNames(_) => {
                (true, true, true, Never)
            }
            Self::SourceOrder(..)
            | Self::AuthMethod(_)
            | Self::BindingRule(_)
            | Self::Query(_)
            | Self::ExtendedQuery(_) => (false, true, true, Never),
            // A handback can only forbid more promotions, and only extend the history.
            Self::ForbiddenPromotion(_) | Self::Recovery(RecoveryRecord::History(_)) => (true, true, false, Merged),
            // These are replicated from feature level 5.
            Self::RotationPeriod(_) | Self::LeafLifetimes(_) => (true, true, false, Never),
            Self::MeshTrust(_) => (true, true, false, Derived),
            // The header has the CA configuration, and the datacenter's record has the halt flag.
            Self::Head(_) | Self::ReplicatedIssuer(..) | Self::PendingActivation(_) => (true, true, false, Derived),
            Self::Cluster(_)
            | Self::Issuer(_)
            | Self::IssuerRequest(_)
            | Self::Rotation(_)
            | Self::LastRotation(_)
            | Self::Fence(_)
            | Self::UnloggedRoot(_)
            | Self::RootWarning(..)
            | Self::CompromisedServer(_)
            | Self::RemovedBy(..)
            | Self::JoinSecrets(_)
            | Self::ExternalProvider(_)
            | Self::Imported(..)
            | Self::Reader(..)
            | Self::ReplacedServerCa(_)
            | Self::PartnerPolling(_)
            | Self::BundleVersion(_)
            | Self::Modified(..)
            | Self::Changed(..)
            | Self::Forgotten(..)
            | Self::Takeover(_)
            | Self::FormerTakeover(_)
            | Self::AwaitedHandback(_)
            | Self::Party(_)
            | Self::PartyDetails(..)
            | Self::KeyRemoval(..)
            | Self::TrustRemoval(..)
            | Self::Switchover(_)
            | Self::Recovery(_)
            | Self::HandbackHold => (false, true, false, Derived),
            // CRLs travel in both directions through their own exchange (`crl::sync`), not in a table or a handback.
            Self::Crl(_) => (false, true, false, Derived),
            // Records that belong to one datacenter.
            Self::RemovedMember(_)
            | Self::AdmittedBy(..)
            | Self::FormerServerRoot(_)
            | Self::SuccessionKey(_)
            | Self::TokenSecretKey(_)
            | Self::Agent(_)
            | Self::ProvenNode(..)
            | Self::ProvenPod(..)
            | Self::Issuance(_)
            | Self::NamesOfIssuance(..)
            | Self::LeafNames(..)
            | Self::LeafPod(..)
            | Self::GoneLeaf(..)
            | Self::OneTimeTokenCreator(..)
            | Self::UnforwardedRevocation(_)
            | Self::ChargedRevocation(..)
            | Self::Flow(_)
            | Self::PortFlow(_)
            | Self::DroppedTraffic(..)
            | Self::DatacenterOrder(_)
            | Self::AgentSettings(_)
            | Self::CatalogNode(_)
            | Self::Instance(_)
            | Self::CheckOutputs(..)
            | Self::EmptiedService(_)
            | Self::Clock(_)
            | Self::RolledBack(_)
            | Self::RequestedRoot(_)
            | Self::CredentialHistory(_)
            | Self::CredentialHolders(_)
            | Self::WrittenCaConfig(_)
            | Self::PodBundle(..)
            | Self::Migration(_)
            | Self::Primary(_)
            | Self::ReplicationProgress(..)
            | Self::FormerPosition(_)
            | Self::SupersededBy(_) => (false, true, false, Never),
            // A recovery replaces the servers. One-time tokens may have been used since the backup.
            Self::Member(_)
            | Self::Root(Ca::Server, _)
            | Self::Acknowledgement(_)
            | Self::RotationProgress(..)
            | Self::ProxyReport(..)
            | Self::JoinToken(_)
            | Self::JoinTokenBy(..)
            | Self::AgentToken(_)
            | Self::AgentTokenPod(..)
            | Self::FederationToken(_)
            | Self::StagedChunk(_) => (false, false, false, Never),
        };

        Survival { is_replicated, is_backed_up, is_restored, handback }
    }
}
