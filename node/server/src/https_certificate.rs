//! Reloads the operator's HTTPS certificate when its files change.

use std::{sync::Arc, time::Duration};

use carrack_base::{
    config::CertificateFiles,
    log,
    tls::identity::{CertificateFileError, ServerIdentity},
};
use carrack_ports::{WallClock, error_chain::format_chain};
use parking_lot::Mutex;
use tokio::{sync::watch, time::sleep};

/// The files are polled, because inotify misses changes on network file systems and behind Kubernetes' symlinks.
const RELOAD_INTERVAL: Duration = Duration::from_secs(5);

/// The certificate in `https.cert_file`.
pub struct HttpsCertificate {
    pub identity: Arc<ServerIdentity>,
    files: CertificateFiles,
    clock: Arc<dyn WallClock>,
    /// The error of the last reload.
    error: Mutex<Option<String>>,
}

impl HttpsCertificate {
    pub async fn load(files: CertificateFiles, clock: Arc<dyn WallClock>) -> Result<Arc<Self>, CertificateFileError> {
        let identity = Arc::<ServerIdentity>::default();
        identity.load_files(&files, clock.now()).await?;
        Ok(Arc::new(Self { identity, files, clock, error: Mutex::default() }))
    }

    /// Rereads the files. Logs a new certificate, and an error that differs from the previous one.
    pub async fn reload(&self) {
        let loaded =
            self.identity.load_files(&self.files, self.clock.now()).await.map_err(|error| format_chain(&error));

        let mut last_error = self.error.lock();
        match &loaded {
            Ok(true) => log::info!("reloaded the HTTPS certificate"),
            Err(error) if last_error.as_ref() != Some(error) => {
                log::error!(error, "cannot reload the HTTPS certificate; keeping the current one");
            }
            _ => {}
        }
        *last_error = loaded.err();
    }

    /// Returns the error of the last reload.
    pub(crate) fn reload_error(&self) -> Option<String> {
        self.error.lock().clone()
    }

    /// Reloads the files until `stopped` becomes `true`.
    pub async fn reload_periodically(self: Arc<Self>, mut stopped: watch::Receiver<bool>) {
        let reloads = async {
            loop {
                sleep(RELOAD_INTERVAL).await;
                self.reload().await;
            }
        };

        tokio::select! {
            () = reloads => {}
            _ = stopped.wait_for(|stopped| *stopped) => {}
        }
    }
}
