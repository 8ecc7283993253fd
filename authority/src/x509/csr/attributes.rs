//! Reads the attributes of a CSR (RFC 2986 section 4.1), which carry the requested extensions and the metadata of the
//! tool that created the CSR.

use std::collections::BTreeSet;

use crate::x509::{
    der::{self, DerError, Element, oid_text, tag},
    extension::Extensions,
};

/// `extensionRequest` (1.2.840.113549.1.9.14).
const EXTENSION_REQUEST: &[u8] = &[0x2a, 0x86, 0x48, 0x86, 0xf7, 0x0d, 1, 9, 14];
/// `szOID_CERT_EXTENSIONS` (1.3.6.1.4.1.311.2.1.14), Microsoft's equivalent of `extensionRequest`.
const MICROSOFT_EXTENSION_REQUEST: &[u8] = &[0x2b, 6, 1, 4, 1, 0x82, 0x37, 2, 1, 14];

/// The attributes of a CSR. The values of metadata attributes are never read, because they may be passwords.
pub(super) struct CsrAttributes {
    /// The extensions from both kinds of extension request.
    pub(super) extensions: Extensions,
    /// The OID of the first attribute other than `extensionRequest`.
    pub(super) other_attribute: Option<String>,
}

impl CsrAttributes {
    pub(super) fn read(attributes: Element<'_>) -> Result<Self, DerError> {
        let mut standard = None;
        let mut microsoft = None;
        let mut other_attribute = None;

        let mut reader = attributes.inside();
        while !reader.is_empty() {
            let mut attribute = reader.expect(tag::SEQUENCE, "attribute")?.inside();
            let identifier = attribute.expect(tag::OBJECT_IDENTIFIER, "attribute")?.content;
            let values = attribute.expect(tag::SET, "attribute")?;
            attribute.finish("attribute")?;

            if identifier != EXTENSION_REQUEST && other_attribute.is_none() {
                other_attribute = Some(oid_text(identifier));
            }

            let request = match identifier {
                EXTENSION_REQUEST => &mut standard,
                MICROSOFT_EXTENSION_REQUEST => &mut microsoft,
                _ => continue,
            };
            if request.replace(split_extensions(values)?).is_some() {
                return Err(DerError::Duplicate { what: "the extension request".into() });
            }
        }

        let extensions = merge_extensions(standard.unwrap_or_default(), &microsoft.unwrap_or_default())?;
        Ok(Self { extensions, other_attribute })
    }
}

/// Returns the encoding of each extension in an extension request.
fn split_extensions(values: Element<'_>) -> Result<Vec<&[u8]>, DerError> {
    let mut reader = der::Reader::single(values.content, tag::SEQUENCE, "requested extensions")?.inside();

    let mut extensions = Vec::new();
    while !reader.is_empty() {
        extensions.push(reader.any()?.whole);
    }
    Ok(extensions)
}

/// Parses the extensions of both requests. An extension may be in both only if its encodings are identical.
fn merge_extensions<'a>(mut encodings: Vec<&'a [u8]>, microsoft: &[&'a [u8]]) -> Result<Extensions, DerError> {
    let standard: BTreeSet<&[u8]> = encodings.iter().copied().collect();
    encodings.extend(microsoft.iter().copied().filter(|encoding| !standard.contains(*encoding)));
    if encodings.is_empty() {
        return Ok(Extensions::default());
    }

    let merged = der::write(tag::SEQUENCE, &encodings);
    Extensions::read(der::Reader::new(&merged).any()?)
}
