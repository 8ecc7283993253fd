//! The simulated operator. It bootstraps the datacenters, adds and removes servers, rejoins servers that lost their
//! data, transfers leadership, takes snapshots and halts issuance. At the end of the run, it checks that every
//! datacenter can serve reads and writes.

mod liveness;
mod node_agents;
mod revocation;
mod rotation;
mod scripted;
mod theft;

use std::{sync::Arc, time::Duration};

use carrack_agent::enroll::agent_token::AgentTokenText;
use carrack_authority::{issuance::issuer::IssuerPhase, time::format_go_duration, x509::pem};
use carrack_server::enroll::{
    federation_token::FederationTokenText, join_token::JoinTokenText, one_time_token::TOKEN_TTL_DEFAULT,
};
use futures::future::join_all;
use rand::RngExt;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::{OPERATOR, POLL_INTERVAL, RESPONSE_TIMEOUT, any_server, issue::PendingLeafRequest};
use crate::{
    client::{ApiRequest, ApiResponse, Client},
    coverage::CoveragePoint,
    faults::{FaultTarget, OperatorAction},
    invariants::observations::{ClientEvent, Observation},
    random::Stream,
    trace::{EventDetail, Kind},
    world::{
        PRIMARY, datacenter_name,
        server::Server,
        shared::{DriverRequest, OperatorJob, RunContext, Stage},
    },
};

/// How long the operator retries a job before abandoning it.
const JOB_TIMEOUT: Duration = Duration::from_secs(90);
/// How long a server may take to become a voter.
const JOIN_TIMEOUT: Duration = Duration::from_secs(60);
/// The HTTP statuses with which a server refuses a request in its current state. The operator does not retry these.
const REFUSAL_STATUSES: [u16; 3] = [403, 404, 409];
/// The time within which a leader reads the other servers' clocks and records the result.
const CLOCK_CHECK_DELAY: Duration = Duration::from_secs(10);
/// The delay between two attempts of a request.
const RETRY_DELAY: Duration = Duration::from_millis(300);

pub(super) async fn run(shared: Arc<RunContext>) -> turmoil::Result {
    let mut operator = Operator { clients: Vec::new(), random: shared.seed.stream(OPERATOR), shared };
    if operator.shared.scenario.forms_by_join_secret() {
        scripted::form_by_join_secret(&mut operator).await;
    }
    if operator.shared.scenario.old_level().is_some() {
        scripted::old_data::form_at_old_level(&mut operator).await?;
    } else {
        operator.form().await?;
    }

    if operator.shared.scenario.is_scripted() {
        return scripted::run(operator).await;
    }
    operator.work().await
}

struct Operator {
    shared: Arc<RunContext>,
    /// One client for each datacenter. Each trusts that datacenter's server CA.
    clients: Vec<Client>,
    random: Stream,
}

impl Operator {
    /// Returns the deadline for a job that starts now.
    fn job_deadline(&self) -> Instant {
        Instant::now() + JOB_TIMEOUT * self.shared.scenario.slowness()
    }

    async fn form(&mut self) -> turmoil::Result {
        let first = self.wait_for_first_server(PRIMARY).await?;
        self.bootstrap_acl(&first).await?;
        self.shared.workload_record().trust_domain =
            first.context().map(|context| context.identity.trust_domain.clone());

        self.join_others(PRIMARY).await?;
        for number in 0..self.shared.scenario.identities {
            self.create_service_token(&format!("service-{number}")).await?;
        }
        for secondary in 1..self.shared.scenario.datacenters() {
            self.attach(secondary).await?;
        }

        for datacenter in 0..self.shared.scenario.datacenters() {
            while !self.can_all_issue(datacenter) {
                sleep(POLL_INTERVAL).await;
            }
            if !self.shared.scenario.is_scripted() {
                tokio::task::spawn_local(liveness::check(self.shared.clone(), datacenter));
            }
        }

        // Pod agents join later, while faults are injected.
        if !self.shared.scenario.has_pod_agents {
            self.join_agents().await?;
        }

        self.shared.workload_record().is_formed = true;
        self.shared.mark(CoveragePoint::Formed);
        Ok(())
    }

