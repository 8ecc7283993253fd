//! Strictly parses the X.509 extensions in CSRs and certificates (RFC 5280 section 4.2). Each extension may appear at
//! most once.

use std::{
    fmt,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use serde::{Deserialize, Serialize};

use super::der::{DerError, Element, Reader, oid_text, tag};
use crate::text::redacted::Redacted;

const KEY_USAGE: &[u8] = &[0x55, 0x1d, 15];
const SUBJECT_ALTERNATIVE_NAME: &[u8] = &[0x55, 0x1d, 17];
const BASIC_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 19];
const SUBJECT_KEY_IDENTIFIER: &[u8] = &[0x55, 0x1d, 14];
const AUTHORITY_KEY_IDENTIFIER: &[u8] = &[0x55, 0x1d, 35];
const EXTENDED_KEY_USAGE: &[u8] = &[0x55, 0x1d, 37];
const NAME_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 30];
const NETSCAPE_CERTIFICATE_TYPE: &[u8] = &[0x60, 0x86, 0x48, 1, 0x86, 0xf8, 0x42, 1, 1];
const SERVER_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 1];
const CLIENT_AUTH: &[u8] = &[0x2b, 6, 1, 5, 5, 7, 3, 2];

/// The OID of the name constraints extension, in dotted notation.
pub(crate) const NAME_CONSTRAINTS_TEXT: &str = "2.5.29.30";
/// The OID of the `nsCertType` extension, in dotted notation.
pub(crate) const NETSCAPE_CERTIFICATE_TYPE_TEXT: &str = "2.16.840.1.113730.1.1";
/// The bits `sslCA`, `emailCA` and `objCA` of `nsCertType`.
const NETSCAPE_CA_TYPES: u8 = 0b0000_0111;

/// A set of key usages (RFC 5280 section 4.2.1.3).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct KeyUsages(u16);

impl KeyUsages {
    /// `digitalSignature`: the key can sign data other than certificates and CRLs.
    pub const DIGITAL_SIGNATURE: Self = Self(1 << 0);
    /// `keyCertSign`: the key can sign certificates.
    pub const CERTIFICATE_SIGN: Self = Self(1 << 5);
    /// `cRLSign`: the key can sign CRLs.
    pub const REVOCATION_LIST_SIGN: Self = Self(1 << 6);
    const NAMES: [&str; 9] = [
        "digitalSignature",
        "nonRepudiation",
        "keyEncipherment",
        "dataEncipherment",
        "keyAgreement",
        "keyCertSign",
        "cRLSign",
        "encipherOnly",
        "decipherOnly",
    ];

    /// Returns the union of both sets.
    pub const fn union(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Returns whether every usage in `other` is also in this set.
    pub const fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }
}

impl fmt::Display for KeyUsages {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let names = Self::NAMES.iter().enumerate().filter(|(bit, _)| self.0 >> bit & 1 == 1);
        f.write_str(&names.map(|(_, name)| *name).collect::<Vec<_>>().join(", "))
    }
}

/// An extended key usage (RFC 5280 section 4.2.1.12).
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Purpose {
    ServerAuth,
    ClientAuth,
    /// Any other extended key usage, identified by its OID.
    Other(String),
}

impl fmt::Display for Purpose {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ServerAuth => f.write_str("serverAuth"),
            Self::ClientAuth => f.write_str("clientAuth"),
            Self::Other(identifier) => f.write_str(identifier),
        }
    }
}

/// A subject alternative name (SAN). Strings are ASCII but otherwise not validated.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum AlternativeName {
    Uri(String),
    Dns(String),
    Ip(IpAddr),
    Email(String),
    /// Any other SAN type, identified by its tag in `GeneralName`.
    Other(u8),
}

