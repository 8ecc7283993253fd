//! Determines the identity of a starting server: loads it from the data directory, bootstraps a new datacenter, or
//! joins an existing one.

use carrack_agent::enroll::token_format::{BadToken, TOKEN_TEXT_BYTES_MAX};
use carrack_authority::{State, federation::Datacenter, id::StoreId, spiffe::TrustDomain};
use carrack_base::{
    config::{Config, join_addresses},
    data_directory::{DataDirectory, DirectoryState, NodeIdentity},
    log,
};
use carrack_server::enroll::{
    bootstrap::FIRST_NODE,
    federation_token::FederationTokenText,
    join::{JoinError, JoiningServer, join},
    join_primary::{JoinPrimaryError, PrimaryContact},
    join_token::JoinTokenText,
};
use uuid::{Builder, Uuid};

use super::{
    initial_setup, other_servers,
    start::{ServerBuilder, StartMode},
    start_error::StartError,
};

impl ServerBuilder {
    /// Returns this server's identity, either from the data directory or by bootstrapping or joining a datacenter.
    pub(super) async fn identity(&self, data: &DataDirectory, start: StartMode) -> Result<NodeIdentity, StartError> {
        match (data.contents()?, start) {
            (DirectoryState::Initialised(identity), StartMode::Bootstrap | StartMode::BootstrapSecondary(_)) => {
                Err(self.already_initialized_error(&identity, "--bootstrap"))
            }
            (DirectoryState::Initialised(identity), StartMode::Join(_)) => {
                Err(self.already_initialized_error(&identity, "--join"))
            }
            // If the data directory has no identity, the error explains whether it is empty or only partly initialized.
            (_, StartMode::Restart | StartMode::Reattach(_) | StartMode::Restored) => Ok(data.require_identity()?),
            (DirectoryState::Initialised(identity), StartMode::FormOrJoin { .. }) => Ok(*identity),
            (_, StartMode::FormOrJoin { secret_file, primary }) => self.form_or_join(data, &secret_file, primary).await,
            (contents, StartMode::Bootstrap) => {
                if contents == DirectoryState::Empty {
                    other_servers::ensure_no_existing_datacenter(&self.config, &self.ports.network, &self.tls_clock())
                        .await?;
                }
                self.new_primary(data).await
            }
            (_, StartMode::BootstrapSecondary(token)) => self.new_secondary(data, token).await,
            (_, StartMode::Join(mut token)) => {
                token.addresses = join_addresses(&self.config.server_addresses, &token.addresses);
                self.join(data, &token).await
            }
        }
    }

    pub(super) async fn new_primary(&self, data: &DataDirectory) -> Result<NodeIdentity, StartError> {
        self.check_may_create(true).await?;
        // An earlier attempt to bootstrap as a secondary may have left a federation token behind.
        self.keys.federation_token().delete_federation_token().map_err(|error| StartError::OwnKeys(error.into()))?;
        self.new_datacenter(data, None)
    }

    pub(super) async fn new_secondary(
        &self,
        data: &DataDirectory,
        token: FederationTokenText,
    ) -> Result<NodeIdentity, StartError> {
        self.check_may_create(false).await?;
        self.check_federation_token(&token)?;

        let token = self.with_configured_addresses(token);
        self.primary_contact(token.clone()).fetch_primary().await?;

        let stored = self.keys.federation_token().store_federation_token(&token.expose_text());
        stored.map_err(|error| StartError::OwnKeys(error.into()))?;
        self.new_datacenter(data, Some(&token.trust_domain))
    }

    async fn check_may_create(&self, is_primary: bool) -> Result<(), StartError> {
        if let Some(reason) = self.creation_refusal(is_primary).await {
            return Err(StartError::Forbidden(reason));
        }

        let checked = initial_setup::check_files(&self.config.formation, is_primary).await;
        checked.map_err(|error| StartError::Forbidden(error.to_string()))
    }

