//! Stores external CA providers and the pending root that awaits an external CA's signature. Both exist only in the
//! primary datacenter.

use std::{sync::Arc, time::Duration};

use super::RootsState;
use crate::{
    id::{KeyId, Revision},
    key::REQUEST_BYTES_MAX,
    outcome::{Outcome, Rejection, WatchKey},
    roots::{
        external_ca::{EXTERNAL_PROVIDERS_MAX, ExternalProvider, LOCATION_BYTES_MAX, RequestedRoot},
        root::PROVIDER_BYTES_MAX,
    },
    state::{ApplyContext, ClusterState, check, cluster::recipients::check_sealed_key},
};

/// How long the record of an unused external CA provider is retained. The record is written before the root rotation to
/// that provider starts, so it needs this grace period.
const UNUSED_PROVIDER_RETENTION: Duration = Duration::from_secs(3600);

impl RootsState {
    /// Returns the external CA providers, ordered by ID.
    pub fn external_providers(&self) -> impl Iterator<Item = &Arc<ExternalProvider>> {
        self.external_providers.values()
    }

    pub fn external_provider(&self, id: &str) -> Option<&Arc<ExternalProvider>> {
        self.external_providers.get(id)
    }

    /// Returns the pending root, whose CSR awaits an external CA's signature.
    pub const fn requested_root(&self) -> Option<&Arc<RequestedRoot>> {
        self.requested_root.as_ref()
    }

    pub(in crate::state) fn put_external_provider(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        expected: Revision,
        provider: &ExternalProvider,
    ) -> Result<Outcome, Rejection> {
        let what = || format!("the CA provider `{}`", provider.id);
        cluster.require_primary("a CA provider")?;

        let former = self.external_providers.get(&provider.id).cloned();
        let mut provider = provider.clone();
        provider.created = former.as_ref().map_or(change.revision(), |former| former.created);
        provider.modified = former.as_ref().map_or_else(Revision::default, |former| former.modified);
        if former.as_deref() == Some(&provider) {
            return Ok(Outcome::Done);
        }

        check::unchanged(what(), expected, provider.modified)?;
        check::text("CA provider ID", &provider.id, PROVIDER_BYTES_MAX)?;
        check::text("CA provider type", &provider.kind, PROVIDER_BYTES_MAX)?;
        check::text("CA provider location", &provider.location, LOCATION_BYTES_MAX)?;
        check_sealed_key(&provider.settings)?;
        cluster.check_recipients(&provider.settings)?;

        match former {
            Some(former) if former.kind != provider.kind => {
                return Err(check::invalid(
                    what(),
                    format!("the CA provider's type is `{}` and cannot be changed", former.kind),
                ));
            }
            Some(_) => {}
            None => {
                self.remove_unused_providers(change);
                check::has_capacity("CA providers", self.external_providers.len(), EXTERNAL_PROVIDERS_MAX)?;
            }
        }

        provider.modified = change.revision();
        Arc::make_mut(&mut self.external_providers).insert(provider.id.clone(), Arc::new(provider));
        change.touch(WatchKey::CaConfig);
        Ok(Outcome::Done)
    }

    /// Removes providers that hold no root and are not the target of a rotation or a pending root, once their grace
    /// period has passed.
    pub(super) fn remove_unused_providers(&mut self, change: &mut ApplyContext) {
        let rotation_target =
            self.rotation.as_ref().and_then(|rotation| rotation.root_to_generate.as_ref()).map(|(id, _)| id);
        let requested = self.requested_root.as_ref().map(|requested| &requested.provider);
        let is_used = |provider: &ExternalProvider| {
            let id = &provider.id;
            rotation_target == Some(id)
                || requested == Some(id)
                || self.mesh.roots.values().any(|root| root.material.provider == *id)
                || provider.written_at.plus(UNUSED_PROVIDER_RETENTION) > change.now
        };

        let unused = self.external_providers.values().filter(|provider| !is_used(provider));
        let unused: Vec<String> = unused.map(|provider| provider.id.clone()).collect();
        for id in unused {
            Arc::make_mut(&mut self.external_providers).remove(&id);
            change.touch(WatchKey::CaConfig);
        }
    }

    pub(in crate::state) fn put_requested_root(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        expected: Revision,
        requested: &RequestedRoot,
    ) -> Result<Outcome, Rejection> {
        cluster.require_primary("the mesh CA's roots")?;

        let former = self.requested_root.clone();
        let mut requested = requested.clone();
        requested.created = former.as_ref().map_or(change.revision(), |former| former.created);
        requested.modified = former.as_ref().map_or_else(Revision::default, |former| former.modified);
        if former.as_deref() == Some(&requested) {
            return Ok(Outcome::Done);
        }

        check::unchanged("the pending root CSR", expected, requested.modified)?;
        if former.is_some_and(|former| former.key != requested.key || former.csr != requested.csr) {
            return Err(Rejection::AlreadyExists { what: "a pending root CSR".into() });
        }
        check::text("CA provider ID", &requested.provider, PROVIDER_BYTES_MAX)?;
        check::der("the root CSR", &requested.csr, REQUEST_BYTES_MAX)?;
        if let Some(sealed) = &requested.sealed_key {
            check_sealed_key(sealed)?;
            cluster.check_recipients(sealed)?;
        }

        requested.modified = change.revision();
        self.requested_root = Some(Arc::new(requested));
        change.touch(WatchKey::Rotation);
        Ok(Outcome::Done)
    }

    pub(in crate::state) fn delete_requested_root(&mut self, change: &mut ApplyContext, key: &KeyId) -> Outcome {
        if self.requested_root.take_if(|requested| requested.key == *key).is_some() {
            change.touch(WatchKey::Rotation);
        }
        Outcome::Done
    }
}
