//! Determines whether a verifier may subscribe to CRLs, and which changes its subscription rules out.

use crate::{
    outcome::Rejection,
    plan::crl::first_subscription_gap,
    revocation::crl::subscriber::{
        SUBSCRIBERS_MAX, SUBSCRIBERS_PER_AGENT_MAX, SUBSCRIBERS_PER_NAMESPACE_MAX, Subscriber, SubscriberId,
    },
    roots::party::ProgramToken,
    state::{
        State, check,
        replay::{CRLS, TENANT_SHARES},
        revocation::crl_subscribers::check_subscriber_id,
    },
};

impl State {
    /// Returns whether a rotation must choose a root that can sign a CRL. An emergency takes precedence.
    pub fn next_root_needs_crl(&self) -> bool {
        self.revocation.has_crl_subscribers(&self.cluster) && !self.is_active_root_unusable()
    }

    /// Rejects a change that adds certificates without a CRL, if a subscriber would reject them.
    pub fn require_no_crl_subscribers(&self, what: &str, cause: &str) -> Result<(), Rejection> {
        if !self.revocation.has_crl_subscribers(&self.cluster) {
            return Ok(());
        }

        let reason = format!(
            "{cause}, so the verifiers that enforce CRLs would reject valid certificates; `carrack ca crl-subscribers` \
             lists those verifiers"
        );
        Err(check::invalid(what, reason))
    }

    /// Returns the record that a subscriber's report produces, or `None` if the report changes nothing.
    pub fn updated_subscriber(
        &self,
        report: &Subscriber,
        token: Option<ProgramToken>,
    ) -> Result<Option<Subscriber>, Rejection> {
        self.cluster.require(CRLS)?;
        check_subscriber_id(&report.id)?;

        let mut updated = Subscriber {
            id: report.id.clone(),
            // A later revision comes from log entries that a restore has lost.
            acknowledged: Some(report.acknowledged)
                .filter(|revision| *revision <= self.revisions.crl_revision())
                .unwrap_or_default(),
            expires_at: report.expires_at.min(self.now().plus(self.roots.leaf_ttl())),
            subscribed_at: self.now(),
        };

        let subscribers = &self.revocation.crls().subscribers;
        if let Some(known) = subscribers.find(&report.id) {
            updated.acknowledged = updated.acknowledged.max(known.acknowledged);
            updated.expires_at = updated.expires_at.max(known.expires_at);
            updated.subscribed_at = known.subscribed_at;
            return Ok(Some(updated).filter(|updated| updated != known));
        }

        let refused = |reason: String| Err(check::invalid("the CRL subscription", reason));
        if updated.expires_at <= self.now() {
            return refused("the verifier's own certificate has expired".into());
        }
        if let Some(gap) = first_subscription_gap(self) {
            return refused(gap.to_string());
        }

        self.check_subscriber_capacity(&report.id, token)?;
        Ok(Some(updated))
    }

    fn check_subscriber_capacity(&self, id: &SubscriberId, token: Option<ProgramToken>) -> Result<(), Rejection> {
        let subscribers = &self.revocation.crls().subscribers;
        if !id.has_agent() && self.cluster.supports(TENANT_SHARES) {
            check::has_capacity("CRL subscribers", subscribers.count(), SUBSCRIBERS_MAX)?;
            return subscribers.programs.check("CRL subscribers", id, token);
        }

        let (owner, owner_max, total_max) = if id.has_agent() {
            ("CRL subscribers of one agent", SUBSCRIBERS_PER_AGENT_MAX, SUBSCRIBERS_MAX)
        } else {
            ("CRL subscribers of one namespace", SUBSCRIBERS_PER_NAMESPACE_MAX, SUBSCRIBERS_MAX / 2)
        };
        check::has_capacity("CRL subscribers", subscribers.count(), total_max)?;
        check::has_capacity(owner, subscribers.with_owner_of(id).count(), owner_max)
    }
}
