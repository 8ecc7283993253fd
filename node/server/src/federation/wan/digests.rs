//! Computes the digests of replicated tables on worker threads. Every replication stream needs them once a minute, so
//! the primary caches those of the large tables until the table changes.

use std::{collections::BTreeMap, sync::Arc};

use carrack_authority::{
    State, WatchKey,
    federation::Table,
    id::{Digest, Revision},
    time::Timestamp,
};
use carrack_base::log;
use carrack_ports::Workers;
use carrack_proto::convert::wan::{expiring_records_digest, replicated_table_digest};
use futures::FutureExt;
use tokio::sync::{Mutex, oneshot};

pub(super) struct TableHasher {
    workers: Arc<dyn Workers>,
    /// The latest digest of each table, with the table's revision. The lock is held during a computation, so that
    /// streams share its result.
    cache: Mutex<BTreeMap<Table, (Revision, Digest)>>,
}

impl TableHasher {
    pub(super) fn new(workers: Arc<dyn Workers>) -> Self {
        Self { workers, cache: Mutex::default() }
    }

    /// Implements [`carrack_federation::Log::digest`].
    pub(super) async fn digest(&self, state: State, table: Table, expiring_after: Option<Timestamp>) -> Option<Digest> {
        // A secondary checks for changes that its revisions do not show, so it must not rely on them.
        let is_cacheable = expiring_after.is_none() && state.cluster().primary().is_none();
        let revision = match table {
            Table::Tokens if is_cacheable => state.modified(&WatchKey::Tokens),
            Table::Intentions if is_cacheable => state.modified(&WatchKey::Intentions),
            _ => return self.compute(state, table, expiring_after).await,
        };

        let mut cache = self.cache.lock().await;
        if let Some((_, digest)) = cache.get(&table).filter(|(cached, _)| *cached == revision) {
            return Some(*digest);
        }

        let digest = self.compute(state, table, None).await?;
        cache.insert(table, (revision, digest));
        Some(digest)
    }

    async fn compute(&self, state: State, table: Table, expiring_after: Option<Timestamp>) -> Option<Digest> {
        let (sender, receiver) = oneshot::channel();
        let work = async move {
            let digest = match expiring_after {
                None => replicated_table_digest(&state, table),
                Some(after) => expiring_records_digest(&state, table, after),
            };
            if sender.send(digest).is_err() {
                log::debug!(%table, "the replication stream closed before the table digest was computed");
            }
        };

        if let Err(error) = self.workers.run("followed-digest", work.boxed()) {
            log::warn!(%error, %table, "cannot compute the digest used to check that a replicated table matches \
                between the datacenters");
            return None;
        }
        receiver.await.ok()?
    }
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use carrack_authority::{
        id::FeatureLevel,
        state::{Cluster, StateRecord},
    };
    use carrack_ports::NamedThreads;
    use futures::future::BoxFuture;

    use super::*;

    #[derive(Default)]
    struct CountingWorkers(AtomicUsize);

    impl Workers for CountingWorkers {
        fn run(&self, name: &str, work: BoxFuture<'static, ()>) -> std::io::Result<()> {
            self.0.fetch_add(1, Ordering::Relaxed);
            NamedThreads.run(name, work)
        }
    }

    fn state_with(record: StateRecord) -> State {
        let cluster = Cluster {
            id: uuid::Uuid::nil(),
            datacenter: name("dc1"),
            trust_domain: "example.org".parse().unwrap(),
            recovery: None,
            feature_level: FeatureLevel::SUPPORTED,
            is_halted: false,
        };
        State::from_records(State::default().to_records().chain([StateRecord::Cluster(cluster.into()), record]))
            .unwrap()
    }

    #[tokio::test]
    async fn only_the_primary_reuses_a_digest_and_only_for_the_same_revision() {
        let workers = Arc::<CountingWorkers>::default();
        let hasher = TableHasher::new(workers.clone());
        let tokens_at = |revision| state_with(StateRecord::Modified(WatchKey::Tokens, Revision(revision)));
        let secondary = state_with(StateRecord::Primary(name("dc0")));

        for (state, computations) in
            [(tokens_at(1), 1), (tokens_at(1), 1), (tokens_at(2), 2), (secondary.clone(), 3), (secondary, 4)]
        {
            assert!(hasher.digest(state, Table::Tokens, None).await.is_some());
            assert_eq!(workers.0.load(Ordering::Relaxed), computations);
        }
    }

    fn name(text: &str) -> carrack_authority::spiffe::Name {
        carrack_authority::spiffe::Name::parse("datacenter", text).unwrap()
    }
}
