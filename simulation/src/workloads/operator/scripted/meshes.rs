//! Rotates and revokes roots under Linkerd and Istio proxies, following docs/guides/linkerd-istio.md.

use std::time::Duration;

use carrack_authority::{
    State,
    key::Der,
    roots::mesh::{MeshKind, OutdatedMesh},
};
use rand::{RngExt, seq::IteratorRandom};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::{COMPLETES, Outcome, STEP_TIMEOUT, ScriptedOperator, checks::has_problem, state_of};
use crate::{
    client::ApiResponse,
    coverage::CoveragePoint,
    invariants::{
        rotation::proxies_verify_each_other::{NAME, check_continuously},
        takeover::{Subject, has_forged_path},
    },
    workloads::proxies::{ACCOUNT, Pod},
    world::{
        PRIMARY,
        kubernetes::Kubernetes,
        shared::{RunContext, Violation},
    },
};

const ROTATION: &str = "/v1/carrack/ca/rotation";
const PODS_PER_MESH: usize = 2;
/// How long a root rotation may wait for Istio proxies before the operator restarts their pods. Every running proxy
/// renews its certificate sooner.
const ISTIO_PATIENCE: Duration = Duration::from_secs(60);

fn bundle(state: &State) -> Vec<Der> {
    state.roots().mesh().bundle().iter().map(|root| root.material.certificate.clone()).collect()
}

impl ScriptedOperator {
    pub(super) async fn run_with_proxies(&mut self) -> Outcome {
        let mut pods = self.install_meshes().await?;
        tokio::task::spawn_local(check_continuously(self.shared.clone()));

        for _ in 0..self.operator.random.random_range(3..=5) {
            match self.operator.random.random_range(0..8) {
                0 => self.roll_back_under(&mut pods).await?,
                1 => self.force_rotation_under(&mut pods).await?,
                2 | 3 => self.replace_stolen_issuer(&mut pods).await?,
                _ => self.rotate_under(&mut pods).await?,
            }

            // A new pod gets a certificate under the new root immediately, and keeps the anchors of its deployment.
            if let Some(pod) = pods.iter_mut().choose(&mut self.operator.random).filter(|_| self.chance(2)) {
                let anchors = self.shared.workload_record().proxies.pods[&pod.name].anchors.clone();
                self.restart_pod(pod, &anchors).await?;
            }
            self.pause(20).await;
        }
        Ok(())
    }

    /// Creates each datacenter's auth method, and starts the pods of one or both meshes in random datacenters.
    async fn install_meshes(&mut self) -> Outcome<Vec<Pod>> {
        for datacenter in self.members.clone() {
            self.shared.kubernetes.create_account(datacenter, ACCOUNT, self.shared.clock.micros());
            let reviewer = self.shared.kubernetes.sign(datacenter, "reviewer", "https://kubernetes.default.svc");
            let config = json!({"Host": Kubernetes::url(datacenter), "ServiceAccountJWT": reviewer});
            let method = json!({"Name": "k8s", "Type": "kubernetes", "Config": config});
            // The server refuses to create the auth method if an earlier attempt has already created it.
            self.attempt(datacenter, "PUT", "/v1/acl/auth-method", Some(method)).await?;
        }

        let both = [MeshKind::Linkerd, MeshKind::Istio];
        let meshes = [&both[..1], &both[1..], &both[..]][self.operator.random.random_range(0..3)];
        let mut pods = Vec::new();
        for (mesh, number) in meshes.iter().flat_map(|mesh| (0..PODS_PER_MESH).map(|number| (*mesh, number))) {
            pods.push(Pod::new(mesh, self.operator.random.random_range(0..self.members.len()), number));
        }
        self.restart_pods(&mut pods, |_| true).await?;

        // Wait until the primary knows about every proxy, because a forced rotation does not wait for the secondaries
        // to report theirs.
        let are_known = |shared: &RunContext| {
            let known = state_of(shared, PRIMARY)?.meshes_without(&[], shared.clock.now());
            let is_complete = |mesh: &&OutdatedMesh| !matches!(mesh, OutdatedMesh::Istio(proxies) if proxies.count < PODS_PER_MESH as u64);
            (known.iter().filter(is_complete).count() == meshes.len())
                .then_some(())
                .ok_or("a proxy is not recorded yet".into())
        };
        self.wait(COMPLETES, are_known).await?;
        Ok(pods)
    }

