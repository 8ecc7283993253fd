//! Limits how much of one server's resource pod agents can hold at a time. A pod cannot exhaust its Kubernetes
//! namespace's share, a namespace cannot exhaust that of all pods, and the rest stays available to the hosts' agents.

use std::{fmt, sync::Arc};

use carrack_authority::cluster::agent::ProvenPod;
use carrack_base::limits::{CounterPermit, KeyedCounter, LimitReached};

#[derive(Clone, Copy)]
pub struct PodLimits {
    /// The name of the resource, in the plural.
    pub resource: &'static str,
    pub per_pod: usize,
    pub per_namespace: usize,
    pub total: usize,
}

/// The pod agents' current use of one resource.
pub struct PodQuota {
    limits: PodLimits,
    usage: KeyedCounter<QuotaScope>,
}

/// One unit of a [`PodQuota`], which is returned on drop.
pub struct PodPermit {
    _permit: CounterPermit<QuotaScope>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("this server allows at most {limit} {resource} at a time for {scope}; try again later")]
pub struct PodQuotaExceeded {
    resource: &'static str,
    scope: QuotaScope,
    limit: usize,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum QuotaScope {
    Pod { uid: String },
    Namespace(String),
    AllPods,
}

impl PodQuota {
    pub fn new(limits: PodLimits) -> Self {
        Self { limits, usage: KeyedCounter::default() }
    }

    /// Takes one unit for the agent of `pod`. An agent without a pod needs no permit.
    pub fn try_acquire(&self, pod: Option<&Arc<ProvenPod>>) -> Result<Option<PodPermit>, PodQuotaExceeded> {
        let Some(pod) = pod else { return Ok(None) };
        let PodLimits { resource, per_pod, per_namespace, total } = self.limits;

        let limits = [
            (QuotaScope::Pod { uid: pod.uid.clone() }, per_pod),
            (QuotaScope::Namespace(pod.namespace.clone()), per_namespace),
            (QuotaScope::AllPods, total),
        ];
        match self.usage.try_acquire(&limits) {
            Ok(permit) => Ok(Some(PodPermit { _permit: permit })),
            Err(LimitReached { key, limit }) => Err(PodQuotaExceeded { resource, scope: key, limit }),
        }
    }
}

impl fmt::Display for QuotaScope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Pod { .. } => f.write_str("one pod agent"),
            Self::Namespace(name) => write!(f, "the pod agents of the Kubernetes namespace `{name}`"),
            Self::AllPods => f.write_str("all pod agents"),
        }
    }
}

impl From<PodQuotaExceeded> for tonic::Status {
    fn from(error: PodQuotaExceeded) -> Self {
        Self::resource_exhausted(error.to_string())
    }
}

#[cfg(test)]
mod tests {
    use carrack_authority::spiffe::Name;

    use super::*;

    #[test]
    fn a_full_scope_leaves_room_for_the_others_and_permits_leave_no_entries() {
        let quota = PodQuota::new(PodLimits { resource: "streams", per_pod: 1, per_namespace: 2, total: 3 });
        let acquire = |namespace: &str, uid: &str| {
            let method = Name::parse("auth method", "k8s").unwrap();
            let pod = ProvenPod { method, namespace: namespace.into(), name: "web".into(), uid: uid.into() };
            quota.try_acquire(Some(&Arc::new(pod)))
        };

        let requests = [("shop", "a"), ("shop", "a"), ("shop", "b"), ("shop", "c"), ("bank", "d"), ("bank", "e")];
        let results = requests.map(|(namespace, uid)| acquire(namespace, uid));
        let reached_limits = results.each_ref().map(|result| result.as_ref().err().map(|error| error.limit));
        assert_eq!(reached_limits, [None, Some(1), None, Some(2), None, Some(3)]);
        assert!(quota.try_acquire(None).is_ok());

        drop(results);
        assert!(quota.usage.is_empty());
    }
}
