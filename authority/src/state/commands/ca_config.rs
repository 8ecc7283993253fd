//! Changes the CA configuration, and tracks the leaves that outlive a reduced `LeafCertTTL`.

use std::time::Duration;

use crate::{
    id::Revision,
    outcome::{Outcome, Rejection},
    roots::{
        ca_config::{CaConfig, CaSettings, LeafLifetimes},
        rotation::RotationRequest,
    },
    state::{ApplyContext, State, check, replay::LEAF_LIFETIMES},
    time::Timestamp,
};

impl State {
    pub(super) fn set_ca_config(
        &mut self,
        change: &mut ApplyContext,
        expected: Revision,
        config: &CaConfig,
        rotation_period: Option<Duration>,
        rotation: Option<&RotationRequest>,
    ) -> Result<Outcome, Rejection> {
        let is_reduced = config.leaf_ttl < self.roots.leaf_ttl() && self.cluster.supports(LEAF_LIFETIMES);
        let earlier_leaves_expire_at = is_reduced.then(|| self.last_expiry_of_any_leaf());

        self.roots.set_ca_config(
            change,
            &self.cluster,
            &self.issuance,
            expected,
            (config, rotation_period),
            rotation,
        )?;

        if let Some(earlier_leaves_expire_at) = earlier_leaves_expire_at {
            self.roots
                .put_leaf_lifetimes(change, LeafLifetimes { earlier_leaves_expire_at, ..self.roots.leaf_lifetimes() });
        }
        Ok(Outcome::Done)
    }

    pub(super) fn set_ca_settings(
        &mut self,
        change: &mut ApplyContext,
        settings: &CaSettings,
    ) -> Result<Outcome, Rejection> {
        let CaSettings { expected, config, rotation_period, default_leaf_ttl } = *settings;
        self.cluster.require_primary("the CA configuration")?;

        if default_leaf_ttl != self.roots.leaf_lifetimes().default {
            check::unchanged("CA configuration", expected, self.roots.ca_config().modified)?;
        }
        if let Some(ttl) = default_leaf_ttl {
            config.check_shorter_ttl("DefaultLeafTTL", ttl)?;
            self.cluster.require_datacenters(&self.federation, LEAF_LIFETIMES)?;
        }

        self.set_ca_config(change, expected, &config, rotation_period, None)?;
        self.roots
            .put_leaf_lifetimes(change, LeafLifetimes { default: default_leaf_ttl, ..self.roots.leaf_lifetimes() });
        Ok(Outcome::Done)
    }

    /// Returns the time by which every existing leaf has expired. It is exact if the issuance log has all of them.
    fn last_expiry_of_any_leaf(&self) -> Timestamp {
        if self.federation.datacenters().next().is_some() || self.roots.has_unlogged_roots() {
            return self.roots.latest_leaf_expiry(self.now());
        }

        let expiries = self.issuance.issuers().map(|issuer| self.issuance.log().counts(&issuer.id).last_not_after);
        expiries.fold(self.roots.leaf_lifetimes().earlier_leaves_expire_at, Timestamp::max)
    }
}
