//! Searches a byte string for many secrets at once, in each encoding in which a secret could leak: raw, base64
//! (including line-wrapped, as in PEM or in PEM inside JSON), hexadecimal, a printed list of bytes, or an age identity.
//! The index holds eight-byte fragments of each encoding, so one pass over the input is enough.

use std::collections::{BTreeMap, BTreeSet};

use base64::prelude::{BASE64_STANDARD_NO_PAD, BASE64_URL_SAFE_NO_PAD};

/// The minimum length of a secret, in bytes. Shorter secrets would match by chance, and their encodings would be too
/// short for two indexed eight-byte fragments (anchors).
pub(super) const SECRET_BYTES_MIN: usize = 16;
/// The length of an anchor: an indexed fragment of an encoded secret. A matching anchor triggers a full comparison.
pub(super) const ANCHOR_BYTES: usize = 8;
/// The offsets of the two indexed fragments (anchors) in a secret's text encoding. PEM lines have 64 characters, so a
/// line break can split at most one fragment.
const TEXT_ANCHORS: [usize; 2] = [0, ANCHOR_BYTES];
/// The base-2 logarithm of the number of bits in the Bloom filter that is checked before the index. The filter's 128
/// KiB fit in a CPU cache, and a thousand secrets set 2% of its bits.
const FILTER_BITS_LOG2: u32 = 20;
/// The maximum number of matches that a search returns. A single match already fails the run.
const FINDINGS_MAX: usize = 16;

/// An encoding in which a secret could leak.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum SecretEncoding {
    /// The raw bytes, including inside DER.
    Raw,
    /// Base64, where the secret starts at this byte offset, modulo three, in the encoded data.
    Base64(u8),
    /// Like `Base64`, but with the URL-safe alphabet.
    Base64Url(u8),
    /// Lower-case hexadecimal digits.
    HexLower,
    /// Upper-case hexadecimal digits.
    HexUpper,
    /// Decimal numbers, as `Debug` prints bytes.
    Decimal,
    /// The secret's text encoding, such as an age identity, in upper case.
    TextUpper,
    /// The secret's text encoding in lower case.
    TextLower,
}

impl SecretEncoding {
    const ALL: [Self; 12] = [
        Self::Raw,
        Self::Base64(0),
        Self::Base64(1),
        Self::Base64(2),
        Self::Base64Url(0),
        Self::Base64Url(1),
        Self::Base64Url(2),
        Self::HexLower,
        Self::HexUpper,
        Self::Decimal,
        Self::TextUpper,
        Self::TextLower,
    ];

    /// Encodes the secret, omitting characters that depend on the surrounding bytes. Returns `None` if this encoding
    /// does not apply to the secret.
    fn encode(self, secret: &SearchTarget) -> Option<Vec<u8>> {
        let bytes = &secret.bytes;
        let hex = || hex::encode(bytes);

        let text = match self {
            Self::Raw => return Some(bytes.clone()),
            Self::Base64(before) => within_base64(&BASE64_STANDARD_NO_PAD, bytes, before),
            Self::Base64Url(before) => within_base64(&BASE64_URL_SAFE_NO_PAD, bytes, before),
            Self::HexLower => hex(),
            Self::HexUpper => hex().to_ascii_uppercase(),
            Self::Decimal => bytes.iter().map(u8::to_string).collect::<Vec<_>>().join(", "),
            Self::TextUpper => secret.text.as_deref()?.to_ascii_uppercase(),
            Self::TextLower => secret.text.as_deref()?.to_ascii_lowercase(),
        };
        Some(text.into_bytes())
    }

    fn anchors(self) -> &'static [usize] {
        if self == Self::Raw { &TEXT_ANCHORS[..1] } else { &TEXT_ANCHORS }
    }
}

/// Returns the base64 characters that depend only on `bytes` when `before` other bytes precede them.
fn within_base64(engine: &impl base64::Engine, bytes: &[u8], before: u8) -> String {
    let before = usize::from(before);
    let text = engine.encode([&vec![0; before], bytes].concat());
    // Each character encodes six bits. Keep only the characters whose bits all come from the secret.
    text[(before * 8).div_ceil(6)..(before + bytes.len()) * 8 / 6].to_owned()
}

