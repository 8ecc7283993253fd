//! A fake TLS key exchange in which both peers use a fixed secret. carrack does not depend on how the secret is
//! derived, and X25519 takes 3 % of a seed's run time. Certificates, handshake signatures and record encryption are
//! real.

use rustls::{
    Error, NamedGroup,
    crypto::{ActiveKeyExchange, SharedSecret, SupportedKxGroup},
};

/// The fixed key share. It is as long as an X25519 share, so handshake messages have realistic sizes.
const SHARE: [u8; 32] = [9; 32];

/// A TLS key exchange that always produces the same shared secret.
#[derive(Debug)]
pub(super) struct FixedSecretKeyExchange;

impl SupportedKxGroup for FixedSecretKeyExchange {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        Ok(Box::new(Self))
    }

    fn name(&self) -> NamedGroup {
        NamedGroup::X25519
    }
}

impl ActiveKeyExchange for FixedSecretKeyExchange {
    fn complete(self: Box<Self>, peers_share: &[u8]) -> Result<SharedSecret, Error> {
        Ok(SharedSecret::from(peers_share))
    }

    fn pub_key(&self) -> &[u8] {
        &SHARE
    }

    fn group(&self) -> NamedGroup {
        NamedGroup::X25519
    }
}
