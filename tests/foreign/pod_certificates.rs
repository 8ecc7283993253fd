//! Pod certificates with a real API server. The test acts as the kubelet, under the `NodeRestriction` plugin.

use std::{
    fs,
    sync::{Arc, RwLock},
    thread,
};

use base64::{Engine, engine::general_purpose::STANDARD};
use carrack_tests::{
    apiserver::{ADMINISTRATOR, KUBELET, RealApiServer},
    cluster::Cluster,
    foreign::Python,
    http::Http,
    json::text,
    steady::SteadyLoad,
    tls::{Credential, PeerPair},
    wait,
};
use rcgen::{KeyPair, PublicKeyData, SigningKey};
use serde_json::{Value, json};

const SIGNER: &str = "carrack.example/mesh";
const REQUESTS: &str = "/apis/certificates.k8s.io/v1alpha1/namespaces/default/podcertificaterequests";
const BUNDLE: &str = "/apis/certificates.k8s.io/v1beta1/clustertrustbundles/carrack.example:mesh:roots";
const PODS: usize = 1000;

/// Creates a Kubernetes object. Retries, because the API server's admission plugins see new objects with a delay.
fn create(client: &Http, path: &str, object: &Value) -> Value {
    wait::until(path, || {
        let response = client.send("POST", path, Some(object))?;
        wait::holds(response.status == 201, || response.body.clone()).map(|()| response.json())
    })
}

struct Kubelet {
    administrator: Http,
    own: Http,
    node: Value,
}

struct Request {
    path: String,
    key: KeyPair,
}

/// The contents of a pod's projected volume.
struct ProjectedFiles {
    credential_bundle: String,
    roots: String,
}

impl ProjectedFiles {
    fn peer(&self) -> (Credential, &str) {
        (Credential::from_pem(&self.credential_bundle, &self.credential_bundle), &self.roots)
    }
}

impl Kubelet {
    /// Creates a pod, and returns the `PodCertificateRequest` spec for it, without the public key fields.
    fn create_pod(&self, account: &Value, seconds: u32) -> Value {
        let source = json!({ "signerName": SIGNER, "keyType": "ECDSAP256", "credentialBundlePath": "bundle.pem" });
        let pod = json!({ "metadata": { "generateName": "pod-" }, "spec": {
            "nodeName": "n1", "serviceAccountName": account["name"], "automountServiceAccountToken": false,
            "containers": [{ "name": "app", "image": "app" }],
            "volumes": [{ "name": "identity", "projected": { "sources": [{ "podCertificate": source }] } }],
        }});
        let pod = &create(&self.administrator, "/api/v1/namespaces/default/pods", &pod)["metadata"];

        json!({
            "signerName": SIGNER, "podName": pod["name"], "podUID": pod["uid"], "maxExpirationSeconds": seconds,
            "serviceAccountName": account["name"], "serviceAccountUID": account["uid"],
            "nodeName": "n1", "nodeUID": self.node["metadata"]["uid"],
        })
    }

    fn request(&self, pod: &Value) -> Request {
        let key = KeyPair::generate().expect("failed to generate a key");
        let mut spec = pod.clone();
        spec["pkixPublicKey"] = STANDARD.encode(key.subject_public_key_info()).into();
        spec["proofOfPossession"] =
            STANDARD.encode(key.sign(text(&pod["podUID"]).as_bytes()).expect("failed to sign the pod UID")).into();

        let created = create(&self.own, REQUESTS, &json!({ "metadata": { "generateName": "req-" }, "spec": spec }));
        Request { path: format!("{REQUESTS}/{}", text(&created["metadata"]["name"])), key }
    }

    fn request_all(&self, pods: &[Value]) -> Vec<Request> {
        pods.iter().map(|pod| self.request(pod)).collect()
    }

    fn status(&self, request: &Request) -> Result<Value, String> {
        let status = self.administrator.read(&request.path)?["status"].clone();
        wait::holds(status["conditions"].is_array(), || "pending".into()).map(|()| status)
    }

    fn wait_for(&self, condition: &str, request: &Request) -> Value {
        let status = wait::until("the request to be issued or denied", || self.status(request));
        assert_eq!(status["conditions"][0]["type"], condition, "{status}");
        status
    }

    fn project(&self, request: &Request) -> ProjectedFiles {
        ProjectedFiles {
            credential_bundle: request.key.serialize_pem()
                + text(&self.wait_for("Issued", request)["certificateChain"]),
            roots: text(&self.own.read(BUNDLE).expect("failed to read the ClusterTrustBundle")["spec"]["trustBundle"])
                .to_owned(),
        }
    }
}

/// Waits until a follower reports a missing Kubernetes permission, and returns the RBAC manifest that its message
/// recommends.
fn advised_rbac(cluster: &mut Cluster) -> String {
    let follower = cluster.followers().remove(0);
    let token = cluster.token.clone();
    let client = cluster.server(&follower).client().with_token(&token);
    wait::until("the RBAC advice", || {
        let problems = client.read("/v1/carrack/status")?["Problems"].clone();
        let mut messages = problems.as_array().into_iter().flatten().filter_map(Value::as_str);
        let advice = messages.find_map(|message| message.split_once("echo '")?.1.split_once("' | kubectl apply"));
        advice.map(|(manifest, _)| manifest.to_owned()).ok_or_else(|| problems.to_string())
    })
}

