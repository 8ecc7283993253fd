//! The HTTP route table, including the permission that each route requires. A handler is reachable only through this
//! table, and a test checks the permission of every route.

use axum::http::Method;
use carrack_authority::federation::Table;
use carrack_daemon::backup::ARCHIVE_BYTES_MAX;

pub use super::request::context::{NamespaceUse, Route};
use super::{
    acl::{bootstrap, permission_checks, policies, replication, roles, templated_policies, tokens},
    ca::{
        compromise, configuration, dns_names, issuance_log, jwt_svids, leaves, recovery_key, revoked_issuers, root_csr,
        root_export, roots, rotation, server_ca, sign, status as ca_status, trust_bundles,
    },
    embedded_agent,
    intention::{authorize, config_entries, reads, traffic, writes},
    login,
    login::{auth_methods, binding_rules, dry_run},
    namespaces,
    operator::{agents, backup, clock, federation, health, members, one_time_tokens, raft, status, takeover, upgrade},
    request::{
        authorization::{
            RoutePermission,
            RoutePermission::{
                AclRead, AclReadScoped, AclWrite, AclWriteScoped, AgentRead, AnyToken, IntentionRead, IntentionWrite,
                Management, NamespaceRead, NamespaceWrite, OperatorRead, OperatorWrite, Public, ServiceWrite,
            },
        },
        body,
        context::{ForwardFilter, Handler},
    },
    vault,
};

/// The route that creates the first management token. It must be called on a server's own machine.
pub const BOOTSTRAP: &str = "/v1/acl/bootstrap";

const fn route(method: Method, path: &'static str, right: RoutePermission, handler: Handler) -> Route {
    let namespace_use = match right {
        ServiceWrite | IntentionRead | IntentionWrite | AclReadScoped | AclWriteScoped => NamespaceUse::Scoped,
        NamespaceRead | NamespaceWrite => NamespaceUse::Independent,
        // Routes with these permissions accept a namespace only if their table entry opts in.
        Public | AnyToken | OperatorRead | OperatorWrite | AclRead | AclWrite | AgentRead | Management => {
            NamespaceUse::Refused
        }
    };
    Route {
        method,
        path,
        right,
        named: &[],
        body_bytes_max: body::BODY_BYTES_MAX,
        is_forwardable: true,
        table: None,
        falls_back_to_primary: false,
        namespace_use,
        passed_on: None,
        rows: &[],
        is_vaults: false,
        accepts_stale_token: false,
        handler,
    }
}

const fn get(path: &'static str, right: RoutePermission, handler: Handler) -> Route {
    route(Method::GET, path, right, handler)
}

const fn put(path: &'static str, right: RoutePermission, handler: Handler) -> Route {
    route(Method::PUT, path, right, handler)
}

const fn post(path: &'static str, right: RoutePermission, handler: Handler) -> Route {
    route(Method::POST, path, right, handler)
}

const fn delete(path: &'static str, right: RoutePermission, handler: Handler) -> Route {
    route(Method::DELETE, path, right, handler)
}

const fn put_policy(path: &'static str, handler: Handler) -> Route {
    put(path, AclWriteScoped, handler).writes(Table::Policies).body_limit(body::POLICY_BODY_BYTES_MAX)
}

impl Route {
    /// Marks the route as node-local. It reports on the node that receives the request, so it is never forwarded.
    const fn node_local(mut self) -> Self {
        self.is_forwardable = false;
        self
    }

    /// Marks the route as one that must work while the primary is lost. Its handler applies `acl.token_staleness_max`.
    const fn without_primary(mut self) -> Self {
        self.accepts_stale_token = true;
        self.node_local()
    }

