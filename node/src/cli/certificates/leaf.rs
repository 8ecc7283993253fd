//! `carrack leaf get` and `carrack sign`: requests leaf certificates. The private key is generated locally and never
//! leaves this host.

pub(crate) mod crl_feed;
mod csr_file;
pub(crate) mod enforcement;
mod host;
pub mod inspect;
pub mod records;
pub mod renewal;
mod trust_report;

use std::{
    fs::File,
    path::{Path, PathBuf},
};

use carrack_authority::{
    id::Serial,
    issuance::SLOT_BYTES_MAX,
    key::KeyKind,
    spiffe::{Identity, Name, SpiffeId, TrustDomain},
    x509::{
        CertificateFacts, RequestedName, build_csr,
        pem::{self, CERTIFICATE_REQUEST},
    },
};
use carrack_base::{
    config::duration,
    file_worker,
    keys::{
        aws_lc::AwsLcKeyFactory,
        secret::{KeyFactory, SecretKey},
    },
    leaf_files::{
        CHAIN as CHAIN_FILE, FileAccess, LeafFileContents, Mode, Owner, ROOTS as ROOTS_FILE, clone_key,
        create_directory, key_file, leaf_file, lock_if_unmanaged, read_password,
    },
};
use carrack_cli::{
    client::Client,
    error::CliError,
    files,
    login_credential::{LoginCredentialArgs, SERVICE_ACCOUNT_TOKEN},
    namespace::ServiceArg,
    output::{Format, Merged, Output, shell_quote, visible},
};
use carrack_client::{
    ca::{ClientHost, SignRequest, SignedCertificate},
    endpoints::{LIST_ROOTS, LOG_OUT, READ_AGENT_SELF, SIGN_CSR},
};
use clap::{Args, Subcommand};
use rustls_pki_types::{CertificateDer, pem::PemObject};
use serde_json::json;
use sha2::{Digest as _, Sha256};
use x509_parser::prelude::{FromDer, X509Certificate};

use self::{
    csr_file::{extract_csr, lacks_uri, omitted_key_usages},
    host::{describe_host, host_name},
    records::{LeafListArgs, LeafRevokeArgs},
    renewal::RenewalArgs,
};
use crate::cli::cluster::token::duration_text;

/// The subcommands of `carrack leaf`.
#[derive(Clone, Debug, Subcommand)]
pub enum LeafCommand {
    /// Generate a private key, request a certificate for it, and write the key, certificate, chain and roots to files
    Get(LeafGetArgs),
    /// List the datacenter's unexpired leaf certificates, newest first
    List(LeafListArgs),
    /// Revoke a leaf certificate. The `authorize` endpoint and the CRL subscribers reject it in every datacenter
    Revoke(LeafRevokeArgs),
    /// List revoked leaf certificates
    Revoked,
}

/// The arguments of `carrack leaf get`.
#[derive(Clone, Debug, Args)]
pub struct LeafGetArgs {
    /// Name of the service
    #[arg(value_name = "SERVICE")]
    pub service: ServiceArg,
    /// Directory to write the files to
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub out: PathBuf,
    /// Key type: ec-p256, ec-p384, ed25519, rsa-2048, rsa-3072, rsa-4096, ml-dsa-44, ml-dsa-65 or ml-dsa-87
    #[arg(long, value_name = "KIND", default_value = "ec-p256")]
    pub key: KeyKind,
    /// Options of the signing request.
    #[command(flatten)]
    pub request: RequestArgs,
    /// Datacenter in the certificate's SPIFFE ID; default: the server's datacenter
    #[arg(long, value_name = "NAME")]
    pub datacenter: Option<String>,
    /// Log in with this auth method and the platform's bearer token, instead of using an ACL token
    #[arg(long, value_name = "METHOD", conflicts_with = "renew")]
    pub login: Option<String>,
    /// File with the bearer token for --login, a JWT signed by the platform
    #[arg(long, value_name = "FILE", default_value = SERVICE_ACCOUNT_TOKEN, requires = "login")]
    pub bearer_token_file: PathBuf,
    /// Owner of the files; default: the current user
    #[arg(long, value_name = "USER[:GROUP]")]
    pub owner: Option<Owner>,
    /// Permissions of the files, including the private key: 0600, or 0640 to let the group read them [default: 0600]
    #[arg(long, value_name = "MODE")]
    pub mode: Option<Mode>,
    /// Also write a PKCS#12 file, for example for Java, with the first line of FILE as its password
    #[arg(long, value_name = "FILE")]
    pub pkcs12_password_file: Option<PathBuf>,
    /// Options for automatic renewal.
    #[command(flatten)]
    pub renewal: RenewalArgs,
}

