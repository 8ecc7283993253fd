//! Declares each kind of wait with its harm and its bounds. The table in docs/reference/waits.md is generated from
//! these declarations.

use std::time::Duration;

use super::Urgency;

/// The bound for each step of an emergency.
pub(super) const EMERGENCY_WAIT: Duration = Duration::from_secs(30);
/// Covers the 10 s between two runs of a reload hook, its limit of 60 s, and the reload itself.
pub(super) const RELOAD_WAIT: Duration = Duration::from_secs(75);
const LOST_KEY_WAIT: Duration = Duration::from_secs(600);
const NEW_ISSUER_WAIT: Duration = Duration::from_secs(3600);
const RENEWED_ISSUER_WAIT: Duration = Duration::from_secs(24 * 3600);

/// The effect on a party that stays behind after the change has proceeded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Harm {
    None,
    /// Valid certificates or JWT-SVIDs are rejected.
    RejectsValid,
    AcceptsRevoked,
    StopsIssuing,
}

impl Harm {
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::None => "none",
            Self::RejectsValid => "rejects_valid",
            Self::AcceptsRevoked => "accepts_revoked",
            Self::StopsIssuing => "stops_issuing",
        }
    }
}

/// The longest time for which parties block a change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Bound {
    NotAwaited,
    /// The change proceeds after this long.
    Proceed(Duration),
    ProceedAtAckTimeout,
    /// An operator must decide after the rotation's `ack_timeout`.
    AskAtAckTimeout,
    /// The change proceeds at this event, whose time depends on the state.
    Until(&'static str),
}

/// The declaration of one kind of wait.
#[derive(Clone, Copy, Debug)]
pub struct Rule {
    /// The `Kind` in the API. It never changes.
    pub name: &'static str,
    /// The `Change` in the API and in the metrics.
    pub change: &'static str,
    pub description: &'static str,
    pub harm: Harm,
    pub routine: Bound,
    pub emergency: Bound,
}

impl Rule {
    pub const fn bound(&self, urgency: Urgency) -> Bound {
        match urgency {
            Urgency::Routine => self.routine,
            Urgency::Emergency => self.emergency,
        }
    }
}

macro_rules! declare_waits {
    ($($kind:ident $fields:tt)*) => {
        /// The kinds of wait. Each has a [`Rule`].
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum WaitKind {
            $($kind,)*
        }

        impl WaitKind {
            pub const ALL: &[Self] = &[$(Self::$kind,)*];

            pub const fn rule(self) -> Rule {
                match self {
                    $(Self::$kind => Rule $fields,)*
                }
            }
        }
    };
}

