//! The `builtin` provider. It generates root keys locally and stores them in the replicated state, sealed to every
//! server and to the operator's recovery recipient.
//!
//! A key is decrypted for a single signature and zeroized afterwards. The plaintext never appears in a command, a
//! response or a log line.

use std::{net::IpAddr, sync::Arc, time::Duration};

use aws_lc_rs::hmac;
pub use carrack_authority::roots::root::BUILTIN;
use carrack_authority::{
    cluster::member::{Addresses, Member},
    id::{Revision, Serial},
    key::{Der, KeyKind, Signer},
    roots::{
        external_ca::RequestedRoot,
        root::{CrossCert, NewRoot, ROOT_CHAIN_MAX, Root, SealedKey, recovery_recipients},
    },
    spiffe::{Name, TrustDomain},
    state::Cluster,
    time::Timestamp,
    x509::{
        HostNames, RequestedName,
        authority::{CertificateAuthority, SignedCertificate},
        build_csr,
        certificate::{CrossCertProfile, sign_cross_cert},
        crl::CrlContents,
        csr::VerifiedServerCsr,
        dns_name::DnsName,
        facts::CertificateFacts,
        server::{
            ServerId, ServerProfile, ServerRootProfile, cluster_trust_domain, create_server_root, sign_server_cert,
        },
    },
};
use carrack_base::{
    address::Address,
    keys::{
        recipient::Recipient,
        secret::{KeyFactory, SecretKey},
    },
};
use carrack_keys::{sealing::Sealer, serial::random_serial, server_keys::ServerKeys};
use carrack_ports::Entropy;
use futures::future::{BoxFuture, FutureExt};
use uuid::Uuid;
use zeroize::Zeroizing;

use super::{
    CaProvider, CrossCertToSign, IssuerToSign, ProviderError, RootRequest, SealRecipients, certificate_error, signing,
};

/// The lifetime of a server CA root.
pub const SERVER_ROOT_TTL: Duration = Duration::from_secs(10 * 365 * 86_400);

/// The provider that generates, seals and uses root keys on the servers themselves.
pub struct BuiltinProvider {
    pub(super) key_factory: Arc<dyn KeyFactory>,
    sealer: Arc<dyn Sealer>,
    keys: Arc<ServerKeys>,
    entropy: Arc<dyn Entropy>,
}

/// A request to sign a server certificate.
#[derive(Debug)]
pub struct ServerToSign<'a> {
    pub csr: VerifiedServerCsr,
    /// The server's datacenter.
    pub cluster: &'a Cluster,
    /// The server's membership record.
    pub member: &'a Member,
    pub now: Timestamp,
    pub ttl: Duration,
    pub serial: Serial,
}

impl BuiltinProvider {
    /// Creates the provider from this server's keys.
    pub fn new(
        key_factory: Arc<dyn KeyFactory>,
        sealer: Arc<dyn Sealer>,
        keys: Arc<ServerKeys>,
        entropy: Arc<dyn Entropy>,
    ) -> Self {
        Self { key_factory, sealer, keys, entropy }
    }

    /// Generates a root for the server CA.
    pub fn generate_server_root(
        &self,
        cluster: &Uuid,
        datacenter: &Name,
        now: Timestamp,
        seal_to: &SealRecipients,
    ) -> Result<NewRoot, ProviderError> {
        let key = self.key_factory.generate(KeyKind::EcP256)?;
        let signer = self.key_factory.signer(&key)?;
        let profile = ServerRootProfile { cluster, datacenter, serial: self.serial(), now, ttl: SERVER_ROOT_TTL };
        let signed = create_server_root(&*signer, &profile).map_err(certificate_error)?;
        self.new_root(&key, &*signer, signed, seal_to)
    }

    /// Generates the next root of the server CA. Its chain contains a certificate cross-signed by the previous root,
    /// followed by the previous root. A peer that has only the previous root, or its digest, can therefore verify the
    /// new root.
    pub fn generate_next_server_root(
        &self,
        cluster: &Uuid,
        datacenter: &Name,
        now: Timestamp,
        seal_to: &SealRecipients,
        former: &Root,
    ) -> Result<NewRoot, ProviderError> {
        let mut root = self.generate_server_root(cluster, datacenter, now, seal_to)?;
        let cross_cert = self.cross_sign_server_root(&self.open(former)?, &root, cluster, now)?;

        let chain =
            [cross_cert, former.material.certificate.clone()].into_iter().chain(former.material.chain.iter().cloned());
        root.chain = chain.take(ROOT_CHAIN_MAX).collect();
        Ok(root)
    }

