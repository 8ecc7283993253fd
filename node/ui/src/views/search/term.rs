//! Interprets the text that a user has pasted into a search field.

use carrack_authority::{id::Serial, spiffe::SpiffeId, x509::leaf_name::LeafName};
use carrack_base::identifiers::parse_decimal_serial;

/// The number of hexadecimal digits in a serial number.
const SERIAL_DIGITS: usize = 40;
/// Tools omit leading zeros, but only one random serial number in two billion has fewer digits than this.
const COMPLETE_SERIAL_DIGITS_MIN: usize = 33;
/// The length of the abbreviated IDs on the pages. Shorter text, such as `db`, is more likely a name.
const SHORT_ID_DIGITS: usize = 8;

/// The labels that precede a serial number. `integer` is from `openssl asn1parse`.
const SERIAL_LABELS: [&str; 5] = ["serial number", "serialnumber", "serial_number", "serial", "integer"];
/// The labels that precede a name or an accessor ID in the output of OpenSSL and of carrack.
const NAME_LABELS: [&str; 6] = ["uri", "dns", "ip address", "subject", "cn", "accessorid"];

/// A search term. It can have several meanings: `deadbeef` is a name, and the start of a serial number or accessor ID.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct SearchTerm {
    /// The text without its quotes and its label.
    pub(crate) text: String,
    lowercase: String,
    pub(crate) spiffe_id: Option<SpiffeId>,
    /// A DNS name, a wildcard or an IP address.
    host: Option<LeafName>,
    pub(crate) serial: Option<SerialTerm>,
}

impl SearchTerm {
    pub(crate) fn parse(pasted: &str) -> Self {
        let text = NAME_LABELS.iter().fold(unquote(pasted), |text, label| strip_label(text, label).unwrap_or(text));
        let lowercase = text.to_lowercase();

        Self {
            text: text.to_owned(),
            spiffe_id: find_spiffe_id(text).or_else(|| find_spiffe_id(&lowercase)),
            host: parse_host(text),
            serial: SerialTerm::parse(text).filter(|serial| serial.digits.len() >= SHORT_ID_DIGITS),
            lowercase,
        }
    }

    /// Returns whether `name` contains the term, in any case.
    pub(crate) fn is_part_of(&self, name: &str) -> bool {
        name.to_lowercase().contains(&self.lowercase)
    }

    /// Returns whether a service's DNS name, wildcard, IP address or range contains the term or covers it.
    pub(crate) fn matches_assigned_name(&self, assigned: &str) -> bool {
        let parsed = LeafName::parse_ip(assigned).ok().or_else(|| LeafName::parse_dns(assigned).ok());
        let names = parsed.zip(self.host.as_ref());

        self.is_part_of(assigned) || names.is_some_and(|(name, host)| name.permits(host) || host.permits(&name))
    }

    /// Returns the first digits if the term looks like the start of an accessor ID. Requests and links contain only
    /// these digits, because a token's secret has the same format.
    pub(crate) fn short_accessor(&self) -> Option<&str> {
        let (first_group, rest) = self.lowercase.split_once('-').unwrap_or((&self.lowercase, ""));
        let is_accessor = first_group.len() == SHORT_ID_DIGITS && is_hex(first_group) && rest.split('-').all(is_hex);
        is_accessor.then_some(first_group)
    }
}

/// A serial number, or its first digits.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct SerialTerm {
    /// From 1 to 40 lowercase hexadecimal digits.
    digits: String,
}

impl SerialTerm {
    pub(crate) fn parse(pasted: &str) -> Option<Self> {
        let lowercase = pasted.to_ascii_lowercase();
        let digits = labeled_digits(&lowercase).or_else(|| unlabeled_digits(unquote(&lowercase)))?;
        if digits.len() <= SERIAL_DIGITS {
            return (!digits.is_empty()).then_some(Self { digits });
        }

        // As in the API, a number is decimal only if it is too long to be hexadecimal.
        let serial = match digits.strip_prefix("00") {
            Some(without_sign_byte) => without_sign_byte.parse().ok()?,
            None => parse_decimal_serial(&digits)?,
        };
        Some(Self { digits: serial.to_string().replace(':', "") })
    }

    /// Returns the serial number, if the term is long enough to be a whole one.
    pub(crate) fn complete(&self) -> Option<Serial> {
        self.padded().parse().ok().filter(|_| self.digits.len() >= COMPLETE_SERIAL_DIGITS_MIN)
    }

    /// Returns the parameters with which to search for certificates, starting with the most likely one.
    pub(crate) fn leaf_filters(&self) -> Vec<(&'static str, String)> {
        let exact = self.complete().map(|serial| ("serial", serial.to_string()));
        let prefixes = self.prefixes().filter(|prefix| prefix.len() < SERIAL_DIGITS);
        exact.into_iter().chain(prefixes.map(|prefix| ("serial-prefix", prefix))).collect()
    }

