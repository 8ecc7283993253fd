//! Decides when a set of CRLs is complete, and when a new issuer or root may sign without cutting off a subscriber.

use std::{collections::BTreeSet, fmt, sync::Arc, time::Duration};

use super::{renew::issuer_renewal_time, sign_crl::is_withdrawn};
use crate::{
    State,
    crl::{
        CrlGap, CrlRecord, CrlReport, WITHDRAWN_SERIALS_MAX,
        subscriber::{Subscriber, SubscriberList},
    },
    federation::Table,
    id::{KeyId, NodeId, Revision},
    issuer::{Issuer, IssuerPhase},
    root::{Root, RootPhase},
    rotation::{CLOCK_SKEW, Rotation},
    spiffe::Name,
    time::Timestamp,
};

/// The longest time that a new issuer waits for subscribers while its server cannot sign.
pub const NEW_ISSUER_WAIT: Duration = Duration::from_secs(3600);
/// The longest time that a new issuer waits for subscribers while its predecessor still signs.
pub const RENEWED_ISSUER_WAIT: Duration = Duration::from_secs(24 * 3600);

/// Returns whether the list of datacenters is complete. A new or reattached secondary knows only the primary.
pub(crate) fn knows_datacenters(state: &State) -> bool {
    state.cluster().primary().is_none()
        || state.federation().replication_progress(Table::Datacenters).heard_at != Timestamp::EPOCH
}

/// Returns a reason why a verifier with this datacenter's CRLs could reject a valid certificate.
pub fn gap(state: &State) -> Option<CrlGap> {
    let roots = state.roots().mesh().bundle();
    let Some(own) = state.cluster().identity().filter(|_| !roots.is_empty() && knows_datacenters(state)) else {
        return Some(CrlGap::NotInitialized);
    };
    if let Some(other) =
        state.federation().datacenters().find(|other| state.revocation().crls().report_of(&other.name).is_none())
    {
        return Some(CrlGap::NoReport(other.name.clone()));
    }
    let reports = Vec::from_iter(
        state
            .federation()
            .datacenters()
            .filter_map(|it| Some((&it.name, state.revocation().crls().report_of(&it.name)?))),
    );
    if has_consul_certificates(state) || reports.iter().any(|(_, report)| report.has_consul_certificates) {
        return Some(CrlGap::Consul);
    }
    let remote = reports.iter().flat_map(|(name, report)| report.issuers.iter().map(|(id, root)| (*name, *id, *root)));
    let mut issuers = issuers_in_use(state).map(|issuer| (&own.datacenter, issuer.id, issuer.root)).chain(remote);
    let missing = issuers.find(|(_, id, root)| {
        state.revocation().crls().find(id).is_none()
            && state.revocation().revoked_issuers().find(id).is_none()
            && !state.revocation().was_root_revoked(root)
    });
    let mut used_roots = roots.iter().filter(|root| root.phase != RootPhase::Prepared);
    let missing = missing.map(|(name, issuer, _)| CrlGap::Issuer { issuer, datacenter: name.clone() });
    used_roots.find_map(|root| root_gap(state, root)).or(missing)
}

/// Returns the reason to refuse a subscriber while no verifier in this datacenter enforces CRLs. The issuers under a
/// prepared root may not have waited for any subscriber, so that root needs its CRL too.
pub(crate) fn first_subscription_gap(state: &State) -> Option<CrlGap> {
    if state.revocation().crls().is_started() {
        return None;
    }
    gap(state).or_else(|| state.roots().mesh().bundle().iter().find_map(|root| root_gap(state, root)))
}

