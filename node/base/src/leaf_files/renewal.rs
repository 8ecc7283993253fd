//! Keeps one service's certificate files up to date. Separate loops write the next certificate, write the next CRLs,
//! and run the reload hook. While renewals fail, the previous certificate stays in place and its roots are updated.

mod roots;

use std::{convert::Infallible, error::Error, future::pending, path::Path, sync::Arc, time::Duration};

use carrack_authority::{
    backoff::Backoff,
    key::Der,
    time::Timestamp,
    x509::{CertificateFacts, pem},
};
use carrack_ports::{Entropy, WallClock, error_chain::format_chain};
use tokio::{
    sync::{Mutex, watch},
    time::{Instant, sleep, sleep_until, timeout},
};
use zeroize::Zeroizing;

pub use self::roots::WrittenRoots;
use super::{
    LeafFileSettings,
    contents::{CHAIN, CRLS, LeafFileContents, ROOTS, leaf_file},
    crl_file::crl_file,
    directory::{FilesError, ManagedDirectory},
    errors::{LeafFileProblemKind, LeafFileProblems},
    pkcs12::Pkcs12Error,
    read_password,
};
use crate::{
    crl_subscriptions::{CrlSet, CrlSubscription, CrlSubscriptions},
    input_file::read_text_blocking,
    jitter::up_to_half,
    loaded_trust::{Program, ProgramTrust, Programs},
    log,
};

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
pub const RELOAD_INTERVAL_MIN: Duration = Duration::from_secs(10);
/// The time that a program gets to load its files after the hook, because a signal only starts the reload.
pub const RELOAD_DURATION: Duration = Duration::from_secs(2);
/// How long new CRLs wait at startup, so that they are written together with the first certificate.
const FIRST_LEAF_WAIT: Duration = Duration::from_secs(5);

/// The source of the certificates that are written to files.
pub trait LeafFeed: Send {
    /// The error returned when no certificate can be obtained.
    type Error: Error + Send + Sync + 'static;

    /// Waits until the files need to be updated, and returns their new contents.
    fn next(&mut self) -> impl Future<Output = Result<LeafFileContents, Self::Error>> + Send;

    /// Waits for roots that replace `written`, and returns them. This must work while [`Self::next`] fails, and must be
    /// cancel safe. After it has returned roots, `next` must also return a certificate that is unchanged.
    fn next_roots(&mut self, written: &WrittenRoots) -> impl Future<Output = Result<Vec<Der>, Self::Error>> + Send;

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
    pub crls: CrlSubscriptions,
    pub programs: Programs,
    pub clock: Arc<dyn WallClock>,
    /// Randomness for retry jitter.
    pub entropy: Arc<dyn Entropy>,
}

/// The state that the loops of one writer share.
struct Output {
    /// The directory, and the CRLs that were last written to it. The lock is held while the reload hook runs.
    files: Mutex<(ManagedDirectory, Option<Arc<CrlSet>>)>,
    /// Signals each update of the files.
    updates: watch::Sender<()>,
    subscription: Option<CrlSubscription>,
    program: Program,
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
    async fn renewal_loop<F: LeafFeed>(&self, feed: &mut F, is_patient: bool) -> LeafFileUpdateError<F::Error> {
        let output = match self.open() {
            Ok(output) => output,
            Err(error) => return error.into(),
        };

        let error = tokio::select! {
            error = self.renew_leaf(&output, feed, is_patient) => error,
            never = self.update_crls(&output, output.updates.subscribe()) => match never {},
            never = self.reload(&output, output.updates.subscribe()) => match never {},
        };

        self.update_roots_before_exit(&output, feed).await;
        error
    }