    async fn restart_pod(&self, pod: &mut Pod, anchors: &[Der]) -> Outcome {
        pod.restart(&self.shared, anchors);
        let is_ready = |shared: &RunContext| {
            let has_certificate = !shared.workload_record().proxies.pods[&pod.name].chain.is_empty();
            has_certificate.then_some(()).ok_or(format!("the new pod {} gets no certificate", pod.name))
        };
        self.wait(NAME, is_ready).await
    }

    /// Restarts the selected pods one at a time, once every datacenter has the primary's trust bundle.
    async fn restart_pods(&self, pods: &mut [Pod], is_selected: impl Fn(MeshKind) -> bool) -> Outcome {
        let replicated_bundle = |shared: &RunContext| {
            let mut bundles = Vec::new();
            for datacenter in &self.members {
                bundles.push(bundle(&state_of(shared, *datacenter)?));
            }
            let is_replicated = |roots: &Vec<Der>| {
                roots.len() == bundles[0].len() && roots.iter().all(|root| bundles[0].contains(root))
            };
            bundles.iter().all(is_replicated).then(|| bundles[0].clone()).ok_or("the trust bundles differ".into())
        };
        let anchors = self.wait(COMPLETES, replicated_bundle).await?;

        for pod in pods.iter_mut().filter(|pod| is_selected(pod.mesh)) {
            self.restart_pod(pod, &anchors).await?;
        }
        Ok(())
    }

    async fn confirm(&mut self, mesh: &str) -> Outcome {
        self.request(PRIMARY, "PUT", "/v1/carrack/ca/mesh-confirmation", Some(json!({"Mesh": mesh}))).await.map(drop)
    }

    async fn start_rotation(&mut self) -> Outcome {
        let body = json!({"ForceWithoutCrossSigning": self.chance(3)});
        let response = self.attempt(PRIMARY, "PUT", ROTATION, Some(body.clone())).await?;
        self.note(format!("starts a rotation with {body}: {} {}", response.status, response.text()));
        Ok(())
    }

    async fn rotate_under(&mut self, pods: &mut [Pod]) -> Outcome {
        self.start_rotation().await?;
        self.follow_rotation(pods).await
    }

    async fn roll_back_under(&mut self, pods: &mut [Pod]) -> Outcome {
        let Some(last) = state_of(&self.shared, PRIMARY)?.roots().last_rotation().cloned() else { return Ok(()) };
        let body = json!({"ID": last.rotation.id.0});
        let response = self.attempt(PRIMARY, "PUT", "/v1/carrack/ca/rollback", Some(body)).await?;
        self.note(format!("rolls back: {} {}", response.status, response.text()));
        self.follow_rotation(pods).await
    }

    /// Does what `carrack ca status` advises, until no rotation is running.
    async fn follow_rotation(&mut self, pods: &mut [Pod]) -> Outcome {
        let started_at = Instant::now();
        loop {
            let rotation = self.request(PRIMARY, "GET", "/v1/carrack/ca", None).await?["Rotation"].take();
            if rotation.is_null() {
                return Ok(());
            }

            if rotation["Paused"] == true {
                self.shared.mark(CoveragePoint::RotationPausedForLinkerd);
                self.restart_pods(pods, |mesh| mesh == MeshKind::Linkerd).await?;
                let path = format!("{ROTATION}/{}", rotation["ID"]);
                self.attempt(PRIMARY, "PUT", &path, Some(json!({"Action": "resume"}))).await?;
            } else if rotation["OutdatedIstioProxies"] != 0 && !rotation["RootID"].is_null() {
                self.shared.mark(CoveragePoint::RotationWaitedForIstio);
                if started_at.elapsed() > ISTIO_PATIENCE {
                    self.restart_pods(pods, |mesh| mesh == MeshKind::Istio).await?;
                    self.confirm("istio").await?;
                }
            }

            if started_at.elapsed() > STEP_TIMEOUT {
                return Err(format!("the root rotation did not finish in time: {rotation}").into());
            }
            sleep(Duration::from_secs(1)).await;
        }
    }

