//! Simulated Linkerd and Istio proxies. They request certificates from the servers' real listeners, and manage their
//! trust anchors as linkerd2-proxy and ztunnel do. They renew within a minute, so that a short run has many renewals.

use std::{sync::Arc, time::Duration};

use carrack_authority::{
    key::{Der, KeyKind, Signer},
    roots::mesh::MeshKind,
    spiffe::Identity,
    x509::{RequestedName, build_csr, pem},
};
use carrack_base::{
    keys::secret::KeyFactory,
    network::Network,
    tls::{
        client::{Alpn, ClientDialer, ServerRoots},
        clock::TlsClock,
    },
};
use carrack_proto::{
    istio::{IstioCertificateRequest, istio_certificate_service_client::IstioCertificateServiceClient},
    linkerd::{CertifyRequest, identity_client::IdentityClient},
};
use futures::FutureExt;
use rand::RngExt;
use rustls::{
    ClientConfig, RootCertStore,
    pki_types::{CertificateDer, ServerName},
    version::TLS13,
};
use tokio::{
    task::AbortHandle,
    time::{sleep, timeout},
};
use tokio_rustls::TlsConnector;

use super::{RESPONSE_TIMEOUT, any_server};
use crate::{
    client::channel,
    crypto::{entropy::ProcessIncarnation, keys::SeededKeyFactory, registry::KeyRegistry, verifiers::provider},
    invariants::rotation::proxies_verify_each_other::ProxyState,
    world::{kubernetes::NAMESPACE, network::SimulatedNetwork, shared::RunContext},
};

pub(crate) const LINKERD_PORT: u16 = 8080;
pub(crate) const ISTIO_PORT: u16 = 15012;
/// The service account of every pod.
pub(super) const ACCOUNT: &str = "web";
const RETRY_DELAY: Duration = Duration::from_secs(1);

type Failure = Box<dyn std::error::Error>;

/// A pod with a proxy. Dropping it stops the proxy.
pub(super) struct Pod {
    pub(super) name: String,
    pub(super) mesh: MeshKind,
    datacenter: usize,
    incarnation: u32,
    proxy: Option<AbortHandle>,
}

impl Pod {
    pub(super) fn new(mesh: MeshKind, datacenter: usize, number: usize) -> Self {
        Self { name: format!("{mesh}-{number}").to_lowercase(), mesh, datacenter, incarnation: 0, proxy: None }
    }

    /// Replaces the pod with one that has a new UID. Only a Linkerd proxy starts with `anchors`.
    pub(super) fn restart(&mut self, shared: &Arc<RunContext>, anchors: &[Der]) {
        self.incarnation += 1;
        let uid = format!("{}-{}", self.name, self.incarnation);
        let (audience, anchors) = match self.mesh {
            MeshKind::Linkerd => ("identity.l5d.io", anchors.to_vec()),
            MeshKind::Istio => ("istio-ca", Vec::new()),
        };
        let state = ProxyState { mesh: self.mesh, anchors, chain: Vec::new(), is_renewing: true };
        shared.workload_record().proxies.pods.insert(self.name.clone(), state);

        let token = shared.kubernetes.sign_for_pod(self.datacenter, ACCOUNT, audience, Some(&uid));
        let proxy = Proxy {
            shared: shared.clone(),
            name: self.name.clone(),
            mesh: self.mesh,
            datacenter: self.datacenter,
            token,
        };
        let previous = self.proxy.replace(tokio::task::spawn_local(proxy.run(uid)).abort_handle());
        previous.iter().for_each(AbortHandle::abort);
    }
}

impl Drop for Pod {
    fn drop(&mut self) {
        self.proxy.iter().for_each(AbortHandle::abort);
    }
}

struct Proxy {
    shared: Arc<RunContext>,
    name: String,
    mesh: MeshKind,
    datacenter: usize,
    token: String,
}

impl Proxy {
    async fn run(self, uid: String) {
        let mut random = self.shared.seed.stream(&uid);
        let keys = SeededKeyFactory::new(self.shared.seed, &ProcessIncarnation::new(&*uid, 1), KeyRegistry::default());
        let generate = || {
            keys.generate(KeyKind::EcP256).and_then(|key| keys.signer(&key)).expect("failed to generate a P-256 key")
        };
        let linkerd_key = generate();

        loop {
            self.update(|state| state.is_renewing = true);
            let server = any_server(&self.shared, self.datacenter, &mut random);
            let renewal = async {
                match self.mesh {
                    MeshKind::Linkerd => self.certify(server, &*linkerd_key).await,
                    MeshKind::Istio => self.create_certificate(server, &*generate()).await,
                }
            };
            let is_renewed = matches!(timeout(RESPONSE_TIMEOUT * 4, renewal).await, Ok(Ok(())));

            self.shared.count_operation("renew a proxy's certificate", is_renewed);
            self.update(|state| state.is_renewing = !is_renewed);
            sleep(if is_renewed { Duration::from_secs(random.random_range(3..45)) } else { RETRY_DELAY }).await;
        }
    }

