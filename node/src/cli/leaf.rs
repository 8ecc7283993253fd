//! `carrack leaf get` and `carrack sign`: leaves. The key of a leaf is made here and never leaves this machine.

pub(crate) mod csr_file;
pub mod inspect;
pub mod records;
pub mod renewal;

use std::{
    fs::File,
    path::{Path, PathBuf},
};

use carrack_api::http::bodies::ca::{Roots, SignedCertificate};
use carrack_authority::{
    issuance::SLOT_BYTES_MAX,
    key::KeyKind,
    spiffe::{Name, SpiffeId, TrustDomain},
    x509::pem::CERTIFICATE_REQUEST,
};
use carrack_base::{
    keys::{
        aws_lc::AwsLcKeyMaker,
        secret::{KeyMaker, SecretKey},
    },
    leaf_files::{CHAIN as CHAIN_FILE, ROOTS as ROOTS_FILE, key_file, leaf_file, unkept},
};
use clap::{Args, Subcommand};
use rustls_pki_types::{CertificateDer, pem::PemObject};
use serde_json::{Value, json};
use sha2::{Digest as _, Sha256};
use x509_parser::prelude::{FromDer, X509Certificate};

use self::{
    csr_file::{left_out, request_in},
    records::{LeafListArgs, LeafRevokeArgs},
    renewal::RenewalArgs,
};
use super::{
    api::About,
    client::Client,
    error::CliError,
    files,
    namespace::scope::ServiceArg,
    output::{Format, Output, for_shell, visible},
    token::duration_text,
};

const SIGN: &str = "/v1/carrack/sign";
const ROOTS: &str = "/v1/connect/ca/roots";
/// Any token may ask for this: the one of a service need not read the status.
const ABOUT: &str = "/v1/agent/self";

/// Gets leaves.
#[derive(Clone, Debug, Subcommand)]
pub enum LeafCommand {
    /// Create a key, request a leaf for it, and write key, leaf, chain and roots
    Get(LeafGetArgs),
    /// List the unexpired leaves of the datacenter, the newest first
    List(LeafListArgs),
    /// Revoke a leaf: `authorize` refuses it in every datacenter until it expires
    Revoke(LeafRevokeArgs),
    /// List the revoked leaves
    Revoked,
}

/// What leaf to get, and where to.
#[derive(Clone, Debug, Args)]
pub struct LeafGetArgs {
    /// Name of the service
    #[arg(value_name = "SERVICE")]
    pub service: ServiceArg,
    /// Directory to write to
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub out: PathBuf,
    /// Kind of key: ec-p256, ec-p384, ed25519, rsa-2048, rsa-3072, rsa-4096
    #[arg(long, value_name = "KIND", default_value = "ec-p256")]
    pub key: KeyKind,
    /// What is asked of the server.
    #[command(flatten)]
    pub request: RequestArgs,
    /// Datacenter of the identity; default: the server's
    #[arg(long, value_name = "NAME")]
    pub datacenter: Option<String>,
    /// Whether the files stay fresh.
    #[command(flatten)]
    pub renewal: RenewalArgs,
}

/// Has a CSR signed.
#[derive(Clone, Debug, Args)]
pub struct SignArgs {
    /// PEM file of the CSR
    #[arg(long, value_name = "FILE")]
    pub csr: PathBuf,
    /// What is asked of the server.
    #[command(flatten)]
    pub request: RequestArgs,
}

/// What is asked of the server beside the CSR.
#[derive(Clone, Debug, Args)]
pub struct RequestArgs {
    /// Which of this token's leaves it is: a newer leaf of one slot supersedes the older; `leaf get` takes the host and the directory for it
    #[arg(long, value_name = "NAME")]
    pub slot: Option<String>,
    /// Life of the leaf, at most the CA's LeafCertTTL
    #[arg(long, value_name = "DURATION", value_parser = duration_text)]
    pub ttl: Option<String>,
}

impl LeafCommand {
    /// Runs the command.
    pub async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        match self {
            Self::Get(arguments) => arguments.run(client, output).await,
            Self::List(wanted) => records::list(wanted, client, output).await,
            Self::Revoke(arguments) => records::revoke(arguments, client, output).await,
            Self::Revoked => records::revoked(client, output).await,
        }
    }
}