/// The arguments of `carrack sign`.
#[derive(Clone, Debug, Args)]
pub struct SignArgs {
    /// File with the CSR in PEM format
    #[arg(long, value_name = "FILE")]
    pub csr: PathBuf,
    /// Options of the signing request.
    #[command(flatten)]
    pub request: RequestArgs,
}

/// The options that are sent with a CSR.
#[derive(Clone, Debug, Args)]
pub struct RequestArgs {
    /// Name that distinguishes this certificate from others requested with the same token. A new certificate supersedes
    /// the previous one in the same slot; default for `leaf get`: the host and the output directory
    #[arg(long, value_name = "NAME")]
    pub slot: Option<String>,
    /// Lifetime of the certificate; at most the service's limit, which is LeafCertTTL by default
    #[arg(long, value_name = "DURATION", value_parser = duration_text)]
    pub ttl: Option<String>,
}

impl LeafCommand {
    pub async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        match self {
            Self::Get(arguments) => arguments.run(client, output).await,
            Self::List(filters) => records::list(filters, client, output).await,
            Self::Revoke(arguments) => records::revoke(arguments, client, output).await,
            Self::Revoked => records::revoked(client, output).await,
        }
    }
}

impl LeafGetArgs {
    pub async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        if self.renewal.renew {
            return renewal::run(self, client).await;
        }

        // Fail early if another process manages the directory. The check is repeated when the files are written.
        drop(self.ensure_unmanaged()?);
        let password = self.pkcs12_password_file.as_deref().map(read_password).transpose().map_err(files_error)?;
        self.prepare_directory()?;

        let client = &self.log_in(client, output).await?;
        let issued = async { self.sign(&self.identity(client).await?, client).await }.await;
        if issued.is_err() && self.login.is_some() {
            // Nothing else can use the token. If its deletion fails too, it expires on its own.
            drop(client.unscoped().send(LOG_OUT.request()).await);
        }

        let (key, signed, full_chain) = issued?;
        let downgraded = self.existing_key_kind().filter(|kind| kind.is_post_quantum() && !self.key.is_post_quantum());
        let written = self.write(&key, &full_chain, &signed, password.as_deref().map(String::as_str))?;

