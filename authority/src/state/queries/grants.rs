//! Decides whether the token, agent, server or pod behind a leaf may have its identity. A pod never gets a certificate
//! under a root that its Kubernetes cluster has not stored.

use crate::{
    access::{acl::AccessorId, login::KUBERNETES},
    issuance::{Grant, HolderId, Issuance, ServiceAccount, leaf::check_local},
    outcome::Rejection,
    spiffe::{Identity, Name, SpiffeId, SpiffePath},
    state::{
        State, check,
        issuance::leaves::{OBJECT_NAME_BYTES_MAX, refused},
        replay::{PROXIES, TRUST},
    },
    text::redacted::Redacted,
    x509::dns_name::{DnsName, LINKERD_SERVICE},
};

impl State {
    pub(in crate::state) fn check_grant(&self, issuance: &Issuance) -> Result<(), Rejection> {
        let id = match &*issuance.identity {
            Identity::Spiffe(SpiffeId { path: SpiffePath::Account { .. }, .. }) | Identity::LinkerdDns(_) => {
                return self.check_proxy_grant(issuance);
            }
            Identity::Spiffe(id) => id,
        };

        self.check_local_spiffe_id(id)?;
        if let SpiffePath::Service { service, .. } = &id.path {
            self.access.check_namespace(service.namespace()).map_err(|rejection| refused(rejection.to_string()))?;
        }

        match &*issuance.grant {
            Grant::Token(accessor) => self.check_token_grant(*accessor, id),
            Grant::Review(review) => Err(refused(format!("the auth method `{}` does not exist", review.method))),
            Grant::ServiceAccount(account) => self.check_pod_grant(account, issuance, id),
            Grant::Agent(node) => self.check_agent_grant(node, issuance, id),
            // Other trust domains authenticate this datacenter's bundle endpoint by the server's SPIFFE ID.
            Grant::Server(node)
                if self.cluster.supports(TRUST)
                    && matches!(id.path, SpiffePath::Server { .. })
                    && issuance.holder.id == HolderId::Server(*node) =>
            {
                self.cluster.require_member(*node).map(drop)
            }
            Grant::Server(node) => {
                Err(refused(format!("server {node} may only request certificates for server identities")))
            }
        }
    }

    /// Authorizes a certificate for a Linkerd or Istio proxy. Kubernetes must have verified the proxy's identity,
    /// through an auth method that still exists. A server may also obtain the identity of the Linkerd service that it
    /// implements.
    fn check_proxy_grant(&self, issuance: &Issuance) -> Result<(), Rejection> {
        if !self.cluster.supports(PROXIES) {
            return Err(refused("auth methods cannot grant a Linkerd identity at the current feature level".into()));
        }

        let cluster = self.cluster.identity().ok_or(Rejection::NotBootstrapped)?;
        check_local(&issuance.identity, &cluster.trust_domain, &cluster.datacenter)
            .map_err(|error| refused(error.to_string()))?;
        let linkerd = match &*issuance.identity {
            Identity::LinkerdDns(name) => {
                let name = name.parse::<DnsName>().and_then(DnsName::into_linkerd);
                Some(name.map_err(|error| refused(error.to_string()))?)
            }
            Identity::Spiffe(_) => None,
        };

        match &*issuance.grant {
            Grant::Review(review) => match self.access.logins().method(&review.method) {
                Some(method) if method.kind == KUBERNETES => Ok(()),
                Some(_) => Err(refused(format!("the auth method `{}` is not a Kubernetes auth method", review.method))),
                None => Err(refused(format!("the auth method `{}` does not exist", review.method))),
            },
            Grant::Server(node) if issuance.holder.id == HolderId::Server(*node) => {
                let service = format!("{LINKERD_SERVICE}.");
                let is_service = linkerd.is_some_and(|name| name.starts_with(&service));
                is_service.then_some(()).ok_or_else(|| {
                    refused(format!("server {node} may not request a certificate for a Linkerd proxy's identity"))
                })
            }
            Grant::Server(_) | Grant::Token(_) | Grant::Agent(_) | Grant::ServiceAccount(_) => {
                Err(refused("a Linkerd proxy's identity can only be granted through a Kubernetes TokenReview".into()))
            }
        }
    }

    fn check_local_spiffe_id(&self, id: &SpiffeId) -> Result<(), Rejection> {
        let cluster = self.cluster.identity().ok_or(Rejection::NotBootstrapped)?;
        if id.trust_domain != cluster.trust_domain {
            let theirs = &id.trust_domain;
            let ours = &cluster.trust_domain;
            return Err(refused(format!("SPIFFE ID in CSR from a different trust domain: {theirs}, we are {ours}")));
        }
        if let Some(theirs) = id.datacenter().filter(|theirs| **theirs != cluster.datacenter) {
            let ours = &cluster.datacenter;
            let theirs = Redacted::new(theirs.as_str());
            return Err(refused(format!("SPIFFE ID in CSR from a different datacenter: {theirs}, we are {ours}")));
        }
        Ok(())
    }

    /// Checks that an agent requests only its own certificate, and only for its registered key.
    fn check_agent_grant(&self, node: &Name, issuance: &Issuance, id: &SpiffeId) -> Result<(), Rejection> {
        let agent = self.cluster.agent(node).ok_or_else(|| refused(format!("the agent `{node}` is not registered")))?;
        if !matches!(&id.path, SpiffePath::Agent { node: named, .. } if named == node) {
            return Err(refused(format!("the agent `{node}` may only request its own certificate")));
        }
        if agent.public_key != issuance.public_key {
            return Err(refused(format!("the agent `{node}` is registered with a different key")));
        }
        Ok(())
    }

    fn check_token_grant(&self, accessor: AccessorId, id: &SpiffeId) -> Result<(), Rejection> {
        let Some(token) = self.access.acl().token(accessor, self.now()) else {
            return Err(refused(format!("token {accessor} does not exist or has expired")));
        };
        self.authorizer(token).check_identity(&id.path).map_err(|denial| refused(denial.message_for(accessor)))
    }

    /// As for a login, the proposing server has evaluated the binding rules.
    fn check_pod_grant(&self, account: &ServiceAccount, issuance: &Issuance, id: &SpiffeId) -> Result<(), Rejection> {
        check::text("service account", &account.name, OBJECT_NAME_BYTES_MAX)?;

        let reason = if !matches!((&issuance.holder.id, &id.path), (HolderId::Pod(_), SpiffePath::Service { .. })) {
            "a service account authorizes only a service's certificate for a pod".into()
        } else if !self.access.pod_bundle_has_active_root(&self.roots, &account.method) {
            format!("the auth method `{}` has no ClusterTrustBundle with the active root", account.method)
        } else {
            return Ok(());
        };
        Err(Rejection::GrantRefused { reason })
    }
}
