//! Parses certificate files in the formats that enterprise CAs export: X.509 and PKCS#7, each as DER, PEM or bare
//! base64.
//!
//! The content of a PEM block determines its format, not the label, because AD CS labels PKCS#7 as `CERTIFICATE`.

mod pkcs7;

use base64::{Engine as _, prelude::BASE64_STANDARD};

use super::{
    der::{DerError, Reader, tag},
    pem::{self, PEM_BLOCKS_MAX, PEM_BYTES_MAX},
};
use crate::key::Der;

const BEGIN: &str = "-----BEGIN ";
const END: &str = "-----END ";
const HYPHENS: &str = "-----";
/// Labels of blocks that contain certificates, besides `CERTIFICATE` and its older spellings.
const CONTAINER_LABELS: [&str; 5] = ["PKCS7", "PKCS #7", "PKCS #7 SIGNED DATA", "CMS", "CERTIFICATE CHAIN"];
/// OpenSSL's format: a certificate followed by local trust settings.
const TRUSTED_CERTIFICATE: &str = "TRUSTED CERTIFICATE";
/// `openssl pkcs7 -print_certs` prints CRLs next to the certificates.
const CRL: &str = "X509 CRL";

/// An error while parsing a certificate file. No variant quotes the content, which may be a private key.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChainFileError {
    #[error(
        "the certificate data is {0} bytes long, but at most {PEM_BYTES_MAX} are allowed; supply only the CA's own \
     chain"
    )]
    TooLarge(usize),
    #[error("the input has more than {PEM_BLOCKS_MAX} certificates; supply only the CA's own chain")]
    TooMany,
    /// The input has no certificate in a known format.
    #[error("the input contains no certificate; supply X.509 certificates or PKCS#7 (.p7b), as PEM, base64 or DER")]
    NoCertificate,
    /// A PEM block contains something other than certificates, such as a private key.
    #[error(
        "the PEM block on line {line} is a `{label}`, not a certificate; supply only certificates, and never a \
         private key"
    )]
    OtherBlock {
        /// The 1-based line number of the block's BEGIN marker.
        line: usize,
        label: String,
    },
    /// A PEM block lacks a marker, or has invalid base64.
    #[error("the PEM block on line {0} is incomplete or is not valid base64; copy the whole file again")]
    DamagedBlock(usize),
    /// The input is a PKCS#12 archive or a DER private key.
    #[error(
        "the input is a PKCS#12 (.pfx) archive or a private key; export only the certificates, for example with \
         `openssl pkcs12 -nokeys`"
    )]
    KeyContainer,
    /// The binary structure is neither X.509 nor PKCS#7.
    #[error("the input is not a complete X.509 certificate or PKCS#7 file ({0}); export the certificates again")]
    Malformed(#[from] DerError),
}

/// Reads the distinct certificates of a text file, in their order of appearance.
pub fn decode_text(text: &str) -> Result<Vec<Der>, ChainFileError> {
    check_size(text.len())?;

    let mut found = Certificates::default();
    if text.contains(BEGIN) {
        found.read_blocks(text)?;
    } else {
        let bytes = decode_base64(text).filter(|bytes| bytes.first() == Some(&tag::SEQUENCE));
        found.read_binary(&bytes.ok_or(ChainFileError::NoCertificate)?)?;
    }
    found.finish()
}

/// Reads the distinct certificates of a binary file, in their order of appearance.
pub fn decode_binary(bytes: &[u8]) -> Result<Vec<Der>, ChainFileError> {
    check_size(bytes.len())?;

    let mut found = Certificates::default();
    if bytes.first() == Some(&tag::SEQUENCE) {
        found.read_binary(bytes)?;
    }
    found.finish()
}

const fn check_size(bytes: usize) -> Result<(), ChainFileError> {
    if bytes > PEM_BYTES_MAX { Err(ChainFileError::TooLarge(bytes)) } else { Ok(()) }
}

#[derive(Default)]
struct Certificates(Vec<Der>);