    /// Declares the permissions that the handler checks on the resources named in the request.
    const fn needs(mut self, named: &'static [&'static str]) -> Self {
        self.named = named;
        self
    }

    /// Sets a filter that removes the parts of the body that must not be forwarded to another datacenter.
    const fn forward_filter(mut self, passed_on: ForwardFilter) -> Self {
        self.passed_on = Some(passed_on);
        self
    }

    /// Marks the route as one that may write to `table`, which the primary datacenter owns.
    const fn writes(mut self, table: Table) -> Self {
        self.table = Some(table);
        self.primary_fallback()
    }

    /// Makes a secondary forward the request to the primary when only the primary can handle it.
    const fn primary_fallback(mut self) -> Self {
        self.falls_back_to_primary = true;
        self
    }

    /// Marks the route as namespaced: the request's namespace selects the objects that it reads or writes.
    const fn scoped(mut self) -> Self {
        self.namespace_use = NamespaceUse::Scoped;
        self
    }

    /// Marks the route as accepting any namespace in a request, because its result is correct for all of them.
    const fn any_namespace(mut self) -> Self {
        self.namespace_use = NamespaceUse::Independent;
        self
    }

    /// Marks the route as returning a list whose rows can be filtered on these fields.
    const fn lists(mut self, rows: &'static [&'static str]) -> Self {
        self.rows = rows;
        self
    }

    /// Marks the route as part of the Vault-compatible API.
    const fn vault_api(mut self) -> Self {
        self.is_vaults = true;
        self
    }

    /// Sets the size limit for the request body, in bytes.
    const fn body_limit(mut self, body_bytes_max: usize) -> Self {
        self.body_bytes_max = body_bytes_max;
        self
    }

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
        .writes(Table::Ca)
        .forward_filter(configuration::forwardable_body),
    get("/v1/agent/connect/ca/roots", Public, |call| Box::pin(roots::read_as_agent(call))).any_namespace().node_local(),
    get("/v1/agent/connect/ca/leaf/{service}", ServiceWrite, |call| Box::pin(embedded_agent::leaf(call))).node_local(),
    post("/v1/agent/connect/authorize", AnyToken, |call| Box::pin(authorize::handle(call)))
        .scoped()
        .node_local()
        .needs(AUTHORIZE),
    // py-consul calls this route with PUT.
    put("/v1/agent/connect/authorize", AnyToken, |call| Box::pin(authorize::handle(call)))
        .scoped()
        .node_local()
        .needs(AUTHORIZE),
    get("/v1/agent/self", AnyToken, |call| Box::pin(embedded_agent::agent_self(call))).any_namespace().node_local(),
    get("/v1/agent/metrics", AgentRead, |call| Box::pin(health::agent_metrics(call))).any_namespace().node_local(),
    // Consul API: tokens and policies.
    put(BOOTSTRAP, Public, |call| Box::pin(bootstrap::bootstrap(call))).writes(Table::Tokens),
    get("/v1/acl/tokens", AclReadScoped, |call| Box::pin(tokens::list(call))).lists(TOKENS),
    put("/v1/acl/token", AclWriteScoped, |call| Box::pin(tokens::create(call))).writes(Table::Tokens),
    get("/v1/acl/token/self", AnyToken, |call| Box::pin(tokens::read_own(call))).any_namespace(),
    get("/v1/acl/token/{accessor}", AclReadScoped, |call| Box::pin(tokens::read(call))),
    put("/v1/acl/token/{accessor}", AclWriteScoped, |call| Box::pin(tokens::update(call))).writes(Table::Tokens),
    delete("/v1/acl/token/{accessor}", AclWriteScoped, |call| Box::pin(tokens::delete(call))).writes(Table::Tokens),
    put("/v1/acl/token/{accessor}/clone", AclWriteScoped, |call| Box::pin(tokens::clone(call))).writes(Table::Tokens),
    get("/v1/acl/policies", AclReadScoped, |call| Box::pin(policies::list(call))).lists(POLICIES),
    put_policy("/v1/acl/policy", |call| Box::pin(policies::create(call))),
    get("/v1/acl/policy/{id}", AclReadScoped, |call| Box::pin(policies::read(call))),
    put_policy("/v1/acl/policy/{id}", |call| Box::pin(policies::update(call))),
    delete("/v1/acl/policy/{id}", AclWriteScoped, |call| Box::pin(policies::delete(call))).writes(Table::Policies),
    get("/v1/acl/policy/name/{name}", AclReadScoped, |call| Box::pin(policies::read_by_name(call))),
    get("/v1/acl/roles", AclReadScoped, |call| Box::pin(roles::list(call))).lists(ROLES),
    put("/v1/acl/role", AclWriteScoped, |call| Box::pin(roles::create(call))).writes(Table::Policies),
    get("/v1/acl/role/{id}", AclReadScoped, |call| Box::pin(roles::read(call))),
    put("/v1/acl/role/{id}", AclWriteScoped, |call| Box::pin(roles::update(call))).writes(Table::Policies),
    delete("/v1/acl/role/{id}", AclWriteScoped, |call| Box::pin(roles::delete(call))).writes(Table::Policies),
    get("/v1/acl/role/name/{name}", AclReadScoped, |call| Box::pin(roles::read_by_name(call))),
    post("/v1/internal/acl/authorize", AnyToken, |call| Box::pin(permission_checks::check_permissions(call))).scoped(),
    post("/v1/acl/authorize", AnyToken, |call| Box::pin(permission_checks::check_permissions(call))).scoped(),
    get("/v1/acl/templated-policies", AclReadScoped, |call| Box::pin(templated_policies::list(call))),
    get("/v1/acl/templated-policy/name/{name}", AclReadScoped, |call| Box::pin(templated_policies::read(call))),
    get("/v1/acl/templated-policy/name/builtin/{name}", AclReadScoped, |call| Box::pin(templated_policies::read(call))),
    post("/v1/acl/templated-policy/preview/{name}", AclReadScoped, |call| Box::pin(templated_policies::preview(call))),
    post("/v1/acl/templated-policy/preview/builtin/{name}", AclReadScoped, |call| {
        Box::pin(templated_policies::preview(call))
    }),
    get("/v1/acl/replication", Public, |call| Box::pin(replication::read(call))).any_namespace(),
    // Consul API: namespaces. The request names the namespace, and the handler checks the permission on it.
    get("/v1/namespaces", AnyToken, |call| Box::pin(namespaces::list(call))).any_namespace(),
    put("/v1/namespace", AnyToken, |call| Box::pin(namespaces::create(call)))
        .any_namespace()
        .needs(&["namespace:write"])
        .writes(Table::Policies),
    get("/v1/namespace/{name}", NamespaceRead, |call| Box::pin(namespaces::read(call))),
    put("/v1/namespace/{name}", NamespaceWrite, |call| Box::pin(namespaces::update(call))).writes(Table::Policies),
    delete("/v1/namespace/{name}", NamespaceWrite, |call| Box::pin(namespaces::delete(call))).writes(Table::Policies),
    get("/v1/carrack/namespace/{name}", NamespaceWrite, |call| Box::pin(namespaces::content(call))),
    // Consul API: login, which exchanges a platform credential for a token.
    post("/v1/acl/login", Public, |call| Box::pin(login::login(call))).scoped(),
    post("/v1/acl/logout", AnyToken, |call| Box::pin(login::logout(call))).any_namespace(),
    get("/v1/acl/auth-methods", AclRead, |call| Box::pin(auth_methods::list(call))).lists(METHODS),
    put("/v1/acl/auth-method", AclWrite, |call| Box::pin(auth_methods::put(call)))
        .body_limit(body::POLICY_BODY_BYTES_MAX),
    get("/v1/acl/auth-method/{name}", AclRead, |call| Box::pin(auth_methods::read(call))),
    put("/v1/acl/auth-method/{name}", AclWrite, |call| Box::pin(auth_methods::update(call)))
        .body_limit(body::POLICY_BODY_BYTES_MAX),
    delete("/v1/acl/auth-method/{name}", AclWrite, |call| Box::pin(auth_methods::delete(call))),
    get("/v1/acl/binding-rules", AclRead, |call| Box::pin(binding_rules::list(call))).lists(RULES),
    put("/v1/acl/binding-rule", AclWrite, |call| Box::pin(binding_rules::create(call))),
    get("/v1/acl/binding-rule/{id}", AclRead, |call| Box::pin(binding_rules::read(call))),
    put("/v1/acl/binding-rule/{id}", AclWrite, |call| Box::pin(binding_rules::update(call))),
    delete("/v1/acl/binding-rule/{id}", AclWrite, |call| Box::pin(binding_rules::delete(call))),
    post("/v1/carrack/acl/binding-test", AclRead, |call| Box::pin(dry_run::test(call))),
    // Consul API: intentions. The request names the services, and the handler checks the permission on them.
    get("/v1/connect/intentions", AnyToken, |call| Box::pin(reads::list(call))).scoped().lists(INTENTIONS),
    post("/v1/connect/intentions", AnyToken, |call| Box::pin(writes::create(call)))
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
        .scoped()
        .needs(&["intention:write"])
        .writes(Table::Intentions)
        .body_limit(body::INTENTION_BODY_BYTES_MAX),
    delete("/v1/connect/intentions/exact", AnyToken, |call| Box::pin(writes::delete_exact(call)))
        .scoped()
        .needs(&["intention:write"])
        .writes(Table::Intentions),
    get("/v1/connect/intentions/{id}", AnyToken, |call| Box::pin(reads::read(call)))
        .scoped()
        .needs(&["intention:read"]),
    put("/v1/connect/intentions/{id}", AnyToken, |call| Box::pin(writes::update(call)))
        .scoped()
        .needs(&["intention:write"])
        .writes(Table::Intentions)
        .body_limit(body::INTENTION_BODY_BYTES_MAX),
    delete("/v1/connect/intentions/{id}", AnyToken, |call| Box::pin(writes::delete(call)))
        .scoped()
        .needs(&["intention:write"])
        .writes(Table::Intentions),
    put("/v1/config", AnyToken, |call| Box::pin(config_entries::apply(call)))
        .scoped()
        .needs(&["intention:write"])
        .writes(Table::Intentions)
        .body_limit(body::CONFIG_ENTRY_BODY_BYTES_MAX),
    get("/v1/config/service-intentions", AnyToken, |call| Box::pin(config_entries::list(call))).scoped(),
    get("/v1/config/service-intentions/{name}", IntentionRead, |call| Box::pin(config_entries::read(call))),
    delete("/v1/config/service-intentions/{name}", IntentionWrite, |call| Box::pin(config_entries::delete(call)))
        .writes(Table::Intentions),
    // Consul API: cluster status and membership.
    get("/v1/status/leader", Public, |call| Box::pin(raft::leader(call))).any_namespace(),
    get("/v1/status/peers", Public, |call| Box::pin(raft::peers(call))).any_namespace(),
    get("/v1/catalog/datacenters", Public, |call| Box::pin(raft::datacenters(call))).any_namespace(),
    get("/v1/agent/members", AnyToken, |call| Box::pin(raft::gossip_members(call))).any_namespace(),
    post("/v1/operator/raft/transfer-leader", OperatorWrite, |call| Box::pin(members::transfer_leader(call))),
    get("/v1/operator/raft/configuration", OperatorRead, |call| Box::pin(raft::raft_configuration(call)))
        .any_namespace(),
    // Consul API: backups.
    get("/v1/snapshot", Management, |call| Box::pin(backup::save(call))).any_namespace(),
    put("/v1/snapshot", Management, |call| Box::pin(backup::restore(call))).body_limit(ARCHIVE_BYTES_MAX),
    // carrack-specific API.
    post("/v1/carrack/snapshot/plan", Management, |call| Box::pin(backup::plan(call)))
        .any_namespace()
        .body_limit(ARCHIVE_BYTES_MAX),
    get("/v1/carrack/ca/recovery-key", OperatorRead, |call| Box::pin(recovery_key::read(call))).any_namespace(),
    put("/v1/carrack/ca/recovery-key", Management, |call| Box::pin(recovery_key::replace(call))),
    get("/v1/carrack/status", OperatorRead, |call| Box::pin(status::read(call))).any_namespace(),
    get("/v1/carrack/upgrade", OperatorRead, |call| Box::pin(upgrade::read(call))).any_namespace(),
    put("/v1/carrack/upgrade/finish", OperatorWrite, |call| Box::pin(upgrade::finish(call))),
    get("/v1/carrack/clock", OperatorRead, |call| Box::pin(clock::read(call))).any_namespace(),
    put("/v1/carrack/clock/set-back", OperatorWrite, |call| Box::pin(clock::set_back(call))),
    get("/v1/carrack/ca", OperatorRead, |call| Box::pin(ca_status::read(call))).any_namespace(),
    get("/v1/carrack/ca/rotation", OperatorRead, |call| Box::pin(rotation::plan(call)))
        .any_namespace()
        .primary_fallback(),
    put("/v1/carrack/ca/rotation", OperatorWrite, |call| Box::pin(rotation::start(call))).writes(Table::Ca),
    put("/v1/carrack/ca/rotation/{id}", OperatorWrite, |call| Box::pin(rotation::control(call))).writes(Table::Ca),
    put("/v1/carrack/ca/rollback", OperatorWrite, |call| Box::pin(rotation::roll_back(call))).writes(Table::Ca),
    get("/v1/carrack/ca/root-request", OperatorRead, |call| Box::pin(root_csr::read(call))).any_namespace(),
    put("/v1/carrack/ca/root-request", OperatorWrite, |call| Box::pin(root_csr::request(call)))
        .writes(Table::Ca)
        .forward_filter(root_csr::forwardable_body),
    delete("/v1/carrack/ca/root-request", OperatorWrite, |call| Box::pin(root_csr::discard(call))).writes(Table::Ca),
    get("/v1/carrack/ca/sealed-root", OperatorWrite, |call| Box::pin(root_export::read(call))).any_namespace(),
    put("/v1/carrack/ca/root-certificate", OperatorWrite, |call| Box::pin(root_csr::import(call))).writes(Table::Ca),
    put("/v1/carrack/ca/taint", OperatorWrite, |call| Box::pin(rotation::taint(call))).writes(Table::Ca),
    put("/v1/carrack/ca/root-revocation", OperatorWrite, |call| Box::pin(rotation::revoke(call))).writes(Table::Ca),
    put("/v1/carrack/ca/server-revocation", OperatorWrite, |call| Box::pin(compromise::revoke_server(call)))
        .writes(Table::Ca),
    put("/v1/carrack/ca/server-ca-rotation", OperatorWrite, |call| Box::pin(server_ca::rotate(call))),
    put("/v1/carrack/ca/schedule", OperatorWrite, |call| Box::pin(rotation::schedule(call))).writes(Table::Ca),
    get("/v1/carrack/members", OperatorRead, |call| Box::pin(members::list(call))).any_namespace(),
    delete("/v1/carrack/members/{member}", OperatorWrite, |call| Box::pin(members::remove(call))),
    delete("/v1/carrack/join-secret", OperatorWrite, |call| Box::pin(members::disable_join_secret(call))),
    put("/v1/carrack/join-token", OperatorWrite, |call| Box::pin(members::issue_join_token(call))),
    get("/v1/carrack/federation", OperatorRead, |call| Box::pin(federation::list(call))).any_namespace(),
    get("/v1/carrack/federation/confirmation/{name}", OperatorRead, |call| {
        Box::pin(federation::confirmation::wait(call))
    })
    .any_namespace()
    .primary_fallback(),
    put("/v1/carrack/federation/token", OperatorWrite, |call| Box::pin(federation::create_token(call))),
    put("/v1/carrack/promotion", Management, |call| Box::pin(takeover::promote(call))).without_primary(),
    delete("/v1/carrack/lost-servers", OperatorWrite, |call| Box::pin(takeover::dismiss(call))),
    delete("/v1/carrack/federation/{datacenter}", OperatorWrite, |call| Box::pin(federation::remove(call))),
    put("/v1/carrack/agent-token", OperatorWrite, |call| Box::pin(agents::create_token(call))),
    post("/v1/carrack/agent-login", Public, |call| Box::pin(login::agent::login(call))).any_namespace(),
    get("/v1/carrack/agents", OperatorRead, |call| Box::pin(agents::list(call))).any_namespace(),
    delete("/v1/carrack/agents/{node}", OperatorWrite, |call| Box::pin(agents::remove(call))),
    get("/v1/carrack/unused-tokens", OperatorRead, |call| Box::pin(one_time_tokens::list(call))).any_namespace(),
    delete("/v1/carrack/unused-tokens/{id}", OperatorWrite, |call| Box::pin(one_time_tokens::delete(call))),
    put("/v1/carrack/sign", AnyToken, |call| Box::pin(sign::sign(call))).any_namespace().needs(&["service:write"]),
    get("/v1/carrack/intention/explain", AnyToken, |call| Box::pin(reads::explain(call)))
        .scoped()
        .needs(&["intention:read"]),
    put("/v1/carrack/halt", OperatorWrite, |call| Box::pin(sign::halt(call))),
    get("/v1/carrack/leaves", OperatorRead, |call| Box::pin(leaves::list(call))).scoped(),
    get("/v1/carrack/revocations", OperatorRead, |call| Box::pin(leaves::revocations(call))).any_namespace(),
    get("/v1/carrack/revocation", AnyToken, |call| Box::pin(leaves::revocation_status(call))).any_namespace(),
    put("/v1/carrack/revocation", OperatorWrite, |call| Box::pin(leaves::revoke(call))).writes(Table::Revocations),
    get("/v1/carrack/issuer-revocations", OperatorRead, |call| Box::pin(revoked_issuers::revocations(call)))
        .any_namespace(),
    put("/v1/carrack/issuer-revocation", OperatorWrite, |call| Box::pin(revoked_issuers::revoke(call)))
        .writes(Table::RevokedIssuers),
    get("/v1/carrack/service-names", OperatorRead, |call| Box::pin(dns_names::list(call))).scoped(),
    put("/v1/carrack/service-names", OperatorWrite, |call| Box::pin(dns_names::change(call)))
        .scoped()
        .writes(Table::Policies),
    put("/v1/carrack/jwt-svid", AnyToken, |call| Box::pin(jwt_svids::sign(call))).scoped().needs(&["service:write"]),
    get("/v1/carrack/jwt-keys", OperatorRead, |call| Box::pin(jwt_svids::list(call))).any_namespace(),
    delete("/v1/carrack/jwt-keys/{id}", OperatorWrite, |call| Box::pin(jwt_svids::revoke(call)))
        .writes(Table::Policies),
    get(trust_bundles::BUNDLE, Public, |call| Box::pin(trust_bundles::read_own(call))).any_namespace(),
    get("/v1/carrack/bundles", OperatorRead, |call| Box::pin(trust_bundles::list(call))).any_namespace(),
    put("/v1/carrack/bundles/{trust_domain}", OperatorWrite, |call| Box::pin(trust_bundles::put(call)))
        .writes(Table::Policies)
        .body_limit(body::POLICY_BODY_BYTES_MAX),
    delete("/v1/carrack/bundles/{trust_domain}", OperatorWrite, |call| Box::pin(trust_bundles::delete(call)))
        .writes(Table::Policies),
    get("/v1/carrack/edges", OperatorRead, |call| Box::pin(traffic::list(call))).scoped().lists(traffic::ROWS),
    get("/v1/carrack/issuance", OperatorRead, |call| Box::pin(issuance_log::read(call))),
    // Vault API: the routes that cert-manager's Vault issuer and the Vault CLI use.
    get("/v1/sys/health", Public, |call| Box::pin(vault::health::read(call))).any_namespace().node_local().vault_api(),
    post("/v1/auth/{name}/login", Public, |call| Box::pin(login::vault::login(call))).scoped().vault_api(),
    put("/v1/auth/{name}/login", Public, |call| Box::pin(login::vault::login(call))).scoped().vault_api(),
    get("/v1/auth/token/lookup-self", AnyToken, |call| Box::pin(vault::token::look_up(call)))
        .any_namespace()
        .vault_api(),
    post("/v1/auth/token/revoke-self", AnyToken, |call| Box::pin(vault::token::revoke(call)))
        .any_namespace()
        .vault_api(),
    put("/v1/auth/token/revoke-self", AnyToken, |call| Box::pin(vault::token::revoke(call)))
        .any_namespace()
        .vault_api(),
    post("/v1/{mount}/sign/{service}", ServiceWrite, |call| Box::pin(vault::sign::sign(call))).vault_api(),
    put("/v1/{mount}/sign/{service}", ServiceWrite, |call| Box::pin(vault::sign::sign(call))).vault_api(),
    // OpenID Connect discovery, for clients that verify JWT-SVIDs.
    get(jwt_svids::OPENID_CONFIGURATION_PATH, Public, |call| Box::pin(jwt_svids::configuration(call))).any_namespace(),
    get(jwt_svids::JWKS_PATH, Public, |call| Box::pin(jwt_svids::keys(call))).any_namespace(),
    // Monitoring. These routes need neither a token nor a quorum.
    get("/metrics", Public, |call| Box::pin(health::metrics(call))).any_namespace().node_local(),
    get("/livez", Public, |call| Box::pin(health::live(call))).any_namespace().node_local(),
    get("/readyz", Public, |call| Box::pin(health::ready(call))).any_namespace().node_local(),
];
