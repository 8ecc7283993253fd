# Generated from node/base/src/telemetry/problems.rs.
groups:
  - name: carrack
    rules:
      - alert: CarrackNoLeader
        expr: max without (instance, pod) (carrack_problems{code="no_leader"}) > 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "The datacenter has no Raft leader, so it issues no certificates and accepts no changes."
          runbook_url: docs/operations/troubleshooting.md#no_leader
      - alert: CarrackNotInitialized
        expr: carrack_problems{code="not_initialized"} > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "The server has no state, is not a member yet, or its CA has no active root."
          runbook_url: docs/operations/troubleshooting.md#not_initialized
      - alert: CarrackNoIssuer
        expr: carrack_problems{code="no_issuer"} > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "The server has no usable issuer, so it cannot sign certificates."
          runbook_url: docs/operations/troubleshooting.md#no_issuer
      - alert: CarrackIssuingHalted
        expr: max without (instance, pod) (carrack_problems{code="issuing_halted"}) > 0
        for: 0s
        labels:
          severity: critical
        annotations:
          summary: "An operator has halted certificate issuance."
          runbook_url: docs/operations/troubleshooting.md#issuing_halted
      - alert: CarrackHaltUnknown
        expr: max without (instance, pod) (carrack_problems{code="halt_unknown"}) > 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "A secondary has stopped issuing, because the primary has been unreachable for longer than `ca.halt_staleness_max`."
          runbook_url: docs/operations/troubleshooting.md#halt_unknown
      - alert: CarrackNotYetValid
        expr: max without (instance, pod) (carrack_problems{code="not_yet_valid"}) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Cluster time is so far ahead of the servers' clocks that new certificates would not be valid yet."
          runbook_url: docs/operations/troubleshooting.md#not_yet_valid
      - alert: CarrackDiskFull
        expr: max without (instance, pod) (carrack_problems{code="disk_full"}) > 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "Too few servers have free disk space, so new certificates and other records are rejected."
          runbook_url: docs/operations/troubleshooting.md#disk_full
      - alert: CarrackDiskStalled
        expr: max without (instance, pod) (carrack_problems{code="disk_stalled"}) > 0
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "A server's writes to its data directory hang, so it applies no changes and issues no certificates."
          runbook_url: docs/operations/troubleshooting.md#disk_stalled
      - alert: CarrackPrimarySuperseded
        expr: max without (instance, pod) (carrack_problems{code="primary_superseded"}) > 0
        for: 0s
        labels:
          severity: critical
        annotations:
          summary: "Another datacenter was promoted, so this former primary accepts no changes or certificate requests."
          runbook_url: docs/operations/troubleshooting.md#primary_superseded
      - alert: CarrackServerUnreachable
        expr: max without (instance, pod) (carrack_problems{code="server_unreachable"}) > 0
        for: 30s
        labels:
          severity: warning
        annotations:
          summary: "A server does not respond. Another failure may cost the datacenter its quorum."
          runbook_url: docs/operations/troubleshooting.md#server_unreachable
      - alert: CarrackServerNotIssuing
        expr: max without (instance, pod) (carrack_problems{code="server_not_issuing"}) > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "Another server responds, but has no issuer or cannot reach the leader."
          runbook_url: docs/operations/troubleshooting.md#server_not_issuing
      - alert: CarrackServerExcluded
        expr: carrack_problems{code="server_excluded"} > 0
        for: 0s
        labels:
          severity: critical
        annotations:
          summary: "The server takes no part in Raft, because its data directory is stale or its state has diverged."
          runbook_url: docs/operations/troubleshooting.md#server_excluded
      - alert: CarrackServerRefused
        expr: max without (instance, pod) (carrack_problems{code="server_refused"}) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "The servers refuse a peer whose data directory is stale or whose state has diverged."
          runbook_url: docs/operations/troubleshooting.md#server_refused
      - alert: CarrackServerRemoved
        expr: carrack_problems{code="server_removed"} > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The server was removed from its datacenter, but is still running."
          runbook_url: docs/operations/troubleshooting.md#server_removed
      - alert: CarrackRemovalPending
        expr: max without (instance, pod) (carrack_problems{code="removal_pending"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The removal of a server has not finished."
          runbook_url: docs/operations/troubleshooting.md#removal_pending
      - alert: CarrackStateDiverged
        expr: max without (instance, pod) (carrack_problems{code="state_diverged"}) > 0
        for: 0s
        labels:
          severity: critical
        annotations:
          summary: "The servers' states differ, and no majority shows which one is correct."
          runbook_url: docs/operations/troubleshooting.md#state_diverged
      - alert: CarrackStorageNotDurable
        expr: carrack_problems{code="storage_not_durable"} > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The server's storage can lose acknowledged data in a power failure."
          runbook_url: docs/operations/troubleshooting.md#storage_not_durable
      - alert: CarrackDiskLow
        expr: max without (instance, pod) (carrack_problems{code="disk_low"}) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "A server has less free disk space than its reserve."
          runbook_url: docs/operations/troubleshooting.md#disk_low
      - alert: CarrackLinkSlow
        expr: max without (instance, pod) (carrack_problems{code="link_slow"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The network latency between the servers is too high for the Raft timeouts."
          runbook_url: docs/operations/troubleshooting.md#link_slow
      - alert: CarrackClockWrong
        expr: max without (instance, pod) (carrack_problems{code="clock_wrong"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The clock of a server differs from the others."
          runbook_url: docs/operations/troubleshooting.md#clock_wrong
      - alert: CarrackClusterTimeAhead
        expr: max without (instance, pod) (carrack_problems{code="cluster_time_ahead"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Cluster time is ahead of the servers' clocks."
          runbook_url: docs/operations/troubleshooting.md#cluster_time_ahead
      - alert: CarrackCertificatesPostdated
        expr: max without (instance, pod) (carrack_problems{code="certificates_postdated"}) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "Certificates in use are not valid yet, because they were issued while the clocks were ahead."
          runbook_url: docs/operations/troubleshooting.md#certificates_postdated
      - alert: CarrackSettingsMismatch
        expr: max without (instance, pod) (carrack_problems{code="settings_mismatch"}) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "Servers have different values for a setting that must be the same everywhere."
          runbook_url: docs/operations/troubleshooting.md#settings_mismatch
      - alert: CarrackTaskFailing
        expr: carrack_problems{code="task_failing"} > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A background task of the server keeps failing."
          runbook_url: docs/operations/troubleshooting.md#task_failing
      - alert: CarrackPodSignerFailing
        expr: max without (instance, pod) (carrack_problems{code="pod_signer_failing"}) > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "The leader cannot answer PodCertificateRequests or update a ClusterTrustBundle."
          runbook_url: docs/operations/troubleshooting.md#pod_signer_failing
      - alert: CarrackBackupFailing
        expr: max without (instance, pod) (carrack_problems{code="backup_failing"}) > 0
        for: 30s
        labels:
          severity: warning
        annotations:
          summary: "A scheduled backup has failed or is overdue."
          runbook_url: docs/operations/troubleshooting.md#backup_failing
      - alert: CarrackWrappingKeyUnavailable
        expr: max without (instance, pod) (carrack_problems{code="wrapping_key_unavailable"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A server could not decrypt its private keys after a restart. It keeps working while it runs."
          runbook_url: docs/operations/troubleshooting.md#wrapping_key_unavailable
      - alert: CarrackWrappingKeyExposed
        expr: max without (instance, pod) (carrack_problems{code="wrapping_key_exposed"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A server's wrapping key works without the HSM's PIN, or Vault tokens that can use it are accumulating."
          runbook_url: docs/operations/troubleshooting.md#wrapping_key_exposed
      - alert: CarrackKeysNotEncrypted
        expr: max without (instance, pod) (carrack_problems{code="keys_not_encrypted"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A server stores its private keys in plaintext, although it or another server of the datacenter has a wrapping key."
          runbook_url: docs/operations/troubleshooting.md#keys_not_encrypted
      - alert: CarrackAuditFailing
        expr: max without (instance, pod) (carrack_problems{code="audit_failing"}) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "A server cannot write its audit log, or cannot copy it to standard output or syslog."
          runbook_url: docs/operations/troubleshooting.md#audit_failing
      - alert: CarrackAuditOverflow
        expr: max without (instance, pod) (carrack_problems{code="audit_overflow"}) > 0
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: "A server's audit log is full, and has deleted records that are younger than `audit.min_age`."
          runbook_url: docs/operations/troubleshooting.md#audit_overflow
      - alert: CarrackRootCompromised
        expr: max without (instance, pod) (carrack_problems{code="root_compromised"}) > 0
        for: 0s
        labels:
          severity: critical
        annotations:
          summary: "A tainted or compromised root is still in the trust bundle, or a root in it has cross-signed a revoked root."
          runbook_url: docs/operations/troubleshooting.md#root_compromised
      - alert: CarrackRevokedIssuerTrusted
        expr: max without (instance, pod) (carrack_problems{code="revoked_issuer_trusted"}) > 0
        for: 0s
        labels:
          severity: critical
        annotations:
          summary: "An issuer is revoked, but verifiers that do not check revocations still accept it through its root."
          runbook_url: docs/operations/troubleshooting.md#revoked_issuer_trusted
      - alert: CarrackRemovedDatacenterTrusted
        expr: max without (instance, pod) (carrack_problems{code="removed_datacenter_trusted"}) > 0
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: "A removed datacenter can still sign certificates under a trusted root."
          runbook_url: docs/operations/troubleshooting.md#removed_datacenter_trusted
      - alert: CarrackCrossSignaturesUnknown
        expr: max without (instance, pod) (carrack_problems{code="cross_signatures_unknown"}) > 0
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: "A root in the trust bundle may have cross-signed a revoked root, and the records of that time are incomplete."
          runbook_url: docs/operations/troubleshooting.md#cross_signatures_unknown
      - alert: CarrackProviderCredentialsExposed
        expr: max without (instance, pod) (carrack_problems{code="provider_credentials_exposed"}) > 0
        for: 0s
        labels:
          severity: critical
        annotations:
          summary: "A revoked or lost server had credentials for Vault, an HSM or AWS that could sign under a trusted root."
          runbook_url: docs/operations/troubleshooting.md#provider_credentials_exposed
      - alert: CarrackCompanyRootReplaced
        expr: max without (instance, pod) (carrack_problems{code="company_root_replaced"}) > 0
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: "A compromise response has replaced a company-signed root with a self-signed root."
          runbook_url: docs/operations/troubleshooting.md#company_root_replaced
      - alert: CarrackRotationStalled
        expr: max without (instance, pod) (carrack_problems{code="rotation_stalled"}) > 0
        for: 30s
        labels:
          severity: warning
        annotations:
          summary: "A root rotation has a failing step, has made no progress for 5 minutes, or is paused during a compromise."
          runbook_url: docs/operations/troubleshooting.md#rotation_stalled
      - alert: CarrackCertificateExpiring
        expr: max without (instance, pod) (carrack_problems{code="certificate_expiring"}) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "A root, issuer or server certificate has passed 80 % of its lifetime without being renewed."
          runbook_url: docs/operations/troubleshooting.md#certificate_expiring
      - alert: CarrackSuppliedCertificateExpiring
        expr: max without (instance, pod) (carrack_problems{code="supplied_certificate_expiring"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A certificate that an operator has supplied has passed 80 % of its lifetime, and expires within 30 days."
          runbook_url: docs/operations/troubleshooting.md#supplied_certificate_expiring
      - alert: CarrackDnsNameNotPermitted
        expr: max without (instance, pod) (carrack_problems{code="dns_name_not_permitted"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The root's name constraints do not permit a DNS name that a service uses."
          runbook_url: docs/operations/troubleshooting.md#dns_name_not_permitted
      - alert: CarrackRootKeyLost
        expr: max without (instance, pod) (carrack_problems{code="root_key_lost"}) > 0
        for: 0s
        labels:
          severity: critical
        annotations:
          summary: "The key of the active root is lost, so no server can get a new issuer."
          runbook_url: docs/operations/troubleshooting.md#root_key_lost
      - alert: CarrackLostServersTrusted
        expr: max without (instance, pod) (carrack_problems{code="lost_servers_trusted"}) > 0
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: "Servers from before a recovery or promotion could still sign certificates under a trusted root."
          runbook_url: docs/operations/troubleshooting.md#lost_servers_trusted
      - alert: CarrackRecoveryHold
        expr: max without (instance, pod) (carrack_problems{code="recovery_hold"}) > 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "A recovered datacenter waits for the revocations of other datacenters before it serves clients."
          runbook_url: docs/operations/troubleshooting.md#recovery_hold
      - alert: CarrackRevocationLost
        expr: max without (instance, pod) (carrack_problems{code="revocation_lost"}) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "An agent or a secondary knows of a revocation or a token deletion that its servers or its primary have lost."
          runbook_url: docs/operations/troubleshooting.md#revocation_lost
      - alert: CarrackChangesLost
        expr: max without (instance, pod) (carrack_problems{code="changes_lost"}) > 0
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: "A datacenter had changes that its primary lacked after a recovery, and has overwritten them."
          runbook_url: docs/operations/troubleshooting.md#changes_lost
      - alert: CarrackNoManagementToken
        expr: max without (instance, pod) (carrack_problems{code="no_management_token"}) > 0
        for: 0s
        labels:
          severity: critical
        annotations:
          summary: "Every management token in the backup was deleted later, so none is left after the recovery."
          runbook_url: docs/operations/troubleshooting.md#no_management_token
      - alert: CarrackMembersUnlisted
        expr: carrack_problems{code="members_unlisted"} > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The server's formation addresses omit members, so the listed servers could form a second CA."
          runbook_url: docs/operations/troubleshooting.md#members_unlisted
      - alert: CarrackSecondPrimary
        expr: max without (instance, pod) (carrack_problems{code="second_primary"}) > 0
        for: 0s
        labels:
          severity: critical
        annotations:
          summary: "Two datacenters act as the primary, so neither receives the other's revocations and token deletions."
          runbook_url: docs/operations/troubleshooting.md#second_primary
      - alert: CarrackPromotionRefused
        expr: max without (instance, pod) (carrack_problems{code="promotion_refused"}) > 0
        for: 0s
        labels:
          severity: critical
        annotations:
          summary: "The primary has refused a secondary's claim to be the primary, and keeps issuing."
          runbook_url: docs/operations/troubleshooting.md#promotion_refused
      - alert: CarrackSwitchoverUnfinished
        expr: max without (instance, pod) (carrack_problems{code="switchover_unfinished"}) > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "A switchover has frozen the writes to global data, or its new primary has not confirmed that the root signs."
          runbook_url: docs/operations/troubleshooting.md#switchover_unfinished
      - alert: CarrackHandbackPending
        expr: max without (instance, pod) (carrack_problems{code="handback_pending"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A secondary has not connected since a recovery or a change of primary, so its revocations and token deletions are not in effect here."
          runbook_url: docs/operations/troubleshooting.md#handback_pending
      - alert: CarrackPrimaryUnreachable
        expr: max without (instance, pod) (carrack_problems{code="primary_unreachable"}) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "A secondary cannot replicate from the primary, or cannot report to it."
          runbook_url: docs/operations/troubleshooting.md#primary_unreachable
      - alert: CarrackSecondaryUnreachable
        expr: max without (instance, pod) (carrack_problems{code="secondary_unreachable"}) > 0
        for: 30s
        labels:
          severity: warning
        annotations:
          summary: "The primary has received no report from a secondary for 90 seconds."
          runbook_url: docs/operations/troubleshooting.md#secondary_unreachable
      - alert: CarrackDatacenterRemoved
        expr: max without (instance, pod) (carrack_problems{code="datacenter_removed"}) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "The primary no longer knows this secondary, so it receives no revocations, tokens or intentions."
          runbook_url: docs/operations/troubleshooting.md#datacenter_removed
      - alert: CarrackRootsRefused
        expr: max without (instance, pod) (carrack_problems{code="roots_refused"}) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "A secondary rejects the primary's roots, usually because the primary was restored from an older copy."
          runbook_url: docs/operations/troubleshooting.md#roots_refused
      - alert: CarrackIssuerUnsigned
        expr: max without (instance, pod) (carrack_problems{code="issuer_unsigned"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The primary has not signed an issuer for a server of this secondary."
          runbook_url: docs/operations/troubleshooting.md#issuer_unsigned
      - alert: CarrackTokenShadowed
        expr: max without (instance, pod) (carrack_problems{code="token_shadowed"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A secondary ignores a global token, because a local token has the same accessor ID or secret."
          runbook_url: docs/operations/troubleshooting.md#token_shadowed
      - alert: CarrackAgentsLagging
        expr: max without (instance, pod) (carrack_problems{code="agents_lagging"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Some agents have not applied the latest trust bundle, which delays a root rotation."
          runbook_url: docs/operations/troubleshooting.md#agents_lagging
      - alert: CarrackAgentCloned
        expr: max without (instance, pod) (carrack_problems{code="agent_cloned"}) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Two processes use the key of one agent, because its data directory was copied."
          runbook_url: docs/operations/troubleshooting.md#agent_cloned
      - alert: CarrackAgentOverdue
        expr: max without (instance, pod) (carrack_problems{code="agent_overdue"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "An agent has stopped renewing its own certificate, so the certificates of its workloads will expire."
          runbook_url: docs/operations/troubleshooting.md#agent_overdue
      - alert: CarrackAcmeCertificateOverdue
        expr: max without (instance, pod) (carrack_problems{code="acme_certificate_overdue"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "An ACME client has not renewed a certificate that is past 80 % of its lifetime."
          runbook_url: docs/operations/troubleshooting.md#acme_certificate_overdue
      - alert: CarrackAcmeCredentialExposed
        expr: max without (instance, pod) (carrack_problems{code="acme_credential_exposed"}) > 0
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: "A compromised server had the MAC keys of ACME credentials, or a valid ACME certificate has a compromised key."
          runbook_url: docs/operations/troubleshooting.md#acme_credential_exposed
      - alert: CarrackRenewalLoop
        expr: max without (instance, pod) (carrack_problems{code="renewal_loop"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A client has renewed the same certificate at least 50 times in 10 minutes. Each certificate counts toward its token's quota until it expires."
          runbook_url: docs/operations/troubleshooting.md#renewal_loop
      - alert: CarrackNamespaceCertificatesUnrevoked
        expr: max without (instance, pod) (carrack_problems{code="namespace_certificates_unrevoked"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "Certificates of a deleted namespace are not revoked, so verifiers that only check CRLs still accept them."
          runbook_url: docs/operations/troubleshooting.md#namespace_certificates_unrevoked
      - alert: CarrackAgentFilesFailing
        expr: max without (instance, pod) (carrack_problems{code="agent_files_failing"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "An agent cannot update its certificate files, or its reload hook fails, so a program's certificate will expire."
          runbook_url: docs/operations/troubleshooting.md#agent_files_failing
      - alert: CarrackAgentConfigurationFailing
        expr: max without (instance, pod) (carrack_problems{code="agent_configuration_failing"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "An agent cannot register a service from a definition file, or cannot use a distributed setting. It keeps the previous one."
          runbook_url: docs/operations/troubleshooting.md#agent_configuration_failing
      - alert: CarrackCatalogOutdated
        expr: max without (instance, pod) (carrack_problems{code="catalog_outdated"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A server has refused an agent's service instance, or changes to the catalog have waited for 30 s."
          runbook_url: docs/operations/troubleshooting.md#catalog_outdated
      - alert: CarrackGatewayMissing
        expr: max without (instance, pod) (carrack_problems{code="gateway_missing"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A proxy cannot fail over to another datacenter, because its own datacenter has no usable gateway."
          runbook_url: docs/operations/troubleshooting.md#gateway_missing
      - alert: CarrackPodWatchFailing
        expr: max without (instance, pod) (carrack_problems{code="pod_watch_failing"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A server cannot watch the Pods and Services of a namespace, so new pods serve regardless of their readiness and Services."
          runbook_url: docs/operations/troubleshooting.md#pod_watch_failing
      - alert: CarrackPodLoginRefused
        expr: max without (instance, pod) (carrack_problems{code="pod_login_refused"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The servers refuse the login of a running pod, so it rejects its clients, and cannot renew its certificate."
          runbook_url: docs/operations/troubleshooting.md#pod_login_refused
      - alert: CarrackServiceAccountShared
        expr: max without (instance, pod) (carrack_problems{code="service_account_shared"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The pods of different Kubernetes Services share a service account, so its clients reach all of them."
          runbook_url: docs/operations/troubleshooting.md#service_account_shared
      - alert: CarrackMtlsNotEnforced
        expr: max without (instance, pod) (carrack_problems{code="mtls_not_enforced"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The transparent mTLS of a Kubernetes namespace does not work as its label says, so pods use plaintext or cannot start."
          runbook_url: docs/operations/troubleshooting.md#mtls_not_enforced
      - alert: CarrackPeerTooOld
        expr: max without (instance, pod) (carrack_problems{code="peer_too_old"}) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "An agent or another datacenter is refused because its release is too old, so revocations and intentions are not delivered."
          runbook_url: docs/operations/troubleshooting.md#peer_too_old
      - alert: CarrackTableNearlyFull
        expr: max without (instance, pod) (carrack_problems{code="table_nearly_full"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A replicated table has reached 75 % of its limit. At the limit, clients or revocations fail."
          runbook_url: docs/operations/troubleshooting.md#table_nearly_full
      - alert: CarrackCrlIncomplete
        expr: max without (instance, pod) (carrack_problems{code="crl_incomplete"}) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: "Verifiers subscribe to CRLs, but a root or an issuer has none, or a CRL lacks a revoked certificate."
          runbook_url: docs/operations/troubleshooting.md#crl_incomplete
      - alert: CarrackCrlSubscribersLate
        expr: max without (instance, pod) (carrack_problems{code="crl_subscribers_late"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A verifier has not loaded the current CRLs. It may accept revoked certificates, and new issuers wait for it."
          runbook_url: docs/operations/troubleshooting.md#crl_subscribers_late
      - alert: CarrackPartyAcceptsRevoked
        expr: max without (instance, pod) (carrack_problems{code="party_accepts_revoked"}) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "An agent, a program or the workloads of a former primary still trust a revoked root, or have missed a revocation or a withdrawal."
          runbook_url: docs/operations/troubleshooting.md#party_accepts_revoked
      - alert: CarrackPartyRejectsValid
        expr: max without (instance, pod) (carrack_problems{code="party_rejects_valid"}) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "An agent, a program or the workloads of a former primary lack a new root, or present a certificate of a withdrawn issuer."
          runbook_url: docs/operations/troubleshooting.md#party_rejects_valid
      - alert: CarrackJwtKeyUnpublished
        expr: max without (instance, pod) (carrack_problems{code="jwt_key_unpublished"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A datacenter lacks a key that signs JWT-SVIDs, or a secondary cannot publish its next keys."
          runbook_url: docs/operations/troubleshooting.md#jwt_key_unpublished
      - alert: CarrackAnonymousPrivileged
        expr: max without (instance, pod) (carrack_problems{code="anonymous_privileged"}) > 0
        for: 0s
        labels:
          severity: critical
        annotations:
          summary: "Requests without a token have `acl:write` or `operator:write`."
          runbook_url: docs/operations/troubleshooting.md#anonymous_privileged
      - alert: CarrackAudienceUnchecked
        expr: max without (instance, pod) (carrack_problems{code="audience_unchecked"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A JWT auth method accepts tokens that were issued for any audience."
          runbook_url: docs/operations/troubleshooting.md#audience_unchecked
      - alert: CarrackSelectorInvalid
        expr: max without (instance, pod) (carrack_problems{code="selector_invalid"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The selector of a binding rule or namespace rule is invalid, or an upgrade has changed its meaning."
          runbook_url: docs/operations/troubleshooting.md#selector_invalid
      - alert: CarrackNamespaceReferenced
        expr: max without (instance, pod) (carrack_problems{code="namespace_referenced"}) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "A binding rule or auth method still refers to a deleted namespace."
          runbook_url: docs/operations/troubleshooting.md#namespace_referenced
      - alert: CarrackMeshLoginFailing
        expr: carrack_problems{code="mesh_login_failing"} > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "Linkerd or Istio proxies cannot get certificates, because the server cannot verify their tokens."
          runbook_url: docs/operations/troubleshooting.md#mesh_login_failing
      - alert: CarrackMeshRequestsFailing
        expr: carrack_problems{code="mesh_requests_failing"} > 0
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: "Linkerd or Istio proxies keep failing to get certificates from the server."
          runbook_url: docs/operations/troubleshooting.md#mesh_requests_failing
      - alert: CarrackMeshCutOff
        expr: max without (instance, pod) (carrack_problems{code="mesh_cut_off"}) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Linkerd or Istio proxies cannot verify certificates under the new root."
          runbook_url: docs/operations/troubleshooting.md#mesh_cut_off
      - alert: CarrackMeshTrustsRevokedRoot
        expr: max without (instance, pod) (carrack_problems{code="mesh_trusts_revoked_root"}) > 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: "Linkerd or Istio proxies still accept certificates under a revoked root."
          runbook_url: docs/operations/troubleshooting.md#mesh_trusts_revoked_root
      - alert: CarrackReviewerTokenExpiring
        expr: max without (instance, pod) (carrack_problems{code="reviewer_token_expiring"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "The reviewer token of a Kubernetes auth method expires soon, has expired or cannot be read."
          runbook_url: docs/operations/troubleshooting.md#reviewer_token_expiring
      - alert: CarrackSignInFailing
        expr: max without (instance, pod) (carrack_problems{code="sign_in_failing"}) > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "People cannot sign in, because an OIDC auth method's provider fails or refuses carrack's settings."
          runbook_url: docs/operations/troubleshooting.md#sign_in_failing
      - alert: CarrackAuthMethodStranded
        expr: max without (instance, pod) (carrack_problems{code="auth_method_stranded"}) > 0
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: "A former primary has an auth method for global tokens that the new primary lacks, so its logins fail."
          runbook_url: docs/operations/troubleshooting.md#auth_method_stranded
      - alert: CarrackBundleRefreshFailing
        expr: max without (instance, pod) (carrack_problems{code="bundle_refresh_failing"}) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "The trust bundle of a federated trust domain cannot be fetched."
          runbook_url: docs/operations/troubleshooting.md#bundle_refresh_failing
      - alert: CarrackTargetDown
        expr: up{job=~".*carrack.*"} == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "Prometheus cannot scrape a server or an agent, so its other alerts cannot fire."
          runbook_url: docs/operations/troubleshooting.md#target_down
      - alert: CarrackAgentDisconnected
        expr: carrack_agent_stream_server == 0
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: "An agent has no connection to a server, so it cannot renew certificates or receive new intentions."
          runbook_url: docs/operations/troubleshooting.md#agent_disconnected
      - alert: CarrackAgentRenewalsFailing
        expr: sum without (outcome) (increase(carrack_leaf_renewals_total{outcome="failed"}[10m])) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: "An agent or server keeps failing to renew the certificates of its workloads."
          runbook_url: docs/operations/troubleshooting.md#agent_renewals_failing
      - alert: CarrackExpiredPeerAccepted
        expr: increase(carrack_expired_peers_accepted_total[10m]) > 0
        for: 0s
        labels:
          severity: warning
        annotations:
          summary: "A server accepted a peer by its recorded key, although the peer's certificate had expired."
          runbook_url: docs/operations/troubleshooting.md#expired_peer_accepted
      - alert: CarrackAuditRecordsDropped
        expr: increase(carrack_audit_records_dropped_total[1h]) > 0
        for: 0s
        labels:
          severity: critical
        annotations:
          summary: "A server dropped audit records while it could not write its audit log."
          runbook_url: docs/operations/troubleshooting.md#audit_records_dropped
