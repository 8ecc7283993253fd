//! The HTTP route table, including the permission that each route requires. A handler is reachable only through this
//! table, and a test checks the permission of every route.

mod builder;

use axum::http::Method;
use carrack_authority::federation::Table;
use carrack_daemon::{backup::ARCHIVE_BYTES_MAX, consul::EXPORT_BYTES_MAX};

use self::builder::{delete, get, post, put, put_policy};
pub use super::request::context::{NamespaceUse, Route, ServerRead};
use super::{
    acl::{bootstrap, permission_checks, policies, replication, roles, templated_policies, token_secrets, tokens},
    ca::{
        compromise, configuration, dns_names, exposure, issuance_log, jwt_svids, leaf_revocations, leaves, lost_keys,
        meshes, recovery_key, revoked_issuers, root_csr, root_export, roots, rotation, server_ca, sign,
        status as ca_status, trust_bundles,
    },
    embedded_agent, import,
    intention::{authorize, config_entries, reads, traffic, writes},
    login,
    login::{auth_methods, binding_rules, dry_run, extension},
    namespaces,
    operator::{
        activity, agents, audit, backup, clock, federation, health, members, one_time_tokens, raft, status, takeover,
        ui_sign_in, upgrade,
    },
    request::{
        authorization::RoutePermission::{
            AclRead, AclReadScoped, AclWrite, AclWriteScoped, AgentRead, AnyToken, AuditRead, IntentionRead,
            IntentionWrite, Management, NamespaceRead, NamespaceWrite, OperatorRead, OperatorWrite, Public,
            ServiceWrite,
        },
        body,
    },
    vault,
};

/// The route that creates the first management token. It must be called on a server's own machine.
pub const BOOTSTRAP: &str = "/v1/acl/bootstrap";

impl Route {
    fn matches_path(&self, path: &str) -> bool {
        let (mut own, mut asked) = (self.path.split('/'), path.split('/'));
        loop {
            match (own.next(), asked.next()) {
                (None, None) => return true,
                (Some(own), Some(asked)) if own.starts_with('{') || own == asked => {}
                _ => return false,
            }
        }
    }
}

/// Returns whether an agent forwards this path to its server.
pub fn is_forwarded_to_server(path: &str) -> bool {
    ROUTES.iter().any(|route| route.is_forwardable && route.path != BOOTSTRAP && route.matches_path(path))
}

