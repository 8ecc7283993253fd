//! Keeps the registrations equal to the definition files in a directory.
//!
//! `directory` reads the files, `service` turns one definition into a registration, and `block` converts HCL and JSON to
//! the body of a request. A registration is stored like any other, with the names of its files. It therefore survives a
//! restart without servers, and stays unchanged while one of those files is broken.

mod block;
mod directory;
mod service;

use std::{
    collections::BTreeSet,
    fmt,
    path::{Path, PathBuf},
    time::Duration,
};

use carrack_authority::catalog::InstanceKey;
use carrack_base::{config::agent::DefinitionSource, file_worker, log};
use carrack_ports::error_chain::format_chain;
use futures::{StreamExt, stream};
use tokio::time::{Instant, timeout};
use uuid::Uuid;

pub use self::directory::Definitions;
use self::service::ServiceDefinition;
use super::{
    Registrant, ServiceError, Services,
    record::{Record, UNASSIGNED_PORT},
    table::{Selector, Table},
};
use crate::file_feed::read_token_file;

/// Interval between attempts to register a valid definition, for example while its token does not exist yet.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
const TOKEN_LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);
const CONCURRENT_ADMISSIONS_MAX: usize = 16;

/// An error or a warning about a definition file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    path: PathBuf,
    line: Option<usize>,
    message: String,
}

impl Finding {
    fn new(path: &Path, line: Option<usize>, message: impl fmt::Display) -> Self {
        Self { path: path.into(), line, message: message.to_string() }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.path.display())?;
        self.line.iter().try_for_each(|line| write!(f, ", line {line}"))?;
        write!(f, ": {}", self.message)
    }
}

/// The state of one reload.
struct Reload<'a> {
    definitions: &'a Definitions,
    token_file: Option<&'a Path>,
    /// The definitions that are not registered yet.
    pending: Vec<&'a ServiceDefinition>,
    /// The keys of the other definitions.
    done: BTreeSet<InstanceKey>,
}

/// A definition whose token and check targets are permitted.
struct Admitted<'a> {
    definition: &'a ServiceDefinition,
    registrant: Registrant,
    record: Record,
}

impl Services {
    /// Makes [`Self::follow_definitions`] read the files again.
    pub fn reload_definitions(&self) {
        self.reload_requested.notify_one();
    }

    /// Registers the definitions now and after each reload, until the future is dropped. Without a `source`, it removes
    /// those that an earlier configuration has registered.
    pub async fn follow_definitions(&self, source: Option<DefinitionSource>) {
        loop {
            let definitions = match &source {
                Some(source) => Definitions::read_on_worker(source).await,
                None => Definitions::default(),
            };
            for warning in &definitions.warnings {
                log::warn!("{warning}");
            }

            let token_file = source.as_ref().and_then(|source| source.token_file.as_deref());
            let pending = definitions.services.iter().collect();
            let reload = Reload { definitions: &definitions, token_file, pending, done: BTreeSet::new() };
            self.apply_until_next_reload(reload).await;
        }
    }

    async fn apply_until_next_reload(&self, mut reload: Reload<'_>) {
        let definitions = reload.definitions;
        let mut errors = Vec::new();
        self.publish_errors(&mut errors, Vec::from_iter(definitions.errors()));

        // Only a server can check the tokens. The stored registrations stay in effect until then.
        tokio::select! {
            () = self.wait_for_heartbeat() => {}
            () = self.reload_requested.notified() => return,
        }

        loop {
            let failures = self.apply_pending(&mut reload).await;
            let is_finished = failures.is_empty();
            self.publish_errors(&mut errors, definitions.errors().chain(failures).collect());

            if is_finished {
                if !definitions.services.is_empty() {
                    log::info!(services = reload.done.len(), errors = errors.len(), "applied the definition files");
                }
                return self.reload_requested.notified().await;
            }
            if timeout(RETRY_INTERVAL, self.reload_requested.notified()).await.is_ok() {
                return;
            }
        }
    }

    /// Replaces the `known` errors, and logs the new ones.
    fn publish_errors(&self, known: &mut Vec<Finding>, current: Vec<Finding>) {
        for error in current.iter().filter(|error| !known.contains(error)) {
            log::error!(%error, "cannot register from a definition file; any previous registration stays");
        }

        self.state_cache.set_definition_errors(current.iter().map(Finding::to_string).collect());
        *known = current;
    }

