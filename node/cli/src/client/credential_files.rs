//! Rereads the CA and token files before each request, so that a long-running command uses their replacements.

use carrack_base::{file_worker, log};

use super::{Client, ca_modification_times, http_client};

impl Client {
    /// Returns an HTTP client that trusts the current CA files. If they are unusable, the previous ones stay trusted.
    pub(super) async fn http(&self) -> reqwest::Client {
        if let Some(path) = &self.connection.cacert {
            let client = self.clone();
            let reload = file_worker::run(path, move |_| {
                client.reload_ca_files();
                Ok(())
            });

            if let Err(error) = reload.await {
                // The worker has already logged a warning about a blocked path.
                log::debug!(%error, "cannot check the CA file; keeping the previous certificates");
            }
        }

        self.http.lock().0.clone()
    }

    /// Holds no lock during I/O, which may block forever.
    fn reload_ca_files(&self) {
        let current = || self.http.lock();

        let modified = ca_modification_times(&self.connection);
        if current().1 == modified {
            return;
        }

        match http_client(&self.connection) {
            Ok((http, _)) => current().0 = http,
            Err(error) => log::warn!(%error, "cannot reread the CA file; keeping the previous certificates"),
        }
        current().1 = modified;
    }

    /// Returns the token in the token file, or the first token while that file does not respond.
    pub(super) async fn token(&self) -> Option<String> {
        let first_token = self.connection.token.clone();
        let Some(path) = &self.connection.token_file else { return first_token };

        let connection = self.connection.clone();
        file_worker::run(path, move |_| Ok(connection.current_token())).await.unwrap_or(first_token)
    }
}
