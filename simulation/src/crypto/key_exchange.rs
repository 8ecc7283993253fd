//! The key exchange of TLS in worlds: both ends agree on a known secret. Nothing of carrack depends on how the secret came about, and X25519
//! takes 3 % of a seed. Certificates, the handshake's signatures and the encryption of records are real.

use rustls::{
    Error, NamedGroup,
    crypto::{ActiveKeyExchange, SharedSecret, SupportedKxGroup},
};

/// As long as a share of X25519, whose name it bears: messages keep their sizes.
const SHARE: [u8; 32] = [9; 32];

/// See the module.
#[derive(Debug)]
pub(super) struct KnownSecret;

impl SupportedKxGroup for KnownSecret {
    fn start(&self) -> Result<Box<dyn ActiveKeyExchange>, Error> {
        Ok(Box::new(Self))
    }

    fn name(&self) -> NamedGroup {
        NamedGroup::X25519
    }
}

impl ActiveKeyExchange for KnownSecret {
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