/// A secret to search for.
pub(super) struct SearchTarget {
    /// The raw secret, at least [`SECRET_BYTES_MIN`] bytes long.
    pub(super) bytes: Vec<u8>,
    /// The secret's text encoding, if it has one.
    pub(super) text: Option<String>,
}

/// A match of one encoding of a secret, with its offset in the input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SecretMatch {
    /// The secret's index, in insertion order.
    pub(super) secret: usize,
    /// The encoding that matched.
    pub(super) form: SecretEncoding,
    /// The byte offset in the input at which an indexed fragment of the secret matched.
    pub(super) offset: usize,
}

/// An index entry: an eight-byte fragment of an encoded secret, and the position that it came from.
type Anchor = (u64, usize, SecretEncoding, usize);

/// A search index over all encodings of a set of secrets.
pub(super) struct SecretIndex {
    secrets: Vec<SearchTarget>,
    anchors: BTreeSet<Anchor>,
    filter: Vec<u64>,
}

impl Default for SecretIndex {
    fn default() -> Self {
        Self { secrets: Vec::new(), anchors: BTreeSet::new(), filter: vec![0; 1 << (FILTER_BITS_LOG2 - 6)] }
    }
}

impl SecretIndex {
    /// Indexes all encodings of a secret.
    pub(super) fn insert(&mut self, secret: SearchTarget) {
        assert!(
            secret.bytes.len() >= SECRET_BYTES_MIN,
            "a secret of {} bytes is too short to index",
            secret.bytes.len()
        );

        for form in SecretEncoding::ALL {
            let Some(encoded) = form.encode(&secret) else { continue };
            for &at in form.anchors() {
                let word = word_at(&encoded[at..]).expect("the encoded secret is too short to index");
                self.anchors.insert((word, self.secrets.len(), form, at));
                let bit = filter_bit(word);
                self.filter[bit / 64] |= 1 << (bit % 64);
            }
        }

        self.secrets.push(secret);
    }

    pub(super) fn len(&self) -> usize {
        self.secrets.len()
    }

    /// Returns the raw bytes of the secret with this index.
    pub(super) fn bytes(&self, secret: usize) -> &[u8] {
        &self.secrets[secret].bytes
    }

    /// Returns the first match of each secret in `haystack`, in insertion order, up to [`FINDINGS_MAX`].
    pub(super) fn search(&self, haystack: &[u8]) -> Vec<SecretMatch> {
        let mut found = BTreeMap::new();
        for (offset, window) in haystack.windows(ANCHOR_BYTES).enumerate() {
            let Some(word) = word_at(window).filter(|word| self.may_contain(*word)) else { continue };
            for hit in self.compare(word, haystack, offset) {
                found.entry(hit.secret).or_insert(hit);
            }
            if found.len() >= FINDINGS_MAX {
                break;
            }
        }

        found.into_values().take(FINDINGS_MAX).collect()
    }

    /// Returns whether `haystack` contains an indexed fragment of any secret. If not, [`Self::search`] finds nothing.
    pub(super) fn has_anchor(&self, haystack: &[u8]) -> bool {
        let mut words = haystack.windows(ANCHOR_BYTES).filter_map(word_at);
        words.any(|word| self.may_contain(word) && self.anchors_of(word).next().is_some())
    }

    fn anchors_of(&self, word: u64) -> impl Iterator<Item = &Anchor> {
        self.anchors.range((word, 0, SecretEncoding::Raw, 0)..).take_while(move |anchor| anchor.0 == word)
    }

    #[inline]
    fn may_contain(&self, word: u64) -> bool {
        let bit = filter_bit(word);
        self.filter[bit / 64] >> (bit % 64) & 1 == 1
    }

    fn compare(&self, word: u64, haystack: &[u8], offset: usize) -> impl Iterator<Item = SecretMatch> {
        self.anchors_of(word).filter_map(move |&(_, secret, form, at)| {
            let encoded = form.encode(&self.secrets[secret])?;
            let rest = &haystack[offset..];
            let is_same = if form == SecretEncoding::Raw {
                rest.starts_with(&encoded)
            } else {
                starts_with_wrapped(rest, &encoded[at..])
            };
            is_same.then_some(SecretMatch { secret, form, offset })
        })
    }
}

