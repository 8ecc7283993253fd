//! Datacenters and servers below the previous release's feature level are refused and reported. The tests stop a
//! server, and act as its older release with its credential.

use std::{net::SocketAddr, sync::Arc, time::Duration};

use anyhow::Context;
use carrack_authority::{Command, State, federation::Table, id::FeatureLevel, levels::readers::Reader, spiffe::Name};
use carrack_base::{
    grpc_client::connect,
    network::{Network, Tcp},
    system::SystemClock,
    telemetry::metrics::Metrics,
    tls::{
        acceptor::{Acceptor, ConnectionLimits},
        client::ServerRoots,
        clock::TlsClock,
        identity::ServerIdentity,
        wan_dialer::WanDialer,
        wan_trust::{TrustedDatacenter, WanTrust},
    },
};
use carrack_ports::WallClock;
use carrack_proto::{
    convert::wan::table_to_wire,
    server::{JoinFederationRequest, WelcomeRequest, federation_client::FederationClient},
    wan::{Cursor, FollowRequest, SignIssuerRequest, StandRequest, wan_client::WanClient},
};
use carrack_server::{
    context::ServerContext,
    enroll::{
        federation_token::{FederationTokenText, create_federation_token},
        one_time_token::TOKEN_TTL_DEFAULT,
    },
    status::problems,
};
use carrack_startup::StartMode;
use carrack_tests::{
    grpc::channel_to,
    http::{Http, HttpResponse},
    in_process::{Datacenter, until},
};
use serde_json::{Value, json};
use tokio::{sync::mpsc, task::JoinSet, time::Instant};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, service::Routes, transport::Channel};

const TOO_OLD: FeatureLevel = FeatureLevel(FeatureLevel::OLDEST.0 - 1);
const FINISH: &str = "/v1/carrack/upgrade/finish";

fn context(datacenter: &Datacenter) -> &Arc<ServerContext> {
    datacenter.nodes[0].running().context()
}

fn state(datacenter: &Datacenter) -> State {
    context(datacenter).replica.state().state.clone()
}

/// Returns each problem as `code: message`.
fn problems(datacenter: &Datacenter) -> Vec<String> {
    let problems = problems::list(context(datacenter), &state(datacenter));
    problems.iter().map(|problem| format!("{}: {}", problem.code.as_str(), problem.message)).collect()
}

fn old_peers(datacenter: &Datacenter) -> Vec<String> {
    problems(datacenter).into_iter().filter(|problem| problem.starts_with("peer_too_old")).collect()
}

async fn send(client: &Http, method: &str, path: &str, body: Option<Value>) -> anyhow::Result<HttpResponse> {
    client.send_async(method, path, body.as_ref()).await.map_err(anyhow::Error::msg)
}

async fn management_token(primary: &Datacenter) -> anyhow::Result<String> {
    let created = send(&primary.nodes[0].client(), "PUT", "/v1/acl/bootstrap", None).await?;
    Ok(created.json()["SecretID"].as_str().context("the token has no SecretID")?.into())
}

async fn federation_token(primary: &Datacenter) -> anyhow::Result<FederationTokenText> {
    let name = Name::parse("datacenter", "dc2")?;
    Ok(create_federation_token(context(primary), name, TOKEN_TTL_DEFAULT).await?.0)
}

#[track_caller]
fn assert_names_levels_and_remedy(message: &str, level: &str) {
    for phrase in [level, &format!("needs level {}", FeatureLevel::OLDEST), "run `carrack upgrade finish` there"] {
        assert!(message.contains(phrase), "expected {phrase:?} in: {message}");
    }
}

#[track_caller]
fn assert_refused<T>(result: Result<T, Status>, level: &str) {
    let status = result.err().expect("the request was accepted");
    assert_eq!(status.code(), Code::FailedPrecondition, "{status}");
    assert_names_levels_and_remedy(status.message(), level);
}

/// Checks that `upgrade status` names the refused datacenter, and that `upgrade finish` fails because of it.
async fn assert_upgrade_is_blocked(client: &Http, datacenter: &str) -> anyhow::Result<()> {
    let name = format!("datacenter `{datacenter}`");

    let refused = send(client, "PUT", FINISH, Some(json!({}))).await?;
    assert!(refused.status == 409 && refused.body.contains(&name), "{refused:?}");

    let upgrade = send(client, "GET", "/v1/carrack/upgrade", None).await?.json();
    assert_eq!((&upgrade["FeatureLevel"], &upgrade["CanFinish"]), (&json!(FeatureLevel::OLDEST.0), &json!(false)));
    assert!(upgrade["OldPeers"][0].as_str().is_some_and(|peer| peer.contains(&name)), "{upgrade}");
    Ok(())
}