        if let Some(kind) = downgraded {
            output.note(&format!(
                "the new {} key replaced a post-quantum key; to keep that type, repeat this command with `--key {kind}`",
                self.key
            ));
        }
        self.request.note_shortened_ttl(&signed, output);
        print(&signed, &written, output)
    }

    fn access(&self) -> FileAccess {
        FileAccess { owner: self.owner.clone(), mode: self.mode.unwrap_or_default() }
    }

    /// Checks that the output directory is writable. A new directory is opened to the users who may read the files.
    fn prepare_directory(&self) -> Result<(), CliError> {
        if self.access() != FileAccess::default() && !self.out.exists() {
            std::fs::create_dir_all(self.out.parent().unwrap_or(&self.out)).map_err(files_error)?;
            create_directory(&self.out, &self.access()).map_err(files_error)?;
        }
        files::check_writable(&self.out)
    }

    /// Returns a client with the token from `--login`, or an unchanged client without that flag.
    async fn log_in(&self, client: &Client, output: &mut Output<'_>) -> Result<Client, CliError> {
        let Some(method) = self.login.clone() else { return Ok(client.clone()) };
        let body = LoginCredentialArgs { method, bearer_token_file: self.bearer_token_file.clone() }.body()?;
        let token = crate::cli::access::login::log_in(&body, &client.unscoped(), output).await?.value;
        Ok(client.with_token(token.secret_id.unwrap_or_default().expose().to_owned()))
    }

    /// Returns the key type of the service's certificate in the output directory, if there is a readable one.
    fn existing_key_kind(&self) -> Option<KeyKind> {
        Some(read_leaf(&self.leaf_path())?.public_key.kind)
    }

    fn leaf_path(&self) -> PathBuf {
        self.out.join(leaf_file(self.service.unresolved()))
    }

    /// Describes this host, and the certificate that the output directory has now.
    async fn host(&self) -> Result<ClientHost, CliError> {
        let read_serial =
            |path: &Path| -> std::io::Result<Option<Serial>> { Ok(read_leaf(path).map(|leaf| leaf.serial)) };
        let previous_leaf = file_worker::run(&self.leaf_path(), read_serial).await.map_err(files_error)?;

        Ok(describe_host(self.request.slot.as_deref(), previous_leaf))
    }

    /// Generates a key and requests a certificate for it. Returns the key, the server's response, and the leaf with its
    /// chain in PEM.
    pub(crate) async fn sign(
        &self,
        identity: &SpiffeId,
        client: &Client,
    ) -> Result<(SecretKey, SignedCertificate, String), CliError> {
        let key = AwsLcKeyFactory.generate(self.key)?;
        let csr = Csr::new(&key, identity)?;

        let mut request = self.request.to_request(&csr.pem);
        if request.slot.is_none() {
            let slot = file_worker::run(&self.out, |directory| Ok(default_slot(directory)));
            request.slot = slot.await.map_err(files_error)?;
            request.host = Some(self.host().await?);
        }

        // The identity is already resolved, and a qualified name may be outside the selected namespace.
        let signed = client.unscoped().send(SIGN_CSR.with_body(&request)).await?.value;

        let full_chain = csr.check(&signed, identity)?;
        Ok((key, signed, full_chain))
    }

    pub(crate) async fn identity(&self, client: &Client) -> Result<SpiffeId, CliError> {
        let (trust_domain, datacenter) = fetch_trust_domain_and_datacenter(self.datacenter.as_ref(), client).await?;
        Ok(SpiffeId::service(trust_domain, datacenter, self.service.resolve(client).await?))
    }

    /// Writes the roots and chain first, then the key and the leaf. A concurrent reader sees either the old key pair,
    /// or a new key whose certificate follows immediately.
    fn write(
        &self,
        key: &SecretKey,
        full_chain: &str,
        signed: &SignedCertificate,
        password: Option<&str>,
    ) -> Result<Vec<PathBuf>, CliError> {
        let _lock = self.ensure_unmanaged()?;
        let keystore = password.map(|password| {
            file_contents(key, full_chain, signed)?
                .pkcs12_file(self.service.unresolved(), password)
                .map_err(files_error)
        });
        let keystore = keystore.transpose()?;

        let key = key.to_pem();
        let mut files = vec![
            (ROOTS_FILE.into(), signed.roots_pem.as_bytes()),
            (CHAIN_FILE.into(), signed.chain_pem.as_bytes()),
            (key_file(self.service.unresolved()), key.as_bytes()),
            (leaf_file(self.service.unresolved()), full_chain.as_bytes()),
        ];
        files.extend(keystore.iter().map(|(name, contents)| (name.clone(), contents.as_slice())));

        files::write_all_with_access(&self.out, &files, &self.access())
    }

    /// Fails if another process renews the files in the output directory. Overwriting them would lose their owner, mode
    /// and additional formats.
    fn ensure_unmanaged(&self) -> Result<Option<File>, CliError> {
        lock_if_unmanaged(&self.out).map_err(|_| {
            let message =
                format!("the files in {} are managed by an agent or by `carrack leaf get --renew`", self.out.display());
            CliError::usage(message, "use the existing files, or choose another directory with --out")
        })
    }
}

/// Returns `None` if the file is missing or damaged.
fn read_leaf(path: &Path) -> Option<CertificateFacts> {
    if !path.is_file() {
        return None;
    }

    let chain = pem::decode_certificates(&files::text(path).ok()?).ok()?;
    CertificateFacts::read(chain.first()?.as_bytes()).ok()
}

