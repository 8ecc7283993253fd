//! A Kubernetes API server as far as logins know one: HTTPS with a CA of its own, and the answers that a real
//! kube-apiserver was seen to give. It can fail, hang and lie.

use std::{
    collections::{BTreeMap, BTreeSet},
    convert::Infallible,
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
};

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use bytes::Bytes;
use carrack_base::system::SystemClock;
use carrack_raft::ports::WallClock;
use http_body_util::{BodyExt, Full};
use hyper::{Request, Response, body::Incoming, server::conn::http1, service::service_fn};
use hyper_util::rt::TokioIo;
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use rustix::process::geteuid;
use rustls::{
    ServerConfig,
    pki_types::{PrivateKeyDer, pem::PemObject},
};
use serde_json::{Value, json};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::TlsAcceptor;
use uuid::Uuid;

use crate::{binary, http::runtime, script};

/// For whom tokens are that name nobody.
const OWN_AUDIENCE: &str = "https://kubernetes.default.svc.cluster.local";
/// What a reviewer of carrack's needs.
const REVIEWER: [&str; 2] = ["create tokenreviews", "get serviceaccounts"];

/// Shows a directory where pods have their secrets, to the process alone that it becomes.
const IN_POD: &str = "mount -t tmpfs carrack-test /run && mkdir -p /run/secrets/kubernetes.io/serviceaccount \
&& mount --bind \"$0\" /run/secrets/kubernetes.io/serviceaccount && exec \"$@\"";

/// What goes wrong.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Every request is answered with this status.
    Status(u16),
    /// No request is answered.
    Silence,
    /// Every good token is said to be of this user.
    User(String),
    /// No audience is confirmed, as before audiences were known.
    NoAudiences,
    /// Requests for objects in namespaces that start with this prefix get this status.
    Namespaces(&'static str, u16),
}

/// The API server of a cluster.
pub struct Kubernetes {
    /// Where it listens.
    pub address: SocketAddr,
    /// Its CA in PEM.
    pub ca: String,
    objects: Arc<Mutex<Objects>>,
}

#[derive(Default)]
struct Objects {
    accounts: BTreeMap<(String, String), Account>,
    /// Every good token, with its user. As with the real one, a deletion is not heard of at once.
    tokens: BTreeMap<String, Issued>,
    rights: BTreeSet<(String, String)>,
    /// The data of every ConfigMap, by namespace and name.
    config_maps: BTreeMap<(String, String), Value>,
    fault: Option<Fault>,
    /// How many requests are still refused with 503.
    refused: usize,
    connections: usize,
    made: u128,
}

#[derive(Clone)]
struct Account {
    uid: String,
    annotations: BTreeMap<String, String>,
}

#[derive(Clone)]
struct Issued {
    namespace: String,
    name: String,
    uid: String,
    audiences: Vec<String>,
}

impl Issued {
    fn user(&self) -> String {
        format!("system:serviceaccount:{}:{}", self.namespace, self.name)
    }
}

impl Kubernetes {
    /// Starts one on a free port of loopback.
    ///
    /// # Panics
    /// Panics if no port is free.
    pub fn start() -> Self {
        let (ca, config) = certified();
        let objects = Arc::<Mutex<Objects>>::default();
        let (acceptor, served) = (TlsAcceptor::from(Arc::new(config)), objects.clone());
        let address = runtime().block_on(async move {
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
            let address = listener.local_addr().expect("a listener has an address");
            tokio::spawn(async move {
                while let Ok((stream, _)) = listener.accept().await {
                    tokio::spawn(serve(acceptor.clone(), stream, served.clone()));
                }
            });
            address
        });
        Self { address, ca, objects }
    }

    /// One with an account `web` in the namespace `shop`, and the token of a reviewer that may do what it is for.
    pub fn with_reviewer() -> (Self, String) {
        let kubernetes = Self::start();
        kubernetes.make_account("shop", "web");
        kubernetes.make_account("carrack", "reviewer");
        kubernetes.allow("carrack", "reviewer", &REVIEWER);
        let token = kubernetes.token("carrack", "reviewer", &[]);
        (kubernetes, token)
    }

    fn objects(&self) -> MutexGuard<'_, Objects> {
        self.objects.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Makes a service account, or makes it anew.
    pub fn make_account(&self, namespace: &str, name: &str) {
        let mut objects = self.objects();
        objects.made += 1;
        let uid = Uuid::from_u128(0x8f7b_2c1d_0000_4000_8000_0000_0000_0000 + objects.made).to_string();
        objects.accounts.insert((namespace.into(), name.into()), Account { uid, annotations: BTreeMap::new() });
    }