    async fn bootstrap_acl(&mut self, first: &Server) -> turmoil::Result {
        // The operator is on another host, so it needs the bootstrap secret from the first server's data directory.
        let secret = first.disk.files("root").read(carrack_base::data_directory::BOOTSTRAP_SECRET)?;
        self.clients[PRIMARY].set_bootstrap_secret(secret);
        let response = self.clients[PRIMARY].call(&first.host, put("/v1/acl/bootstrap", None)).await?;
        self.clients[PRIMARY].set_bootstrap_secret(None);

        let secret =
            response.json()["SecretID"].as_str().ok_or_else(|| format!("bootstrap: {}", response.text()))?.to_owned();
        self.shared.observe(Observation::Client(ClientEvent::secret("the operator's token", &secret)));
        self.clients[PRIMARY].set_token(Some(secret.clone()));
        self.shared.set_operator_token(secret);
        Ok(())
    }

    /// Waits until a datacenter's first server has an active root, and creates a client that trusts its server CA.
    async fn wait_for_first_server(&mut self, datacenter: usize) -> Result<Arc<Server>, String> {
        let first = self.shared.servers_of(datacenter).next().ok_or("a datacenter has no server")?.clone();
        while first.context().is_none_or(|context| context.replica.state().state.roots().mesh().active().is_none()) {
            sleep(POLL_INTERVAL).await;
        }

        let context = first.context().ok_or("the first server stopped while its datacenter was forming")?;
        let state = context.replica.state().state.clone();
        let roots = state.roots().server().bundle();
        let roots: Vec<_> = roots.iter().map(|root| root.material.certificate.clone()).collect();
        let server_ca = pem::encode_certificates(&roots);

        self.clients.push(Client::new(&self.shared, &server_ca, self.shared.operator_token()));
        self.shared.set_server_ca(datacenter, server_ca);
        Ok(first)
    }

    /// Creates a secondary with a federation token of the primary.
    async fn attach(&mut self, secondary: usize) -> turmoil::Result {
        let path = "/v1/carrack/federation/token";
        let body = json!({"Datacenter": datacenter_name(secondary)});
        let deadline = self.job_deadline();
        let response = self.retry_until_success(PRIMARY, deadline, "PUT", path, Some(body)).await?;
        let token: FederationTokenText = response.json()["Token"].as_str().unwrap_or_default().parse()?;

        let what = "a federation token".to_owned();
        let bytes = token.secret.to_vec();
        let text = token.expose_text().to_string();
        self.shared.observe(Observation::Client(ClientEvent::SecretReceived { what, bytes, text }));

        let first = self.shared.servers_of(secondary).next().ok_or("a datacenter has no server")?.clone();
        first.will_join_primary(token);
        self.shared.order(DriverRequest::Start(first.host.clone()));

        self.wait_for_first_server(secondary).await?;
        self.join_others(secondary).await?;
        Ok(())
    }

    async fn join_others(&mut self, datacenter: usize) -> Result<(), String> {
        let members = self.shared.scenario.servers_of(datacenter);
        let others: Vec<Arc<Server>> = self.shared.servers_of(datacenter).take(members).skip(1).cloned().collect();
        for server in others.iter().filter(|server| !server.belongs()) {
            let deadline = self.job_deadline();
            self.join(server, deadline).await?;
        }
        Ok(())
    }

