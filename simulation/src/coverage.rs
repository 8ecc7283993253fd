//! Coverage points: situations that at least one seed in a batch must reach. Passing seeds prove nothing about a
//! situation that the simulator never reaches.

use std::{
    collections::BTreeSet,
    sync::{Mutex, PoisonError},
};

macro_rules! coverage_points {
    ($($(#[doc = $doc:literal])+ $variant:ident = $name:literal,)+) => {
        /// A situation that at least one seed in a batch must reach.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, serde::Serialize, serde::Deserialize)]
        #[serde(rename_all = "snake_case")]
        pub enum CoveragePoint {
            $($(#[doc = $doc])+ $variant,)+
        }

        impl CoveragePoint {
            /// All coverage points.
            pub const ALL: &'static [Self] = &[$(Self::$variant),+];

            /// Returns the description that reports and traces show.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Self::$variant => $name,)+
                }
            }
        }
    };
}

coverage_points! {
    /// A datacenter finished its initial formation.
    Formed = "a datacenter formed",
    /// A server other than the first leader became the leader.
    LeaderChanged = "the leader changed",
    /// Two servers acted as leader at the same time, in different terms.
    TwoLeaders = "two servers acted as leader in different terms",
    /// In a partial partition, the old leader kept sending heartbeats to a server whose vote the connected majority
    /// needed. The majority still elected a leader.
    HeldVoteWon = "a majority elected a leader despite an old leader's heartbeats",
    /// A root was activated after the full waiting period that lets federation partners fetch the new trust bundle.
    PartnerWaitElapsed = "a rotation waited for federation partners",
    /// A follower installed a snapshot from the leader.
    SnapshotInstalled = "a snapshot was installed",
    /// A server loaded a snapshot whose ACL policies exceed the smallest size limit of a storage record (envelope).
    LargeSnapshotRead = "a snapshot with a table larger than one envelope was loaded",
    /// A server purged old entries from its Raft log.
    Purged = "the Raft log was purged",
    /// A server exited because a write to its Raft log failed.
    FlushErrorEnds = "a server exited after a failed flush",
    /// A server found a truncated log or a corrupt value, and refused to start.
    DamageDetected = "disk corruption was detected at startup",
    /// A server lost power during a write while it encrypted its keys, changed its wrapping key or decrypted its keys.
    KeyMigrationCrashed = "a server crashed during a migration of its keys",
    /// A server started with another wrapping key than before.
    WrappingKeyChanged = "a server changed its wrapping key",
    /// A server started without the wrapping key that it had before.
    KeysDecrypted = "a server turned key encryption off",
    /// A token was deleted after a leaf request was authorized and before it was committed.
    TokenDeletedInFlight = "a token was deleted between authorization and commit",
    /// The Raft membership changed while only a bare majority of voters was running.
    MembershipAtTheEdge = "the membership changed with a bare quorum",
    /// A secondary accepted a request that the primary forwarded with the digest of the caller's token instead of its
    /// secret.
    DigestAccepted = "a secondary accepted a token's digest",
    /// A request was rejected by the rate limit.
    RateLimited = "a request was rate limited",
    /// An operator halted issuance.
    Halted = "issuance was halted",
    /// A secondary learned only after a network partition that the primary had halted or resumed issuance.
    HaltReceivedLate = "a secondary received a halt or resume after a partition",
    /// A secondary lost contact with the primary for longer than `ca.halt_staleness_max`, refused to issue
    /// certificates, and reported the reason.
    HaltUnknown = "a secondary with a stale halt status refused to issue",
    /// A clock jump expired a datacenter's server certificates, and the datacenter recovered.
    SleptPastCertificates = "a datacenter recovered from expired server certificates",
    /// A linearizable read was rejected because leadership could not be confirmed.
    ReadRefused = "a read was rejected because leadership was unconfirmed",
    /// A server was added to or removed from a datacenter while faults were being injected.
    MembersChanged = "a server was added or removed",
    /// A server lost its disk and rejoined with a new node ID.
    RejoinedUnderNewId = "a server that lost its disk rejoined with a new ID",
    /// A server with an outdated or empty disk was rejected under its old node ID.
    OldIdRefused = "a server that lost its disk was rejected under its old ID",
    /// A server started from an outdated copy of its disk, was rejected by its peers, and reported that.
    OldCopyRefused = "a server with an outdated disk copy was rejected",
    /// An operator set cluster time back to match the servers' clocks.
    TimeSetBack = "cluster time was set back",
    /// The server CA's root was replaced, and the old root was removed from the bundle.
    ServerCaRotated = "the server CA was rotated",
    /// An operator deleted a role that was attached to a token.
    RoleDeleted = "a role was deleted while attached to a token",
    /// A leaf was issued with one of its service's DNS names.
    NamedLeafIssued = "a leaf was issued with a DNS name",
    /// A server signed a JWT-SVID.
    JwtSigned = "a JWT-SVID was signed",
    /// A DNS name was rejected because it belongs to another service.
    NameRefused = "another service's DNS name was rejected",
    /// An operator deleted a namespace while a token in it was in use.
    NamespaceDeleted = "a namespace was deleted while one of its tokens was in use",
    /// An auth method was deleted while a login token from it was still valid.
    AuthMethodDeleted = "an auth method was deleted while it had a valid login token",
    /// A service account was deleted while its login token was still valid.
    AccountDeleted = "a service account was deleted while its pod was logged in",
    /// A login was rejected because Kubernetes did not validate the pod's token.
    LoginRefused = "a login that Kubernetes did not validate was rejected",
    /// Every server of a datacenter was upgraded, and the feature level was raised.
    Upgraded = "a datacenter was upgraded under load",
    /// Two servers raised the level of old data while the third was lost.
    LevelForced = "a majority forced the feature level",
    /// An attacker forged a server certificate with the key of a former server CA root, and was rejected.
    FormerServerRootRefused = "a server certificate from a former root was rejected",
    /// Leadership was transferred on request.
    LeadershipTransferred = "leadership was transferred",
    /// A client could not determine whether its operation took effect.
    OutcomeUnknown = "an operation had an unknown outcome",
    /// A compare-and-set failed because of a concurrent write.
    CasLost = "a compare-and-set failed with a conflict",
    /// A write of the CA configuration conflicted with a concurrent change.
    ConfigurationContended = "a CA configuration write failed with a conflict",
    /// A secondary replicated a global token that one of its local tokens shadows.
    TokenHidden = "a local token shadowed a replicated token",
    /// A local token was presented in another datacenter and rejected.
    LocalTokenElsewhere = "a local token was rejected in another datacenter",
    /// A root was rotated.
    RootRotated = "a root was rotated",
    /// A rotation activated an ML-DSA root.
    RotatedToMlDsa = "a root was rotated to ML-DSA",
    /// A root was activated without a cross-signed certificate from the previous root.
    RotatedWithoutCrossCert = "a root was rotated without cross-signing",
    /// The leader finished revoking a server that the operator had reported as compromised.
    ServerRevoked = "a compromised server was revoked",
    /// A verifier rejected a leaf that the attacker forged with a revoked key.
    ForgedLeafRejected = "a leaf that was forged with a revoked key was rejected",
    /// After a key was revoked, the leader's status reported that nothing trusts the key any more, and the simulator
    /// checked that claim against the agents' trust bundles.
    HealthyAfterRevocation = "the status was healthy again after a revocation",
    /// A root from a different CA provider was activated.
    ProviderChanged = "the CA provider was changed",
    /// A secondary replicated the activation of a root.
    ActivationFollowed = "a secondary replicated a root activation",
    /// The leader changed while a rotation was in progress.
    LeaderChangedInRotation = "the leader changed during a rotation",
    /// A rotation was rolled back before its root was activated.
    RotationAbandoned = "a rotation was rolled back before activation",
    /// A rotation was rolled back after its root was activated.
    RotationRolledBack = "a rotation was rolled back after activation",
    /// A retired root was removed from the trust bundle.
    RootPruned = "a root was pruned",
    /// A rotation was rejected because another one was in progress.
    SecondRotationRefused = "a concurrent rotation was rejected",
    /// An issuer was renewed.
    IssuerRenewed = "an issuer was renewed",
    /// A server certificate was renewed.
    ServerCertificateRenewed = "a server certificate was renewed",
    /// A CSR that must not be signed was rejected.
    BadCsrRefused = "an invalid CSR was rejected",
    /// The TLS handshake on the Raft port rejected a peer that is not a server.
    RaftPortRefused = "an attacker was rejected on the Raft port",
    /// The TLS handshake on the WAN port rejected a peer that is not a server of another datacenter.
    WanPortRefused = "an attacker was rejected on the WAN port",
    /// A join request was rejected because its token did not authorize it.
    JoinRefused = "an unauthorized join was rejected",
    /// A secondary issued a certificate while all of the primary's servers were down.
    IssuedWithoutPrimary = "a secondary issued while the primary was down",
    /// A secondary's issuers expired while the primary was down. It refused to issue and reported the reason.
    RefusedWithoutPrimary = "a secondary with expired issuers refused to issue",
    /// A server in a secondary received a new issuer after its issuer had expired.
    IssuerAfterOutage = "a secondary's expired issuer was replaced",
    /// The primary's leader crashed right after it recorded an issuer for another datacenter.
    FellWhileSigning = "the primary's leader crashed between recording and returning an issuer",
    /// A token was deleted in the primary while a secondary was partitioned, and the secondary replicated the deletion
    /// later.
    DeletionReceivedLate = "a secondary replicated a token deletion after a partition",
    /// A secondary read a whole table from the primary again, after its initial sync.
    TableReread = "a secondary resynchronized a whole table",
    /// An agent switched to another server.
    AgentChangedServer = "an agent switched servers",
    /// An agent responded from its cache while it was not connected to any server.
    AgentServedAlone = "a disconnected agent responded from its cache",
    /// An agent obtained a new leaf after the previous one had expired.
    AgentOutlivedLeaf = "an agent replaced an expired leaf",
    /// An agent denied a connection that it had previously allowed.
    DenyReachedAgent = "an agent denied a previously allowed connection",
    /// An agent denied a connection with a revoked leaf.
    RevokedAtAgent = "an agent rejected a revoked leaf",
    /// A blocking query at an agent returned because its token was deleted.
    DeletedTokenAtAgent = "a token deletion interrupted a blocking query at an agent",
    /// An agent received a burst of concurrent leaf requests after it started or resumed, and most of them succeeded.
    HerdAtAgent = "an agent served a burst of requests after it started or resumed",
    /// A program received its identity from an agent's socket.
    ProgramKnown = "a program received its identity from an agent's socket",
    /// A proxy closed an established connection after the intentions stopped allowing it.
    OpenConnectionDenied = "a proxy closed an established connection after a deny",
    /// A proxy rejected an upstream's first datacenter, and reached the second through a gateway.
    FailedOverThroughGateway = "a proxy failed over to another datacenter through a gateway",
    /// A pod received its service account's identity from its node's agent.
    PodIdentified = "a pod received its identity from its node's agent",
    /// An agent was refused the identity of a pod on another node.
    ForeignPodRefused = "an agent was refused the identity of another node's pod",
    /// An ACME client downloaded a certificate.
    AcmeLeafIssued = "an ACME client downloaded a certificate",
    /// A server refused an ACME request that had already been accepted.
    AcmeReplayRefused = "a replayed ACME request was refused",
    /// A datacenter was recovered from a backup, and the mesh worked again.
    DatacenterRecovered = "a datacenter was recovered from a backup",
    /// A secondary replaced a lost primary, and the mesh worked again.
    SecondaryPromoted = "a secondary was promoted",
    /// Two secondaries were both promoted to primary, and each reported the conflict.
    TwoPrimariesMerged = "two promoted datacenters reported each other",
    /// A server of a lost primary came back after its datacenter had been replaced, and refused to serve requests.
    LostServerFenced = "a lost server was fenced",
    /// A datacenter that was recovered from a backup stopped waiting for another datacenter to return the state that
    /// the backup lacks.
    HoldExpired = "a recovered datacenter stopped waiting for a handback",
    /// An agent knew of a revocation that every datacenter had lost, and the cluster status reported the lost
    /// revocation.
    LostRevocationReported = "the status reported a revocation that only an agent had",
    /// A rotation paused until the operator had given Linkerd new trust anchors.
    RotationPausedForLinkerd = "a rotation paused for Linkerd",
    /// A rotation waited for an Istio proxy with an old trust bundle.
    RotationWaitedForIstio = "a rotation waited for Istio",
    /// The cluster status warned that a revoked root was still trusted, in a run with Linkerd and Istio proxies.
    MeshTrustedRevokedRoot = "the status reported a revoked root under mesh proxies",
    /// A verifier that enforces CRLs was checked against a leaf from another datacenter.
    RemoteCrlChecked = "a CRL subscriber checked another datacenter's leaf",
    /// A new issuer under the active root was released while a verifier enforced CRLs, and no exemption applied.
    IssuerWaitedForCrls = "a new issuer waited for CRL subscribers",
    /// A root was activated while a verifier enforced CRLs, and no exemption applied.
    RotationWaitedForCrls = "a rotation waited for CRL subscribers",
    /// A verifier had a CRL that lists a revoked leaf.
    CrlListedLeaf = "a CRL subscriber loaded a leaf's revocation",
    /// A verifier dropped the CRL of a revoked issuer or a removed root.
    CrlWithdrawn = "a CRL subscriber dropped a withdrawn CRL",
    /// An agent rebuilt a CRL from a delta.
    CrlRebuilt = "an agent rebuilt a CRL from a delta",
    /// An agent rebuilt the list of revoked leaves from a delta.
    RevokedLeavesRebuilt = "an agent rebuilt the revoked leaves from a delta",
    /// An agent applied deltas on more than one connection, without restarting.
    DeltaAfterReconnect = "an agent applied deltas before and after a reconnect",
    /// An agent applied a delta from a datacenter that was recovered or promoted.
    DeltaAfterTakeover = "an agent applied a delta after a takeover",
    /// An agent rejected a rebuilt CRL, and requested complete lists.
    DeltaFallback = "an agent fell back to complete lists",
    /// An agent enforced a new revocation, and also an older one that its server had lost.
    LostLeafStayedRevoked = "an agent kept a leaf's revocation that its server had lost",
    /// The status covered a program that accepted a revoked certificate or rejected a valid one.
    HarmReported = "the status reported a harmed program",
    /// A rotation reached its deadline while a datacenter was absent, and asked the operator to decide.
    OperatorPrompted = "a rotation asked the operator about an absent party",
    /// The operator dismissed a disconnected agent.
    PartyDismissed = "an absent party was dismissed",
    /// The certificates of a party expired during its absence.
    LeaseExpired = "an absent party's lease expired",
    /// The response to a compromised server removed the old root without the operator, while programs reloaded late.
    CompromisedRootRemoved = "a compromised root was removed under file-based programs",
    /// An issuer was withdrawn without force, after a program with a slow reload hook had replaced its certificate.
    WithdrawalAwaitedReload = "a withdrawal waited for a slow program",
    /// The withdrawal of an issuer waited for an absent party until the operator ended the absence.
    WithdrawalHeld = "an absent party held a withdrawal",
    /// The status named an agent that authorizes connections and had missed a withdrawal.
    MissedWithdrawalReported = "the status reported a missed withdrawal",
    /// The compromised roots were removed without force, after the operator had dismissed a host as gone.
    RootRemovedAfterGoneHost = "a compromised root was removed after a host was gone",
    /// The catalog and the proxies' lists matched the running instances after the last fault.
    CatalogConverged = "the catalog converged",
    /// A client reached an upstream by name while a majority of the servers was down.
    ConnectedWithoutQuorum = "a client connected by name without a quorum",
    /// A proxy still had its list while its restarted agent had not reached a server.
    ListSurvivedAgentRestart = "a proxy kept its list across its agent's restart",
    /// A proxy still tried an instance whose agent the leader had marked as disconnected.
    ListSurvivedDisconnection = "a proxy kept the instance of a disconnected agent",
    /// A proxy still tried an instance that the leader had deleted, 72 h after its agent had disconnected.
    ListSurvivedExpiry = "a proxy kept an instance that had expired",
    /// A client reached the right service while that service's list had the address of another service's proxy.
    MisdirectedAddressSkipped = "a client connected despite a misdirected registration",
    /// A server refused an instance that an agent had reported with an insufficient token.
    RegistrationRefused = "a server refused an unauthorized registration",
    /// A server proposed a catalog command that had no room for another large instance.
    CatalogCommandFull = "a catalog command reached its size limit",
    /// An agent caused catalog commands at the highest permitted rate.
    CatalogRateReached = "an agent's reports reached their rate limit",
    /// The proxies' lists stayed correct while a copy of an agent ran and tried to leave.
    CloneSurvived = "the catalog survived a cloned agent",
    /// A proxy tried an address whose host dropped every packet.
    DeadAddressTried = "a proxy tried a host that drops packets",
    /// The proxies dropped the last address of a service after the removal of its disconnected agent.
    AddressesWithdrawn = "proxies dropped the addresses of a removed agent",
    /// A server refused a pod agent's `LogIn` or `LogInPod`.
    PodAgentLoginRefused = "a pod agent was refused another identity",
    /// The live traffic had a pod's own pair, which arrived in one report with a forged one.
    PodTrafficShown = "a pod's own traffic was shown",
    /// A pod agent removed itself while the API server still reported its pod as running.
    PodAgentLeft = "a pod agent left on SIGTERM",
    /// The leader removed a pod agent that had not left.
    PodAgentRemoved = "the agent of an ended pod was removed",
    /// A rotation finished without waiting for the pods that had ended, or for their certificates.
    RotatedAfterPodsEnded = "a rotation ignored the pods that had ended",
    /// The API server had discarded changes that a server's watch had not delivered yet.
    PodWatchGap = "a watch of pods had a gap",
    /// An agent with the current state of its pod lost its server, while the other servers' watches were stalled.
    PodAgentMovedToLaggingWatch = "a pod agent lost the only server with a current watch",
    /// An agent that restarted during an outage of the API server registered its pod again.
    PodLoginResumed = "a pod agent resumed its login",
    /// Each server, including a new one, refused every insufficient credential and finished another server's sign-in.
    EveryServerFinishedSignIn = "every server finished an OIDC sign-in",
    /// A server that had been down during a promotion or a switchover continued alone.
    SurvivorMissedRoleChange = "a server that had missed a change of roles went on alone",
    /// A datacenter was restored from file-level copies or from a backup that predate a promotion or a switchover.
    RestoredBeforeRoleChange = "a datacenter was restored to before a change of roles",
    /// A datacenter lost a withdrawal in a rollback, and another datacenter still had it.
    WithdrawalRolledBack = "a rollback lost a withdrawal that another datacenter had",
    /// The operator stopped a switchover between two steps.
    SwitchoverInterrupted = "a switchover was interrupted",
    /// A lying secondary fenced its primary.
    ForgedClaimFenced = "a forged claim fenced the primary",
    /// A datacenter asked a lying secondary for its role.
    FalseRoleReported = "a datacenter received a false role report",
    /// A secondary followed a promoted datacenter without a federation token.
    FollowedCertifiedPromotion = "a secondary followed a certified promotion",
    /// The status listed a policy that a resynchronization had deleted.
    LostChangeReported = "the status reported a lost change",
    /// A person created a token between the request for their offboarding and its response.
    TokenCreatedDuringOffboarding = "a person created a token during their offboarding",
    /// An offboarding was committed, but a datacenter did not confirm it.
    OffboardingIncomplete = "an offboarding did not reach a datacenter",
    /// A new primary completed the offboarding of a person who had signed in at the previous one.
    OffboardedAfterSwitchover = "a person was offboarded after a switchover",
    /// A datacenter was recovered from a backup that predates a complete offboarding.
    OffboardingRolledBack = "a datacenter was recovered to before an offboarding",
    /// The status named a token whose takeover a recovery had lost.
    LostTokenTakeoverReported = "the status reported a token's lost takeover",
    /// A proxy reset an open HTTP response after its rule had been removed.
    HttpStreamReset = "a changed rule ended an open HTTP request",
    /// A proxy finished its drain while keep-alive clients kept sending requests.
    HttpClientsMoved = "a draining proxy moved its keep-alive clients",
    /// The servers refused an agent and a secondary that are older than the previous release.
    OutdatedPeersRefused = "an outdated agent and an outdated datacenter were refused",
    /// A transparent pod's client kept using mTLS after its agent had moved to a server that lacked the address.
    TransparentAddressKept = "a transparent proxy kept an address that its server did not know",
}

/// The coverage points that a simulation run has reached.
#[derive(Debug, Default)]
pub struct CoveragePoints(Mutex<BTreeSet<CoveragePoint>>);

impl CoveragePoints {
    /// Records a coverage point, and returns whether it was reached for the first time.
    pub fn hit(&self, point: CoveragePoint) -> bool {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(point)
    }

    /// Returns the coverage points that have been reached.
    pub fn all(&self) -> BTreeSet<CoveragePoint> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }
}