    /// Deletes a service account. Its tokens are good for a while.
    pub fn delete_account(&self, namespace: &str, name: &str) {
        self.objects().accounts.remove(&(namespace.to_owned(), name.to_owned()));
    }

    /// Annotates a service account.
    ///
    /// # Panics
    /// Panics if there is none.
    pub fn annotate(&self, namespace: &str, name: &str, annotation: &str, text: &str) {
        let mut objects = self.objects();
        let account = objects.accounts.get_mut(&(namespace.to_owned(), name.to_owned())).expect("it is there");
        account.annotations.insert(annotation.into(), text.into());
    }

    /// Lets a service account do such things as `get serviceaccounts`.
    pub fn allow(&self, namespace: &str, name: &str, rights: &[&str]) {
        let user = format!("system:serviceaccount:{namespace}:{name}");
        self.objects().rights.extend(rights.iter().map(|right| (user.clone(), (*right).to_owned())));
    }

    /// Signs a token for a service account; without audiences for this API server.
    ///
    /// # Panics
    /// Panics if there is no such account.
    pub fn token(&self, namespace: &str, name: &str, audiences: &[&str]) -> String {
        self.sign(namespace, name, audiences, None)
    }

    /// Signs a token for this API server whose `exp` is this many seconds from now. The server accepts it even after
    /// that.
    ///
    /// # Panics
    /// Panics if there is no such account.
    pub fn expiring_token(&self, namespace: &str, name: &str, seconds: u64) -> String {
        self.sign(namespace, name, &[], Some(seconds))
    }

