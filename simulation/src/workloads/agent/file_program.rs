//! A program that reads its certificate, roots and CRLs from files. The agent's real `FileFeed` supplies them. The real
//! `LeafFileWriter` needs a file system and child processes, so this module repeats its schedule.

use std::{sync::Arc, time::Duration};

use carrack_agent::file_feed::FileFeed;
use carrack_authority::{
    spiffe::Name,
    x509::{CertificateFacts, pem},
};
use carrack_base::{
    crl_subscriptions::{CrlSet, CrlSubscription},
    leaf_files::{LeafFeed, RELOAD_DURATION, RELOAD_INTERVAL_MIN, WrittenRoots},
    loaded_trust::{self, ProgramTrust},
};
use rand::RngExt;
use serde_json::json;
use tokio::{
    sync::{Mutex, watch},
    time::{sleep, timeout},
};

use super::{AgentWorker, POLL_INTERVAL, RESPONSE_TIMEOUT, crls};
use crate::{
    client::ApiRequest,
    invariants::waits::{
        healthy_programs_connect,
        program_model::{CertificateChain, Program, ProgramFiles},
    },
    random::Stream,
    trace::Kind,
    world::shared::RunContext,
};

/// The service of every file-based program.
pub(in crate::workloads) const SERVICE: &str = "program";
/// The secret of the programs' token. `FileFeed` reads it from a real file.
pub(in crate::workloads) const TOKEN: &str = include_str!("../../../program-token");
const TOKEN_FILE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/program-token");
const RETRY_DELAY: Duration = Duration::from_secs(1);
const AUTHORIZE_INTERVAL: Duration = Duration::from_secs(3);

struct FileWriter {
    shared: Arc<RunContext>,
    host: String,
    registration: loaded_trust::Program,
    subscription: Option<CrlSubscription>,
    /// The CRLs that this process has last written. The lock is held while the reload hook runs.
    written_crls: Mutex<Option<Arc<CrlSet>>>,
    /// Signals each update of the files.
    updates: watch::Sender<()>,
}

pub(super) async fn run(mut worker: AgentWorker) {
    let shared = worker.shared.clone();
    let host = worker.agent.host.clone();
    while !shared.workload_record().programs.by_host.contains_key(&host) {
        sleep(POLL_INTERVAL).await;
    }

    // A short-lived job requests a certificate once. The agent renews it until it restarts or the token is deleted.
    let job_token = shared.workload_record().service_tokens.get("job").cloned();
    if job_token.is_some() && worker.agent.starts() == 1 {
        worker.client.set_token(job_token);
        while !worker.fetch("/v1/agent/connect/ca/leaf/job").await.is_ok_and(|response| response.is_success()) {
            sleep(RETRY_DELAY).await;
        }
    }

    let Some(caches) = worker.agent.caches() else { return };
    let program = shared.workload_record().programs.program(&host).clone();
    if program.authorizes {
        tokio::task::spawn_local(authorize_peers(AgentWorker::new(&shared, &worker.agent, "authorization")));
    }

    let has_crl_file = program.written.as_ref().is_some_and(|files| files.crls.is_some());
    let writer = FileWriter {
        shared,
        host,
        registration: caches.followed.programs().register(program.written.as_deref().map(read_trust)),
        subscription: program.enforces_crls.then(|| caches.followed.crls().subscribe("files", has_crl_file)),
        written_crls: Mutex::new(None),
        updates: watch::Sender::new(()),
    };
    let feed = FileFeed {
        service: Name::parse("service", SERVICE).expect("the service name is invalid"),
        token_file: TOKEN_FILE.into(),
        state_cache: caches.followed,
        leaves: caches.leaves,
        last_returned: None,
    };

    tokio::join!(
        writer.renew_leaf(feed),
        writer.update_crls(writer.updates.subscribe()),
        writer.reload(writer.updates.subscribe(), worker.random),
    );
}

/// Asks the agent to authorize the program's own certificate, and after a withdrawal one of the withdrawn issuer.
async fn authorize_peers(mut worker: AgentWorker) {
    let shared = worker.shared.clone();
    let host = worker.agent.host.clone();
    worker.client.set_token(Some(TOKEN.trim().to_owned()));

    loop {
        sleep(AUTHORIZE_INTERVAL).await;

        let Some(files) = shared.workload_record().programs.program(&host).written.clone() else { continue };
        let withdrawn_leaf = shared.workload_record().programs.withdrawn_leaf.clone();
        let peer = withdrawn_leaf.as_ref().unwrap_or(&files.chain);

        let facts = CertificateFacts::read(peer.leaf.as_bytes()).expect("failed to parse a leaf");
        let certificates = pem::encode_certificates(std::iter::once(&peer.leaf).chain(&peer.intermediates));
        let body = json!({"Target": SERVICE, "ClientCertURI": facts.uris[0], "ClientCert": certificates});

        let path = "/v1/agent/connect/authorize";
        let request = ApiRequest { method: "POST", path, body: Some(body), within: RESPONSE_TIMEOUT };
        if let Ok(response) = worker.client.call(&host, request).await
            && response.is_success()
            && withdrawn_leaf.is_some()
        {
            let is_denied = response.json()["Authorized"] == false;
            shared.workload_record().programs.program(&host).denies_withdrawn_leaf = is_denied;
        }
    }
}

