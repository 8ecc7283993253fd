//! The routes that operate a datacenter: status, servers, agents, federation, backups and the audit log.

use super::{BLOCKING, INDEX, WAIT, flag, number, text};
use crate::{
    agent_settings::*,
    audit::*,
    backup::*,
    cluster::*,
    endpoint::endpoints,
    federation::*,
    import::*,
    node::*,
    status::*,
    switchover::*,
    value::{Archive, Text},
};

endpoints! {
    tag: "status", paths: STATUS_PATHS;

    /// Returns the server's status and problems. It needs no quorum.
    READ_STATUS: GET "/v1/carrack/status" () -> StatusResponse;
    /// Returns the status of the datacenter in `dc`, without sending the token to a secondary.
    READ_REMOTE_STATUS: GET "/v1/carrack/remote/status" () -> StatusResponse;
    /// Returns issuance and denials per minute, for the last hour. It needs no quorum.
    READ_ACTIVITY: GET "/v1/carrack/activity" () -> Activity;
    /// Describes the receiving node.
    READ_AGENT_SELF: GET "/v1/agent/self" () -> AgentSelf;
    /// Returns an agent's cached data and its connection to the servers. Only agents serve this route.
    READ_AGENT_CACHE: GET "/v1/carrack/agent/cache" () -> AgentCacheStatus;
    /// Returns the metrics in Consul's format.
    READ_AGENT_METRICS: GET "/v1/agent/metrics" () -> MetricsSummary,
        [text("format", "`prometheus` selects the format of `/metrics`.")];
    /// Returns the metrics in Prometheus's format.
    READ_METRICS: GET "/metrics" () -> Text;
    /// Succeeds whenever the process can respond.
    CHECK_LIVENESS: GET "/livez" () -> Text;
    /// Returns 503 with the reasons if the server cannot issue certificates.
    CHECK_READINESS: GET "/readyz" () -> Text, [flag("api", "Ignores the conditions that all servers share.")];
    /// Returns this description of the API, in OpenAPI 3.1 format.
    READ_OPENAPI: GET "/v1/carrack/openapi.json" () -> serde_json::Value;
}