impl LeafGetArgs {
    /// Runs the command.
    pub async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        if self.renewal.renew {
            return renewal::run(self, client).await;
        }
        // Before anything is signed, and again while the files are written.
        drop(self.unkept()?);
        let identity = self.identity(client).await?;
        let (key, signed, served) = self.sign(&identity, client).await?;
        let written = self.write(&key, &served, &signed)?;
        print(&signed, &written, output)
    }

    /// A new key, what a server signed for it, and the leaf with its chain as it is served.
    pub(super) async fn sign(
        &self,
        identity: &SpiffeId,
        client: &Client,
    ) -> Result<(SecretKey, SignedCertificate, String), CliError> {
        let key = AwsLcKeyMaker.make(self.key)?;
        let csr = Csr::new(&key, identity)?;
        let slot = self.request.slot.clone().or_else(|| slot_of(&self.out));
        let request = RequestArgs { slot, ttl: self.request.ttl.clone() };
        // The identity is already resolved, and a qualified name may be outside the named namespace.
        let answer = request.sign(&csr.pem, &client.unscoped()).await?;
        let signed: SignedCertificate = client.typed(SIGN, &answer)?;
        let served = csr.check(&signed, identity)?;
        Ok((key, signed, served))
    }

    pub(super) async fn identity(&self, client: &Client) -> Result<SpiffeId, CliError> {
        let roots: Roots = client.typed(ROOTS, &client.read(ROOTS, &[]).await?)?;
        let datacenter = match &self.datacenter {
            Some(datacenter) => datacenter.clone(),
            None => client.typed::<About>(ABOUT, &client.read(ABOUT, &[]).await?)?.config.datacenter,
        };
        let unusable = |error: carrack_authority::spiffe::SpiffeError| {
            CliError::usage(error.to_string(), "check --datacenter against `carrack status`")
        };
        let trust_domain: TrustDomain = roots.trust_domain.parse().map_err(unusable)?;
        let datacenter = Name::parse("datacenter", &datacenter).map_err(unusable)?;
        Ok(SpiffeId::service(trust_domain, datacenter, self.service.resolve(client).await?))
    }

    /// Writes the roots and the chain first, then the key and the leaf: who reads in between finds the old pair whole or a new key
    /// whose leaf follows at once.
    fn write(&self, key: &SecretKey, served: &str, signed: &SignedCertificate) -> Result<Vec<PathBuf>, CliError> {
        let _held = self.unkept()?;
        let key = key.to_pem();
        let files: [(String, &[u8]); 4] = [
            (ROOTS_FILE.into(), signed.roots_pem.as_bytes()),
            (CHAIN_FILE.into(), signed.chain_pem.as_bytes()),
            (key_file(self.service.unresolved()), key.as_bytes()),
            (leaf_file(self.service.unresolved()), served.as_bytes()),
        ];
        files::write_all(&self.out, &files)
    }

    /// Refuses a directory whose files another process keeps fresh: it would lose their owner, mode and other forms.
    fn unkept(&self) -> Result<Option<File>, CliError> {
        unkept(&self.out).map_err(|_| {
            let what =
                format!("an agent or `carrack leaf get --renew` keeps the files in {} fresh", self.out.display());
            CliError::usage(what, "use those, or name another directory with --out")
        })
    }
}

/// The slot of a leaf that is written into a directory: the next one there takes its place, and nothing waits for the one that is gone.
fn slot_of(directory: &Path) -> Option<String> {
    let directory = std::fs::canonicalize(directory).or_else(|_| std::path::absolute(directory)).ok()?;
    let host = rustix::system::uname().nodename().to_string_lossy().into_owned();
    let place = format!("{host}:{}", directory.display());
    let is_short = place.len() <= SLOT_BYTES_MAX && place.bytes().all(|byte| byte.is_ascii_graphic());
    Some(if is_short { place } else { format!("{:x}", Sha256::digest(place))[..32].to_owned() })
}

impl RequestArgs {
    async fn sign(&self, csr: &str, client: &Client) -> Result<Value, CliError> {
        let mut body = json!({ "Csr": csr });
        if let Some(slot) = &self.slot {
            body["Slot"] = json!(slot);
        }
        if let Some(ttl) = &self.ttl {
            body["TTL"] = json!(ttl);
        }
        client.write(SIGN, &body).await
    }
}

impl SignArgs {
    /// Runs the command.
    pub async fn run(&self, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
        let csr = files::pem(&self.csr, CERTIFICATE_REQUEST)?;
        let what = || self.csr.display().to_string();
        let csr = request_in(&csr).map_err(|why| CliError::Certificate { what: what(), why: why.into() })?;
        let mut answer = self.request.sign(&csr, client).await?;
        let signed: SignedCertificate = client.typed(SIGN, &answer)?;
        let left_out = left_out(&csr, &signed.cert_pem);
        if output.format() == Format::Json {
            if !left_out.is_empty() {
                answer["LeftOut"] = json!(left_out);
            }
            return output.json(&answer);
        }
        output.text(&served(&what(), &signed)?)?;
        if !left_out.is_empty() {
            // The output is the certificate, and goes into a file.
            let text = format!("the leaf does not have what the CSR asks for beside: {}", left_out.join(", "));
            output.note(&text);
        }
        Ok(())
    }
}

/// A request for a leaf, with the public key it is for.
struct Csr {
    pem: String,
    public_key: Vec<u8>,
}

impl Csr {
    fn new(key: &SecretKey, identity: &SpiffeId) -> Result<Self, CliError> {
        let failed = |source: rcgen::Error| CliError::Setup { what: "the CSR", source: source.into() };
        let pair = rcgen::KeyPair::from_pem(&key.to_pem()).map_err(failed)?;
        let mut params = rcgen::CertificateParams::default();
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.subject_alt_names = vec![rcgen::SanType::URI(identity.to_string().try_into().map_err(failed)?)];
        let pem = params.serialize_request(&pair).and_then(|csr| csr.pem()).map_err(failed)?;
        Ok(Self { pem, public_key: rcgen::PublicKeyData::subject_public_key_info(&pair) })
    }

