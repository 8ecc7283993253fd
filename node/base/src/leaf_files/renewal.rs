//! Keeps one service's certificate files up to date. Separate loops write the next certificate, write the next CRLs,
//! restore deleted files, and run the reload hook. While renewals fail, the previous certificate stays in place and its
//! roots are updated.

mod roots;

use std::{convert::Infallible, error::Error, future::pending, path::Path, sync::Arc, time::Duration};

use carrack_authority::{backoff::Backoff, key::Der};
use carrack_ports::{Entropy, WallClock, error_chain::format_chain};
use tokio::{
    sync::{Mutex, watch},
    time::{Instant, sleep, sleep_until, timeout},
};
use zeroize::Zeroizing;

pub use self::roots::WrittenRoots;
use super::{
    LeafFileSettings,
    contents::{CRLS, LeafFileContents, leaf_file},
    directory::FilesError,
    errors::{LeafFileProblemKind, LeafFileProblems},
    existing::ExistingFiles,
    file_set::FileSet,
    pkcs12::Pkcs12Error,
    read_password,
};
use crate::{
    crl_subscriptions::{CrlSet, CrlSubscription, CrlSubscriptions},
    file_worker,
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
/// Interval between checks for deleted files.
const RESTORE_INTERVAL: Duration = Duration::from_secs(5);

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
    pub problems: Arc<LeafFileProblems>,
    pub crls: CrlSubscriptions,
    pub programs: Programs,
    pub clock: Arc<dyn WallClock>,
    /// Randomness for retry jitter.
    pub entropy: Arc<dyn Entropy>,
}