impl fmt::Display for AlternativeName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Uri(text) => write!(f, "URI `{}`", Redacted::new(text)),
            Self::Dns(text) => write!(f, "DNS name `{}`", Redacted::new(text)),
            Self::Ip(address) => write!(f, "IP address {address}"),
            Self::Email(text) => write!(f, "e-mail address `{}`", Redacted::new(text)),
            Self::Other(number) => write!(f, "name of GeneralName type {number}"),
        }
    }
}

/// The name constraints of a CA (RFC 5280 section 4.2.1.10).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NameConstraints {
    /// The permitted subtrees. A name must be within one of them if any has the name's type.
    pub permitted: Vec<ConstrainedName>,
    /// The excluded subtrees. A name must not be within any of them.
    pub excluded: Vec<ConstrainedName>,
}

impl NameConstraints {
    pub(crate) fn read(value: &[u8]) -> Result<Self, DerError> {
        let what = "name constraints";
        let mut reader = Reader::single(value, tag::SEQUENCE, what)?.inside();
        let mut subtrees =
            |number| reader.optional(tag::context_constructed(number))?.map_or(Ok(Vec::new()), read_subtrees);
        let permitted = subtrees(0)?;
        let excluded = subtrees(1)?;
        reader.finish(what)?;

        if permitted.is_empty() && excluded.is_empty() {
            return Err(DerError::BadValue { what });
        }
        Ok(Self { permitted, excluded })
    }
}

/// The base name of a subtree in a name constraint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ConstrainedName {
    /// A URI host. With a leading dot, it matches all subdomains instead.
    Uri(String),
    /// A subject name prefix (`directoryName`).
    Directory,
    /// A DNS name and all of its subdomains.
    Dns(String),
    /// Any other name type, identified by its tag in `GeneralName`.
    Other(u8),
    /// The octets of an IP address, followed by those of its mask.
    Ip(Vec<u8>),
}

impl fmt::Display for ConstrainedName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Uri(host) => write!(f, "the URI host `{}`", Redacted::new(host)),
            Self::Directory => f.write_str("subjects (directoryName)"),
            Self::Dns(name) => write!(f, "the DNS name `{}`", Redacted::new(name)),
            Self::Ip(_) => f.write_str("a range of IP addresses"),
            Self::Other(number) => write!(f, "names of GeneralName type {number}"),
        }
    }
}

/// The basic constraints extension: whether the certificate is a CA, and its path length (RFC 5280 section 4.2.1.9).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct BasicConstraints {
    pub(crate) is_ca: bool,
    pub(crate) path_length: Option<u8>,
}

/// The extensions of one CSR or certificate.
#[derive(Debug, Default)]
pub(crate) struct Extensions {
    pub(crate) names: Option<Vec<AlternativeName>>,
    pub(crate) basic_constraints: Option<BasicConstraints>,
    pub(crate) key_usages: Option<KeyUsages>,
    pub(crate) purposes: Option<Vec<Purpose>>,
    pub(crate) key_id: Option<Vec<u8>>,
    pub(crate) authority_key_id: Option<Vec<u8>>,
    /// The encoded name constraints. Only a CA may have them, and a CSR that has them is rejected without parsing them.
    pub(crate) name_constraints: Option<Vec<u8>>,
    /// Whether `nsCertType` includes a CA type.
    pub(crate) has_netscape_ca_type: bool,
    /// The OID and criticality of each extension that is not parsed into a dedicated field. Name constraints and
    /// `nsCertType` are listed here too.
    pub(crate) others: Vec<(String, bool)>,
    /// The OIDs of the critical extensions.
    pub(crate) critical: Vec<String>,
}