    /// Cross-signs a new root of the server CA, so that peers that trust `signed_by` accept it.
    pub fn cross_sign_server_root(
        &self,
        signed_by: &CertificateAuthority,
        root: &NewRoot,
        cluster: &Uuid,
        now: Timestamp,
    ) -> Result<Der, ProviderError> {
        let new_root = CertificateFacts::read(root.certificate.as_bytes()).map_err(certificate_error)?;
        let trust_domain = &cluster_trust_domain(cluster);
        let profile = CrossCertProfile { new_root: &new_root, trust_domain, serial: self.serial(), now };
        Ok(sign_cross_cert(signed_by, &profile).map_err(certificate_error)?.der)
    }

    /// Signs a server certificate under a root of the server CA.
    pub fn sign_server(&self, root: &Root, server: &ServerToSign<'_>) -> Result<SignedCertificate, ProviderError> {
        let authority = self.open(root)?;
        let cluster = server.cluster;
        let member = server.member;
        let id = ServerId { cluster: cluster.id, datacenter: cluster.datacenter.clone(), node: member.node };
        let (dns_names, ip_addresses) = server_alt_names(cluster, member, server.csr.names());

        let profile = ServerProfile {
            csr: &server.csr,
            id: &id,
            dns_names: &dns_names,
            ip_addresses: &ip_addresses,
            serial: server.serial,
            now: server.now,
            ttl: server.ttl,
        };
        sign_server_cert(&authority, &profile).map_err(certificate_error)
    }

    /// Decrypts sealed data and seals it again to another set of recipients.
    pub fn reseal(&self, sealed: &SealedKey, seal_to: &SealRecipients) -> Result<SealedKey, ProviderError> {
        self.seal_bytes(&self.unseal_bytes(sealed)?, seal_to)
    }

    /// Encrypts data to every server and to the recovery recipients.
    pub fn seal_bytes(&self, bytes: &[u8], seal_to: &SealRecipients) -> Result<SealedKey, ProviderError> {
        let texts = seal_to.slots.iter().map(|(_, recipient)| recipient.as_str());
        let texts = texts.chain(recovery_recipients(seal_to.recovery.as_deref()));
        let recipients = texts.map(|text| text.parse::<Recipient>()).collect::<Result<Vec<_>, _>>();
        let recipients = recipients.map_err(|error| ProviderError::Seal(error.into()))?;

        let ciphertext = self.sealer.seal(bytes, &recipients).map_err(ProviderError::Seal)?;
        let slots = seal_to.slots.clone();
        let recovery = seal_to.recovery.clone();
        Ok(SealedKey { ciphertext: Der::from(ciphertext), slots, recovery })
    }

    /// Decrypts data that is sealed to this server.
    pub fn unseal_bytes(&self, sealed: &SealedKey) -> Result<Zeroizing<Vec<u8>>, ProviderError> {
        let identity = self.keys.sealing()?;
        self.sealer.unseal(sealed.ciphertext.as_bytes(), &identity).map_err(ProviderError::Open)
    }

    /// Derives a secret for one `purpose` from a root's private key. Every server that can unseal the key gets the same
    /// secret, and the secret reveals nothing about the key.
    pub fn derive_secret(&self, root: &Root, purpose: &str) -> Result<Zeroizing<Vec<u8>>, ProviderError> {
        let key = hmac::Key::new(hmac::HMAC_SHA256, self.unseal(root)?.to_pem().as_bytes());
        Ok(Zeroizing::new(hmac::sign(&key, purpose.as_bytes()).as_ref().to_vec()))
    }

    pub(super) fn new_root(
        &self,
        key: &SecretKey,
        signer: &dyn Signer,
        signed: SignedCertificate,
        seal_to: &SealRecipients,
    ) -> Result<NewRoot, ProviderError> {
        Ok(NewRoot {
            id: signed.facts.key_id.unwrap_or(signer.public_key().id),
            provider: BUILTIN.into(),
            certificate: signed.der,
            chain: Vec::new(),
            key_kind: signer.public_key().kind,
            not_before: signed.facts.not_before,
            not_after: signed.facts.not_after,
            sealed_key: Some(self.seal(key, seal_to)?),
        })
    }

    pub(super) fn seal(&self, key: &SecretKey, seal_to: &SealRecipients) -> Result<SealedKey, ProviderError> {
        self.seal_bytes(key.to_pem().as_bytes(), seal_to)
    }

