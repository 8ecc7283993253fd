//! Classifies commands: which can be forwarded to the leader, which are safe to retry, and which record a leaf.

use std::collections::BTreeSet;

use super::Command;
use crate::{
    access::{acl::Token, acme::AcmeCommand},
    issuance::{Issuance, service_names::NameAssignment},
    recovery::{command::RecoveryCommand, switchover::SwitchoverCommand},
    revocation::crl::CrlCommand,
    x509::leaf_name::{LeafName, leaf_names, only_dns_names},
};

impl From<NameAssignment> for Command {
    /// Returns the variant with the lowest feature level that can hold the names.
    fn from(assignment: NameAssignment) -> Self {
        let Some(names) = only_dns_names(&assignment.names) else { return Self::AssignNames(assignment) };
        let NameAssignment { expected, service, takes_over, .. } = assignment;
        Self::PutServiceNames { expected, service, names, takes_over }
    }
}

impl From<SwitchoverCommand> for Command {
    fn from(step: SwitchoverCommand) -> Self {
        Self::Switchover(Box::new(step))
    }
}

impl From<RecoveryCommand> for Command {
    fn from(command: RecoveryCommand) -> Self {
        Self::Recovery(Box::new(command))
    }
}

impl Command {
    /// Returns the variant with the lowest feature level that can record a leaf with these names.
    pub fn for_leaf(issuance: Issuance, names: BTreeSet<LeafName>) -> Self {
        match only_dns_names(&names) {
            Some(names) if names.is_empty() => Self::RecordIssuance(issuance),
            Some(names) => Self::RecordNamedIssuance { issuance, names },
            None => Self::RecordLeaf(issuance, names),
        }
    }

    /// Returns the leaf that this command records.
    pub fn issuance(&self) -> Option<&Issuance> {
        match self {
            Self::RecordIssuance(issuance)
            | Self::RecordNamedIssuance { issuance, .. }
            | Self::RecordLeaf(issuance, _)
            | Self::RecordPodLeaf(issuance, ..) => Some(issuance),
            Self::Acme(AcmeCommand::Finalize(finalization)) => Some(&finalization.issuance),
            _ => None,
        }
    }

    /// Returns the leaf that this command records, with its names.
    pub fn leaf(&self) -> Option<(&Issuance, BTreeSet<LeafName>)> {
        let names = match self {
            Self::RecordNamedIssuance { names, .. } => leaf_names(names),
            Self::RecordLeaf(_, names) | Self::RecordPodLeaf(_, names, _) => names.clone(),
            Self::Acme(AcmeCommand::Finalize(finalization)) => finalization.names.clone(),
            _ => BTreeSet::new(),
        };
        Some((self.issuance()?, names))
    }

    /// Returns the change of a service's names that this command requests.
    pub fn name_assignment(&self) -> Option<NameAssignment> {
        match self {
            Self::PutServiceNames { expected, service, names, takes_over } => Some(NameAssignment {
                expected: *expected,
                service: service.clone(),
                names: leaf_names(names),
                takes_over: *takes_over,
            }),
            Self::AssignNames(assignment) | Self::AssignDelegatedNames(assignment) => Some(assignment.clone()),
            _ => None,
        }
    }

    /// Returns the ACL token that this command writes.
    pub fn token(&self) -> Option<&Token> {
        match self {
            Self::PutToken { token, .. } | Self::PutLoginToken { token, .. } => Some(token),
            Self::RecordLogin(login) | Self::RecordPodLogin(login, _) => Some(&login.token),
            Self::Acme(AcmeCommand::CreateCredential(new)) => Some(&new.token),
            Self::Person(command) => command.new_token(),
            _ => None,
        }
    }