    fn sign(&self, namespace: &str, name: &str, audiences: &[&str], lifetime_seconds: Option<u64>) -> String {
        let mut objects = self.objects();
        objects.made += 1;
        let account = objects.accounts.get(&(namespace.to_owned(), name.to_owned())).expect("it is there");
        let audiences = if audiences.is_empty() { &[OWN_AUDIENCE] } else { audiences };
        let audiences = audiences.iter().map(|audience| (*audience).to_owned()).collect();
        let issued = Issued { namespace: namespace.into(), name: name.into(), uid: account.uid.clone(), audiences };
        let mut claims = json!({
            "aud": issued.audiences, "iss": OWN_AUDIENCE, "sub": issued.user(), "jti": objects.made.to_string(),
            "kubernetes.io": { "namespace": namespace, "serviceaccount": { "name": name, "uid": issued.uid } },
        });
        if let Some(seconds) = lifetime_seconds {
            let now = SystemClock.now().seconds();
            (claims["iat"], claims["exp"]) = (json!(now), json!(now + seconds));
        }
        let parts = [r#"{"alg":"RS256","kid":"of-the-cluster"}"#.to_owned(), claims.to_string()];
        // Nobody but this server verifies it, and it knows what it has signed.
        let signature = format!("{:0256x}", objects.made);
        let token = parts.into_iter().chain([signature]).map(|part| URL_SAFE_NO_PAD.encode(part));
        let token = token.collect::<Vec<_>>().join(".");
        objects.tokens.insert(token.clone(), issued);
        token
    }

    /// The data of a ConfigMap; null: there is none.
    pub fn config_map(&self, namespace: &str, name: &str) -> Value {
        self.objects().config_maps.get(&(namespace.to_owned(), name.to_owned())).cloned().unwrap_or_default()
    }

    /// The token is good no more.
    pub fn end_token(&self, token: &str) {
        self.objects().tokens.remove(token);
    }

    /// Goes wrong in this way from now on, or in none.
    pub fn fail(&self, fault: Option<Fault>) {
        self.objects().fault = fault;
    }

    /// Refuses this many requests with 503, and is well then.
    pub fn refuse(&self, count: usize) {
        self.objects().refused = count;
    }

    /// A `carrack` that runs in a pod: Kubernetes tells it the address of the API server, and what is in `files` is
    /// where pods have their token and their CA.
    ///
    /// # Panics
    /// Panics if it cannot be written.
    pub fn pod(&self, files: &Path) -> PathBuf {
        let program = files.with_extension("pod");
        let user = if geteuid().is_root() { "" } else { "--user --map-root-user " };
        let lines = format!(
            "export KUBERNETES_SERVICE_HOST={} KUBERNETES_SERVICE_PORT={}
exec unshare --mount --propagation private {user}sh -c '{IN_POD}' '{}' '{}' \"$@\"",
            self.address.ip(),
            self.address.port(),
            files.display(),
            binary::carrack().display()
        );
        script::write(&program, &lines);
        program
    }

    /// How many connections were made to it.
    pub fn connections(&self) -> usize {
        self.objects().connections
    }
}

/// A CA, and a server certificate under it.
fn certified() -> (String, ServerConfig) {
    let key = KeyPair::generate().expect("a key can be made");
    let mut ca = CertificateParams::default();
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    ca.distinguished_name.push(rcgen::DnType::CommonName, "kubernetes");
    let root = ca.self_signed(&key).expect("it signs itself").pem();
    let own = KeyPair::generate().expect("a key can be made");
    let names = ["127.0.0.1", "localhost", "kubernetes.default.svc"].map(Into::into);
    let leaf = CertificateParams::new(names).expect("they are names").signed_by(&own, &Issuer::new(ca, key));
    let leaf = leaf.expect("it signs").der().clone();
    let own = PrivateKeyDer::from_pem_slice(own.serialize_pem().as_bytes()).expect("it is a key");
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let config = config.expect("the provider has them").with_no_client_auth().with_single_cert(vec![leaf], own);
    (root, config.expect("the key is that of the certificate"))
}

async fn serve(acceptor: TlsAcceptor, stream: TcpStream, objects: Arc<Mutex<Objects>>) {
    let Ok(stream) = acceptor.accept(stream).await else { return };
    objects.lock().unwrap_or_else(PoisonError::into_inner).connections += 1;
    let service = service_fn(move |request| answer(request, objects.clone()));
    // Whoever asks may go away.
    drop(http1::Builder::new().serve_connection(TokioIo::new(stream), service).await);
}

async fn answer(request: Request<Incoming>, objects: Arc<Mutex<Objects>>) -> Result<Response<Full<Bytes>>, Infallible> {
    let (head, body) = request.into_parts();
    let body = body.collect().await.map(|body| body.to_bytes()).unwrap_or_default();
    let body = serde_json::from_slice(&body).unwrap_or(Value::Null);
    let bearer = head.headers.get("authorization").and_then(|value| value.to_str().ok()?.strip_prefix("Bearer "));
    let answered = {
        let mut objects = objects.lock().unwrap_or_else(PoisonError::into_inner);
        objects.answer(head.method.as_str(), head.uri.path(), bearer.unwrap_or_default(), &body)
    };
    let Some((status, body)) = answered else {
        loop {
            std::future::pending::<()>().await;
        }
    };
    let mut response = Response::new(Full::new(Bytes::from(body.to_string())));
    *response.status_mut() = status.try_into().expect("it is a status");
    response.headers_mut().insert("content-type", "application/json".parse().expect("it is a value"));
    Ok(response)
}

fn failure(code: u16, reason: &str, message: &str, details: &Value) -> (u16, Value) {
    let body = json!({
        "kind": "Status", "apiVersion": "v1", "metadata": {}, "status": "Failure",
        "message": message, "reason": reason, "details": details, "code": code,
    });
    (code, body)
}

impl Objects {
    /// `None`: it is silent.
    fn answer(&mut self, method: &str, path: &str, bearer: &str, body: &Value) -> Option<(u16, Value)> {
        if self.refused > 0 {
            self.refused -= 1;
            return Some(failure(503, "ServiceUnavailable", "apiserver is shutting down", &Value::Null));
        }
        match &self.fault {
            Some(Fault::Silence) => return None,
            Some(Fault::Status(status)) => {
                return Some(failure(*status, "InternalError", "it goes wrong", &Value::Null));
            }
            Some(Fault::Namespaces(prefix, status)) if path.contains(&format!("/namespaces/{prefix}")) => {
                return Some(failure(*status, "Failure", "this namespace is broken", &Value::Null));
            }
            _ => {}
        }
        let is_own = |issued: &&Issued| issued.audiences.iter().any(|audience| audience == OWN_AUDIENCE);
        let Some(user) = self.tokens.get(bearer).filter(is_own).map(Issued::user) else {
            return Some(failure(401, "Unauthorized", "Unauthorized", &Value::Null));
        };
        let may = |right: &str| self.rights.contains(&(user.clone(), right.to_owned()));
        let forbidden = |right: &str| {
            let (verb, resource) = right.split_once(' ').unwrap_or_default();
            let message = format!("{resource} is forbidden: User \"{user}\" cannot {verb} resource \"{resource}\"");
            failure(403, "Forbidden", &message, &json!({ "kind": resource }))
        };
        Some(match (method, path) {
            ("POST", "/apis/authentication.k8s.io/v1/tokenreviews") if !may(REVIEWER[0]) => forbidden(REVIEWER[0]),
            ("POST", "/apis/authentication.k8s.io/v1/tokenreviews") => (201, self.review(body)),
            ("POST", "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews") => {
                let asked = &body["spec"]["resourceAttributes"];
                let right = [&asked["verb"], &asked["resource"]].map(|part| part.as_str().unwrap_or_default());
                (201, json!({ "kind": "SelfSubjectAccessReview", "status": { "allowed": may(&right.join(" ")) } }))
            }
            ("GET", path) => match path.split('/').collect::<Vec<_>>()[..] {
                ["", "api", "v1", "namespaces", _, "serviceaccounts", _] if !may(REVIEWER[1]) => forbidden(REVIEWER[1]),
                ["", "api", "v1", "namespaces", namespace, "serviceaccounts", name] => self.account(namespace, name),
                _ => failure(404, "NotFound", "the server could not find the requested resource", &json!({})),
            },
            ("PATCH", path) => match path.split('/').collect::<Vec<_>>()[..] {
                ["", "api", "v1", "namespaces", _, "configmaps", _] if !may("patch configmaps") => {
                    forbidden("patch configmaps")
                }
                ["", "api", "v1", "namespaces", namespace, "configmaps", name] => {
                    self.config_maps.insert((namespace.into(), name.into()), body["data"].clone());
                    (200, body.clone())
                }
                _ => failure(404, "NotFound", "the server could not find the requested resource", &json!({})),
            },
            _ => failure(404, "NotFound", "the server could not find the requested resource", &json!({})),
        })
    }

