//! The loop that keeps the files of one leaf fresh: it waits for the next leaf, writes it, tells the program, and says what goes wrong. Whatever
//! does, the files of before stay.

use std::{error::Error, sync::Arc, time::Duration};

use carrack_authority::{
    backoff::Backoff,
    time::Timestamp,
    x509::{CertificateFacts, pem},
};
use carrack_raft::{
    error_chain::chain_of,
    ports::{Entropy, WallClock},
};
use tokio::time::{Instant, sleep, timeout_at};
use zeroize::Zeroizing;

use super::{
    FilesSettings,
    contents::{Contents, leaf_file},
    directory::{FilesError, KeptDirectory},
    errors::{Of, Troubles},
    pkcs12::Pkcs12Error,
};
use crate::{input_file::read_text_blocking, jitter::up_to_half, log};

/// The first pause after a leaf or its files failed; it doubles.
const PAUSE_MIN: Duration = Duration::from_secs(1);
/// The longest such pause.
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// The first pause after which a program is told again that did not hear; it doubles. The leaf that it has may end before the next renewal.
const TELL_AGAIN: Backoff = Backoff::new(Duration::from_secs(60), Duration::from_secs(3600));
/// The least time between two tellings, while the files change at once: HAProxy misses a signal that comes while it still begins anew.
const TELL_APART: Duration = Duration::from_secs(10);
/// The longest password file.
const PASSWORD_BYTES_MAX: usize = 64 << 10;

/// Where the leaves of the files come from.
pub trait LeafFeed: Send {
    /// Why there is none.
    type Error: Error + Send + Sync + 'static;

    /// Waits until the files are to be written anew, and gives what is in them. Whoever drops the future asks again later.
    fn next(&mut self) -> impl Future<Output = Result<Contents, Self::Error>> + Send;

    /// Whether it may go by itself: then it is tried again also where no leaf has come yet.
    fn passes(error: &Self::Error) -> bool;
}