/// The WAN port of a stopped server.
struct StoppedServer {
    identity: Arc<ServerIdentity>,
    trust: Arc<WanTrust>,
    address: SocketAddr,
    metrics: Arc<Metrics>,
}

impl StoppedServer {
    async fn take_over(datacenter: &mut Datacenter) -> anyhow::Result<Self> {
        let context = context(datacenter);
        let identity = Arc::new(ServerIdentity::default());
        identity.set_credential(
            &datacenter.nodes[0].running().keys().tls().server()?.context("the server has no certificate")?,
        )?;

        let trust = Arc::new(WanTrust::new(context.identity.datacenter.clone(), context.identity.cluster));
        let state = state(datacenter);
        let others = state.federation().datacenters().map(|other| TrustedDatacenter {
            name: other.name.clone(),
            cluster: other.cluster,
            roots: other.server_roots.clone(),
            servers: None,
            revoked: Default::default(),
        });
        assert!(trust.replace(others.collect()).is_empty());

        let address = wan_address(datacenter)?;
        let metrics = context.metrics.clone();
        datacenter.nodes[0].stop().await;
        Ok(Self { identity, trust, address, metrics })
    }

    async fn connect(self, primary: &Datacenter) -> anyhow::Result<WanClient<Channel>> {
        let dialer = WanDialer::new(Arc::new(Tcp), self.identity, self.trust, clock(), self.metrics, None);
        let name = context(primary).identity.datacenter.clone();
        let address = wan_address(primary)?.to_string();

        let dial = move || {
            let (dialer, name, address) = (dialer.clone(), name.clone(), address.clone());
            async move { dialer.connect_confirmed(&name, &address).await }
        };
        Ok(WanClient::new(connect(|endpoint| endpoint, dial).await?))
    }

    /// Responds to every call with `UNIMPLEMENTED`, until the returned tasks are shut down.
    async fn serve_no_rpc(self) -> anyhow::Result<JoinSet<()>> {
        let acceptor = Acceptor::wan(self.identity, self.trust, clock(), ConnectionLimits::WAN, self.metrics, None);
        let (accepted, connections) = mpsc::channel(16);
        let router = tonic::transport::Server::builder().add_routes(Routes::default());

        let mut tasks = JoinSet::new();
        tasks.spawn(acceptor.run(Tcp.listen(self.address).await?, accepted));
        tasks.spawn(async move {
            router.serve_with_incoming(ReceiverStream::new(connections)).await.expect("the mock primary failed");
        });
        Ok(tasks)
    }
}

fn wan_address(datacenter: &Datacenter) -> anyhow::Result<SocketAddr> {
    datacenter.nodes[0].running().config().listen.wan.context("the WAN port is off")
}