fn files_error(error: impl std::error::Error + Send + Sync + 'static) -> CliError {
    CliError::Setup { what: "the certificate files", source: error.into() }
}

fn file_contents(key: &SecretKey, full_chain: &str, signed: &SignedCertificate) -> Result<LeafFileContents, CliError> {
    // `Csr::check` has verified that the chain starts with the leaf.
    let mut chain = pem::decode_certificates(full_chain).map_err(files_error)?;
    let leaf = chain.remove(0);

    let not_after = CertificateFacts::read(leaf.as_bytes()).map_err(files_error)?.not_after;
    let roots = pem::decode_certificates(&signed.roots_pem).map_err(files_error)?;
    Ok(LeafFileContents { key: clone_key(key), leaf, chain, roots, not_after })
}

/// Returns the trust domain, and `datacenter` or else the server's datacenter.
async fn fetch_trust_domain_and_datacenter(
    datacenter: Option<&String>,
    client: &Client,
) -> Result<(TrustDomain, Name), CliError> {
    let roots = client.send(LIST_ROOTS.request()).await?;
    let datacenter = match datacenter {
        Some(datacenter) => datacenter.clone(),
        // Any token may read this route, so a service's token needs no permission to read the status.
        None => client.send(READ_AGENT_SELF.request()).await?.value.config.datacenter,
    };

    let unusable = |error: carrack_authority::spiffe::SpiffeError| {
        CliError::usage(error.to_string(), "check --datacenter against `carrack status`")
    };
    let trust_domain: TrustDomain = roots.trust_domain.parse().map_err(unusable)?;
    let datacenter = Name::parse("datacenter", &datacenter).map_err(unusable)?;
    Ok((trust_domain, datacenter))
}

/// Derives a slot name from the host and output directory. The next certificate written there supersedes this one, so a
/// root rotation does not wait for an overwritten certificate.
fn default_slot(directory: &Path) -> Option<String> {
    let directory = std::fs::canonicalize(directory).or_else(|_| std::path::absolute(directory)).ok()?;
    let location = format!("{}:{}", host_name(), directory.display());

    let is_short = location.len() <= SLOT_BYTES_MAX && location.bytes().all(|byte| byte.is_ascii_graphic());
    Some(if is_short { location } else { format!("{:x}", Sha256::digest(location))[..32].to_owned() })
}

impl RequestArgs {
    /// Prints a note if the certificate's lifetime is shorter than `--ttl`.
    fn note_shortened_ttl(&self, signed: &SignedCertificate, output: &mut Output<'_>) {
        let leaf = pem::decode_certificates(&signed.cert_pem).ok().and_then(|chain| chain.into_iter().next());
        let facts = leaf.and_then(|leaf| CertificateFacts::read(leaf.as_bytes()).ok());
        // The lifetime includes the backdating, so an uncapped certificate is never shorter than its TTL.
        let lifetime = facts.map(|facts| facts.not_after.since(facts.not_before));

        if let Some((ttl, lifetime)) = self.ttl.as_ref().zip(lifetime)
            && duration::parse(ttl).is_ok_and(|ttl| lifetime < ttl)
        {
            output.note(&format!(
                "the certificate expires at {}, sooner than --ttl {ttl}; the CA's LeafCertTTL, the service's \
                 limit and the issuer's expiry bound its lifetime",
                signed.valid_before
            ));
        }
    }

    fn to_request(&self, csr: &str) -> SignRequest {
        SignRequest { csr: Some(csr.into()), slot: self.slot.clone(), ttl: self.ttl.as_ref().into(), host: None }
    }
}

impl SignArgs {
    pub async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        let csr = files::pem(&self.csr, CERTIFICATE_REQUEST)?;
        let source = || self.csr.display().to_string();
        let csr =
            extract_csr(&csr).map_err(|error| CliError::Certificate { what: source(), reason: error.to_string() })?;

        let response = client.send(SIGN_CSR.with_body(&self.request.to_request(&csr))).await;
        if matches!(response, Err(CliError::Refused { status: 400, .. }))
            && lacks_uri(&csr)
            && output.format() == Format::Table
            && let Ok((trust_domain, datacenter)) = fetch_trust_domain_and_datacenter(None, client).await
        {
            let namespace = client.listed_namespace().unwrap_or_else(Name::default_namespace);
            output.note(&format!(
                "the CSR has no URI SAN; with OpenSSL, add -addext \
                 subjectAltName=URI:spiffe://{trust_domain}/ns/{namespace}/dc/{datacenter}/svc/SERVICE"
            ));
        }

