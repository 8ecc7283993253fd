//! Invariant: a client reaches a service that has a healthy instance, although most of its addresses drop every packet.

use std::{io, time::Duration};

use crate::world::shared::Violation;

const NAME: &str = "dead_hosts_are_bypassed";

/// A proxy starts its next attempt after 250 ms. It would need a minute to wait for each dead address.
pub(crate) const CONNECTED_WITHIN: Duration = Duration::from_secs(8);

/// Checks one connection from `node`. `response` is `None` after a timeout.
pub(crate) fn check(node: &str, response: Option<io::Result<String>>) -> Result<(), Violation> {
    let failure = match response {
        Some(Ok(_)) => return Ok(()),
        Some(Err(error)) => format!("failed: {error}"),
        None => format!("took more than {} s", CONNECTED_WITHIN.as_secs()),
    };

    Err(Violation { invariant: NAME.into(), text: format!("a connection from {node} to a healthy instance {failure}") })
}