/// Returns the reason why this datacenter's subscribers may not enforce CRLs yet.
pub fn start_gap(state: &State) -> Option<CrlGap> {
    let own = state.cluster().identity().filter(|_| !state.revocation().crls().is_started())?;
    first_subscription_gap(state).or_else(|| {
        let confirmed = |name| state.revocation().crls().report_of(name)?.confirmed.get(&own.datacenter).copied();
        let since = state.revocation().crls().delivery.subscribed_since;
        let unconfirmed =
            state.federation().datacenters().find(|other| since.is_none() || confirmed(&other.name) != since);
        unconfirmed.map(|other| CrlGap::Unconfirmed(other.name.clone()))
    })
}

fn root_gap(state: &State, root: &Root) -> Option<CrlGap> {
    let id = root.made.id;
    let Some(record) = state.revocation().crls().find(&id) else {
        return (root.made.not_after > state.now()).then_some(CrlGap::Root(id));
    };
    let until = record.crl.this_update.plus(CLOCK_SKEW);
    (until > state.cluster().clock().to_wall_time(state.now())).then_some(CrlGap::RootNotValidYet { root: id, until })
}

fn has_consul_certificates(state: &State) -> bool {
    state.roots().mesh().bundle().iter().any(|root| state.access().consul_dependency(root, state.now()).is_some())
}

fn may_sign(state: &State, issuer: &Issuer) -> bool {
    issuer.phase == IssuerPhase::Live && !state.revocation().crls().is_pending(&issuer.id)
}

fn issuers_in_use(state: &State) -> impl Iterator<Item = &Issuer> {
    let is_used = |issuer: &Issuer| may_sign(state, issuer) || state.issuance().log().counts(&issuer.id).unexpired > 0;
    state
        .issuance()
        .issuers()
        .map(|issuer| &**issuer)
        .filter(move |issuer| issuer.not_after > state.now() && is_used(issuer))
}

/// Returns whether every subscriber of this datacenter has loaded a CRL of `signer`.
fn is_delivered_locally(state: &State, signer: &KeyId) -> bool {
    let crls = state.revocation().crls();
    crls.find(signer).is_some_and(|it| !crls.is_started() || crls.subscribers().behind(it.created).next().is_none())
}

fn is_delivered(state: &State, signer: &KeyId) -> bool {
    is_delivered_locally(state, signer)
        && state.revocation().subscribed_datacenters(state.cluster()).all(|(_, it)| it.delivered.contains(signer))
}

/// Returns whether every reachable server has an issuer under `root` that may sign.
fn is_ready(state: &State, root: &KeyId, absent: &BTreeSet<NodeId>) -> bool {
    let can_sign =
        |node| state.issuance().issuers().any(|it| it.node == node && it.root == *root && may_sign(state, it));
    state.cluster().members().all(|member| absent.contains(&member.node) || can_sign(member.node))
}

/// Returns this datacenter's report. `absent` holds the servers that have not responded to the leader for a while.
pub fn own_report(state: &State, now: Timestamp, absent: &BTreeSet<NodeId>) -> CrlReport {
    let subscribed_since = state.revocation().crls().delivery.subscribed_since;
    let signers = state.revocation().crls().by_signer.keys().filter(|_| subscribed_since.is_some());
    let confirmed = state
        .revocation()
        .subscribed_datacenters(state.cluster())
        .filter_map(|(name, it)| Some((name.clone(), it.subscribed_since?)));
    let roots = state.roots().mesh().bundle();
    let prepared = roots
        .iter()
        .filter(|root| root.phase == RootPhase::Prepared && state.revocation().has_crl_subscribers(state.cluster()));
    let revoked = state
        .revocation()
        .has_crl_subscribers(state.cluster())
        .then(|| state.issuance().log().revoked().rev())
        .into_iter()
        .flatten();
    let withdrawn = revoked.map(|record| &record.issuance).filter(|leaf| is_withdrawn(state, &leaf.issuer));
    CrlReport {
        subscribed_since,
        confirmed: confirmed.collect(),
        issuers: issuers_in_use(state).map(|issuer| (issuer.id, issuer.root)).collect(),
        has_consul_certificates: has_consul_certificates(state),
        delivered: signers.filter(|signer| is_delivered_locally(state, signer)).copied().collect(),
        ready_roots: prepared.map(|root| root.made.id).filter(|root| is_ready(state, root, absent)).collect(),
        late: state.revocation().crls().late_subscribers(now),
        withdrawn_serials: withdrawn.map(|leaf| leaf.serial).take(WITHDRAWN_SERIALS_MAX).collect(),
    }
}