    /// Tries once to register each pending definition, and returns the errors of those that stay pending.
    async fn apply_pending(&self, reload: &mut Reload<'_>) -> Vec<Finding> {
        let token_file = reload.token_file;
        let admissions = Vec::from_iter(
            reload
                .pending
                .drain(..)
                .map(|definition| async move { (definition, self.admit_definition(definition, token_file).await) }),
        );

        let mut admitted = Vec::new();
        let mut failures = Vec::new();
        for (definition, result) in
            stream::iter(admissions).buffered(CONCURRENT_ADMISSIONS_MAX).collect::<Vec<_>>().await
        {
            match result {
                Ok(next) if reload.done.insert(next.record.service.definition.key()) => admitted.push(next),
                Ok(_) => failures.push((definition, definition.duplicate_error("another definition"))),
                Err(error) => failures.push((definition, error)),
            }
        }

        // An obsolete registration goes first, because its successor may need its check IDs or its port.
        reload.pending = failures.iter().map(|(definition, _)| *definition).collect();
        self.remove_obsolete(reload).await;

        // A sidecar without a port must not take one that another definition names.
        admitted.sort_by_key(|next| {
            next.record.sidecar.as_ref().is_some_and(|sidecar| sidecar.definition.port == UNASSIGNED_PORT)
        });
        for Admitted { definition, registrant, record } in admitted {
            let key = record.service.definition.key();
            if self.has_broken_file(&key, reload.definitions) {
                continue;
            }

            if let Err(error) = self.install(&registrant, record, false).await {
                reload.done.remove(&key);
                reload.pending.push(definition);
                failures.push((definition, definition.block.explain(&error)));
            }
        }

        failures.into_iter().map(|(_, error)| error).collect()
    }

    async fn admit_definition<'a>(
        &self,
        definition: &'a ServiceDefinition,
        token_file: Option<&Path>,
    ) -> Result<Admitted<'a>, Finding> {
        let block = &definition.block;
        let mut registrant =
            self.authenticate(definition.token, token_file).await.map_err(|reason| block.error_at("token", reason))?;
        if let Some(namespace) = &definition.namespace {
            registrant.namespace = namespace.clone();
        }

        let record =
            definition.to_record(&registrant.namespace, registrant.secret, |address| self.prober.allows(address))?;
        self.admit(&registrant, &record).await.map_err(|error| block.explain(&error))?;

        // A check in another file can take the service out of rotation, so its token needs the same permission.
        for check in &definition.checks {
            let author = self.authenticate(check.token, token_file).await;
            let author = author.map_err(|reason| check.block.error_at("token", reason))?;
            author.authorize_definition(&record.service.definition).map_err(|error| check.block.explain(&error))?;
        }

        Ok(Admitted { definition, registrant, record })
    }

    async fn authenticate(&self, token: Option<Uuid>, token_file: Option<&Path>) -> Result<Registrant, String> {
        let secret = match (token, token_file) {
            (Some(secret), _) => secret,
            (None, Some(path)) => {
                let read = file_worker::run(path, |path| Ok(read_token_file(path))).await;
                read.map_err(|error| format!("cannot read {}: {error}", path.display()))?
                    .map_err(|error| format_chain(&error))?
            }
            (None, None) => return Err(service::NO_TOKEN.into()),
        };

        let permissions = self.state_cache.permissions(secret, Instant::now() + TOKEN_LOOKUP_TIMEOUT).await;
        let permissions = permissions.map_err(|error| format!("cannot use the definition's token: {error}"))?;
        Ok(Registrant { secret, namespace: permissions.namespace.clone(), permissions })
    }

    /// Returns whether a broken file has defined a part of this registration, which a new version would therefore lack.
    fn has_broken_file(&self, key: &InstanceKey, definitions: &Definitions) -> bool {
        let table = self.table.lock();
        let existing = table.find(key.namespace.as_str(), Selector::InstanceId(&key.id));
        existing.is_some_and(|(_, record, _)| record.files.iter().any(|file| definitions.is_broken(file)))
    }

    async fn remove_obsolete(&self, reload: &Reload<'_>) {
        let obsolete: Vec<_> = {
            let table = self.table.lock();
            let records = table.records().filter(|(_, record)| reload.is_obsolete(record));
            records.map(|(file, record)| (file, record.tenant().clone(), record.service.definition.key())).collect()
        };

        for (file, tenant, instance) in obsolete {
            // A request may have replaced the registration during the wait for the disk.
            let plan = |table: &Table| match table.record(file) {
                Some(record) if reload.is_obsolete(record) => Ok((file, None)),
                _ => Err(ServiceError::UnknownInstance(instance.id.to_string())),
            };

            match self.withdraw(&tenant, plan).await {
                Ok(_) => log::info!(%instance, "deregistered an instance that no file defines any more"),
                Err(error) => log::debug!(%instance, %error, "an obsolete instance was not deregistered"),
            }
        }
    }
}

impl Reload<'_> {
    /// A registration stays while a definition that may replace it has failed.
    fn is_obsolete(&self, record: &Record) -> bool {
        let may_replace = |definition: &&ServiceDefinition| {
            *definition.id == *record.service.definition.id || !definition.file_names().is_disjoint(&record.files)
        };

        !record.files.is_empty()
            && !self.done.contains(&record.service.definition.key())
            && !record.files.iter().any(|file| self.definitions.is_broken(file))
            && !self.pending.iter().any(may_replace)
    }
}
