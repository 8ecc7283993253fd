//! Signs with the roots of the server CA.

use std::sync::Arc;

use carrack_authority::{
    roots::root::{NewRoot, Root},
    spiffe::Name,
    time::Timestamp,
    x509::SignedCertificate,
};
use carrack_integrations::provider::{BuiltinProvider, ProviderError, SealRecipients, builtin::ServerToSign};
use uuid::Uuid;

/// Creates the roots of the server CA, and signs the certificates of servers.
#[derive(Clone)]
pub struct ServerCaKey(pub(super) Arc<BuiltinProvider>);

impl ServerCaKey {
    pub(crate) fn generate_server_root(
        &self,
        cluster: &Uuid,
        datacenter: &Name,
        now: Timestamp,
        seal_to: &SealRecipients,
    ) -> Result<NewRoot, ProviderError> {
        self.0.generate_server_root(cluster, datacenter, now, seal_to)
    }

    pub(crate) fn generate_next_server_root(
        &self,
        cluster: &Uuid,
        datacenter: &Name,
        now: Timestamp,
        seal_to: &SealRecipients,
        former: &Root,
    ) -> Result<NewRoot, ProviderError> {
        self.0.generate_next_server_root(cluster, datacenter, now, seal_to, former)
    }

    pub fn sign_server(&self, root: &Root, server: &ServerToSign<'_>) -> Result<SignedCertificate, ProviderError> {
        self.0.sign_server(root, server)
    }
}
