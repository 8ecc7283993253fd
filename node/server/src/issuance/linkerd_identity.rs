//! This server's identity towards Linkerd proxies: a leaf with the DNS name that the proxies expect for Linkerd's
//! identity service.

use std::sync::Arc;

use carrack_authority::{
    spiffe::Identity,
    x509::dns_name::{DnsName, DnsNameError, LINKERD_SERVICE},
};
use carrack_base::config::LinkerdSettings;

use super::listener_leaf::ListenerLeaf;
use crate::{context::ServerContext, reconciler::StepError};

/// The settings and the certificate of the Linkerd identity listener.
pub struct LinkerdListener {
    pub settings: LinkerdSettings,
    /// The certificate that the listener presents.
    pub leaf: Arc<ListenerLeaf>,
}

impl LinkerdListener {
    pub fn new(settings: LinkerdSettings) -> Self {
        let leaf = ListenerLeaf::new("linkerd", "certificate of the Linkerd identity listener", identity);
        Self { settings, leaf: Arc::new(leaf) }
    }

    /// Returns the Linkerd identity name of the proxies that run under a service account.
    pub fn name(&self, account: &str, namespace: &str, trust_domain: &str) -> Result<DnsName, DnsNameError> {
        DnsName::for_linkerd(account, namespace, &self.settings.namespace, trust_domain)
    }
}

fn identity(context: &ServerContext) -> Result<Identity, StepError> {
    let linkerd = context.issuance.linkerd.as_ref().ok_or("the Linkerd identity listener is not enabled")?;
    let namespace = &linkerd.settings.namespace;
    let trust_domain = context.identity.trust_domain.as_str();
    Ok(Identity::LinkerdDns(linkerd.name(LINKERD_SERVICE, namespace, trust_domain)?.into_linkerd()?))
}