        let signed = response?;
        self.request.note_shortened_ttl(&signed, output);
        let omitted = omitted_key_usages(&csr, &signed.cert_pem);
        if output.format() == Format::Json {
            let added = (!omitted.is_empty()).then(|| json!({ "LeftOut": omitted }));
            return output.json(&Merged { base: &signed, added });
        }

        output.text(&leaf_with_chain(&source(), &signed)?)?;
        if !omitted.is_empty() {
            // Use standard error, because standard output is the certificate and is usually redirected to a file.
            let text = format!(
                "the issued certificate does not have the following key usages, which the CSR requested: {}",
                omitted.join(", ")
            );
            output.note(&text);
        }
        Ok(())
    }
}

/// A CSR and its public key.
struct Csr {
    pem: String,
    public_key: Vec<u8>,
}

impl Csr {
    fn new(key: &SecretKey, identity: &SpiffeId) -> Result<Self, CliError> {
        let setup_error = |source| CliError::Setup { what: "the CSR", source };
        let signer = AwsLcKeyFactory.signer(key).map_err(|error| setup_error(error.into()))?;
        let der = build_csr(&*signer, &RequestedName::Leaf(&Identity::Spiffe(identity.clone())));
        let pem = pem::encode(CERTIFICATE_REQUEST, &der.map_err(|error| setup_error(error.into()))?);
        Ok(Self { pem, public_key: signer.public_key().spki.as_bytes().to_vec() })
    }

    /// Checks that the response matches this CSR's key and identity. Returns the leaf followed by its chain, in PEM.
    fn check(&self, signed: &SignedCertificate, identity: &SpiffeId) -> Result<String, CliError> {
        let invalid_response = |reason: String| CliError::Certificate { what: "the server's response".into(), reason };
        let leaf = CertificateDer::from_pem_slice(signed.cert_pem.as_bytes());
        let leaf = leaf.map_err(|_| invalid_response("the response contains no leaf certificate".into()))?;
        let (_, leaf) = X509Certificate::from_der(&leaf).map_err(|error| invalid_response(error.to_string()))?;

        if leaf.public_key().raw != self.public_key {
            return Err(invalid_response("the certificate is for a different public key".into()));
        }
        if signed.spiffe_id != identity.to_string() {
            return Err(invalid_response(format!(
                "the request was for {identity}, but the certificate is for {}",
                signed.spiffe_id
            )));
        }

        leaf_with_chain("the server's response", signed)
    }
}

/// Returns the leaf followed by its intermediates, as a TLS server presents them. Some responses already append the
/// chain to the leaf, so only the first certificate of `cert_pem` is used.
fn leaf_with_chain(source: &str, signed: &SignedCertificate) -> Result<String, CliError> {
    let end_marker = "-----END CERTIFICATE-----";
    let Some(position) = signed.cert_pem.find(end_marker) else {
        return Err(CliError::Certificate {
            what: source.into(),
            reason: "the server returned no leaf certificate".into(),
        });
    };
    Ok(format!("{}\n{}", &signed.cert_pem[..position + end_marker.len()], signed.chain_pem))
}

