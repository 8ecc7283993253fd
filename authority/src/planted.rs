//! Bugs on purpose, one at a time: the simulator arms each and must find it. Bounds, too, which it makes so small that its short
//! worlds reach them, and verifiers that check a signature once for all its hosts. Without the feature `planted` none of this is compiled,
//! and with it nothing but the simulator's own command can arm it.

use rustls_pki_types::SignatureVerificationAlgorithm;

/// What verifies signatures, one for each algorithm.
pub type Verifiers = &'static [&'static dyn SignatureVerificationAlgorithm];

macro_rules! bugs {
    ($($(#[doc = $doc:literal])+ $variant:ident = $name:literal,)+) => {
        /// A bug on purpose.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        #[repr(u8)]
        pub enum Bug {
            $($(#[doc = $doc])+ $variant,)+
        }

        impl Bug {
            /// Every bug.
            pub const ALL: &'static [Self] = &[$(Self::$variant),+];

            /// Its name on the simulator's command line and in its table.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)+
                }
            }
        }
    };
}

bugs! {
    /// Serials are the time.
    PredictableSerials = "predictable-serials",
    /// A leaf may outlive its issuer.
    LeafOutlivesIssuer = "leaf-outlives-issuer",
    /// A server never asks for a new issuer while it has one.
    IssuerNeverRenewed = "issuer-never-renewed",
    /// PEM blocks end without a newline.
    PemWithoutNewline = "pem-without-newline",
    /// Of two URIs in a request the first one counts.
    SecondUriIgnored = "second-uri-ignored",
    /// The signature of a request is not looked at.
    RequestSignatureIgnored = "request-signature-ignored",
    /// A sync that fails is taken for one that succeeded.
    FailedFlushIgnored = "failed-flush-ignored",
    /// Entries are acknowledged before they are durable.
    AcknowledgedBeforeSync = "acknowledged-before-sync",
    /// A vote is not written down.
    VoteNotWritten = "vote-not-written",
    /// A linearizable read answers what this server has applied.
    ReadWithoutLeader = "read-without-leader",
    /// A store that has forgotten something starts under its old id.
    LostStoreAccepted = "lost-store-accepted",
    /// What lies in a namespace may link what lies in another.
    NamespacesMerged = "namespaces-merged",
    /// The tokens of a deleted namespace live on.
    TokensOutliveNamespace = "tokens-outlive-namespace",
    /// What all tokens of a namespace have is merged with what each has.
    NamespaceDefaultsMerged = "namespace-defaults-merged",
    /// `acl:write` in one namespace counts in all of them.
    AclWriteCrossesNamespaces = "acl-write-crosses-namespaces",
    /// The retired roots of a server in other hands stay as they are.
    RetiredRootsSpared = "retired-roots-spared",
    /// Apply walks through a hash map.
    HashOrderInApply = "hash-order-in-apply",
    /// A proposal that is tried again makes a second record.
    RetryRecordsTwice = "retry-records-twice",
    /// Issuing goes on after `halt`.
    HaltIgnored = "halt-ignored",
    /// A refused command has changed the state before it was refused.
    RejectedCommandWrites = "rejected-command-writes",
    /// A root allows one CA below it: a bridge above an issuer would not fit.
    RootPathLength = "root-path-length",
    /// A snapshot leaves out the revision of the CA configuration.
    SnapshotWithoutRevision = "snapshot-without-revision",
    /// The right to a leaf is not looked at again when it is recorded.
    GrantNotCheckedAtCommit = "grant-not-checked-at-commit",
    /// A follower's answers carry an older index.
    IndexGoesBackwards = "index-goes-backwards",
    /// The latest of all clocks counts, not the median.
    LatestClockCounts = "latest-clock-counts",
    /// A new leader's clock begins behind the end of its log.
    ClockBehindLog = "clock-behind-log",
    /// A new server gets no slot of the sealed keys, and is promoted.
    SlotForgotten = "slot-forgotten",
    /// A join token is not used up.
    JoinTokenReusable = "join-token-reusable",
    /// A deleted token is not forgotten.
    DeletedTokenLives = "deleted-token-lives",
    /// A secondary has a trust domain of its own, and takes over the primary's roots all the same.
    OwnTrustDomain = "own-trust-domain",
    /// What the primary did not sign is not asked for again.
    RefusalTakenForSuccess = "refusal-taken-for-success",
    /// A new issuer key takes the place of the one that signs, before it has a certificate.
    OldKeyOverwritten = "old-key-overwritten",
    /// A root's id is compared with an issuer's.
    RootComparedWithIssuer = "root-compared-with-issuer",
    /// An issuer of another datacenter is released before it is recorded.
    IssuerBeforeRecord = "issuer-before-record",
    /// A secondary takes over what is new, and not what is deleted.
    DeletionNotFollowed = "deletion-not-followed",
    /// A secondary honours the primary's tokens whatever time it has not heard of them.
    StaleTokenHonoured = "stale-token-honoured",
    /// A secondary goes on issuing whatever time it has not heard whether the primary has halted it.
    HaltStalenessIgnored = "halt-staleness-ignored",
    /// Of what is not remembered any more it is said that nothing has changed.
    GapNotRead = "gap-not-read",
    /// A secondary gives its issuer up when the primary cannot be reached.
    IssuerNeedsPrimary = "issuer-needs-primary",
    /// A secondary does not hear which servers the others have.
    ServersNotFollowed = "servers-not-followed",
    /// A primary's token is honoured although a local one has its id or its secret.
    HiddenTokenHonoured = "hidden-token-honoured",
    /// The CA configuration is replaced whichever one its writer has read.
    ConfigurationNotCompared = "configuration-not-compared",
    /// Two services can have one DNS name.
    NameInTwoServices = "name-in-two-services",
    /// A leaf gets every DNS name that its request asks for.
    NamesNotChecked = "names-not-checked",
    /// A DNS name is given to another service while leaves of the former one have it.
    ReleasedNameGiven = "released-name-given",
    /// A local token is told to the other datacenters.
    LocalTokenTold = "local-token-told",
    /// A root's key stands in clear beside its certificate.
    KeyBesideRoot = "key-beside-root",
    /// An agent serves a leaf from its memory also when it has ended.
    EndedLeafServed = "ended-leaf-served",
    /// An agent goes by what a token could do after it was deleted.
    VerdictOutlivesToken = "verdict-outlives-token",
    /// An agent's answers carry an older index while it follows no server.
    AgentIndexGoesBackwards = "agent-index-goes-backwards",
    /// A write of an intention wakes the watchers of every destination.
    OneWakeUpForAll = "one-wake-up-for-all",
    /// A server asks for another issuer although that one would begin no earlier.
    IssuerAskedInVain = "issuer-asked-in-vain",
    /// Leaves are renewed at half of their lives to the second.
    RenewalsInLockstep = "renewals-in-lockstep",
    /// A root is activated before every agent has it in its bundle.
    ActivatedUnacknowledged = "activated-unacknowledged",
    /// A retired root leaves the bundle an hour later, whatever depends on it.
    PrunedByTimer = "pruned-by-timer",
    /// A retired root leaves the bundle although a datacenter has not said that it issues nothing more under it.
    PrunedWithoutFence = "pruned-without-fence",
    /// A root counts as one that nothing depends on when no leaf under it is current.
    DrainTakenForEnd = "drain-taken-for-end",
    /// Whoever says a second time that a rotation is to be taken back undoes the first.
    RollBackUndone = "roll-back-undone",
    /// A bridge ends before the leaves that it is for.
    BridgeTooShort = "bridge-too-short",
    /// A bridge names the algorithm of the key that it certifies, not of the one that signs it.
    BridgeByWrongAlgorithm = "bridge-by-wrong-algorithm",
    /// A rotation begins while another one is under way.
    SecondRotationAccepted = "second-rotation-accepted",
    /// A leader that no majority answers goes on speaking to whom it reaches, and keeps them from voting.
    UnansweredLeaderSpeaks = "unanswered-leader-speaks",
    /// A server that was started from an old copy of its data directory takes part.
    OldCopyAccepted = "old-copy-accepted",
    /// A new command enters the log while the datacenter's level is still below it.
    CommandBeforeItsLevel = "command-before-its-level",
    /// A former root of the server CA still vouches for servers.
    FormerServerRootTrusted = "former-server-root-trusted",
    /// Certificates begin by the log's time also while that is ahead of the clocks.
    DatedByLogTime = "dated-by-log-time",
    /// A deleted role still entitles its tokens.
    DeletedRoleLives = "deleted-role-lives",
    /// The tokens of logins outlive their auth method.
    LoginOutlivesMethod = "login-outlives-method",
    /// A token that Kubernetes vouches for counts, whomever it is for.
    AudienceUnchecked = "audience-unchecked",
    /// Kubernetes' review is enough, although it comes from a cache: nobody looks whether the account still stands.
    DeletedAccountLogsIn = "deleted-account-logs-in",
    /// The tokens of logins outlive their service accounts.
    LoginOutlivesAccount = "login-outlives-account",
    /// A binding rule chooses whom its selector does not fit.
    SelectorFailsOpen = "selector-fails-open",
    /// A server signs JWT-SVIDs by a key that some datacenter does not publish yet.
    JwtKeySignsUnpublished = "jwt-key-signs-unpublished",
    /// At the agent's socket whoever comes first is everybody.
    CallersMerged = "callers-merged",
    /// A proxy asks once whether a client may connect, and never again.
    DeniedConnectionStays = "denied-connection-stays",
    /// An envelope of a snapshot closes by the number of its records alone.
    EnvelopeClosedByCount = "envelope-closed-by-count",
    /// A secondary that has followed an activation goes on with the roots that it has.
    RootsNotReadAnew = "roots-not-read-anew",
    /// A proxy keeps its connections to an upstream whose certificate is revoked.
    RevokedUpstreamStays = "revoked-upstream-stays",
    /// A new root becomes active before federated trust domains had time to fetch it.
    PartnerWaitSkipped = "partner-wait-skipped",
    /// An identity of another trust domain is treated as our own service of the same name.
    TrustDomainIgnored = "trust-domain-ignored",
    /// A root whose key was revoked or tainted can be published again.
    BannedRootAccepted = "banned-root-accepted",
    /// Consensus RPCs time out after one heartbeat interval.
    RpcTimeoutFromHeartbeat = "rpc-timeout-from-heartbeat",
}

/// A bound that the simulator may lower.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum Bound {
    /// The records of one change of a followed table.
    FollowedRecords,
    /// The changes of a followed table that are remembered.
    RememberedChanges,
    /// The seconds after a long jump of the log's time in which nothing ends by it.
    SecondsOfDoubt,
    /// The seconds for which an agent counts as live that has gone.
    SecondsGoneAgentLives,
    /// The bytes in an envelope.
    PayloadBytes,
}

/// The bound as it is now. `usual`: what it is outside of the simulator.
#[cfg(not(feature = "planted"))]
pub const fn bound(_bound: Bound, usual: usize) -> usize {
    usual
}

/// Whether this bug is there.
#[cfg(not(feature = "planted"))]
pub const fn is(_bug: Bug) -> bool {
    false
}

/// The verifiers of this process. `usual`: those outside of the simulator.
#[cfg(not(feature = "planted"))]
pub const fn verifiers(usual: Verifiers) -> Verifiers {
    usual
}

#[cfg(feature = "planted")]
pub use armed::{arm, bound, is, lower, verifiers, verify_by};

#[cfg(feature = "planted")]
mod armed {
    use std::sync::{
        OnceLock,
        atomic::{AtomicU8, AtomicUsize, Ordering},
    };

    use super::{Bound, Bug, Verifiers};

    const NONE: u8 = u8::MAX;
    static ARMED: AtomicU8 = AtomicU8::new(NONE);
    /// By bound; zero: the usual.
    static LOWERED: [AtomicUsize; 5] = [const { AtomicUsize::new(0) }; 5];
    static VERIFIERS: OnceLock<Verifiers> = OnceLock::new();

    /// The verifiers of this process.
    pub fn verifiers(usual: Verifiers) -> Verifiers {
        VERIFIERS.get().copied().unwrap_or(usual)
    }

    /// Sets the verifiers of every part of this process; the first call counts.
    pub fn verify_by(verifiers: impl FnOnce() -> Verifiers) {
        VERIFIERS.get_or_init(verifiers);
    }

    /// Whether this bug is there.
    pub fn is(bug: Bug) -> bool {
        ARMED.load(Ordering::Relaxed) == bug as u8
    }

    /// The bound as it is now.
    pub fn bound(bound: Bound, usual: usize) -> usize {
        match LOWERED[bound as usize].load(Ordering::Relaxed) {
            0 => usual,
            lowered => lowered.min(usual),
        }
    }

    /// Lowers a bound in every part of this process.
    pub fn lower(bound: Bound, to: usize) {
        LOWERED[bound as usize].store(to, Ordering::Relaxed);
    }

    /// Puts this bug into every part of this process.
    pub fn arm(bug: Bug) {
        ARMED.store(bug as u8, Ordering::Relaxed);
    }
}
