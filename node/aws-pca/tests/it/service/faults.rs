//! Fault injection for the fake service, for one operation or for all.

use std::{collections::BTreeMap, future::pending};

use axum::{
    body::Body,
    http::StatusCode,
    response::{IntoResponse, Response},
};

use super::{super::alone::SESSION_TOKEN, operations::refusal};

/// A way to fail.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Fault {
    /// Throttles this many requests.
    Throttled(u32),
    /// The IAM policy does not allow it.
    Denied,
    /// The signature is wrong. AWS then repeats what was signed.
    BadSignature,
    /// Never responds.
    Hangs,
    /// Responds with HTML, like a captive portal.
    Garbage,
    /// Responds with an empty JSON object.
    Empty,
    /// Performs the operation, but truncates the response.
    ResponseLost,
}

/// The injected faults, and the call count of each operation.
#[derive(Default)]
pub(super) struct Faults {
    set: BTreeMap<&'static str, Fault>,
    calls: BTreeMap<String, usize>,
}

impl Faults {
    pub(super) fn set(&mut self, operation: &'static str, fault: Fault) {
        self.set.insert(operation, fault);
    }

    pub(super) fn clear(&mut self) {
        self.set.clear();
    }

    pub(super) fn calls(&self, operation: &str) -> usize {
        self.calls.get(operation).copied().unwrap_or_default()
    }

    /// Counts a call and returns the fault to inject, if any.
    pub(super) fn record_call(&mut self, operation: &str) -> Option<Fault> {
        *self.calls.entry(operation.into()).or_default() += 1;
        let key = if self.set.contains_key(operation) { operation } else { "*" };
        match self.set.get_mut(key)? {
            Fault::Throttled(0) => None,
            Fault::Throttled(left) => {
                *left -= 1;
                Some(Fault::Throttled(*left))
            }
            other => Some(*other),
        }
    }
}

/// The response to send instead of performing the operation, if any.
pub(super) async fn fault_response(fault: &Option<Fault>, operation: &str) -> Option<Response> {
    let response = match fault {
        None | Some(Fault::ResponseLost) => return None,
        Some(Fault::Throttled(_)) => refusal("ThrottlingException", "Rate exceeded"),
        Some(Fault::Denied) => {
            let message = format!(
                "User: arn:aws:iam::123456789012:user/carrack is not authorized to perform: acm-pca:{operation}"
            );
            refusal("AccessDeniedException", &message)
        }
        Some(Fault::BadSignature) => {
            let message = format!(
                "The request signature does not match.\n\nThe Canonical String was\n'POST\n/\nx-amz-security-token:{SESSION_TOKEN}'"
            );
            refusal("InvalidSignatureException", &message)
        }
        Some(Fault::Hangs) => pending().await,
        Some(Fault::Garbage) => (StatusCode::OK, "<html>Sign in to the network</html>").into_response(),
        Some(Fault::Empty) => (StatusCode::OK, "{}").into_response(),
    };
    Some(response)
}

/// A response whose connection fails partway through the body.
pub(super) fn truncated_response() -> Response {
    let parts = [Ok("{\"Certificate"), Err(std::io::Error::other("the connection breaks"))];
    Body::from_stream(futures::stream::iter(parts)).into_response()
}
