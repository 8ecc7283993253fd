//! Classifies the commands that permanently grow the state. When disks are nearly full, these commands are rejected and
//! all others are still accepted.

use crate::{access::acme::AcmeCommand, command::Command, id::Revision, state::State};

impl State {
    /// Returns whether a command adds a leaf record or another record that persists until it is deleted.
    ///
    /// Replacing a record does not count: it only needs space until the next snapshot, and it may be the way to revoke
    /// a permission. Commands for servers, server certificates, issuers and roots never count.
    pub fn adds_record(&self, command: &Command) -> bool {
        let is_new = |expected: &Revision| *expected == Revision::default();
        match command {
            Command::RecordIssuance(_)
            | Command::RecordNamedIssuance { .. }
            | Command::RecordLeaf(..)
            | Command::RecordPodLeaf(..)
            | Command::NoteFlows(_)
            | Command::NotePortFlows(_)
            | Command::StageRestore(_)
            | Command::Import(_)
            | Command::PutLoginToken { .. }
            | Command::RecordLogin(_)
            | Command::RecordPodLogin(..)
            | Command::CreateAgentToken(_)
            | Command::CreateAgentTokenForNode(..)
            | Command::CreateAgentTokenForPod(..)
            | Command::AdmitAgent { .. } => true,
            Command::PutToken { expected, .. }
            | Command::PutAnnotated { expected, .. }
            | Command::PutPolicy { expected, .. }
            | Command::PutRole { expected, .. }
            | Command::PutAuthMethod { expected, .. }
            | Command::PutBindingRule { expected, .. }
            | Command::PutFederatedBundle { expected, .. }
            | Command::PutIntention { expected, .. }
            | Command::PutServiceNames { expected, .. } => is_new(expected),
            Command::Person(command) => command.new_token().is_some(),
            Command::PutQuery { based_on, .. } => is_new(based_on),
            Command::PutExtendedQuery(write) => is_new(&write.based_on),
            Command::Acme(command) => !matches!(
                command,
                AcmeCommand::ResealKey { .. } | AcmeCommand::UpdateAccount { .. } | AcmeCommand::Revoke { .. }
            ),
            Command::AssignNames(assignment) | Command::AssignDelegatedNames(assignment) => {
                is_new(&assignment.expected)
            }
            Command::PutServiceIntentions { destination, .. } => !self.access.intentions().has_destination(destination),
            Command::UpdateInstances(updates) => updates.iter().any(|update| self.catalog.adds_instance(update)),
            Command::Bootstrap(_)
            | Command::RaiseFeatureLevel { .. }
            | Command::ForceFeatureLevel
            | Command::NoteDroppedTraffic(_)
            | Command::CreateJoinToken(_)
            | Command::AdmitServer(_)
            | Command::AnnounceServer { .. }
            | Command::RequestServerCertificate { .. }
            | Command::RecordServerCertificate { .. }
            | Command::RequestRemoval { .. }
            | Command::RemoveLostServer { .. }
            | Command::RemoveServer { .. }
            | Command::PublishRoot { .. }
            | Command::ActivateRoot { .. }
            | Command::ResealRoot { .. }
            | Command::RequestIssuer(_)
            | Command::RecordIssuer(_)
            | Command::SetHalt { .. }
            | Command::SetCaConfig { .. }
            | Command::SetCaSettings(_)
            | Command::BootstrapAcl { .. }
            | Command::DeleteToken { .. }
            | Command::DeletePolicy { .. }
            | Command::BootstrapSecondary { .. }
            | Command::CreateFederationToken(_)
            | Command::AdmitDatacenter(_)
            | Command::AnnounceDatacenter(_)
            | Command::RemoveDatacenter { .. }
            | Command::RecordRemoteIssuer(_)
            | Command::ReplicateFromPrimary(_)
            | Command::AnnounceServersOf { .. }
            | Command::RemoveAgent { .. }
            | Command::RetireAgent { .. }
            | Command::UpdateNodes(_)
            | Command::DeleteQuery { .. }
            | Command::OrderDatacenters(_)
            | Command::ChangeAgentSettings(_)
            | Command::Release { .. }
            | Command::DeleteIntention { .. }
            | Command::DeleteServiceIntentions { .. }
            | Command::RevokeLeaf { .. }
            | Command::RevokeLeaves(_)
            | Command::RevokeForwardedLeaves(..)
            | Command::RevokeDatacenter { .. }
            | Command::Dismiss(_)
            | Command::ExtendLogins { .. }
            | Command::AcknowledgeBundle { .. }
            | Command::RecordPodBundle(_)
            | Command::RevokeIssuer { .. }
            | Command::DrainIssuer(_)
            | Command::WithdrawIssuer(_)
            | Command::ForceIssuerWithdrawal(_)
            | Command::StartRotation(_)
            | Command::PublishRotationRoot { .. }
            | Command::CrossSignRoot { .. }
            | Command::ControlRotation { .. }
            | Command::RollBack { .. }
            | Command::FinishRotation { .. }
            | Command::PruneRoot { .. }
            | Command::TaintRoot { .. }
            | Command::RevokeRoot { .. }
            | Command::FollowActivation { .. }
            | Command::SetRotationPeriod { .. }
            | Command::AnnounceProgress { .. }
            | Command::AnnounceProxies(_)
            | Command::Party(_)
            | Command::ConfirmMesh(_)
            | Command::Crl(_)
            | Command::AnnounceReader { .. }
            | Command::AnnounceRefreshHint { .. }
            | Command::CommitRestore { .. }
            | Command::SetRecoveryRecipients { .. }
            | Command::SetSuccessionKey(_)
            | Command::Promote { .. }
            | Command::PromotePaused
            | Command::LimitPromotion(_)
            | Command::Switchover(_)
            | Command::Recovery(_)
            | Command::Reattach { .. }
            | Command::ReattachDatacenter(_)
            | Command::MergeHandback { .. }
            | Command::Supersede { .. }
            | Command::DismissLostServers
            | Command::EndHandbackHold
            | Command::RestoreRootKey { .. }
            | Command::ActivateJoinSecret { .. }
            | Command::DisableJoinSecret
            | Command::SetTokenSecretKey { .. }
            | Command::AdmitServerWithSecret(_)
            | Command::RecordClocks { .. }
            | Command::SetTimeBack { .. }
            | Command::DeleteUnusedToken { .. }
            | Command::ReplaceServerRoot { .. }
            | Command::PruneServerRoot { .. }
            | Command::ReportCompromise { .. }
            | Command::CloseCompromise { .. }
            | Command::CreateJoinTokenBy { .. }
            | Command::DeleteRole { .. }
            | Command::DescribeCaConfig { .. }
            | Command::DeleteAuthMethod { .. }
            | Command::DeleteBindingRule { .. }
            | Command::PutExternalProvider { .. }
            | Command::WriteProvider(_)
            | Command::PutRequestedRoot { .. }
            | Command::DeleteRequestedRoot { .. }
            | Command::PublishJwtKey(_)
            | Command::ConfirmJwtKey { .. }
            | Command::DeleteJwtKey { .. }
            | Command::DeleteFederatedBundle { .. } => false,
        }
    }
}
