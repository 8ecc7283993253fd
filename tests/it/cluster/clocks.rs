//! Clock skew, and a cluster that was down until its certificates expired. The servers run in this process, with clocks
//! that the test controls.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    Command,
    access::acl::{AccessorId, PolicyId, Token, token::secret_digest},
    id::Revision,
    issuance::HolderId,
    key::KeyKind,
    roots::{
        ca_config::CaConfig,
        rotation::{ACK_TIMEOUT, RootSource, RotationCause, RotationRequest},
    },
    spiffe::{Identity, Name, SpiffeId},
    time::Timestamp,
    x509::{CertificateFacts, RequestedName, build_csr},
};
use carrack_base::{
    keys::{aws_lc::AwsLcKeyFactory, secret::KeyFactory},
    system::SystemClock,
};
use carrack_ports::WallClock;
use carrack_server::issuance::service::{
    DnsNameSelection, IssuanceCredential, IssueRequest, LeafSubject, RecordedLeaf,
};
use carrack_startup::{Server, StartMode};
use carrack_tests::{
    in_process::{Datacenter, until},
    wait::DEFAULT_TIMEOUT,
};
use tokio::time::Instant;
use uuid::Uuid;

const HOUR: i64 = 3600;
const DAY: i64 = 24 * HOUR;
/// Allowed difference from the real time. Cluster time is adjusted gradually, and test machines can be slow.
const TOLERANCE: Duration = Duration::from_secs(30);

/// Commits a management token that expires after `ttl`.
async fn token(server: &Server, number: u128, ttl: Duration) -> anyhow::Result<Arc<Token>> {
    let deadline = Instant::now() + DEFAULT_TIMEOUT;
    // A server that has just started may not have the current cluster time, so use a linearizable read.
    let cluster_time = server.context().replica.read_linearizable(deadline).await?.cluster_time();
    let secret = Uuid::from_u128(0x4000_8000_0000_0000_0000 + number);
    let token = Token {
        accessor: AccessorId(Uuid::from_u128(0x1000 + number)),
        secret: secret_digest(&secret),
        description: String::new(),
        policies: vec![PolicyId::GLOBAL_MANAGEMENT],
        service_identities: Vec::new(),
        node_identities: Vec::new(),
        roles: Vec::new(),
        auth_method: None,
        is_local: false,
        expires_at: Some(cluster_time.plus(ttl)),
        created_at: Timestamp::EPOCH,
        created: Revision::default(),
        modified: Revision::default(),
    };

    let accessor = token.accessor;
    let command = Command::PutToken { expected: Revision::default(), token };
    let proposed = server.context().replica.propose(command, deadline).await?;
    proposed.outcome.into_result()?;

    let applied = server.context().replica.wait_index(proposed.index, deadline).await;
    let applied = applied.ok_or_else(|| anyhow::anyhow!("the token was not applied here in time"))?;
    let token = applied.state.access().acl().token(accessor, applied.state.now());
    token.cloned().ok_or_else(|| anyhow::anyhow!("the token is missing or has expired"))
}

async fn issue(server: &Server, token: &Arc<Token>) -> anyhow::Result<RecordedLeaf> {
    let identity = &server.context().identity;
    let service = Name::parse("service", "web")?;
    let id = SpiffeId::service(identity.trust_domain.clone(), identity.datacenter.clone(), service);
    let signer = AwsLcKeyFactory.signer(&AwsLcKeyFactory.generate(KeyKind::EcP256)?)?;
    let csr = build_csr(&*signer, &RequestedName::Leaf(&Identity::Spiffe(id)))?;

    let request = IssueRequest {
        subject: LeafSubject::Csr(csr.as_bytes().to_vec()),
        granted: IssuanceCredential::Token(token.clone()),
        holder: HolderId::Login(token.accessor),
        slot: None,
        ttl: None,
        dns_names: DnsNameSelection::All,
    };
    Ok(server.context().issuance.service.issue(request).await?)
}

