//! Builds and formats X.509 distinguished names. A CA's subject is never empty and is unique to its key, because an
//! automatically rotated root with a reused name or key broke Istio (#19644).

use rcgen::{DistinguishedName, DnType};

use super::der::{DerError, Element, Reader, oid_text, tag};
use crate::{id::KeyId, key::Der};

/// Maximum length of a common name or an organization (RFC 5280 appendix A.1, ub-common-name and ub-organization-name).
const ATTRIBUTE_CHARACTERS_MAX: usize = 64;
/// The number of key ID bytes in a common name. 64 bits are enough to be unique among the CAs of one trust domain.
const SHORT_KEY_ID_BYTES: usize = 8;
/// The OID of the common name attribute (2.5.4.3).
const COMMON_NAME: &[u8] = &[0x55, 4, 3];

// The tags of ASN.1 string types (X.680 section 8.6).
const UTF8_STRING: u8 = 0x0c;
const NUMERIC_STRING: u8 = 0x12;
const PRINTABLE_STRING: u8 = 0x13;
const TELETEX_STRING: u8 = 0x14;
const IA5_STRING: u8 = 0x16;
const UNIVERSAL_STRING: u8 = 0x1c;
const BMP_STRING: u8 = 0x1e;

/// Returns a CA's common name: `label`, `location` and a short key ID, separated by spaces. If the name is too long,
/// `location` is truncated and the key ID is kept.
pub fn ca_common_name(label: &str, location: &str, key: &KeyId) -> String {
    let key = hex::encode(&key.0[..SHORT_KEY_ID_BYTES]);
    let location_max = ATTRIBUTE_CHARACTERS_MAX - label.len() - key.len() - 2;
    let location = truncate(location, location_max);

    let separator = if location.is_empty() { "" } else { " " };
    format!("{label} {location}{separator}{key}")
}

/// Returns a CA's subject. The common name consists of `label`, `location` and a short key ID. The only other attribute
/// is the organization.
pub(crate) fn ca_name(label: &str, location: &str, key: &KeyId, organization: &str) -> DistinguishedName {
    let mut name = DistinguishedName::new();
    name.push(DnType::OrganizationName, truncate(organization, ATTRIBUTE_CHARACTERS_MAX));
    name.push(DnType::CommonName, ca_common_name(label, location, key));
    name
}

/// Truncates a string. The input is ASCII, because this crate's name types allow nothing else.
fn truncate(text: &str, characters_max: usize) -> &str {
    text.get(..characters_max).unwrap_or(text)
}

/// Formats a distinguished name for messages, with its attributes in encoded order: `CN=Example Root, O=Example`.
pub fn name_text(name: &Der) -> String {
    let attributes = read_attributes(name).unwrap_or_default();
    if attributes.is_empty() { "no name".into() } else { attributes.join(", ") }
}

/// Returns the common name (CN) attribute of a distinguished name, if there is one.
pub fn common_name(name: &Der) -> Option<String> {
    let attributes = read_attributes(name).ok()?;
    attributes.iter().find_map(|attribute| attribute.strip_prefix("CN=").map(str::to_owned))
}

/// Returns whether every attribute of a distinguished name is a valid string of a type that Go supports. Go cannot
/// parse a certificate with any other name.
pub fn is_well_formed_name(name: &Der) -> bool {
    read_values(name).is_ok_and(|values| values.into_iter().all(is_well_formed_string))
}

fn read_values(name: &Der) -> Result<Vec<Element<'_>>, DerError> {
    let mut values = Vec::new();

    let mut sets = Reader::single(name.as_bytes(), tag::SEQUENCE, "name")?.inside();
    while !sets.is_empty() {
        let mut set = sets.expect(tag::SET, "name")?.inside();
        while !set.is_empty() {
            let mut attribute = set.expect(tag::SEQUENCE, "name")?.inside();
            attribute.expect(tag::OBJECT_IDENTIFIER, "name")?;
            values.push(attribute.any()?);
        }
    }
    Ok(values)
}