impl Extensions {
    /// Reads `Extensions ::= SEQUENCE SIZE (1..MAX) OF Extension`.
    pub(crate) fn read(sequence: Element<'_>) -> Result<Self, DerError> {
        let mut extensions = Self::default();
        let mut reader = sequence.inside();
        let mut seen: Vec<&[u8]> = Vec::new();
        while !reader.is_empty() {
            let mut fields = reader.expect(tag::SEQUENCE, "extension")?.inside();
            let identifier = fields.expect(tag::OBJECT_IDENTIFIER, "extension")?.content;
            let critical = fields.optional(tag::BOOLEAN)?.map(|element| element.boolean("extension")).transpose()?;
            let value = fields.expect(tag::OCTET_STRING, "extension")?.content;
            fields.finish("extension")?;

            if critical == Some(false) {
                return Err(DerError::BadValue {
                    what: "an explicit critical FALSE, which DER requires to be omitted,",
                });
            }
            if seen.contains(&identifier) {
                return Err(DerError::Duplicate { what: format!("extension {}", oid_text(identifier)) });
            }

            seen.push(identifier);
            extensions.parse_extension(identifier, critical.is_some(), value)?;
        }

        if seen.is_empty() { Err(DerError::BadValue { what: "an empty list of extensions" }) } else { Ok(extensions) }
    }

    fn parse_extension(&mut self, identifier: &[u8], is_critical: bool, value: &[u8]) -> Result<(), DerError> {
        if is_critical {
            self.critical.push(oid_text(identifier));
        }

        match identifier {
            KEY_USAGE => self.key_usages = Some(read_key_usages(value)?),
            SUBJECT_ALTERNATIVE_NAME => self.names = Some(read_names(value)?),
            BASIC_CONSTRAINTS => self.basic_constraints = Some(read_basic_constraints(value)?),
            EXTENDED_KEY_USAGE => self.purposes = Some(read_purposes(value)?),
            SUBJECT_KEY_IDENTIFIER => {
                let what = "subject key identifier";
                self.key_id = Some(Reader::single(value, tag::OCTET_STRING, what)?.content.to_vec());
            }
            AUTHORITY_KEY_IDENTIFIER => self.authority_key_id = read_authority_key_id(value)?,
            NAME_CONSTRAINTS => {
                self.name_constraints = Some(value.to_vec());
                self.others.push((NAME_CONSTRAINTS_TEXT.into(), is_critical));
            }
            NETSCAPE_CERTIFICATE_TYPE => {
                self.has_netscape_ca_type =
                    matches!(value, [tag::BIT_STRING, _length, _unused, types, ..] if types & NETSCAPE_CA_TYPES != 0);
                self.others.push((NETSCAPE_CERTIFICATE_TYPE_TEXT.into(), is_critical));
            }
            _ => self.others.push((oid_text(identifier), is_critical)),
        }
        Ok(())
    }
}

fn read_key_usages(value: &[u8]) -> Result<KeyUsages, DerError> {
    let what = "key usage";
    let content = Reader::single(value, tag::BIT_STRING, what)?.content;
    let (unused, octets) = content.split_first().ok_or(DerError::BadValue { what })?;
    let bits = match octets {
        [low] => u16::from(low.reverse_bits()),
        [low, high] => u16::from(low.reverse_bits()) | u16::from(high.reverse_bits()) << 8,
        _ => return Err(DerError::BadValue { what }),
    };

    // A named bit list must not have trailing zero bits (X.690 section 11.2.2).
    let last = octets[octets.len() - 1];
    let is_minimal = last.trailing_zeros() == u32::from(*unused);
    if is_minimal && bits >> KeyUsages::NAMES.len() == 0 {
        Ok(KeyUsages(bits))
    } else {
        Err(DerError::BadValue { what })
    }
}

fn read_names(value: &[u8]) -> Result<Vec<AlternativeName>, DerError> {
    let mut reader = Reader::single(value, tag::SEQUENCE, "subject alternative name")?.inside();
    let mut names = Vec::new();
    while !reader.is_empty() {
        names.push(read_name(reader.any()?)?);
    }
    Ok(names)
}

