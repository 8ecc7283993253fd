//! The table of all routes, each with the right that it needs. No handler is reachable without a row here, and a test checks every row's
//! right.

use axum::http::Method;
use carrack_authority::federation::Table;

use super::{
    access::Right::{
        self, AclRead, AclReadWithin, AclWrite, AclWriteWithin, AgentRead, AnyToken, IntentionRead, IntentionWrite,
        NamespaceRead, NamespaceWrite, OperatorRead, OperatorWrite, Public, ServiceWrite,
    },
    acl_bootstrap, acl_policies, acl_questions, acl_replication, acl_roles, acl_templates, acl_tokens, agent, agents,
    authorize, body, bundles, ca_configuration, ca_roots, ca_status,
    call::{Handler, PassedOn},
    clock, cluster, compromise, config_entries, federation, health, intention_writes, intentions, issuance, issuers,
    leaves,
    login::{self, methods, rules, trial},
    members, namespaces, root_requests, rotation, sealed_root, server_ca, service_names, sign, status, svids, traffic,
    unused_tokens, upgrade, vault,
};

pub use super::call::{NamespaceUse, Route};

/// Creates the first management token; only on the machine of a server.
pub const BOOTSTRAP: &str = "/v1/acl/bootstrap";

const fn route(method: Method, path: &'static str, right: Right, handler: Handler) -> Route {
    let namespace_use = match right {
        ServiceWrite | IntentionRead | IntentionWrite | AclReadWithin | AclWriteWithin => NamespaceUse::Scoped,
        NamespaceRead | NamespaceWrite => NamespaceUse::Independent,
        // Such a route accepts a namespace only if its row declares that.
        Public | AnyToken | OperatorRead | OperatorWrite | AclRead | AclWrite | AgentRead => NamespaceUse::Refused,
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
        handler,
    }
}

const fn get(path: &'static str, right: Right, handler: Handler) -> Route {
    route(Method::GET, path, right, handler)
}

const fn put(path: &'static str, right: Right, handler: Handler) -> Route {
    route(Method::PUT, path, right, handler)
}

const fn post(path: &'static str, right: Right, handler: Handler) -> Route {
    route(Method::POST, path, right, handler)
}

const fn delete(path: &'static str, right: Right, handler: Handler) -> Route {
    route(Method::DELETE, path, right, handler)
}

const fn put_policy(path: &'static str, handler: Handler) -> Route {
    put(path, AclWriteWithin, handler).writes(Table::Policies).takes(body::POLICY_BODY_BYTES_MAX)
}

impl Route {
    /// Only the server that receives the request can answer: it is about that machine.
    const fn here(mut self) -> Self {
        self.is_forwardable = false;
        self
    }

