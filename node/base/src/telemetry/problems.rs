//! The table of the problems that `carrack status` can report. The codes in the status response, the `carrack_problems`
//! metric, the troubleshooting page and the Prometheus alert rules are all derived from it. A code never changes.

#[cfg(test)]
mod tests;

use carrack_authority::roots::party::LocatedParty;

/// A problem that needs an operator's attention.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    pub code: ProblemCode,
    /// The details of this occurrence, with the commands that resolve it.
    pub message: String,
    /// The parties whose condition fully explains the problem. Empty if the problem is a separate cause.
    pub subjects: Vec<LocatedParty>,
}

impl Problem {
    #[must_use]
    pub fn about(self, subjects: impl IntoIterator<Item = LocatedParty>) -> Self {
        Self { subjects: subjects.into_iter().collect(), ..self }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Severity {
    /// Issuance or security is affected now.
    Critical,
    Warning,
}

/// The subject of an alert.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// The server that reports the problem.
    Server,
    /// The whole datacenter, whichever servers report the problem.
    Datacenter,
}

/// One row of the table. The strings are Markdown, with links relative to the troubleshooting page.
#[derive(Clone, Copy, Debug)]
pub struct ProblemDefinition {
    pub severity: Severity,
    pub scope: Scope,
    /// How long the problem must last before its alert fires, as a Prometheus duration.
    pub alert_after: &'static str,
    pub summary: &'static str,
    pub remedy: &'static str,
}

impl ProblemDefinition {
    /// Returns the remedy for the status itself: without links, and without the sentences that only point elsewhere.
    pub fn plain_remedy(&self) -> String {
        let is_pointer = |sentence: &&str| sentence.starts_with("See [") || sentence.starts_with("Follow the ");
        let mut text: String = self.remedy.split_inclusive(". ").filter(|sentence| !is_pointer(sentence)).collect();

        while let Some(middle) = text.find("](") {
            let start = text[..middle].rfind('[');
            let end = text[middle..].find(')');
            let Some((start, length)) = start.zip(end) else { break };

            text.replace_range(middle..=middle + length, "");
            text.remove(start);
        }
        text.trim_end().into()
    }
}

impl ProblemCode {
    pub fn with(self, message: impl Into<String>) -> Problem {
        Problem { code: self, message: message.into(), subjects: Vec::new() }
    }

    /// Returns one problem with this code for each message.
    pub fn each(self, messages: impl IntoIterator<Item = String>) -> impl Iterator<Item = Problem> {
        messages.into_iter().map(move |message| self.with(message))
    }
}

macro_rules! problems {
    ($($name:ident = $code:literal, $severity:ident, $scope:ident, $after:literal: $summary:literal, $remedy:literal;)+) => {
        /// The kind of a problem.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum ProblemCode {
            $($name,)+
        }

        impl ProblemCode {
            pub const ALL: &[Self] = &[$(Self::$name,)+];

            pub const fn as_str(self) -> &'static str {
                match self {
                    $(Self::$name => $code,)+
                }
            }

            pub const fn definition(self) -> ProblemDefinition {
                match self {
                    $(Self::$name => ProblemDefinition {
                        severity: Severity::$severity,
                        scope: Scope::$scope,
                        alert_after: $after,
                        summary: $summary,
                        remedy: $remedy,
                    },)+
                }
            }
        }
    };
}