fn print(signed: &SignedCertificate, written: &[PathBuf], output: &mut Output<'_>) -> Result<(), CliError> {
    let display = |path: &Path| path.display().to_string();
    if output.format() == Format::Json {
        return output.json(&json!({
            "SpiffeID": signed.spiffe_id,
            "SerialNumber": signed.serial_number,
            "ValidAfter": signed.valid_after,
            "ValidBefore": signed.valid_before,
            "Files": written.iter().map(|path| display(path)).collect::<Vec<_>>(),
        }));
    }

    output.labeled_values([
        ("Identity", Some(signed.spiffe_id.clone())),
        ("Serial", Some(signed.serial_number.clone())),
        ("Valid until", Some(signed.valid_before.clone())),
    ])?;

    if let [roots, chain, key, leaf, keystore @ ..] = written {
        output.line("")?;
        output.labeled_values([
            ("Key", Some(display(key))),
            ("Leaf and issuer", Some(display(leaf))),
            ("Issuer", Some(display(chain))),
            ("Roots", Some(display(roots))),
            ("PKCS#12", keystore.first().map(|path| display(path))),
        ])?;

        let quote = |path: &Path| shell_quote(&display(path));
        let check = format!("openssl verify -CAfile {} -untrusted {} {}", quote(roots), quote(chain), quote(leaf));
        output.line(&format!("\nTo verify the certificate: {}", visible(&check)))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity(service: &str) -> SpiffeId {
        let name = |text| Name::parse("name", text).expect("a name");
        SpiffeId::service("example.org".parse().expect("a trust domain"), name("dc1"), name(service))
    }

    fn signed(pair: &rcgen::KeyPair, identity: &SpiffeId) -> SignedCertificate {
        let params = rcgen::CertificateParams::default();
        let certificate = params.self_signed(pair).expect("a certificate").pem();
        SignedCertificate {
            serial_number: "01".into(),
            cert_pem: certificate.clone(),
            chain_pem: certificate.clone(),
            roots_pem: certificate,
            spiffe_id: identity.to_string(),
            valid_after: String::new(),
            valid_before: String::new(),
        }
    }

    #[test]
    fn csr_is_valid_for_every_key_kind() {
        for kind in KeyKind::ALL {
            let key = AwsLcKeyFactory.generate(kind).expect("a key");
            let csr = Csr::new(&key, &identity("web")).expect("a CSR");

            let verified = carrack_authority::x509::VerifiedCsr::verify_pem(&csr.pem, &Default::default());
            assert_eq!(verified.expect("a valid CSR").public_key().spki.as_bytes(), csr.public_key);

            // rcgen cannot load an ML-DSA key.
            if kind.is_post_quantum() {
                continue;
            }
            let pair = rcgen::KeyPair::from_pem(&key.to_pem()).expect("rcgen should load the key");
            assert!(csr.check(&signed(&pair, &identity("web")), &identity("web")).is_ok(), "{kind}");
        }
    }

    #[test]
    fn default_slot_depends_on_the_canonical_directory_and_is_bounded() {
        let directory = tempfile::tempdir().expect("a directory");
        let slot = default_slot(directory.path()).expect("a slot");

        assert_eq!(default_slot(&directory.path().join(".")), Some(slot.clone()));
        assert_ne!(default_slot(&directory.path().join("other")), Some(slot));

        let long = default_slot(Path::new(&"/\u{e9}".repeat(200))).expect("a slot");
        assert!(long.len() <= SLOT_BYTES_MAX && long.is_ascii(), "{long}");
    }

    #[test]
    fn leaf_for_another_key_or_identity_is_rejected() {
        let key = AwsLcKeyFactory.generate(KeyKind::EcP256).expect("a key");
        let csr = Csr::new(&key, &identity("web")).expect("a CSR");

        let other = rcgen::KeyPair::generate().expect("a key");
        let error = csr
            .check(&signed(&other, &identity("web")), &identity("web"))
            .expect_err("the certificate is for another key");
        assert!(matches!(&error, CliError::Certificate { reason, .. } if reason.contains("key")), "{error}");

        let own = rcgen::KeyPair::from_pem(&key.to_pem()).expect("rcgen should load the key");
        assert!(csr.check(&signed(&own, &identity("db")), &identity("web")).is_err());
    }

    #[test]
    fn chain_is_not_duplicated_if_the_response_appends_it_to_the_leaf() {
        let pair = rcgen::KeyPair::generate().expect("a key");
        let mut signed = signed(&pair, &identity("web"));
        signed.cert_pem.push_str(&signed.chain_pem.clone());

        let full_chain = leaf_with_chain("test", &signed).expect("the response has a leaf");

        assert_eq!(full_chain.matches("BEGIN CERTIFICATE").count(), 2);
        assert!(full_chain.contains("-----END CERTIFICATE-----\n-----BEGIN CERTIFICATE-----"));
    }
}
