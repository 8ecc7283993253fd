//! Extends a wildcard listener to its registered address, if that is in the other address family.
//!
//! `0.0.0.0` covers only IPv4, and `[::]` covers only IPv6 on a host with `net.ipv6.bindv6only`. The agent chooses the
//! registered address, so the proxy learns it only after the listener has opened.

use std::{
    future::pending,
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use carrack_base::log;
use futures::future::BoxFuture;
use tokio::sync::watch;

use crate::network::{BoxedRelayStream, RelayListener, RelayNetwork};

pub(crate) struct RegisteredListener {
    network: Arc<dyn RelayNetwork>,
    /// The address of `configured`.
    listen: SocketAddr,
    configured: Box<dyn RelayListener>,
    additional: Option<Box<dyn RelayListener>>,
    registered_address: watch::Receiver<Option<IpAddr>>,
}

impl RegisteredListener {
    pub(crate) fn wrap(
        configured: Box<dyn RelayListener>,
        listen: SocketAddr,
        network: Arc<dyn RelayNetwork>,
        mut registered_address: watch::Receiver<Option<IpAddr>>,
    ) -> Box<dyn RelayListener> {
        registered_address.mark_changed();
        Box::new(Self { network, listen, configured, additional: None, registered_address })
    }

    async fn follow_registered_address(&mut self) {
        self.additional = None;

        let Some(ip) = *self.registered_address.borrow_and_update() else { return };
        if !self.listen.ip().is_unspecified() || ip.is_ipv4() == self.listen.is_ipv4() {
            return;
        }

        let address = SocketAddr::new(ip, self.listen.port());
        match self.network.listen(address).await {
            Ok(listener) => {
                log::info!(%address, "also listening on the registered address, which {} does not cover", self.listen);
                self.additional = Some(listener);
            }
            // On most hosts, `[::]` also covers IPv4. An address behind NAT cannot be bound, and need not be.
            Err(error) if self.listen.is_ipv6() => log::debug!(%address, %error, "no additional listener"),
            Err(error) => log::warn!(%address, %error, "cannot listen on the registered address, which {} does not \
                cover; listen on [::], or set --register-address to an IPv4 address", self.listen),
        }
    }
}

impl RelayListener for RegisteredListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(BoxedRelayStream, SocketAddr)>> {
        Box::pin(async {
            loop {
                let additional = async {
                    match &mut self.additional {
                        Some(listener) => listener.accept().await,
                        None => pending().await,
                    }
                };

                // The clients from the catalog come first.
                tokio::select! {
                    biased;
                    Ok(()) = self.registered_address.changed() => {}
                    accepted = additional => return accepted,
                    accepted = self.configured.accept() => return accepted,
                }
                self.follow_registered_address().await;
            }
        })
    }
}