/// The state that the loops of one writer share.
struct Output {
    /// Only the directory's worker thread takes this lock.
    files: Arc<parking_lot::Mutex<FileSet>>,
    /// The CRLs that were last written. The lock is held during each update, and while the reload hook runs.
    written_crls: Mutex<Option<Arc<CrlSet>>>,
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
            self.report_update_failure(&format_chain(&error), RETRY_DELAY_MAX).await;
            sleep(RETRY_DELAY_MAX).await;
        }
    }

    /// Runs the renewal loop. If `retries_all` is set, a failure to obtain or write the first certificate is retried
    /// instead of returned.
    async fn renewal_loop<F: LeafFeed>(&self, feed: &mut F, retries_all: bool) -> LeafFileUpdateError<F::Error> {
        let (output, existing) = match self.open().await {
            Ok(opened) => opened,
            Err(error) => return error.into(),
        };

        let error = tokio::select! {
            error = self.renew_leaf(&output, feed, existing.written_roots(), retries_all) => error,
            never = self.restore_periodically(&output) => match never {},
            never = self.update_crls(&output, output.updates.subscribe()) => match never {},
            never = self.reload(&output, output.updates.subscribe()) => match never {},
        };

        self.update_roots_before_exit(&output, feed).await;
        error
    }

    async fn open(&self) -> Result<(Output, ExistingFiles), FilesError> {
        let settings = self.settings.clone();
        let files = on_worker(&self.settings.directory, |_| FileSet::open(settings)).await?;
        let existing = self.existing_files().await?;

        let subscribe = || self.crls.subscribe(&existing.program_name, existing.has_crls);
        let trust_on_disk = existing.roots.as_ref().map(|roots| ProgramTrust::read(roots, &existing.chain));

        let output = Output {
            files: Arc::new(files.into()),
            written_crls: Mutex::default(),
            updates: watch::Sender::new(()),
            subscription: self.settings.writes_crls.then(subscribe),
            program: self.programs.register(trust_on_disk),
        };
        Ok((output, existing))
    }

    async fn renew_leaf<F: LeafFeed>(
        &self,
        output: &Output,
        feed: &mut F,
        mut written_roots: Option<WrittenRoots>,
        mut retries_all: bool,
    ) -> LeafFileUpdateError<F::Error> {
        let mut unwritten = None;
        let mut backoff = Backoff::new(RETRY_DELAY_MIN, RETRY_DELAY_MAX);

        loop {
            let next = match unwritten.take() {
                Some(contents) => Ok(contents),
                None => feed.next().await,
            };
            let written = match next {
                Ok(contents) => match self.write(output, &contents).await {
                    Ok(()) => Ok(contents),
                    Err(error) => {
                        unwritten = Some(contents);
                        Err(error)
                    }
                },
                Err(error) if retries_all || F::is_transient(&error) => Err(LeafFileUpdateError::Feed(error)),
                Err(error) => return LeafFileUpdateError::Feed(error),
            };

            match written {
                Ok(LeafFileContents { leaf, roots, not_after, .. }) => {
                    let service = &self.settings.service;
                    let directory = self.settings.directory.display();
                    log::info!(
                        "updated the certificate files of {service} in {directory}; the certificate is valid until \
                         {not_after}"
                    );

                    self.problems.set(&self.settings.directory, LeafFileProblemKind::Files, None);
                    retries_all = true;
                    written_roots = WrittenRoots::new(&leaf, roots);
                    backoff.reset();
                }
                Err(error) if retries_all || matches!(error, LeafFileUpdateError::Feed(_)) => {
                    let delay = backoff.next_delay();
                    self.report_update_failure(&format_chain(&error), delay).await;

                    let retry_at = Instant::now() + delay / 2 + up_to_half(delay, &*self.entropy);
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
        let password = self.password().await?;
        let files = contents.files(&self.settings.service, password.as_ref().map(|password| password.as_str()))?;

        if let Some(subscription) = &output.subscription {
            subscription.set_expiry(contents.not_after);
            // The first files should include the CRLs, but the certificate is also written after a timeout.
            subscription.wait_for_decision().await;
        }

        let mut written_crls = output.written_crls.lock().await;
        let crls = output.subscription.as_ref().and_then(CrlSubscription::current);
        let crls_to_write = crls.clone();
        self.change_files(output, move |set| set.replace_all(files, crls_to_write.as_deref())).await?;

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
            if let Ok(existing) = self.existing_files().await
                && let Some(not_after) = existing.needs_crls_until()
            {
                subscription.set_expiry(not_after);
                break;
            }
        }

        let path = self.settings.directory.join(CRLS);
        let mut backoff = Backoff::new(RETRY_DELAY_MIN, RETRY_DELAY_MAX);
        loop {
            let written = output.written_crls.lock().await.clone();
            subscription.next(written.as_ref()).await;

            let problem = self
                .write_crls(output, subscription)
                .await
                .err()
                .map(|error| format!("cannot update the CRLs in {}: {}", path.display(), format_chain(&error)));
            self.problems.set(&path, LeafFileProblemKind::Files, problem.clone());

            match problem {
                Some(problem) => {
                    log::warn!("{problem}; retrying");
                    sleep(backoff.next_delay()).await;
                    // A new certificate may have been written together with the CRLs in the meantime.
                    self.problems.set(&path, LeafFileProblemKind::Files, None);
                }
                None => backoff.reset(),
            }
        }
    }

    /// Replaces the CRLs and keeps the other files, unless the current CRLs have already been written.
    async fn write_crls(&self, output: &Output, subscription: &CrlSubscription) -> Result<(), FilesError> {
        let mut written = output.written_crls.lock().await;
        let Some(crls) = subscription.current().filter(|crls| written.as_ref() != Some(crls)) else { return Ok(()) };

        let crls_to_write = crls.clone();
        self.change_files(output, move |set| set.replace_crls(&crls_to_write)).await?;

        *written = Some(crls);
        output.updates.send_replace(());
        Ok(())
    }

    /// Restored files do not trigger the reload hook. Their contents are unchanged, and the hook may be the cause of
    /// the deletion.
    async fn restore_periodically(&self, output: &Output) -> Infallible {
        let LeafFileSettings { service, directory, .. } = &self.settings;
        let problem_path = directory.join(leaf_file(service));
        let mut last_problem = None;

        loop {
            sleep(RESTORE_INTERVAL).await;

            let error = self.change_files(output, FileSet::restore).await.err();
            let problem = error.map(|error| {
                format!("the certificate files of {service} are missing or inaccessible: {}", format_chain(&error))
            });

            if let Some(message) = problem.as_ref().filter(|_| problem != last_problem) {
                log::error!("{message}; retrying");
            }
            self.problems.set(&problem_path, LeafFileProblemKind::Files, problem.clone());
            last_problem = problem;
        }
    }

    async fn password(&self) -> Result<Option<Zeroizing<String>>, FilesError> {
        let Some(path) = &self.settings.pkcs12_password_file else { return Ok(None) };
        on_worker(path, read_password).await.map(Some)
    }

    /// After each update, runs the reload hook, removes the previous files, and acknowledges the new ones.
    async fn reload(&self, output: &Output, mut updates: watch::Receiver<()>) -> Infallible {
        let mut retry_at = None;
        let mut backoff = RELOAD_BACKOFF;

        loop {
            tokio::select! {
                Ok(()) = updates.changed() => backoff.reset(),
                () = sleep_until(retry_at.unwrap_or_else(Instant::now)), if retry_at.is_some() => {}
            }

            let (crls, trust) = {
                let crls = output.written_crls.lock().await;
                updates.mark_unchanged();

                // The program cannot load missing files. `restore_periodically` reports the error.
                if self.change_files(output, FileSet::restore).await.is_err() {
                    retry_at = Some(Instant::now() + RESTORE_INTERVAL);
                    continue;
                }
                retry_at = self.run_reload_hook(&mut backoff).await;

                // Readers of the previous files have had the duration of the reload hook to finish.
                if let Err(error) = self.change_files(output, |set| set.remove_old_generations()).await {
                    let directory = self.settings.directory.display();
                    log::warn!(error = %format_chain(&error), "cannot remove the previous certificate files in {directory}");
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

            if self.settings.reload_hook.is_some() {
                sleep(RELOAD_INTERVAL_MIN - RELOAD_DURATION).await;
            }
        }
    }

    /// Runs the reload hook. Returns the time of the next attempt if it has failed.
    async fn run_reload_hook(&self, backoff: &mut Backoff) -> Option<Instant> {
        let hook = self.settings.reload_hook.as_ref()?;
        let directory = &self.settings.directory;
        let Err(error) = hook.run().await else {
            self.problems.set(directory, LeafFileProblemKind::ReloadHook, None);
            return None;
        };

        let delay = backoff.next_delay();
        let problem = format!(
            "the reload hook for the new certificate files of {} in {} failed: {}",
            self.settings.service,
            directory.display(),
            format_chain(&error)
        );
        log::error!("{problem}; retrying in {} s", delay.as_secs());
        self.problems.set(directory, LeafFileProblemKind::ReloadHook, Some(problem));

        Some(Instant::now() + delay)
    }

    async fn report_update_failure(&self, error: &str, delay: Duration) {
        let service = &self.settings.service;
        let directory = self.settings.directory.display();

        let expiry = self.existing_files().await.map(|files| files.leaf_expiry.filter(|_| files.has_key));
        let files_status = match expiry {
            Ok(Some(until)) if until > self.clock.now() => {
                format!("the existing files in {directory} expire at {until}")
            }
            Ok(Some(until)) => format!("the existing files in {directory} expired at {until}"),
            Ok(None) => format!("{directory} has no usable certificate"),
            Err(_) => format!("the files in {directory} cannot be read"),
        };

        let problem = format!("cannot update the certificate files of {service}: {error}; {files_status}");
        log::warn!("{problem}; retrying within {} s", delay.as_secs());
        self.problems.set(&self.settings.directory, LeafFileProblemKind::Files, Some(problem));
    }

    /// Reads the files that are on disk now.
    pub async fn existing_files(&self) -> Result<ExistingFiles, FilesError> {
        let settings = self.settings.clone();
        on_worker(&self.settings.directory, move |_| Ok(ExistingFiles::read(&settings))).await
    }

    async fn change_files(
        &self,
        output: &Output,
        change: impl FnOnce(&mut FileSet) -> Result<(), FilesError> + Send + 'static,
    ) -> Result<(), FilesError> {
        let files = output.files.clone();
        on_worker(&self.settings.directory, move |_| change(&mut files.lock())).await
    }
}

async fn on_worker<T: Send + 'static>(
    path: &Path,
    work: impl FnOnce(&Path) -> Result<T, FilesError> + Send + 'static,
) -> Result<T, FilesError> {
    let result = file_worker::run(path, |path| Ok(work(path))).await;
    result.map_err(|source| FilesError::Io { action: "access", path: path.into(), source })?
}
