//! The CAs of other meshes, as their proxies call them: each proxy is who Kubernetes says that its token is of.

pub mod istio;
pub mod linkerd;

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    id::Digest,
    issuance::{Keeper, Review},
    spiffe::{Identity, Name},
};
use carrack_base::log;
use carrack_daemon::server::{
    context::Context,
    issuance::service::{DnsNames, Granted, IssueError, IssueRequest, Issued},
};
use carrack_integrations::auth::kubernetes::{
    TOKEN_BYTES_MAX, Trouble, account::Account, mesh::Mesh, settings::Settings,
};
use sha2::{Digest as _, Sha256};
use tokio::time::Instant;

/// How long a server that has just started may take to hear what was decided while it was off.
const CAUGHT_UP_WITHIN: Duration = Duration::from_secs(7);

/// Knows the proxies of one mesh.
struct Reviewer {
    context: Arc<Context>,
    mesh: Arc<Mesh>,
    /// For whom Kubernetes makes the tokens of these proxies. One for another audience proves nothing here.
    audience: &'static str,
}

/// Whose token was shown, and by whose word.
struct Reviewed {
    method: Name,
    account: Account,
}

/// Why a token proves nothing.
enum Refusal {
    /// It is not what it should be.
    Token(String),
    /// Somebody else must do something first.
    Unavailable(String),
}

impl Reviewer {
    async fn review(&self, token: &str) -> Result<Reviewed, Refusal> {
        if token.len() > TOKEN_BYTES_MAX {
            return Err(Refusal::Token(format!("it has more than {TOKEN_BYTES_MAX} bytes")));
        }
        let caught_up = self.context.catch_up(Instant::now() + CAUGHT_UP_WITHIN).await;
        caught_up.map_err(|error| Refusal::Unavailable(error.to_string()))?;
        let method = self.mesh.method(&self.context.replica.state().state).cloned().map_err(Refusal::Unavailable)?;
        let settings = Settings::stored(&method.config).map_err(Refusal::Unavailable)?;
        let settings = Settings { audiences: vec![self.audience.into()], ..settings };
        let name = &method.name;
        let reviewed = match self.context.kubernetes.prove(name, &settings, token).await {
            Ok(proven) => Ok(Reviewed { method: name.clone(), account: proven.account }),
            Err(Trouble::Shown(why)) => Err(Refusal::Token(why)),
            Err(trouble @ (Trouble::Reviewer(_) | Trouble::Away(_) | Trouble::Busy)) => {
                let culprit =
                    if matches!(trouble, Trouble::Reviewer(_)) { "its reviewer token" } else { "the API server" };
                let text =
                    format!("the auth method `{name}` cannot verify this token with Kubernetes: {culprit}: {trouble}");
                log::warn!("{text}");
                // Overload is temporary and does not indicate a broken auth method.
                if trouble != Trouble::Busy {
                    self.mesh.record_review(&method, Some(text.clone()));
                }
                return Err(Refusal::Unavailable(text));
            }
        };
        self.mesh.record_review(&method, None);
        reviewed
    }

    async fn issue(
        &self,
        reviewed: &Reviewed,
        identity: Identity,
        csr: Vec<u8>,
        life: Option<Duration>,
    ) -> Result<Issued, IssueError> {
        let Account { namespace, name, uid } = &reviewed.account;
        let digest = Digest(Sha256::digest(format!("{namespace}/{name}/{uid}")).into());
        let review = Review { method: reviewed.method.clone(), digest };
        let granted = Granted::Reviewed(Arc::new(review), identity);
        let keeper = Keeper::Server(self.context.identity.node);
        // The slot is that of the key: a proxy that keeps its key has one leaf.
        let issued = self
            .context
            .desk
            .issue(IssueRequest { csr, granted, keeper, slot: None, ttl: life, dns_names: DnsNames::AsAsked })
            .await?;
        let issuance = &issued.issuance;
        log::info!(identity = %issuance.identity, until = %issuance.not_after, "a proxy is certified");
        Ok(issued)
    }
}
