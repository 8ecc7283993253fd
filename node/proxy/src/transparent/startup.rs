//! The conditions without which a transparent pod must not start, because its traffic would silently be plaintext.

use std::{
    future::pending,
    io,
    net::{IpAddr, Ipv4Addr},
    time::Duration,
};

use carrack_authority::transparent::{REDIRECT_CONTAINER, RULE_TEST_PORT};
use carrack_base::log;
use tokio::{
    io::AsyncReadExt,
    time::{sleep, timeout},
};

use super::Interception;
use crate::{agent::RETRY_DELAY, endpoints::within_timeout};

/// The outbound listener's response to the test of the rules. Another program on that port would not send it.
pub(super) const RULE_TEST_RESPONSE: &[u8; 7] = b"carrack";
/// The data normally arrives within this time, so a shorter wait is not worth a log line.
const QUIET_WAIT: Duration = Duration::from_secs(3);

/// The reason why a transparent proxy keeps its pod from starting.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum StartBlocker {
    #[error(
        "the pod's address {0} is outside the pod networks, so its clients would not use mTLS; correct the chart's \
         injector.podNetworks, and recreate the pod"
    )]
    AddressOutsideNetworks(IpAddr),
    #[error(
        "the mode of the pod's namespace is unknown; its label carrack.internal/mesh must be permissive or strict, and \
         the servers must be able to watch it. `carrack status` gives the cause"
    )]
    UnknownMode,
    #[error(
        "the servers have not sent the list of meshed Services yet; `carrack status` gives the cause if their watch is failing"
    )]
    IncompleteServices,
    #[error(
        "the pod's connections are not redirected to the proxy, because the nftables table `carrack` is missing; see \
         the log of the container {REDIRECT_CONTAINER}, and recreate the pod"
    )]
    MissingRules,
}

impl StartBlocker {
    const fn metric_label(self) -> &'static str {
        match self {
            Self::AddressOutsideNetworks(_) => "address_outside_networks",
            Self::UnknownMode => "unknown_mode",
            Self::IncompleteServices => "incomplete_services",
            Self::MissingRules => "missing_rules",
        }
    }
}

impl Interception {
    /// Waits for the namespace's mode and for the whole list of Services.
    pub(super) async fn wait_for_mesh(&self) {
        let options = &self.options;
        if let Some(address) = options.addresses.iter().find(|address| !options.pod_networks.contains(**address)) {
            self.block(Some(StartBlocker::AddressOutsideNetworks(*address)));

            // An exit would hide the reason behind a crash loop.
            return pending().await;
        }

        let mut updates = self.mesh.updates();
        if timeout(QUIET_WAIT, updates.wait_for(|()| self.missing_data().is_none())).await.is_ok() {
            return;
        }

        while let Some(blocker) = self.missing_data() {
            self.block(Some(blocker));
            // This cannot fail, because `self` keeps the sender alive.
            let _ = updates.changed().await;
        }
        self.block(None);
    }

    fn missing_data(&self) -> Option<StartBlocker> {
        if self.mesh.policy().is_none() {
            return Some(StartBlocker::UnknownMode);
        }
        (!self.mesh.services().is_complete).then_some(StartBlocker::IncompleteServices)
    }

    /// Waits until a connection has been redirected to the outbound listener.
    pub(super) async fn wait_for_rules(&self) {
        while let Err(error) = within_timeout(self.test_rules()).await {
            log::debug!(%error, "the test of the redirect rules failed");
            self.block(Some(StartBlocker::MissingRules));
            sleep(RETRY_DELAY).await;
        }
        self.block(None);
    }

    async fn test_rules(&self) -> io::Result<()> {
        let mut stream = self.network.connect((Ipv4Addr::LOCALHOST, RULE_TEST_PORT).into()).await?;

        let mut response = [0; RULE_TEST_RESPONSE.len()];
        stream.read_exact(&mut response).await?;
        if response != *RULE_TEST_RESPONSE {
            return Err(io::Error::other("another program listens on the port"));
        }
        Ok(())
    }

    fn block(&self, blocker: Option<StartBlocker>) {
        self.clients.metrics.set_start_blocker(blocker.map(StartBlocker::metric_label));

        if self.clients.health.set_blocker(blocker)
            && let Some(blocker) = blocker
        {
            log::warn!("the pod cannot start: {blocker}");
        }
    }
}
