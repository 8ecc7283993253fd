//! A mock Kubernetes API server for login tests. It serves HTTPS with its own CA, and its responses are modeled on
//! those of a real kube-apiserver. Tests can make it fail, hang or return wrong data.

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
use carrack_ports::WallClock;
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

/// The default audience of a token: the API server itself.
const DEFAULT_AUDIENCE: &str = "https://kubernetes.default.svc.cluster.local";
/// The permissions that carrack's token reviewer needs.
const REVIEWER_PERMISSIONS: [&str; 2] = ["create tokenreviews", "get serviceaccounts"];

/// A shell script that mounts the directory `$0` at a pod's service account path, and then executes its arguments.
const IN_POD: &str = "mount -t tmpfs carrack-test /run && mkdir -p /run/secrets/kubernetes.io/serviceaccount \
&& mount --bind \"$0\" /run/secrets/kubernetes.io/serviceaccount && exec \"$@\"";

/// A fault to inject into the mock API server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Every request gets this status.
    Status(u16),
    /// Every request hangs without a response.
    Hang,
    /// The `TokenReview` response for every valid token reports this user name.
    User(String),
    /// Token reviews omit the audiences, as on API servers that predate audience support.
    NoAudiences,
    /// Requests for objects in namespaces that start with this prefix get this status.
    Namespaces(&'static str, u16),
}

/// A mock Kubernetes API server.
pub struct Kubernetes {
    /// The listen address.
    pub address: SocketAddr,
    /// The CA certificate in PEM.
    pub ca: String,
    objects: Arc<Mutex<Objects>>,
}

#[derive(Default)]
struct Objects {
    accounts: BTreeMap<(String, String), Account>,
    /// The valid tokens and their users. As in Kubernetes, deleting an account does not invalidate them immediately.
    tokens: BTreeMap<String, TokenInfo>,
    permissions: BTreeSet<(String, String)>,
    /// The data of every ConfigMap, by namespace and name.
    config_maps: BTreeMap<(String, String), Value>,
    fault: Option<Fault>,
    /// Number of upcoming requests to reject with 503.
    refusals_left: usize,
    connections: usize,
    last_id: u128,
}

#[derive(Clone)]
struct Account {
    uid: String,
    annotations: BTreeMap<String, String>,
}

#[derive(Clone)]
struct TokenInfo {
    namespace: String,
    name: String,
    uid: String,
    audiences: Vec<String>,
}

impl TokenInfo {
    fn user(&self) -> String {
        format!("system:serviceaccount:{}:{}", self.namespace, self.name)
    }
}

impl Kubernetes {
    /// Starts the server on a free loopback port.
    ///
    /// # Panics
    /// Panics if no port is free.
    pub fn start() -> Self {
        let (ca, config) = generate_tls_config();
        let objects = Arc::<Mutex<Objects>>::default();
        let acceptor = TlsAcceptor::from(Arc::new(config));
        let served = objects.clone();

        let address = runtime().block_on(async move {
            let listener = TcpListener::bind("127.0.0.1:0").await.expect("failed to bind a loopback port");
            let address = listener.local_addr().expect("the listener has no address");
            tokio::spawn(async move {
                while let Ok((stream, _)) = listener.accept().await {
                    tokio::spawn(serve(acceptor.clone(), stream, served.clone()));
                }
            });
            address
        });

        Self { address, ca, objects }
    }

    /// Starts a server with the service account `shop/web`. Also returns the token of a reviewer with the required
    /// permissions.
    pub fn with_reviewer() -> (Self, String) {
        let kubernetes = Self::start();
        kubernetes.create_account("shop", "web");
        kubernetes.create_account("carrack", "reviewer");
        kubernetes.allow("carrack", "reviewer", &REVIEWER_PERMISSIONS);

        let token = kubernetes.token("carrack", "reviewer", &[]);
        (kubernetes, token)
    }

