//! The xDS protocol of the agent's SDS, with a test client that sends requests that Envoy rarely sends.

use std::path::Path;

use carrack_proto::envoy_secrets::{
    DiscoveryRequest, DiscoveryResponse, Node, Status as ErrorDetail, Struct, Value,
    secret_discovery_service_client::SecretDiscoveryServiceClient, value::Kind,
};
use carrack_tests::{cluster::Cluster, http::runtime, leaf::LeafFiles, socket, wait};
use tokio::{sync::mpsc, time::timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

use super::Mesh;
use crate::identities::rotate;

const PARTNER: &str = "spiffe://partner.test";
const VALIDATOR: &str = "envoy.tls.cert_validator.spiffe";

struct Stream {
    requests: mpsc::Sender<DiscoveryRequest>,
    responses: Streaming<DiscoveryResponse>,
}

impl Stream {
    fn open(path: &Path, first: DiscoveryRequest) -> Self {
        let (requests, receiver) = mpsc::channel(4);
        requests.blocking_send(first).expect("the SDS stream is closed");

        let responses = runtime().block_on(async {
            let channel = socket::connect(path).await.expect("failed to connect to the agent's socket");
            SecretDiscoveryServiceClient::new(channel).stream_secrets(ReceiverStream::new(receiver)).await
        });
        Self { requests, responses: responses.expect("the agent refused to open an SDS stream").into_inner() }
    }

    fn send(&self, request: DiscoveryRequest) {
        self.requests.blocking_send(request).expect("the SDS stream is closed");
    }

    fn next(&mut self) -> Result<DiscoveryResponse, Status> {
        let next = runtime().block_on(async { timeout(wait::DEFAULT_TIMEOUT, self.responses.message()).await });
        next.expect("timed out waiting for an SDS response").map(|response| response.expect("the SDS stream is closed"))
    }
}

fn request(names: &[&str]) -> DiscoveryRequest {
    DiscoveryRequest { resource_names: names.iter().map(|name| (*name).into()).collect(), ..Default::default() }
}

/// The encoded secrets as text, in which names and PEM are readable.
fn secrets(response: &DiscoveryResponse) -> Vec<String> {
    response.resources.iter().map(|secret| String::from_utf8_lossy(&secret.value).into_owned()).collect()
}

/// Federates with `partner.test`, waits until the agent serves the partner's bundle, and returns a line of the PEM of
/// the partner's root.
fn federate(mesh: &Mesh) -> String {
    let root = Cluster::form(1).carrack(&["ca", "roots", "--pem"]).expect_output();
    mesh.run(&["bundle", "set", "partner.test", &mesh.write("partner.pem", &root)]);

    // The last full PEM line is part of the root's signature, so it identifies this root.
    let line = root.lines().rfind(|line| line.len() == 64).expect("the root's PEM has no 64-character line").to_owned();
    let mut stream = Stream::open(&mesh.socket, request(&[PARTNER]));
    while !secrets(&stream.next().expect("the SDS stream returned an error"))[0].contains(&line) {}
    line
}

#[test]
fn a_new_stream_gets_a_response_despite_an_old_nonce() {
    let mesh = Mesh::form();
    for old in ["1", "7", "from-another-server"] {
        let first = DiscoveryRequest { version_info: old.into(), response_nonce: old.into(), ..request(&["default"]) };
        let mut stream = Stream::open(&mesh.socket, first);
        let response = stream.next().expect("the SDS stream returned an error");
        assert!(secrets(&response)[0].contains("PRIVATE KEY") && response.version_info != old);

        // An acknowledgement and a request with a stale nonce get no response, so the next response is for the third
        // request.
        stream.send(DiscoveryRequest { response_nonce: response.nonce.clone(), ..request(&["default"]) });
        stream.send(DiscoveryRequest { response_nonce: "stale".into(), ..request(&["web"]) });
        stream.send(DiscoveryRequest { response_nonce: response.nonce, ..request(&["ROOTCA"]) });
        assert!(secrets(&stream.next().expect("the SDS stream returned an error"))[0].contains("ROOTCA"));
    }
}

#[test]
fn bundles_are_served_under_spires_names_and_an_unknown_name_blocks_no_other() {
    let mesh = Mesh::form();
    let partner_root = federate(&mesh);
    let first = |request| Stream::open(&mesh.socket, request).next().map(|response| secrets(&response));
    // For each secret: whether it has the partner's root, and whether it has the SPIFFE validator.
    let shapes = |disable: Option<Kind>| {
        let fields = [("disable_spiffe_cert_validation".into(), Value { kind: disable })].into();
        let node = Some(Node { metadata: Some(Struct { fields }), ..Node::default() });
        let names = request(&["ROOTCA", "db", PARTNER, "spiffe://unknown.test", "ALL"]);
        let secrets = first(DiscoveryRequest { node, ..names }).expect("the SDS stream returned an error");
        secrets.iter().map(|secret| (secret.contains(&partner_root), secret.contains(VALIDATOR))).collect::<Vec<_>>()
    };

    assert_eq!(shapes(None), [(false, false), (true, true), (false, true), (true, true)]);
    assert_eq!(shapes(Some(Kind::BoolValue(false))), [(false, true), (true, true), (false, true), (true, true)]);
    assert_eq!(
        shapes(Some(Kind::StringValue("true".into()))),
        [(false, false), (true, false), (false, true), (true, true)]
    );

    assert_eq!(
        first(request(&["db"])).expect_err("the agent accepted a request for only an unknown secret").code(),
        Code::InvalidArgument
    );
    let everything = first(request(&[])).expect("the SDS stream returned an error");
    let [_own, partner, api, web] = &everything[..] else { panic!("expected 4 secrets, got {}", everything.len()) };
    assert!(partner.contains(PARTNER) && api.contains("/svc/api") && web.contains("/svc/web"));
}

#[test]
fn a_rejected_response_is_sent_again_without_federated_bundles() {
    let mesh = Mesh::form();
    let partner_root = federate(&mesh);
    let mut stream = Stream::open(&mesh.socket, request(&["ALL"]));
    let rejection = |response: &DiscoveryResponse| DiscoveryRequest {
        response_nonce: response.nonce.clone(),
        error_detail: Some(ErrorDetail { code: 3, message: "this message names no trust domain".into() }),
        ..request(&["ALL"])
    };

    let full = stream.next().expect("the SDS stream returned an error");
    assert!(secrets(&full)[0].contains(&partner_root));
    stream.send(rejection(&full));
    let reduced = stream.next().expect("the SDS stream returned an error");
    assert!(secrets(&reduced)[0].contains("CERTIFICATE") && !secrets(&reduced)[0].contains(&partner_root));

    // The agent does not respond to a second rejection. After the next bundle change, it sends the partner's bundle
    // again.
    stream.send(rejection(&reduced));
    let file = mesh.directory.path().join("partner.pem").display().to_string();
    mesh.run(&["bundle", "set", "third.test", &file]);
    let restored = secrets(&stream.next().expect("the SDS stream returned an error"));
    assert!(restored[0].contains("partner.test") && restored[0].contains("third.test"));
}

#[test]
fn the_agent_warns_about_a_configuration_from_an_earlier_release() {
    let mesh = Mesh::form();
    federate(&mesh);
    let subscribe = |metadata| {
        let node = Some(Node { id: "web".into(), cluster: "web".into(), metadata });
        Stream::open(&mesh.socket, DiscoveryRequest { node, ..request(&["ALL"]) })
            .next()
            .expect("the SDS stream returned an error");
    };
    let has_warned = || mesh.agent.log().contains("an earlier `carrack envoy bootstrap`");

    subscribe(Some(Struct::default()));
    assert!(!has_warned());
    subscribe(None);
    wait::until("the warning", || wait::holds(has_warned(), || mesh.agent.log()));
}

#[test]
fn roots_are_updated_while_no_certificate_can_be_issued() {
    let mut mesh = Mesh::form();
    let old_root = mesh.run(&["ca", "roots", "--pem"]);
    let old_id = mesh.cluster.any().client().read("/v1/connect/ca/roots").unwrap()["ActiveRootID"].take();
    let has_old_root = |response: &DiscoveryResponse| secrets(response)[0].contains(old_root.trim());

    // This certificate keeps the first root in the trust bundle.
    LeafFiles::generate(&mesh.cluster, "db", mesh.directory.path());
    let mut roots = Stream::open(&mesh.socket, request(&["ROOTCA"]));
    let mut certificate = Stream::open(&mesh.socket, request(&["default"]));
    assert!(has_old_root(&roots.next().unwrap()));
    rotate(&mesh.cluster);

    mesh.run(&["ca", "halt"]);
    let tokens = mesh.cluster.carrack(&["acl", "token", "list", "--format", "json"]).expect_json();
    for token in tokens.as_array().unwrap().iter().filter(|token| token["AuthMethod"] == "unix") {
        mesh.run(&["acl", "token", "delete", token["AccessorID"].as_str().unwrap()]);
    }
    while certificate.next().is_ok() {}

    mesh.run(&["ca", "revoke", "--root", old_id.as_str().unwrap(), "--force"]);
    while has_old_root(&roots.next().expect("the stream of roots returned an error")) {}

    mesh.agent.kill();
    mesh.agent.start(None);
    mesh.agent.wait_until_ready();
    let resumed = DiscoveryRequest { version_info: "3".into(), ..request(&["ROOTCA", "default"]) };
    let mut stream = Stream::open(&mesh.socket, resumed);
    let response = stream.next().expect("the resumed stream returned an error");
    assert!(response.resources.len() == 1 && !has_old_root(&response));

    mesh.run(&["ca", "unhalt"]);
    assert!(secrets(&stream.next().unwrap())[1].contains("PRIVATE KEY"));
}