fn clock() -> TlsClock {
    TlsClock::new(|| SystemClock.now())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_datacenter_and_an_old_server_cannot_join() -> anyhow::Result<()> {
    let mut dc1 = Datacenter::form_mid_upgrade("dc1", StartMode::Bootstrap).await?;
    let token = federation_token(&dc1).await?;
    let mut primary = FederationClient::new(channel_to(&token.addresses[0], ServerRoots::Pinned(token.pin)).await?);

    let welcome = |feature_level| WelcomeRequest {
        secret: token.secret.to_vec().into(),
        datacenter: "dc2".into(),
        feature_level,
    };
    for (level, phrase) in [(TOO_OLD.0, "at feature level 5"), (0, "below feature level 6")] {
        assert_refused(primary.welcome(welcome(level)).await, phrase);

        let WelcomeRequest { secret, datacenter, feature_level } = welcome(level);
        let join = JoinFederationRequest { secret, datacenter, feature_level, ..JoinFederationRequest::default() };
        assert_refused(primary.join(join).await, phrase);
    }
    primary.welcome(welcome(FeatureLevel::OLDEST.0)).await?;
    assert_eq!(state(&dc1).federation().datacenters().count(), 0);

    let error = format!("{:#}", dc1.add_at("b", TOO_OLD).await.expect_err("the old server has joined"));
    assert!(error.contains("only feature level 5, but the cluster uses level 6: install a newer carrack"), "{error}");
    assert_eq!(state(&dc1).cluster().members().count(), 1);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_secondary_is_refused_and_blocks_the_upgrade_until_it_reports_a_higher_level() -> anyhow::Result<()> {
    let dc1 = Datacenter::form_mid_upgrade("dc1", StartMode::Bootstrap).await?;
    let operator = dc1.nodes[0].client().with_token(&management_token(&dc1).await?);
    let mut dc2 = Datacenter::form_secondary(1, "dc2", &[], &dc1).await?;

    let reader = Reader::Datacenter(context(&dc2).identity.datacenter.clone(), context(&dc2).identity.cluster);
    let recorded = || state(&dc1).cluster().reported_level(&reader);
    until("dc2 has announced its level", || recorded() == Some(FeatureLevel::SUPPORTED)).await?;
    let mut old = StoppedServer::take_over(&mut dc2).await?.connect(&dc1).await?;

    // The primary never lowers a recorded level, so the test starts from the record that old data would have.
    let downgrade = Command::AnnounceReader { reader: reader.clone(), reads: FeatureLevel(3) };
    context(&dc1).replica.propose(downgrade, Instant::now() + Duration::from_secs(60)).await?.outcome.into_result()?;

    let follow = |level: FeatureLevel| FollowRequest {
        table: table_to_wire(Table::Intentions).into(),
        from: Some(Cursor::default()),
        reads: level.0,
    };
    assert_refused(old.follow(follow(TOO_OLD)).await, "at feature level 5");
    assert_eq!(recorded(), Some(TOO_OLD));

    assert_refused(old.stand(StandRequest::default()).await, "at feature level 5");
    let sign = SignIssuerRequest { node_name: "a".into(), root: vec![0; 20].into(), ..SignIssuerRequest::default() };
    assert_refused(old.sign_issuer(sign).await, "at feature level 5");

    let [problem] = &old_peers(&dc1)[..] else { panic!("{:?}", problems(&dc1)) };
    assert_names_levels_and_remedy(problem, "datacenter `dc2` is at feature level 5");
    assert_upgrade_is_blocked(&operator, "dc2").await?;

    // A secondary that has just raised its level may replicate before its announcement arrives.
    old.follow(follow(FeatureLevel::OLDEST)).await?;

    dc2.nodes[0].start(StartMode::Restart).await?;
    until("the problem is resolved", || old_peers(&dc1).is_empty()).await?;
    let finished = send(&operator, "PUT", FINISH, Some(json!({}))).await?;
    assert_eq!(finished.json()["FeatureLevel"], FeatureLevel::SUPPORTED.0);
    Ok(())
}

#[tokio::test(flavor = "multi_thread")]
async fn an_old_primary_is_refused_and_blocks_the_upgrade_until_it_is_upgraded() -> anyhow::Result<()> {
    let mut dc1 = Datacenter::form(1).await?;
    let token = management_token(&dc1).await?;
    let dc2 = Datacenter::form_mid_upgrade("dc2", StartMode::BootstrapSecondary(federation_token(&dc1).await?)).await?;
    let operator = dc2.nodes[0].client().with_token(&token);
    until("dc2 has the token", || state(&dc2).access().acl().token_count() == 1).await?;

    let mut old = StoppedServer::take_over(&mut dc1).await?.serve_no_rpc().await?;
    until("dc2 reports its primary", || !old_peers(&dc2).is_empty()).await?;
    assert_names_levels_and_remedy(&old_peers(&dc2)[0], "datacenter `dc1` is below feature level 6");
    assert_upgrade_is_blocked(&operator, "dc1").await?;

    // The first request may still use the connection to the stopped server.
    let create_policy = || send(&operator, "PUT", "/v1/acl/policy", Some(json!({ "Name": "global" })));
    create_policy().await?;
    let refused = create_policy().await?;
    assert_ne!(refused.status, 200);
    assert_names_levels_and_remedy(&refused.body, "datacenter `dc1` is below feature level 6");

    old.shutdown().await;
    dc1.nodes[0].start(StartMode::Restart).await?;
    dc1.leader().await?;
    let primary = dc1.nodes[0].client().with_token(&token);
    let created = send(&primary, "PUT", "/v1/acl/policy", Some(json!({ "Name": "new" })));
    assert_eq!(created.await?.status, 200);

    until("dc2 replicates again", || {
        state(&dc2).access().acl().policies().any(|policy| policy.name == "new") && old_peers(&dc2).is_empty()
    })
    .await?;
    let finished = send(&operator, "PUT", FINISH, Some(json!({}))).await?;
    assert_eq!(finished.json()["FeatureLevel"], FeatureLevel::SUPPORTED.0);
    Ok(())
}
