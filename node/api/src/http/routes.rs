//! The HTTP route table, including the permission that each route requires. A handler is reachable only through this
//! table, and a test checks the permission of every route. Only the handlers that are wrapped in `Keyed` can use a key.

mod builder;
mod handler;
pub(crate) mod keys;

use std::sync::LazyLock;

use axum::http::Method;
use carrack_authority::federation::Table;
use carrack_client::endpoints::*;
use carrack_http::{catalog_fields as fields, request::body};
use carrack_server::{
    backup::ARCHIVE_BYTES_MAX,
    consul::EXPORT_BYTES_MAX,
    service::{
        agent_settings,
        compromise::{self, exposure, root_removal},
        import::finish::finish as finish_import,
        issuer_withdrawal,
        login::dry_run,
        people::offboarding,
        rotation::{self as rotations, meshes},
        switchover,
    },
};

use self::{builder::route, handler::service, keys::Keyed};
pub use super::request::context::{NamespaceUse, Route, ServerRead};
use super::{
    acl::{
        bootstrap, people, permission_checks, policies, replication, roles, templated_policies, token_secrets, tokens,
    },
    ca::{
        acme_credentials, configuration, crls, dns_names, issuance_log, jwt_svids, leaf_revocations, leaves, parties,
        recovery_key, revoked_issuers, root_export, roots, rotation, sign, trust_bundles,
    },
    catalog, embedded_agent, import,
    intention::{authorize, config_entries, diagnosis, mtls, reads, traffic, writes},
    login::{self, auth_methods, binding_rules},
    namespaces, openapi,
    operator::{
        activity, agents, audit, backup, clock, federation, health, members, one_time_tokens, raft, status, takeover,
        ui_sign_in, upgrade,
    },
    query,
    request::{
        authorization::RoutePermission::{
            AclRead, AclReadScoped, AclWrite, AclWriteScoped, AgentRead, AnyToken, AuditRead, IntentionRead,
            IntentionWrite, Management, NamesRead, NamesWrite, NamespaceRead, NamespaceWrite, OperatorOrAdministrator,
            OperatorRead, OperatorWrite, Public, ServiceWrite,
        },
        context::RequestContext,
    },
    vault,
};

impl Route {
    /// Returns the permissions that a request needs, such as `operator:read`.
    pub fn permissions(&self) -> Vec<&'static str> {
        self.permission.permission().into_iter().chain(self.named.iter().copied()).collect()
    }

    pub(super) fn matches_path(&self, path: &str) -> bool {
        carrack_http::paths::matches(self.path, path)
    }
}

/// Returns the replicated table, owned by the primary datacenter, that a request may write.
pub(crate) fn written_table(method: &Method, path: &str) -> Option<Table> {
    let mut found = ROUTES.iter().filter(|route| route.method == *method && route.matches_path(path));
    found.find_map(|route| route.table)
}

/// Returns the servers that may send a request under their own identity.
pub(crate) fn server_read(method: &Method, path: &str) -> ServerRead {
    let found = ROUTES.iter().find(|route| route.method == *method && route.path == path);
    found.map_or(ServerRead::Never, |route| route.server_read)
}

const TOKENS: &[&str] = &[
    "AccessorID",
    "Description",
    "Policies",
    "Policies.ID",
    "Policies.Name",
    "Roles",
    "Roles.ID",
    "Roles.Name",
    "ServiceIdentities",
    "ServiceIdentities.ServiceName",
    "ServiceIdentities.Datacenters",
    "NodeIdentities",
    "NodeIdentities.NodeName",
    "NodeIdentities.Datacenter",
    "Local",
    "AuthMethod",
    "ExpirationTime",
    "CreateTime",
    "Hash",
    "CreateIndex",
    "ModifyIndex",
];
const POLICIES: &[&str] = &["ID", "Name", "Description", "Datacenters", "Hash", "CreateIndex", "ModifyIndex"];
const ROLES: &[&str] = &[
    "ID",
    "Name",
    "Description",
    "Policies",
    "Policies.ID",
    "Policies.Name",
    "ServiceIdentities",
    "ServiceIdentities.ServiceName",
    "ServiceIdentities.Datacenters",
    "NodeIdentities",
    "NodeIdentities.NodeName",
    "NodeIdentities.Datacenter",
    "Hash",
    "CreateIndex",
    "ModifyIndex",
];
const METHODS: &[&str] =
    &["Name", "Type", "DisplayName", "Description", "MaxTokenTTL", "TokenLocality", "CreateIndex", "ModifyIndex"];
const RULES: &[&str] =
    &["ID", "Description", "AuthMethod", "Selector", "BindType", "BindName", "CreateIndex", "ModifyIndex"];
