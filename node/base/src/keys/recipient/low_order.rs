//! Detects X25519 recipients that are low-order points. Their shared secret is zero for any other key, so they provide
//! no secrecy (RFC 7748 section 6.1). The `age` crate panics when it encrypts to such a point, so a malicious joining
//! server must not be able to register one.

pub(super) fn has_low_order(mut point: [u8; 32]) -> bool {
    // X25519 ignores the top bit of the last byte (RFC 7748 section 5).
    point[31] &= 0x7f;
    LOW_ORDER.contains(&point)
}

/// Every encoding of a point of low order on Curve25519 and its twist: 0, 1, the two of order 8, p - 1, p, p + 1.
const LOW_ORDER: [[u8; 32]; 7] = [
    [0; 32],
    small(1),
    [
        0xe0, 0xeb, 0x7a, 0x7c, 0x3b, 0x41, 0xb8, 0xae, 0x16, 0x56, 0xe3, 0xfa, 0xf1, 0x9f, 0xc4, 0x6a, 0xda, 0x09,
        0x8d, 0xeb, 0x9c, 0x32, 0xb1, 0xfd, 0x86, 0x62, 0x05, 0x16, 0x5f, 0x49, 0xb8, 0x00,
    ],
    [
        0x5f, 0x9c, 0x95, 0xbc, 0xa3, 0x50, 0x8c, 0x24, 0xb1, 0xd0, 0xb1, 0x55, 0x9c, 0x83, 0xef, 0x5b, 0x04, 0x44,
        0x5c, 0xc4, 0x58, 0x1c, 0x8e, 0x86, 0xd8, 0x22, 0x4e, 0xdd, 0xd0, 0x9f, 0x11, 0x57,
    ],
    near_prime(0xec),
    near_prime(0xed),
    near_prime(0xee),
];

const fn small(lowest: u8) -> [u8; 32] {
    let mut point = [0; 32];
    point[0] = lowest;
    point
}

/// Returns 2^255 - 1 with its lowest byte replaced. The field prime is 2^255 - 19, whose lowest byte is 0xed.
const fn near_prime(lowest: u8) -> [u8; 32] {
    let mut point = [0xff; 32];
    point[0] = lowest;
    point[31] = 0x7f;
    point
}