    fn unseal(&self, root: &Root) -> Result<SecretKey, ProviderError> {
        let id = root.material.id;
        let sealed = root.material.sealed_key.as_ref().ok_or(ProviderError::NoSealedKey(id))?;

        let identity = self.keys.sealing()?;
        let unsealed = self.sealer.unseal(sealed.ciphertext.as_bytes(), &identity);
        let pem = unsealed.map_err(|source| ProviderError::Unseal { root: id, source })?;
        self.import_key(&pem)
    }

    fn import_key(&self, pem: &[u8]) -> Result<SecretKey, ProviderError> {
        Ok(self.key_factory.import(std::str::from_utf8(pem).unwrap_or_default())?)
    }

    /// Decrypts the key of a root and returns a signer for it.
    pub fn signer(&self, root: &Root) -> Result<Arc<dyn Signer>, ProviderError> {
        Ok(self.key_factory.signer(&self.unseal(root)?)?)
    }

    /// Returns a signer for the PEM-encoded private key of `root`. Fails if the key belongs to another certificate.
    pub fn signer_from_pem(&self, root: &NewRoot, pem: &[u8]) -> Result<Arc<dyn Signer>, ProviderError> {
        let signer = self.key_factory.signer(&self.import_key(pem)?)?;
        CertificateAuthority::new(root.certificate.clone(), signer.clone()).map_err(certificate_error)?;
        Ok(signer)
    }

    fn open(&self, root: &Root) -> Result<CertificateAuthority, ProviderError> {
        signing::authority(root, self.signer(root)?)
    }

    pub(super) fn serial(&self) -> Serial {
        random_serial(&*self.entropy)
    }
}

impl CaProvider for BuiltinProvider {
    fn name(&self) -> &str {
        BUILTIN
    }

    fn create_root(&self, request: RootRequest) -> BoxFuture<'_, Result<NewRoot, ProviderError>> {
        async move {
            let key = self.key_factory.generate(request.key_kind)?;
            let signer = self.key_factory.signer(&key)?;
            let signed = signing::self_signed(&*signer, self.serial(), &request)?;
            self.new_root(&key, &*signer, signed, &request.seal_to)
        }
        .boxed()
    }

    fn sign_issuer<'a>(
        &'a self,
        root: &'a Root,
        issuer: IssuerToSign,
    ) -> BoxFuture<'a, Result<SignedCertificate, ProviderError>> {
        async move { signing::issuer(&self.open(root)?, &issuer) }.boxed()
    }

    fn sign_crl<'a>(&'a self, root: &'a Root, contents: CrlContents) -> BoxFuture<'a, Result<Der, ProviderError>> {
        async move { self.open(root)?.sign_crl(&contents).map_err(ProviderError::Crl) }.boxed()
    }

    fn can_cross_sign(&self) -> bool {
        true
    }

    fn cross_sign<'a>(
        &'a self,
        root: &'a Root,
        cross_cert: CrossCertToSign,
    ) -> BoxFuture<'a, Result<CrossCert, ProviderError>> {
        async move { signing::cross_cert(&self.open(root)?, root, &cross_cert) }.boxed()
    }

    fn request_root(&self, request: RootRequest) -> BoxFuture<'_, Result<RequestedRoot, ProviderError>> {
        async move {
            let key = self.key_factory.generate(request.key_kind)?;
            let signer = self.key_factory.signer(&key)?;
            let csr = build_csr(&*signer, &RequestedName::Root(&request.trust_domain)).map_err(certificate_error)?;

            Ok(RequestedRoot {
                key: signer.public_key().id,
                provider: BUILTIN.into(),
                key_kind: request.key_kind,
                csr,
                sealed_key: Some(self.seal(&key, &request.seal_to)?),
                requested_at: request.now,
                created: Revision::default(),
                modified: Revision::default(),
            })
        }
        .boxed()
    }

    fn certify_root<'a>(
        &'a self,
        requested: &'a RequestedRoot,
        pem: &'a str,
        request: RootRequest,
        without_cross_signing: bool,
    ) -> BoxFuture<'a, Result<NewRoot, ProviderError>> {
        async move {
            let sealed = requested.sealed_key.as_ref().ok_or(ProviderError::NoSealedKey(requested.key))?;
            let key = self.import_key(&self.unseal_bytes(sealed)?)?;
            let signer = self.key_factory.signer(&key)?;

            let (root, chain) =
                signing::import_signed_root(&signer, self.serial(), pem, &request, without_cross_signing)?;
            Ok(NewRoot { chain, ..self.new_root(&key, &*signer, root, &request.seal_to)? })
        }
        .boxed()
    }

    fn supports_cross_sign_csr(&self) -> bool {
        true
    }

    fn create_cross_sign_csr<'a>(
        &'a self,
        root: &'a Root,
        trust_domain: &'a TrustDomain,
    ) -> BoxFuture<'a, Result<Option<Der>, ProviderError>> {
        async move { signing::cross_sign_csr(root, trust_domain, &*self.signer(root)?).map(Some) }.boxed()
    }
}

