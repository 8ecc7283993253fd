//! Envoy's discovery of secrets: the leaf of the program that asks, with its key, and the roots to verify peers by. The names are SPIRE's, so
//! that a configuration made for its agent works here.

use std::sync::Arc;

use async_stream::try_stream;
use bytes::Bytes;
use carrack_authority::{given::Given, x509::pem::encode_certificates};
use carrack_host::log;
use carrack_proto::{
    convert::envoy::packed,
    envoy_secrets::{
        CertificateValidationContext, DataSource, DiscoveryRequest, DiscoveryResponse, Secret,
        SpiffeCertValidatorConfig, TlsCertificate, TrustDomain, TypedExtensionConfig, secret::Type,
        secret_discovery_service_server,
    },
};
use carrack_roles::agent::leaf_source::KeptLeaf;
use tonic::{Request, Response, Status, Streaming};

use super::{
    caller_of,
    identities::{Identities, Identity},
};
use crate::rpcs::{Answers, rpcs};

const SECRET: &str = "type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.Secret";
const VALIDATOR: &str = "type.googleapis.com/envoy.extensions.transport_sockets.tls.v3.SPIFFECertValidatorConfig";
/// The most secrets that one stream asks for.
const NAMES_MAX: usize = 64;

/// The leaf of the program, whatever its service.
const OWN_LEAF: &str = "default";
/// The roots of its trust domain.
const ROOTS: &str = "ROOTCA";
/// The roots of each trust domain, which vouch for that domain alone.
pub const ROOTS_BY_DOMAIN: &str = "ALL";

pub(super) struct Secrets(Arc<Identities>);

impl Secrets {
    pub(super) fn new(identities: Arc<Identities>) -> Self {
        Self(identities)
    }
}

fn inline(text: String) -> Option<DataSource> {
    Some(DataSource { inline_bytes: text.into_bytes().into() })
}

fn certificate(leaf: &KeptLeaf) -> Type {
    let served = encode_certificates(std::iter::once(&leaf.certificate).chain(&leaf.chain));
    let key = DataSource { inline_bytes: Bytes::copy_from_slice(leaf.key.to_pem().as_bytes()) };
    Type::TlsCertificate(TlsCertificate { certificate_chain: inline(served), private_key: Some(key) })
}

impl Identity {
    fn roots_pem(&self) -> Option<DataSource> {
        inline(encode_certificates(self.roots.anchors()))
    }

    fn validator(&self) -> Type {
        let own = TrustDomain { name: self.roots.trust_domain(), trust_bundle: self.roots_pem() };
        let others = self.roots.federated_anchors().map(|(name, roots)| TrustDomain {
            name: name.to_string(),
            trust_bundle: inline(encode_certificates(&roots)),
        });
        let trust_domains = [own].into_iter().chain(others).collect();
        let custom = TypedExtensionConfig {
            name: "envoy.tls.cert_validator.spiffe".into(),
            typed_config: Some(packed(VALIDATOR, &SpiffeCertValidatorConfig { trust_domains })),
        };
        Type::ValidationContext(CertificateValidationContext {
            trusted_ca: None,
            custom_validator_config: Some(custom),
        })
    }

    fn secret(&self, name: &str) -> Result<Secret, Status> {
        let own_domain = format!("spiffe://{}", self.roots.trust_domain());
        let is_leaf = |leaf: &&Arc<KeptLeaf>| {
            leaf.identity.to_string() == name || leaf.service().is_some_and(|service| service.as_str() == name)
        };
        let secret = match name {
            OWN_LEAF => self.leaves.first().map(|leaf| certificate(leaf)),
            ROOTS_BY_DOMAIN => Some(self.validator()),
            _ if name == ROOTS || name == own_domain => Some(Type::ValidationContext(CertificateValidationContext {
                trusted_ca: self.roots_pem(),
                custom_validator_config: None,
            })),
            _ => self.leaves.iter().find(is_leaf).map(|leaf| certificate(leaf)),
        };
        let secret = secret.ok_or_else(|| {
            let own: Vec<String> = self.leaves.iter().filter_map(|leaf| leaf.service().map(ToString::to_string)).collect();
            Status::invalid_argument(format!(
                "there is no secret `{}` for this program: ask for {OWN_LEAF}, {ROOTS}, {ROOTS_BY_DOMAIN}, {own_domain}, or a service that it is \
                 ({})",
                Given::new(name),
                own.join(", ")
            ))
        })?;
        Ok(Secret { name: name.into(), r#type: Some(secret) })
    }

    fn answer(&self, names: &[String], version: u64) -> Result<DiscoveryResponse, Status> {
        let secrets = names.iter().map(|name| Ok(packed(SECRET, &self.secret(name)?)));
        Ok(DiscoveryResponse {
            version_info: version.to_string(),
            resources: secrets.collect::<Result<_, Status>>()?,
            type_url: SECRET.into(),
            nonce: version.to_string(),
        })
    }
}

fn check(asked: &DiscoveryRequest) -> Result<(), Status> {
    if !asked.type_url.is_empty() && asked.type_url != SECRET {
        return Err(Status::invalid_argument(format!("only {SECRET} can be asked for here")));
    }
    if asked.resource_names.len() > NAMES_MAX {
        return Err(Status::invalid_argument(format!("more than {NAMES_MAX} secrets are asked for on one stream")));
    }
    Ok(())
}

impl secret_discovery_service_server::SecretDiscoveryService for Secrets {
    type StreamSecretsStream = Answers<DiscoveryResponse>;

    rpcs! {
        Secrets:
        stream_secrets(Streaming<DiscoveryRequest>) -> Answers<DiscoveryResponse>;
        fetch_secrets(DiscoveryRequest) -> DiscoveryResponse;
    }
}

impl Secrets {
    async fn stream_secrets(
        &self,
        request: Request<Streaming<DiscoveryRequest>>,
    ) -> Result<Response<Answers<DiscoveryResponse>>, Status> {
        let (identities, caller) = (self.0.clone(), caller_of(&request)?);
        let mut requests = request.into_inner();
        let mut identity = identities.of(&caller).await?;
        Ok(Response::new(Box::pin(try_stream! {
            let (mut names, mut version) = (Vec::new(), 0_u64);
            loop {
                let (asked, renewed) = tokio::select! {
                    asked = requests.message() => (Some(asked), Ok(())),
                    renewed = identities.renew(&caller, &mut identity) => (None, renewed),
                };
                renewed?;
                if let Some(asked) = asked {
                    let Some(asked) = asked? else { break };
                    check(&asked)?;
                    if let Some(error) = &asked.error_detail {
                        let error = Given::new(&error.message);
                        log::error!(%caller, %error, "Envoy refuses a secret, and continues with the former one");
                    }
                    let is_old = !asked.response_nonce.is_empty() && asked.response_nonce != version.to_string();
                    // A request that takes or refuses an answer repeats the names: it wants nothing new.
                    if is_old || asked.resource_names == names {
                        continue;
                    }
                    names = asked.resource_names;
                }
                if !names.is_empty() {
                    version += 1;
                    yield identity.answer(&names, version)?;
                }
            }
        })))
    }

    async fn fetch_secrets(&self, request: Request<DiscoveryRequest>) -> Result<Response<DiscoveryResponse>, Status> {
        let caller = caller_of(&request)?;
        let asked = request.into_inner();
        check(&asked)?;
        let identity = self.0.of(&caller).await?;
        identity.answer(&asked.resource_names, 1).map(Response::new)
    }
}
