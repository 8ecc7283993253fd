//! Supplies the leaves that an agent writes to certificate files. They come from the same cache that serves the agent's
//! API, and are authorized by a token in a file on this host.

use std::{
    io,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use carrack_authority::{id::Serial, key::Der, spiffe::Name};
use carrack_base::{
    file_worker,
    input_file::read_text_blocking,
    leaf_files::{LeafFeed, LeafFileContents, WrittenRoots, clone_key},
};
use tokio::time::{Instant, timeout};
use uuid::Uuid;

use crate::{
    issue_error::IssueError,
    leaf_cache::LeafCache,
    state_cache::{CacheLookupError, StateCache},
};

/// Timeout for receiving the trust bundle after startup, and for receiving a token's permissions.
const SERVER_RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Maximum interval between checks. Each check marks the leaf and the token as still in use.
const CHECK_INTERVAL: Duration = Duration::from_secs(600);
/// Size limit of a token file. A secret has 36 characters; the rest allows for UTF-16 and blank lines.
const TOKEN_BYTES_MAX: usize = 4096;

/// The reason why no leaf is available for the certificate files.
#[derive(Debug, thiserror::Error)]
pub enum FileFeedError {
    #[error("{0}")]
    NotFresh(String),
    #[error("cannot read the token in {}", .0.display())]
    TokenUnreadable(PathBuf, #[source] io::Error),
    #[error("{} does not contain a token; write a token's SecretID to it", .0.display())]
    NoToken(PathBuf),
    #[error("cannot determine the permissions of the token in {}", .0.display())]
    PermissionsUnknown(PathBuf, #[source] CacheLookupError),
    #[error("the token in {} cannot get a certificate for {}: it lacks service:write for that service", .0.display(), .1)]
    NotAuthorized(PathBuf, Name),
    #[error(transparent)]
    Issue(#[from] IssueError),
}

/// A feed of one service's leaf and the trust bundle.
pub struct FileFeed {
    pub service: Name,
    pub token_file: PathBuf,
    pub state_cache: Arc<StateCache>,
    pub leaves: Arc<LeafCache>,
    /// The leaf's serial number and the root certificates that this feed last returned.
    pub last_returned: Option<(Serial, Vec<Der>)>,
}

/// Reads a token's secret. A feed calls this for every request, so that replacing the file replaces the token.
pub fn read_token_file(path: &Path) -> Result<Uuid, FileFeedError> {
    let text = read_text_blocking(path, TOKEN_BYTES_MAX);
    let text = text.map_err(|error| FileFeedError::TokenUnreadable(path.into(), error))?;
    Uuid::try_parse(text.trim()).map_err(|_| FileFeedError::NoToken(path.into()))
}

impl FileFeed {
    async fn token(&self) -> Result<Uuid, FileFeedError> {
        let result = file_worker::run(&self.token_file, |path| Ok(read_token_file(path))).await;
        result.map_err(|error| FileFeedError::TokenUnreadable(self.token_file.clone(), error))?
    }

    /// Returns the roots, waiting until a server has sent them since this agent started.
    async fn roots(&self) -> Result<Vec<Der>, FileFeedError> {
        let mut bundles = self.state_cache.bundles();
        let deadline = Instant::now() + SERVER_RESPONSE_TIMEOUT;
        while let Some(reason) = self.state_cache.stale_reason() {
            if !matches!(tokio::time::timeout_at(deadline, bundles.changed()).await, Ok(Ok(()))) {
                return Err(FileFeedError::NotFresh(reason));
            }
        }

        let bundle = self.state_cache.bundle();
        Ok(bundle.map(|bundle| bundle.anchors().into_iter().cloned().collect()).unwrap_or_default())
    }
}

impl LeafFeed for FileFeed {
    type Error = FileFeedError;

    async fn next(&mut self) -> Result<LeafFileContents, FileFeedError> {
        loop {
            let mut bundles = self.state_cache.bundles();
            let roots = self.roots().await?;

            let secret = self.token().await?;
            let permissions = self.state_cache.permissions(secret, Instant::now() + SERVER_RESPONSE_TIMEOUT).await;
            let permissions =
                permissions.map_err(|error| FileFeedError::PermissionsUnknown(self.token_file.clone(), error))?;
            let service = self.service.within(&permissions.namespace);
            if !permissions.authorizer.service_write(&service) {
                return Err(FileFeedError::NotAuthorized(self.token_file.clone(), service));
            }

            let leaf = self.leaves.leaf(permissions.accessor, &service).await?.leaf;
            let current = Some((leaf.serial, roots));
            if current != self.last_returned {
                self.last_returned = current;
                let roots = self.last_returned.iter().flat_map(|(_, roots)| roots.iter().cloned()).collect();
                let key = clone_key(&leaf.key);
                let not_after = leaf.not_after;
                return Ok(LeafFileContents {
                    key,
                    leaf: leaf.certificate.clone(),
                    chain: leaf.chain.clone(),
                    roots,
                    not_after,
                });
            }

            let deadline = Instant::now() + CHECK_INTERVAL;
            tokio::select! {
                () = self.leaves.wait_newer(permissions.accessor, &service, leaf.index, deadline) => {}
                () = self.state_cache.wait_for_permission_change(secret) => {}
                // Check again after either a change or the timeout.
                changed = timeout(CHECK_INTERVAL, bundles.changed()) => drop(changed),
            }
        }
    }

    async fn next_roots(&mut self, written: &WrittenRoots) -> Result<Vec<Der>, FileFeedError> {
        let mut bundles = self.state_cache.bundles();

        loop {
            if let Some(bundle) = self.state_cache.bundle() {
                let roots: Vec<Der> = bundle.anchors().into_iter().cloned().collect();
                if written.is_replaced_by(bundle.update.trust_domain.as_str(), &roots) {
                    self.last_returned = None;
                    return Ok(roots);
                }
            }

            bundles.changed().await.expect("the state cache owns the sender");
        }
    }

    /// Treats every error as transient. The agent has other clients to serve, so it keeps running and retries the
    /// files.
    fn is_transient(_error: &FileFeedError) -> bool {
        true
    }
}