    fn check_federation_token(&self, token: &FederationTokenText) -> Result<(), JoinPrimaryError> {
        let Config { datacenter, trust_domain, listen, .. } = &self.config;
        if token.datacenter != *datacenter {
            return Err(JoinPrimaryError::OtherDatacenter {
                token: token.datacenter.clone(),
                datacenter: datacenter.clone(),
            });
        }

        if let Some(configured) = trust_domain.as_ref().filter(|configured| **configured != token.trust_domain) {
            return Err(JoinPrimaryError::OtherTrustDomain {
                primary: token.trust_domain.clone(),
                configured: configured.clone(),
            });
        }

        if listen.wan.is_none() {
            return Err(JoinPrimaryError::NoWan);
        }
        Ok(())
    }

    /// Adds the `server_address` values to the token's addresses. The token is stored until the primary has admitted
    /// this datacenter, so it must stay within the size limit.
    fn with_configured_addresses(&self, mut token: FederationTokenText) -> FederationTokenText {
        // With `bootstrap_expect`, they are the addresses of this datacenter's own servers.
        if self.config.formation.expected_servers.is_some() {
            return token;
        }
        token.addresses = join_addresses(&self.config.server_addresses, &token.addresses);
        while token.addresses.len() > 1 && token.expose_text().len() > TOKEN_TEXT_BYTES_MAX {
            token.addresses.pop();
        }
        token
    }

    /// Applies `server_address` to the stored token of a join that an earlier run left unfinished.
    pub(super) fn update_stored_federation_token(&self) -> Result<(), StartError> {
        let Some(stored) = self.stored_federation_token()? else { return Ok(()) };
        let token = self.with_configured_addresses(stored.clone());
        if token == stored {
            return Ok(());
        }

        self.keys
            .federation_token()
            .store_federation_token(&token.expose_text())
            .map_err(|error| StartError::OwnKeys(error.into()))
    }

    fn stored_federation_token(&self) -> Result<Option<FederationTokenText>, StartError> {
        let text =
            self.keys.federation_token().federation_token().map_err(|error| StartError::OwnKeys(error.into()))?;
        text.map(|text| text.parse().map_err(|error: BadToken| StartError::OwnKeys(error.into()))).transpose()
    }

    /// Returns the client for reattaching with the token on the command line, unless that token cannot apply.
    ///
    /// The stored token of an unfinished join stays in use as well, because either of the two may be the valid one.
    pub(super) fn reattachment_contact(&self, identity: &NodeIdentity) -> Result<Option<PrimaryContact>, StartError> {
        let Some(token) = self.reattach_with.clone() else { return Ok(None) };
        if self.stored_federation_token()?.is_some_and(|stored| stored.digest() == token.digest()) {
            return Ok(None);
        }

        if let Some(reason) = self.token_mismatch(&token, &identity.trust_domain) {
            log_ignored_token(&reason);
            return Ok(None);
        }
        Ok(Some(self.primary_contact(self.with_configured_addresses(token))))
    }

    /// Returns the reason why this initialized server, which belongs to `trust_domain`, cannot use `token`.
    fn token_mismatch(&self, token: &FederationTokenText, trust_domain: &TrustDomain) -> Option<String> {
        let datacenter = &self.config.datacenter;
        if token.datacenter != *datacenter {
            return Some(format!(
                "the token is for datacenter `{}`, but this datacenter is `{datacenter}`; create one with `carrack \
                 federation token --datacenter {datacenter}` in the primary",
                token.datacenter
            ));
        }

        if token.trust_domain != *trust_domain {
            return Some(format!(
                "the token is for the trust domain `{}`, but this datacenter has `{trust_domain}`, which cannot be \
                 changed",
                token.trust_domain
            ));
        }
        self.check_federation_token(token).err().map(|error| error.to_string())
    }

    fn primary_contact(&self, token: FederationTokenText) -> PrimaryContact {
        PrimaryContact { token, network: self.ports.network.clone(), clock: self.tls_clock() }
    }

    /// Fetches the primary's record if this secondary is not bootstrapped yet. Every start fetches it again, because
    /// only the token is stored until bootstrap.
    pub(super) async fn fetch_primary(&self, state: &State) -> Result<Option<Datacenter>, StartError> {
        if state.cluster().identity().is_some() {
            return Ok(None);
        }
        let Some(stored) = self.stored_federation_token()? else { return Ok(None) };

        let error = match self.primary_contact(stored.clone()).fetch_primary().await {
            Ok(primary) => return Ok(Some(primary)),
            Err(error) => error,
        };
        let Some(replacement) = self.replacement_for(&stored) else { return Err(error.into()) };
        log::warn!(%error, "cannot join with the stored federation token; trying the one in --join-primary");

        // A supervisor may resend an old token, so store the replacement only after the primary has accepted it.
        let primary = self.primary_contact(replacement.clone()).fetch_primary().await?;
        let written = self.keys.federation_token().store_federation_token(&replacement.expose_text());
        written.map_err(|error| StartError::OwnKeys(error.into()))?;
        Ok(Some(primary))
    }

