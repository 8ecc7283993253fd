//! The renewal loop for one service's certificate files. It waits for the next certificate, writes the files, runs the
//! reload hook and reports errors. After any failure, the previous files stay in place.

use std::{error::Error, sync::Arc, time::Duration};

use carrack_authority::{
    backoff::Backoff,
    time::Timestamp,
    x509::{CertificateFacts, pem},
};
use carrack_raft::{
    error_chain::format_chain,
    ports::{Entropy, WallClock},
};
use tokio::time::{Instant, sleep, timeout_at};
use zeroize::Zeroizing;

use super::{
    LeafFileSettings,
    contents::{LeafFileContents, leaf_file},
    directory::{FilesError, ManagedDirectory},
    errors::{LeafFileProblemKind, LeafFileProblems},
    pkcs12::Pkcs12Error,
};
use crate::{input_file::read_text_blocking, jitter::up_to_half, log};

/// Initial retry delay after a failure to obtain a certificate or to write its files. The delay doubles with each
/// failure.
const RETRY_DELAY_MIN: Duration = Duration::from_secs(1);
/// Maximum retry delay after a failure to obtain a certificate or to write its files.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(60);
/// Exponential backoff for retrying a failed reload hook. The hook is retried because the certificate that the program
/// has loaded may expire before the next renewal.
const RELOAD_BACKOFF: Backoff = Backoff::new(Duration::from_secs(60), Duration::from_secs(3600));
/// Minimum interval between two runs of the reload hook. The files themselves are updated immediately. HAProxy misses a
/// signal that arrives while it is still reloading.
const RELOAD_INTERVAL_MIN: Duration = Duration::from_secs(10);
/// Maximum size of the PKCS#12 password file.
const PASSWORD_BYTES_MAX: usize = 64 << 10;

/// The source of the certificates that are written to files.
pub trait LeafFeed: Send {
    /// The error returned when no certificate can be obtained.
    type Error: Error + Send + Sync + 'static;

    /// Waits until the files need to be updated, and returns their new contents. Must be cancel safe: the caller may
    /// drop the future and call again later.
    fn next(&mut self) -> impl Future<Output = Result<LeafFileContents, Self::Error>> + Send;

    /// Returns whether the error is transient. Transient errors are retried even before the first certificate has been
    /// obtained.
    fn is_transient(error: &Self::Error) -> bool;
}