/// Files could not be kept from the beginning on.
#[derive(Debug, thiserror::Error)]
pub enum KeepError<E: Error + 'static> {
    /// There is no leaf.
    #[error(transparent)]
    Feed(E),
    /// The directory or a file.
    #[error(transparent)]
    Files(#[from] FilesError),
    /// The PKCS#12 file.
    #[error(transparent)]
    Pkcs12(#[from] Pkcs12Error),
}

/// The files of one leaf, and what keeping them needs.
pub struct KeptFiles {
    /// Which leaf, and where.
    pub settings: FilesSettings,
    /// Where it is said what is wrong.
    pub troubles: Arc<Troubles>,
    /// The machine's clock.
    pub clock: Arc<dyn WallClock>,
    /// Random bytes, which part what would be tried again at once.
    pub entropy: Arc<dyn Entropy>,
}

/// When a program is told again, and the pause before that.
#[derive(Clone, Copy)]
struct TellAgain {
    at: Instant,
    backoff: Backoff,
}

impl KeptFiles {
    /// Keeps them until the future is dropped. It ends only where the first leaf does not come or cannot be written, for a reason that stays.
    pub async fn keep<F: LeafFeed>(&self, feed: &mut F) -> KeepError<F::Error> {
        self.go_on(feed, false).await
    }

    /// The same for a process that has more to do: whatever goes wrong is said, and tried again.
    pub async fn keep_anyway<F: LeafFeed>(&self, feed: &mut F) {
        loop {
            let error = self.go_on(feed, true).await;
            self.say_that_files_stay(&error, self.end_of_files(), PAUSE_MAX);
            sleep(PAUSE_MAX).await;
        }
    }

    /// `is_patient`: whether it goes on also where the first leaf fails.
    async fn go_on<F: LeafFeed>(&self, feed: &mut F, mut is_patient: bool) -> KeepError<F::Error> {
        let directory = match KeptDirectory::open(&self.settings.directory, &self.settings.access) {
            Ok(directory) => directory,
            Err(error) => return error.into(),
        };
        let mut until = self.end_of_files();
        let (mut again, mut backoff) = (None::<TellAgain>, Backoff::new(PAUSE_MIN, PAUSE_MAX));
        let (mut unwritten, mut told_at) = (None, None::<Instant>);
        loop {
            let next = match again {
                _ if unwritten.is_some() => unwritten.take().map(Ok),
                // A feed that fails at once would be asked for ever.
                Some(again) if again.at <= Instant::now() => None,
                Some(again) => timeout_at(again.at, feed.next()).await.ok(),
                None => Some(feed.next().await),
            };
            let Some(next) = next else {
                again = self.tell(&directory, again).await;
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
                Err(error) if is_patient || F::passes(&error) => Err(KeepError::Feed(error)),
                Err(error) => return KeepError::Feed(error),
            };
            match written {
                Ok(not_after) => {
                    let (service, place) = (&self.settings.service, self.settings.directory.display());
                    log::info!("the files of {service} in {place} are new: its leaf is valid until {not_after}");
                    self.troubles.set(&self.settings.directory, Of::Files, None);
                    (until, is_patient) = (Some(not_after), true);
                    backoff.reset();
                    let at = told_at.map_or_else(Instant::now, |told_at| told_at + TELL_APART);
                    again = Some(TellAgain { at, backoff: TELL_AGAIN });
                }
                Err(error) if is_patient || matches!(error, KeepError::Feed(_)) => {
                    let pause = backoff.next_delay();
                    self.say_that_files_stay(&error, until, pause);
                    sleep(pause / 2 + up_to_half(pause, &*self.entropy)).await;
                }
                Err(error) => return error,
            }
        }
    }

    fn write<E: Error>(&self, directory: &KeptDirectory, contents: &Contents) -> Result<(), KeepError<E>> {
        let password = self.password()?;
        let files = contents.files(&self.settings.service, password.as_ref().map(|password| password.as_str()))?;
        Ok(directory.put(&files)?)
    }

    /// The first line of the password's file.
    fn password(&self) -> Result<Option<Zeroizing<String>>, FilesError> {
        let Some(path) = &self.settings.pkcs12_password_file else { return Ok(None) };
        let failed = |source| FilesError::Io { action: "read the password in", path: path.clone(), source };
        let text = read_text_blocking(path, PASSWORD_BYTES_MAX).map_err(failed)?;
        Ok(Some(Zeroizing::new(text.lines().next().unwrap_or_default().to_owned())))
    }

    /// Tells the program, and removes the files of before; when it is told again, if it has not heard.
    async fn tell(&self, kept: &KeptDirectory, again: Option<TellAgain>) -> Option<TellAgain> {
        let again = self.tell_program(again).await;
        // Whoever was reading them has had the time in which the program was told.
        if let Err(error) = kept.forget_former() {
            let place = self.settings.directory.display();
            log::warn!(error = %chain_of(&error), "the previous files in {place} are not removed");
        }
        again
    }

    async fn tell_program(&self, again: Option<TellAgain>) -> Option<TellAgain> {
        let telling = self.settings.telling.as_ref()?;
        let directory = &self.settings.directory;
        let Err(error) = telling.tell().await else {
            self.troubles.set(directory, Of::Program, None);
            return None;
        };
        let mut backoff = again.map_or(TELL_AGAIN, |again| again.backoff);
        let pause = backoff.next_delay();
        let trouble = format!(
            "the program that reads the files of {} in {} was not notified of the new ones: {}",
            self.settings.service,
            directory.display(),
            chain_of(&error)
        );
        log::error!("{trouble}; it is notified again in {} s", pause.as_secs());
        self.troubles.set(directory, Of::Program, Some(trouble));
        Some(TellAgain { at: Instant::now() + pause, backoff })
    }

    fn say_that_files_stay(&self, error: &(dyn Error + 'static), until: Option<Timestamp>, pause: Duration) {
        let (service, place) = (&self.settings.service, self.settings.directory.display());
        let standing = match until {
            Some(until) if until > self.clock.now() => format!("those in {place} stay, and are good until {until}"),
            Some(until) => format!("those in {place} have ended at {until}"),
            None => format!("there are none in {place} yet"),
        };
        let trouble = format!("no new files for {service}: {}; {standing}", chain_of(error));
        log::warn!("{trouble}; it is tried again within {} s", pause.as_secs());
        self.troubles.set(&self.settings.directory, Of::Files, Some(trouble));
    }

    /// The end of the leaf that an earlier run has left.
    fn end_of_files(&self) -> Option<Timestamp> {
        let path = self.settings.directory.join(leaf_file(&self.settings.service));
        let text = read_text_blocking(&path, pem::PEM_BYTES_MAX).ok()?;
        let certificates = pem::decode_certificates(&text).ok()?;
        CertificateFacts::read(certificates.first()?.as_bytes()).ok().map(|facts| facts.not_after)
    }
}