    /// Returns the token on the command line, if it is another token for the same join as `stored`. The pins may
    /// differ, because the primary may have rotated its server CA.
    fn replacement_for(&self, stored: &FederationTokenText) -> Option<FederationTokenText> {
        let token = self.reattach_with.clone().filter(|token| token.digest() != stored.digest())?;

        if let Some(reason) = self.token_mismatch(&token, &stored.trust_domain) {
            log_ignored_token(&reason);
            return None;
        }

        if token.primary != stored.primary {
            log_ignored_token(&format!(
                "the token is from another primary, `{}`, but this datacenter is still joining `{}`; create the token \
                 there, or form a new datacenter to join the other primary",
                token.primary, stored.primary
            ));
            return None;
        }
        Some(self.with_configured_addresses(token))
    }

    fn new_datacenter(&self, data: &DataDirectory, primary: Option<&TrustDomain>) -> Result<NodeIdentity, StartError> {
        if self.config.recovery.is_none() {
            return Err(StartError::NoRecoveryChoice);
        }

        let cluster = self.random_uuid();
        let trust_domain = match primary.or(self.config.trust_domain.as_ref()) {
            Some(trust_domain) => trust_domain.clone(),
            None => {
                format!("{cluster}.carrack").parse().expect("a lowercase UUID with this suffix is a valid trust domain")
            }
        };

        if primary.is_none() {
            data.write_bootstrap_secret(&self.random_uuid())?;
        }

        Ok(NodeIdentity {
            cluster,
            datacenter: self.config.datacenter.clone(),
            trust_domain,
            node: FIRST_NODE,
            name: self.config.node_name.clone(),
            store: data.load_or_create_store_id(|| self.random_store())?,
        })
    }

    async fn join(&self, data: &DataDirectory, token: &JoinTokenText) -> Result<NodeIdentity, StartError> {
        let name = &self.config.node_name;
        let datacenter = &self.config.datacenter;
        if token.node_name != *name || token.datacenter != *datacenter {
            return Err(StartError::Join(JoinError::OtherServer {
                token: token.node_name.clone(),
                token_datacenter: token.datacenter.clone(),
                name: name.clone(),
                datacenter: datacenter.clone(),
            }));
        }

        let store = data.load_or_create_store_id(|| self.random_store())?;
        let clock = self.tls_clock();
        let joiner = JoiningServer { addresses: self.addresses(), store, supports: self.ports.supports };
        Ok(join(token, &joiner, &self.keys.tls(), &self.ports.network, &clock).await?)
    }

    pub(super) fn check_identity(&self, identity: &NodeIdentity) -> Result<(), StartError> {
        for (key, configured, found) in [
            ("node_name", &self.config.node_name, &identity.name),
            ("datacenter", &self.config.datacenter, &identity.datacenter),
        ] {
            if configured != found {
                let configured = configured.to_string();
                let found = found.to_string();
                return Err(StartError::IdentityMismatch { key, configured, found });
            }
        }
        Ok(())
    }

    fn already_initialized_error(&self, identity: &NodeIdentity, flag: &'static str) -> StartError {
        let name = identity.name.to_string();
        let datacenter = identity.datacenter.to_string();
        StartError::AlreadyInitialized { path: self.config.data_dir.clone(), name, datacenter, flag }
    }

    fn random_uuid(&self) -> Uuid {
        let mut bytes = [0; 16];
        self.ports.entropy.fill(&mut bytes);
        Builder::from_random_bytes(bytes).into_uuid()
    }

    pub(super) fn random_store(&self) -> StoreId {
        let mut bytes = [0; 16];
        self.ports.entropy.fill(&mut bytes);
        StoreId(bytes)
    }
}

fn log_ignored_token(reason: &str) {
    log::warn!(reason, "the federation token (--join-primary) has no effect");
}
