//! Serves `/livez` on the HTTP and metrics listeners while a server starts, and then hands the open listeners over to
//! the full API.

use std::sync::Arc;

use carrack_api::http;
use carrack_base::{
    config,
    network::Listen,
    telemetry::{labels::Port, metrics::Metrics},
    tls::acceptor::{Acceptor, ConnectionLimits},
};
use carrack_http::{
    listen::{ACCEPT_QUEUE_MAX, ListenError, bind_optional},
    serve::serve,
};
use carrack_server::ports::ServerPorts;
use tokio::{
    sync::{mpsc, watch},
    task::JoinSet,
};
use tokio_stream::wrappers::ReceiverStream;

use super::listeners::{STANDARD_LISTENER_COUNT, wait_for_stop};

/// The plain HTTP listeners of a starting server. Dropping the value closes them.
pub(super) struct EarlyListeners {
    hand_over: watch::Sender<bool>,
    acceptors: JoinSet<(Port, Box<dyn Listen>)>,
}

impl EarlyListeners {
    pub(super) async fn serve(
        ports: &ServerPorts,
        listen: &config::Listen,
        metrics: &Arc<Metrics>,
        progress: &watch::Sender<String>,
    ) -> Result<Self, ListenError> {
        let mut early = Self { hand_over: watch::Sender::new(false), acceptors: JoinSet::new() };
        let quota = ports.open_files.for_ports(STANDARD_LISTENER_COUNT).other;

        for (port, address) in [(Port::Http, listen.http), (Port::Metrics, listen.metrics)] {
            let Some(mut listener) = bind_optional(&*ports.network, port, address).await? else { continue };
            let acceptor = Acceptor::plain(port, ConnectionLimits::HTTP, metrics.clone()).with_fd_quota(quota.clone());
            let (accepted, connections) = mpsc::channel(ACCEPT_QUEUE_MAX);

            let router = http::starting::router(progress.subscribe());
            let hand_over = early.hand_over.subscribe();
            let entropy = ports.entropy.clone();
            // This task exits by itself once the acceptor has stopped and the accepted connections are served.
            tokio::spawn(async move {
                let never_stopped = watch::Sender::new(false);
                serve(router, ReceiverStream::new(connections), never_stopped.subscribe(), entropy).await;
            });

            early.acceptors.spawn(async move {
                tokio::select! {
                    biased;
                    () = wait_for_stop(hand_over) => {}
                    () = acceptor.run_borrowed(&mut *listener, accepted) => {}
                }
                (port, listener)
            });
        }

        Ok(early)
    }

    /// Stops accepting connections, and returns the listeners. New connections wait in their backlogs.
    pub(super) async fn hand_over(self) -> Vec<(Port, Box<dyn Listen>)> {
        self.hand_over.send_replace(true);
        self.acceptors.join_all().await
    }
}