    fn review(&self, body: &Value) -> Value {
        let spec = &body["spec"];
        let asked = spec["audiences"].as_array().into_iter().flatten().filter_map(Value::as_str);
        let mut asked: Vec<&str> = asked.collect();
        if asked.is_empty() {
            asked.push(OWN_AUDIENCE);
        }
        let issued = self.tokens.get(spec["token"].as_str().unwrap_or_default());
        let confirmed = issued.map(|issued| {
            let both = asked.iter().filter(|asked| issued.audiences.iter().any(|audience| audience == *asked));
            (issued, both.collect::<Vec<_>>())
        });
        let status = match confirmed {
            None => json!({ "user": {}, "error": "[invalid bearer token, token lookup failed]" }),
            Some((issued, confirmed)) if confirmed.is_empty() && self.fault != Some(Fault::NoAudiences) => {
                let text =
                    format!("token audiences {:?} is invalid for the target audiences {asked:?}", issued.audiences);
                json!({ "user": {}, "error": format!("[invalid bearer token, {text}]") })
            }
            Some((issued, confirmed)) => {
                let user = match &self.fault {
                    Some(Fault::User(user)) => user.clone(),
                    _ => issued.user(),
                };
                let groups = ["system:serviceaccounts", "system:authenticated"];
                // The real one knows of a projected token for which pod it was made.
                let extra = json!({
                    "authentication.kubernetes.io/pod-name": [format!("{}-1", issued.name)],
                    "authentication.kubernetes.io/pod-uid": [format!("pod-of-{}", issued.uid)],
                    "authentication.kubernetes.io/node-name": [format!("host-of-{}", issued.name)],
                });
                let user = json!({ "username": user, "uid": issued.uid, "groups": groups, "extra": extra });
                match self.fault {
                    Some(Fault::NoAudiences) => json!({ "authenticated": true, "user": user }),
                    _ => json!({ "authenticated": true, "user": user, "audiences": confirmed }),
                }
            }
        };
        json!({
            "kind": "TokenReview", "apiVersion": "authentication.k8s.io/v1",
            "metadata": { "creationTimestamp": null }, "spec": spec, "status": status,
        })
    }

    fn account(&self, namespace: &str, name: &str) -> (u16, Value) {
        let Some(account) = self.accounts.get(&(namespace.to_owned(), name.to_owned())) else {
            let message = format!("serviceaccounts \"{name}\" not found");
            return failure(404, "NotFound", &message, &json!({ "name": name, "kind": "serviceaccounts" }));
        };
        let mut metadata = json!({ "name": name, "namespace": namespace, "uid": account.uid });
        if !account.annotations.is_empty() {
            metadata["annotations"] = json!(account.annotations);
        }
        (200, json!({ "kind": "ServiceAccount", "apiVersion": "v1", "metadata": metadata }))
    }
}
