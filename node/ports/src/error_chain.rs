//! Formats an error and its sources as a single line for logs, status output and API responses.

use std::{error::Error, io};

use carrack_authority::{text::error_text::variant_words, time::Timestamp};
use rustls::{AlertDescription, CertificateError};
use tonic::Status;

/// Formats an error and all of its sources on one line. A source that the outer error's text already ends with is not
/// repeated.
///
/// Only the sources can be downcast to get a readable message. Use [`describe`] if the error itself may come from tonic
/// or rustls.
pub fn format_chain(error: &dyn Error) -> String {
    with_causes(error.to_string(), error.source())
}

/// Like [`format_chain`], but also makes the outermost error readable if it comes from tonic or rustls.
pub fn describe(error: &(dyn Error + 'static)) -> String {
    with_causes(readable_message(error), error.source())
}

fn with_causes(mut text: String, source: Option<&(dyn Error + 'static)>) -> String {
    for cause in std::iter::successors(source, |&cause| cause.source()) {
        let raw = cause.to_string();
        let message = readable_message(cause);
        if raw != message {
            // The outer error may have included the cause in its own text.
            text = text.replace(&raw, &message);
        }

        if !text.ends_with(&message) {
            text.push_str(": ");
            text.push_str(&message);
        }
    }
    text
}

/// Returns the message of one error without its sources. Errors from tonic and rustls get a readable message, because
/// their `Display` contains `Debug` output.
pub fn readable_message(error: &(dyn Error + 'static)) -> String {
    if let Some(inner) = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
        return readable_message(inner);
    }
    if let Some(status) = error.downcast_ref::<Status>() {
        // tonic copies the text of the source into the message.
        let is_useful = status.source().is_none() && !status.message().is_empty();
        return if is_useful { status.message().into() } else { "the request failed".into() };
    }
    error.downcast_ref().map_or_else(|| error.to_string(), tls_message)
}

/// Returns the first error of type `E` among `error` and its sources.
pub fn find_cause<'a, E: Error + 'static>(error: &'a (dyn Error + 'static)) -> Option<&'a E> {
    let next = |&error: &&'a (dyn Error + 'static)| match error.downcast_ref::<io::Error>() {
        // `io::Error::source` skips the error that it wraps.
        Some(error) => error.get_ref().map(|inner| inner as &(dyn Error + 'static)),
        None => error.source(),
    };
    std::iter::successors(Some(error), next).find_map(|error| error.downcast_ref())
}

fn tls_message(error: &rustls::Error) -> String {
    use rustls::Error as Tls;
    match error {
        Tls::Other(other) | Tls::InvalidCertificate(CertificateError::Other(other)) => {
            let text = other.0.to_string();
            // webpki errors display only their variant name, whereas the errors of carrack's verifiers are full
            // sentences.
            if text == format!("{:?}", other.0) { invalid(&variant_words(&other.0)) } else { text }
        }
        Tls::InvalidCertificate(error) => invalid(&certificate_message(error)),
        Tls::AlertReceived(alert) => alert_message(*alert),
        Tls::InvalidMessage(_) => "received corrupt message: the peer may not use TLS on this port".into(),
        Tls::InappropriateMessage { .. } | Tls::InappropriateHandshakeMessage { .. } => {
            "the peer sent an unexpected TLS message".into()
        }
        Tls::PeerIncompatible(reason) => format!("the peer's TLS settings are incompatible: {}", variant_words(reason)),
        Tls::PeerMisbehaved(reason) => format!("the peer violated the TLS protocol: {}", variant_words(reason)),
        Tls::InconsistentKeys(_) => "the private key does not match the certificate".into(),
        other => other.to_string(),
    }
}

fn invalid(reason: &str) -> String {
    format!("invalid peer certificate: {reason}")
}

fn certificate_message(error: &CertificateError) -> String {
    let at = |time: &rustls::pki_types::UnixTime| Timestamp::from_seconds(time.as_secs());
    match error {
        CertificateError::UnknownIssuer => "it is signed by an unknown CA".into(),
        CertificateError::ExpiredContext { time, not_after } => {
            format!("it expired at {}, and this host's clock shows {}", at(not_after), at(time))
        }
        CertificateError::NotValidYetContext { time, not_before } => {
            format!(
                "the certificate is not valid yet: it is valid from {}, and this host's clock shows {}",
                at(not_before),
                at(time)
            )
        }
        CertificateError::NotValidForNameContext { expected, .. } => {
            format!("the certificate is not valid for the name {}", expected.to_str())
        }
        other => variant_words(other),
    }
}

fn alert_message(alert: AlertDescription) -> String {
    match alert {
        AlertDescription::UnknownCA => "the peer does not trust the CA of this host's certificate".into(),
        AlertDescription::CertificateExpired => {
            "this host's certificate has expired according to the peer's clock; compare the clocks of both hosts".into()
        }
        AlertDescription::CertificateRequired => "the peer requires a client certificate".into(),
        AlertDescription::CertificateUnknown | AlertDescription::BadCertificate => {
            "the peer rejected this host's certificate; the peer's log has the reason".into()
        }
        other => format!("the peer aborted the TLS connection: {}", variant_words(&other)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("{0}")]
    struct TestError(&'static str, #[source] Option<Box<TestError>>);

    #[test]
    fn errors_of_tonic_and_rustls_show_no_debug_text() {
        let unknown = || io::Error::other(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer));
        let expected = "invalid peer certificate: it is signed by an unknown CA";
        assert_eq!(describe(&unknown()), expected);

        let status = Status::from_error(Box::new(unknown()));
        assert_eq!(describe(&status), format!("the request failed: {expected}"));
        assert!(find_cause::<rustls::Error>(&status).is_some());
        assert_eq!(describe(&Status::unavailable("no leader")), "no leader");

        let refusal = rustls::OtherError(std::sync::Arc::new(TestError("it was removed", None)));
        assert_eq!(describe(&rustls::Error::InvalidCertificate(CertificateError::Other(refusal))), "it was removed");
    }

    #[test]
    fn cause_embedded_in_the_outer_message_gets_readable_text() {
        #[derive(Debug, thiserror::Error)]
        #[error("no connection: {0}")]
        struct Quotes(#[source] rustls::Error);

        let error = Quotes(rustls::Error::AlertReceived(AlertDescription::CertificateRequired));
        assert_eq!(format_chain(&error), "no connection: the peer requires a client certificate");
    }

    #[test]
    fn causes_are_appended_without_repetition() {
        let disk = TestError("no space left", None);
        let write = TestError("the log cannot be written: no space left", Some(Box::new(disk)));
        let error = TestError("the vote was not kept", Some(Box::new(write)));

        assert_eq!(format_chain(&error), "the vote was not kept: the log cannot be written: no space left");
    }
}