    /// Returns whether a follower may forward this command to the leader. Only the leader itself may propose the other
    /// commands.
    pub const fn is_forwardable(&self) -> bool {
        match self {
            Self::RaiseFeatureLevel { .. }
            | Self::CreateJoinToken(_)
            | Self::AdmitServer(_)
            | Self::AnnounceServer { .. }
            | Self::RequestServerCertificate { .. }
            | Self::RequestRemoval { .. }
            | Self::RemoveLostServer { .. }
            | Self::RequestIssuer(_)
            | Self::RecordIssuance(_)
            | Self::SetHalt { .. }
            | Self::SetCaConfig { .. }
            | Self::SetCaSettings(_)
            | Self::BootstrapAcl { .. }
            | Self::PutToken { .. }
            | Self::PutLoginToken { .. }
            | Self::Import(_)
            | Self::PutAnnotated { .. }
            | Self::SetTokenSecretKey { .. }
            | Self::DeleteToken { .. }
            | Self::PutPolicy { .. }
            | Self::DeletePolicy { .. }
            | Self::CreateFederationToken(_)
            | Self::AdmitDatacenter(_)
            | Self::AnnounceDatacenter(_)
            | Self::AnnounceServersOf { .. }
            | Self::RemoveDatacenter { .. }
            | Self::RecordRemoteIssuer(_)
            | Self::RevokeLeaf { .. }
            | Self::CreateAgentToken(_)
            | Self::CreateAgentTokenForNode(..)
            | Self::CreateAgentTokenForPod(..)
            | Self::AdmitAgent { .. }
            | Self::RemoveAgent { .. }
            | Self::PutIntention { .. }
            | Self::DeleteIntention { .. }
            | Self::PutServiceIntentions { .. }
            | Self::DeleteServiceIntentions { .. }
            | Self::AcknowledgeBundle { .. }
            | Self::RecordPodBundle(_)
            | Self::RevokeIssuer { .. }
            | Self::DrainIssuer(_)
            | Self::WithdrawIssuer(_)
            | Self::ForceIssuerWithdrawal(_)
            | Self::StartRotation(_)
            | Self::ControlRotation { .. }
            | Self::RollBack { .. }
            | Self::TaintRoot { .. }
            | Self::RevokeRoot { .. }
            | Self::SetRotationPeriod { .. }
            | Self::AnnounceProgress { .. }
            | Self::AnnounceReader { .. }
            | Self::SetTimeBack { .. }
            | Self::DeleteUnusedToken { .. }
            | Self::ReplaceServerRoot { .. }
            | Self::ReportCompromise { .. }
            | Self::CreateJoinTokenBy { .. }
            | Self::PutRole { .. }
            | Self::DeleteRole { .. }
            | Self::DescribeCaConfig { .. }
            | Self::PutAuthMethod { .. }
            | Self::DeleteAuthMethod { .. }
            | Self::PutBindingRule { .. }
            | Self::DeleteBindingRule { .. }
            | Self::RecordNamedIssuance { .. }
            | Self::PutServiceNames { .. }
            | Self::RecordLeaf(..)
            | Self::RecordPodLeaf(..)
            | Self::Release { .. }
            | Self::AssignNames(_)
            | Self::AssignDelegatedNames(_)
            | Self::PutExternalProvider { .. }
            | Self::WriteProvider(_)
            | Self::PutRequestedRoot { .. }
            | Self::DeleteRequestedRoot { .. }
            | Self::PublishJwtKey(_)
            | Self::ConfirmJwtKey { .. }
            | Self::DeleteJwtKey { .. }
            | Self::PutFederatedBundle { .. }
            | Self::DeleteFederatedBundle { .. }
            | Self::AnnounceRefreshHint { .. }
            | Self::StageRestore(_)
            | Self::CommitRestore { .. }
            | Self::SetRecoveryRecipients { .. }
            | Self::SetSuccessionKey(_)
            | Self::Promote { .. }
            | Self::PromotePaused
            | Self::LimitPromotion(_)
            | Self::Switchover(_)
            | Self::Recovery(_)
            | Self::Reattach { .. }
            | Self::ReattachDatacenter(_)
            | Self::MergeHandback { .. }
            | Self::Supersede { .. }
            | Self::DismissLostServers
            | Self::ActivateJoinSecret { .. }
            | Self::DisableJoinSecret
            | Self::AdmitServerWithSecret(_)
            | Self::RevokeLeaves(_)
            | Self::RevokeForwardedLeaves(..)
            | Self::RevokeDatacenter { .. }
            | Self::Dismiss(_)
            | Self::RecordLogin(_)
            | Self::RecordPodLogin(..)
            | Self::RestoreRootKey { .. }
            | Self::AnnounceProxies(_)
            | Self::ConfirmMesh(_)
            | Self::Party(_)
            | Self::UpdateInstances(_)
            | Self::UpdateNodes(_)
            | Self::RetireAgent { .. }
            | Self::PutQuery { .. }
            | Self::DeleteQuery { .. }
            | Self::Person(_)
            | Self::NotePortFlows(_)
            | Self::NoteDroppedTraffic(_)
            | Self::PutExtendedQuery(_)
            | Self::ChangeAgentSettings(_)
            | Self::NoteFlows(_) => true,
            Self::Acme(command) => !matches!(command, AcmeCommand::ResealKey { .. }),
            Self::Crl(command) => !matches!(command, CrlCommand::ReleaseIssuers(_)),
            Self::Bootstrap(_)
            | Self::OrderDatacenters(_)
            | Self::RecordServerCertificate { .. }
            | Self::RemoveServer { .. }
            | Self::PublishRoot { .. }
            | Self::ActivateRoot { .. }
            | Self::ResealRoot { .. }
            | Self::RecordIssuer(_)
            | Self::BootstrapSecondary { .. }
            | Self::PublishRotationRoot { .. }
            | Self::CrossSignRoot { .. }
            | Self::FinishRotation { .. }
            | Self::PruneRoot { .. }
            | Self::PruneServerRoot { .. }
            | Self::CloseCompromise { .. }
            | Self::FollowActivation { .. }
            | Self::RecordClocks { .. }
            | Self::ExtendLogins { .. }
            | Self::EndHandbackHold
            | Self::ForceFeatureLevel
            | Self::ReplicateFromPrimary(_) => false,
        }
    }

