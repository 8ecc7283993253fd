//! Updates the roots in a service's files while its certificate cannot be renewed. Otherwise, the program would keep
//! trusting a revoked root. A successful renewal writes the roots itself, so that the program reloads only once.

use std::{convert::Infallible, time::Duration};

use carrack_authority::{
    key::Der,
    spiffe::{SpiffeUri, TrustDomain},
    x509::{CertificateFacts, pem::encode_certificates},
};
use carrack_ports::error_chain::format_chain;
use tokio::time::{Instant, timeout_at};

use super::{LeafFeed, LeafFileUpdateError, LeafFileWriter, Output};
use crate::{
    file_worker,
    leaf_files::{
        contents::{NamedFile, ROOTS},
        directory::FilesError,
        existing::read_contents,
        file_set::FileSet,
    },
    loaded_trust::ProgramTrust,
    log,
};

/// How long a process waits for new roots before it exits with a permanent error.
const EXIT_WAIT: Duration = Duration::from_secs(2);

type WriteError = LeafFileUpdateError<Infallible>;

/// The roots in a service's files.
#[derive(Clone, Debug)]
pub struct WrittenRoots {
    /// The trust domain of the certificate in the same files.
    pub trust_domain: TrustDomain,
    pub roots: Vec<Der>,
}

impl WrittenRoots {
    /// Returns `None` if `leaf` has no SPIFFE ID.
    pub fn new(leaf: &Der, roots: Vec<Der>) -> Option<Self> {
        let facts = CertificateFacts::read(leaf.as_bytes()).ok()?;
        let id: SpiffeUri = facts.uris.first()?.parse().ok()?;

        Some(Self { trust_domain: id.trust_domain().clone(), roots })
    }

    /// Returns whether a trust bundle replaces these roots. The bundle of another trust domain never does, because a
    /// wrong server address also causes renewals to fail.
    pub fn is_replaced_by(&self, trust_domain: &str, roots: &[Der]) -> bool {
        self.trust_domain.as_str() == trust_domain && self.roots != roots
    }
}

impl LeafFileWriter {
    /// Writes each change of the roots, until the deadline or the first error. Returns whether the roots have changed.
    pub(super) async fn update_roots_until(
        &self,
        deadline: Instant,
        output: &Output,
        feed: &mut impl LeafFeed,
        written: Option<&mut WrittenRoots>,
    ) -> bool {
        let Some(written) = written else { return false };
        let directory = self.settings.directory.display();
        let mut has_changed = false;

        while let Ok(result) = timeout_at(deadline, feed.next_roots(written)).await {
            let roots = match result {
                Ok(roots) => roots,
                Err(error) => {
                    // Each renewal also reads the roots, and reports the same error.
                    log::debug!(error = %format_chain(&error), "cannot check the roots in {directory}");
                    break;
                }
            };
            has_changed = true;

            if let Err(error) = self.write_roots(output, &roots).await {
                log::error!(error = %format_chain(&error), "cannot update the roots in all files in {directory}");
                break;
            }
            log::info!("updated the roots in {directory}, and kept the previous certificate");
            written.roots = roots;
        }

        has_changed
    }

    /// Updates the files of an earlier run, so that a supervisor's restarts keep their roots current.
    pub(super) async fn update_roots_before_exit(&self, output: &Output, feed: &mut impl LeafFeed) {
        let mut written = self.existing_files().await.ok().and_then(|files| files.written_roots());
        let deadline = Instant::now() + EXIT_WAIT;
        let has_changed = self.update_roots_until(deadline, output, feed, written.as_mut()).await;

        // The reload for an update during an earlier retry may still be pending.
        if let Some(hook) =
            self.settings.reload_hook.as_ref().filter(|_| has_changed || output.program.written().is_some())
            && let Err(error) = hook.run().await
        {
            log::error!(error = %format_chain(&error), "the reload hook for the new roots failed");
        }
    }

    /// Replaces the files that contain roots. `roots.pem` is also replaced if the PKCS#12 file cannot be created.
    async fn write_roots(&self, output: &Output, roots: &[Der]) -> Result<(), WriteError> {
        let _update = output.written_crls.lock().await;
        self.change_files(output, FileSet::restore).await?;
        let existing = self.existing_files().await?;

        let mut files = vec![(ROOTS.to_owned(), encode_certificates(roots).into_bytes().into())];
        let pkcs12_result = self.rebuild_pkcs12(roots).await.map(|file| files.extend(file));
        if pkcs12_result.is_err() && existing.roots.as_deref() == Some(roots) {
            return pkcs12_result;
        }

        self.change_files(output, |set| set.replace_some(files)).await?;

        // A program that enforces CRLs needs those of the new roots.
        if let Some((subscription, not_after)) = output.subscription.as_ref().zip(existing.needs_crls_until()) {
            subscription.set_expiry(not_after);
        }

        if pkcs12_result.is_ok() {
            output.program.record_written(ProgramTrust::read(roots, &existing.chain));
        }
        output.updates.send_replace(());
        pkcs12_result
    }

    /// Creates the PKCS#12 file from `roots` and the existing certificate. Returns `None` if the service has no such
    /// file.
    async fn rebuild_pkcs12(&self, roots: &[Der]) -> Result<Option<NamedFile>, WriteError> {
        let Some(password) = self.password().await? else { return Ok(None) };

        let settings = self.settings.clone();
        let roots = roots.to_vec();
        let contents = file_worker::run(&self.settings.directory, move |_| read_contents(&settings, roots)).await;
        let contents = contents.map_err(|source| FilesError::Io {
            action: "read the certificate and its key in",
            path: self.settings.directory.clone(),
            source,
        })?;
        Ok(Some(contents.pkcs12_file(&self.settings.service, &password)?))
    }
}
