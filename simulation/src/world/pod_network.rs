//! The network of one transparent pod. It takes the place of the redirect rules and of kube-proxy, and observes whether
//! the pod's proxy sends plaintext.

use std::{
    collections::BTreeSet,
    io,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    pin::Pin,
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    task::{Context, Poll},
};

use carrack_authority::transparent::{INBOUND_PORT, OUTBOUND_PORT, RULE_TEST_PORT};
use carrack_ports::BoxedStream;
use carrack_proxy::network::{BoxedRelayStream, RelayListener, RelayNetwork, RelayStream, TransportState};
use futures::future::{BoxFuture, FutureExt, ready};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf, duplex},
    sync::mpsc,
};

use super::{injected_pod::InjectedPod, network::SimulatedRelayNetwork, shared::RunContext};
use crate::invariants::transparent::{outage_keeps_addresses, strict_mode_has_no_plaintext};

pub(crate) const POD_NETWORK: &str = "10.244.0.0/16";
pub(crate) const SERVICE_NETWORK: &str = "10.96.0.0/16";
pub(crate) const APPLICATION_PORT: u16 = 8080;

const BUFFER_BYTES: usize = 4096;
const BACKLOG: usize = 64;
/// The first byte of a TLS handshake.
const HANDSHAKE_RECORD: u8 = 22;

#[derive(Clone)]
pub(crate) struct PodNetwork {
    shared: Arc<RunContext>,
    pod: InjectedPod,
    state: Arc<Mutex<NetworkState>>,
}

#[derive(Default)]
struct NetworkState {
    /// The backlog of the proxy's outbound listener.
    outbound: Option<mpsc::Sender<BoxedRelayStream>>,
    /// The addresses to which the proxy has ever sent a handshake.
    meshed: BTreeSet<IpAddr>,
    /// The addresses to which it has sent a handshake, or plaintext, for the application's latest connection.
    with_handshake: BTreeSet<IpAddr>,
    with_plaintext: BTreeSet<IpAddr>,
}

impl PodNetwork {
    pub(crate) fn new(shared: Arc<RunContext>, pod: InjectedPod) -> Self {
        Self { shared, pod, state: Arc::default() }
    }

    fn state(&self) -> MutexGuard<'_, NetworkState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Opens a connection of the application, which the proxy receives.
    pub(crate) fn connect_redirected(&self, destination: SocketAddr) -> io::Result<BoxedRelayStream> {
        let (near, far) = duplex(BUFFER_BYTES);
        let redirected = Observed { stream: Box::new(Box::new(far) as BoxedStream), destination, sender: None };

        let mut state = self.state();
        state.with_handshake.remove(&destination.ip());
        state.with_plaintext.remove(&destination.ip());

        let backlog = state.outbound.as_ref().ok_or(io::ErrorKind::ConnectionRefused)?;
        backlog.try_send(Box::new(redirected)).map_err(|_| io::ErrorKind::ConnectionRefused)?;
        Ok(Box::new(Box::new(near) as BoxedStream))
    }

    /// Returns whether the application's latest connection to this address has crossed the network in plaintext.
    pub(crate) fn was_plaintext(&self, address: IpAddr) -> bool {
        self.state().with_plaintext.contains(&address)
    }

    fn observe_first_byte(&self, address: IpAddr, byte: u8) {
        let mut state = self.state();
        if byte == HANDSHAKE_RECORD {
            state.meshed.insert(address);
            state.with_handshake.insert(address);
            return;
        }

        // A proxy uses plaintext for a new address until its server's watch has seen that address.
        state.with_plaintext.insert(address);
        if state.with_handshake.contains(&address) {
            strict_mode_has_no_plaintext::report_fallback(&self.shared, self.pod.0, address);
        } else if state.meshed.contains(&address) {
            outage_keeps_addresses::report_plaintext(&self.shared, self.pod.0, address);
        }
    }
}

/// Returns the simulated address on which a pod's proxy receives its redirected connections.
pub(crate) fn inbound_address(shared: &RunContext, pod: InjectedPod) -> SocketAddr {
    SocketAddr::new(turmoil::lookup(pod.agent(shared).host.as_str()), INBOUND_PORT)
}

impl RelayNetwork for PodNetwork {
    fn listen(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn RelayListener>>> {
        if address.port() == OUTBOUND_PORT {
            let (sender, receiver) = mpsc::channel(BACKLOG);
            self.state().outbound = Some(sender);
            return ready(Ok(Box::new(OutboundListener(receiver)) as Box<dyn RelayListener>)).boxed();
        }

        let destination = SocketAddr::new(self.pod.address(), APPLICATION_PORT);
        let listening = SimulatedRelayNetwork.listen(address);
        async move { Ok(Box::new(InboundListener(listening.await?, destination)) as Box<dyn RelayListener>) }.boxed()
    }

    fn resolve(&self, address: &str) -> BoxFuture<'static, io::Result<Vec<SocketAddr>>> {
        SimulatedRelayNetwork.resolve(address)
    }

    fn connect(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<BoxedRelayStream>> {
        if address.port() == RULE_TEST_PORT {
            return ready(self.connect_redirected(address)).boxed();
        }
        if address.ip() == self.pod.address() || address.ip().is_loopback() || address.port() != APPLICATION_PORT {
            return SimulatedRelayNetwork.connect((Ipv4Addr::LOCALHOST, address.port()).into());
        }

        let route = self.shared.workload_record().transparent.routes.get(&address.ip()).copied();
        let Some(pod) = route else { return ready(Err(io::ErrorKind::HostUnreachable.into())).boxed() };

        let connecting = SimulatedRelayNetwork.connect(inbound_address(&self.shared, InjectedPod(pod)));
        let sender = Some(self.clone());
        async move { Ok(Box::new(Observed { stream: connecting.await?, destination: address, sender }) as BoxedRelayStream) }.boxed()
    }
}

struct OutboundListener(mpsc::Receiver<BoxedRelayStream>);

impl RelayListener for OutboundListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(BoxedRelayStream, SocketAddr)>> {
        async { Ok((self.0.recv().await.ok_or(io::ErrorKind::NotConnected)?, (Ipv4Addr::LOCALHOST, 0).into())) }.boxed()
    }
}

/// kube-proxy has translated a ClusterIP, so every connection is for the pod's own address.
struct InboundListener(Box<dyn RelayListener>, SocketAddr);

impl RelayListener for InboundListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(BoxedRelayStream, SocketAddr)>> {
        async {
            let (stream, source) = self.0.accept().await?;
            Ok((Box::new(Observed { stream, destination: self.1, sender: None }) as BoxedRelayStream, source))
        }
        .boxed()
    }
}

/// A connection with its original destination.
struct Observed {
    stream: BoxedRelayStream,
    destination: SocketAddr,
    /// Set until the proxy has sent its first byte to another pod.
    sender: Option<PodNetwork>,
}

impl RelayStream for Observed {
    fn wait_until_sent(&self) -> BoxFuture<'static, io::Result<()>> {
        self.stream.wait_until_sent()
    }

    fn transport_state(&mut self) -> TransportState {
        self.stream.transport_state()
    }

    fn original_destination(&self) -> io::Result<SocketAddr> {
        Ok(self.destination)
    }
}

impl AsyncRead for Observed {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for Observed {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if let Some(byte) = bytes.first()
            && let Some(network) = self.sender.take()
        {
            network.observe_first_byte(self.destination.ip(), *byte);
        }
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
