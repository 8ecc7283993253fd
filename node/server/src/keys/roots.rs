//! Signs with the roots of the mesh, and takes over the keys that an operator supplies.

use std::sync::Arc;

use carrack_authority::{
    State,
    roots::root::{NewRoot, Root, SealedKey},
};
use carrack_base::telemetry::expiry::WatchedCertificate;
use carrack_integrations::provider::{
    BuiltinProvider, CaProvider, ProviderError, Providers, RootRequest, SuppliedRoot,
};
use carrack_ports::error_chain::format_chain;

use crate::service::ServiceError;

/// Creates roots, and has them sign issuers, CRLs and other roots.
#[derive(Clone)]
pub struct RootKeys {
    pub(super) builtin: Arc<BuiltinProvider>,
    pub(super) providers: Providers,
}

impl RootKeys {
    pub fn providers(&self) -> &Providers {
        &self.providers
    }

    pub(crate) fn builtin_provider(&self) -> &dyn CaProvider {
        &*self.builtin
    }

    pub(crate) fn import_root(&self, supplied: &SuppliedRoot, request: &RootRequest) -> Result<NewRoot, ProviderError> {
        self.builtin.import_root(supplied, request)
    }

    /// Checks that `pem` is the private key of `root`, and seals it to the servers.
    pub fn seal_key(&self, state: &State, root: &Root, pem: &str) -> Result<SealedKey, ServiceError> {
        let id = root.material.id;
        self.builtin.signer_from_pem(&root.material, pem.as_bytes()).map_err(|error| {
            ServiceError::Invalid(format!("PrivateKey is not the key of root {id}: {}", format_chain(&error)))
        })?;

        super::seal(&self.builtin, state, pem.as_bytes()).map_err(|error| ServiceError::Internal(format_chain(&error)))
    }
}

/// A view of the CA providers for the status. It can neither sign nor read a secret.
pub struct ProviderStatus(pub(super) Providers);

impl ProviderStatus {
    pub(crate) fn schedule_blocker(&self, state: &State) -> Option<&'static str> {
        self.0.schedule_blocker(state)
    }

    /// Returns the certificates from this server's last health check of the active provider.
    pub(crate) fn credentials(&self) -> Vec<WatchedCertificate> {
        self.0.credentials.lock().clone()
    }
}