    fn open(&self) -> Result<Output, FilesError> {
        self.settings.check_file_names()?;
        let path = &self.settings.directory;
        let directory = ManagedDirectory::open(path, &self.settings.access)?;

        let subscribe = || self.crls.subscribe(&self.settings.program_name(), path.join(CRLS).exists());
        let subscription = self.settings.writes_crls.then(subscribe);

        let chain = self.existing_certificates(CHAIN).unwrap_or_default();
        let on_disk = self.existing_certificates(ROOTS).map(|roots| ProgramTrust::read(&roots, &chain));
        let program = self.programs.register(on_disk);

        Ok(Output { files: Mutex::new((directory, None)), updates: watch::Sender::new(()), subscription, program })
    }

    async fn renew_leaf<F: LeafFeed>(
        &self,
        output: &Output,
        feed: &mut F,
        mut is_patient: bool,
    ) -> LeafFileUpdateError<F::Error> {
        let (mut until, mut unwritten) = (self.existing_leaf_expiry(), None);
        let mut backoff = Backoff::new(RETRY_DELAY_MIN, RETRY_DELAY_MAX);
        let mut written_roots = self.existing_roots();

        loop {
            let next = match unwritten.take() {
                Some(contents) => Ok(contents),
                None => feed.next().await,
            };
            let written = match next {
                Ok(contents) => match self.write(output, &contents).await {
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
                    written_roots = self.existing_roots();
                    backoff.reset();
                }
                Err(error) if is_patient || matches!(error, LeafFileUpdateError::Feed(_)) => {
                    let pause = backoff.next_delay();
                    self.report_update_failure(&error, until, pause);

                    let retry_at = Instant::now() + pause / 2 + up_to_half(pause, &*self.entropy);
                    if self.update_roots_until(retry_at, output, feed, written_roots.as_mut()).await {
                        // These contents have the previous roots.
                        unwritten = None;
                    }
                    sleep_until(retry_at).await;
                }
                Err(error) => return error,
            }
        }
    }

