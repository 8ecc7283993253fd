//! Selects the auth method that reviews the tokens of Linkerd or Istio proxies, and reports problems that prevent those
//! proxies from getting certificates.

mod failures;

use std::{collections::BTreeSet, sync::Arc};

use carrack_authority::{
    State,
    access::login::{AuthMethod, KUBERNETES},
    id::Revision,
    issuance::Grant,
    roots::mesh::MeshKind,
    spiffe::Name,
};
use parking_lot::Mutex;
use tokio::time::Instant;

use self::failures::RecentFailures;

/// The reason why a mesh has no usable auth method.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum MeshMethodError {
    #[error("there is no auth method of the type kubernetes; {}", create_advice("k8s"))]
    NoDefault,
    #[error(
        "{setting} names the auth method `{name}`, which has the type {kind}; set it to a method of the type \
         kubernetes"
    )]
    WrongType { setting: &'static str, name: Name, kind: String },
    #[error("{setting} names the auth method `{name}`, which does not exist; {}", create_advice(.name.as_str()))]
    NotFound { setting: &'static str, name: Name },
}

fn create_advice(name: &str) -> String {
    format!("create it with `carrack acl auth-method create --type kubernetes --name {name}`")
}

/// The meshes for which this server has a listener.
#[derive(Default)]
pub struct Meshes {
    pub linkerd: Option<Arc<Mesh>>,
    pub istio: Option<Arc<Mesh>>,
}

impl Meshes {
    pub fn enabled(&self) -> impl Iterator<Item = &Arc<Mesh>> {
        self.linkerd.iter().chain(&self.istio)
    }
}

/// A service mesh whose proxies authenticate with their pod's token.
pub struct Mesh {
    kind: MeshKind,
    /// The name of the server setting that selects this mesh's auth method.
    setting: &'static str,
    configured_method: Option<Name>,
    /// The error of the latest TokenReview, with the revision of the auth method that it used.
    review_failure: Mutex<Option<(Revision, String)>>,
    recent: Mutex<RecentFailures>,
}

impl Mesh {
    pub fn linkerd(configured_method: Option<Name>) -> Self {
        Self {
            kind: MeshKind::Linkerd,
            setting: "linkerd.auth_method",
            configured_method,
            recent: Mutex::default(),
            review_failure: Mutex::default(),
        }
    }

    pub fn istio(configured_method: Option<Name>) -> Self {
        Self {
            kind: MeshKind::Istio,
            setting: "istio.auth_method",
            configured_method,
            recent: Mutex::default(),
            review_failure: Mutex::default(),
        }
    }

    /// Returns the configured auth method. The default is the oldest `kubernetes` method, so that creating another
    /// method does not change the selection.
    pub fn method<'a>(&self, state: &'a State) -> Result<&'a Arc<AuthMethod>, MeshMethodError> {
        let setting = self.setting;

        let Some(name) = &self.configured_method else {
            let oldest = kubernetes_methods(state).min_by_key(|method| method.created);
            return oldest.ok_or(MeshMethodError::NoDefault);
        };

        match state.access().logins().method(name) {
            Some(method) if method.kind == KUBERNETES => Ok(method),
            Some(method) => Err(MeshMethodError::WrongType { setting, name: name.clone(), kind: method.kind.clone() }),
            None => Err(MeshMethodError::NotFound { setting, name: name.clone() }),
        }
    }

    /// Records whether the TokenReview of a proxy's token completed. A review that rejects the token does not count as
    /// a failure.
    pub fn record_review(&self, method: &AuthMethod, failure: Option<String>) {
        *self.review_failure.lock() = failure.map(|text| (method.modified, text));
    }

    pub fn record_success(&self) {
        self.recent.lock().record_success(Instant::now());
    }

    /// Records that the request of an authenticated proxy was refused because of its content.
    pub fn record_refusal(&self, cause: &str) {
        self.recent.lock().record_refusal(cause, Instant::now());
    }

    pub fn record_failed_handshake(&self, cause: &str) {
        self.recent.lock().record_failed_handshake(cause, Instant::now());
    }

    /// Returns a problem if the mesh's requests keep failing.
    pub fn failures(&self) -> Option<String> {
        let cause = self.recent.lock().describe(Instant::now())?;
        Some(format!("{} proxies cannot get certificates: {cause}", self.kind))
    }

    /// Returns a warning if the mesh has no configured auth method and several candidates exist. It is shown to an
    /// operator who creates or updates an auth method.
    pub fn ambiguity_warning(&self, state: &State) -> Option<String> {
        let is_ambiguous = self.configured_method.is_none() && kubernetes_methods(state).count() > 1;
        let method = self.method(state).ok().filter(|_| is_ambiguous)?;

        Some(format!(
            "there are several auth methods of the type kubernetes, and {} proxies use only the oldest, `{}`; set \
             {} on every server to choose one explicitly",
            self.kind, method.name, self.setting
        ))
    }

    /// Returns the reason why proxies cannot get certificates from this server, if there is one.
    pub fn problem(&self, state: &State) -> Option<String> {
        let cause = match self.method(state) {
            Ok(method) => self.failure_of(method).or_else(|| self.method_change(state, &method.name))?,
            Err(error) => error.to_string(),
        };
        Some(format!("{} proxies cannot get certificates: {cause}", self.kind))
    }

    fn failure_of(&self, method: &AuthMethod) -> Option<String> {
        let failure = self.review_failure.lock().clone();
        failure.filter(|(revision, _)| *revision == method.modified).map(|(_, text)| text)
    }

    /// Detects that the default auth method now belongs to another Kubernetes cluster, because the oldest method was
    /// deleted.
    ///
    /// The check uses the issuance log, so it survives restarts. A review's digest covers the service account's UID, so
    /// two methods that reviewed the same account belong to the same cluster.
    fn method_change(&self, state: &State, current: &Name) -> Option<String> {
        let is_other_method = |grant: &Grant| matches!(grant, Grant::Review(review) if review.method != *current);
        if self.configured_method.is_some() || !state.issuance().log().grants().any(is_other_method) {
            return None;
        }

        let reviews = || {
            state.issuance().log().of_mesh(self.kind).filter_map(|record| match &*record.issuance.grant {
                Grant::Review(review) => Some(review),
                _ => None,
            })
        };
        let former = &reviews().rfind(|review| review.method != *current)?.method;

        let accounts: BTreeSet<_> =
            reviews().filter(|review| review.method == *former).map(|review| review.digest).collect();
        let is_same_cluster = reviews().any(|review| review.method == *current && accounts.contains(&review.digest));

        (!is_same_cluster).then(|| {
            format!(
                "proxy certificates were previously issued through the auth method `{former}`, but the default \
                 (oldest) method is now `{current}`, which may belong to another Kubernetes cluster; set {} on \
                 every server to the correct method, and recreate that method if it was deleted",
                self.setting
            )
        })
    }
}

fn kubernetes_methods(state: &State) -> impl Iterator<Item = &Arc<AuthMethod>> {
    state.access().logins().methods().filter(|method| method.kind == KUBERNETES)
}