    /// Returns whether the term matches a serial number in the API's format.
    pub(crate) fn matches(&self, serial: &str) -> bool {
        let digits = serial.replace(':', "");
        digits == self.padded() || self.prefixes().any(|prefix| digits.starts_with(&prefix))
    }

    fn padded(&self) -> String {
        format!("{:0>SERIAL_DIGITS$}", self.digits)
    }

    /// One serial number in 128 starts with a zero byte, which OpenSSL omits.
    fn prefixes(&self) -> impl Iterator<Item = String> {
        [self.digits.clone(), format!("00{}", self.digits)].into_iter()
    }
}

/// Returns whether a character is whitespace, or punctuation that shells, JSON and chat programs put around a value.
fn is_wrapping(character: char) -> bool {
    character.is_whitespace()
        || "\"'`<>,;\\\u{2018}\u{2019}\u{201c}\u{201d}\u{200b}\u{200e}\u{feff}".contains(character)
}

/// Removes the quotes and whitespace around a pasted value.
pub(crate) fn unquote(pasted: &str) -> &str {
    pasted.trim_matches(is_wrapping)
}

/// Returns the value in `LABEL: VALUE` or `LABEL=VALUE`.
fn strip_label<'a>(text: &'a str, label: &str) -> Option<&'a str> {
    let (_, rest) = text.split_at_checked(label.len()).filter(|(start, _)| start.eq_ignore_ascii_case(label))?;
    unquote(rest).strip_prefix([':', '=']).map(unquote)
}

/// Finds a SPIFFE ID anywhere in the text, such as in a list of subject alternative names.
fn find_spiffe_id(text: &str) -> Option<SpiffeId> {
    let from_scheme = text.get(text.find("spiffe://")?..)?;
    from_scheme.split(is_wrapping).next()?.trim_end_matches(['/', '.', ')']).parse().ok()
}

/// Parses a host name or an IP address, which may have a port or be part of a URL.
fn parse_host(text: &str) -> Option<LeafName> {
    let without_scheme = text.split_once("://").map_or(text, |(_, rest)| rest);
    let authority = without_scheme.split(['/', '?', '#', ',']).next()?;
    let parse = |host: &str| LeafName::parse_host(host.trim_matches(['[', ']']).trim_end_matches('.')).ok();

    parse(authority).or_else(|| parse(authority.rsplit_once(':')?.0))
}

/// Returns the digits after a label such as `serial=`, and ignores the other output around them.
fn labeled_digits(text: &str) -> Option<String> {
    // `openssl asn1parse` prints the version first, under the same label.
    let labels = SERIAL_LABELS.iter().flat_map(|label| text.match_indices(label).take(2));
    let values = labels.filter_map(|(position, label)| strip_label(text.get(position..)?, label));

    values.filter_map(leading_digits).min_by_key(|digits| digits.len() < SHORT_ID_DIGITS)
}

fn leading_digits(value: &str) -> Option<String> {
    let first_word = value.split(is_wrapping).next()?;
    digits_in_parentheses(value).or_else(|| hex_digits(value)).or_else(|| hex_digits(first_word))
}

fn unlabeled_digits(text: &str) -> Option<String> {
    // `openssl ocsp` prints the status after the serial number.
    let without_status = [": good", ": revoked", ": unknown"].iter().find_map(|status| text.strip_suffix(status));
    digits_in_parentheses(text).or_else(|| hex_digits(without_status.unwrap_or(text)))
}

/// Parses `4096 (0x1000)`, which OpenSSL prints for a small serial number. That form is never a prefix.
fn digits_in_parentheses(text: &str) -> Option<String> {
    let (_, rest) = text.split_once("(0x").filter(|(decimal, _)| decimal.trim().parse::<u64>().is_ok())?;
    let digits = hex_digits(rest.split_once(')')?.0)?;
    Some(format!("{digits:0>SERIAL_DIGITS$}"))
}

fn hex_digits(text: &str) -> Option<String> {
    let is_separator = |character: char| character.is_whitespace() || matches!(character, ':' | '\\');
    let digits = text.strip_prefix("0x").unwrap_or(text).replace(is_separator, "");

    // Vault separates bytes with hyphens. Longer groups belong to a UUID.
    let has_hyphenated_bytes = digits.split('-').all(|group| group.len() <= 2);
    let digits = if has_hyphenated_bytes { digits.replace('-', "") } else { digits };
    is_hex(&digits).then_some(digits)
}

fn is_hex(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

#[cfg(test)]
mod tests;