    fn objects(&self) -> MutexGuard<'_, Objects> {
        self.objects.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Creates a service account, or recreates it with a new UID.
    pub fn create_account(&self, namespace: &str, name: &str) {
        let mut objects = self.objects();
        objects.last_id += 1;
        let uid = Uuid::from_u128(0x8f7b_2c1d_0000_4000_8000_0000_0000_0000 + objects.last_id).to_string();
        objects.accounts.insert((namespace.into(), name.into()), Account { uid, annotations: BTreeMap::new() });
    }

    /// Deletes a service account. Its tokens remain valid, as they do for a short time in Kubernetes.
    pub fn delete_account(&self, namespace: &str, name: &str) {
        self.objects().accounts.remove(&(namespace.to_owned(), name.to_owned()));
    }

    /// Annotates a service account.
    ///
    /// # Panics
    /// Panics if there is no such account.
    pub fn annotate(&self, namespace: &str, name: &str, annotation: &str, text: &str) {
        let mut objects = self.objects();
        let account =
            objects.accounts.get_mut(&(namespace.to_owned(), name.to_owned())).expect("no such service account");
        account.annotations.insert(annotation.into(), text.into());
    }

    /// Grants permissions such as `get serviceaccounts` to a service account.
    pub fn allow(&self, namespace: &str, name: &str, permissions: &[&str]) {
        let user = format!("system:serviceaccount:{namespace}:{name}");
        self.objects()
            .permissions
            .extend(permissions.iter().map(|permission| (user.clone(), (*permission).to_owned())));
    }

    /// Signs a token for a service account. If `audiences` is empty, the audience is this API server.
    ///
    /// # Panics
    /// Panics if there is no such account.
    pub fn token(&self, namespace: &str, name: &str, audiences: &[&str]) -> String {
        self.sign(namespace, name, audiences, None)
    }

    /// Signs a service account token whose `exp` claim is `seconds` from now. The mock API server still accepts the
    /// token after it expires.
    ///
    /// # Panics
    /// Panics if there is no such account.
    pub fn expiring_token(&self, namespace: &str, name: &str, seconds: u64) -> String {
        self.sign(namespace, name, &[], Some(seconds))
    }