/// The reason why a pending issuer may start to sign.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Release {
    /// Every subscriber has loaded the CRLs of the issuer and its root.
    Delivered,
    /// Waiting would stop issuance for every service of the datacenter.
    NoOtherIssuer,
    DeadlinePassed,
}

/// Returns the pending issuers that may sign now.
pub fn releases(state: &State, now: Timestamp, absent: &BTreeSet<NodeId>) -> Vec<(KeyId, Release)> {
    let pending = state.revocation().crls().delivery.pending_issuers.iter();
    pending
        .filter_map(|(id, since)| Some((*id, release(state, state.issuance().issuer(id)?, *since, now, absent)?)))
        .collect()
}

fn release(
    state: &State,
    new: &Issuer,
    since: Timestamp,
    now: Timestamp,
    absent: &BTreeSet<NodeId>,
) -> Option<Release> {
    let root = state.roots().mesh().find(&new.root)?;
    let has_crls = is_delivered(state, &new.id) && is_delivered(state, &new.root) && root_gap(state, root).is_none();
    if has_crls || !state.revocation().has_crl_subscribers(state.cluster()) {
        return Some(Release::Delivered);
    }
    // Under a prepared root, the rotation's deadline applies.
    if root.phase != RootPhase::Active {
        return None;
    }
    let is_usable = |old: &Issuer| {
        let needed_until = now.plus(state.roots().ca_config().config.leaf_ttl).min(new.not_after);
        // A server replaces an issuer early only if it cannot sign with it, for example because the key is lost.
        let is_abandoned = issuer_renewal_time(old) > now
            && state
                .issuance()
                .issuers()
                .any(|it| (it.node, it.root) == (old.node, old.root) && state.revocation().crls().is_pending(&it.id));
        may_sign(state, old) && !absent.contains(&old.node) && old.not_after >= needed_until && !is_abandoned
    };
    let signers =
        Vec::from_iter(state.issuance().issuers().filter(|it| it.root == new.root && is_usable(it)).map(|it| it.node));
    if signers.is_empty() {
        return Some(Release::NoOtherIssuer);
    }
    let wait = if signers.contains(&new.node) { RENEWED_ISSUER_WAIT } else { NEW_ISSUER_WAIT };
    (state.revocation().crls().find(&new.id).is_some() && since.plus(wait) <= now).then_some(Release::DeadlinePassed)
}

/// The subscribers that have not loaded the CRLs of some signers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct MissingDeliveries {
    pub local: SubscriberList,
    /// The other datacenters that have not confirmed the delivery, each with the late subscribers that it has reported.
    pub remote: Vec<(Name, SubscriberList)>,
}

impl MissingDeliveries {
    /// Finds the subscribers that lack the CRL of `root`, or of an issuer under it.
    pub fn under_root(state: &State, root: &KeyId) -> Self {
        let crls =
            Vec::from_iter(state.revocation().crls().by_signer.values().filter(|record| record.crl.root == *root));
        Self::find(state, &crls, |_| true)
    }

    /// Finds the subscribers that enforce CRLs without that of an issuer that already signs. Those of another
    /// datacenter appear once it has reported them as late.
    pub fn of_signing_issuers(state: &State) -> Self {
        let Some(active) = state.roots().mesh().active() else { return Self::default() };
        let remote =
            state.federation().datacenters().filter_map(|other| state.revocation().crls().report_of(&other.name));
        let issuers = issuers_in_use(state).map(|it| it.id).chain(remote.flat_map(|it| it.issuers.keys().copied()));
        let crls = Vec::from_iter(
            issuers.filter_map(|id| state.revocation().crls().find(&id)).filter(|it| it.crl.root == active.made.id),
        );
        let mut missing = Self::find(state, &crls, |subscriber| subscriber.acknowledged > Revision::default());
        missing.remote.retain(|(_, late)| late.count > 0);
        missing
    }

