//! Busy keep-alive clients behind either sidecar, while one instance drains and another one's application dies.

use std::thread;

use rustix::process::Signal;

use super::*;
use crate::envoy::{catalog::start_envoy, keep_alive::PooledClient};

/// The number of responses after which a client counts as moved.
const SETTLED_AFTER: usize = 5;

/// Returns a client whose connection leads to the instance `name`.
fn connect_to(upstream: SocketAddr, name: &str) -> PooledClient {
    wait::until(&format!("a connection to {name}"), || {
        let mut client = PooledClient::new(upstream, wait::DEFAULT_TIMEOUT);
        let response = client.get("/name", "").map_err(|error| error.to_string())?;
        wait::holds(response.body == name, || format!("{response:?}")).map(|()| client)
    })
}

/// Keeps a connection to the instance `name` busy through each of `upstreams` during `event`. Returns the failed requests
/// of each, once all use another instance.
fn count_failures(upstreams: [SocketAddr; 2], name: &str, event: impl FnOnce()) -> [usize; 2] {
    let clients = upstreams.map(|upstream| connect_to(upstream, name));

    thread::scope(|scope| {
        let senders = clients.map(|mut client| {
            scope.spawn(move || {
                let (mut failures, mut moved_responses) = (0, 0);
                let deadline = wait::now() + wait::DEFAULT_TIMEOUT;

                while moved_responses < SETTLED_AFTER {
                    assert!(wait::now() < deadline, "a client has not left {name}");
                    match client.get("/name", "") {
                        Ok(response) if response.status == 200 => moved_responses += usize::from(response.body != name),
                        _ => failures += 1,
                    }
                }
                failures
            })
        });

        event();
        senders.map(|sender| sender.join().expect("a client panicked"))
    })
}

#[test]
fn a_pooled_client_loses_no_request_to_a_drain_and_one_to_a_dead_application() {
    let mesh = Mesh::form();
    let [drained, dying, healthy] = ["drained", "dying", "healthy"].map(Application::start_node);
    let [(mut drained_proxy, _), _dying_proxy, _healthy_proxy] = [&drained, &dying, &healthy]
        .map(|application| mesh.start_web(application.address, "--register --http-connection-age 0s"));

    let caller = mesh.host.start_caller("api", "web");
    let through_envoy = free_address();
    let _envoy = start_envoy(&mesh.host, "api", &format!("--upstream web={through_envoy}"));
    let upstreams = [caller.address, through_envoy];

    let failures = count_failures(upstreams, "drained", || {
        drained_proxy.signal(Signal::TERM);
        drained_proxy.wait_for_successful_exit();
    });
    assert_eq!(failures, [0, 0]);

    let failures = count_failures(upstreams, "dying", || drop(dying));
    assert!(failures.iter().all(|count| *count <= 1), "{failures:?}");
}