declare_waits! {
    RootReceipt {
        name: "root_receipt",
        change: "root",
        description: "Before activation, the connected agents receive the new root",
        harm: Harm::RejectsValid,
        routine: Bound::AskAtAckTimeout,
        emergency: Bound::Proceed(EMERGENCY_WAIT),
    }
    RootReceiptInOutage {
        name: "root_receipt_in_outage",
        change: "root",
        description: "Before activation, all agents receive the new root, while the old root's key is lost and no \
            server can issue",
        harm: Harm::RejectsValid,
        routine: Bound::Proceed(LOST_KEY_WAIT),
        emergency: Bound::Proceed(LOST_KEY_WAIT),
    }
    RootLoad {
        name: "root_load",
        change: "root",
        description: "Before activation, the connected programs that could not verify new certificates load the \
            new root",
        harm: Harm::RejectsValid,
        routine: Bound::Proceed(RELOAD_WAIT),
        emergency: Bound::Proceed(EMERGENCY_WAIT),
    }
    PodBundle {
        name: "pod_bundle",
        change: "root",
        description: "Before activation, Kubernetes stores the new root in each ClusterTrustBundle",
        harm: Harm::StopsIssuing,
        routine: Bound::AskAtAckTimeout,
        emergency: Bound::Proceed(EMERGENCY_WAIT),
    }
    ServerIssuers {
        name: "server_issuers",
        change: "root",
        description: "Before activation, each server gets an issuer under the new root",
        harm: Harm::StopsIssuing,
        routine: Bound::Until("the server is unreachable for 60 s"),
        emergency: Bound::Until("the server is unreachable for 60 s"),
    }
    SecondaryReady {
        name: "secondary_ready",
        change: "root",
        description: "Before activation, each secondary reports that its own waits are over",
        harm: Harm::RejectsValid,
        routine: Bound::AskAtAckTimeout,
        emergency: Bound::AskAtAckTimeout,
    }
    Partners {
        name: "partners",
        change: "root",
        description: "Before activation, federated trust domains fetch the new root",
        harm: Harm::RejectsValid,
        routine: Bound::Until("three refresh hints have passed"),
        emergency: Bound::NotAwaited,
    }
    Mesh {
        name: "mesh",
        change: "root",
        description: "Before activation, Linkerd and Istio proxies get the new root, unless the old root is \
            compromised or its key is lost",
        harm: Harm::RejectsValid,
        routine: Bound::Until("an operator confirms it, or their certificates expire"),
        emergency: Bound::Until("an operator confirms it, or their certificates expire"),
    }
    RootCrl {
        name: "root_crl",
        change: "crl",
        description: "Before activation, the CA provider signs the new root's CRL for the subscribers, with the \
            same exception",
        harm: Harm::RejectsValid,
        routine: Bound::Until("an operator forces the activation"),
        emergency: Bound::Until("an operator forces the activation"),
    }
    RotationCrls {
        name: "rotation_crls",
        change: "crl",
        description: "Before activation, the CRL subscribers load the CRLs under the new root",
        harm: Harm::RejectsValid,
        routine: Bound::ProceedAtAckTimeout,
        emergency: Bound::Proceed(EMERGENCY_WAIT),
    }
    Pause {
        name: "pause",
        change: "root",
        description: "An operator has paused the rotation before activation",
        harm: Harm::None,
        routine: Bound::Until("an operator resumes it"),
        emergency: Bound::Until("an operator resumes it"),
    }
    SecondaryActivation {
        name: "secondary_activation",
        change: "root",
        description: "Before the rotation finishes, each reachable secondary activates the new root",
        harm: Harm::None,
        routine: Bound::ProceedAtAckTimeout,
        emergency: Bound::ProceedAtAckTimeout,
    }
    Renewal {
        name: "renewal",
        change: "root",
        description: "Before `--watch` returns, the connected holders replace the certificates that they still \
            renew",
        harm: Harm::None,
        routine: Bound::Until("the certificates expire"),
        emergency: Bound::Until("the certificates expire"),
    }
    LeafLoad {
        name: "leaf_load",
        change: "root",
        description: "Before the leader removes a compromised root, the connected programs load their renewed \
            certificates",
        harm: Harm::RejectsValid,
        routine: Bound::Proceed(EMERGENCY_WAIT),
        emergency: Bound::Proceed(EMERGENCY_WAIT),
    }
    LeafExpiry {
        name: "leaf_expiry",
        change: "root",
        description: "Before a retired root is pruned, no datacenter has a valid certificate under it",
        harm: Harm::None,
        routine: Bound::Until("the certificates expire"),
        emergency: Bound::Until("the certificates expire"),
    }
    NewIssuerCrl {
        name: "new_issuer_crl",
        change: "issuer",
        description: "Before a new issuer signs, the CRL subscribers load its CRL",
        harm: Harm::RejectsValid,
        routine: Bound::Proceed(NEW_ISSUER_WAIT),
        emergency: Bound::Proceed(EMERGENCY_WAIT),
    }
    RenewedIssuerCrl {
        name: "renewed_issuer_crl",
        change: "issuer",
        description: "Before a renewed issuer takes over from one that still signs, the CRL subscribers load its \
            CRL",
        harm: Harm::RejectsValid,
        routine: Bound::Proceed(RENEWED_ISSUER_WAIT),
        emergency: Bound::Proceed(RENEWED_ISSUER_WAIT),
    }
    IssuerRenewal {
        name: "issuer_renewal",
        change: "issuer",
        description: "Before an issuer is withdrawn, the agents and servers replace its certificates",
        harm: Harm::RejectsValid,
        routine: Bound::Until("the certificates expire, or an operator forces the withdrawal"),
        emergency: Bound::Until("the certificates expire, or an operator forces the withdrawal"),
    }
    IssuerLoad {
        name: "issuer_load",
        change: "issuer",
        description: "Before an issuer is withdrawn, the connected programs load their renewed certificates",
        harm: Harm::RejectsValid,
        routine: Bound::Proceed(RELOAD_WAIT),
        emergency: Bound::Proceed(RELOAD_WAIT),
    }
    JwtKey {
        name: "jwt_key",
        change: "jwt_key",
        description: "Before a JWT-SVID key signs, every datacenter publishes it",
        harm: Harm::RejectsValid,
        routine: Bound::Until("its predecessor stops signing, and at least 30 s"),
        emergency: Bound::Until("its predecessor stops signing, and at least 30 s"),
    }
    JwtKeyRenewal {
        name: "jwt_key_renewal",
        change: "jwt_key",
        description: "A secondary cannot publish its next JWT-SVID keys, because the primary is unreachable",
        harm: Harm::StopsIssuing,
        routine: Bound::NotAwaited,
        emergency: Bound::NotAwaited,
    }
    NextRootMissing {
        name: "next_root_missing",
        change: "root",
        description: "A disconnected party will reject certificates once the new root is active",
        harm: Harm::RejectsValid,
        routine: Bound::NotAwaited,
        emergency: Bound::NotAwaited,
    }
    RootMissing {
        name: "root_missing",
        change: "root",
        description: "A party or a mesh cannot verify certificates under a root in use",
        harm: Harm::RejectsValid,
        routine: Bound::NotAwaited,
        emergency: Bound::NotAwaited,
    }
    RevokedRoot {
        name: "revoked_root",
        change: "revocation",
        description: "A party or a mesh still trusts a revoked root",
        harm: Harm::AcceptsRevoked,
        routine: Bound::NotAwaited,
        emergency: Bound::NotAwaited,
    }
    MissedRevocation {
        name: "missed_revocation",
        change: "revocation",
        description: "A disconnected agent still trusts a revoked JWT-SVID key or a deleted federated bundle. If it \
            authorizes connections, this includes a revoked certificate, and a revoked or withdrawn issuer",
        harm: Harm::AcceptsRevoked,
        routine: Bound::NotAwaited,
        emergency: Bound::NotAwaited,
    }
    WithdrawnLeaf {
        name: "withdrawn_leaf",
        change: "issuer",
        description: "A program still presents a certificate of a withdrawn issuer",
        harm: Harm::RejectsValid,
        routine: Bound::NotAwaited,
        emergency: Bound::NotAwaited,
    }
    CrlMissing {
        name: "crl_missing",
        change: "crl",
        description: "A CRL subscriber lacks the CRL of an issuer that signs",
        harm: Harm::RejectsValid,
        routine: Bound::NotAwaited,
        emergency: Bound::NotAwaited,
    }
    CrlLate {
        name: "crl_late",
        change: "revocation",
        description: "A CRL subscriber has not loaded the current CRLs within 30 s",
        harm: Harm::AcceptsRevoked,
        routine: Bound::NotAwaited,
        emergency: Bound::NotAwaited,
    }
}