/// An error that prevented the certificate files from being written.
#[derive(Debug, thiserror::Error)]
pub enum LeafFileUpdateError<E: Error + 'static> {
    /// No certificate could be obtained.
    #[error(transparent)]
    Feed(E),
    /// An operation on the directory or on a file failed.
    #[error(transparent)]
    Files(#[from] FilesError),
    /// The PKCS#12 file could not be created.
    #[error(transparent)]
    Pkcs12(#[from] Pkcs12Error),
}

/// Keeps one service's certificate files up to date.
pub struct LeafFileWriter {
    pub settings: LeafFileSettings,
    /// The shared list in which this writer records its errors, so that the process can report them in its status.
    pub troubles: Arc<LeafFileProblems>,
    pub clock: Arc<dyn WallClock>,
    /// Randomness for retry jitter.
    pub entropy: Arc<dyn Entropy>,
}

/// The time of the next reload hook attempt, and the backoff to apply if it fails.
#[derive(Clone, Copy)]
struct PendingReload {
    at: Instant,
    backoff: Backoff,
}

impl LeafFileWriter {
    /// Keeps the files up to date until the future is dropped. Returns only if the first certificate fails with a
    /// permanent error or cannot be written.
    pub async fn run<F: LeafFeed>(&self, feed: &mut F) -> LeafFileUpdateError<F::Error> {
        self.renewal_loop(feed, false).await
    }

    /// Keeps the files up to date and never returns, for a process that has other work. Every error is logged and
    /// retried.
    pub async fn run_forever<F: LeafFeed>(&self, feed: &mut F) {
        loop {
            let error = self.renewal_loop(feed, true).await;
            self.report_update_failure(&error, self.existing_leaf_expiry(), RETRY_DELAY_MAX);
            sleep(RETRY_DELAY_MAX).await;
        }
    }

    /// Runs the renewal loop. If `is_patient` is set, a failure to obtain or write the first certificate is retried
    /// instead of returned.
    async fn renewal_loop<F: LeafFeed>(&self, feed: &mut F, mut is_patient: bool) -> LeafFileUpdateError<F::Error> {
        let directory = match ManagedDirectory::open(&self.settings.directory, &self.settings.access) {
            Ok(directory) => directory,
            Err(error) => return error.into(),
        };
        let mut until = self.existing_leaf_expiry();
        let (mut again, mut backoff) = (None::<PendingReload>, Backoff::new(RETRY_DELAY_MIN, RETRY_DELAY_MAX));
        let (mut unwritten, mut told_at) = (None, None::<Instant>);
        loop {
            let next = match again {
                _ if unwritten.is_some() => unwritten.take().map(Ok),
                // Run an overdue hook first. Otherwise a feed that fails immediately would be polled forever, and the
                // hook would never run.
                Some(again) if again.at <= Instant::now() => None,
                Some(again) => timeout_at(again.at, feed.next()).await.ok(),
                None => Some(feed.next().await),
            };
            let Some(next) = next else {
                again = self.reload_and_clean_up(&directory, again).await;
                told_at = Some(Instant::now());
                continue;
            };
            let written = match next {
                Ok(contents) => match self.write(&directory, &contents) {
                    Ok(()) => Ok(contents.not_after),
                    Err(error) => {
                        unwritten = Some(contents);
                        Err(error)
                    }
                },
                Err(error) if is_patient || F::is_transient(&error) => Err(LeafFileUpdateError::Feed(error)),
                Err(error) => return LeafFileUpdateError::Feed(error),
            };
            match written {
                Ok(not_after) => {
                    let (service, place) = (&self.settings.service, self.settings.directory.display());
                    log::info!(
                        "updated the certificate files of {service} in {place}; the certificate is valid until \
                         {not_after}"
                    );
                    self.troubles.set(&self.settings.directory, LeafFileProblemKind::Files, None);
                    (until, is_patient) = (Some(not_after), true);
                    backoff.reset();
                    let at = told_at.map_or_else(Instant::now, |told_at| told_at + RELOAD_INTERVAL_MIN);
                    again = Some(PendingReload { at, backoff: RELOAD_BACKOFF });
                }
                Err(error) if is_patient || matches!(error, LeafFileUpdateError::Feed(_)) => {
                    let pause = backoff.next_delay();
                    self.report_update_failure(&error, until, pause);
                    sleep(pause / 2 + up_to_half(pause, &*self.entropy)).await;
                }
                Err(error) => return error,
            }
        }
    }

    fn write<E: Error>(
        &self,
        directory: &ManagedDirectory,
        contents: &LeafFileContents,
    ) -> Result<(), LeafFileUpdateError<E>> {
        let password = self.password()?;
        let files = contents.files(&self.settings.service, password.as_ref().map(|password| password.as_str()))?;
        Ok(directory.replace_files(&files)?)
    }

    /// Reads the PKCS#12 password from the first line of the password file.
    fn password(&self) -> Result<Option<Zeroizing<String>>, FilesError> {
        let Some(path) = &self.settings.pkcs12_password_file else { return Ok(None) };
        let failed = |source| FilesError::Io { action: "read the password file", path: path.clone(), source };
        let text = read_text_blocking(path, PASSWORD_BYTES_MAX).map_err(failed)?;
        Ok(Some(Zeroizing::new(text.lines().next().unwrap_or_default().to_owned())))
    }

    /// Runs the reload hook and removes the previous generation of files. Returns the retry schedule if the hook
    /// failed.
    async fn reload_and_clean_up(
        &self,
        kept: &ManagedDirectory,
        again: Option<PendingReload>,
    ) -> Option<PendingReload> {
        let again = self.run_reload_hook(again).await;
        // Readers of the previous files have had the duration of the reload hook to finish.
        if let Err(error) = kept.remove_old_generations() {
            let place = self.settings.directory.display();
            log::warn!(error = %format_chain(&error), "cannot remove the previous certificate files in {place}");
        }
        again
    }

    async fn run_reload_hook(&self, again: Option<PendingReload>) -> Option<PendingReload> {
        let telling = self.settings.telling.as_ref()?;
        let directory = &self.settings.directory;
        let Err(error) = telling.run().await else {
            self.troubles.set(directory, LeafFileProblemKind::ReloadHook, None);
            return None;
        };
        let mut backoff = again.map_or(RELOAD_BACKOFF, |again| again.backoff);
        let pause = backoff.next_delay();
        let trouble = format!(
            "the reload hook for the new certificate files of {} in {} failed: {}",
            self.settings.service,
            directory.display(),
            format_chain(&error)
        );
        log::error!("{trouble}; retrying in {} s", pause.as_secs());
        self.troubles.set(directory, LeafFileProblemKind::ReloadHook, Some(trouble));
        Some(PendingReload { at: Instant::now() + pause, backoff })
    }

    fn report_update_failure(&self, error: &(dyn Error + 'static), until: Option<Timestamp>, pause: Duration) {
        let (service, place) = (&self.settings.service, self.settings.directory.display());
        let standing = match until {
            Some(until) if until > self.clock.now() => format!("the existing files in {place} are valid until {until}"),
            Some(until) => format!("the existing files in {place} expired at {until}"),
            None => format!("no files have been written to {place} yet"),
        };
        let trouble = format!("cannot update the certificate files of {service}: {}; {standing}", format_chain(error));
        log::warn!("{trouble}; retrying within {} s", pause.as_secs());
        self.troubles.set(&self.settings.directory, LeafFileProblemKind::Files, Some(trouble));
    }

    /// Returns the expiry time of the certificate that is already on disk, for example from an earlier run.
    fn existing_leaf_expiry(&self) -> Option<Timestamp> {
        let path = self.settings.directory.join(leaf_file(&self.settings.service));
        let text = read_text_blocking(&path, pem::PEM_BYTES_MAX).ok()?;
        let certificates = pem::decode_certificates(&text).ok()?;
        CertificateFacts::read(certificates.first()?.as_bytes()).ok().map(|facts| facts.not_after)
    }
}
