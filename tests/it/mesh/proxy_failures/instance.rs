//! The proxy of one instance of `web`, with its monitoring listener.

use std::net::SocketAddr;

use carrack_tests::{http::Http, ports::free_address, proxy::Proxy, wait};

use super::Host;

pub(super) struct Instance {
    pub(super) proxy: Proxy,
    pub(super) address: SocketAddr,
    monitoring: Http,
}

impl Instance {
    /// Starts the proxy, and waits until it listens.
    #[track_caller]
    pub(super) fn start(host: &Host, application: SocketAddr, flags: &str) -> Self {
        let instance = Self::spawn(host, application, flags);
        instance.proxy.wait_for_log(&format!("{} => {application}", instance.address));
        instance
    }

    pub(super) fn spawn(host: &Host, application: SocketAddr, flags: &str) -> Self {
        let address = free_address();
        let monitoring = free_address();

        let line = format!("--listen {address} --to {application} --listen-metrics {monitoring} {flags}");
        let proxy = Proxy::start("web", &host.socket, &Vec::from_iter(line.split_whitespace()));
        Self { proxy, address, monitoring: Http::new(monitoring) }
    }

    #[track_caller]
    pub(super) fn get(&self, path: &str) -> String {
        self.monitoring.send("GET", path, None).expect("the monitoring listener did not respond").body
    }

    /// A client can see the end of its connection before the proxy has counted it.
    #[track_caller]
    pub(super) fn wait_for_metric(&self, text: &str) {
        wait::until(&format!("a metric with {text}"), || {
            let metrics = self.get("/metrics");
            wait::holds(metrics.contains(text), || metrics)
        });
    }

    /// Waits for the statuses of `/livez`, `/startupz` and `/readyz`.
    #[track_caller]
    pub(super) fn wait_for_health(&self, expected: [u16; 3]) {
        let status = |path| self.monitoring.send("GET", path, None).map(|response| response.status);

        wait::until(&format!("the health statuses {expected:?}"), || {
            let statuses = ["/livez", "/startupz", "/readyz"].map(status);
            wait::holds(statuses == expected.map(Ok), || format!("{statuses:?}\n{}", self.proxy.log()))
        });
    }
}
