//! Identifier types that records and log entries refer to. An identifier is never reused.

use std::fmt;

use aws_lc_rs::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

/// The ID of a server within its datacenter, starting at 1. An ID is never reused, even after the server is removed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct NodeId(pub u64);

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// The version of a record or table: the index of the Raft log entry that last wrote it. Zero means that it does not
/// exist.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Revision(pub u64);

impl fmt::Display for Revision {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

/// A version number that limits what the state, the stored data and the messages between servers may contain. A command
/// raises it, and it is never lowered. [`crate::levels`] lists the features of each level.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct FeatureLevel(pub u32);

impl fmt::Display for FeatureLevel {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0)
    }
}

macro_rules! bytes_id {
    ($(#[$meta:meta])* $name:ident, $length:literal, $separator:literal) => {
        $(#[$meta])*
        #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        pub struct $name(pub [u8; $length]);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                for (position, byte) in self.0.iter().enumerate() {
                    if position > 0 {
                        f.write_str($separator)?;
                    }
                    write!(f, "{byte:02x}")?;
                }
                Ok(())
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                write!(f, "{}({self})", stringify!($name))
            }
        }

        impl std::str::FromStr for $name {
            type Err = BadId;

            /// Parses hexadecimal digits, with or without colons.
            fn from_str(text: &str) -> Result<Self, BadId> {
                parse_hex(text).map(Self).ok_or_else(|| BadId { text: text.into(), bytes: $length })
            }
        }
    };
}

bytes_id!(
    /// The ID of a server's store (its Raft log and high-water file). It is generated randomly when the store is
    /// created, and is recorded with the server's node ID.
    StoreId, 16, ""
);
bytes_id!(
    /// The random ID of an API request. It is shorter than a UUID, so that it cannot be mistaken for a token.
    RequestId, 12, ""
);
bytes_id!(
    /// A SHA-256 digest.
    Digest, 32, ""
);
bytes_id!(
    /// A subject key identifier: the leftmost 160 bits of the SHA-256 of the subject public key (RFC 7093 section 2,
    /// method 1). It identifies roots and issuers.
    KeyId, 20, ":"
);
bytes_id!(
    /// A certificate serial number as 20 big-endian octets. It has 159 random bits, so it is positive and fits in 20
    /// octets (RFC 5280 4.1.2.2).
    Serial, 20, ":"
);

impl Digest {
    /// Hashes `bytes` with aws-lc, which is faster than the `sha2` crate on CPUs without SHA instructions. Many small
    /// updates would lose much of that gain, so concatenate the fields of a record first.
    pub fn sha256(bytes: &[u8]) -> Self {
        Self(digest(&SHA256, bytes).as_ref().try_into().expect("a SHA-256 digest has 32 bytes"))
    }

    /// Returns the first 16 hexadecimal digits.
    pub fn to_short_hex(&self) -> String {
        hex::encode(&self.0[..8])
    }
}

impl KeyId {
    /// Converts a key identifier of any length by truncating or zero-padding it to 20 octets. Consul's roots use all 32
    /// octets of a SHA-256 digest.
    pub fn from_identifier(identifier: &[u8]) -> Self {
        let mut octets = [0; 20];
        for (octet, source) in octets.iter_mut().zip(identifier) {
            *octet = *source;
        }
        Self(octets)
    }
}

impl Serial {
    /// Creates a serial number from 160 random bits. The result is never zero, and its top bit is cleared to keep it
    /// positive.
    pub fn from_random(mut bytes: [u8; 20]) -> Self {
        bytes[0] &= 0x7f;
        bytes[19] |= u8::from(bytes == [0; 20]);
        Self(bytes)
    }

    /// Returns the low 64 bits, which Consul clients read as `SerialNumber`.
    pub fn low_64_bits(&self) -> u64 {
        self.0[12..].iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
    }
}

/// An error from parsing a hexadecimal ID.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{text}` is not a hexadecimal ID of {bytes} bytes")]
pub struct BadId {
    pub text: String,
    /// The expected length of the ID.
    pub bytes: usize,
}

fn parse_hex<const LENGTH: usize>(text: &str) -> Option<[u8; LENGTH]> {
    let has_colons = text.len() == LENGTH * 3 - 1;
    let fits_colon_layout = |(position, byte): (usize, u8)| (byte == b':') == (has_colons && position % 3 == 2);
    if !text.bytes().enumerate().all(fits_colon_layout) {
        return None;
    }

    let mut bytes = [0; LENGTH];
    hex::decode_to_slice(text.replace(':', ""), &mut bytes).ok()?;
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use sha2::{Digest as _, Sha256};

    use super::*;

    #[test]
    fn sha256_matches_an_independent_implementation() {
        let bytes = Vec::from_iter(0..=u8::MAX);

        for length in 0..bytes.len() {
            let expected = Sha256::digest(&bytes[..length]);
            let digest = Digest::sha256(&bytes[..length]);

            assert_eq!(digest, Digest(expected.into()));
            assert_eq!(digest.to_short_hex(), format!("{expected:x}")[..16]);
        }
    }

    #[test]
    fn ids_round_trip_through_text() {
        let key = KeyId([0xab; 20]);
        assert_eq!(key.to_string(), ["ab"; 20].join(":"));
        assert_eq!(key.to_string().parse(), Ok(key));
        assert_eq!(["ab"; 20].concat().parse(), Ok(key));
        assert_eq!(["AB"; 20].concat().parse(), Ok(key));

        let digest = Digest([0x0f; 32]);
        assert_eq!(digest.to_string().parse(), Ok(digest));
        assert_eq!(format!("{digest:?}"), format!("Digest({})", "0f".repeat(32)));
    }

    #[test]
    fn malformed_hexadecimal_ids_are_rejected() {
        let good = ["ab"; 20].join(":");
        let signed = format!("+a{}", &good[2..]);
        let spaced = good.replacen(':', " ", 1);
        let shifted = good.replacen("ab:ab", "a:bab", 1);
        let short = &good[3..];
        let trailing = format!("{good}:");
        let wide = good.replacen("ab", "\u{e4}", 1);

        for bad in ["", ":", &signed, &spaced, &shifted, short, &trailing, &wide, &"g".repeat(40), &"ab".repeat(21)] {
            assert_eq!(bad.parse::<KeyId>(), Err(BadId { text: bad.into(), bytes: 20 }), "{bad:?}");
        }
    }

    #[test]
    fn serial_is_positive_for_any_random_input() {
        assert_eq!(Serial::from_random([0xff; 20]).0[0], 0x7f);

        let mut one = [0; 20];
        one[19] = 1;
        assert_eq!(Serial::from_random([0; 20]), Serial(one));

        let mut top = [0; 20];
        top[0] = 0x80;
        assert_eq!(Serial::from_random(top), Serial(one));
    }

    #[test]
    fn the_low_64_bits_are_the_last_eight_octets() {
        let mut bytes = [0xff; 20];
        bytes[12..].copy_from_slice(&0x0102_0304_0506_0708_u64.to_be_bytes());
        assert_eq!(Serial(bytes).low_64_bits(), 0x0102_0304_0506_0708);
    }
}
