//! How this server is known to Linkerd's proxies: by a leaf with the name of the identity service that they look for.

use std::sync::Arc;

use carrack_authority::{
    spiffe::Identity,
    x509::dns_name::{DnsName, DnsNameError, LINKERD_SERVICE},
};
use carrack_base::config::LinkerdSettings;

use super::listener_leaf::OwnLeaf;
use crate::server::{context::Context, reconciler::StepError};

/// What the listener for Linkerd's proxies goes by.
pub struct Linkerd {
    pub settings: LinkerdSettings,
    /// What it shows.
    pub leaf: Arc<OwnLeaf>,
}

impl Linkerd {
    pub fn new(settings: LinkerdSettings) -> Self {
        let leaf = OwnLeaf::new("linkerd", "certificate for Linkerd's proxies", identity);
        Self { settings, leaf: Arc::new(leaf) }
    }

    /// The name of the proxies of a service account.
    pub fn name(&self, account: &str, namespace: &str, trust_domain: &str) -> Result<DnsName, DnsNameError> {
        DnsName::of_linkerd(account, namespace, &self.settings.namespace, trust_domain)
    }
}

fn identity(context: &Context) -> Result<Identity, StepError> {
    let linkerd = context.linkerd.as_ref().ok_or("no listener for Linkerd's proxies is open")?;
    let (namespace, trust_domain) = (&linkerd.settings.namespace, context.identity.trust_domain.as_str());
    Ok(Identity::LinkerdDns(linkerd.name(LINKERD_SERVICE, namespace, trust_domain)?.into_linkerd()?))
}