/// Returns the subject alternative names of a server: its own name, its datacenter's name, loopback, and the hosts of
/// its addresses.
pub fn server_alt_names(cluster: &Cluster, member: &Member, added: &HostNames) -> (Vec<DnsName>, Vec<IpAddr>) {
    let mut dns = vec![
        "localhost".to_owned(),
        member.name.to_string(),
        format!("{}.server.{}.{}", member.name, cluster.datacenter, cluster.trust_domain),
        format!("server.{}.{}", cluster.datacenter, cluster.trust_domain),
        // The usual value of `CONSUL_TLS_SERVER_NAME`.
        format!("server.{}.consul", cluster.datacenter),
    ];
    let mut addresses = vec![IpAddr::from([127, 0, 0, 1]), IpAddr::from([0, 0, 0, 0, 0, 0, 0, 1])];

    let Addresses { raft, grpc, wan } = &member.addresses;
    for address in [raft, grpc].into_iter().chain(wan) {
        let address = Address::split(address);
        match address.ip() {
            Some(ip) => addresses.push(ip),
            None => dns.push(address.host().to_owned()),
        }
    }

    // Skip invalid DNS names. The configuration warns about an advertised one, and clients do not need the node name.
    let mut dns: Vec<DnsName> = dns.iter().filter_map(|name| name.to_ascii_lowercase().parse().ok()).collect();
    dns.extend(added.dns.iter().cloned());
    addresses.extend(&added.ips);

    dns.sort();
    dns.dedup();
    addresses.sort();
    addresses.dedup();
    (dns, addresses)
}

#[cfg(test)]
mod tests {
    use carrack_authority::id::{FeatureLevel, NodeId, Revision, StoreId};

    use super::*;

    #[test]
    fn server_certificate_names_the_host_of_every_advertised_address() {
        let supports = FeatureLevel::SUPPORTED;
        let cluster = Cluster {
            id: Uuid::nil(),
            datacenter: Name::parse("datacenter", "dc1").unwrap(),
            trust_domain: "example.org".parse().unwrap(),
            recovery: None,
            feature_level: supports,
            is_halted: false,
        };
        let member_with_wan = |wan: Option<&str>| Member {
            node: NodeId(1),
            name: Name::parse("node name", "a").unwrap(),
            store: StoreId([0; 16]),
            addresses: Addresses {
                raft: "10.0.0.1:8300".into(),
                grpc: "a.internal:8503".into(),
                wan: wan.map(Into::into),
            },
            sealing_recipient: String::new(),
            supports,
            certificate: None,
            former_key: None,
            request: None,
            is_leaving: false,
            admitted_at: Timestamp::EPOCH,
            created: Revision::default(),
            modified: Revision::default(),
        };

        let (dns, ips) = server_alt_names(&cluster, &member_with_wan(None), &HostNames::default());
        let expected =
            ["a", "a.internal", "a.server.dc1.example.org", "localhost", "server.dc1.consul", "server.dc1.example.org"];
        assert_eq!(dns.iter().map(ToString::to_string).collect::<Vec<_>>(), expected);
        assert_eq!(ips.iter().map(ToString::to_string).collect::<Vec<_>>(), ["10.0.0.1", "127.0.0.1", "::1"]);

        let (dns_with_wan, _) =
            server_alt_names(&cluster, &member_with_wan(Some("wan.example.org:443")), &HostNames::default());
        assert_eq!(
            (dns_with_wan.len(), dns_with_wan.last().map(ToString::to_string)),
            (7, Some("wan.example.org".into()))
        );
        let (_, ips_with_wan) =
            server_alt_names(&cluster, &member_with_wan(Some("[2001:db8::1]:8302")), &HostNames::default());
        assert!(ips_with_wan.contains(&"2001:db8::1".parse().unwrap()), "{ips_with_wan:?}");
    }
}
