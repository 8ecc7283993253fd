//! Consul's built-in proxy as a registered sidecar. It connects by service name to itself and to `carrack proxy`, and
//! accepts connections from both.

use std::{net::SocketAddr, path::Path};

use carrack_tests::{
    discovery::{Application, Datacenter, Host, read_name},
    ports::free_address,
    processes::ServerProcesses,
    tokens, wait,
};
use serde_json::json;

use super::cli::ConsulCli;
use crate::{consul_import::consul_program, isolation};

/// Returns a CLI whose token has only the service identity of `service`.
fn cli_for<'a>(program: &'a Path, datacenter: &Datacenter, host: &Host, service: &str) -> ConsulCli<'a> {
    let created = tokens::create_with_cli(&datacenter.cluster, &["--service-identity", service]);
    let token = tokens::secret(&created).to_owned();

    ConsulCli { program, agent: host.agent.http, token }
}

/// Registers `service` with a sidecar whose `proxy` block is `proxy_settings`, and starts that sidecar.
fn start_sidecar(consul: &ConsulCli<'_>, service: &str, port: u16, proxy_settings: &str) -> ServerProcesses {
    let definition = format!(
        r#"
        service {{
          name = "{service}"
          port = {port}
          connect {{ sidecar_service {{ proxy {{ {proxy_settings} }} }} }}
        }}"#
    );

    consul.register_file(&format!("{service}.hcl"), &definition);
    consul.spawn(&["connect", "proxy"], &["-sidecar-for", service])
}

/// Creates a prepared query for `web`, and returns the `upstreams` block that serves it on `port`.
fn create_query_upstream(datacenter: &Datacenter, port: u16) -> String {
    let client = datacenter.cluster.client();
    let query = json!({ "Name": "nearest", "Service": { "Service": "web" } });
    let created = client.send("POST", "/v1/query", Some(&query)).expect("the server did not respond");
    assert_eq!(created.status, 200, "{}", created.body);

    let destination = r#"destination_type = "prepared_query", destination_name = "nearest""#;
    format!("upstreams {{ {destination}, local_bind_port = {port} }}")
}

#[track_caller]
fn wait_to_reach(upstream: SocketAddr, expected: &str) {
    wait::until(&format!("Consul's proxy to reach {expected}"), || {
        let name = read_name(upstream)?;
        wait::holds(name == expected, || name)
    });
}

#[test]
#[ignore = "run by .ci/full slow"]
fn the_proxies_of_consul_and_carrack_find_each_other_by_name() {
    let program = consul_program();

    isolation::on_loopback(|| {
        let datacenter = Datacenter::form();
        let host = datacenter.add_host("n1", &["api", "web"]);
        let [api_cli, web_cli] = ["api", "web"].map(|service| cli_for(&program, &datacenter, &host, service));
        let [api, web] = ["api", "behind-consul"].map(Application::start);

        let upstream = free_address();
        let query_upstream = free_address();
        let by_name = format!(r#"upstreams {{ destination_name = "web", local_bind_port = {} }}"#, upstream.port());
        let by_query = create_query_upstream(&datacenter, query_upstream.port());

        let _api_sidecar = start_sidecar(&api_cli, "api", api.address.port(), &format!("{by_name}\n{by_query}"));
        let _web_sidecar = start_sidecar(&web_cli, "web", web.address.port(), "");
        wait_to_reach(upstream, "behind-consul");
        wait_to_reach(query_upstream, "behind-consul");

        let caller = host.start_caller("api", "web");
        caller.wait_to_reach(&["behind-consul"]);

        let _instance = host.start_instance("web", "behind-carrack");
        wait_to_reach(upstream, "behind-carrack");
        caller.wait_to_reach(&["behind-carrack", "behind-consul"]);

        // `consul maint` first reads the node's name, which needs `agent:read`.
        let operator_cli = ConsulCli { token: datacenter.cluster.token.clone(), ..web_cli };
        operator_cli.run("maint -enable -service web");

        // The sidecar still accepts connections, but it inherits the health of its service.
        caller.wait_to_reach(&["behind-carrack"]);
        assert_eq!(read_name(query_upstream).as_deref(), Ok("behind-carrack"));
        assert_eq!(read_name(upstream).as_deref(), Ok("behind-carrack"));
    });
}