    fn sign(&self, namespace: &str, name: &str, audiences: &[&str], lifetime_seconds: Option<u64>) -> String {
        let mut objects = self.objects();
        objects.last_id += 1;

        let account = objects.accounts.get(&(namespace.to_owned(), name.to_owned())).expect("no such service account");
        let audiences = if audiences.is_empty() { &[DEFAULT_AUDIENCE] } else { audiences };
        let audiences = audiences.iter().map(|audience| (*audience).to_owned()).collect();
        let issued = TokenInfo { namespace: namespace.into(), name: name.into(), uid: account.uid.clone(), audiences };

        let mut claims = json!({
            "aud": issued.audiences, "iss": DEFAULT_AUDIENCE, "sub": issued.user(), "jti": objects.last_id.to_string(),
            "kubernetes.io": { "namespace": namespace, "serviceaccount": { "name": name, "uid": issued.uid } },
        });
        if let Some(seconds) = lifetime_seconds {
            let now = SystemClock.now().seconds();
            claims["iat"] = json!(now);
            claims["exp"] = json!(now + seconds);
        }

        let parts = [r#"{"alg":"RS256","kid":"of-the-cluster"}"#.to_owned(), claims.to_string()];
        // The JWT signature is fake. Only this mock verifies tokens, and it does so by looking them up.
        let signature = format!("{:0256x}", objects.last_id);
        let token = parts.into_iter().chain([signature]).map(|part| URL_SAFE_NO_PAD.encode(part));
        let token = token.collect::<Vec<_>>().join(".");

        objects.tokens.insert(token.clone(), issued);
        token
    }

    /// Returns the data of a ConfigMap, or null if it does not exist.
    pub fn config_map(&self, namespace: &str, name: &str) -> Value {
        self.objects().config_maps.get(&(namespace.to_owned(), name.to_owned())).cloned().unwrap_or_default()
    }

    /// Invalidates a token.
    pub fn invalidate_token(&self, token: &str) {
        self.objects().tokens.remove(token);
    }

    /// Injects a fault into all later requests. `None` clears the fault.
    pub fn fail(&self, fault: Option<Fault>) {
        self.objects().fault = fault;
    }

    /// Rejects the next `count` requests with 503.
    pub fn refuse(&self, count: usize) {
        self.objects().refusals_left = count;
    }

    /// Writes a wrapper script that runs `carrack` as if in a pod, and returns its path. The script exports the API
    /// server's address and mounts `files` as the service account directory (token and CA).
    ///
    /// # Panics
    /// Panics if the script cannot be written.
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

    /// Returns the number of TLS connections accepted so far.
    pub fn connections(&self) -> usize {
        self.objects().connections
    }
}

/// Generates a CA, and a TLS configuration with a server certificate that the CA signed.
pub(crate) fn generate_tls_config() -> (String, ServerConfig) {
    let key = KeyPair::generate().expect("failed to generate a key");
    let mut ca = CertificateParams::default();
    ca.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    ca.distinguished_name.push(rcgen::DnType::CommonName, "kubernetes");
    let root = ca.self_signed(&key).expect("failed to self-sign the CA").pem();

    let server_key = KeyPair::generate().expect("failed to generate a key");
    let names = ["127.0.0.1", "localhost", "kubernetes.default.svc"].map(Into::into);
    let leaf = CertificateParams::new(names).expect("invalid SAN").signed_by(&server_key, &Issuer::new(ca, key));
    let leaf = leaf.expect("failed to sign the server certificate").der().clone();
    let server_key = PrivateKeyDer::from_pem_slice(server_key.serialize_pem().as_bytes()).expect("invalid private key");

    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let config = ServerConfig::builder_with_provider(provider).with_safe_default_protocol_versions();
    let config =
        config.expect("unsupported TLS versions").with_no_client_auth().with_single_cert(vec![leaf], server_key);
    (root, config.expect("the key does not match the certificate"))
}

async fn serve(acceptor: TlsAcceptor, stream: TcpStream, objects: Arc<Mutex<Objects>>) {
    let Ok(stream) = acceptor.accept(stream).await else { return };
    objects.lock().unwrap_or_else(PoisonError::into_inner).connections += 1;

    let service = service_fn(move |request| respond(request, objects.clone()));
    // The client may disconnect at any time.
    drop(http1::Builder::new().serve_connection(TokioIo::new(stream), service).await);
}

async fn respond(
    request: Request<Incoming>,
    objects: Arc<Mutex<Objects>>,
) -> Result<Response<Full<Bytes>>, Infallible> {
    let (head, body) = request.into_parts();
    let body = body.collect().await.map(|body| body.to_bytes()).unwrap_or_default();
    let body = serde_json::from_slice(&body).unwrap_or(Value::Null);
    let bearer = head.headers.get("authorization").and_then(|value| value.to_str().ok()?.strip_prefix("Bearer "));

    let reply = {
        let mut objects = objects.lock().unwrap_or_else(PoisonError::into_inner);
        objects.respond(head.method.as_str(), head.uri.path(), bearer.unwrap_or_default(), &body)
    };
    let Some((status, body)) = reply else {
        loop {
            std::future::pending::<()>().await;
        }
    };

    let mut response = Response::new(Full::new(Bytes::from(body.to_string())));
    *response.status_mut() = status.try_into().expect("invalid status code");
    response.headers_mut().insert("content-type", "application/json".parse().expect("invalid header value"));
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
    /// Returns the status and the body, or `None` if the request should hang.
    fn respond(&mut self, method: &str, path: &str, bearer: &str, body: &Value) -> Option<(u16, Value)> {
        if self.refusals_left > 0 {
            self.refusals_left -= 1;
            return Some(failure(503, "ServiceUnavailable", "apiserver is shutting down", &Value::Null));
        }

        match &self.fault {
            Some(Fault::Hang) => return None,
            Some(Fault::Status(status)) => {
                return Some(failure(*status, "InternalError", "it goes wrong", &Value::Null));
            }
            Some(Fault::Namespaces(prefix, status)) if path.contains(&format!("/namespaces/{prefix}")) => {
                return Some(failure(*status, "Failure", "this namespace is broken", &Value::Null));
            }
            _ => {}
        }

        let has_default_audience =
            |issued: &&TokenInfo| issued.audiences.iter().any(|audience| audience == DEFAULT_AUDIENCE);
        let Some(user) = self.tokens.get(bearer).filter(has_default_audience).map(TokenInfo::user) else {
            return Some(failure(401, "Unauthorized", "Unauthorized", &Value::Null));
        };

        let is_allowed = |permission: &str| self.permissions.contains(&(user.clone(), permission.to_owned()));
        let forbidden = |permission: &str| {
            let (verb, resource) = permission.split_once(' ').unwrap_or_default();
            let message = format!("{resource} is forbidden: User \"{user}\" cannot {verb} resource \"{resource}\"");
            failure(403, "Forbidden", &message, &json!({ "kind": resource }))
        };

        Some(match (method, path) {
            ("POST", "/apis/authentication.k8s.io/v1/tokenreviews") if !is_allowed(REVIEWER_PERMISSIONS[0]) => {
                forbidden(REVIEWER_PERMISSIONS[0])
            }
            ("POST", "/apis/authentication.k8s.io/v1/tokenreviews") => (201, self.review(body)),
            ("POST", "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews") => {
                let requested = &body["spec"]["resourceAttributes"];
                let permission =
                    [&requested["verb"], &requested["resource"]].map(|part| part.as_str().unwrap_or_default());
                (
                    201,
                    json!({ "kind": "SelfSubjectAccessReview", "status": { "allowed": is_allowed(&permission.join(" ")) } }),
                )
            }
            ("GET", path) => match path.split('/').collect::<Vec<_>>()[..] {
                ["", "api", "v1", "namespaces", _, "serviceaccounts", _] if !is_allowed(REVIEWER_PERMISSIONS[1]) => {
                    forbidden(REVIEWER_PERMISSIONS[1])
                }
                ["", "api", "v1", "namespaces", namespace, "serviceaccounts", name] => self.account(namespace, name),
                _ => failure(404, "NotFound", "the server could not find the requested resource", &json!({})),
            },
            ("PATCH", path) => match path.split('/').collect::<Vec<_>>()[..] {
                ["", "api", "v1", "namespaces", _, "configmaps", _] if !is_allowed("patch configmaps") => {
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
        let requested = spec["audiences"].as_array().into_iter().flatten().filter_map(Value::as_str);
        let mut requested: Vec<&str> = requested.collect();
        if requested.is_empty() {
            requested.push(DEFAULT_AUDIENCE);
        }

        let issued = self.tokens.get(spec["token"].as_str().unwrap_or_default());
        let confirmed = issued.map(|issued| {
            let common =
                requested.iter().filter(|requested| issued.audiences.iter().any(|audience| audience == *requested));
            (issued, common.collect::<Vec<_>>())
        });

        let status = match confirmed {
            None => json!({ "user": {}, "error": "[invalid bearer token, token lookup failed]" }),
            Some((issued, confirmed)) if confirmed.is_empty() && self.fault != Some(Fault::NoAudiences) => {
                let text =
                    format!("token audiences {:?} is invalid for the target audiences {requested:?}", issued.audiences);
                json!({ "user": {}, "error": format!("[invalid bearer token, {text}]") })
            }
            Some((issued, confirmed)) => {
                let user = match &self.fault {
                    Some(Fault::User(user)) => user.clone(),
                    _ => issued.user(),
                };
                let groups = ["system:serviceaccounts", "system:authenticated"];
                // A real API server reports the pod that a projected token is bound to.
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