    async fn write<E: Error + 'static>(
        &self,
        output: &Output,
        contents: &LeafFileContents,
    ) -> Result<(), LeafFileUpdateError<E>> {
        let password = self.password()?;
        let mut files = contents.files(&self.settings.service, password.as_ref().map(|password| password.as_str()))?;
        if let Some(subscription) = &output.subscription {
            subscription.set_expiry(contents.not_after);
            // The first files should include the CRLs, but the certificate is also written after a timeout.
            subscription.wait_for_decision().await;
        }
        let (directory, written_crls) = &mut *output.files.lock().await;
        let crls = output.subscription.as_ref().and_then(CrlSubscription::current);
        files.extend(crls.as_deref().map(|crls| crl_file(&self.settings.directory, crls)));
        if crls.is_none() && self.settings.writes_crls && self.settings.directory.join(CRLS).exists() {
            directory.update_files(&files, &[CRLS.into()])?;
        } else {
            directory.replace_files(&files)?;
        }
        *written_crls = crls;
        output.program.record_written(ProgramTrust::read(&contents.roots, &contents.chain));
        output.updates.send_replace(());
        Ok(())
    }

    /// Writes each new set of CRLs. This continues while no certificate can be issued, for example during a halt.
    async fn update_crls(&self, output: &Output, mut updates: watch::Receiver<()>) -> Infallible {
        let Some(subscription) = &output.subscription else { return pending().await };
        // A reload for the CRLs alone would delay the reload for the first certificate.
        while timeout(FIRST_LEAF_WAIT, updates.changed()).await.is_err() {
            if let Some(not_after) = self.existing_leaf_expiry().filter(|_| self.settings.directory.join(CRLS).exists())
            {
                subscription.set_expiry(not_after);
                break;
            }
        }
        let (path, mut backoff) = (self.settings.directory.join(CRLS), Backoff::new(RETRY_DELAY_MIN, RETRY_DELAY_MAX));
        loop {
            let written = output.files.lock().await.1.clone();
            subscription.next(written.as_ref()).await;
            let problem = write_crls(&self.settings.directory, output, subscription)
                .await
                .err()
                .map(|error| format!("cannot update the CRLs in {}: {}", path.display(), format_chain(&error)));
            self.troubles.set(&path, LeafFileProblemKind::Files, problem.clone());
            match problem {
                Some(problem) => {
                    log::warn!("{problem}; retrying");
                    sleep(backoff.next_delay()).await;
                    // A new certificate may have been written together with the CRLs in the meantime.
                    self.troubles.set(&path, LeafFileProblemKind::Files, None);
                }
                None => backoff.reset(),
            }
        }
    }

    fn password(&self) -> Result<Option<Zeroizing<String>>, FilesError> {
        self.settings.pkcs12_password_file.as_deref().map(read_password).transpose()
    }

    /// After each update, runs the reload hook, removes the previous files, and acknowledges the new ones.
    async fn reload(&self, output: &Output, mut updates: watch::Receiver<()>) -> Infallible {
        let (mut retry_at, mut backoff) = (None, RELOAD_BACKOFF);
        loop {
            tokio::select! {
                Ok(()) = updates.changed() => backoff.reset(),
                () = sleep_until(retry_at.unwrap_or_else(Instant::now)), if retry_at.is_some() => {}
            }

            let (crls, trust) = {
                let (directory, crls) = &*output.files.lock().await;
                updates.mark_unchanged();
                retry_at = self.run_reload_hook(&mut backoff).await;
                // Readers of the previous files have had the duration of the reload hook to finish.
                if let Err(error) = directory.remove_old_generations() {
                    let place = self.settings.directory.display();
                    log::warn!(error = %format_chain(&error), "cannot remove the previous certificate files in {place}");
                }
                (crls.clone(), output.program.written())
            };

            sleep(RELOAD_DURATION).await;
            if let (Some(subscription), Some(crls), None) = (&output.subscription, crls, retry_at) {
                subscription.acknowledge(&crls);
            }
            if let (Some(trust), None) = (trust, retry_at) {
                output.program.record_loaded(trust);
            }

            if self.settings.telling.is_some() {
                sleep(RELOAD_INTERVAL_MIN - RELOAD_DURATION).await;
            }
        }
    }

    /// Runs the reload hook. Returns the time of the next attempt if it has failed.
    async fn run_reload_hook(&self, backoff: &mut Backoff) -> Option<Instant> {
        let telling = self.settings.telling.as_ref()?;
        let directory = &self.settings.directory;
        let Err(error) = telling.run().await else {
            self.troubles.set(directory, LeafFileProblemKind::ReloadHook, None);
            return None;
        };
        let pause = backoff.next_delay();
        let trouble = format!(
            "the reload hook for the new certificate files of {} in {} failed: {}",
            self.settings.service,
            directory.display(),
            format_chain(&error)
        );
        log::error!("{trouble}; retrying in {} s", pause.as_secs());
        self.troubles.set(directory, LeafFileProblemKind::ReloadHook, Some(trouble));
        Some(Instant::now() + pause)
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
    pub fn existing_leaf_expiry(&self) -> Option<Timestamp> {
        let certificates = self.existing_certificates(&leaf_file(&self.settings.service))?;
        CertificateFacts::read(certificates.first()?.as_bytes()).ok().map(|facts| facts.not_after)
    }

    /// Returns `None` if the file is missing or damaged.
    fn existing_certificates(&self, file: &str) -> Option<Vec<Der>> {
        let text = read_text_blocking(&self.settings.directory.join(file), pem::PEM_BYTES_MAX).ok()?;
        pem::decode_certificates(&text).ok()
    }
}

/// Replaces the CRLs and keeps the other files, unless the current CRLs have already been written.
async fn write_crls(path: &Path, output: &Output, subscription: &CrlSubscription) -> Result<(), FilesError> {
    let (directory, written) = &mut *output.files.lock().await;
    if let Some(crls) = subscription.current().filter(|crls| written.as_ref() != Some(crls)) {
        let others = Vec::from_iter(directory.current_files()?.into_iter().filter(|name| name != CRLS));
        directory.update_files(&[crl_file(path, &crls)], &others)?;
        *written = Some(crls);
        output.updates.send_replace(());
    }
    Ok(())
}