fn read_name(element: Element<'_>) -> Result<AlternativeName, DerError> {
    const EMAIL: u8 = tag::context(1);
    const DNS: u8 = tag::context(2);
    const URI: u8 = tag::context(6);
    const IP: u8 = tag::context(7);

    let what = "subject alternative name";
    Ok(match element.tag {
        EMAIL => AlternativeName::Email(element.ascii(what)?.to_owned()),
        DNS => AlternativeName::Dns(element.ascii(what)?.to_owned()),
        URI => AlternativeName::Uri(element.ascii(what)?.to_owned()),
        IP => AlternativeName::Ip(read_address(element.content).ok_or(DerError::BadValue { what })?),
        other => AlternativeName::Other(other & 0x1f),
    })
}

fn read_address(octets: &[u8]) -> Option<IpAddr> {
    let version_4 = <[u8; 4]>::try_from(octets).map(|octets| IpAddr::V4(Ipv4Addr::from(octets)));
    version_4.or_else(|_| <[u8; 16]>::try_from(octets).map(|octets| IpAddr::V6(Ipv6Addr::from(octets)))).ok()
}

fn read_basic_constraints(value: &[u8]) -> Result<BasicConstraints, DerError> {
    let what = "basic constraints";
    let mut reader = Reader::single(value, tag::SEQUENCE, what)?.inside();
    let is_ca = reader.optional(tag::BOOLEAN)?.map(|element| element.boolean(what)).transpose()?;
    let path_length = match reader.optional(tag::INTEGER)?.map(|element| element.unsigned(what)).transpose()? {
        None => None,
        Some([]) => Some(0),
        Some([length]) => Some(*length),
        Some(_) => return Err(DerError::BadValue { what }),
    };
    reader.finish(what)?;

    // DER requires the default value FALSE to be omitted, and only a CA can have a path length.
    if is_ca == Some(false) || (is_ca.is_none() && path_length.is_some()) {
        return Err(DerError::BadValue { what });
    }
    Ok(BasicConstraints { is_ca: is_ca.is_some(), path_length })
}

fn read_purposes(value: &[u8]) -> Result<Vec<Purpose>, DerError> {
    let what = "extended key usage";
    let mut reader = Reader::single(value, tag::SEQUENCE, what)?.inside();
    let mut purposes = Vec::new();
    while !reader.is_empty() {
        purposes.push(match reader.expect(tag::OBJECT_IDENTIFIER, what)?.content {
            SERVER_AUTH => Purpose::ServerAuth,
            CLIENT_AUTH => Purpose::ClientAuth,
            other => Purpose::Other(oid_text(other)),
        });
    }
    if purposes.is_empty() { Err(DerError::BadValue { what }) } else { Ok(purposes) }
}

fn read_authority_key_id(value: &[u8]) -> Result<Option<Vec<u8>>, DerError> {
    let mut reader = Reader::single(value, tag::SEQUENCE, "authority key identifier")?.inside();
    // Certificates from other CAs may also include the issuer and serial number. They are ignored, because path
    // building uses only the key identifier.
    Ok(reader.optional(tag::context(0))?.map(|element| element.content.to_vec()))
}

fn read_subtrees(subtrees: Element<'_>) -> Result<Vec<ConstrainedName>, DerError> {
    const DNS: u8 = tag::context(2);
    const IP: u8 = tag::context(7);
    const DIRECTORY: u8 = tag::context_constructed(4);
    const URI: u8 = tag::context(6);

    let what = "name constraints";
    let mut reader = subtrees.inside();
    let mut names = Vec::new();
    while !reader.is_empty() {
        let mut subtree = reader.expect(tag::SEQUENCE, what)?.inside();
        let base = subtree.any()?;
        // RFC 5280 does not use `minimum` and `maximum`, and DER omits a minimum of zero, so nothing may follow the
        // base.
        subtree.finish(what)?;

        names.push(match base.tag {
            URI => ConstrainedName::Uri(base.ascii(what)?.to_owned()),
            DIRECTORY => ConstrainedName::Directory,
            DNS => ConstrainedName::Dns(base.ascii(what)?.to_owned()),
            IP => ConstrainedName::Ip(base.content.to_vec()),
            other => ConstrainedName::Other(other & 0x1f),
        });
    }
    Ok(names)
}