    /// Forces a root rotation, and checks that the status reports `mesh_cut_off` if proxies lack the new root.
    async fn force_rotation_under(&mut self, pods: &mut [Pod]) -> Outcome {
        self.shared.workload_record().proxies.is_emergency = true;
        self.start_rotation().await?;
        let id = self.request(PRIMARY, "GET", "/v1/carrack/ca", None).await?["Rotation"]["ID"].as_u64();
        if let Some(id) = id {
            self.attempt(PRIMARY, "PUT", &format!("{ROTATION}/{id}"), Some(json!({"Action": "force"}))).await?;
        }
        self.settled_root().await?;

        for _ in 0..5 {
            let problems = self.current_problems().await?;
            let rejection = self.shared.workload_record().proxies.find_rejection(self.shared.clock.now());
            if let Some(text) = rejection.filter(|_| !has_problem(&problems, &["mesh_cut_off"])) {
                let text = format!("expected the problem mesh_cut_off, because {text}");
                return Err(Violation { invariant: "cut_off_mesh_is_reported".into(), text });
            }
            self.pause(10).await;
        }

        self.end_emergency(pods).await
    }

    /// Follows the manual's procedure for a stolen issuer key. Unless the status reports that a mesh still trusts a
    /// revoked root, no proxy may accept a leaf that is forged with a revoked key.
    async fn replace_stolen_issuer(&mut self, pods: &mut [Pod]) -> Outcome {
        let state = state_of(&self.shared, PRIMARY)?;
        let root = self.settled_root().await?;
        let Some(issuer) = state.issuance().issuers().find(|issuer| issuer.root == root) else { return Ok(()) };
        let stolen = [Subject::Issuer { id: issuer.id, root }, Subject::Root(root)];

        self.withdraw(PRIMARY, stolen[0].clone()).await?;
        self.rotate_under(pods).await?;
        self.shared.workload_record().proxies.is_emergency = true;
        self.withdraw(PRIMARY, stolen[1].clone()).await?;

        for is_restarted in [false, true] {
            if is_restarted {
                self.end_emergency(pods).await?;
            }
            let codes = ["mesh_trusts_revoked_root", "root_compromised", "revoked_issuer_trusted"];
            if has_problem(&self.current_problems().await?, &codes) {
                self.shared.mark(CoveragePoint::MeshTrustedRevokedRoot);
                continue;
            }

            let verifiers = Vec::from_iter(
                self.shared
                    .workload_record()
                    .proxies
                    .verifiers()
                    .map(|(name, proxy)| (name.clone(), proxy.anchors.clone())),
            );
            for (name, anchors) in verifiers {
                if let Some(key) =
                    stolen.iter().find(|key| has_forged_path(&self.shared, key, &Vec::from_iter(&anchors)))
                {
                    let text = format!("the status reports no problem, but {name} accepts a leaf forged with {key:?}");
                    return Err(Violation { invariant: "status_reports_revoked_trust".into(), text });
                }
            }
        }
        Ok(())
    }

    /// Returns the problems in a status that is at least as new as the primary's latest entry.
    async fn current_problems(&mut self) -> Outcome<Vec<Value>> {
        let index = state_of(&self.shared, PRIMARY)?.index();
        let is_current =
            |response: &ApiResponse| response.is_success() && response.json()["AppliedIndex"].as_u64() >= Some(index);
        let deadline = Instant::now() + STEP_TIMEOUT;
        let status =
            self.operator.retry_until(PRIMARY, deadline, "GET", "/v1/carrack/status", None, is_current).await?;
        Ok(status.json()["ProblemDetails"].as_array().cloned().unwrap_or_default())
    }

    /// Restarts the Linkerd and Istio pods, and confirms both restarts through the API. The status must then report
    /// neither `mesh_cut_off` nor `mesh_trusts_revoked_root`.
    async fn end_emergency(&mut self, pods: &mut [Pod]) -> Outcome {
        self.restart_pods(pods, |_| true).await?;
        self.confirm("linkerd").await?;
        self.confirm("istio").await?;

        let codes = ["mesh_cut_off", "mesh_trusts_revoked_root"];
        self.wait_for_status(PRIMARY, COMPLETES, |problems| !has_problem(problems, &codes)).await?;
        self.shared.workload_record().proxies.is_emergency = false;
        Ok(())
    }
}