fn assert_validity_period(issued: &RecordedLeaf, now: Timestamp) {
    let facts = CertificateFacts::read(issued.certificate.as_bytes()).expect("failed to parse the certificate");
    let ttl = Duration::from_secs(72 * 3600);
    assert!(facts.not_before <= now.plus(TOLERANCE), "NotBefore {} is too late at {now}", facts.not_before);
    assert!(
        facts.not_before.plus(TOLERANCE + Duration::from_secs(60)) >= now,
        "NotBefore {} is too early at {now}",
        facts.not_before
    );
    assert!(facts.not_after <= now.plus(ttl + TOLERANCE), "NotAfter {} is too late at {now}", facts.not_after);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_one_hour_clock_skew_affects_neither_tokens_nor_certificate_validity() -> anyhow::Result<()> {
    let datacenter = Datacenter::form(3).await?;
    for (round, hours) in [1, -1].into_iter().enumerate() {
        let skewed = round + 1;
        let token = token(datacenter.nodes[0].running(), round as u128, Duration::from_secs(600)).await?;
        datacenter.nodes[skewed].clock.set_ahead(hours * HOUR);

        // Make the skewed server the leader. It must use the median of a majority's clocks instead of its own.
        let server = datacenter.nodes[skewed].running();
        let leader = datacenter.leader().await?;
        if leader != skewed {
            let deadline = Instant::now() + DEFAULT_TIMEOUT;
            let node = server.context().identity.node;
            datacenter.nodes[leader].running().context().replica.transfer_leadership(node, deadline).await?;
            until("the skewed server is the leader", || server.context().replica.status().leadership.is_ready_leader())
                .await?;
        }

        for node in &datacenter.nodes {
            assert_validity_period(&issue(node.running(), &token).await?, SystemClock.now());
        }
        let applied = server.context().replica.state();
        assert!(
            applied.state.access().acl().token(token.accessor, applied.state.now()).is_some(),
            "the token expired early"
        );
        let offset =
            applied.cluster_time().since(SystemClock.now()).max(SystemClock.now().since(applied.cluster_time()));
        assert!(offset <= TOLERANCE, "cluster time differs from real time by {} s", offset.as_secs());

        datacenter.nodes[skewed].clock.set_ahead(0);
    }
    Ok(())
}

/// Rotates to a new root from the same provider, as `carrack ca rotate` does, and waits for the rotation to finish.
async fn rotate(server: &Server, is_cross_signed: bool) -> anyhow::Result<()> {
    let state = server.context().replica.state().state.clone();
    let active = state.roots().mesh().active().ok_or_else(|| anyhow::anyhow!("there is no active root"))?;
    let provider = active.material.provider.clone();
    let key_kind = KeyKind::EcP256;
    let request = RotationRequest {
        cause: RotationCause::Operator,
        expected_active: active.material.id,
        source: RootSource::Generated { provider, key_kind },
        is_cross_signed,
        pauses_before_activation: false,
        ack_timeout: ACK_TIMEOUT,
    };

    let deadline = Instant::now() + DEFAULT_TIMEOUT;
    let proposed = server.context().replica.propose(Command::StartRotation(Box::new(request)), deadline).await?;
    proposed.outcome.into_result()?;

    let replica = &server.context().replica;
    let is_finished = || {
        let state = replica.state().state.clone();
        state.roots().rotation().is_none()
            && state.roots().last_rotation().is_some_and(|last| last.rotation.id.0 == proposed.index)
    };
    until("the rotation has finished", is_finished).await
}

/// All mesh certificates have expired, including the root. `carrack ca rotate` must restore issuance.
#[tokio::test(flavor = "multi_thread")]
async fn a_root_that_expired_during_downtime_is_reported_and_can_be_rotated() -> anyhow::Result<()> {
    let mut datacenter = Datacenter::form(3).await?;
    let server = datacenter.nodes[0].running();
    let state = server.context().replica.state().state.clone();
    let stored = state.roots().ca_config();
    let year = Duration::from_secs(365 * 86_400);
    let config = CaConfig { root_ttl: year, intermediate_ttl: year, ..stored.config };
    let command = Command::SetCaConfig { expected: stored.modified, config, rotation_period: None, rotation: None };
    let deadline = Instant::now() + DEFAULT_TIMEOUT;
    server.context().replica.propose(command, deadline).await?.outcome.into_result()?;
    rotate(server, true).await?;

    for node in &mut datacenter.nodes {
        node.stop().await;
        node.clock.set_ahead(400 * DAY);
    }
    for node in &mut datacenter.nodes {
        node.start(StartMode::Restart).await?;
    }
    datacenter.leader().await?;

    let server = datacenter.nodes[0].running();
    let token = token(server, 11, Duration::from_secs(600)).await?;
    // The server restarts with an outdated cluster time, so it activates its expired issuer. A background task
    // deactivates the issuer later.
    until("the expired issuer is deactivated", || server.context().issuance.service.issuer().is_none()).await?;
    let refused = issue(server, &token).await.err().map(|error| error.to_string());
    assert!(
        refused.as_ref().is_some_and(|text| text.contains("which has expired: replace it with `carrack ca rotate`")),
        "expected an error about the expired root, got {refused:?}"
    );

    rotate(server, false).await?;
    let now = SystemClock.now().plus(Duration::from_secs(400 * 86_400));
    for node in &datacenter.nodes {
        // Wait until this server signs with an issuer under the new root.
        let replica = &node.running().context().replica;
        until("an issuer under the active root", || {
            let state = replica.state().state.clone();
            let active = state.roots().mesh().active().map(|root| root.material.id);
            let issuer = node.running().context().issuance.service.issuer();
            issuer.and_then(|id| state.issuance().issuer(&id).map(|issuer| issuer.root)) == active
        })
        .await?;
        assert_validity_period(&issue(node.running(), &token).await?, now);
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn a_cluster_whose_server_certificates_all_expired_starts_and_renews_them() -> anyhow::Result<()> {
    let mut datacenter = Datacenter::form(3).await?;
    let before: Vec<_> = certificate_expiries(&datacenter);

    for node in &mut datacenter.nodes {
        node.stop().await;
        node.clock.set_ahead(40 * DAY);
    }
    for node in &mut datacenter.nodes {
        node.start(StartMode::Restart).await?;
    }
    datacenter.wait_until_all_issue().await?;

    let now = SystemClock.now().plus(Duration::from_secs(40 * 86_400));
    until("every server certificate is renewed", || {
        certificate_expiries(&datacenter).iter().zip(&before).all(|(after, before)| after > before && *after > now)
    })
    .await?;
    let accepted: u64 = datacenter.nodes.iter().map(|node| node.running().context().metrics.expired_peers()).sum();
    assert!(accepted > 0, "the metrics did not count any peer that was accepted with an expired certificate");

    let token = token(datacenter.nodes[0].running(), 9, Duration::from_secs(600)).await?;
    for node in &datacenter.nodes {
        // Read the clock again, because waiting for the certificate renewals may have taken longer than `TOLERANCE`.
        let now = SystemClock.now().plus(Duration::from_secs(40 * 86_400));
        assert_validity_period(&issue(node.running(), &token).await?, now);
    }
    Ok(())
}

/// Returns the expiry time of each member's certificate, according to the first server's state.
fn certificate_expiries(datacenter: &Datacenter) -> Vec<Timestamp> {
    let applied = datacenter.nodes[0].running().context().replica.state();
    let members = applied.state.cluster().members();
    members.filter_map(|member| member.certificate.as_ref()).map(|certificate| certificate.not_after).collect()
}