    /// Returns whether the command is idempotent, and can therefore be retried after an unknown outcome.
    pub const fn is_idempotent(&self) -> bool {
        matches!(
            self,
            Self::RecordIssuance(_)
                | Self::RecordNamedIssuance { .. }
                | Self::RecordLeaf(..)
                | Self::RecordPodLeaf(..)
                | Self::Release { .. }
                | Self::Acme(
                    AcmeCommand::CreateAccount(_) | AcmeCommand::UpdateAccount { .. } | AcmeCommand::CreateOrder(_)
                )
                | Self::Acme(AcmeCommand::Finalize(_) | AcmeCommand::Revoke { .. } | AcmeCommand::Extend(..))
                | Self::AdmitServer(_)
                | Self::AnnounceServer { .. }
                | Self::AdmitDatacenter(_)
                | Self::AnnounceDatacenter(_)
                | Self::AnnounceServersOf { .. }
                | Self::RecordRemoteIssuer(_)
                | Self::AdmitAgent { .. }
                | Self::RevokeLeaf { .. }
                | Self::RevokeLeaves(_)
                | Self::RevokeForwardedLeaves(..)
                | Self::Dismiss(_)
                | Self::RevokeIssuer { .. }
                | Self::DrainIssuer(_)
                | Self::WithdrawIssuer(_)
                | Self::ForceIssuerWithdrawal(_)
                | Self::ControlRotation { .. }
                | Self::TaintRoot { .. }
                | Self::SetRotationPeriod { .. }
                | Self::AnnounceProgress { .. }
                | Self::AnnounceProxies(_)
                | Self::AnnounceReader { .. }
                | Self::AnnounceRefreshHint { .. }
                | Self::DeleteRequestedRoot { .. }
                | Self::PublishJwtKey(_)
                | Self::ConfirmJwtKey { .. }
                | Self::DeleteJwtKey { .. }
                | Self::StageRestore(_)
                | Self::ReattachDatacenter(_)
                | Self::Supersede { .. }
                | Self::DismissLostServers
                | Self::ActivateJoinSecret { .. }
                | Self::AdmitServerWithSecret(_)
                | Self::Crl(CrlCommand::Publish(_) | CrlCommand::Report(_) | CrlCommand::Subscribe(_))
                | Self::Crl(CrlCommand::SubscribeWithToken(..))
        )
    }
}
