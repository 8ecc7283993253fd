//! Times how quickly a client's proxy follows the catalog, through routes that carrack and Consul both serve.
//!
//! The service `web` has two running sidecars on one agent. One stays registered, so every connection must succeed.
//! The other is registered and deregistered repeatedly. The client's proxy uses a second agent.

use std::{
    io::Read,
    net::{SocketAddr, TcpStream},
    thread,
    time::Duration,
};

use anyhow::{Context, Error, ensure};
use carrack_tests::{http::Http, ports::free_address, wait};
use serde_json::json;

use super::AddSample;
use crate::{figures::progress, issuing::put, proxy::Sink};

/// The pause between two connections, which limits the resolution of the measurement.
const PROBE_PAUSE: Duration = Duration::from_millis(5);
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);
/// A sidecar is out of use after this many consecutive connections have missed it. Consul's proxy selects an instance
/// at random, so it misses a registered one this often with a probability of 2^-30.
const MISSES_MIN: usize = 30;
/// The pause before a change is between one and two times this long. The minimum lets carrack's rate limits expire, and
/// the variation keeps the samples from synchronizing with a timer.
const QUIET_PERIOD: Duration = Duration::from_secs(1);

/// The addresses at which a product's three proxies must listen.
pub(super) struct Topology {
    /// The listener of the client's proxy.
    pub(super) upstream: SocketAddr,
    permanent: Sidecar,
    temporary: Sidecar,
}

/// An instance of `web`.
pub(super) struct Sidecar {
    pub(super) listen: SocketAddr,
    pub(super) application: SocketAddr,
    /// The byte with which the application identifies itself on each connection.
    greeting: [u8; 1],
}

impl Topology {
    /// Starts the applications behind the sidecars.
    pub(super) fn new() -> anyhow::Result<Self> {
        Ok(Self { upstream: free_address(), permanent: Sidecar::new(b"p")?, temporary: Sidecar::new(b"t")? })
    }

    pub(super) fn sidecars(&self) -> [&Sidecar; 2] {
        [&self.permanent, &self.temporary]
    }

    /// `agent` is a client of the sidecars' agent. Each time starts before the request to that agent.
    pub(super) fn measure(&self, agent: &Http, registrations: u32, add: AddSample<'_>) -> anyhow::Result<()> {
        progress(&format!("timing {registrations} registrations and deregistrations"));
        self.warm_up(agent)?;

        for number in 0..registrations {
            let pause = QUIET_PERIOD + QUIET_PERIOD * number / registrations;
            thread::sleep(pause);
            add("registration to first connection, ms", self.time_registration(agent)?.as_secs_f64() * 1e3);

            thread::sleep(pause);
            add("deregistration to last connection, ms", self.time_deregistration(agent)?.as_secs_f64() * 1e3);
        }
        Ok(())
    }

    /// Connects through both sidecars, so that no sample includes the start of a proxy.
    fn warm_up(&self, agent: &Http) -> anyhow::Result<()> {
        for sidecar in self.sidecars() {
            sidecar.register(agent)?;

            let started = wait::now();
            while let Err(error) = self.wait_for_connection(sidecar) {
                ensure!(started.elapsed() < wait::DEFAULT_TIMEOUT, "the proxies did not become ready: {error:#}");
                thread::sleep(QUIET_PERIOD);
            }
        }

        self.time_deregistration(agent).map(drop)
    }

    fn time_registration(&self, agent: &Http) -> anyhow::Result<Duration> {
        let started = wait::now();
        self.temporary.register(agent)?;
        self.wait_for_connection(&self.temporary)?;
        Ok(started.elapsed())
    }

    /// Returns the duration of the request if no later connection reaches the sidecar.
    fn time_deregistration(&self, agent: &Http) -> anyhow::Result<Duration> {
        let started = wait::now();
        self.temporary.deregister(agent)?;

        let mut last_connection = started.elapsed();
        let mut misses = 0;
        while misses < MISSES_MIN {
            ensure!(last_connection < wait::DEFAULT_TIMEOUT, "connections still reach a deregistered sidecar");
            if self.reaches(&self.temporary)? {
                last_connection = started.elapsed();
                misses = 0;
            } else {
                misses += 1;
            }
            thread::sleep(PROBE_PAUSE);
        }

        Ok(last_connection)
    }

    fn wait_for_connection(&self, sidecar: &Sidecar) -> anyhow::Result<()> {
        let started = wait::now();
        while !self.reaches(sidecar)? {
            ensure!(started.elapsed() < wait::DEFAULT_TIMEOUT, "no connection reaches a registered sidecar");
            thread::sleep(PROBE_PAUSE);
        }
        Ok(())
    }

    /// Opens one connection through the client's proxy, and returns whether it arrived at `sidecar`.
    fn reaches(&self, sidecar: &Sidecar) -> anyhow::Result<bool> {
        let mut stream = TcpStream::connect(self.upstream).context("cannot connect to the client's proxy")?;
        stream.set_read_timeout(Some(PROBE_TIMEOUT))?;

        let mut greeting = [0];
        stream.read_exact(&mut greeting).context("a connection reached no instance of `web`")?;
        Ok(greeting == sidecar.greeting)
    }
}

impl Sidecar {
    fn new(greeting: &'static [u8; 1]) -> anyhow::Result<Self> {
        Ok(Self { listen: free_address(), application: Sink::start(greeting)?.address, greeting: *greeting })
    }

    fn id(&self) -> String {
        format!("web-sidecar-proxy-{}", self.listen.port())
    }

    fn register(&self, agent: &Http) -> anyhow::Result<()> {
        let registration = json!({
            "ID": self.id(),
            "Name": "web-sidecar-proxy",
            "Kind": "connect-proxy",
            "Address": self.listen.ip(),
            "Port": self.listen.port(),
            "Proxy": { "DestinationServiceName": "web" },
        });
        put(agent, "/v1/agent/service/register", &registration).map(drop)
    }

    fn deregister(&self, agent: &Http) -> anyhow::Result<()> {
        let path = format!("/v1/agent/service/deregister/{}", self.id());
        let response = agent.send("PUT", &path, None).map_err(Error::msg)?;
        ensure!(response.status == 200, "PUT {path}: {} {}", response.status, response.body);
        Ok(())
    }
}