/// Returns whether this path belongs to the Vault-compatible API.
pub(crate) fn is_vault_path(path: &str) -> bool {
    ROUTES.iter().any(|route| route.is_vaults && route.matches_path(path))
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
pub static ROUTES: &[Route] = &[
    // Consul API: the CA.
    get("/v1/connect/ca/roots", Public, |call| Box::pin(roots::read(call))).any_namespace(),
    get("/v1/connect/ca/configuration", OperatorWrite, |call| Box::pin(configuration::read(call))).any_namespace(),
    put("/v1/connect/ca/configuration", OperatorWrite, |call| Box::pin(configuration::write(call)))
        .audited("ca-config.write")
        .body_limit(body::CERTIFICATES_BODY_BYTES_MAX)
        .writes(Table::Ca)
        .forward_filter(configuration::forwardable_body),
    get("/v1/agent/connect/ca/roots", Public, |call| Box::pin(roots::read_as_agent(call))).any_namespace().node_local(),
    get("/v1/agent/connect/ca/leaf/{service}", ServiceWrite, |call| Box::pin(embedded_agent::leaf(call)))
        .audited_if_denied("certificate.issue")
        .node_local(),
    post("/v1/agent/connect/authorize", AnyToken, |call| Box::pin(authorize::handle(call)))
        .audited_if_denied("connection.authorize")
        .scoped()
        .node_local()
        .needs(AUTHORIZE),
    // py-consul calls this route with PUT.
    put("/v1/agent/connect/authorize", AnyToken, |call| Box::pin(authorize::handle(call)))
        .audited_if_denied("connection.authorize")
        .scoped()
        .node_local()
        .needs(AUTHORIZE),
    get("/v1/agent/self", AnyToken, |call| Box::pin(embedded_agent::agent_self(call))).any_namespace().node_local(),
    get("/v1/agent/metrics", AgentRead, |call| Box::pin(health::agent_metrics(call))).any_namespace().node_local(),
    // Consul API: tokens and policies.
    put(BOOTSTRAP, Public, |call| Box::pin(bootstrap::bootstrap(call)))
        .audited("token.bootstrap")
        .writes(Table::Tokens),
    get("/v1/acl/tokens", AclReadScoped, |call| Box::pin(tokens::list(call))).lists(TOKENS),
    put("/v1/acl/token", AclWriteScoped, |call| Box::pin(tokens::create(call)))
        .audited("token.create")
        .writes(Table::Tokens),
    get("/v1/acl/token/self", AnyToken, |call| Box::pin(tokens::read_own(call))).any_namespace(),
    get("/v1/acl/token/{accessor}", AclReadScoped, |call| Box::pin(tokens::read(call))),
    put("/v1/acl/token/{accessor}", AclWriteScoped, |call| Box::pin(tokens::update(call)))
        .audited("token.update")
        .writes(Table::Tokens),
    delete("/v1/acl/token/{accessor}", AclWriteScoped, |call| Box::pin(tokens::delete(call)))
        .audited("token.delete")
        .writes(Table::Tokens),
    put("/v1/acl/token/{accessor}/clone", AclWriteScoped, |call| Box::pin(tokens::clone(call)))
        .audited("token.clone")
        .writes(Table::Tokens),
    get("/v1/acl/policies", AclReadScoped, |call| Box::pin(policies::list(call))).lists(POLICIES),
    put_policy("/v1/acl/policy", |call| Box::pin(policies::create(call))).audited("policy.create"),
    get("/v1/acl/policy/{id}", AclReadScoped, |call| Box::pin(policies::read(call))),
    put_policy("/v1/acl/policy/{id}", |call| Box::pin(policies::update(call))).audited("policy.update"),
    delete("/v1/acl/policy/{id}", AclWriteScoped, |call| Box::pin(policies::delete(call)))
        .audited("policy.delete")
        .writes(Table::Policies),
    get("/v1/acl/policy/name/{name}", AclReadScoped, |call| Box::pin(policies::read_by_name(call))),
    get("/v1/acl/policy/name/builtin/global-read-only", AclReadScoped, |call| {
        Box::pin(policies::read_global_read_only(call))
    }),
    get("/v1/acl/roles", AclReadScoped, |call| Box::pin(roles::list(call))).lists(ROLES),
    put("/v1/acl/role", AclWriteScoped, |call| Box::pin(roles::create(call)))
        .audited("role.create")
        .writes(Table::Policies),
    get("/v1/acl/role/{id}", AclReadScoped, |call| Box::pin(roles::read(call))),
    put("/v1/acl/role/{id}", AclWriteScoped, |call| Box::pin(roles::update(call)))
        .audited("role.update")
        .writes(Table::Policies),
    delete("/v1/acl/role/{id}", AclWriteScoped, |call| Box::pin(roles::delete(call)))
        .audited("role.delete")
        .writes(Table::Policies),
    get("/v1/acl/role/name/{name}", AclReadScoped, |call| Box::pin(roles::read_by_name(call))),
    post("/v1/internal/acl/authorize", AnyToken, |call| Box::pin(permission_checks::check_permissions(call)))
        .audited_if_denied("permission.check")
        .scoped(),
    post("/v1/acl/authorize", AnyToken, |call| Box::pin(permission_checks::check_permissions(call)))
        .audited_if_denied("permission.check")
        .scoped(),
    get("/v1/acl/templated-policies", AclReadScoped, |call| Box::pin(templated_policies::list(call))),
    get("/v1/acl/templated-policy/name/{name}", AclReadScoped, |call| Box::pin(templated_policies::read(call))),
    get("/v1/acl/templated-policy/name/builtin/{name}", AclReadScoped, |call| Box::pin(templated_policies::read(call))),
    post("/v1/acl/templated-policy/preview/{name}", AclReadScoped, |call| Box::pin(templated_policies::preview(call)))
        .audited_if_denied("policy.preview"),
    post("/v1/acl/templated-policy/preview/builtin/{name}", AclReadScoped, |call| {
        Box::pin(templated_policies::preview(call))
    })
    .audited_if_denied("policy.preview"),
    get("/v1/acl/replication", Public, |call| Box::pin(replication::read(call))).any_namespace(),
    // Consul API: namespaces. The request names the namespace, and the handler checks the permission on it.
    get("/v1/namespaces", AnyToken, |call| Box::pin(namespaces::list(call))).any_namespace(),
    put("/v1/namespace", AnyToken, |call| Box::pin(namespaces::create(call)))
        .audited("namespace.create")
        .any_namespace()
        .needs(&["namespace:write"])
        .writes(Table::Policies),
    get("/v1/namespace/{name}", NamespaceRead, |call| Box::pin(namespaces::read(call))),
    put("/v1/namespace/{name}", NamespaceWrite, |call| Box::pin(namespaces::update(call)))
        .audited("namespace.update")
        .writes(Table::Policies),
    delete("/v1/namespace/{name}", NamespaceWrite, |call| Box::pin(namespaces::delete(call)))
        .audited("namespace.delete")
        .writes(Table::Policies),
    get("/v1/carrack/namespace/{name}", NamespaceWrite, |call| Box::pin(namespaces::content(call))),
    // Consul API: login, which exchanges a platform credential for a token.
    post("/v1/acl/login", Public, |call| Box::pin(login::login(call))).audited("login").scoped(),
    post("/v1/acl/logout", AnyToken, |call| Box::pin(login::logout(call))).audited("logout").any_namespace(),
    get("/v1/acl/auth-methods", AclRead, |call| Box::pin(auth_methods::list(call))).lists(METHODS),
    put("/v1/acl/auth-method", AclWrite, |call| Box::pin(auth_methods::put(call)))
        .audited("auth-method.write")
        .body_limit(body::POLICY_BODY_BYTES_MAX),
    get("/v1/acl/auth-method/{name}", AclRead, |call| Box::pin(auth_methods::read(call))),
    put("/v1/acl/auth-method/{name}", AclWrite, |call| Box::pin(auth_methods::update(call)))
        .audited("auth-method.write")
        .body_limit(body::POLICY_BODY_BYTES_MAX),
    delete("/v1/acl/auth-method/{name}", AclWrite, |call| Box::pin(auth_methods::delete(call)))
        .audited("auth-method.delete"),
    get("/v1/acl/binding-rules", AclRead, |call| Box::pin(binding_rules::list(call))).lists(RULES),
    put("/v1/acl/binding-rule", AclWrite, |call| Box::pin(binding_rules::create(call))).audited("binding-rule.create"),
    get("/v1/acl/binding-rule/{id}", AclRead, |call| Box::pin(binding_rules::read(call))),
    put("/v1/acl/binding-rule/{id}", AclWrite, |call| Box::pin(binding_rules::update(call)))
        .audited("binding-rule.update"),
    delete("/v1/acl/binding-rule/{id}", AclWrite, |call| Box::pin(binding_rules::delete(call)))
        .audited("binding-rule.delete"),
    post("/v1/carrack/acl/binding-test", AclRead, |call| Box::pin(dry_run::test(call)))
        .audited_if_denied("binding-rule.test"),
    get("/v1/carrack/acl/unchecked-logins/{name}", AclRead, |call| Box::pin(extension::unchecked(call))),
    // Consul API: intentions. The request names the services, and the handler checks the permission on them.
    get("/v1/connect/intentions", AnyToken, |call| Box::pin(reads::list(call))).scoped().lists(INTENTIONS),
    post("/v1/connect/intentions", AnyToken, |call| Box::pin(writes::create(call)))
        .audited("intention.write")
        .scoped()
        .needs(&["intention:write"])
        .writes(Table::Intentions)
        .body_limit(body::INTENTION_BODY_BYTES_MAX),
    get("/v1/connect/intentions/match", AnyToken, |call| Box::pin(reads::matching(call)))
        .scoped()
        .needs(&["intention:read"]),
    get("/v1/connect/intentions/check", AnyToken, |call| Box::pin(reads::check(call)))
        .scoped()
        .needs(&["service:read"]),
    get("/v1/connect/intentions/exact", AnyToken, |call| Box::pin(reads::read_exact(call)))
        .scoped()
        .needs(&["intention:read"]),
    put("/v1/connect/intentions/exact", AnyToken, |call| Box::pin(writes::put_exact(call)))
        .audited("intention.write")
        .scoped()
        .needs(&["intention:write"])
        .writes(Table::Intentions)
        .body_limit(body::INTENTION_BODY_BYTES_MAX),
    delete("/v1/connect/intentions/exact", AnyToken, |call| Box::pin(writes::delete_exact(call)))
        .audited("intention.delete")
        .scoped()
        .needs(&["intention:write"])
        .writes(Table::Intentions),
    get("/v1/connect/intentions/{id}", AnyToken, |call| Box::pin(reads::read(call)))
        .scoped()
        .needs(&["intention:read"]),
    put("/v1/connect/intentions/{id}", AnyToken, |call| Box::pin(writes::update(call)))
        .audited("intention.write")
        .scoped()
        .needs(&["intention:write"])
        .writes(Table::Intentions)
        .body_limit(body::INTENTION_BODY_BYTES_MAX),
    delete("/v1/connect/intentions/{id}", AnyToken, |call| Box::pin(writes::delete(call)))
        .audited("intention.delete")
        .scoped()
        .needs(&["intention:write"])
        .writes(Table::Intentions),
    put("/v1/config", AnyToken, |call| Box::pin(config_entries::apply(call)))
        .audited("intention.write")
        .scoped()
        .needs(&["intention:write"])
        .writes(Table::Intentions)
        .body_limit(body::CONFIG_ENTRY_BODY_BYTES_MAX),
    get("/v1/config/service-intentions", AnyToken, |call| Box::pin(config_entries::list(call))).scoped(),
    get("/v1/config/service-intentions/{name}", IntentionRead, |call| Box::pin(config_entries::read(call))),
    delete("/v1/config/service-intentions/{name}", IntentionWrite, |call| Box::pin(config_entries::delete(call)))
        .audited("intention.delete")
        .writes(Table::Intentions),
    // Consul API: cluster status and membership.
    get("/v1/status/leader", Public, |call| Box::pin(raft::leader(call))).any_namespace(),
    get("/v1/status/peers", Public, |call| Box::pin(raft::peers(call))).any_namespace(),
    get("/v1/catalog/datacenters", Public, |call| Box::pin(raft::datacenters(call))).any_namespace(),
    get("/v1/agent/members", AnyToken, |call| Box::pin(raft::gossip_members(call))).any_namespace(),
    post("/v1/operator/raft/transfer-leader", OperatorWrite, |call| Box::pin(members::transfer_leader(call)))
        .audited("leadership.transfer"),
    get("/v1/operator/raft/configuration", OperatorRead, |call| Box::pin(raft::raft_configuration(call)))
        .any_namespace(),
    // Consul API: backups.
    get("/v1/snapshot", Management, |call| Box::pin(backup::save(call))).audited("backup.download").any_namespace(),
    put("/v1/snapshot", Management, |call| Box::pin(backup::restore(call)))
        .audited("backup.restore")
        .body_limit(ARCHIVE_BYTES_MAX),
    // carrack-specific API.
    post("/v1/carrack/snapshot/plan", Management, |call| Box::pin(backup::plan(call)))
        .audited_if_denied("backup.plan")
        .any_namespace()
        .body_limit(ARCHIVE_BYTES_MAX),
    // An import can contain a root key, so it is never forwarded.
    post("/v1/carrack/import/consul/plan", Management, |call| Box::pin(import::plan(call)))
        .audited_if_denied("import.plan")
        .node_local()
        .body_limit(EXPORT_BYTES_MAX),
    put("/v1/carrack/import/consul", Management, |call| Box::pin(import::apply(call)))
        .audited("import.apply")
        .node_local()
        .body_limit(EXPORT_BYTES_MAX),
    get(import::finish::STATUS, OperatorRead, |call| Box::pin(import::finish::status(call)))
        .any_namespace()
        .read_by(ServerRead::ByPrimary),
    put("/v1/carrack/import/finish", Management, |call| Box::pin(import::finish::finish(call)))
        .audited("import.finish"),
    get("/v1/carrack/acl/token-secrets", AclRead, |call| Box::pin(token_secrets::read_setting(call))).any_namespace(),
    put("/v1/carrack/acl/token-secrets", Management, |call| Box::pin(token_secrets::write_setting(call)))
        .audited("token-secrets.write"),
    get("/v1/carrack/ca/recovery-key", OperatorRead, |call| Box::pin(recovery_key::read(call))).any_namespace(),
    put("/v1/carrack/ca/recovery-key", Management, |call| Box::pin(recovery_key::replace(call)))
        .audited("recovery-key.write"),
    get("/v1/carrack/status", OperatorRead, |call| Box::pin(status::read(call))).any_namespace().per_server(),
    // These routes have their own paths, because an older release would forward the caller's token.
    get("/v1/carrack/remote/status", OperatorRead, |call| Box::pin(status::read(call)))
        .any_namespace()
        .per_server()
        .read_by(ServerRead::ByAnyDatacenter),
    get("/v1/carrack/remote/ca", OperatorRead, |call| Box::pin(ca_status::read(call)))
        .any_namespace()
        .read_by(ServerRead::ByPrimary),
    get("/v1/carrack/remote/leaves", OperatorRead, |call| Box::pin(leaves::list(call)))
        .scoped()
        .read_by(ServerRead::ByPrimary),
    get("/v1/carrack/activity", OperatorRead, |call| Box::pin(activity::read(call))).any_namespace().per_server(),
    post("/v1/carrack/ui/link", AnyToken, |call| Box::pin(ui_sign_in::create_link(call)))
        .audited("ui.link")
        .any_namespace()
        .node_local(),
    post("/v1/carrack/ui/sign-in", AnyToken, |call| Box::pin(ui_sign_in::sign_in(call)))
        .audited("ui.login")
        .any_namespace()
        .node_local()
        .per_server(),
    get("/v1/carrack/upgrade", OperatorRead, |call| Box::pin(upgrade::read(call))).any_namespace(),
    put("/v1/carrack/upgrade/finish", OperatorWrite, |call| Box::pin(upgrade::finish(call))).audited("cluster.upgrade"),
    get("/v1/carrack/clock", OperatorRead, |call| Box::pin(clock::read(call))).any_namespace(),
    put("/v1/carrack/clock/set-back", OperatorWrite, |call| Box::pin(clock::set_back(call))).audited("clock.set-back"),
    get("/v1/carrack/ca", OperatorRead, |call| Box::pin(ca_status::read(call))).any_namespace().per_server(),
    get("/v1/carrack/ca/rotation", OperatorRead, |call| Box::pin(rotation::plan(call)))
        .any_namespace()
        .primary_fallback(),
    put("/v1/carrack/ca/rotation", OperatorWrite, |call| Box::pin(rotation::start(call)))
        .audited("rotation.start")
        .writes(Table::Ca),
    put("/v1/carrack/ca/rotation/{id}", OperatorWrite, |call| Box::pin(rotation::control(call)))
        .audited("rotation.control")
        .writes(Table::Ca),
    put("/v1/carrack/ca/rollback", OperatorWrite, |call| Box::pin(rotation::roll_back(call)))
        .audited("rotation.roll-back")
        .writes(Table::Ca),
    get("/v1/carrack/ca/root-request", OperatorRead, |call| Box::pin(root_csr::read(call))).any_namespace(),
    put("/v1/carrack/ca/root-request", OperatorWrite, |call| Box::pin(root_csr::request(call)))
        .audited("root-request.write")
        .writes(Table::Ca)
        .forward_filter(root_csr::forwardable_body),
    delete("/v1/carrack/ca/root-request", OperatorWrite, |call| Box::pin(root_csr::discard(call)))
        .audited("root-request.delete")
        .writes(Table::Ca),
    get("/v1/carrack/ca/sealed-root", OperatorWrite, |call| Box::pin(root_export::read(call)))
        .audited("root.export")
        .any_namespace(),
    put("/v1/carrack/ca/root-key", OperatorWrite, |call| Box::pin(lost_keys::restore(call)))
        .audited("root.restore-key")
        .forward_filter(lost_keys::refuse_forwarding)
        .body_limit(body::CERTIFICATES_BODY_BYTES_MAX),
    put("/v1/carrack/ca/root-certificate", OperatorWrite, |call| Box::pin(root_csr::import(call)))
        .audited("root.import")
        .body_limit(body::CERTIFICATES_BODY_BYTES_MAX)
        .writes(Table::Ca),
    put("/v1/carrack/ca/taint", OperatorWrite, |call| Box::pin(rotation::taint(call)))
        .audited("root.taint")
        .writes(Table::Ca),
    put("/v1/carrack/ca/root-revocation", OperatorWrite, |call| Box::pin(rotation::revoke(call)))
        .audited("root.revoke")
        .writes(Table::Ca),
    put("/v1/carrack/ca/server-revocation", OperatorWrite, |call| Box::pin(compromise::revoke_server(call)))
        .audited("compromise.report")
        .writes(Table::Ca),
    put("/v1/carrack/ca/datacenter-revocation", OperatorWrite, |call| Box::pin(exposure::revoke_datacenter(call)))
        .audited("datacenter.revoke")
        .writes(Table::RevokedIssuers),
    put("/v1/carrack/ca/dismissal", OperatorWrite, |call| Box::pin(exposure::dismiss(call)))
        .audited("warning.dismiss")
        .primary_fallback(),
    put("/v1/carrack/ca/mesh-confirmation", OperatorWrite, |call| Box::pin(meshes::confirm(call)))
        .audited("mesh.confirm")
        .primary_fallback(),
    put("/v1/carrack/ca/server-ca-rotation", OperatorWrite, |call| Box::pin(server_ca::rotate(call)))
        .audited("root.rotate-server-ca"),
    put("/v1/carrack/ca/schedule", OperatorWrite, |call| Box::pin(rotation::schedule(call)))
        .audited("rotation.schedule")
        .writes(Table::Ca),
    get("/v1/carrack/members", OperatorRead, |call| Box::pin(members::list(call))).any_namespace(),
    delete("/v1/carrack/members/{member}", OperatorWrite, |call| Box::pin(members::remove(call)))
        .audited("server.remove"),
    delete("/v1/carrack/join-secret", OperatorWrite, |call| Box::pin(members::disable_join_secret(call)))
        .audited("join-secret.disable"),
    put("/v1/carrack/join-token", OperatorWrite, |call| Box::pin(members::issue_join_token(call)))
        .audited("join-token.create"),
    get("/v1/carrack/federation", OperatorRead, |call| Box::pin(federation::list(call))).any_namespace(),
    get("/v1/carrack/federation/confirmation/{name}", OperatorRead, |call| {
        Box::pin(federation::confirmation::wait(call))
    })
    .any_namespace()
    .primary_fallback(),
    put("/v1/carrack/federation/token", OperatorWrite, |call| Box::pin(federation::create_token(call)))
        .audited("federation-token.create"),
    put("/v1/carrack/promotion", Management, |call| Box::pin(takeover::promote(call)))
        .audited("primary.promote")
        .without_primary(),
    delete("/v1/carrack/lost-servers", OperatorWrite, |call| Box::pin(takeover::dismiss(call)))
        .audited("takeover.dismiss"),
    delete("/v1/carrack/federation/{datacenter}", OperatorWrite, |call| Box::pin(federation::remove(call)))
        .audited("datacenter.remove"),
    put("/v1/carrack/agent-token", OperatorWrite, |call| Box::pin(agents::create_token(call)))
        .audited("agent-token.create"),
    post("/v1/carrack/agent-login", Public, |call| Box::pin(login::agent::login(call)))
        .audited("agent.login")
        .any_namespace(),
    get("/v1/carrack/agents", OperatorRead, |call| Box::pin(agents::list(call))).any_namespace().per_server(),
    delete("/v1/carrack/agents/{node}", OperatorWrite, |call| Box::pin(agents::remove(call))).audited("agent.remove"),
    get("/v1/carrack/unused-tokens", OperatorRead, |call| Box::pin(one_time_tokens::list(call))).any_namespace(),
    delete("/v1/carrack/unused-tokens/{id}", OperatorWrite, |call| Box::pin(one_time_tokens::delete(call)))
        .audited("one-time-token.delete"),
    put("/v1/carrack/sign", AnyToken, |call| Box::pin(sign::sign(call)))
        .audited_if_denied("certificate.issue")
        .any_namespace()
        .needs(&["service:write"]),
    get("/v1/carrack/intention/explain", AnyToken, |call| Box::pin(reads::explain(call)))
        .scoped()
        .needs(&["intention:read"]),
    put("/v1/carrack/halt", OperatorWrite, |call| Box::pin(sign::halt(call))).audited("issuance.halt"),
    get("/v1/carrack/leaves", OperatorRead, |call| Box::pin(leaves::list(call))).scoped(),
    get("/v1/carrack/revocations", OperatorRead, |call| Box::pin(leaves::revocations(call))).any_namespace(),
    get("/v1/carrack/revocation", AnyToken, |call| Box::pin(leaves::revocation_status(call))).any_namespace(),
    put("/v1/carrack/revocation", OperatorWrite, |call| Box::pin(leaf_revocations::revoke(call)))
        .audited("certificate.revoke")
        .writes(Table::Revocations),
    put("/v1/carrack/revocations", OperatorWrite, |call| Box::pin(leaf_revocations::revoke_all(call)))
        .audited("certificate.revoke")
        .writes(Table::Revocations),
    get("/v1/carrack/issuer-revocations", OperatorRead, |call| Box::pin(revoked_issuers::revocations(call)))
        .any_namespace(),
    put("/v1/carrack/issuer-revocation", OperatorWrite, |call| Box::pin(revoked_issuers::revoke(call)))
        .audited("issuer.revoke")
        .writes(Table::RevokedIssuers),
    get("/v1/carrack/service-names", OperatorRead, |call| Box::pin(dns_names::list(call))).scoped(),
    put("/v1/carrack/service-names", OperatorWrite, |call| Box::pin(dns_names::change(call)))
        .audited("dns-names.write")
        .scoped()
        .writes(Table::Policies),
    put("/v1/carrack/jwt-svid", AnyToken, |call| Box::pin(jwt_svids::sign(call)))
        .audited_if_denied("jwt-svid.issue")
        .scoped()
        .needs(&["service:write"]),
    get("/v1/carrack/jwt-keys", OperatorRead, |call| Box::pin(jwt_svids::list(call))).any_namespace(),
    delete("/v1/carrack/jwt-keys/{id}", OperatorWrite, |call| Box::pin(jwt_svids::revoke(call)))
        .audited("jwt-key.revoke")
        .writes(Table::Policies),
    get(trust_bundles::BUNDLE, Public, |call| Box::pin(trust_bundles::read_own(call))).any_namespace(),
    get("/v1/carrack/bundles", OperatorRead, |call| Box::pin(trust_bundles::list(call))).any_namespace(),
    put("/v1/carrack/bundles/{trust_domain}", OperatorWrite, |call| Box::pin(trust_bundles::put(call)))
        .audited("bundle.write")
        .writes(Table::Policies)
        .body_limit(body::CERTIFICATES_BODY_BYTES_MAX),
    delete("/v1/carrack/bundles/{trust_domain}", OperatorWrite, |call| Box::pin(trust_bundles::delete(call)))
        .audited("bundle.delete")
        .writes(Table::Policies),
    get("/v1/carrack/edges", OperatorRead, |call| Box::pin(traffic::list(call))).scoped().lists(traffic::ROWS),
    get("/v1/carrack/issuance", OperatorRead, |call| Box::pin(issuance_log::read(call))),
    get("/v1/carrack/audit", AuditRead, |call| Box::pin(audit::servers(call))).any_namespace(),
    get("/v1/carrack/audit/{server}", AuditRead, |call| Box::pin(audit::read(call))).any_namespace(),
    // Vault API: the routes that cert-manager's Vault issuer and the Vault CLI use.
    get("/v1/sys/health", Public, |call| Box::pin(vault::health::read(call))).any_namespace().node_local().vault_api(),
    post("/v1/auth/{name}/login", Public, |call| Box::pin(login::vault::login(call)))
        .audited("login")
        .scoped()
        .vault_api(),
    put("/v1/auth/{name}/login", Public, |call| Box::pin(login::vault::login(call)))
        .audited("login")
        .scoped()
        .vault_api(),
    get("/v1/auth/token/lookup-self", AnyToken, |call| Box::pin(vault::token::look_up(call)))
        .any_namespace()
        .vault_api(),
    post("/v1/auth/token/revoke-self", AnyToken, |call| Box::pin(vault::token::revoke(call)))
        .audited("logout")
        .any_namespace()
        .vault_api(),
    put("/v1/auth/token/revoke-self", AnyToken, |call| Box::pin(vault::token::revoke(call)))
        .audited("logout")
        .any_namespace()
        .vault_api(),
    post("/v1/{mount}/sign/{service}", ServiceWrite, |call| Box::pin(vault::sign::sign(call)))
        .audited_if_denied("certificate.issue")
        .vault_api(),
    put("/v1/{mount}/sign/{service}", ServiceWrite, |call| Box::pin(vault::sign::sign(call)))
        .audited_if_denied("certificate.issue")
        .vault_api(),
    // OpenID Connect discovery, for clients that verify JWT-SVIDs.
    get(jwt_svids::OPENID_CONFIGURATION_PATH, Public, |call| Box::pin(jwt_svids::configuration(call))).any_namespace(),
    get(jwt_svids::JWKS_PATH, Public, |call| Box::pin(jwt_svids::keys(call))).any_namespace(),
    // Monitoring. These routes need neither a token nor a quorum.
    get("/metrics", Public, |call| Box::pin(health::metrics(call))).any_namespace().node_local(),
    get("/livez", Public, |call| Box::pin(health::live(call))).any_namespace().node_local(),
    get("/readyz", Public, |call| Box::pin(health::ready(call))).any_namespace().node_local(),
];