    /// Checks that the answer is for this request's key and identity, and gives leaf and chain as they are served.
    fn check(&self, signed: &SignedCertificate, identity: &SpiffeId) -> Result<String, CliError> {
        let refused = |why: String| CliError::Certificate { what: "the server's answer".into(), why };
        let leaf = CertificateDer::from_pem_slice(signed.cert_pem.as_bytes());
        let leaf = leaf.map_err(|_| refused("it holds no leaf".into()))?;
        let (_, leaf) = X509Certificate::from_der(&leaf).map_err(|error| refused(error.to_string()))?;
        if leaf.public_key().raw != self.public_key {
            return Err(refused("the leaf is for another key".into()));
        }
        if signed.spiffe_id != identity.to_string() {
            return Err(refused(format!("{identity} was asked for, and the leaf is for {}", signed.spiffe_id)));
        }
        served("the server's answer", signed)
    }
}

/// The leaf and what stands between it and a root, as a server presents them. Some answers carry the chain behind the leaf already.
fn served(what: &str, signed: &SignedCertificate) -> Result<String, CliError> {
    let end = "-----END CERTIFICATE-----";
    let Some(position) = signed.cert_pem.find(end) else {
        return Err(CliError::Certificate { what: what.into(), why: "it holds no leaf".into() });
    };
    Ok(format!("{}\n{}", &signed.cert_pem[..position + end.len()], signed.chain_pem))
}

fn print(signed: &SignedCertificate, written: &[PathBuf], output: &mut Output<'_>) -> Result<(), CliError> {
    let shown = |path: &Path| path.display().to_string();
    if output.format() == Format::Json {
        return output.json(&json!({
            "SpiffeID": signed.spiffe_id,
            "SerialNumber": signed.serial_number,
            "ValidAfter": signed.valid_after,
            "ValidBefore": signed.valid_before,
            "Files": written.iter().map(|path| shown(path)).collect::<Vec<_>>(),
        }));
    }
    output.facts([
        ("Identity", Some(signed.spiffe_id.clone())),
        ("Serial", Some(signed.serial_number.clone())),
        ("Valid until", Some(signed.valid_before.clone())),
    ])?;
    if let [roots, chain, key, leaf] = written {
        output.line("")?;
        output.facts([
            ("Key", Some(shown(key))),
            ("Leaf and issuer", Some(shown(leaf))),
            ("Issuer", Some(shown(chain))),
            ("Roots", Some(shown(roots))),
        ])?;
        let word = |path: &Path| for_shell(&shown(path));
        let check = format!("openssl verify -CAfile {} -untrusted {} {}", word(roots), word(chain), word(leaf));
        output.line(&format!("\nCheck it: {}", visible(&check)))?;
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
    fn a_request_is_made_for_each_kind_of_key() {
        for kind in KeyKind::ALL {
            let key = AwsLcKeyMaker.make(kind).expect("a key");
            let csr = Csr::new(&key, &identity("web")).expect("a CSR");
            let pair = rcgen::KeyPair::from_pem(&key.to_pem()).expect("the same key");
            assert!(csr.check(&signed(&pair, &identity("web")), &identity("web")).is_ok(), "{kind}");
        }
    }

    #[test]
    fn a_directory_has_one_slot_however_it_is_written() {
        let place = tempfile::tempdir().expect("a directory");
        let slot = slot_of(place.path()).expect("a slot");
        assert_eq!(slot_of(&place.path().join(".")), Some(slot.clone()));
        assert_ne!(slot_of(&place.path().join("other")), Some(slot));
        let long = slot_of(Path::new(&"/\u{e9}".repeat(200))).expect("a slot");
        assert!(long.len() <= SLOT_BYTES_MAX && long.is_ascii(), "{long}");
    }

    #[test]
    fn a_leaf_for_another_key_or_identity_is_refused() {
        let key = AwsLcKeyMaker.make(KeyKind::EcP256).expect("a key");
        let csr = Csr::new(&key, &identity("web")).expect("a CSR");
        let other = rcgen::KeyPair::generate().expect("a key");
        let error = csr.check(&signed(&other, &identity("web")), &identity("web")).expect_err("another key");
        assert!(matches!(&error, CliError::Certificate { why, .. } if why.contains("key")), "{error}");
        let own = rcgen::KeyPair::from_pem(&key.to_pem()).expect("the same key");
        assert!(csr.check(&signed(&own, &identity("db")), &identity("web")).is_err());
    }

    #[test]
    fn leaf_and_chain_are_written_once_even_if_the_answer_repeats_the_chain() {
        let pair = rcgen::KeyPair::generate().expect("a key");
        let mut signed = signed(&pair, &identity("web"));
        signed.cert_pem.push_str(&signed.chain_pem.clone());
        let served = served("test", &signed).expect("it has a leaf");
        assert_eq!(served.matches("BEGIN CERTIFICATE").count(), 2);
        assert!(served.contains("-----END CERTIFICATE-----\n-----BEGIN CERTIFICATE-----"));
    }
}