endpoints! {
    tag: "servers", paths: SERVERS_PATHS;

    /// Returns the leader's Raft address, or an empty string.
    READ_LEADER: GET "/v1/status/leader" () -> String;
    /// Returns the Raft addresses of the voters.
    LIST_PEERS: GET "/v1/status/peers" () -> Vec<String>;
    /// Returns the Raft membership.
    READ_RAFT_CONFIGURATION: GET "/v1/operator/raft/configuration" () -> RaftConfiguration;
    /// Transfers leadership to another server. Fails with 409 if that server is not a reachable, up-to-date voter.
    TRANSFER_LEADERSHIP: POST "/v1/operator/raft/transfer-leader" (EmptyRequest) -> LeadershipTransfer,
        [text("id", "The name or ID of the new leader. The default is any suitable voter.")];
    /// Lists the servers in Consul's format.
    LIST_GOSSIP_MEMBERS: GET "/v1/agent/members" () -> Vec<GossipMember>;
    /// Lists the servers.
    LIST_MEMBERS: GET "/v1/carrack/members" () -> Vec<MemberEntry>, BLOCKING;
    /// Removes a server, by name or ID. If that takes more than 15 seconds, it returns 202 with the reason, and the
    /// removal continues. Fails with 409 if the removal is unsafe.
    REMOVE_MEMBER: DELETE "/v1/carrack/members/{member}" () -> bool;
    /// Creates a one-time token with which a server joins.
    CREATE_JOIN_TOKEN: PUT "/v1/carrack/join-token" (JoinTokenRequest) -> JoinToken;
    /// Stops admitting servers that present the join secret.
    DISABLE_JOIN_SECRET: DELETE "/v1/carrack/join-secret" () -> bool;
    /// Lists the agents, 10,000 per page.
    LIST_AGENTS: GET "/v1/carrack/agents" () -> Vec<AgentEntry>,
        [text("after", "Continues after this node name."), INDEX, WAIT];
    /// Removes an agent.
    REMOVE_AGENT: DELETE "/v1/carrack/agents/{node}" () -> bool;
    /// Lists the settings that this datacenter's servers distribute to agents.
    LIST_AGENT_SETTINGS: GET "/v1/carrack/agent-settings" () -> Vec<AgentSettingsEntry>, BLOCKING;
    /// Sets or removes distributed settings for one scope, and keeps its others.
    CHANGE_AGENT_SETTINGS: PUT "/v1/carrack/agent-settings" (AgentSettingsRequest) -> bool;
    /// Returns the values that a connected agent uses, each with its source.
    READ_AGENT_SETTINGS: GET "/v1/carrack/agent-settings/{node}" () -> Vec<SettingInUse>;
    /// Creates a one-time token with which an agent joins.
    CREATE_AGENT_TOKEN: PUT "/v1/carrack/agent-token" (JoinTokenRequest) -> JoinToken;
    /// Lists the unused one-time tokens, without their secrets.
    LIST_UNUSED_TOKENS: GET "/v1/carrack/unused-tokens" () -> Vec<UnusedTokenEntry>, BLOCKING;
    /// Deletes an unused one-time token.
    DELETE_UNUSED_TOKEN: DELETE "/v1/carrack/unused-tokens/{id}" () -> bool;
    /// Returns the feature level, and the servers that do not support the newest one.
    READ_UPGRADE: GET "/v1/carrack/upgrade" () -> UpgradeStatus, BLOCKING;
    /// Raises the feature level. Fails with 409 if a server does not support the newest level.
    FINISH_UPGRADE: PUT "/v1/carrack/upgrade/finish" (EmptyRequest) -> UpgradeStatus;
    /// Compares the cluster time with the servers' clocks.
    READ_CLOCK: GET "/v1/carrack/clock" () -> ClockStatus;
    /// Sets the cluster time back to the servers' clocks. Fails with 409 unless the clocks of a majority of the voters
    /// agree within 5 seconds.
    SET_CLOCK_BACK: PUT "/v1/carrack/clock/set-back" (EmptyRequest) -> ClockStatus;
}

endpoints! {
    tag: "datacenters", paths: DATACENTERS_PATHS;

    /// Returns the names of the datacenters, with this one first.
    LIST_DATACENTERS: GET "/v1/catalog/datacenters" () -> Vec<String>;
    /// Returns the other datacenters, and the status of replication from the primary.
    READ_FEDERATION: GET "/v1/carrack/federation" () -> FederationResponse;
    /// Waits until the secondaries have applied a change of `halt`, `roots`, `issuers` or `leaves`. It waits up to 5
    /// seconds, and the status is 200 even if some have not confirmed.
    WAIT_FOR_CONFIRMATION: GET "/v1/carrack/federation/confirmation/{name}" () -> ConfirmationResponse;
    /// Creates a one-time token with which a secondary datacenter joins. Primary only.
    CREATE_FEDERATION_TOKEN: PUT "/v1/carrack/federation/token" (FederationTokenRequest) -> FederationToken;
    /// Removes a secondary datacenter. Primary only.
    REMOVE_DATACENTER: DELETE "/v1/carrack/federation/{datacenter}" () -> bool;
    /// Forbids or allows the promotion of a datacenter. Primary only.
    SET_PROMOTION_POLICY: PUT "/v1/carrack/promotion-policy/{datacenter}" (PromotionPolicyRequest) -> PromotionPolicy;
    /// Promotes this secondary to primary. Idempotent. Fails with 409 while the primary is reachable.
    PROMOTE_DATACENTER: PUT "/v1/carrack/promotion" (PromotionRequest) -> PromotionResponse;
    /// Returns this datacenter's role, and its phase of the latest switchover.
    READ_SWITCHOVER: GET "/v1/carrack/switchover" () -> SwitchoverStatus;
    /// Performs a step of a switchover in the old primary. Idempotent.
    STEP_SWITCHOVER_PRIMARY: PUT "/v1/carrack/switchover/primary" (PrimaryStepRequest) -> SwitchoverStepResponse;
    /// Performs a step of a switchover in the new primary. Idempotent.
    STEP_SWITCHOVER_TARGET: PUT "/v1/carrack/switchover/target" (TargetStepRequest) -> SwitchoverStepResponse;
    /// Confirms that the servers that were lost in a recovery or a promotion cannot return.
    DISMISS_LOST_SERVERS: DELETE "/v1/carrack/lost-servers" () -> bool;
    /// Lists the changes that this datacenter has lost in a recovery of its primary.
    LIST_LOST_CHANGES: GET "/v1/carrack/lost-changes" () -> LostChanges;
    /// Stops reporting this datacenter's lost changes, and returns them.
    DISMISS_LOST_CHANGES: DELETE "/v1/carrack/lost-changes" () -> LostChanges;
}

