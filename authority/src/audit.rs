//! The inputs of the audit log: the origin of a command, and the commands that are audited.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::{
    Command, State,
    access::{
        acl::AccessorId,
        acme::{AcmeCommand, AcmeExtension},
        people::OidcAccount,
    },
    federation::Change,
    id::{RequestId, Revision},
    recovery::promotion::PromotionLimit,
    revocation::crl::CrlCommand,
    roots::party::PartyCommand,
    spiffe::Name,
};

/// The request that caused a command. It travels in the Raft entry, so that every server can write the audit record.
/// It never affects how the command is applied.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Origin {
    pub request: RequestId,
    /// The audit action of the request's route, such as `token.create`.
    pub action: String,
    /// The object that the request names, for a command that changes nothing.
    pub target: Option<String>,
    pub actor: Actor,
    /// The client's IP address.
    pub address: Option<String>,
    /// The agent or the other datacenter's server that forwarded the request.
    pub via: Option<String>,
}

/// The sender of a request.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Actor {
    /// A client without a credential.
    Anonymous,
    /// A client whose credential is not valid, or was not checked.
    Unknown,
    /// A token in a Raft entry below feature level 4.
    Token {
        accessor: AccessorId,
        description: String,
        /// The login that created the token.
        login: Option<LoginIdentity>,
    },
    /// A workload that has proved its identity to an auth method.
    Login(LoginIdentity),
    Server(Name),
    Agent(Name),
    Datacenter(Name),
    ResolvedToken(TokenActor),
    /// A person who has proved their identity to an OpenID provider.
    PersonLogin(LoginIdentity, Box<OidcAccount>),
    /// A token that descends from a person's sign-in.
    PersonToken(TokenActor, Box<OidcAccount>),
}

/// A token, with the facts about it that its creator cannot choose.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct TokenActor {
    pub accessor: AccessorId,
    pub description: String,
    /// The login that created the token.
    pub login: Option<LoginIdentity>,
    pub namespace: Name,
    /// Distinguishes the token from a deleted one with the same accessor ID.
    pub created: Revision,
    /// See [`State::is_operator`].
    pub is_operator: bool,
}

/// The identity that an auth method has verified.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LoginIdentity {
    pub method: Name,
    /// The platform's name for the workload, such as the `sub` claim of a JWT. Empty if it is not known.
    pub subject: String,
}

/// The states immediately before and after an audited command that was accepted.
pub struct Transition {
    /// The command's position in its Raft entry.
    pub position: usize,
    pub before: State,
    pub after: State,
}

impl fmt::Debug for Transition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Transition({}.{})", self.after.index(), self.position)
    }
}

