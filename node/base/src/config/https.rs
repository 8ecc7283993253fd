//! The TLS settings of a server's HTTPS port.

use std::path::PathBuf;

use carrack_authority::x509::HostNames;

use super::{key::SEPARATOR, read::Reader};
use crate::address::Address;

/// Maximum number of configured names. A server certificate also has up to ten names of its own.
const NAMES_MAX: usize = 20;

/// The certificate and the TLS versions of the HTTPS port.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct HttpsSettings {
    /// Additional names for the certificate from the server CA.
    pub names: HostNames,
    /// The operator's certificate, which the HTTPS port presents instead.
    pub files: Option<CertificateFiles>,
    pub accepts_tls12: bool,
}

/// The PEM files of a certificate chain and its private key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CertificateFiles {
    pub chain: PathBuf,
    pub key: PathBuf,
}

impl HttpsSettings {
    pub(super) fn read(reader: &mut Reader) -> Self {
        const CHAIN: &str = "https.cert_file";
        const KEY: &str = "https.key_file";

        let remedy = "use a DNS name or an IP address without a port, such as carrack.example.org";
        let names = reader.read("https.names", remedy, parse_names).unwrap_or_default();

        for (set, missing) in [(CHAIN, KEY), (KEY, CHAIN)] {
            if reader.text(set).is_some() && reader.text(missing).is_none() {
                reader.add_problem(set, "a certificate and its key are both required", &format!("also set {missing}"));
            }
        }
        let files = reader.file(CHAIN).zip(reader.file(KEY)).map(|(chain, key)| CertificateFiles { chain, key });

        let accepts_tls12 = reader.read("https.min_tls_version", "use 1.2 or 1.3", |text| match text {
            "1.2" => Ok(true),
            "1.3" => Ok(false),
            _ => Err("this TLS version is not supported"),
        });
        Self { names, files, accepts_tls12: accepts_tls12.unwrap_or_default() }
    }
}

fn parse_names(text: &str) -> Result<HostNames, String> {
    let mut names = HostNames::default();
    for name in text.split(SEPARATOR).map(str::trim).filter(|name| !name.is_empty()) {
        if let Some(address) = Address::from_host(name).ip() {
            names.ips.insert(address);
        } else {
            let name = name.strip_suffix('.').unwrap_or(name).to_ascii_lowercase();
            names.dns.insert(name.parse().map_err(|error| format!("{error}"))?);
        }
    }

    match names.dns.len() + names.ips.len() {
        0..=NAMES_MAX => Ok(names),
        count => Err(format!("{count} names are listed, but the limit is {NAMES_MAX}")),
    }
}
