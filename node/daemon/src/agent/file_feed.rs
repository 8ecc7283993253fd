//! The leaves of the files that an agent keeps: those that it serves on its port too, by the right of a token on this host.

use std::{io, path::PathBuf, sync::Arc, time::Duration};

use carrack_authority::{id::Serial, key::Der, spiffe::Name};
use carrack_base::{
    input_file::read_text_blocking,
    leaf_files::{Contents, LeafFeed, copy_of},
};
use tokio::time::{Instant, timeout};
use uuid::Uuid;

use super::{
    leaf_cache::LeafCache,
    state_cache::{Followed, UnknownError},
};
use crate::server::issuance::service::IssueError;

/// How long the servers may take to tell the bundle after a start, and what a token may do.
const TOLD_WITHIN: Duration = Duration::from_secs(10);
/// The longest pause between two looks. Each says that the leaf and the token are still in use.
const LOOK_AGAIN: Duration = Duration::from_secs(600);
/// A secret has 36 characters. The rest allows for UTF-16 and blank lines.
const TOKEN_BYTES_MAX: usize = 4096;

/// Why there is no leaf for the files.
#[derive(Debug, thiserror::Error)]
pub enum FileFeedError {
    #[error("{0}")]
    NotFresh(String),
    #[error("cannot read the token in {}", .0.display())]
    NotRead(PathBuf, #[source] io::Error),
    #[error("{} holds no token: write the SecretID of one into it", .0.display())]
    NoToken(PathBuf),
    #[error("what the token in {} may do is not known", .0.display())]
    Unknown(PathBuf, #[source] UnknownError),
    #[error("the token in {} may not be {}: it lacks service:write for it", .0.display(), .1)]
    NotEntitled(PathBuf, Name),
    #[error(transparent)]
    Issue(#[from] IssueError),
}

/// The leaf of one service, and the roots.
pub struct FileFeed {
    pub service: Name,
    pub token_file: PathBuf,
    pub followed: Arc<Followed>,
    pub leaves: Arc<LeafCache>,
    /// What was given last.
    pub given: Option<(Serial, Vec<Der>)>,
}

impl FileFeed {
    /// The secret of the token. It is read each time: whoever replaces the token replaces the file.
    fn secret(&self) -> Result<Uuid, FileFeedError> {
        let text = read_text_blocking(&self.token_file, TOKEN_BYTES_MAX);
        let text = text.map_err(|error| FileFeedError::NotRead(self.token_file.clone(), error))?;
        Uuid::try_parse(text.trim()).map_err(|_| FileFeedError::NoToken(self.token_file.clone()))
    }

    /// The roots, once a server has told them since this agent started.
    async fn roots(&self) -> Result<Vec<Der>, FileFeedError> {
        let mut bundles = self.followed.bundles();
        let deadline = Instant::now() + TOLD_WITHIN;
        while let Some(reason) = self.followed.not_fresh() {
            if !matches!(tokio::time::timeout_at(deadline, bundles.changed()).await, Ok(Ok(()))) {
                return Err(FileFeedError::NotFresh(reason));
            }
        }
        let bundle = self.followed.bundle();
        Ok(bundle.map(|bundle| bundle.anchors().into_iter().cloned().collect()).unwrap_or_default())
    }
}

impl LeafFeed for FileFeed {
    type Error = FileFeedError;

    async fn next(&mut self) -> Result<Contents, FileFeedError> {
        loop {
            let mut bundles = self.followed.bundles();
            let roots = self.roots().await?;
            let secret = self.secret()?;
            let rights = self.followed.rights(secret, Instant::now() + TOLD_WITHIN).await;
            let rights = rights.map_err(|error| FileFeedError::Unknown(self.token_file.clone(), error))?;
            let service = self.service.within(&rights.namespace);
            if !rights.authorizer.service_write(&service) {
                return Err(FileFeedError::NotEntitled(self.token_file.clone(), service));
            }
            let leaf = self.leaves.leaf(rights.accessor, &service).await?.leaf;
            let found = Some((leaf.serial, roots));
            if found != self.given {
                self.given = found;
                let roots = self.given.iter().flat_map(|(_, roots)| roots.iter().cloned()).collect();
                let (key, not_after) = (copy_of(&leaf.key), leaf.not_after);
                return Ok(Contents {
                    key,
                    leaf: leaf.certificate.clone(),
                    chain: leaf.chain.clone(),
                    roots,
                    not_after,
                });
            }
            let deadline = Instant::now() + LOOK_AGAIN;
            tokio::select! {
                () = self.leaves.wait_newer(rights.accessor, &service, leaf.index, deadline) => {}
                () = self.followed.rights_change(secret) => {}
                // Whether it came or the time is over: it is looked again.
                changed = timeout(LOOK_AGAIN, bundles.changed()) => drop(changed),
            }
        }
    }

    /// The agent serves others beside, and its files are tried again whatever was wrong.
    fn passes(_error: &FileFeedError) -> bool {
        true
    }
}