problems! {
    NoLeader = "no_leader", Critical, Datacenter, "30s":
        "The datacenter has no Raft leader, so it issues no certificates and accepts no changes.",
        "Start the servers that are down, and check the network between them. If they cannot return, see [a majority \
         of the servers is lost](../runbooks/lost-quorum.md).";
    NotInitialized = "not_initialized", Critical, Server, "5m":
        "The server has no state, is not a member yet, or its CA has no active root.",
        "This is normal for a few seconds after a bootstrap or join. If it lasts, run `carrack status` on the leader, \
         and read the leader's log.";
    NoIssuer = "no_issuer", Critical, Server, "2m":
        "The server has no usable issuer, so it cannot sign certificates.",
        "Check the leader's log for the cause, such as an unavailable CA provider. In a secondary, run `carrack \
         federation show`, because the primary signs the issuers.";
    IssuingHalted = "issuing_halted", Critical, Datacenter, "0s":
        "An operator has halted certificate issuance.",
        "Run `carrack ca unhalt` before the certificates in use expire. `carrack audit list --action issuance` shows \
         who [halted issuance](../runbooks/halt.md).";
    HaltUnknown = "halt_unknown", Critical, Datacenter, "30s":
        "A secondary has stopped issuing, because the primary has been unreachable for longer than \
         `ca.halt_staleness_max`.",
        "Restore the connection to the primary. If the primary is lost, [promote a \
         secondary](../runbooks/lost-primary.md).";
    NotYetValid = "not_yet_valid", Critical, Datacenter, "1m":
        "Cluster time is so far ahead of the servers' clocks that new certificates would not be valid yet.",
        "Correct the clocks, and then [set cluster time back](clocks.md#set-cluster-time-back).";
    DiskFull = "disk_full", Critical, Datacenter, "30s":
        "Too few servers have free disk space, so new certificates and other records are rejected.",
        "[Free disk space](../reference/servers.md#free-space) on a majority of the servers.";
    DiskStalled = "disk_stalled", Critical, Datacenter, "30s":
        "A server's writes to its data directory hang, so it applies no changes and issues no certificates.",
        "Check that server's disk and file system. If it is the leader, kill its process, so that the other servers \
         elect a new one.";
    PrimarySuperseded = "primary_superseded", Critical, Datacenter, "0s":
        "Another datacenter was promoted, so this former primary accepts no changes or certificate requests.",
        "[Reattach it](../runbooks/reattach.md), or stop its servers. If no operator promoted \
         the other datacenter, treat that datacenter as compromised.";
    ServerUnreachable = "server_unreachable", Warning, Datacenter, "30s":
        "A server does not respond. Another failure may cost the datacenter its quorum.",
        "Start the server, or check the network. If it is permanently lost, [replace \
         it](../guides/servers.md#replace-a-server-that-is-lost).";
    ServerNotIssuing = "server_not_issuing", Warning, Datacenter, "2m":
        "Another server responds, but has no issuer or cannot reach the leader.",
        "Run `carrack status` on that server. Check that `carrack members list` shows addresses that the servers can \
         reach.";
    ServerExcluded = "server_excluded", Critical, Server, "0s":
        "The server takes no part in Raft, because its data directory is stale or its state has diverged.",
        "Remove the server, and join it again with an empty data directory. See [stale data \
         directories](data-directories.md#stale-data-directories-are-rejected).";
    ServerRefused = "server_refused", Warning, Datacenter, "1m":
        "The servers refuse a peer whose data directory is stale or whose state has diverged.",
        "Follow the steps for [`server_excluded`](#server_excluded) on that peer.";
    ServerRemoved = "server_removed", Warning, Server, "5m":
        "The server was removed from its datacenter, but is still running.",
        "Stop it. To use the machine again, join it with an empty data directory.";
    RemovalPending = "removal_pending", Warning, Datacenter, "5m":
        "The removal of a server has not finished.",
        "Keep that server running. `carrack status` on the leader reports what blocks [the \
         removal](../guides/servers.md#remove-a-server).";
    StateDiverged = "state_diverged", Critical, Datacenter, "0s":
        "The servers' states differ, and no majority shows which one is correct.",
        "Copy the data directories, and follow [the procedure for diverged \
         states](data-directories.md#the-servers-states-have-diverged).";
    StorageNotDurable = "storage_not_durable", Warning, Server, "5m":
        "The server's storage can lose acknowledged data in a power failure.",
        "Move the data directory to [suitable storage](../reference/servers.md#storage).";
    DiskLow = "disk_low", Warning, Datacenter, "1m":
        "A server has less free disk space than its reserve.",
        "[Free disk space](../reference/servers.md#free-space) on that server before its disk fills up.";
    LinkSlow = "link_slow", Warning, Datacenter, "5m":
        "The network latency between the servers is too high for the Raft timeouts.",
        "Reduce [the latency](../reference/network.md#latency-between-servers), or set the election timeouts that \
         `carrack status` suggests.";
    ClockWrong = "clock_wrong", Warning, Datacenter, "5m":
        "The clock of a server differs from the others.",
        "Correct that server's [clock](clocks.md).";
    ClusterTimeAhead = "cluster_time_ahead", Warning, Datacenter, "5m":
        "Cluster time is ahead of the servers' clocks.",
        "Run `carrack clock status`. If the clocks are correct, [set cluster time \
         back](clocks.md#set-cluster-time-back).";
    CertificatesPostdated = "certificates_postdated", Critical, Datacenter, "5m":
        "Certificates in use are not valid yet, because they were issued while the clocks were ahead.",
        "[Replace them](clocks.md#postdated-certificates).";
    SettingsMismatch = "settings_mismatch", Warning, Datacenter, "15m":
        "Servers have different values for a setting that must be the same everywhere.",
        "Give [the setting](../reference/datacenters.md#settings-that-must-match) the same value on every server, and \
         restart the servers that you changed.";
    TaskFailing = "task_failing", Warning, Server, "5m":
        "A background task of the server keeps failing.",
        "`carrack status` on that server names the task and its error. The task is retried, so the problem clears \
         once you fix the cause.";
    PodSignerFailing = "pod_signer_failing", Warning, Datacenter, "2m":
        "The leader cannot answer PodCertificateRequests or update a ClusterTrustBundle.",
        "`carrack status` names the cause, such as a missing feature gate or permission. New pods wait until you fix \
         it. See [pod certificates](../guides/pod-certificates.md).";
    BackupFailing = "backup_failing", Warning, Datacenter, "30s":
        "A scheduled backup has failed or is overdue.",
        "Make sure that `backup.directory` is writable and has free space on the server that `carrack status` names. \
         See [taking a backup](backups.md).";
    WrappingKeyUnavailable = "wrapping_key_unavailable", Warning, Datacenter, "5m":
        "A server could not decrypt its private keys after a restart. It keeps working while it runs.",
        "Do not restart the server that `carrack status` names. Restore its [wrapping \
         key](key-encryption.md#failures), or its access to Vault or the HSM. If the key is lost, [move the CA to new \
         servers](key-encryption.md#a-wrapping-key-is-lost) while that server is still running.";
    WrappingKeyExposed = "wrapping_key_exposed", Warning, Datacenter, "5m":
        "A server's wrapping key works without the HSM's PIN, or Vault tokens that can use it are accumulating.",
        "Change to an [HSM key that needs the PIN](key-encryption.md#an-hsm), or add `auth/token/revoke-self` to the \
         [Vault policy](key-encryption.md#vault-or-openbao).";
    KeysNotEncrypted = "keys_not_encrypted", Warning, Datacenter, "5m":
        "A server stores its private keys in plaintext, although it or another server of the datacenter has a wrapping \
         key.",
        "Turn on [key encryption](key-encryption.md#turning-it-on) on every server.";
    AuditFailing = "audit_failing", Critical, Datacenter, "1m":
        "A server cannot write its audit log, or cannot copy it to standard output or syslog.",
        "Make the `audit` directory writable, free disk space, or restart the program that reads the copy. See [when \
         a write fails](audit.md#when-a-write-fails).";
    AuditOverflow = "audit_overflow", Warning, Datacenter, "0s":
        "A server's audit log is full, and has deleted records that are younger than `audit.min_age`.",
        "Find the client that fills the log with `carrack audit list --since 1h`, and delete its token if it is not \
         legitimate. Otherwise raise `audit.size_max`. See [retention](audit.md#retention).";
    RootCompromised = "root_compromised", Critical, Datacenter, "0s":
        "A tainted or compromised root is still in the trust bundle, or a root in it has cross-signed a revoked root.",
        "Rotate the root if it is active, and then run `carrack ca revoke --compromised-roots`. See [a \
         server is compromised](../runbooks/compromised-server.md).";
    RevokedIssuerTrusted = "revoked_issuer_trusted", Critical, Datacenter, "0s":
        "An issuer is revoked, but verifiers that do not check revocations still accept it through its root.",
        "Rotate the root, and then run `carrack ca revoke --compromised-roots`. See [an issuer's key is stolen](../runbooks/compromised-issuer.md).";
    RemovedDatacenterTrusted = "removed_datacenter_trusted", Warning, Datacenter, "0s":
        "A removed datacenter can still sign certificates under a trusted root.",
        "[Revoke the datacenter](../runbooks/compromised-datacenter.md), or run `carrack ca dismiss --datacenter \
         NAME` if its keys are destroyed.";
    CrossSignaturesUnknown = "cross_signatures_unknown", Warning, Datacenter, "0s":
        "A root in the trust bundle may have cross-signed a revoked root, and the records of that time are incomplete.",
        "Revoke that root too, or dismiss the warning. See [revoking a root](rotation.md#revoking-a-root).";
    ProviderCredentialsExposed = "provider_credentials_exposed", Critical, Datacenter, "0s":
        "A revoked or lost server had credentials for Vault, an HSM or AWS that could sign under a trusted root.",
        "[Replace the credentials, and rotate the root \
         again](../runbooks/compromised-server.md#replace-the-providers-credentials).";
    CompanyRootReplaced = "company_root_replaced", Warning, Datacenter, "0s":
        "A compromise response has replaced a company-signed root with a self-signed root.",
        "Rotate to a new company-signed root, or run `carrack ca dismiss --root ID` to keep the self-signed one.";
    RotationStalled = "rotation_stalled", Warning, Datacenter, "30s":
        "A root rotation has a failing step, has made no progress for 5 minutes, or is paused during a compromise.",
        "`carrack ca status` on the leader shows what it waits for. Fix the cause, force the activation, or [roll the \
         rotation back](rotation.md#rolling-back-a-rotation).";
    CertificateExpiring = "certificate_expiring", Critical, Datacenter, "5m":
        "A root, issuer or server certificate has passed 80 % of its lifetime without being renewed.",
        "[Rotate a root](rotation.md#rotating-a-root-that-is-about-to-expire). For an issuer or a server certificate, \
         the leader's log has the reason why the renewal fails.";
    SuppliedCertificateExpiring = "supplied_certificate_expiring", Warning, Datacenter, "5m":
        "A certificate that an operator has supplied has passed 80 % of its lifetime, and expires within 30 days.",
        "Replace the certificate that `carrack status` names. It belongs to the HTTPS listener, a company CA, a \
         federated trust domain, an auth method or the connection to Vault.";
    DnsNameNotPermitted = "dns_name_not_permitted", Warning, Datacenter, "5m":
        "The root's name constraints do not permit a DNS name that a service uses.",
        "Remove the name with `carrack service names`, or rotate to a root that permits it.";
    RootKeyLost = "root_key_lost", Critical, Datacenter, "0s":
        "The key of the active root is lost, so no server can get a new issuer.",
        "[Restore the key](../runbooks/lost-root-key.md), or run `carrack ca rotate --without-cross-signing` \
         before the current issuers expire.";
    LostServersTrusted = "lost_servers_trusted", Warning, Datacenter, "0s":
        "Servers from before a recovery or promotion could still sign certificates under a trusted root.",
        "[Retire the lost servers](../runbooks/retire-lost-servers.md).";
    RecoveryHold = "recovery_hold", Warning, Datacenter, "2m":
        "A recovered datacenter waits for the revocations of other datacenters before it serves clients.",
        "The wait ends when they have connected, or after 30 seconds. See [all servers are \
         lost](../runbooks/all-servers-lost.md).";
    RevocationLost = "revocation_lost", Critical, Datacenter, "1m":
        "An agent or a secondary knows of a revocation or a token deletion that its servers or its primary have lost.",
        "[Repeat the withdrawals that the status names](../runbooks/lost-changes.md#a-revocation-was-lost).";
    ChangesLost = "changes_lost", Warning, Datacenter, "0s":
        "A datacenter had changes that its primary lacked after a recovery, and has overwritten them.",
        "[Repeat those that you still need](../runbooks/lost-changes.md), and run `carrack ca dismiss --lost-changes`.";
    NoManagementToken = "no_management_token", Critical, Datacenter, "0s":
        "Every management token in the backup was deleted later, so none is left after the recovery.",
        "[Reset the ACL bootstrap](../runbooks/lost-credentials.md#create-a-management-token).";
    MembersUnlisted = "members_unlisted", Warning, Server, "15m":
        "The server's formation addresses omit members, so the listed servers could form a second CA.",
        "[List every server](formation.md#adding-servers) in `server_address`, and restart the server.";
    SecondPrimary = "second_primary", Critical, Datacenter, "0s":
        "Two datacenters act as the primary, so neither receives the other's revocations and token deletions.",
        "[Keep one primary, and reattach the other](../runbooks/reattach.md#two-primaries).";
    PromotionRefused = "promotion_refused", Critical, Datacenter, "0s":
        "The primary has refused a secondary's claim to be the primary, and keeps issuing.",
        "[Revoke that secondary, or reattach one datacenter to the other](../runbooks/reattach.md#two-primaries).";
    SwitchoverUnfinished = "switchover_unfinished", Critical, Datacenter, "2m":
        "A switchover has frozen the writes to global data, or its new primary has not confirmed that the root signs.",
        "[Repeat or abandon the switchover](../runbooks/switchover.md#if-the-command-is-interrupted).";
    HandbackPending = "handback_pending", Warning, Datacenter, "5m":
        "A secondary has not connected since a recovery or a change of primary, so its revocations and token \
         deletions are not in effect here.",
        "[Reattach the secondary](../runbooks/reattach.md), or remove it if it is lost.";
    PrimaryUnreachable = "primary_unreachable", Warning, Datacenter, "1m":
        "A secondary cannot replicate from the primary, or cannot report to it.",
        "Check [the firewall rules](../reference/network.md#firewall-rules) and the primary's status. `carrack \
         federation show` on the secondary's leader has the error.";
    SecondaryUnreachable = "secondary_unreachable", Warning, Datacenter, "30s":
        "The primary has received no report from a secondary for 90 seconds.",
        "Run `carrack status` in that secondary. If it is permanently lost, [remove \
         it](../guides/datacenters.md#remove-a-datacenter), because it blocks root rotations.";
    DatacenterRemoved = "datacenter_removed", Critical, Datacenter, "1m":
        "The primary no longer knows this secondary, so it receives no revocations, tokens or intentions.",
        "Stop its servers, or [reattach it](../runbooks/reattach.md) with a new federation \
         token.";
    RootsRefused = "roots_refused", Critical, Datacenter, "1m":
        "A secondary rejects the primary's roots, usually because the primary was restored from an older copy.",
        "Follow the steps that `carrack status` prints. See [secondaries of a restored \
         primary](data-directories.md#secondaries-of-a-restored-primary).";
    IssuerUnsigned = "issuer_unsigned", Warning, Datacenter, "5m":
        "The primary has not signed an issuer for a server of this secondary.",
        "`carrack federation show` on the secondary's leader has the primary's reason. The server keeps using its \
         current issuer until that expires.";
    TokenShadowed = "token_shadowed", Warning, Datacenter, "5m":
        "A secondary ignores a global token, because a local token has the same accessor ID or secret.",
        "Delete the local token, or recreate the global token.";
    AgentsLagging = "agents_lagging", Warning, Datacenter, "5m":
        "Some agents have not applied the latest trust bundle, which delays a root rotation.",
        "Read the logs of the agents that `carrack status` names, and run `carrack agent cache` on their hosts.";
    AgentCloned = "agent_cloned", Warning, Datacenter, "1m":
        "Two processes use the key of one agent, because its data directory was copied.",
        "On the host with the copy, stop the agent, empty its data directory, and join it under a unique name.";
    AgentOverdue = "agent_overdue", Warning, Datacenter, "5m":
        "An agent has stopped renewing its own certificate, so the certificates of its workloads will expire.",
        "Start the agent, and read its log. If its host is destroyed, run `carrack ca dismiss --party agent/NAME \
         --gone`.";
    AcmeCertificateOverdue = "acme_certificate_overdue", Warning, Datacenter, "5m":
        "An ACME client has not renewed a certificate that is past 80 % of its lifetime.",
        "Check the client's [renewal schedule](../guides/acme.md#renewal) and its log. If the client no longer exists, \
         run `carrack leaf revoke SERIAL`.";
    AcmeCredentialExposed = "acme_credential_exposed", Warning, Datacenter, "0s":
        "A compromised server had the MAC keys of ACME credentials, or a valid ACME certificate has a compromised key.",
        "[Replace each credential](../guides/acme.md#replacing-a-credential) after the server has been removed, and \
         revoke the certificates that `carrack status` names.";
    RenewalLoop = "renewal_loop", Warning, Datacenter, "5m":
        "A client has renewed the same certificate at least 50 times in 10 minutes. Each certificate counts toward its \
         token's quota until it expires.",
        "Fix the client that `carrack status` names, or delete its token. `ca.client_renewals_per_hour` \
         [limits such clients](../guides/acme.md#renewal-loops).";
    NamespaceCertificatesUnrevoked = "namespace_certificates_unrevoked", Warning, Datacenter, "5m":
        "Certificates of a deleted namespace are not revoked, so verifiers that only check CRLs still accept them.",
        "Revoke the important ones with `carrack leaf revoke`, [withdraw their issuers](withdrawing-issuers.md), \
         or wait until they expire.";
    AgentFilesFailing = "agent_files_failing", Warning, Datacenter, "5m":
        "An agent cannot update its certificate files, or its reload hook fails, so a program's certificate will expire.",
        "Run `carrack agent cache` on that host for the cause. See [reload \
         hooks](../guides/programs.md#reload-hooks-and-file-permissions).";
    AgentConfigurationFailing = "agent_configuration_failing", Warning, Datacenter, "5m":
        "An agent cannot register a service from a definition file, or cannot use a distributed setting. It keeps the previous one.",
        "`carrack status` names the agent, and the command that shows the cause. Correct the \
         [file](../reference/definition-files.md#errors) and reload the agent, or unset the \
         [setting](../reference/agents.md#distributed-settings).";
    CatalogOutdated = "catalog_outdated", Warning, Datacenter, "5m":
        "A server has refused an agent's service instance, or changes to the catalog have waited for 30 s.",
        "`carrack status` names the instance and the reason. Register it with a valid token, or deregister it. If \
         changes are waiting, look for health checks that flap. See [service discovery](../guides/discovery.md).";
    GatewayMissing = "gateway_missing", Warning, Datacenter, "5m":
        "A proxy cannot fail over to another datacenter, because its own datacenter has no usable gateway.",
        "Start a [registered gateway](../guides/gateways.md#routing-from-the-catalog). If the datacenters can reach each \
         other directly, list the remote addresses in the upstream instead.";
    PodWatchFailing = "pod_watch_failing", Warning, Datacenter, "5m":
        "A server cannot watch the Pods and Services of a namespace, so new pods serve regardless of their readiness and Services.",
        "`carrack status` names the namespace and the cause. The servers need `list` and `watch` on both, and on \
         Namespaces for `inject.enroll_by_label`. See [health](../reference/injection.md#health).";
    PodLoginRefused = "pod_login_refused", Warning, Datacenter, "5m":
        "The servers refuse the login of a running pod, so it rejects its clients, and cannot renew its certificate.",
        "Restart the pod that `carrack status` names. Its agent's log has the cause, which is usually a deleted or \
         recreated service account. See [deleted accounts](../reference/pod-agents.md#deleted-accounts).";
    ServiceAccountShared = "service_account_shared", Warning, Datacenter, "5m":
        "The pods of different Kubernetes Services share a service account, so its clients reach all of them.",
        "Give each workload its own account, or create a Service with the account's name that selects the pods that \
         should serve. See [which pods serve](../reference/injection.md#which-pods-serve).";
    MtlsNotEnforced = "mtls_not_enforced", Warning, Datacenter, "5m":
        "The transparent mTLS of a Kubernetes namespace does not work as its label says, so pods use plaintext or cannot start.",
        "`carrack status` names the first cause and its remedy, and `carrack mtls status` lists all of them. See \
         [transparent mTLS](../reference/transparent.md#problems).";
    PeerTooOld = "peer_too_old", Critical, Datacenter, "5m":
        "An agent or another datacenter is refused because its release is too old, so revocations and intentions are not delivered.",
        "Upgrade the agent or the datacenter that `carrack status` names, or remove it if it no longer exists. In a \
         datacenter, also run `carrack upgrade finish`. See [upgrading](upgrading.md).";
    TableNearlyFull = "table_nearly_full", Warning, Datacenter, "5m":
        "A replicated table has reached 75 % of its limit. At the limit, clients or revocations fail.",
        "Follow the advice in `carrack status`. See [limits](../reference/limits.md).";
    CrlIncomplete = "crl_incomplete", Critical, Datacenter, "5m":
        "Verifiers subscribe to CRLs, but a root or an issuer has none, or a CRL lacks a revoked certificate.",
        "Follow the advice in `carrack status`. If an issuer's server is lost or its CRL is full, run `carrack ca \
         withdraw --issuer ID`. See [CRLs](../guides/crls.md).";
    CrlSubscribersLate = "crl_subscribers_late", Warning, Datacenter, "5m":
        "A verifier has not loaded the current CRLs. It may accept revoked certificates, and new issuers wait for it.",
        "Start its agent, or fix its reload hook. If its host is destroyed, run `carrack ca dismiss --party ID --gone` \
         in its datacenter. If it no longer enforces CRLs, run `carrack ca crl-subscribers --remove ID`. See [CRLs](../guides/crls.md).";
    PartyAcceptsRevoked = "party_accepts_revoked", Critical, Datacenter, "1m":
        "An agent, a program or the workloads of a former primary still trust a revoked root, or have missed a \
         revocation or a withdrawal.",
        "Start the party, or fix its reload hook. If its host is destroyed, run `carrack ca dismiss --party ID \
         --gone` in its datacenter. See [parties that do not respond](waits.md).";
    PartyRejectsValid = "party_rejects_valid", Warning, Datacenter, "1m":
        "An agent, a program or the workloads of a former primary lack a new root, or present a certificate of a \
         withdrawn issuer.",
        "Start the party, or fix its reload hook. If its host is destroyed, run `carrack ca dismiss --party ID \
         --gone` in its datacenter. See [parties that do not respond](waits.md).";
    JwtKeyUnpublished = "jwt_key_unpublished", Warning, Datacenter, "5m":
        "A datacenter lacks a key that signs JWT-SVIDs, or a secondary cannot publish its next keys.",
        "Restore the connection between the datacenters. Remove a lost secondary with `carrack federation remove`, or \
         [replace a lost primary](../runbooks/lost-primary.md).";
    AnonymousPrivileged = "anonymous_privileged", Critical, Datacenter, "0s":
        "Requests without a token have `acl:write` or `operator:write`.",
        "Remove the policies and roles of the anonymous token. `carrack audit list --action token.update` shows who \
         granted them. If no operator did, treat the CA as compromised.";
    AudienceUnchecked = "audience_unchecked", Warning, Datacenter, "5m":
        "A JWT auth method accepts tokens that were issued for any audience.",
        "Set [`BoundAudiences`](../reference/jwt.md#audiences) on the auth method.";
    SelectorInvalid = "selector_invalid", Warning, Datacenter, "5m":
        "The selector of a binding rule or namespace rule is invalid, or an upgrade has changed its meaning.",
        "Rewrite [the selector](../reference/selectors.md#selectors-stored-before-feature-level-3) that `carrack \
         status` names.";
    NamespaceReferenced = "namespace_referenced", Warning, Datacenter, "15m":
        "A binding rule or auth method still refers to a deleted namespace.",
        "Change or delete it. Otherwise it would apply to a new namespace with the same name.";
    MeshLoginFailing = "mesh_login_failing", Critical, Server, "2m":
        "Linkerd or Istio proxies cannot get certificates, because the server cannot verify their tokens.",
        "Check the Kubernetes auth method and its reviewer token. See [troubleshooting \
         logins](../guides/identities.md#troubleshooting-logins).";
    MeshRequestsFailing = "mesh_requests_failing", Critical, Server, "2m":
        "Linkerd or Istio proxies keep failing to get certificates from the server.",
        "Fix [the cause](../guides/linkerd-istio.md#proxies-get-no-certificates) that `carrack status` names. It is \
         usually a different trust domain, or outdated Linkerd trust anchors.";
    MeshCutOff = "mesh_cut_off", Critical, Datacenter, "1m":
        "Linkerd or Istio proxies cannot verify certificates under the new root.",
        "[Restart the mesh](../guides/linkerd-istio.md#emergencies) with the current trust bundle, and run `carrack ca \
         confirm-mesh`.";
    MeshTrustsRevokedRoot = "mesh_trusts_revoked_root", Critical, Datacenter, "1m":
        "Linkerd or Istio proxies still accept certificates under a revoked root.",
        "[Restart the mesh](../guides/linkerd-istio.md#after-a-revocation) with the current trust bundle, and run \
         `carrack ca confirm-mesh`.";
    ReviewerTokenExpiring = "reviewer_token_expiring", Warning, Datacenter, "5m":
        "The reviewer token of a Kubernetes auth method expires soon, has expired or cannot be read.",
        "[Renew the reviewer token](../guides/identities.md#renewing-the-reviewer-token).";
    SignInFailing = "sign_in_failing", Warning, Datacenter, "1m":
        "People cannot sign in, because an OIDC auth method's provider fails or refuses carrack's settings.",
        "Restore the provider, or [replace the client secret](../guides/sign-in.md#connect-the-provider) with an \
         emergency token. The next successful sign-in clears the problem.";
    AuthMethodStranded = "auth_method_stranded", Warning, Datacenter, "5m":
        "A former primary has an auth method for global tokens that the new primary lacks, so its logins fail.",
        "[Copy the method](../reference/oidc.md#datacenters) with `carrack federation switchover --auth-methods`, or \
         delete it in the former primary.";
    BundleRefreshFailing = "bundle_refresh_failing", Warning, Datacenter, "15m":
        "The trust bundle of a federated trust domain cannot be fetched.",
        "Check that trust domain's bundle endpoint. carrack keeps using the last bundle that it fetched, which \
         becomes outdated at that domain's next rotation.";
}