fn read_trust(files: &ProgramFiles) -> ProgramTrust {
    ProgramTrust::read(&files.roots, &files.chain.intermediates)
}

impl FileWriter {
    fn program(&self) -> Program {
        self.shared.workload_record().programs.program(&self.host).clone()
    }

    async fn renew_leaf(&self, mut feed: FileFeed) {
        loop {
            let Ok(contents) = feed.next().await else {
                self.update_roots_until_retry(&mut feed).await;
                continue;
            };

            if let Some(subscription) = &self.subscription {
                subscription.set_expiry(contents.not_after);
                subscription.wait_for_decision().await;
            }

            let mut written_crls = self.written_crls.lock().await;
            let chain = CertificateChain::new(contents.leaf, contents.chain);
            let crls = self.program().written.and_then(|files| files.crls.clone());
            *written_crls = self.write(ProgramFiles { chain, roots: contents.roots, crls });
        }
    }

    async fn update_roots_until_retry(&self, feed: &mut FileFeed) {
        let Some(files) = self.program().written else { return sleep(RETRY_DELAY).await };
        let written = WrittenRoots::new(&files.chain.leaf, files.roots.clone()).expect("the leaf has no SPIFFE ID");

        if let Ok(roots) = timeout(RETRY_DELAY, feed.next_roots(&written)).await {
            let roots = roots.expect("failed to read the agent's roots");
            let mut written_crls = self.written_crls.lock().await;
            *written_crls = self.write(ProgramFiles { roots, ..Arc::unwrap_or_clone(files) });
        }
    }

    async fn update_crls(&self, mut updates: watch::Receiver<()>) {
        let Some(subscription) = &self.subscription else { return };
        updates.changed().await.expect("the writer owns the sender");

        loop {
            let known = self.written_crls.lock().await.clone();
            subscription.next(known.as_ref()).await;

            let mut written_crls = self.written_crls.lock().await;
            if subscription.current() != *written_crls {
                let files = self.program().written.expect("the first update has written the files");
                *written_crls = self.write(Arc::unwrap_or_clone(files));
            }
        }
    }

    /// Writes the files together with the current CRLs, and returns those CRLs.
    fn write(&self, mut files: ProgramFiles) -> Option<Arc<CrlSet>> {
        let current = self.subscription.as_ref().and_then(CrlSubscription::current);
        if let Some(set) = &current {
            files.crls = Some(crls::parse(&set.pem));
        }

        self.registration.record_written(read_trust(&files));
        self.shared.workload_record().programs.program(&self.host).written = Some(Arc::new(files));
        self.updates.send_replace(());

        current
    }

    async fn reload(&self, mut updates: watch::Receiver<()>, mut random: Stream) {
        while updates.changed().await.is_ok() {
            while self.program().is_hook_failing {
                sleep(RETRY_DELAY).await;
            }

            let written_crls = self.written_crls.lock().await;
            updates.mark_unchanged();
            let files = self.program().written.expect("an update has written the files");
            let crls = written_crls.clone();
            sleep(self.program().hook_duration).await;
            drop(written_crls);

            // The hook only starts the reload.
            let load_time = RELOAD_DURATION.mul_f64(random.random_range(0.0..1.0));
            sleep(load_time).await;
            self.load(&files);
            sleep(RELOAD_DURATION - load_time).await;

            if let Some((subscription, crls)) = self.subscription.as_ref().zip(crls) {
                subscription.acknowledge(&crls);
            }
            self.registration.record_loaded(read_trust(&files));

            sleep(RELOAD_INTERVAL_MIN - RELOAD_DURATION).await;
        }
    }

    fn load(&self, files: &Arc<ProgramFiles>) {
        let text = format!(
            "the program loads {} roots, {} CRLs and a leaf of issuer {} under root {}",
            files.roots.len(),
            files.crls.as_ref().map_or(0, |crls| crls.len()),
            files.chain.issuer,
            files.chain.root
        );
        self.shared.note(&self.host, Kind::Client, text);
        self.shared.count_operation("reload a program", true);

        self.shared.workload_record().programs.program(&self.host).loaded = Some(files.clone());
        healthy_programs_connect::check(&self.shared);
    }
}
