//! What can go wrong with AWS: each fault for one operation or for all.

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
    /// Too many requests, so many times.
    Throttled(u32),
    /// The IAM policy does not allow it.
    Denied,
    /// The signature is wrong. AWS then repeats what was signed.
    BadSignature,
    /// No answer.
    Hangs,
    /// An answer of something else.
    Garbage,
    /// An answer of the right form without what was asked for.
    Empty,
    /// It is done, and the answer does not arrive.
    AnswerIsLost,
}

/// The faults that are set, and what was asked so far.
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

    /// Counts a call, and tells how it fails.
    pub(super) fn of(&mut self, operation: &str) -> Option<Fault> {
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

/// The answer of an operation that is not done.
pub(super) async fn instead(fault: &Option<Fault>, operation: &str) -> Option<Response> {
    let answer = match fault {
        None | Some(Fault::AnswerIsLost) => return None,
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
    Some(answer)
}

/// An answer that breaks off.
pub(super) fn broken() -> Response {
    let parts = [Ok("{\"Certificate"), Err(std::io::Error::other("the connection breaks"))];
    Body::from_stream(futures::stream::iter(parts)).into_response()
}