impl Certificates {
    /// Reads all PEM blocks. It searches for markers instead of lines, because `cat` puts two markers on one line if a
    /// file lacks a final newline.
    fn read_blocks(&mut self, text: &str) -> Result<(), ChainFileError> {
        let line_at = |rest: &str| text[..text.len() - rest.len()].matches('\n').count() + 1;
        let mut rest = text;
        loop {
            let (outside, block) = rest.split_at(rest.find(BEGIN).unwrap_or(rest.len()));
            if let Some(stray) = outside.find(END) {
                return Err(ChainFileError::DamagedBlock(line_at(&rest[stray..])));
            }

            let Some(inside) = block.strip_prefix(BEGIN) else { return Ok(()) };
            let damaged = || ChainFileError::DamagedBlock(line_at(block));
            let (label, inside) =
                inside.split_once(HYPHENS).filter(|(label, _)| is_label(label)).ok_or_else(damaged)?;
            let has_certificates = pem::label_matches(label, pem::CERTIFICATE) || CONTAINER_LABELS.contains(&label);
            if !has_certificates && label != TRUSTED_CERTIFICATE && label != CRL {
                return Err(ChainFileError::OtherBlock { line: line_at(block), label: label.into() });
            }

            let (body, end) = inside.split_once(END).ok_or_else(damaged)?;
            rest = end.split_once(HYPHENS).filter(|(label, _)| is_label(label)).ok_or_else(damaged)?.1;
            let bytes = decode_base64(body).filter(|bytes| !bytes.is_empty()).ok_or_else(damaged)?;
            if has_certificates {
                self.read_binary(&bytes)?;
            } else if label == TRUSTED_CERTIFICATE {
                self.push(Reader::new(&bytes).any()?.whole)?;
            }
        }
    }

    /// Reads concatenated certificates and PKCS#7 structures. Some exporters append a newline or a zero byte.
    fn read_binary(&mut self, mut rest: &[u8]) -> Result<(), ChainFileError> {
        while !rest.iter().all(|byte| *byte == 0 || byte.is_ascii_whitespace()) {
            let (element, after) = pkcs7::split_element(rest)?;
            match element.first_inner_tag() {
                Some(tag::OBJECT_IDENTIFIER) => {
                    pkcs7::certificates(element)?.into_iter().try_for_each(|certificate| self.push(certificate))?;
                }
                // PKCS#12 archives and private keys both start with a version number.
                Some(tag::INTEGER) => return Err(ChainFileError::KeyContainer),
                _ => self.push(element.whole)?,
            }
            rest = after;
        }
        Ok(())
    }

    /// Adds a certificate unless it is a duplicate. Only its outer structure is checked; `CertificateFacts` validates
    /// the certificates that are used.
    fn push(&mut self, certificate: &[u8]) -> Result<(), ChainFileError> {
        let mut fields = Reader::single(certificate, tag::SEQUENCE, "certificate")?.inside();
        for expected in [tag::SEQUENCE, tag::SEQUENCE, tag::BIT_STRING] {
            fields.expect(expected, "certificate")?;
        }
        fields.finish("certificate")?;

        if self.0.iter().all(|known| known.as_bytes() != certificate) {
            self.0.push(certificate.into());
        }
        if self.0.len() > PEM_BLOCKS_MAX { Err(ChainFileError::TooMany) } else { Ok(()) }
    }

    fn finish(self) -> Result<Vec<Der>, ChainFileError> {
        if self.0.is_empty() { Err(ChainFileError::NoCertificate) } else { Ok(self.0) }
    }
}

fn is_label(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_uppercase() || byte.is_ascii_digit() || b" #.".contains(&byte);
    text.len() <= pem::LABEL_BYTES_MAX && text.bytes().all(is_allowed)
}

/// Decodes base64, ignoring white space. Padding may occur anywhere, because the input may be several concatenated
/// files.
fn decode_base64(text: &str) -> Option<Vec<u8>> {
    let compact: String = text.chars().filter(|symbol| !symbol.is_whitespace() && *symbol != '\u{feff}').collect();

    let mut bytes = Vec::new();
    for group in compact.as_bytes().chunks(4) {
        BASE64_STANDARD.decode_vec(group, &mut bytes).ok()?;
    }
    Some(bytes)
}

#[cfg(test)]
mod tests;
