//! The constructors and options with which the route table declares a route.

use axum::http::Method;
use carrack_authority::federation::Table;
use carrack_client::Endpoint;
use carrack_http::request::body;
use carrack_server::audit::trail::AuditAction;

use super::handler::Handler;
use crate::http::request::{
    authorization::RoutePermission::{
        self, AclRead, AclReadScoped, AclWrite, AclWriteScoped, AgentRead, AnyToken, AuditRead, IntentionRead,
        IntentionWrite, Management, NamesRead, NamesWrite, NamespaceRead, NamespaceWrite, OperatorOrAdministrator,
        OperatorRead, OperatorWrite, Public, ServiceWrite,
    },
    context::{ForwardFilter, NamespaceUse, Route, ServerRead},
};

/// Declares a route. The compiler checks that the handler has the endpoint's request and response types.
pub(super) fn route<B, R, A>(
    endpoint: &'static Endpoint<B, R>,
    permission: RoutePermission,
    handler: impl Handler<B, R, A>,
) -> Route {
    let operation = &endpoint.operation;
    let namespace_use = match permission {
        ServiceWrite | IntentionRead | IntentionWrite | AclReadScoped | AclWriteScoped | NamesRead | NamesWrite => {
            NamespaceUse::Scoped
        }
        NamespaceRead | NamespaceWrite => NamespaceUse::Independent,
        // Routes with these permissions accept a namespace only if their table entry opts in.
        Public
        | AnyToken
        | OperatorOrAdministrator
        | OperatorRead
        | OperatorWrite
        | AclRead
        | AclWrite
        | AgentRead
        | AuditRead
        | Management => NamespaceUse::Refused,
    };

    Route {
        method: operation.method.clone(),
        path: operation.path,
        operation,
        permission,
        named: &[],
        body_bytes_max: body::BODY_BYTES_MAX,
        is_forwardable: true,
        is_per_server: false,
        table: None,
        falls_back_to_primary: false,
        server_read: ServerRead::Never,
        namespace_use,
        forward_filter: None,
        rows: &[],
        is_vault_api: false,
        accepts_stale_token: false,
        needs_catch_up: false,
        audit: AuditAction::READ,
        handler: handler.boxed(),
    }
}

impl Route {
    /// Serves the endpoint with PUT instead of its own method, for clients that use PUT.
    pub(super) fn put_alias(mut self) -> Self {
        self.method = Method::PUT;
        self
    }

    /// Declares the action under which the audit log records every request to the route.
    pub(super) fn audited(mut self, action: &'static str) -> Self {
        self.audit = AuditAction::Always(action);
        self
    }

    /// Declares that the route changes nothing, or only issues a credential, so that only denials are audited.
    pub(super) fn audited_if_denied(mut self, action: &'static str) -> Self {
        self.audit = AuditAction::IfDenied(action);
        self
    }

    /// Marks the route as node-local. It reports on the node that receives the request, so it is never forwarded.
    pub(super) fn node_local(mut self) -> Self {
        self.is_forwardable = false;
        self
    }

    /// Lets the `server` parameter select the server that handles a request.
    pub(super) fn per_server(mut self) -> Self {
        self.is_per_server = true;
        self
    }

    /// Marks the route as one that must work while the primary is lost. Its handler applies `acl.token_staleness_max`.
    pub(super) fn without_primary(mut self) -> Self {
        self.accepts_stale_token = true;
        self.node_local()
    }

    /// Declares the permissions that the handler checks on the resources named in the request.
    pub(super) fn needs(mut self, named: &'static [&'static str]) -> Self {
        self.named = named;
        self
    }

    /// Sets a filter that removes the parts of the body that must not be forwarded to another datacenter.
    pub(super) fn forward_filter(mut self, forward_filter: ForwardFilter) -> Self {
        self.forward_filter = Some(forward_filter);
        self
    }

    /// Marks the route as one that may write to `table`, which the primary datacenter owns.
    pub(super) fn writes(mut self, table: Table) -> Self {
        self.table = Some(table);
        self.primary_fallback()
    }

    /// Marks the route as one that a secondary forwards when only the primary can handle the request.
    pub(super) fn primary_fallback(mut self) -> Self {
        self.falls_back_to_primary = true;
        self
    }

    /// Lets these servers read the route under their own identity.
    pub(super) fn read_by(mut self, servers: ServerRead) -> Self {
        self.server_read = servers;
        self
    }

    /// Marks the route as namespaced: the request's namespace selects the objects that it reads or writes.
    pub(super) fn scoped(mut self) -> Self {
        self.namespace_use = NamespaceUse::Scoped;
        self
    }

    /// Marks the route as accepting any namespace in a request, because its result is correct for all of them.
    pub(super) fn any_namespace(mut self) -> Self {
        self.namespace_use = NamespaceUse::Independent;
        self
    }

    /// Marks the route as returning a list whose rows can be filtered on these fields.
    pub(super) fn lists(mut self, rows: &'static [&'static str]) -> Self {
        self.rows = rows;
        self
    }

    /// Marks the route as one whose handler waits until the server has caught up since its start.
    pub(super) fn after_catch_up(mut self) -> Self {
        self.needs_catch_up = true;
        self
    }

    /// Marks the route as a namespaced read of the service catalog, whose rows can be filtered on these fields.
    pub(super) fn reads_catalog(self, rows: &'static [&'static str]) -> Self {
        self.after_catch_up().scoped().lists(rows)
    }

    /// Marks the route as part of the Vault-compatible API.
    pub(super) fn vault_api(mut self) -> Self {
        self.is_vault_api = true;
        self
    }

    /// Sets the size limit for the request body, in bytes.
    pub(super) fn body_limit(mut self, body_bytes_max: usize) -> Self {
        self.body_bytes_max = body_bytes_max;
        self
    }
}