endpoints! {
    tag: "backups", paths: BACKUPS_PATHS;

    /// Downloads a backup.
    SAVE_BACKUP: GET "/v1/snapshot" () -> Archive;
    /// Describes what restoring a backup would change.
    PLAN_RESTORE: POST "/v1/carrack/snapshot/plan" (Archive) -> RestoreResponse;
    /// Restores a backup into the running datacenter.
    RESTORE_BACKUP: PUT "/v1/snapshot" (Archive) -> RestoreResponse;
    /// Describes what an import from Consul would change. `carrack import consul` builds the body, which is never
    /// forwarded.
    PLAN_IMPORT: POST "/v1/carrack/import/consul/plan" (serde_json::Value) -> ImportReport;
    /// Imports Consul's root, ACL objects and intentions. Fails with 409 if the plan has a conflict.
    APPLY_IMPORT: PUT "/v1/carrack/import/consul" (serde_json::Value) -> ImportReport;
    /// Returns the status of the migration from Consul.
    READ_IMPORT_STATUS: GET "/v1/carrack/import" () -> MigrationStatus;
    /// Records that Consul has stopped issuing certificates. Primary only.
    FINISH_IMPORT: PUT "/v1/carrack/import/finish" (EmptyRequest) -> FinishedImport;
}

endpoints! {
    tag: "audit", paths: AUDIT_PATHS;

    /// Lists the servers whose audit logs can be read. It needs no quorum.
    LIST_AUDIT_SERVERS: GET "/v1/carrack/audit" () -> AuditServers;
    /// Returns a page of a server's audit log. It needs no quorum, and fails with 503 if that server is unreachable. To
    /// follow a log, repeat the request with the last cursor.
    READ_AUDIT_LOG: GET "/v1/carrack/audit/{server}" () -> AuditPage, [
        text("log", "`changes` (the default), `logins`, `denials` or `archive`, which `changes` does not include."),
        text("cursor", "The `Cursor` of the previous page."),
        number("newest", "Reads backwards, and returns at most this many records."),
        text("since", "The earliest time, inclusive."),
        text("until", "The latest time, inclusive."),
        text("actor", "Selects records by their actor."),
        text("action", "Selects records by their action."),
        text("target", "Selects records by their target."),
        text("request-id", "Selects the records of one request."),
    ];
    /// Creates a link that signs in to the web UI once.
    CREATE_SIGN_IN_LINK: POST "/v1/carrack/ui/link" (EmptyRequest) -> SignInLink;
    /// Creates a complete sign-in link. The web UI serves this route, unless it is disabled.
    CREATE_UI_LINK: POST "/ui/link" (EmptyRequest) -> UiLink;
    /// Records a sign-in to the web UI.
    SIGN_IN: POST "/v1/carrack/ui/sign-in" (SignInRequest) -> bool;
}

endpoints! {
    tag: "Consul only", paths: CONSUL_ONLY_PATHS;

    /// Lists the services in Consul's catalog with their kinds, for an import. carrack does not serve this route.
    LIST_CONSUL_SERVICES: GET "/v1/internal/ui/services" () -> Vec<serde_json::Value>;
}
