//! The traits for verifying a peer's certificates, and the adapter that implements rustls's client and server verifier
//! traits for them. The adapter accepts only TLS 1.3 signatures. The rules themselves do not depend on the rustls
//! verifier API.

use std::{fmt, sync::Arc};

use carrack_authority::{time::Timestamp, x509::extension::Purpose};
use rustls::{
    DistinguishedName, Error,
    client::danger::{ServerCertVerified, ServerCertVerifier},
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::danger::{ClientCertVerified, ClientCertVerifier},
};
use tokio::sync::watch;
use webpki::KeyUsage;

use super::{
    clock::timestamp,
    peer::{PeerRefusal, VerifiedServer},
};

/// The peer's role in a TLS connection, which determines the required extended key usage (RFC 5280 section 4.2.1.12).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PeerSide {
    /// The peer accepted the connection.
    Server,
    /// The peer opened the connection.
    Client,
}

impl PeerSide {
    pub fn usage(self) -> KeyUsage {
        match self {
            Self::Server => KeyUsage::server_auth(),
            Self::Client => KeyUsage::client_auth(),
        }
    }

    /// Returns the extended key usage that the peer's leaf must contain. It is checked separately, because webpki can
    /// only require it of every CA certificate in the path or of none, and a cross-signed root has no extended key
    /// usage.
    pub fn purpose(self) -> Purpose {
        match self {
            Self::Server => Purpose::ServerAuth,
            Self::Client => Purpose::ClientAuth,
        }
    }
}

/// Verifies a peer server's certificate chain and determines its identity.
pub(super) trait PeerRule: fmt::Debug + Send + Sync {
    /// Verifies the chain that a peer presented, leaf first.
    fn verify(
        &self,
        presented: &[CertificateDer<'_>],
        now: Timestamp,
        side: PeerSide,
    ) -> Result<VerifiedServer, PeerRefusal>;
}

/// Accepts or rejects a peer without returning its identity, which is all that rustls needs.
pub trait AdmissionRule: fmt::Debug + Send + Sync {
    /// Accepts or rejects the chain that a peer presented, leaf first.
    fn admit(&self, presented: &[CertificateDer<'_>], now: Timestamp, side: PeerSide) -> Result<(), PeerRefusal>;
}

impl<R: PeerRule + ?Sized> AdmissionRule for R {
    fn admit(&self, presented: &[CertificateDer<'_>], now: Timestamp, side: PeerSide) -> Result<(), PeerRefusal> {
        self.verify(presented, now, side).map(drop)
    }
}

/// A peer certificate verifier whose decision can change while a connection is open.
pub(super) trait LiveRule: PeerRule {
    /// Subscribes to changes of the trust data that the rule depends on.
    fn changes(&self) -> watch::Receiver<u64>;
}

/// Adapts one of carrack's peer verification rules to rustls's certificate verifier traits.
#[derive(Debug)]
pub(super) struct Verifier<R: ?Sized>(Arc<R>);

impl<R: AdmissionRule + ?Sized> Verifier<R> {
    pub(super) fn new(rule: Arc<R>) -> Arc<Self> {
        Arc::new(Self(rule))
    }

    fn verify_presented(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
        side: PeerSide,
    ) -> Result<(), Error> {
        let presented: Vec<_> = std::iter::once(end_entity).chain(intermediates).cloned().collect();
        Ok(self.0.admit(&presented, timestamp(now), side)?)
    }
}

/// Implements the signature methods that every rustls verifier requires. These verifiers never negotiate TLS 1.2, so
/// TLS 1.2 signatures are always rejected.
macro_rules! tls13_signatures_only {
    () => {
        fn verify_tls12_signature(
            &self,
            _message: &[u8],
            _certificate: &rustls::pki_types::CertificateDer<'_>,
            _signature: &rustls::DigitallySignedStruct,
        ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
            Err(rustls::Error::InvalidCertificate(rustls::CertificateError::BadSignature))
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            certificate: &rustls::pki_types::CertificateDer<'_>,
            signature: &rustls::DigitallySignedStruct,
        ) -> Result<rustls::client::danger::HandshakeSignatureValid, rustls::Error> {
            rustls::crypto::verify_tls13_signature(
                message,
                certificate,
                signature,
                $crate::tls::config::signature_algorithms(),
            )
        }

        fn supported_verify_schemes(&self) -> Vec<rustls::SignatureScheme> {
            $crate::tls::config::signature_algorithms().supported_schemes()
        }
    };
}

pub(super) use tls13_signatures_only;

impl<R: AdmissionRule + ?Sized> ClientCertVerifier for Verifier<R> {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.verify_presented(end_entity, intermediates, now, PeerSide::Client)?;
        Ok(ClientCertVerified::assertion())
    }

    tls13_signatures_only!();
}

impl<R: AdmissionRule + ?Sized> ServerCertVerifier for Verifier<R> {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        self.verify_presented(end_entity, intermediates, now, PeerSide::Server)?;
        Ok(ServerCertVerified::assertion())
    }

    tls13_signatures_only!();
}