impl Command {
    /// Returns the audit action of the command if no request has caused it. Returns `None` for the commands that are
    /// never audited: certificates, which are in the issuance log, and progress reports.
    pub const fn audit_action(&self) -> Option<&'static str> {
        Some(match self {
            Self::Bootstrap(_) | Self::BootstrapSecondary { .. } => "cluster.bootstrap",
            Self::RaiseFeatureLevel { .. } | Self::ForceFeatureLevel => "cluster.upgrade",
            Self::SetTimeBack { .. } => "clock.set-back",
            Self::SetHalt { .. } => "issuance.halt",
            Self::SetRecoveryRecipients { .. } => "recovery-key.write",
            Self::SetSuccessionKey(_) => "succession-key.write",
            Self::CommitRestore { .. } => "backup.restore",
            Self::CreateJoinToken(_) | Self::CreateJoinTokenBy { .. } => "join-token.create",
            Self::Import(_) => "import.apply",
            Self::CreateAgentToken(_) | Self::CreateAgentTokenForNode(..) | Self::CreateAgentTokenForPod(..) => {
                "agent-token.create"
            }
            Self::CreateFederationToken(_) => "federation-token.create",
            Self::DeleteUnusedToken { .. } => "one-time-token.delete",
            Self::ActivateJoinSecret { .. } => "join-secret.activate",
            Self::DisableJoinSecret => "join-secret.disable",
            Self::AdmitServer(_) | Self::AdmitServerWithSecret(_) => "server.join",
            Self::AnnounceServer { .. } => "server.update",
            Self::RecordServerCertificate { .. } => "server.certify",
            Self::RequestRemoval { .. } | Self::RemoveLostServer { .. } => "server.remove",
            Self::RemoveServer { .. } => "server.delete",
            Self::ReportCompromise { .. } => "compromise.report",
            Self::CloseCompromise { .. } => "compromise.close",
            Self::AdmitAgent { .. } => "agent.join",
            Self::RemoveAgent { .. } | Self::RetireAgent { .. } => "agent.remove",
            Self::Release { .. } => "certificate.release",
            Self::AdmitDatacenter(_) | Self::ReattachDatacenter(_) => "datacenter.join",
            Self::AnnounceDatacenter(_) => "datacenter.update",
            Self::RemoveDatacenter { .. } => "datacenter.remove",
            Self::RevokeDatacenter { .. } => "datacenter.revoke",
            Self::Dismiss(_) => "warning.dismiss",
            Self::Party(PartyCommand::Dismiss(_) | PartyCommand::DismissGone(_)) => "party.dismiss",
            Self::ConfirmMesh(_) => "mesh.confirm",
            Self::Crl(CrlCommand::Unsubscribe(_)) => "crl-subscriber.remove",
            Self::Promote { .. } | Self::PromotePaused => "primary.promote",
            Self::Reattach { .. } => "primary.reattach",
            Self::Supersede { .. } => "primary.supersede",
            Self::LimitPromotion(PromotionLimit::Forbid(_) | PromotionLimit::Allow(_)) => "promotion-policy.write",
            Self::Switchover(_) => "primary.switchover",
            Self::Recovery(command) => return command.audit_action(),
            Self::DismissLostServers => "takeover.dismiss",
            Self::EndHandbackHold => "takeover.resume",
            Self::RestoreRootKey { .. } => "root.restore-key",
            Self::MergeHandback { .. } => "takeover.merge",
            Self::ReplicateFromPrimary(update) if matches!(update.change, Change::Nothing) => return None,
            Self::ReplicateFromPrimary(_) => "replication.apply",
            Self::SetCaConfig { .. } | Self::SetCaSettings(_) => "ca-config.write",
            Self::PutExternalProvider { .. } | Self::WriteProvider(_) => "provider.write",
            Self::PutRequestedRoot { .. } => "root-request.write",
            Self::DeleteRequestedRoot { .. } => "root-request.delete",
            Self::PublishRoot { .. } | Self::PublishRotationRoot { .. } => "root.publish",
            Self::CrossSignRoot { .. } => "root.cross-sign",
            Self::ActivateRoot { .. } | Self::FollowActivation { .. } => "root.activate",
            Self::ResealRoot { .. } => "root.reseal",
            Self::PruneRoot { .. } | Self::PruneServerRoot { .. } => "root.prune",
            Self::TaintRoot { .. } => "root.taint",
            Self::RevokeRoot { .. } => "root.revoke",
            Self::ReplaceServerRoot { .. } => "root.rotate-server-ca",
            Self::StartRotation(_) => "rotation.start",
            Self::ControlRotation { .. } => "rotation.control",
            Self::RollBack { .. } => "rotation.roll-back",
            Self::FinishRotation { .. } => "rotation.finish",
            Self::SetRotationPeriod { .. } => "rotation.schedule",
            Self::RecordIssuer(_) | Self::RecordRemoteIssuer(_) => "issuer.sign",
            Self::RevokeIssuer { .. } => "issuer.revoke",
            Self::DrainIssuer(_) | Self::WithdrawIssuer(_) | Self::ForceIssuerWithdrawal(_) => "issuer.withdraw",
            Self::RevokeLeaf { .. }
            | Self::RevokeLeaves(_)
            | Self::RevokeForwardedLeaves(..)
            | Self::Acme(AcmeCommand::Revoke { .. }) => "certificate.revoke",
            Self::BootstrapAcl { .. } => "token.bootstrap",
            Self::PutToken { .. } | Self::PutLoginToken { .. } | Self::RecordLogin(_) | Self::RecordPodLogin(..) => {
                "token.write"
            }
            Self::Person(command) => return command.audit_action(),
            Self::ExtendLogins { .. } => "token.extend",
            Self::PutAnnotated { .. } => "acl.write",
            Self::SetTokenSecretKey { .. } => "token-secrets.write",
            Self::DeleteToken { .. } => "token.delete",
            Self::PutPolicy { .. } => "policy.write",
            Self::DeletePolicy { .. } => "policy.delete",
            Self::PutRole { .. } => "role.write",
            Self::DeleteRole { .. } => "role.delete",
            Self::PutAuthMethod { .. } => "auth-method.write",
            Self::DeleteAuthMethod { .. } => "auth-method.delete",
            Self::PutBindingRule { .. } => "binding-rule.write",
            Self::DeleteBindingRule { .. } => "binding-rule.delete",
            Self::PutIntention { .. } | Self::PutServiceIntentions { .. } => "intention.write",
            Self::DeleteIntention { .. } | Self::DeleteServiceIntentions { .. } => "intention.delete",
            Self::PutServiceNames { .. } | Self::AssignNames(_) | Self::AssignDelegatedNames(_) => "dns-names.write",
            Self::PutQuery { .. } | Self::PutExtendedQuery(_) => "query.write",
            Self::ChangeAgentSettings(_) => "agent-settings.write",
            Self::DeleteQuery { .. } => "query.delete",
            Self::PublishJwtKey(_) => "jwt-key.publish",
            Self::DeleteJwtKey { .. } => "jwt-key.revoke",
            Self::PutFederatedBundle { .. } => "bundle.write",
            Self::DeleteFederatedBundle { .. } => "bundle.delete",
            Self::Acme(AcmeCommand::CreateCredential(_) | AcmeCommand::Extend(_, AcmeExtension::CommonName)) => {
                "acme-credential.create"
            }
            Self::Acme(AcmeCommand::ResealKey { .. }) => "acme-key.reseal",
            Self::Acme(AcmeCommand::CreateAccount(_) | AcmeCommand::UpdateAccount { .. }) => "acme-account.write",
            Self::RecordIssuance(_)
            | Self::Acme(AcmeCommand::CreateOrder(_) | AcmeCommand::Finalize(_) | AcmeCommand::Extend(..))
            | Self::RecordNamedIssuance { .. }
            | Self::RecordLeaf(..)
            | Self::RecordPodLeaf(..)
            | Self::RequestServerCertificate { .. }
            | Self::RequestIssuer(_)
            | Self::AnnounceServersOf { .. }
            | Self::AcknowledgeBundle { .. }
            | Self::RecordPodBundle(_)
            | Self::AnnounceProgress { .. }
            | Self::AnnounceProxies(_)
            | Self::LimitPromotion(PromotionLimit::ConfirmServerCa { .. })
            | Self::Party(
                PartyCommand::Report(_)
                | PartyCommand::Disconnect(_)
                | PartyCommand::ReportIssuers(_)
                | PartyCommand::RenameProgram { .. },
            )
            | Self::Crl(_)
            | Self::AnnounceReader { .. }
            | Self::AnnounceRefreshHint { .. }
            | Self::RecordClocks { .. }
            | Self::DescribeCaConfig { .. }
            | Self::ConfirmJwtKey { .. }
            | Self::NotePortFlows(_)
            | Self::NoteDroppedTraffic(_)
            | Self::OrderDatacenters(_)
            | Self::NoteFlows(_)
            | Self::UpdateInstances(_)
            | Self::UpdateNodes(_)
            | Self::StageRestore(_) => return None,
        })
    }
}