    /// The handler checks these rights on the resources that the request names.
    const fn needs(mut self, named: &'static [&'static str]) -> Self {
        self.named = named;
        self
    }

    /// Parts of a body stay in this datacenter.
    const fn passes_on(mut self, passed_on: PassedOn) -> Self {
        self.passed_on = Some(passed_on);
        self
    }

    /// It may write a table of the primary.
    const fn writes(mut self, table: Table) -> Self {
        self.table = Some(table);
        self.in_primary()
    }

    /// A secondary forwards the request when only the primary can handle it.
    const fn in_primary(mut self) -> Self {
        self.falls_back_to_primary = true;
        self
    }

    /// See [`NamespaceUse::Scoped`].
    const fn scoped(mut self) -> Self {
        self.namespace_use = NamespaceUse::Scoped;
        self
    }

    /// See [`NamespaceUse::Independent`].
    const fn any_namespace(mut self) -> Self {
        self.namespace_use = NamespaceUse::Independent;
        self
    }

    /// It answers a list, whose rows have these fields.
    const fn lists(mut self, rows: &'static [&'static str]) -> Self {
        self.rows = rows;
        self
    }

    /// Vault's clients ask for it.
    const fn of_vault(mut self) -> Self {
        self.is_vaults = true;
        self
    }

    /// It takes bodies of up to this many bytes.
    const fn takes(mut self, body_bytes_max: usize) -> Self {
        self.body_bytes_max = body_bytes_max;
        self
    }

    fn is_at(&self, path: &str) -> bool {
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

/// Whether an agent forwards this path to its server.
pub fn is_answered_by_servers(path: &str) -> bool {
    ROUTES.iter().any(|route| route.is_forwardable && route.path != BOOTSTRAP && route.is_at(path))
}

/// Whether Vault's clients ask for this path.
pub(super) fn is_vaults(path: &str) -> bool {
    ROUTES.iter().any(|route| route.is_vaults && route.is_at(path))
}

/// The table of the primary that a request may write.
pub(super) fn written_table(method: &Method, path: &str) -> Option<Table> {
    let mut found = ROUTES.iter().filter(|route| route.method == *method && route.is_at(path));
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

/// The table.
pub static ROUTES: &[Route] = &[
    // Consul's: the CA.
    get("/v1/connect/ca/roots", Public, |call| Box::pin(ca_roots::read(call))).any_namespace(),
    get("/v1/connect/ca/configuration", OperatorWrite, |call| Box::pin(ca_configuration::read(call))).any_namespace(),
    put("/v1/connect/ca/configuration", OperatorWrite, |call| Box::pin(ca_configuration::write(call)))
        .writes(Table::Ca)
        .passes_on(ca_configuration::passed_on),
    get("/v1/agent/connect/ca/roots", Public, |call| Box::pin(ca_roots::read_as_agent(call))).any_namespace().here(),
    get("/v1/agent/connect/ca/leaf/{service}", ServiceWrite, |call| Box::pin(agent::leaf(call))).here(),
    post("/v1/agent/connect/authorize", AnyToken, |call| Box::pin(authorize::answer(call)))
        .scoped()
        .here()
        .needs(AUTHORIZE),
    // py-consul's method for it.
    put("/v1/agent/connect/authorize", AnyToken, |call| Box::pin(authorize::answer(call)))
        .scoped()
        .here()
        .needs(AUTHORIZE),
    get("/v1/agent/self", AnyToken, |call| Box::pin(agent::about(call))).any_namespace().here(),
    get("/v1/agent/metrics", AgentRead, |call| Box::pin(health::agent_metrics(call))).any_namespace().here(),
    // Consul's: tokens and policies.
    put(BOOTSTRAP, Public, |call| Box::pin(acl_bootstrap::bootstrap(call))).writes(Table::Tokens),
    get("/v1/acl/tokens", AclReadWithin, |call| Box::pin(acl_tokens::list(call))).lists(TOKENS),
    put("/v1/acl/token", AclWriteWithin, |call| Box::pin(acl_tokens::create(call))).writes(Table::Tokens),
    get("/v1/acl/token/self", AnyToken, |call| Box::pin(acl_tokens::read_own(call))).any_namespace(),
    get("/v1/acl/token/{accessor}", AclReadWithin, |call| Box::pin(acl_tokens::read(call))),
    put("/v1/acl/token/{accessor}", AclWriteWithin, |call| Box::pin(acl_tokens::update(call))).writes(Table::Tokens),
    delete("/v1/acl/token/{accessor}", AclWriteWithin, |call| Box::pin(acl_tokens::delete(call))).writes(Table::Tokens),
    put("/v1/acl/token/{accessor}/clone", AclWriteWithin, |call| Box::pin(acl_tokens::clone(call)))
        .writes(Table::Tokens),
    get("/v1/acl/policies", AclReadWithin, |call| Box::pin(acl_policies::list(call))).lists(POLICIES),
    put_policy("/v1/acl/policy", |call| Box::pin(acl_policies::create(call))),
    get("/v1/acl/policy/{id}", AclReadWithin, |call| Box::pin(acl_policies::read(call))),
    put_policy("/v1/acl/policy/{id}", |call| Box::pin(acl_policies::update(call))),
    delete("/v1/acl/policy/{id}", AclWriteWithin, |call| Box::pin(acl_policies::delete(call))).writes(Table::Policies),
    get("/v1/acl/policy/name/{name}", AclReadWithin, |call| Box::pin(acl_policies::read_by_name(call))),
    get("/v1/acl/roles", AclReadWithin, |call| Box::pin(acl_roles::list(call))).lists(ROLES),
    put("/v1/acl/role", AclWriteWithin, |call| Box::pin(acl_roles::create(call))).writes(Table::Policies),
    get("/v1/acl/role/{id}", AclReadWithin, |call| Box::pin(acl_roles::read(call))),
    put("/v1/acl/role/{id}", AclWriteWithin, |call| Box::pin(acl_roles::update(call))).writes(Table::Policies),
    delete("/v1/acl/role/{id}", AclWriteWithin, |call| Box::pin(acl_roles::delete(call))).writes(Table::Policies),
    get("/v1/acl/role/name/{name}", AclReadWithin, |call| Box::pin(acl_roles::read_by_name(call))),
    post("/v1/internal/acl/authorize", AnyToken, |call| Box::pin(acl_questions::answer(call))).scoped(),
    post("/v1/acl/authorize", AnyToken, |call| Box::pin(acl_questions::answer(call))).scoped(),
    get("/v1/acl/templated-policies", AclReadWithin, |call| Box::pin(acl_templates::list(call))),
    get("/v1/acl/templated-policy/name/{name}", AclReadWithin, |call| Box::pin(acl_templates::read(call))),
    get("/v1/acl/templated-policy/name/builtin/{name}", AclReadWithin, |call| Box::pin(acl_templates::read(call))),
    post("/v1/acl/templated-policy/preview/{name}", AclReadWithin, |call| Box::pin(acl_templates::preview(call))),
    post("/v1/acl/templated-policy/preview/builtin/{name}", AclReadWithin, |call| {
        Box::pin(acl_templates::preview(call))
    }),
    get("/v1/acl/replication", Public, |call| Box::pin(acl_replication::read(call))).any_namespace(),
    // Consul's: namespaces. Which, the request says: the handlers look at the right to that.
    get("/v1/namespaces", AnyToken, |call| Box::pin(namespaces::list(call))).any_namespace(),
    put("/v1/namespace", AnyToken, |call| Box::pin(namespaces::create(call)))
        .any_namespace()
        .needs(&["namespace:write"])
        .writes(Table::Policies),
    get("/v1/namespace/{name}", NamespaceRead, |call| Box::pin(namespaces::read(call))),
    put("/v1/namespace/{name}", NamespaceWrite, |call| Box::pin(namespaces::update(call))).writes(Table::Policies),
    delete("/v1/namespace/{name}", NamespaceWrite, |call| Box::pin(namespaces::delete(call))).writes(Table::Policies),
    get("/v1/carrack/namespace/{name}", NamespaceWrite, |call| Box::pin(namespaces::content(call))),
    // Consul's: who gets a token for what his platform says of him.
    post("/v1/acl/login", Public, |call| Box::pin(login::login(call))).scoped(),
    post("/v1/acl/logout", AnyToken, |call| Box::pin(login::logout(call))).any_namespace(),
    get("/v1/acl/auth-methods", AclRead, |call| Box::pin(methods::list(call))).lists(METHODS),
    put("/v1/acl/auth-method", AclWrite, |call| Box::pin(methods::put(call))).takes(body::POLICY_BODY_BYTES_MAX),
    get("/v1/acl/auth-method/{name}", AclRead, |call| Box::pin(methods::read(call))),
    put("/v1/acl/auth-method/{name}", AclWrite, |call| Box::pin(methods::update(call)))
        .takes(body::POLICY_BODY_BYTES_MAX),
    delete("/v1/acl/auth-method/{name}", AclWrite, |call| Box::pin(methods::delete(call))),
    get("/v1/acl/binding-rules", AclRead, |call| Box::pin(rules::list(call))).lists(RULES),
    put("/v1/acl/binding-rule", AclWrite, |call| Box::pin(rules::create(call))),
    get("/v1/acl/binding-rule/{id}", AclRead, |call| Box::pin(rules::read(call))),
    put("/v1/acl/binding-rule/{id}", AclWrite, |call| Box::pin(rules::update(call))),
    delete("/v1/acl/binding-rule/{id}", AclWrite, |call| Box::pin(rules::delete(call))),
    post("/v1/carrack/acl/binding-test", AclRead, |call| Box::pin(trial::test(call))),
    // Consul's: intentions. Whose, the request says: the handlers look at the right to that.
    get("/v1/connect/intentions", AnyToken, |call| Box::pin(intentions::list(call))).scoped().lists(INTENTIONS),
    post("/v1/connect/intentions", AnyToken, |call| Box::pin(intention_writes::create(call)))
        .scoped()
        .needs(&["intention:write"])
        .writes(Table::Intentions)
        .takes(body::INTENTION_BODY_BYTES_MAX),
    get("/v1/connect/intentions/match", AnyToken, |call| Box::pin(intentions::matching(call)))
        .scoped()
        .needs(&["intention:read"]),
    get("/v1/connect/intentions/check", AnyToken, |call| Box::pin(intentions::check(call)))
        .scoped()
        .needs(&["service:read"]),
    get("/v1/connect/intentions/exact", AnyToken, |call| Box::pin(intentions::read_exact(call)))
        .scoped()
        .needs(&["intention:read"]),
    put("/v1/connect/intentions/exact", AnyToken, |call| Box::pin(intention_writes::put_exact(call)))
        .scoped()
        .needs(&["intention:write"])
        .writes(Table::Intentions)
        .takes(body::INTENTION_BODY_BYTES_MAX),
    delete("/v1/connect/intentions/exact", AnyToken, |call| Box::pin(intention_writes::delete_exact(call)))
        .scoped()
        .needs(&["intention:write"])
        .writes(Table::Intentions),
    get("/v1/connect/intentions/{id}", AnyToken, |call| Box::pin(intentions::read(call)))
        .scoped()
        .needs(&["intention:read"]),
    put("/v1/connect/intentions/{id}", AnyToken, |call| Box::pin(intention_writes::update(call)))
        .scoped()
        .needs(&["intention:write"])
        .writes(Table::Intentions)
        .takes(body::INTENTION_BODY_BYTES_MAX),
    delete("/v1/connect/intentions/{id}", AnyToken, |call| Box::pin(intention_writes::delete(call)))
        .scoped()
        .needs(&["intention:write"])
        .writes(Table::Intentions),
    put("/v1/config", AnyToken, |call| Box::pin(config_entries::apply(call)))
        .scoped()
        .needs(&["intention:write"])
        .writes(Table::Intentions)
        .takes(body::CONFIG_ENTRY_BODY_BYTES_MAX),
    get("/v1/config/service-intentions", AnyToken, |call| Box::pin(config_entries::list(call))).scoped(),
    get("/v1/config/service-intentions/{name}", IntentionRead, |call| Box::pin(config_entries::read(call))),
    delete("/v1/config/service-intentions/{name}", IntentionWrite, |call| Box::pin(config_entries::delete(call)))
        .writes(Table::Intentions),
    // Consul's: the servers.
    get("/v1/status/leader", Public, |call| Box::pin(cluster::leader(call))).any_namespace(),
    get("/v1/status/peers", Public, |call| Box::pin(cluster::peers(call))).any_namespace(),
    get("/v1/catalog/datacenters", Public, |call| Box::pin(cluster::datacenters(call))).any_namespace(),
    get("/v1/agent/members", AnyToken, |call| Box::pin(cluster::gossip_members(call))).any_namespace(),
    get("/v1/operator/raft/configuration", OperatorRead, |call| Box::pin(cluster::raft_configuration(call)))
        .any_namespace(),
    // carrack's own.
    get("/v1/carrack/status", OperatorRead, |call| Box::pin(status::read(call))).any_namespace(),
    get("/v1/carrack/upgrade", OperatorRead, |call| Box::pin(upgrade::read(call))).any_namespace(),
    put("/v1/carrack/upgrade/finish", OperatorWrite, |call| Box::pin(upgrade::finish(call))),
    get("/v1/carrack/clock", OperatorRead, |call| Box::pin(clock::read(call))).any_namespace(),
    put("/v1/carrack/clock/set-back", OperatorWrite, |call| Box::pin(clock::set_back(call))),
    get("/v1/carrack/ca", OperatorRead, |call| Box::pin(ca_status::read(call))).any_namespace(),
    get("/v1/carrack/ca/rotation", OperatorRead, |call| Box::pin(rotation::plan(call))).any_namespace().in_primary(),
    put("/v1/carrack/ca/rotation", OperatorWrite, |call| Box::pin(rotation::start(call))).writes(Table::Ca),
    put("/v1/carrack/ca/rotation/{id}", OperatorWrite, |call| Box::pin(rotation::control(call))).writes(Table::Ca),
    put("/v1/carrack/ca/rollback", OperatorWrite, |call| Box::pin(rotation::roll_back(call))).writes(Table::Ca),
    get("/v1/carrack/ca/root-request", OperatorRead, |call| Box::pin(root_requests::read(call))).any_namespace(),
    put("/v1/carrack/ca/root-request", OperatorWrite, |call| Box::pin(root_requests::request(call)))
        .writes(Table::Ca)
        .passes_on(root_requests::passed_on),
    delete("/v1/carrack/ca/root-request", OperatorWrite, |call| Box::pin(root_requests::discard(call)))
        .writes(Table::Ca),
    get("/v1/carrack/ca/sealed-root", OperatorWrite, |call| Box::pin(sealed_root::read(call))).any_namespace(),
    put("/v1/carrack/ca/root-certificate", OperatorWrite, |call| Box::pin(root_requests::import(call)))
        .writes(Table::Ca),
    put("/v1/carrack/ca/taint", OperatorWrite, |call| Box::pin(rotation::taint(call))).writes(Table::Ca),
    put("/v1/carrack/ca/root-revocation", OperatorWrite, |call| Box::pin(rotation::revoke(call))).writes(Table::Ca),
    put("/v1/carrack/ca/server-revocation", OperatorWrite, |call| Box::pin(compromise::revoke_server(call)))
        .writes(Table::Ca),
    put("/v1/carrack/ca/server-ca-rotation", OperatorWrite, |call| Box::pin(server_ca::rotate(call))),
    put("/v1/carrack/ca/schedule", OperatorWrite, |call| Box::pin(rotation::schedule(call))).writes(Table::Ca),
    get("/v1/carrack/members", OperatorRead, |call| Box::pin(members::list(call))).any_namespace(),
    delete("/v1/carrack/members/{member}", OperatorWrite, |call| Box::pin(members::remove(call))),
    put("/v1/carrack/join-token", OperatorWrite, |call| Box::pin(members::make_join_token(call))),
    get("/v1/carrack/federation", OperatorRead, |call| Box::pin(federation::list(call))).any_namespace(),
    get("/v1/carrack/federation/confirmation/{name}", OperatorRead, |call| {
        Box::pin(federation::confirmation::wait(call))
    })
    .any_namespace()
    .in_primary(),
    put("/v1/carrack/federation/token", OperatorWrite, |call| Box::pin(federation::make_token(call))),
    delete("/v1/carrack/federation/{datacenter}", OperatorWrite, |call| Box::pin(federation::remove(call))),
    put("/v1/carrack/agent-token", OperatorWrite, |call| Box::pin(agents::make_token(call))),
    post("/v1/carrack/agent-login", Public, |call| Box::pin(login::agent::login(call))).any_namespace(),
    get("/v1/carrack/agents", OperatorRead, |call| Box::pin(agents::list(call))).any_namespace(),
    delete("/v1/carrack/agents/{node}", OperatorWrite, |call| Box::pin(agents::remove(call))),
    get("/v1/carrack/unused-tokens", OperatorRead, |call| Box::pin(unused_tokens::list(call))).any_namespace(),
    delete("/v1/carrack/unused-tokens/{id}", OperatorWrite, |call| Box::pin(unused_tokens::delete(call))),
    put("/v1/carrack/sign", AnyToken, |call| Box::pin(sign::sign(call))).any_namespace().needs(&["service:write"]),
    get("/v1/carrack/intention/explain", AnyToken, |call| Box::pin(intentions::explain(call)))
        .scoped()
        .needs(&["intention:read"]),
    put("/v1/carrack/halt", OperatorWrite, |call| Box::pin(sign::halt(call))),
    get("/v1/carrack/leaves", OperatorRead, |call| Box::pin(leaves::list(call))).scoped(),
    get("/v1/carrack/revocations", OperatorRead, |call| Box::pin(leaves::revocations(call))).any_namespace(),
    get("/v1/carrack/revocation", AnyToken, |call| Box::pin(leaves::revocation_of(call))).any_namespace(),
    put("/v1/carrack/revocation", OperatorWrite, |call| Box::pin(leaves::revoke(call))).writes(Table::Revocations),
    get("/v1/carrack/issuer-revocations", OperatorRead, |call| Box::pin(issuers::revocations(call))).any_namespace(),
    put("/v1/carrack/issuer-revocation", OperatorWrite, |call| Box::pin(issuers::revoke(call)))
        .writes(Table::RevokedIssuers),
    get("/v1/carrack/service-names", OperatorRead, |call| Box::pin(service_names::list(call))).scoped(),
    put("/v1/carrack/service-names", OperatorWrite, |call| Box::pin(service_names::change(call)))
        .scoped()
        .writes(Table::Policies),
    put("/v1/carrack/jwt-svid", AnyToken, |call| Box::pin(svids::sign(call))).scoped().needs(&["service:write"]),
    get("/v1/carrack/jwt-keys", OperatorRead, |call| Box::pin(svids::list(call))).any_namespace(),
    delete("/v1/carrack/jwt-keys/{id}", OperatorWrite, |call| Box::pin(svids::revoke(call))).writes(Table::Policies),
    get(bundles::BUNDLE, Public, |call| Box::pin(bundles::own(call))).any_namespace(),
    get("/v1/carrack/bundles", OperatorRead, |call| Box::pin(bundles::list(call))).any_namespace(),
    put("/v1/carrack/bundles/{trust_domain}", OperatorWrite, |call| Box::pin(bundles::put(call)))
        .writes(Table::Policies)
        .takes(body::POLICY_BODY_BYTES_MAX),
    delete("/v1/carrack/bundles/{trust_domain}", OperatorWrite, |call| Box::pin(bundles::delete(call)))
        .writes(Table::Policies),
    get("/v1/carrack/edges", OperatorRead, |call| Box::pin(traffic::list(call))).scoped().lists(traffic::ROWS),
    get("/v1/carrack/issuance", OperatorRead, |call| Box::pin(issuance::read(call))),
    // Vault's, as cert-manager's issuer and Vault's command line ask for them.
    get("/v1/sys/health", Public, |call| Box::pin(vault::health::read(call))).any_namespace().here().of_vault(),
    post("/v1/auth/{name}/login", Public, |call| Box::pin(login::vault::login(call))).scoped().of_vault(),
    put("/v1/auth/{name}/login", Public, |call| Box::pin(login::vault::login(call))).scoped().of_vault(),
    get("/v1/auth/token/lookup-self", AnyToken, |call| Box::pin(vault::token::look_up(call)))
        .any_namespace()
        .of_vault(),
    post("/v1/auth/token/revoke-self", AnyToken, |call| Box::pin(vault::token::revoke(call)))
        .any_namespace()
        .of_vault(),
    put("/v1/auth/token/revoke-self", AnyToken, |call| Box::pin(vault::token::revoke(call))).any_namespace().of_vault(),
    post("/v1/{mount}/sign/{service}", ServiceWrite, |call| Box::pin(vault::sign::sign(call))).of_vault(),
    put("/v1/{mount}/sign/{service}", ServiceWrite, |call| Box::pin(vault::sign::sign(call))).of_vault(),
    // OpenID's, whose clients verify JWT-SVIDs.
    get(svids::CONFIGURATION, Public, |call| Box::pin(svids::configuration(call))).any_namespace(),
    get(svids::KEYS, Public, |call| Box::pin(svids::keys(call))).any_namespace(),
    // For monitoring: without token and without quorum.
    get("/metrics", Public, |call| Box::pin(health::metrics(call))).any_namespace().here(),
    get("/livez", Public, |call| Box::pin(health::live(call))).any_namespace().here(),
    get("/readyz", Public, |call| Box::pin(health::ready(call))).any_namespace().here(),
];