    fn find(state: &State, crls: &[&Arc<CrlRecord>], select: impl Fn(&Subscriber) -> bool) -> Self {
        let newest = crls.iter().map(|record| record.created).max().unwrap_or_default();
        let lacks_any = |report: &CrlReport| crls.iter().any(|record| !report.delivered.contains(&record.crl.signer));
        let remote = state.revocation().subscribed_datacenters(state.cluster()).filter(|(_, report)| lacks_any(report));
        Self {
            local: state
                .revocation()
                .crls()
                .subscribers()
                .behind(newest)
                .filter(|subscriber| select(subscriber))
                .collect(),
            remote: remote.map(|(name, report)| (name.clone(), report.late.clone())).collect(),
        }
    }

    /// Names the subscribers, or returns `None` if there are none.
    pub fn describe(&self) -> Option<String> {
        let remote = self.remote.iter().map(|(name, late)| match late.count {
            0 => format!("subscribers in datacenter {name}"),
            _ => format!("{late} in datacenter {name}"),
        });
        let all = Vec::from_iter((self.local.count > 0).then(|| self.local.to_string()).into_iter().chain(remote));
        (!all.is_empty()).then(|| all.join("; "))
    }
}

/// The reason why a rotation waits for CRLs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CrlWait {
    /// The new root has no usable CRL. Only an operator can skip this wait, because no subscriber could catch up.
    Root(CrlGap),
    Subscribers {
        missing: MissingDeliveries,
        until: Timestamp,
    },
}

impl fmt::Display for CrlWait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Root(gap) => write!(f, "verifiers enforce CRLs, but {gap}"),
            Self::Subscribers { missing, until } => {
                write!(f, "the CRL subscribers have until {} to load the new CRLs", until.floor_to_second())?;
                missing.describe().map_or(Ok(()), |names| write!(f, "; waiting for {names}"))
            }
        }
    }
}

/// Returns the reason why activating `root` now could cut off a subscriber.
pub(super) fn rotation_wait(
    state: &State,
    now: Timestamp,
    rotation: &Rotation,
    root: &Root,
    absent: &BTreeSet<NodeId>,
) -> Option<CrlWait> {
    let active = state
        .roots()
        .mesh()
        .active()
        .filter(|it| state.revocation().has_crl_subscribers(state.cluster()) && it.made.not_after > now)?;
    // A stolen key must not stay usable because a subscriber is down.
    let has_revoked_issuer = state.revocation().revoked_issuers().all().any(|revoked| revoked.root == active.made.id);
    let is_exposed = state.roots().revoked_root_behind(state.cluster(), &active.made.id).is_some();
    if let Some(gap) = root_gap(state, root) {
        return Some(CrlWait::Root(gap));
    }
    let wait = if has_revoked_issuer || is_exposed { NEW_ISSUER_WAIT } else { Duration::MAX };
    let (id, until) = (&root.made.id, root.phase_since.plus(rotation.ack_timeout.min(wait)));
    let is_ready_in =
        |name| state.revocation().crls().report_of(name).is_some_and(|report| report.ready_roots.contains(id));
    // A datacenter that is ahead of this restored primary accepts no new root before its activation.
    let mut others =
        state.federation().datacenters().filter(|other| state.roots().forgotten_activation(&other.name).is_none());
    let is_ready = is_ready(state, id, absent) && others.all(|other| is_ready_in(&other.name));
    (!is_ready && now < until)
        .then(|| CrlWait::Subscribers { missing: MissingDeliveries::under_root(state, id), until })
}
