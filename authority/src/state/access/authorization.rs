//! Resolves a token's permissions from its policies, roles and identities, and the defaults of its namespace.

use std::sync::Arc;

use super::AccessState;
use crate::{
    access::acl::{NodeIdentity, PolicyId, Role, ServiceIdentity, Token, resolve::Authorizer},
    state::{
        ClusterState,
        replay::{NAMESPACE_LIMITS, PERMISSIONS},
    },
};

impl AccessState {
    /// Resolves a token's permissions in this datacenter.
    pub(in crate::state) fn authorizer(&self, cluster: &ClusterState, token: &Token) -> Authorizer {
        self.authorizer_in(
            cluster,
            token,
            cluster.identity().map(|identity| identity.datacenter.as_str()).unwrap_or_default(),
        )
    }

    /// Resolves the permissions that a global token has in `datacenter`.
    pub fn authorizer_in(&self, cluster: &ClusterState, token: &Token, datacenter: &str) -> Authorizer {
        let (namespaces, roles): (Vec<_>, Vec<_>) =
            self.roles_of(token).into_iter().partition(|role| role.of_namespace.is_some());
        let own = token.policies.iter().chain(roles.iter().flat_map(|role| &role.policies));
        let own =
            self.build_authorizer(cluster, datacenter, own, &roles, &token.service_identities, &token.node_identities);

        let Some((record, of_namespace)) =
            namespaces.first().and_then(|role| Some((role, role.of_namespace.as_ref()?)))
        else {
            return own;
        };
        if of_namespace.deletion.is_some() {
            return Authorizer::default();
        }

        let roles: Vec<_> = of_namespace.roles.iter().filter_map(|id| self.acl.role(*id)).collect();
        let defaults = record.policies.iter().chain(roles.iter().flat_map(|role| &role.policies));
        let defaults = defaults.filter(|id| **id != PolicyId::GLOBAL_MANAGEMENT || !cluster.supports(NAMESPACE_LIMITS));
        own.with_defaults(self.build_authorizer(cluster, datacenter, defaults, &roles, &[], &[]))
    }

    /// `policies` includes those of `roles`.
    fn build_authorizer<'a>(
        &self,
        cluster: &ClusterState,
        datacenter: &str,
        policies: impl Iterator<Item = &'a PolicyId> + Clone,
        roles: &[&Arc<Role>],
        services: &[ServiceIdentity],
        nodes: &[NodeIdentity],
    ) -> Authorizer {
        let is_management = policies.clone().any(|id| *id == PolicyId::GLOBAL_MANAGEMENT);
        if is_management && !cluster.supports(PERMISSIONS) {
            return Authorizer::management();
        }

        let policies =
            policies.filter(|id| **id != PolicyId::GLOBAL_MANAGEMENT).filter_map(|id| self.policy(cluster, *id));
        let policies = policies.filter(|policy| {
            policy.datacenters.is_empty() || policy.datacenters.iter().any(|other| other.as_str() == datacenter)
        });

        let role_services = roles.iter().flat_map(|role| &role.service_identities);
        let services = services.iter().chain(role_services).filter(|identity| {
            identity.datacenters.is_empty() || identity.datacenters.iter().any(|other| other.as_str() == datacenter)
        });

        let role_nodes = roles.iter().flat_map(|role| &role.node_identities);
        let nodes = nodes.iter().chain(role_nodes).filter(|identity| identity.datacenter.as_str() == datacenter);

        let authorizer = Authorizer::new(
            policies.map(|policy| policy.rules.clone()),
            services.map(|identity| identity.service.clone()),
            nodes.map(|identity| identity.node.clone()),
        );
        if is_management { authorizer.with_management() } else { authorizer }
    }
}
