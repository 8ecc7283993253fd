//! Applies changes to the CA configuration and the rotation schedule. Both are updated in one compare-and-set
//! operation, which also starts any root rotation that the change requires.

use std::{sync::Arc, time::Duration};

use super::RootsState;
use crate::{
    id::Revision,
    key::KeyKind,
    outcome::{Outcome, Rejection, WatchKey},
    roots::{
        ca_config::{CaConfig, LeafLifetimes, StoredCaConfig, WRITTEN_BYTES_MAX, WrittenCaConfig},
        rotation::{ROTATION_PERIOD_LEAVES_MIN, ROTATION_PERIOD_MAX, RotationRequest},
    },
    state::{ApplyContext, ClusterState, IssuanceState, check},
    time::{Timestamp, format_go_duration},
};

impl RootsState {
    pub const fn ca_config(&self) -> &StoredCaConfig {
        &self.config
    }

    /// Returns the interval between a root's activation and the next scheduled rotation, or `None` if rotations are
    /// only started manually.
    pub const fn rotation_period(&self) -> Option<Duration> {
        self.rotation_period
    }

    /// Returns the configuration keys as the client wrote them, or `None` if they no longer match the effective
    /// configuration.
    pub fn written_ca_config(&self) -> Option<&str> {
        let written = self.written_config.as_ref()?;
        let is_current = written.config == self.config.config && written.rotation_period == self.rotation_period;
        is_current.then_some(written.keys.as_str())
    }

    pub(in crate::state) fn set_rotation_period(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        period: Option<Duration>,
    ) -> Result<Outcome, Rejection> {
        cluster.require_primary("the CA configuration")?;
        check_rotation_period(period, self.config.config.leaf_ttl)?;

        self.put_rotation_period(change, period);
        Ok(Outcome::Done)
    }

    pub(super) fn put_rotation_period(&mut self, change: &mut ApplyContext, period: Option<Duration>) {
        if self.rotation_period != period {
            self.rotation_period = period;
            change.touch(WatchKey::Rotation);
            // `RotationPeriod` is part of the CA configuration, which has a single revision for compare-and-set.
            self.touch_ca_config(change);
        }
    }

    pub(in crate::state) fn describe_ca_config(
        &mut self,
        cluster: &ClusterState,
        expected: Revision,
        keys: &str,
    ) -> Result<Outcome, Rejection> {
        cluster.require_primary("the CA configuration")?;
        check::unchanged("CA configuration", expected, self.config.modified)?;
        check::text("the submitted text of the CA configuration", keys, WRITTEN_BYTES_MAX)?;

        let written =
            WrittenCaConfig { keys: keys.into(), config: self.config.config, rotation_period: self.rotation_period };
        self.written_config = Some(Arc::new(written));
        Ok(Outcome::Done)
    }

    fn touch_ca_config(&mut self, change: &mut ApplyContext) {
        self.config.modified = change.revision();
        change.touch(WatchKey::CaConfig);
    }

    pub(in crate::state) fn set_ca_config(
        &mut self,
        change: &mut ApplyContext,
        cluster: &ClusterState,
        issuance: &IssuanceState,
        expected: Revision,
        (config, period): (&CaConfig, Option<Duration>),
        rotation: Option<&RotationRequest>,
    ) -> Result<Outcome, Rejection> {
        cluster.require_primary("the CA configuration")?;
        if self.config.config == *config && self.rotation_period == period && rotation.is_none() {
            return Ok(Outcome::Done);
        }

        check::unchanged("CA configuration", expected, self.config.modified)?;
        config.validate().map_err(Rejection::BadCaConfig)?;
        check_rotation_period(period, config.leaf_ttl)?;

        let kind = rotation.map_or(self.config.config.key_kind, |request| request.source.key_kind());
        if config.key_kind != kind {
            let reason = format!(
                "the root's key type is {kind}, and the change to the CA configuration includes no rotation to a \
                 root of the requested type"
            );
            return Err(check::invalid(format!("key type {}", config.key_kind), reason));
        }

        if let Some(request) = rotation {
            self.start_rotation(change, cluster, issuance, request)?;
        }
        self.put_ca_config(change, *config);
        self.put_rotation_period(change, period);
        Ok(Outcome::Done)
    }

    pub(in crate::state) fn put_ca_config(&mut self, change: &mut ApplyContext, config: CaConfig) {
        if self.config.config != config {
            self.config.config = config;
            self.touch_ca_config(change);
        }
    }

    /// Sets `PrivateKeyType`, which tracks the key type of the active root or of the root being rotated to.
    pub(in crate::state) fn put_key_kind(&mut self, change: &mut ApplyContext, key_kind: KeyKind) {
        self.put_ca_config(change, CaConfig { key_kind, ..self.config.config });
    }

    pub const fn leaf_lifetimes(&self) -> LeafLifetimes {
        self.leaf_lifetimes
    }

    pub(in crate::state) fn put_leaf_lifetimes(&mut self, change: &mut ApplyContext, lifetimes: LeafLifetimes) {
        if self.leaf_lifetimes.default != lifetimes.default {
            self.written_config = None;
        }
        if self.leaf_lifetimes != lifetimes {
            self.leaf_lifetimes = lifetimes;
            self.touch_ca_config(change);
        }
    }

    /// Returns the lifetime of login tokens, and of the leaves of identities that have no lifetime of their own.
    pub fn default_leaf_ttl(&self) -> Duration {
        self.leaf_lifetimes.default.unwrap_or(Duration::MAX).min(self.leaf_ttl())
    }

    /// Returns the latest possible expiry of a leaf that was issued by `now`.
    pub fn latest_leaf_expiry(&self, now: Timestamp) -> Timestamp {
        now.plus(self.leaf_ttl()).max(self.leaf_lifetimes.earlier_leaves_expire_at)
    }

    pub(in crate::state) fn has_unlogged_roots(&self) -> bool {
        !self.unlogged_roots.is_empty()
    }

    /// Returns `LeafCertTTL`.
    pub(in crate::state) const fn leaf_ttl(&self) -> Duration {
        self.config.config.leaf_ttl
    }
}

fn check_rotation_period(period: Option<Duration>, leaf_ttl: Duration) -> Result<(), Rejection> {
    let Some(period) = period else { return Ok(()) };
    let minimum = leaf_ttl.saturating_mul(ROTATION_PERIOD_LEAVES_MIN);
    if (minimum..=ROTATION_PERIOD_MAX).contains(&period) {
        return Ok(());
    }

    let bound = if period < minimum {
        format!(
            "too short: the minimum is {} ({ROTATION_PERIOD_LEAVES_MIN} * LeafCertTTL)",
            format_go_duration(minimum)
        )
    } else {
        format!("too long: the maximum is {}", format_go_duration(ROTATION_PERIOD_MAX))
    };
    let reason = format!(
        "the period is {bound}; choose another period, or disable scheduled rotation with `carrack ca schedule \
         off`"
    );
    Err(check::invalid(format!("a RotationPeriod of {}", format_go_duration(period)), reason))
}
