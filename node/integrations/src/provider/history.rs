//! The history of a datacenter's roots. Providers that can adopt an existing CA instead of generating a key consult it.

use carrack_authority::{
    State,
    id::KeyId,
    roots::{
        root::NewRoot,
        rotation::{RotationCause, RotationEnd},
    },
    x509::CertificateFacts,
};

/// How a rotation treats a CA that an operator has put into the provider.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Adoption {
    /// Adopt the CA, and fail if it is unusable. Generate a key if there is no CA to adopt.
    #[default]
    Preferred,
    /// Adopt the CA or fail. Never generate a key.
    Required,
    /// Adopt the CA if it is usable, and otherwise generate a key. Used when no operator is present to see an error.
    Optional,
}

/// Decides which existing CAs may become the next root.
#[derive(Clone, Debug, Default)]
pub struct RootHistory {
    pub active: Option<NewRoot>,
    /// How to treat an existing CA.
    pub adoption: Adoption,
    /// Whether a self-signed root may replace a root that the operator's company CA has signed.
    pub allows_self_signed: bool,
    state: State,
}

impl RootHistory {
    /// Reads the root history from the state. The cause of the rotation in progress, if any, sets the adoption policy.
    pub fn new(state: &State) -> Self {
        let cause = state.roots().rotation().map(|rotation| rotation.cause);
        Self {
            active: state.roots().mesh().active().map(|root| root.material.clone()),
            adoption: match cause {
                None | Some(RotationCause::Operator | RotationCause::Configuration) => Adoption::Preferred,
                Some(RotationCause::FollowsProvider) => Adoption::Required,
                Some(_) => Adoption::Optional,
            },
            // The stored rotation does not record `AllowSelfSigned`, so the API checks it before an operator's rotation
            // starts.
            allows_self_signed: matches!(cause, Some(RotationCause::Operator | RotationCause::Compromise)),
            state: state.clone(),
        }
    }

    /// Returns whether the key of this CA was revoked or tainted.
    pub fn is_banned(&self, ca: &CertificateFacts) -> bool {
        self.state.roots().is_root_key_banned(&ca.public_key.id)
    }

    /// Returns whether this CA was once the active root and must not be adopted again, even if it is no longer in the
    /// trust bundle.
    pub fn is_former_root(&self, ca: &CertificateFacts) -> bool {
        let id = root_id(ca);
        let rolled_back = self.state.roots().last_rolled_back().filter(|last| last.end == RotationEnd::RolledBack);

        self.is_banned(ca) || rolled_back.is_some_and(|last| last.rotation.root == Some(id))
    }
}

/// Returns the ID that this CA would have as a root.
pub(super) fn root_id(ca: &CertificateFacts) -> KeyId {
    ca.key_id.unwrap_or(ca.public_key.id)
}
