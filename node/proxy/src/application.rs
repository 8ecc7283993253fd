//! Connects to the application behind the proxy.
//!
//! Many applications trust clients on loopback. In a pod, the proxy therefore relays clients to the pod's own address,
//! and uses `--to` only for an application that does not listen there.

use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use carrack_base::address::Address;
use tokio::io::AsyncWriteExt;

use crate::{
    endpoints::{Endpoints, Selection, within_timeout},
    network::{BoxedRelayStream, RelayNetwork},
};

/// One port of the application.
pub(crate) struct Application {
    network: Arc<dyn RelayNetwork>,
    /// The configured `host:port`.
    configured: Arc<Endpoints>,
    /// The same port on each address of the pod.
    pod_addresses: Vec<SocketAddr>,
}

/// The address on which a probe has reached the application.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reached {
    Configured,
    PodAddress,
}

impl Application {
    pub(crate) fn new(network: Arc<dyn RelayNetwork>, address: &str, pod_ips: &[IpAddr]) -> Self {
        let configured = Endpoints::new(network.clone(), &[("", &[address.to_owned()])], Selection::First);

        let pod_addresses = match Address::split(address).port() {
            Some(port) => pod_ips.iter().map(|ip| SocketAddr::new(*ip, port)).collect(),
            None => Vec::new(),
        };
        Self { network, configured, pod_addresses }
    }

    /// Opens a connection that carries requests.
    pub(crate) async fn connect(&self) -> io::Result<BoxedRelayStream> {
        if let Some(connection) = self.connect_to_pod().await? {
            return Ok(connection);
        }
        let fallback = self.connect_to_configured().await?;

        // The application may have started to listen on all addresses between the two attempts.
        let Some(connection) = self.connect_to_pod().await? else { return Ok(fallback) };
        close(fallback).await;
        Ok(connection)
    }

    /// Checks that the port accepts connections. Loopback comes first, because MySQL blocks any other client address
    /// after repeated empty connections.
    pub(crate) async fn probe(&self) -> io::Result<Reached> {
        let (connection, reached) = match self.connect_to_configured().await {
            Ok(connection) => (connection, Reached::Configured),
            Err(error) => (self.connect_to_pod().await?.ok_or(error)?, Reached::PodAddress),
        };

        close(connection).await;
        Ok(reached)
    }

    async fn connect_to_configured(&self) -> io::Result<BoxedRelayStream> {
        self.configured.connect(|stream, _| std::future::ready(Ok(stream))).await
    }

    /// Returns `None` only if every address refuses the connection. Any other failure is an error, because a client
    /// could cause a timeout by filling the application's backlog.
    async fn connect_to_pod(&self) -> io::Result<Option<BoxedRelayStream>> {
        let mut failure = None;

        for address in &self.pod_addresses {
            match within_timeout(self.network.connect(*address)).await {
                Ok(connection) => return Ok(Some(connection)),
                Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {}
                Err(error) => failure = Some(io::Error::new(error.kind(), format!("{address}: {error}"))),
            }
        }

        failure.map_or(Ok(None), Err)
    }
}

/// Closes a connection without a reset, which the application might log.
pub(crate) async fn close(mut connection: BoxedRelayStream) {
    // The application may already have closed its end.
    let _ = connection.shutdown().await;
}

#[cfg(test)]
pub(crate) mod tests {
    use std::collections::VecDeque;

    use crate::network::RelayListener;
    use carrack_ports::BoxedStream;
    use futures::future::{BoxFuture, FutureExt, ready};
    use io::ErrorKind::{ConnectionRefused, TimedOut};
    use parking_lot::Mutex;
    use tokio::io::{AsyncReadExt, duplex};

    use super::*;

    pub(crate) const POD_IP: &str = "192.0.2.1";
    pub(crate) const LOOPBACK: &str = "127.0.0.1";

    /// Gives each attempt the next result. An accepted connection sends the address that it was opened to.
    struct ScriptedNetwork(Mutex<VecDeque<(&'static str, Option<io::ErrorKind>)>>);

    impl RelayNetwork for ScriptedNetwork {
        fn listen(&self, _: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn RelayListener>>> {
            unreachable!("the test does not listen")
        }

        fn resolve(&self, _: &str) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> {
            unreachable!("the test uses no host name")
        }

        fn connect(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<BoxedRelayStream>> {
            let (expected, failure) = self.0.lock().pop_front().expect("there is one attempt too many");
            assert_eq!(address.ip().to_string(), expected);
            if let Some(kind) = failure {
                return ready(Err(kind.into())).boxed();
            }

            async move {
                let (client, mut server) = duplex(64);
                server.write_all(expected.as_bytes()).await?;
                Ok(Box::new(Box::new(client) as BoxedStream) as BoxedRelayStream)
            }
            .boxed()
        }
    }

    pub(crate) fn network(script: &[(&'static str, Option<io::ErrorKind>)]) -> Arc<dyn RelayNetwork> {
        Arc::new(ScriptedNetwork(Mutex::new(script.iter().copied().collect())))
    }

    fn application(script: &[(&'static str, Option<io::ErrorKind>)]) -> Application {
        Application::new(network(script), "127.0.0.1:8080", &[POD_IP.parse().unwrap()])
    }

    async fn relayed_to(script: &[(&'static str, Option<io::ErrorKind>)]) -> Option<String> {
        let mut address = Vec::new();
        application(script).connect().await.ok()?.read_to_end(&mut address).await.unwrap();
        Some(String::from_utf8(address).unwrap())
    }

    #[tokio::test]
    async fn clients_reach_loopback_only_while_the_pods_address_refuses_them() {
        let refused = (POD_IP, Some(ConnectionRefused));

        assert_eq!(relayed_to(&[(POD_IP, None)]).await.unwrap(), POD_IP);
        assert_eq!(relayed_to(&[refused, (LOOPBACK, None), refused]).await.unwrap(), LOOPBACK);
        assert_eq!(relayed_to(&[refused, (LOOPBACK, None), (POD_IP, None)]).await.unwrap(), POD_IP);

        assert_eq!(relayed_to(&[(POD_IP, Some(TimedOut))]).await, None);
        assert_eq!(relayed_to(&[refused, (LOOPBACK, None), (POD_IP, Some(TimedOut))]).await, None);
    }

    #[tokio::test]
    async fn a_probe_tries_loopback_first() {
        let refused = (LOOPBACK, Some(ConnectionRefused));

        assert_eq!(application(&[(LOOPBACK, None)]).probe().await.unwrap(), Reached::Configured);
        assert_eq!(application(&[refused, (POD_IP, None)]).probe().await.unwrap(), Reached::PodAddress);
        assert!(application(&[refused, (POD_IP, Some(ConnectionRefused))]).probe().await.is_err());
    }
}
