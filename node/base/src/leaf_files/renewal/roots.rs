//! Updates the roots in a service's files while its certificate cannot be renewed. Otherwise, the program would keep
//! trusting a revoked root. A successful renewal writes the roots itself, so that the program reloads only once.

use std::{convert::Infallible, io, os::unix::fs::MetadataExt, time::Duration};

use carrack_authority::{
    key::Der,
    spiffe::{SpiffeUri, TrustDomain},
    x509::{CertificateFacts, pem::encode_certificates},
};
use carrack_ports::error_chain::format_chain;
use tokio::time::{Instant, timeout_at};

use super::{LeafFeed, LeafFileUpdateError, LeafFileWriter, Output};
use crate::{
    input_file,
    keys::{
        aws_lc::{AwsLcKeyFactory, KEY_PEM_BYTES_MAX},
        secret::{KeyFactory, SecretKey},
    },
    leaf_files::{
        contents::{CHAIN, CRLS, LeafFileContents, NamedFile, ROOTS, key_file, leaf_file},
        directory::FilesError,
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
    /// Returns `None` if the directory has no certificate yet.
    pub(super) fn existing_roots(&self) -> Option<WrittenRoots> {
        let certificates = self.existing_certificates(&leaf_file(&self.settings.service))?;
        WrittenRoots::new(certificates.first()?, self.existing_certificates(ROOTS).unwrap_or_default())
    }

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
        let deadline = Instant::now() + EXIT_WAIT;
        let has_changed = self.update_roots_until(deadline, output, feed, self.existing_roots().as_mut()).await;

        // The reload for an update during an earlier retry may still be pending.
        if let Some(hook) = self.settings.telling.as_ref().filter(|_| has_changed || output.program.written().is_some())
            && let Err(error) = hook.run().await
        {
            log::error!(error = %format_chain(&error), "the reload hook for the new roots failed");
        }
    }

    /// Replaces the files that contain roots. `roots.pem` is also replaced if the PKCS#12 file cannot be created.
    async fn write_roots(&self, output: &Output, roots: &[Der]) -> Result<(), WriteError> {
        let (directory, _) = &*output.files.lock().await;
        let chain = self.existing_certificates(CHAIN).unwrap_or_default();

        let mut files = vec![(ROOTS.to_owned(), encode_certificates(roots).into_bytes().into())];
        let pkcs12_result = self.rebuild_pkcs12(roots).map(|file| files.extend(file));
        if pkcs12_result.is_err() && self.existing_certificates(ROOTS).as_deref() == Some(roots) {
            return pkcs12_result;
        }

        let mut unchanged = directory.current_files()?;
        unchanged.retain(|name| files.iter().all(|(replaced, _)| replaced != name));
        directory.update_files(&files, &unchanged)?;

        // A program that enforces CRLs needs those of the new roots.
        if let Some((subscription, not_after)) = output.subscription.as_ref().zip(self.existing_leaf_expiry())
            && self.settings.directory.join(CRLS).exists()
        {
            subscription.set_expiry(not_after);
        }

        if pkcs12_result.is_ok() {
            output.program.record_written(ProgramTrust::read(roots, &chain));
        }
        output.updates.send_replace(());
        pkcs12_result
    }

    /// Creates the PKCS#12 file from `roots` and the existing certificate. Returns `None` if the service has no such
    /// file.
    fn rebuild_pkcs12(&self, roots: &[Der]) -> Result<Option<NamedFile>, WriteError> {
        let Some(password) = self.password()? else { return Ok(None) };

        let contents = self.existing_contents(roots).map_err(|source| FilesError::Io {
            action: "read the certificate and its key in",
            path: self.settings.directory.clone(),
            source,
        })?;
        Ok(Some(contents.pkcs12_file(&self.settings.service, &password)?))
    }

    fn existing_contents(&self, roots: &[Der]) -> io::Result<LeafFileContents> {
        let certificates = self.existing_certificates(&leaf_file(&self.settings.service)).unwrap_or_default();
        let (leaf, chain) =
            certificates.split_first().ok_or_else(|| io::Error::other("the certificate is missing or damaged"))?;
        let not_after = CertificateFacts::read(leaf.as_bytes()).map_err(io::Error::other)?.not_after;

        let key = self.existing_key()?;
        Ok(LeafFileContents { key, leaf: leaf.clone(), chain: chain.to_vec(), roots: roots.to_vec(), not_after })
    }

    fn existing_key(&self) -> io::Result<SecretKey> {
        let path = self.settings.directory.join(key_file(&self.settings.service));
        let file = input_file::open(&path, KEY_PEM_BYTES_MAX)?;

        // The owner of the directory could link to another user's key, and would receive it in the PKCS#12 file.
        if file.metadata()?.uid() != self.settings.access.owner_uid() {
            return Err(io::Error::other("the key belongs to another user than the owner of the certificate files"));
        }

        let text = input_file::decode(&input_file::read_bytes_from(file, KEY_PEM_BYTES_MAX)?)?;
        AwsLcKeyFactory.import(&text).map_err(io::Error::other)
    }
}