#[test]
#[ignore = "run by .ci/full slow"]
fn a_thousand_pods_get_certificates_through_a_leader_kill_and_a_rotation() {
    let kubernetes = RealApiServer::start_with(&[
        "--feature-gates=PodCertificateRequest=true,ClusterTrustBundle=true,ClusterTrustBundleProjection=true",
        "--runtime-config=certificates.k8s.io/v1alpha1=true,certificates.k8s.io/v1beta1=true",
        "--enable-admission-plugins=NodeRestriction",
    ])
    .unwrap();
    let kubectl = |command: &str| kubernetes.kubectl(&Vec::from_iter(command.split(' ')));
    let [administrator, own] = [ADMINISTRATOR, KUBELET].map(|token| kubernetes.client(token).unwrap());
    let named = |path, name| create(&administrator, path, &json!({ "metadata": { "name": name } }));
    let [_, web, unbound] = ["reviewer", "web", "unbound"]
        .map(|name| named("/api/v1/namespaces/default/serviceaccounts", name)["metadata"].clone());
    let kubelet = Kubelet { node: named("/api/v1/nodes", "n1"), administrator, own };
    kubectl("create clusterrole reviewer --verb=get,create --resource=serviceaccounts,tokenreviews").unwrap();
    kubectl("create clusterrolebinding reviewer --clusterrole=reviewer --serviceaccount=default:reviewer").unwrap();

    let mut cluster = Cluster::form(3);
    let client = cluster.client();
    let method = json!({ "Name": "k8s", "Type": "kubernetes", "Config": {
        "Host": kubernetes.address.to_string(), "CACert": fs::read_to_string(kubernetes.ca()).unwrap(),
        "ServiceAccountJWT": kubectl("create token reviewer").unwrap(), "SignerName": SIGNER,
    }});
    let selector = "serviceaccount.name == web and pod.node == n1";
    let rule = json!({ "AuthMethod": "k8s", "Selector": selector, "BindType": "service", "BindName": "web" });
    for (path, body) in [("/v1/acl/auth-method", method), ("/v1/acl/binding-rule", rule)] {
        assert_eq!(client.send("PUT", path, Some(&body)).unwrap().status, 200);
    }

    let rbac = advised_rbac(&mut cluster);
    kubernetes.apply(&rbac).unwrap();

    let denied = kubelet.wait_for("Denied", &kubelet.request(&kubelet.create_pod(&unbound, 3600)));
    assert!(text(&denied["conditions"][0]["message"]).contains("no binding rule"), "{denied}");

    // The shortest and longest pod certificate lifetimes that Kubernetes allows, in seconds.
    let peers = [3600, 7_862_400].map(|seconds| kubelet.create_pod(&web, seconds));
    let files = Arc::new(RwLock::new(peers.each_ref().map(|pod| kubelet.project(&kubelet.request(pod)))));
    let current = files.clone();
    let load = SteadyLoad::start(move || {
        let [a, b] = &*current.read().unwrap();
        let handshake =
            |[client, server]: [&ProjectedFiles; 2]| PeerPair::new(client.peer(), server.peer())?.handshake();
        handshake([a, b]).and(handshake([b, a])).map(drop).map_err(|error| error.to_string())
    });

    let mut second_volume = peers[0].clone();
    second_volume["maxExpirationSeconds"] = 7200.into();
    kubelet.wait_for("Issued", &kubelet.request(&second_volume));

    let pods = Vec::from_iter((0..PODS).map(|_| kubelet.create_pod(&web, 86_400)));
    cluster.carrack(&["ca", "halt"]).expect_output();
    let mut requests = kubelet.request_all(&pods[..PODS / 2]);
    assert_eq!(kubelet.status(&requests[0]), Err("pending".into()));

    let leader = cluster.leader();
    thread::scope(|scope| {
        let more = scope.spawn(|| kubelet.request_all(&pods[PODS / 2..]));
        cluster.carrack(&["ca", "unhalt"]).expect_output();
        kubelet.wait_for("Issued", &requests[0]);
        cluster.server(&leader).kill();
        requests.extend(more.join().unwrap());
    });

    for request in &requests {
        kubelet.wait_for("Issued", request);
    }
    let log = cluster.carrack(&["issuance", "export", "--format", "json"]).expect_output();
    assert!(pods.iter().all(|pod| log.contains(&format!("pod default/{} slot", text(&pod["podName"])))));

    kubectl("delete clusterrolebinding carrack-signer:carrack.example:mesh").unwrap();
    wait::until("the revoked permission", || {
        wait::holds(
            kubectl("get podcertificaterequests --as=system:serviceaccount:default:reviewer").is_err(),
            String::new,
        )
    });

    cluster.carrack(&["ca", "rotate"]).expect_output();
    let wait_for_status = |expected: &str| {
        wait::until(expected, || {
            let status = cluster.carrack(&["ca", "status"]).output_or_reason()?;
            wait::holds(status.contains(expected), || status.clone())
        });
    };
    wait_for_status("has not stored the new root in the ClusterTrustBundle");
    kubernetes.apply(&rbac).unwrap();
    wait_for_status("1003 pod certificates; the kubelet refreshes the last at");

    // Renew one pod at a time. Until its turn, the second pod trusts only the old root, as with a slow kubelet.
    for (index, pod) in peers.iter().enumerate() {
        let renewed = kubelet.project(&kubelet.request(pod));
        assert_eq!(renewed.roots.matches("BEGIN CERTIFICATE").count(), 2);
        files.write().unwrap()[index] = renewed;
        load.wait_for(20);
    }
    wait_for_status("1001 pod certificates");
    load.expect_no_failure();
}

#[test]
fn later_api_versions_match_their_published_schemas() {
    let cluster = Cluster::form(1);
    let arguments = [&*cluster.any().http.to_string(), &cluster.token];
    Python::with_clients().unwrap().run(include_str!("pod_certificate_versions.py"), &arguments).unwrap();
}