const CONFIG_ENTRIES: &[&str] =
    &["Kind", "Name", "Sources", "Sources.Name", "Sources.Action", "Meta", "Meta.<any>", "CreateIndex", "ModifyIndex"];
const INTENTIONS: &[&str] = &[
    "ID",
    "Description",
    "SourceNS",
    "SourceName",
    "DestinationNS",
    "DestinationName",
    "SourceType",
    "Action",
    "Permissions",
    "JWT",
    "Meta",
    "Meta.<any>",
    "Precedence",
    "CreatedAt",
    "UpdatedAt",
    "CreateIndex",
    "ModifyIndex",
];
const AUTHORIZE: &[&str] = &["service:write", "intention:read"];

/// All HTTP routes.
pub static ROUTES: LazyLock<Vec<Route>> = LazyLock::new(|| {
    Vec::from([
        // Consul API: the CA.
        route(&LIST_ROOTS, Public, roots::read).any_namespace(),
        route(&READ_CA_CONFIG, OperatorWrite, Keyed(configuration::read)).any_namespace(),
        route(&WRITE_CA_CONFIG, OperatorWrite, Keyed(configuration::write))
            .audited("ca-config.write")
            .body_limit(body::CERTIFICATES_BODY_BYTES_MAX)
            .writes(Table::Ca)
            .forward_filter(configuration::forwardable_body),
        route(&LIST_AGENT_ROOTS, Public, roots::read_as_agent).any_namespace().node_local(),
        route(&READ_AGENT_LEAF, ServiceWrite, embedded_agent::leaf).audited_if_denied("certificate.issue").node_local(),
        route(&AUTHORIZE_CONNECTION, AnyToken, authorize::handle)
            .audited_if_denied("connection.authorize")
            .scoped()
            .node_local()
            .needs(AUTHORIZE),
        // py-consul calls this route with PUT.
        route(&AUTHORIZE_CONNECTION, AnyToken, authorize::handle)
            .put_alias()
            .audited_if_denied("connection.authorize")
            .scoped()
            .node_local()
            .needs(AUTHORIZE),
        route(&READ_AGENT_SELF, AnyToken, embedded_agent::agent_self).any_namespace().node_local(),
        route(&READ_AGENT_METRICS, AgentRead, health::agent_metrics).any_namespace().node_local(),
        // Consul API: tokens and policies.
        route(&BOOTSTRAP_ACL, Public, bootstrap::bootstrap).audited("token.bootstrap").writes(Table::Tokens),
        route(&LIST_TOKENS, AclReadScoped, tokens::list).lists(TOKENS),
        route(&CREATE_TOKEN, AclWriteScoped, Keyed(tokens::create)).audited("token.create").writes(Table::Tokens),
        route(&READ_OWN_TOKEN, AnyToken, tokens::read_own).any_namespace(),
        route(&READ_TOKEN, AclReadScoped, Keyed(tokens::read)),
        route(&UPDATE_TOKEN, AclWriteScoped, tokens::update).audited("token.update").writes(Table::Tokens),
        route(&DELETE_TOKEN, AclWriteScoped, tokens::delete).audited("token.delete").writes(Table::Tokens),
        route(&CLONE_TOKEN, AclWriteScoped, Keyed(tokens::clone)).audited("token.clone").writes(Table::Tokens),
        route(&TAKE_OVER_TOKEN, AclWriteScoped, tokens::take_over).audited("token.take-over").writes(Table::Tokens),
        route(&SEARCH_PEOPLE, AclWrite, people::search).any_namespace(),
        route(&OFFBOARD, AclWrite, service!(offboarding::offboard)).audited("person.offboard").writes(Table::Tokens),
        route(&LIST_POLICIES, AclReadScoped, policies::list).lists(POLICIES),
        route(&CREATE_POLICY, AclWriteScoped, policies::create)
            .writes(Table::Policies)
            .body_limit(body::POLICY_BODY_BYTES_MAX)
            .audited("policy.create"),
        route(&READ_POLICY, AclReadScoped, policies::read),
        route(&UPDATE_POLICY, AclWriteScoped, policies::update)
            .writes(Table::Policies)
            .body_limit(body::POLICY_BODY_BYTES_MAX)
            .audited("policy.update"),
        route(&DELETE_POLICY, AclWriteScoped, policies::delete).audited("policy.delete").writes(Table::Policies),
        route(&READ_POLICY_BY_NAME, AclReadScoped, policies::read_by_name),
        route(&READ_GLOBAL_READ_ONLY, AclReadScoped, policies::read_global_read_only),
        route(&LIST_ROLES, AclReadScoped, roles::list).lists(ROLES),
        route(&CREATE_ROLE, AclWriteScoped, roles::create).audited("role.create").writes(Table::Policies),
        route(&READ_ROLE, AclReadScoped, roles::read),
        route(&UPDATE_ROLE, AclWriteScoped, roles::update).audited("role.update").writes(Table::Policies),
        route(&DELETE_ROLE, AclWriteScoped, roles::delete).audited("role.delete").writes(Table::Policies),
        route(&READ_ROLE_BY_NAME, AclReadScoped, roles::read_by_name),
        route(&CHECK_PERMISSIONS_INTERNAL, AnyToken, permission_checks::check_permissions)
            .audited_if_denied("permission.check")
            .scoped(),
        route(&CHECK_PERMISSIONS, AnyToken, permission_checks::check_permissions)
            .audited_if_denied("permission.check")
            .scoped(),
        route(&LIST_TEMPLATES, AclReadScoped, templated_policies::list),
        route(&READ_TEMPLATE, AclReadScoped, templated_policies::read),
        route(&READ_BUILTIN_TEMPLATE, AclReadScoped, templated_policies::read),
        route(&PREVIEW_TEMPLATE, AclReadScoped, templated_policies::preview).audited_if_denied("policy.preview"),
        route(&PREVIEW_BUILTIN_TEMPLATE, AclReadScoped, templated_policies::preview)
            .audited_if_denied("policy.preview"),
        route(&READ_ACL_REPLICATION, Public, replication::read).any_namespace(),
        // Consul API: namespaces. The request names the namespace, and the handler checks the permission on it.
        route(&LIST_NAMESPACES, AnyToken, namespaces::list).any_namespace(),
        route(&CREATE_NAMESPACE, AnyToken, namespaces::create)
            .audited("namespace.create")
            .any_namespace()
            .needs(&["namespace:write"])
            .writes(Table::Policies),
        route(&READ_NAMESPACE, NamespaceRead, namespaces::read),
        route(&UPDATE_NAMESPACE, NamespaceWrite, namespaces::update)
            .audited("namespace.update")
            .writes(Table::Policies),
        route(&DELETE_NAMESPACE, NamespaceWrite, namespaces::delete)
            .audited("namespace.delete")
            .writes(Table::Policies),
        route(&READ_NAMESPACE_CONTENTS, NamespaceWrite, namespaces::content),
        // Consul API: login, which exchanges a platform credential for a token.
        route(&LOG_IN, Public, login::login).audited("login").scoped(),
        route(&LOG_OUT, AnyToken, login::logout).audited("logout").any_namespace().writes(Table::Tokens),
        route(&LIST_OIDC_METHODS, Public, login::oidc::list_methods).any_namespace(),
        route(&OIDC_AUTH_URL, Public, login::oidc::auth_url).audited_if_denied("login").scoped(),
        route(&OIDC_CALLBACK, Public, login::oidc::callback).audited("login").any_namespace(),
        route(&START_OIDC_DEVICE, Public, login::oidc::start_device).audited_if_denied("login").scoped(),
        route(&POLL_OIDC_DEVICE, Public, login::oidc::poll_device).audited("login").any_namespace(),
        route(&LIST_AUTH_METHODS, AclRead, auth_methods::list).lists(METHODS),
        route(&WRITE_AUTH_METHOD, AclWrite, Keyed(auth_methods::put))
            .audited("auth-method.write")
            .body_limit(body::POLICY_BODY_BYTES_MAX),
        route(&READ_AUTH_METHOD, AclRead, Keyed(auth_methods::read)),
        route(&UPDATE_AUTH_METHOD, AclWrite, Keyed(auth_methods::update))
            .audited("auth-method.write")
            .body_limit(body::POLICY_BODY_BYTES_MAX),
        route(&DELETE_AUTH_METHOD, AclWrite, auth_methods::delete).audited("auth-method.delete"),
        route(&LIST_BINDING_RULES, AclRead, binding_rules::list).lists(RULES),
        route(&CREATE_BINDING_RULE, AclWrite, binding_rules::create).audited("binding-rule.create"),
        route(&READ_BINDING_RULE, AclRead, binding_rules::read),
        route(&UPDATE_BINDING_RULE, AclWrite, binding_rules::update).audited("binding-rule.update"),
        route(&DELETE_BINDING_RULE, AclWrite, binding_rules::delete).audited("binding-rule.delete"),
        route(&TEST_BINDING_RULES, AclRead, service!(dry_run::test)).audited_if_denied("binding-rule.test"),
        route(&LIST_UNCHECKED_LOGINS, AclRead, login::unchecked),
        // Consul API: intentions. The request names the services, and the handler checks the permission on them.
        route(&LIST_INTENTIONS, AnyToken, reads::list).scoped().lists(INTENTIONS),
        route(&CREATE_INTENTION, AnyToken, writes::create)
            .audited("intention.write")
            .scoped()
            .needs(&["intention:write"])
            .writes(Table::Intentions)
            .body_limit(body::INTENTION_BODY_BYTES_MAX),
        route(&MATCH_INTENTIONS, AnyToken, reads::matching).scoped().needs(&["intention:read"]),
        route(&CHECK_INTENTION, AnyToken, reads::check).scoped().needs(&["service:read"]),
        route(&READ_INTENTION, AnyToken, reads::read_exact).scoped().needs(&["intention:read"]),
        route(&WRITE_INTENTION, AnyToken, writes::put_exact)
            .audited("intention.write")
            .scoped()
            .needs(&["intention:write"])
            .writes(Table::Intentions)
            .body_limit(body::INTENTION_BODY_BYTES_MAX),
        route(&DELETE_INTENTION, AnyToken, writes::delete_exact)
            .audited("intention.delete")
            .scoped()
            .needs(&["intention:write"])
            .writes(Table::Intentions),
        route(&READ_INTENTION_BY_ID, AnyToken, reads::read).scoped().needs(&["intention:read"]),
        route(&UPDATE_INTENTION_BY_ID, AnyToken, writes::update)
            .audited("intention.write")
            .scoped()
            .needs(&["intention:write"])
            .writes(Table::Intentions)
            .body_limit(body::INTENTION_BODY_BYTES_MAX),
        route(&DELETE_INTENTION_BY_ID, AnyToken, writes::delete)
            .audited("intention.delete")
            .scoped()
            .needs(&["intention:write"])
            .writes(Table::Intentions),
        route(&WRITE_CONFIG_ENTRY, AnyToken, config_entries::apply)
            .audited("intention.write")
            .scoped()
            .needs(&["intention:write"])
            .writes(Table::Intentions)
            .body_limit(body::CONFIG_ENTRY_BODY_BYTES_MAX),
        route(&LIST_CONFIG_ENTRIES, AnyToken, config_entries::list).scoped().lists(CONFIG_ENTRIES),
        route(&READ_CONFIG_ENTRY, IntentionRead, config_entries::read),
        route(&DELETE_CONFIG_ENTRY, IntentionWrite, config_entries::delete)
            .audited("intention.delete")
            .writes(Table::Intentions),
        // Consul API: the service catalog. The handlers omit the entries that the caller may not read.
        route(&LIST_CATALOG_SERVICES, AnyToken, catalog::services::list).reads_catalog(fields::CATALOG_ENTRY),
        route(&LIST_CATALOG_INSTANCES, AnyToken, catalog::services::list_instances)
            .reads_catalog(fields::CATALOG_ENTRY),
        route(&LIST_CATALOG_MESH_INSTANCES, AnyToken, catalog::services::list_mesh_instances)
            .reads_catalog(fields::CATALOG_ENTRY),
        route(&LIST_CATALOG_NODES, AnyToken, catalog::nodes::list).reads_catalog(fields::NODE).any_namespace(),
        route(&READ_CATALOG_NODE, AnyToken, catalog::nodes::read).reads_catalog(fields::SERVICE),
        route(&LIST_NODE_INSTANCES, AnyToken, catalog::nodes::list_instances).reads_catalog(fields::SERVICE),
        route(&LIST_SERVICE_HEALTH, AnyToken, catalog::health::list_instances).reads_catalog(fields::HEALTH_ENTRY),
        route(&LIST_MESH_HEALTH, AnyToken, catalog::health::list_mesh_instances).reads_catalog(fields::HEALTH_ENTRY),
        route(&LIST_SERVICE_CHECKS, AnyToken, catalog::health::list_service_checks).reads_catalog(fields::CHECK),
        route(&LIST_NODE_CHECKS, AnyToken, catalog::health::list_node_checks).reads_catalog(fields::CHECK),
        route(&LIST_CHECKS_IN_STATE, AnyToken, catalog::health::list_checks_in_state).reads_catalog(fields::CHECK),
        // Consul API: prepared queries. A write's namespace is only the default for the query's service.
        route(&CREATE_QUERY, AnyToken, query::definitions::create)
            .audited("query.create")
            .scoped()
            .needs(&["query:write"]),
        route(&LIST_QUERIES, AnyToken, query::definitions::list).after_catch_up().any_namespace(),
        route(&READ_QUERY, AnyToken, query::definitions::read).after_catch_up().any_namespace().needs(&["query:read"]),
        route(&UPDATE_QUERY, AnyToken, query::definitions::update)
            .audited("query.update")
            .scoped()
            .needs(&["query:write"]),
        route(&DELETE_QUERY, AnyToken, query::definitions::delete)
            .audited("query.delete")
            .any_namespace()
            .needs(&["query:write"]),
        route(&EXPLAIN_QUERY, AnyToken, query::definitions::explain)
            .after_catch_up()
            .any_namespace()
            .needs(&["query:read"]),
        route(&EXECUTE_QUERY, AnyToken, query::execute::handle)
            .reads_catalog(&[])
            .any_namespace()
            .needs(&["service:read"]),
        // Consul API: cluster status and membership.
        route(&READ_LEADER, Public, raft::leader).any_namespace(),
        route(&LIST_PEERS, Public, raft::peers).any_namespace(),
        route(&LIST_DATACENTERS, Public, raft::datacenters).any_namespace(),
        route(&LIST_GOSSIP_MEMBERS, AnyToken, raft::gossip_members).any_namespace(),
        route(&TRANSFER_LEADERSHIP, OperatorWrite, members::transfer_leader).audited("leadership.transfer"),
        route(&READ_RAFT_CONFIGURATION, OperatorRead, raft::raft_configuration).any_namespace(),
        // Consul API: backups.
        route(&SAVE_BACKUP, Management, Keyed(backup::save)).audited("backup.download").any_namespace(),
        route(&RESTORE_BACKUP, Management, Keyed(backup::restore))
            .audited("backup.restore")
            .body_limit(ARCHIVE_BYTES_MAX),
        // carrack-specific API.
        route(&PLAN_RESTORE, Management, Keyed(backup::plan))
            .audited_if_denied("backup.plan")
            .any_namespace()
            .body_limit(ARCHIVE_BYTES_MAX),
        // An import can contain a root key, so it is never forwarded.
        route(&PLAN_IMPORT, Management, Keyed(import::plan))
            .audited_if_denied("import.plan")
            .node_local()
            .body_limit(EXPORT_BYTES_MAX),
        route(&APPLY_IMPORT, Management, Keyed(import::apply))
            .audited("import.apply")
            .node_local()
            .body_limit(EXPORT_BYTES_MAX),
        route(&READ_IMPORT_STATUS, OperatorRead, import::status).any_namespace().read_by(ServerRead::ByPrimary),
        route(&FINISH_IMPORT, Management, service!(finish_import)).audited("import.finish"),
        route(&READ_TOKEN_SECRETS, AclRead, token_secrets::read_setting).any_namespace(),
        route(&WRITE_TOKEN_SECRETS, Management, Keyed(token_secrets::write_setting)).audited("token-secrets.write"),
        route(&READ_RECOVERY_KEY, OperatorRead, recovery_key::read).any_namespace(),
        route(&REPLACE_RECOVERY_KEY, Management, recovery_key::replace).audited("recovery-key.write"),
        route(&READ_STATUS, OperatorRead, status::read).any_namespace().per_server(),
        // These routes reach another datacenter without the caller's token.
        route(&READ_REMOTE_STATUS, OperatorRead, status::read)
            .any_namespace()
            .per_server()
            .read_by(ServerRead::ByAnyDatacenter),
        route(&READ_REMOTE_CA_STATUS, OperatorRead, rotation::status).any_namespace().read_by(ServerRead::ByPrimary),
        route(&LIST_REMOTE_LEAVES, OperatorRead, leaves::list).scoped().read_by(ServerRead::ByPrimary),
        route(&READ_OPENAPI, Public, openapi::read).any_namespace(),
        route(&READ_ACTIVITY, OperatorRead, activity::read).any_namespace().per_server(),
        route(&CREATE_SIGN_IN_LINK, AnyToken, ui_sign_in::create_link).audited("ui.link").any_namespace().node_local(),
        route(&SIGN_IN, AnyToken, ui_sign_in::sign_in).audited("ui.login").any_namespace().node_local().per_server(),
        route(&READ_UPGRADE, OperatorRead, upgrade::read).any_namespace(),
        route(&FINISH_UPGRADE, OperatorWrite, upgrade::finish).audited("cluster.upgrade"),
        route(&READ_CLOCK, OperatorRead, clock::read).any_namespace(),
        route(&SET_CLOCK_BACK, OperatorWrite, clock::set_back).audited("clock.set-back"),
        route(&READ_CA_STATUS, OperatorRead, rotation::status).any_namespace().per_server(),
        route(&PLAN_ROTATION, OperatorRead, Keyed(rotation::plan)).any_namespace().primary_fallback(),
        route(&START_ROTATION, OperatorWrite, Keyed(rotation::start)).audited("rotation.start").writes(Table::Ca),
        route(&CONTROL_ROTATION, OperatorWrite, rotation::control).audited("rotation.control").writes(Table::Ca),
        route(&ROLL_BACK_ROTATION, OperatorWrite, service!(rotations::roll_back => true))
            .audited("rotation.roll-back")
            .writes(Table::Ca),
        route(&READ_ROOT_CSR, OperatorRead, rotation::read_root_csr).any_namespace(),
        route(&CREATE_ROOT_CSR, OperatorWrite, Keyed(rotation::create_root_csr))
            .audited("root-request.write")
            .writes(Table::Ca)
            .forward_filter(rotation::forwardable_csr_request),
        route(&DISCARD_ROOT_CSR, OperatorWrite, rotation::discard_root_csr)
            .audited("root-request.delete")
            .writes(Table::Ca),
        route(&EXPORT_ROOT, OperatorWrite, root_export::read).audited("root.export").any_namespace(),
        route(&RESTORE_ROOT_KEY, OperatorWrite, Keyed(configuration::restore_key))
            .audited("root.restore-key")
            .forward_filter(configuration::refuse_root_key)
            .body_limit(body::CERTIFICATES_BODY_BYTES_MAX),
        route(&IMPORT_ROOT, OperatorWrite, Keyed(rotation::import_root))
            .audited("root.import")
            .body_limit(body::CERTIFICATES_BODY_BYTES_MAX)
            .writes(Table::Ca),
        route(&TAINT_ROOT, OperatorWrite, service!(rotations::taint => true)).audited("root.taint").writes(Table::Ca),
        route(&REVOKE_ROOT, OperatorWrite, service!(rotations::revoke => true))
            .audited("root.revoke")
            .writes(Table::Ca),
        route(&REVOKE_ROOTS, OperatorWrite, service!(root_removal::revoke)).audited("root.revoke").writes(Table::Ca),
        route(&REVOKE_SERVER, OperatorWrite, service!(compromise::revoke_server))
            .audited("compromise.report")
            .writes(Table::Ca),
        route(&REVOKE_DATACENTER, OperatorWrite, service!(exposure::revoke_datacenter))
            .audited("datacenter.revoke")
            .writes(Table::RevokedIssuers),
        route(&DISMISS_WARNING, OperatorWrite, service!(exposure::dismiss => true))
            .audited("warning.dismiss")
            .primary_fallback(),
        route(&DISMISS_PARTIES, OperatorWrite, parties::dismiss).audited("party.dismiss"),
        route(&REPORT_PROGRAM, ServiceWrite, parties::report_program).audited_if_denied("party.report"),
        route(&CONFIRM_MESH, OperatorWrite, service!(meshes::confirm)).audited("mesh.confirm").primary_fallback(),
        route(&ROTATE_SERVER_CA, OperatorWrite, Keyed(rotation::rotate_server_ca)).audited("root.rotate-server-ca"),
        route(&SCHEDULE_ROTATION, OperatorWrite, service!(rotations::schedule => true))
            .audited("rotation.schedule")
            .writes(Table::Ca),
        route(&LIST_MEMBERS, OperatorRead, members::list).any_namespace(),
        route(&REMOVE_MEMBER, OperatorWrite, members::remove).audited("server.remove"),
        route(&DISABLE_JOIN_SECRET, OperatorWrite, members::disable_join_secret).audited("join-secret.disable"),
        route(&CREATE_JOIN_TOKEN, OperatorWrite, members::issue_join_token).audited("join-token.create"),
        route(&READ_FEDERATION, OperatorRead, federation::list).any_namespace(),
        route(&WAIT_FOR_CONFIRMATION, OperatorRead, federation::confirmation::wait).any_namespace().primary_fallback(),
        route(&CREATE_FEDERATION_TOKEN, OperatorWrite, federation::create_token).audited("federation-token.create"),
        route(&PROMOTE_DATACENTER, Management, Keyed(takeover::promote)).audited("primary.promote").without_primary(),
        route(&READ_SWITCHOVER, OperatorRead, takeover::read_switchover).any_namespace().without_primary(),
        route(&STEP_SWITCHOVER_PRIMARY, Management, service!(switchover::primary::perform))
            .audited("primary.switchover"),
        route(&STEP_SWITCHOVER_TARGET, Management, Keyed(takeover::step_switchover))
            .audited("primary.switchover")
            .body_limit(body::CERTIFICATES_BODY_BYTES_MAX)
            .without_primary(),
        route(&DISMISS_LOST_SERVERS, OperatorWrite, takeover::dismiss).audited("takeover.dismiss"),
        route(&LIST_LOST_CHANGES, OperatorRead, takeover::list_lost_changes),
        route(&DISMISS_LOST_CHANGES, OperatorWrite, takeover::dismiss_lost_changes).audited("lost-changes.dismiss"),
        route(&SET_PROMOTION_POLICY, OperatorWrite, federation::set_promotion_policy).audited("promotion-policy.write"),
        route(&REMOVE_DATACENTER, OperatorWrite, federation::remove).audited("datacenter.remove"),
        route(&CREATE_AGENT_TOKEN, OperatorWrite, agents::create_token).audited("agent-token.create"),
        route(&LOG_IN_AGENT, Public, login::agent_login).audited("agent.login").any_namespace(),
        route(&LOG_IN_POD_AGENT, Public, login::pod_agent_login).audited("agent.login").any_namespace(),
        route(&LIST_AGENTS, OperatorRead, agents::list).any_namespace().per_server(),
        route(&LIST_AGENT_SETTINGS, OperatorRead, agents::list_settings).any_namespace(),
        route(&CHANGE_AGENT_SETTINGS, OperatorWrite, service!(agent_settings::change)).audited("agent-settings.write"),
        route(&READ_AGENT_SETTINGS, OperatorRead, agents::read_settings).any_namespace(),
        route(&REMOVE_AGENT, OperatorWrite, agents::remove).audited("agent.remove"),
        route(&LIST_UNUSED_TOKENS, OperatorRead, one_time_tokens::list).any_namespace(),
        route(&DELETE_UNUSED_TOKEN, OperatorWrite, one_time_tokens::delete).audited("one-time-token.delete"),
        route(&SIGN_CSR, AnyToken, sign::sign)
            .audited_if_denied("certificate.issue")
            .any_namespace()
            .needs(&["service:write"]),
        route(&LIST_ACME_CREDENTIALS, AclReadScoped, acme_credentials::list),
        route(&CREATE_ACME_CREDENTIAL, AclWriteScoped, Keyed(acme_credentials::create))
            .audited("acme-credential.create"),
        route(&DELETE_ACME_CREDENTIAL, AclWriteScoped, acme_credentials::delete).audited("acme-credential.delete"),
        route(&EXPLAIN_INTENTION, AnyToken, reads::explain).scoped().needs(&["intention:read"]),
        route(&SET_HALT, OperatorWrite, sign::halt).audited("issuance.halt"),
        route(&LIST_LEAVES, OperatorOrAdministrator, leaves::list).scoped(),
        route(&READ_CRLS, AnyToken, crls::read).any_namespace(),
        route(&READ_CRL_CHANGES, AnyToken, crls::changes).any_namespace(),
        route(&SUBSCRIBE_TO_CRLS, ServiceWrite, crls::subscribe).audited_if_denied("crl-subscriber.report"),
        route(&LIST_CRL_SUBSCRIBERS, OperatorRead, crls::subscribers).any_namespace(),
        route(&REMOVE_CRL_SUBSCRIBER, OperatorWrite, crls::remove).audited("crl-subscriber.remove"),
        route(&READ_CRL_ENFORCEMENT, OperatorRead, crls::enforcement)
            .any_namespace()
            .read_by(ServerRead::ByAnyDatacenter),
        route(&LIST_REVOCATIONS, OperatorRead, leaves::revocations).any_namespace(),
        route(&READ_REVOCATION, AnyToken, leaves::revocation_status).any_namespace(),
        route(&REVOKE_LEAF, OperatorWrite, leaf_revocations::revoke)
            .audited("certificate.revoke")
            .writes(Table::Revocations),
        route(&REVOKE_LEAVES, OperatorWrite, leaf_revocations::revoke_all)
            .audited("certificate.revoke")
            .writes(Table::Revocations),
        route(&LIST_REVOKED_ISSUERS, OperatorRead, revoked_issuers::revocations).any_namespace(),
        route(&REVOKE_ISSUER, OperatorWrite, revoked_issuers::revoke)
            .audited("issuer.revoke")
            .writes(Table::RevokedIssuers),
        route(&WITHDRAW_ISSUER, OperatorWrite, service!(issuer_withdrawal::withdraw))
            .audited("issuer.withdraw")
            .writes(Table::Revocations),
        route(&PLAN_ISSUER_WITHDRAWAL, OperatorWrite, service!(issuer_withdrawal::plan))
            .audited_if_denied("issuer.plan-withdrawal")
            .primary_fallback(),
        route(&LIST_SERVICE_NAMES, NamesRead, dns_names::list),
        route(&READ_DNS_DELEGATION, NamesRead, dns_names::read_delegation).any_namespace(),
        route(&CHANGE_DNS_DELEGATION, OperatorWrite, dns_names::change_delegation)
            .audited("dns-names.write")
            .any_namespace()
            .writes(Table::Policies),
        route(&CHANGE_SERVICE_NAMES, NamesWrite, dns_names::change).audited("dns-names.write").writes(Table::Policies),
        route(&SIGN_JWT_SVID, AnyToken, jwt_svids::sign)
            .audited_if_denied("jwt-svid.issue")
            .scoped()
            .needs(&["service:write"]),
        route(&LIST_JWT_KEYS, OperatorRead, jwt_svids::list).any_namespace(),
        route(&REVOKE_JWT_KEY, OperatorWrite, jwt_svids::revoke).audited("jwt-key.revoke").writes(Table::Policies),
        route(&READ_OWN_BUNDLE, Public, trust_bundles::read_own).any_namespace(),
        route(&LIST_BUNDLES, OperatorRead, trust_bundles::list).any_namespace(),
        route(&WRITE_BUNDLE, OperatorWrite, trust_bundles::put)
            .audited("bundle.write")
            .writes(Table::Policies)
            .body_limit(body::CERTIFICATES_BODY_BYTES_MAX),
        route(&DELETE_BUNDLE, OperatorWrite, trust_bundles::delete).audited("bundle.delete").writes(Table::Policies),
        route(&LIST_SERVICES, AnyToken, catalog::summaries::list_services).reads_catalog(&[]),
        route(&LIST_SERVICE_INSTANCES, AnyToken, catalog::summaries::list_instances).reads_catalog(&[]),
        route(&LIST_EDGES, OperatorOrAdministrator, traffic::list).scoped().lists(traffic::ROWS),
        route(&READ_LIVE_TRAFFIC, AnyToken, traffic::read_live).scoped().needs(&["operator:read"]),
        route(&DIAGNOSE_CONNECTION, AnyToken, diagnosis::diagnose).scoped().primary_fallback(),
        route(&LIST_MTLS_STATUSES, OperatorRead, mtls::list),
        route(&READ_ISSUANCE_LOG, OperatorRead, issuance_log::read),
        route(&LIST_AUDIT_SERVERS, AuditRead, audit::servers).any_namespace(),
        route(&READ_AUDIT_LOG, AuditRead, audit::read).any_namespace(),
        // Vault API: the routes that cert-manager, Vault Agent and the Vault CLI use.
        route(&VAULT_HEALTH, Public, vault::health::read).any_namespace().node_local().vault_api(),
        route(&VAULT_LOG_IN, Public, login::vault::login).audited("login").scoped().vault_api(),
        route(&VAULT_LOG_IN, Public, login::vault::login).put_alias().audited("login").scoped().vault_api(),
        route(&VAULT_LOOK_UP_TOKEN, AnyToken, vault::token::look_up).any_namespace().vault_api(),
        route(&VAULT_REVOKE_TOKEN, AnyToken, vault::token::revoke).audited("logout").any_namespace().vault_api(),
        route(&VAULT_REVOKE_TOKEN, AnyToken, vault::token::revoke)
            .put_alias()
            .audited("logout")
            .any_namespace()
            .vault_api(),
        route(&VAULT_SIGN, ServiceWrite, vault::sign::sign).audited_if_denied("certificate.issue").vault_api(),
        route(&VAULT_SIGN, ServiceWrite, vault::sign::sign)
            .put_alias()
            .audited_if_denied("certificate.issue")
            .vault_api(),
        route(&VAULT_ISSUE, ServiceWrite, vault::sign::issue).audited_if_denied("certificate.issue").vault_api(),
        route(&VAULT_ISSUE, ServiceWrite, vault::sign::issue)
            .put_alias()
            .audited_if_denied("certificate.issue")
            .vault_api(),
        route(&VAULT_READ_CA_PEM, Public, vault::roots::pem).any_namespace().vault_api(),
        route(&VAULT_READ_CA_CHAIN, Public, vault::roots::pem).any_namespace().vault_api(),
        route(&VAULT_READ_CA, Public, vault::roots::json).any_namespace().vault_api(),
        // OpenID Connect discovery, for clients that verify JWT-SVIDs.
        route(&READ_OPENID_CONFIGURATION, Public, jwt_svids::configuration).any_namespace(),
        route(&READ_JWKS, Public, jwt_svids::keys).any_namespace(),
        // Monitoring. These routes need neither a token nor a quorum.
        route(&READ_METRICS, Public, health::metrics).any_namespace().node_local(),
        route(&CHECK_LIVENESS, Public, health::live).any_namespace().node_local(),
        route(&CHECK_READINESS, Public, health::ready).any_namespace().node_local(),
    ])
});

#[cfg(test)]
mod tests {
    use carrack_http::{
        paths::{BOOTSTRAP, is_forwarded_to_server, is_vault_path},
        unsupported::UNSUPPORTED_PREFIXES,
    };

    use super::*;

    #[test]
    fn an_agent_forwards_exactly_the_paths_that_a_server_accepts_from_it() {
        for path in paths().chain(ROUTES.iter().map(|route| route.path)) {
            let matching = || ROUTES.iter().filter(|route| route.matches_path(path));

            let is_accepted = matching().any(|route| route.is_forwardable && route.path != BOOTSTRAP);
            assert_eq!(is_forwarded_to_server(path), is_accepted, "{path}");
            assert_eq!(is_vault_path(path), matching().any(|route| route.is_vault_api), "{path}");
        }
    }

    #[test]
    fn no_served_route_is_listed_as_unsupported() {
        for route in ROUTES.iter() {
            assert!(UNSUPPORTED_PREFIXES.iter().all(|(prefix, _)| *prefix != route.path), "{}", route.path);
        }
    }
}