    /// Gives every agent its token, and waits until each has joined.
    async fn join_agents(&mut self) -> Result<(), String> {
        let has_node_pods = self.shared.scenario.has_node_pods;
        for datacenter in (0..self.shared.scenario.datacenters()).filter(|_| has_node_pods) {
            self.create_node_auth_method(datacenter).await?;
        }

        for agent in self.shared.agents.values().cloned().collect::<Vec<_>>() {
            let (method, path, body) = if has_node_pods {
                ("POST", "/v1/carrack/agent-login", self.agent_login(&agent))
            } else {
                ("PUT", "/v1/carrack/agent-token", json!({"NodeName": agent.name}))
            };
            let deadline = self.job_deadline();
            let response = self.retry_until_success(agent.datacenter, deadline, method, path, Some(body)).await?;

            let token: AgentTokenText =
                response.json()["Token"].as_str().unwrap_or_default().parse().map_err(|error| format!("{error}"))?;
            let what = "an agent token".to_owned();
            let bytes = token.secret.to_vec();
            let text = token.expose_text().to_string();
            self.shared.observe(Observation::Client(ClientEvent::SecretReceived { what, bytes, text }));

            agent.will_join(token);
            self.shared.order(DriverRequest::Start(agent.host.clone()));
            while agent.caches().is_none() {
                sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    fn can_all_issue(&self, datacenter: usize) -> bool {
        let servers = self.shared.members(datacenter);
        servers.iter().all(|server| {
            server.context().is_some_and(|context| {
                let state = context.replica.state();
                let live = state.state.issuance().issuers().filter(|issuer| issuer.phase == IssuerPhase::Live).count();
                let voters = context.replica.subscribe().borrow().membership.voters.len();
                voters == servers.len() && live >= servers.len() && context.issuance.service.issuer().is_some()
            })
        })
    }

    async fn create_service_token(&mut self, service: &str) -> Result<(), String> {
        let body = json!({"Description": service, "ServiceIdentities": [{"ServiceName": service}]});
        let deadline = self.job_deadline();
        let response = self.retry_until_success(PRIMARY, deadline, "PUT", "/v1/acl/token", Some(body)).await?;

        let secret = response.json()["SecretID"].as_str().ok_or("the response has no SecretID")?.to_owned();
        self.shared.observe(Observation::Client(ClientEvent::secret("a service's token", &secret)));
        self.shared.workload_record().service_tokens.insert(service.to_owned(), secret);
        Ok(())
    }

    async fn work(&mut self) -> turmoil::Result {
        loop {
            sleep(POLL_INTERVAL).await;
            while let Some(job) = self.shared.next_job() {
                let text = format!("{job:?}");
                let result = self.execute(job).await;
                let (detail, text) = match &result {
                    Ok(()) => (EventDetail::None, format!("{text}: done")),
                    Err(reason) => (EventDetail::Failed, format!("{text}: abandoned: {reason}")),
                };
                self.shared.note_detail(OPERATOR, Kind::Client, detail, text);
                self.shared.count_operation("operator", result.is_ok());
                self.shared.job_done();
            }
        }
    }

    async fn execute(&mut self, job: OperatorJob) -> Result<(), String> {
        let deadline = self.job_deadline();
        let is_late = self.shared.stage() > Stage::Living;
        let is_ending = self.shared.stage() > Stage::Alone;

        match job {
            OperatorJob::Do(..) if is_late => Err("the workload stage of the run is over".into()),
            OperatorJob::Rejoin(host) if is_ending && !self.shared.servers[&host].is_core() => {
                Err("the server stays down for the rest of the run".into())
            }
            OperatorJob::Do(datacenter, OperatorAction::AddServer) => self.add_server(datacenter, deadline).await,
            OperatorJob::Do(datacenter, OperatorAction::RemoveServer(target)) => {
                self.remove_server(datacenter, target, deadline).await
            }
            OperatorJob::Do(datacenter, OperatorAction::Transfer(number)) => {
                self.transfer(datacenter, number, deadline).await
            }
            OperatorJob::Do(datacenter, OperatorAction::Snapshot) => self.snapshot(datacenter).await,
            OperatorJob::Do(datacenter, OperatorAction::Halt) => self.halt(datacenter, true, deadline).await,
            OperatorJob::Undo(datacenter, OperatorAction::Halt) => self.halt(datacenter, false, deadline).await,
            OperatorJob::Do(datacenter, OperatorAction::LimitRate(rate)) => {
                self.limit_rate(datacenter, rate, deadline).await
            }
            OperatorJob::Undo(datacenter, OperatorAction::LimitRate(_)) => {
                self.limit_rate(datacenter, self.shared.scenario.ca.csr_max_per_second, deadline).await
            }
            OperatorJob::Do(datacenter, OperatorAction::LeafHours(hours)) => {
                self.set_leaf_ttl(datacenter, Duration::from_secs(3600) * hours, deadline).await
            }
            OperatorJob::Undo(datacenter, OperatorAction::LeafHours(_)) => {
                self.set_leaf_ttl(datacenter, self.shared.scenario.ca.leaf_ttl, deadline).await
            }
            OperatorJob::Do(datacenter, OperatorAction::Herd(size)) => self.send_burst(datacenter, size).await,
            OperatorJob::Do(datacenter, OperatorAction::Rotate(key)) => self.rotate(datacenter, key, deadline).await,
            OperatorJob::Do(datacenter, OperatorAction::RotateWithoutCrossCert(key)) => {
                self.rotate_without_cross_signing(datacenter, key, deadline).await
            }
            OperatorJob::Do(datacenter, OperatorAction::RotateToOtherProvider(key)) => {
                self.rotate_to_other_provider(datacenter, key, deadline).await
            }
            OperatorJob::Do(datacenter, OperatorAction::RotateServerCa) => {
                let path = "/v1/carrack/ca/server-ca-rotation";
                // The server refuses this rotation while the clocks may be wrong.
                let is_acceptable =
                    |response: &ApiResponse| response.is_success() || REFUSAL_STATUSES.contains(&response.status);
                self.retry_until(datacenter, deadline, "PUT", path, Some(json!({})), is_acceptable).await.map(drop)
            }
            OperatorJob::Do(_, OperatorAction::RevokeServer) => self.revoke_server().await,
            OperatorJob::Do(_, OperatorAction::RespondTo(compromised)) => self.respond_to(compromised).await,
            OperatorJob::Do(datacenter, OperatorAction::WithdrawIssuer) => self.withdraw_issuer(datacenter).await,
            OperatorJob::Do(datacenter, OperatorAction::RollBack) => self.roll_back(datacenter, deadline).await,
            OperatorJob::Do(datacenter, OperatorAction::ForceRotation) => {
                self.force_rotation(datacenter, deadline).await
            }
            OperatorJob::Undo(datacenter, OperatorAction::SetTimeBack) => {
                self.set_time_back(datacenter, deadline).await
            }
            OperatorJob::Do(_, OperatorAction::SetTimeBack) | OperatorJob::Undo(..) => Ok(()),
            OperatorJob::RevokeDatacenter(secondary) => self.revoke_datacenter(secondary).await,
            OperatorJob::Rejoin(host) => {
                let server = self.shared.servers[&host].clone();
                let result = self.rejoin(&server, deadline).await;
                server.set_rejoining(false);
                result
            }
        }
    }

    async fn add_server(&mut self, datacenter: usize, deadline: Instant) -> Result<(), String> {
        let spare = self.shared.servers_of(datacenter).find(|server| !server.belongs() && !server.is_up()).cloned();
        let spare = spare.ok_or("no spare host is available")?;

        if datacenter == PRIMARY && self.random.random_ratio(1, 2) {
            // Create a root key that is waiting for its certificate. The new server must be able to unseal that key
            // too.
            let path = "/v1/carrack/ca/root-request";
            let body = json!({"KeyType": "ec-p256"});
            let is_decided =
                |response: &ApiResponse| response.is_success() || REFUSAL_STATUSES.contains(&response.status);
            self.retry_until(datacenter, deadline, "PUT", path, Some(body), is_decided).await?;
        }

        self.join(&spare, deadline).await?;
        self.shared.mark(CoveragePoint::MembersChanged);
        Ok(())
    }

    /// Removes a server, but only if at least three healthy servers remain, so that the operator causes no outage.
    async fn remove_server(&mut self, datacenter: usize, target: FaultTarget, deadline: Instant) -> Result<(), String> {
        let members = self.shared.members(datacenter);
        if members.len() < 4 || members.iter().any(|server| server.is_damaged() || server.is_rejoining()) {
            return Err("too few healthy servers would remain".into());
        }

        let number = match target {
            FaultTarget::Leader => 0,
            FaultTarget::Follower(number) | FaultTarget::Any(number) => number,
        };
        let server = members[number % members.len()].clone();

        self.remove(&server, deadline).await?;
        self.shared.order(DriverRequest::Kill(server.host.clone()));
        self.shared.mark(CoveragePoint::MembersChanged);
        Ok(())
    }

    async fn remove(&mut self, server: &Server, deadline: Instant) -> Result<(), String> {
        let path = format!("/v1/carrack/members/{}", server.name);
        loop {
            let is_acceptable = |response: &ApiResponse| response.is_success() || response.status == 404;
            let response = self.retry_until(server.datacenter, deadline, "DELETE", &path, None, is_acceptable).await?;
            if response.status != 202 {
                break;
            }
            if Instant::now() > deadline {
                return Err(format!("timed out waiting for the removal of {}", server.host));
            }
        }

        server.leaves();
        Ok(())
    }

    async fn rejoin(&mut self, server: &Arc<Server>, deadline: Instant) -> Result<(), String> {
        self.remove(server, deadline).await?;
        self.join(server, deadline).await?;
        self.shared.mark(CoveragePoint::RejoinedUnderNewId);
        Ok(())
    }

    /// Creates a join token, starts the server with it on an empty disk, and waits until the server is a voter.
    async fn join(&mut self, server: &Arc<Server>, deadline: Instant) -> Result<(), String> {
        let body = json!({"NodeName": server.name});
        let path = "/v1/carrack/join-token";
        let response = self.retry_until_success(server.datacenter, deadline, "PUT", path, Some(body)).await?;
        let token: JoinTokenText =
            response.json()["Token"].as_str().unwrap_or_default().parse().map_err(|error| format!("{error}"))?;

        let what = "a join token".to_owned();
        let bytes = token.secret.to_vec();
        let text = token.expose_text().to_string();
        self.shared.observe(Observation::Client(ClientEvent::SecretReceived { what, bytes, text }));

        self.shared.order(DriverRequest::Wipe(server.host.clone()));
        let expires_at = self.shared.cluster_time(server.datacenter).map(|now| now.plus(TOKEN_TTL_DEFAULT));
        server.will_join(token.clone(), expires_at);
        self.shared.order(DriverRequest::Start(server.host.clone()));

        let deadline = Instant::now() + JOIN_TIMEOUT * self.shared.scenario.slowness();
        while !is_voter(&self.shared, server) {
            let is_lost = self.shared.stage() > Stage::Alone && !server.is_core();
            if Instant::now() > deadline || is_lost {
                return Err(format!("{} did not become a voter", server.host));
            }
            sleep(POLL_INTERVAL).await;
        }

        if server.datacenter == PRIMARY {
            self.shared.workload_record().used_join_tokens.push(token);
        }
        Ok(())
    }

    async fn transfer(&mut self, datacenter: usize, number: usize, deadline: Instant) -> Result<(), String> {
        let leader = self.shared.oldest_leader(datacenter).and_then(|host| self.shared.servers[&host].context());
        let leader = leader.ok_or("the datacenter has no leader")?;
        let voters: Vec<_> = leader.replica.subscribe().borrow().membership.voters.iter().copied().collect();
        let to = *voters.get(number % voters.len().max(1)).ok_or("the datacenter has no voters")?;

        leader
            .replica
            .transfer_leadership(to, deadline.min(Instant::now() + RESPONSE_TIMEOUT))
            .await
            .map_err(|error| error.to_string())?;
        self.shared.mark(CoveragePoint::LeadershipTransferred);
        Ok(())
    }

    async fn snapshot(&mut self, datacenter: usize) -> Result<(), String> {
        let contexts: Vec<_> = self.shared.servers_of(datacenter).filter_map(|server| server.context()).collect();
        for context in contexts {
            context.replica.snapshot_now().await.map_err(|error| error.to_string())?;
        }
        Ok(())
    }

    async fn halt(&mut self, datacenter: usize, is_halted: bool, deadline: Instant) -> Result<(), String> {
        if !is_halted {
            self.shared.observe(Observation::Client(ClientEvent::ResumeRequested { datacenter }));
        }
        self.retry_until_success(datacenter, deadline, "PUT", "/v1/carrack/halt", Some(json!({"Halted": is_halted})))
            .await?;

        self.shared.observe(Observation::Client(ClientEvent::HaltAcknowledged { datacenter, is_halted }));
        if is_halted {
            self.shared.mark(CoveragePoint::Halted);
        }
        Ok(())
    }

    /// Sets cluster time back if it is ahead of the servers' clocks. The operator always does so if issuance has
    /// stopped, and with 50% probability if certificates are still being issued.
    async fn set_time_back(&mut self, datacenter: usize, deadline: Instant) -> Result<(), String> {
        sleep(CLOCK_CHECK_DELAY).await;
        let path = "/v1/carrack/clock";
        // The offset between cluster time and the servers' clocks can only be measured with a majority, and takes
        // effect once the leader records it. Wait until the measured and recorded offsets agree on whether cluster time
        // is ahead.
        let is_offset_recorded = |response: &ApiResponse| {
            let clock = if response.is_success() { response.json() } else { return false };
            let measured = clock["MeasuredAheadSeconds"].as_u64();
            measured.is_some_and(|measured| (measured == 0) == (clock["AheadSeconds"] == 0))
        };
        let clock = self.retry_until(datacenter, deadline, "GET", path, None, is_offset_recorded).await?.json();

        // A secondary also needs its cluster time reset if that time makes new issuers from the primary appear expired
        // or nearly expired.
        let ahead = Duration::from_secs(clock["AheadSeconds"].as_u64().unwrap_or_default());
        let has_no_issuers = datacenter != PRIMARY && ahead > self.shared.scenario.ca.intermediate_ttl.mul_f64(0.9);
        if ahead.is_zero() || (clock["IsIssuingStopped"] == false && !has_no_issuers && self.random.random_ratio(1, 2))
        {
            return Ok(());
        }

        let path = &format!("{path}/set-back");
        self.retry_until_success(datacenter, deadline, "PUT", path, Some(json!({}))).await?;
        self.shared.mark(CoveragePoint::TimeSetBack);
        Ok(())
    }

    async fn limit_rate(&mut self, datacenter: usize, rate: u32, deadline: Instant) -> Result<(), String> {
        self.configure(datacenter, "CSRMaxPerSecond", json!(rate), deadline).await
    }

    async fn set_leaf_ttl(&mut self, datacenter: usize, ttl: Duration, deadline: Instant) -> Result<(), String> {
        self.configure(datacenter, "LeafCertTTL", json!(format_go_duration(ttl)), deadline).await
    }

    /// Sends `size` signing requests concurrently, each on its own connection. Some may hit the rate limit.
    async fn send_burst(&mut self, datacenter: usize, size: u32) -> Result<(), String> {
        let shared = self.shared.clone();
        let tokens: Vec<(String, String)> = shared.workload_record().service_tokens.clone().into_iter().collect();
        let server_ca = shared.server_ca(datacenter).ok_or("the datacenter has no server CA yet")?;
        let host = any_server(&shared, datacenter, &mut self.random);

        let requests = (0..size).zip(tokens.iter().cycle()).map(|(number, (service, token))| {
            let mut client = Client::new(&shared, &server_ca, Some(token.clone()));
            let service = service.clone();
            let host = host.clone();
            let pending = PendingLeafRequest::with_numbered_key(&shared, datacenter, &service, number);
            let csr = pem::encode(pem::CERTIFICATE_REQUEST, &pending.csr());
            let body = json!({"Csr": csr, "Slot": format!("herd-{number}")});
            async move { (pending, client.call(&host, put("/v1/carrack/sign", Some(body))).await) }
        });

        for (pending, response) in join_all(requests).await {
            let is_success = response.as_ref().is_ok_and(ApiResponse::is_success);
            match response {
                Ok(response) if is_success && !pending.spans_time_skip(&shared) => {
                    drop(pending.receive(&shared, OPERATOR, &response));
                }
                Ok(response) if response.status == 429 => shared.mark(CoveragePoint::RateLimited),
                _ => {}
            }
            shared.count_operation("issue in a herd", is_success);
        }
        Ok(())
    }

    /// Sets one key of the CA configuration, which all datacenters share, through a server of `datacenter`.
    async fn configure(
        &mut self,
        datacenter: usize,
        name: &str,
        value: Value,
        deadline: Instant,
    ) -> Result<(), String> {
        // Read from the primary, because the compare-and-set uses the primary's index and a secondary's index differs.
        let path = &format!("/v1/connect/ca/configuration?dc={}", datacenter_name(PRIMARY));
        self.shared.workload_record().configured.set(name, None);

        while Instant::now() < deadline {
            let mut configuration = self.retry_until_success(datacenter, deadline, "GET", path, None).await?.json();
            configuration["Config"][name] = value.clone();

            let is_decided = |response: &ApiResponse| response.is_success() || response.status == 409;
            let body = Some(configuration);
            let response = self.retry_until(datacenter, deadline, "PUT", path, body, is_decided).await?;
            if response.is_success() {
                self.shared.workload_record().configured.set(name, Some(value));
                return Ok(());
            }
        }

        Err("concurrent configuration writes caused conflicts until the deadline".into())
    }

    async fn retry_until_success(
        &mut self,
        datacenter: usize,
        deadline: Instant,
        method: &str,
        path: &str,
        body: Option<Value>,
    ) -> Result<ApiResponse, String> {
        self.retry_until(datacenter, deadline, method, path, body, ApiResponse::is_success).await
    }

    /// Sends the request to random servers until a response is acceptable. Fails at the deadline or on status 400.
    async fn retry_until(
        &mut self,
        datacenter: usize,
        deadline: Instant,
        method: &str,
        path: &str,
        body: Option<Value>,
        is_acceptable: impl Fn(&ApiResponse) -> bool,
    ) -> Result<ApiResponse, String> {
        loop {
            let failure = match self.call(datacenter, method, path, body.clone()).await {
                Ok(response) if is_acceptable(&response) => return Ok(response),
                Ok(response) if response.status == 400 => {
                    return Err(format!("{method} {path}: 400 {}", response.text()));
                }
                Ok(response) => format!("{method} {path}: {} {}", response.status, response.text()),
                Err(reason) => reason,
            };

            if Instant::now() > deadline {
                return Err(failure);
            }
            sleep(RETRY_DELAY).await;
        }
    }

    async fn call(
        &mut self,
        datacenter: usize,
        method: &str,
        path: &str,
        body: Option<Value>,
    ) -> Result<ApiResponse, String> {
        let host = any_server(&self.shared, datacenter, &mut self.random);
        let call = ApiRequest { method, path, body, within: RESPONSE_TIMEOUT * 4 };
        self.clients[datacenter].call(&host, call).await.map_err(|error| format!("{host}: {error}"))
    }
}

fn put(path: &str, body: Option<Value>) -> ApiRequest<'_> {
    ApiRequest { method: "PUT", path, body, within: RESPONSE_TIMEOUT }
}

fn is_voter(shared: &RunContext, server: &Server) -> bool {
    let Some(node) = server.context().map(|context| context.identity.node) else { return false };
    shared.settled_voters(server.datacenter).is_some_and(|voters| voters.contains(&node))
}