fn is_well_formed_string(Element { tag, content, .. }: Element<'_>) -> bool {
    // X.680 does not allow `*` and `&`, but CAs use them and Go accepts them.
    let is_printable = |byte: &u8| byte.is_ascii_alphanumeric() || b" '()+,-./:=?*&".contains(byte);
    // Excludes half a code unit, surrogates and noncharacters.
    let is_bmp = |unit: &[u8]| !matches!(unit, [_] | [0xd8..=0xdf, _] | [0xfd, 0xd0..=0xef] | [0xff, 0xfe | 0xff]);

    match tag {
        UTF8_STRING => str::from_utf8(content).is_ok(),
        NUMERIC_STRING => content.iter().all(|byte| byte.is_ascii_digit() || *byte == b' '),
        PRINTABLE_STRING => content.iter().all(is_printable),
        TELETEX_STRING => true,
        IA5_STRING => content.is_ascii(),
        BMP_STRING => content.chunks(2).all(is_bmp),
        _ => false,
    }
}

/// Formats the first [`ATTRIBUTES_SHOWN_MAX`] attributes, and the first common name wherever it is.
fn read_attributes(name: &Der) -> Result<Vec<String>, DerError> {
    let mut attributes = Vec::new();
    let mut has_common_name = false;

    let mut sets = Reader::single(name.as_bytes(), tag::SEQUENCE, "name")?.inside();
    while !sets.is_empty() {
        let mut set = sets.expect(tag::SET, "name")?.inside();
        while !set.is_empty() && (attributes.len() < ATTRIBUTES_SHOWN_MAX || !has_common_name) {
            let mut attribute = set.expect(tag::SEQUENCE, "name")?.inside();
            let kind = attribute.expect(tag::OBJECT_IDENTIFIER, "name")?.content;
            has_common_name |= kind == COMMON_NAME;

            if attributes.len() < ATTRIBUTES_SHOWN_MAX || kind == COMMON_NAME {
                let value: String = decode_string(attribute.any()?).chars().take(VALUE_SHOWN_MAX).collect();
                attributes.push(format!("{}={}", attribute_name(kind), value.escape_debug()));
            }
        }
    }
    Ok(attributes)
}

/// Decodes a `DirectoryString`. AD CS uses BMPString for names with characters outside PrintableString.
fn decode_string(Element { tag, content, .. }: Element<'_>) -> String {
    let unit_bytes = match tag {
        // CAs use TeletexString for Latin-1 text.
        TELETEX_STRING if str::from_utf8(content).is_err() => 1,
        BMP_STRING => 2,
        UNIVERSAL_STRING => 4,
        _ => return String::from_utf8_lossy(content).into_owned(),
    };

    let units = content.chunks(unit_bytes).map(|unit| unit.iter().fold(0, |code, byte| code << 8 | u32::from(*byte)));
    units.map(|code| char::from_u32(code).unwrap_or(char::REPLACEMENT_CHARACTER)).collect()
}

/// Limits on the number of attributes shown and on the length of each, so that a message fits on one line.
const ATTRIBUTES_SHOWN_MAX: usize = 8;
const VALUE_SHOWN_MAX: usize = 64;

/// Returns an attribute's short name from RFC 4514 section 3, or else its OID.
fn attribute_name(identifier: &[u8]) -> String {
    const DOMAIN_COMPONENT: &[u8] = &[0x09, 0x92, 0x26, 0x89, 0x93, 0xf2, 0x2c, 0x64, 1, 25];
    match identifier {
        COMMON_NAME => "CN".into(),
        [0x55, 4, 6] => "C".into(),
        [0x55, 4, 7] => "L".into(),
        [0x55, 4, 8] => "ST".into(),
        [0x55, 4, 10] => "O".into(),
        [0x55, 4, 11] => "OU".into(),
        DOMAIN_COMPONENT => "DC".into(),
        other => oid_text(other),
    }
}