    fn update(&self, change: impl FnOnce(&mut ProxyState)) {
        change(
            self.shared
                .workload_record()
                .proxies
                .pods
                .get_mut(&self.name)
                .expect("the pod is missing from the workload record"),
        );
    }

    fn clock(&self) -> TlsClock {
        let clock = self.shared.clock.clone();
        TlsClock::new(move || clock.now())
    }

    fn trust_domain(&self) -> String {
        self.shared.workload_record().trust_domain.as_ref().expect("the trust domain is not recorded yet").to_string()
    }

    /// Renews the certificate as Linkerd's proxy does, verifying the identity service with fixed trust anchors.
    async fn certify(&self, server: String, key: &dyn Signer) -> Result<(), Failure> {
        let suffix = format!("serviceaccount.identity.linkerd.{}", self.trust_domain());
        let mut anchors = RootCertStore::empty();
        for anchor in &self.shared.workload_record().proxies.pods[&self.name].anchors {
            anchors.add(CertificateDer::from(anchor.as_bytes().to_vec()))?;
        }

        let config = ClientConfig::builder_with_details(provider(), Arc::new(self.clock()));
        let config = config.with_protocol_versions(&[&TLS13])?.with_root_certificates(anchors).with_no_client_auth();
        let tls = TlsConnector::from(Arc::new(config));
        let service = ServerName::try_from(format!("linkerd-identity.linkerd.{suffix}"))?;
        let dial = move || {
            let tls = tls.clone();
            let service = service.clone();
            let address = format!("{server}:{LINKERD_PORT}");
            async move { tls.connect(service, SimulatedNetwork.connect(&address).await?).await }.boxed()
        };

        let identity = format!("{ACCOUNT}.{NAMESPACE}.{suffix}");
        let csr = build_csr(key, &RequestedName::Leaf(&Identity::LinkerdDns(identity.as_str().into())))?;
        let token = self.token.clone().into();
        let certificate_signing_request = csr.as_bytes().to_vec().into();
        let request = CertifyRequest { identity, token, certificate_signing_request };
        let response = IdentityClient::new(channel(dial).await?).certify(request).await?.into_inner();

        let chain = std::iter::once(&response.leaf_certificate).chain(&response.intermediate_certificates);
        self.update(|state| state.chain = chain.map(|der| Der::from(&der[..])).collect());
        Ok(())
    }

    /// Renews the certificate as Istio's ztunnel does. The last element of the returned chain replaces its trust
    /// bundle.
    async fn create_certificate(&self, server: String, key: &dyn Signer) -> Result<(), Failure> {
        let roots = ServerRoots::from_pem(&self.shared.server_ca(self.datacenter).ok_or("there is no server CA")?)?;
        let dialer = Arc::new(ClientDialer::new(Arc::new(SimulatedNetwork), roots, &self.clock(), Alpn::Http2));
        let dial = move || {
            let dialer = dialer.clone();
            let address = format!("{server}:{ISTIO_PORT}");
            async move { dialer.dial(&address).await }.boxed()
        };

        let id = format!("spiffe://{}/ns/{NAMESPACE}/sa/{ACCOUNT}", self.trust_domain());
        let csr = build_csr(key, &RequestedName::Leaf(&Identity::Spiffe(id.parse()?)))?;
        let csr = pem::encode(pem::CERTIFICATE_REQUEST, &csr);
        let mut request = tonic::Request::new(IstioCertificateRequest { csr, validity_duration: 0 });
        request.metadata_mut().insert("authorization", format!("Bearer {}", self.token).parse()?);
        let response = IstioCertificateServiceClient::new(channel(dial).await?).create_certificate(request).await?;

        let (roots, chain) = response.get_ref().cert_chain.split_last().ok_or("the response has no certificate")?;
        let anchors = pem::decode_certificates(roots)?;
        let chain = pem::decode_certificates(&chain.concat())?;
        self.update(|state| (state.anchors, state.chain) = (anchors, chain));
        Ok(())
    }
}
