//! Emulates a program such as HAProxy, which reads its certificate files only when its reload hook runs.
//!
//! The hook copies the files, and handshakes use that copy. The program therefore outlives the process that writes its
//! files. A test can delay or block the hook.

use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use tempfile::TempDir;

use crate::{
    agent::Agent,
    cluster::Cluster,
    renewal::Renewal,
    script,
    tls::{Credential, PeerPair},
    wait,
};

/// Separates the roots from the key and the chain in the hook's copy, which is one file so that it changes atomically.
const SEPARATOR: &str = "END-OF-ROOTS";

/// The PEM text with which one side takes part in an mTLS handshake.
pub struct TlsPeer {
    pub roots: String,
    /// The private key, the certificate and its chain.
    pub key_and_chain: String,
}

impl TlsPeer {
    /// Runs an mTLS handshake in memory, in which each side verifies the other.
    pub fn handshake(&self, server: &Self) -> Result<(), String> {
        let pair =
            PeerPair::new((self.credential(), self.roots.as_str()), (server.credential(), server.roots.as_str()));
        pair.and_then(|pair| pair.handshake()).map(drop).map_err(|error| error.to_string())
    }

    fn credential(&self) -> Credential {
        Credential::from_pem(&self.key_and_chain, &self.key_and_chain)
    }
}

/// A program's certificate files and reload hook. Its methods panic on a file error or a timeout.
pub struct FileProgram {
    service: String,
    home: TempDir,
}

impl FileProgram {
    /// Creates a program whose hook returns immediately.
    pub fn new(service: &str) -> Self {
        Self::with_slow_hook(service, Duration::ZERO)
    }

    /// Creates a program whose hook loads the files after `delay`, rounded down to seconds.
    pub fn with_slow_hook(service: &str, delay: Duration) -> Self {
        let home = TempDir::new().expect("failed to create a temporary directory");
        let seconds = delay.as_secs();

        let hook = format!(
            r#"set -e
cd "$(dirname "$0")"
for name in roots.pem chain.pem; do
    while [ -e "pinned/$name" ] && ! cmp -s "pinned/$name" "files/$name"; do
        : >blocked
        sleep 0.5
    done
done
rm -f blocked
sleep {seconds}
(cat files/roots.pem; echo {SEPARATOR}; cat files/{service}.combined.pem) >loaded.$$
mv loaded.$$ loaded"#
        );
        script::write(&home.path().join("hook"), &hook);

        Self { service: service.into(), home }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.home.path().join(name)
    }

    /// Returns the program's `[[files]]` table for an agent's configuration file.
    pub fn files_table(&self, token_file: &Path) -> String {
        let service = &self.service;
        let directory = self.path("files");
        let hook = self.path("hook");
        format!(
            "[[files]]\nservice = {service:?}\ndirectory = {directory:?}\n\
             token_file = {token_file:?}\nexec = {hook:?}\n"
        )
    }

    /// Starts an agent that writes the files, and waits until the program has loaded them.
    #[track_caller]
    pub fn start_agent(&self, cluster: &Cluster, node: &str) -> Agent {
        let token_file = self.path("token");
        let config_file = self.path("agent.toml");
        fs::write(&token_file, &cluster.token).expect("failed to write the token file");
        fs::write(&config_file, self.files_table(&token_file)).expect("failed to write the configuration file");

        let mut agent = Agent::new("agent", self.home.path());
        agent.flags = vec![format!("--config={}", config_file.display())];
        agent.start(Some(&cluster.agent_token(node)));

        wait::until("the program to load its files", || self.loaded().map_err(|_| agent.log()));
        agent
    }

    /// Starts `leaf get --renew --exec`, and waits until the program has loaded files at least once.
    #[track_caller]
    pub fn start_renewal(&self, cluster: &Cluster) -> Renewal {
        let hook = self.path("hook").display().to_string();
        let renewal = Renewal::start(cluster, &self.service, &self.path("files"), &["--exec", &hook]);

        wait::until("the program to load its files", || self.loaded().map_err(|_| renewal.log()));
        renewal
    }

    /// Returns the files as of the last completed hook, or an error if no hook has completed.
    pub fn loaded(&self) -> Result<TlsPeer, String> {
        let text = fs::read_to_string(self.path("loaded")).map_err(|error| error.to_string())?;
        let (roots, key_and_chain) = text.split_once(SEPARATOR).expect("the hook's copy has no separator");
        Ok(TlsPeer { roots: roots.into(), key_and_chain: key_and_chain.into() })
    }

    /// Blocks the next hook that would load a different trust bundle.
    pub fn block_on_new_roots(&self) {
        self.pin("roots.pem");
    }

    /// Blocks the next hook that would load a certificate from a different issuer.
    pub fn block_on_new_issuer(&self) {
        self.pin("chain.pem");
    }

    fn pin(&self, name: &str) {
        // A running hook must not see a partial copy.
        let staging = self.path("staging");
        fs::create_dir(&staging).expect("failed to create a directory");
        fs::copy(self.path("files").join(name), staging.join(name)).expect("failed to copy a certificate file");
        fs::rename(staging, self.path("pinned")).expect("failed to block the hook");
    }

    /// Waits until a hook has started and is blocked.
    #[track_caller]
    pub fn wait_until_blocked(&self) {
        wait::until("the reload hook to block", || wait::holds(self.path("blocked").exists(), || self.service.clone()));
    }

    /// Lets the blocked hook and all later hooks finish.
    pub fn unblock(&self) {
        fs::remove_dir_all(self.path("pinned")).expect("failed to unblock the hook");
    }
}