/// Reads the first eight bytes as a little-endian integer.
fn word_at(bytes: &[u8]) -> Option<u64> {
    bytes.first_chunk().map(|first| u64::from_le_bytes(*first))
}

fn filter_bit(word: u64) -> usize {
    // Fibonacci hashing (Knuth, The Art of Computer Programming 6.4): the product's highest bits depend on every bit.
    let product = word.wrapping_mul(0x9e37_79b9_7f4a_7c15);
    usize::try_from(product >> (u64::BITS - FILTER_BITS_LOG2))
        .expect("the Bloom filter position does not fit in a usize")
}

/// Returns whether `text` starts with `expected`, ignoring white space and escaped line breaks.
fn starts_with_wrapped(mut text: &[u8], expected: &[u8]) -> bool {
    for character in expected {
        while text.first() != Some(character) {
            match text {
                [b'\n' | b'\r' | b'\t' | b' ', rest @ ..] | [b'\\', b'n' | b'r' | b't', rest @ ..] => text = rest,
                _ => return false,
            }
        }
        text = &text[1..];
    }
    true
}

#[cfg(test)]
mod tests {
    use base64::Engine as _;
    use rand::Rng as _;

    use super::*;
    use crate::random::Seed;

    fn index_of(secrets: &[&[u8]]) -> SecretIndex {
        let mut index = SecretIndex::default();
        for secret in secrets {
            index.insert(SearchTarget { bytes: secret.to_vec(), text: None });
        }
        index
    }

    fn random_bytes<const LENGTH: usize>(purpose: &str) -> [u8; LENGTH] {
        let mut bytes = [0; LENGTH];
        Seed(7).stream(purpose).fill_bytes(&mut bytes);
        bytes
    }

    #[test]
    fn each_encoding_is_found_at_any_offset() {
        let first = random_bytes::<32>("first");
        let second = random_bytes::<48>("second");
        let index = index_of(&[&first, &second]);

        for before in 0..9 {
            let bytes = [&vec![0xa5; before][..], &second, &[1, 2]].concat();
            let mut texts = vec![bytes.clone(), format!("{bytes:?}").into_bytes()];
            texts.push(hex::encode(&bytes).into_bytes());
            texts.push(hex::encode_upper(&bytes).into_bytes());
            texts.push(BASE64_STANDARD_NO_PAD.encode(&bytes).into_bytes());
            texts.push(BASE64_URL_SAFE_NO_PAD.encode(&bytes).into_bytes());

            for text in texts {
                let hits = index.search(&[b"before ", &text[..], b" behind"].concat());
                assert_eq!(hits.iter().map(|hit| hit.secret).collect::<Vec<_>>(), [1], "{before}");
            }
        }
    }

    #[test]
    fn line_wrapped_base64_is_found() {
        let secret = random_bytes::<32>("secret");
        let index = index_of(&[&secret]);

        for before in 0..3 {
            let text = BASE64_STANDARD_NO_PAD.encode([&vec![7; before][..], &secret].concat());
            for at in 0..text.len() {
                for line_break in ["\n", "\r\n", "\\n", "\n    "] {
                    let wrapped = format!("{}{line_break}{}", &text[..at], &text[at..]);
                    assert_eq!(index.search(wrapped.as_bytes()).len(), 1, "{wrapped}");
                }
            }
        }
    }

    #[test]
    fn partial_secrets_and_noise_do_not_match() {
        let secret = random_bytes::<32>("secret");
        let index = index_of(&[&secret]);

        assert!(index.search(&secret[..31]).is_empty());
        assert!(index.search(&secret[1..]).is_empty());
        assert!(index.search(&random_bytes::<100_000>("noise")).is_empty());
        assert!(index.search(b"").is_empty());
        assert!(index.search(&[0; 64]).is_empty());
    }

    #[test]
    fn matches_are_deduplicated_and_limited() {
        let secrets: Vec<[u8; 32]> = (0..FINDINGS_MAX + 5).map(|number| random_bytes(&number.to_string())).collect();
        let index = index_of(&secrets.iter().map(|secret| &secret[..]).collect::<Vec<_>>());

        assert_eq!(index.search(&[secrets[0], secrets[0]].concat()).len(), 1);
        assert_eq!(index.search(&secrets.concat()).len(), FINDINGS_MAX);
    }
}
