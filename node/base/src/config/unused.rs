//! Warnings about valid settings that have no effect, because their listener is disabled or because they apply to the
//! other kind of process (server or agent).

use super::{
    Layers, LoadedConfig,
    agent::AgentConfig,
    key::{AGENT, SERVER, Schema},
};

pub(super) fn server_warnings(loaded: &LoadedConfig, layers: &Layers) -> Vec<String> {
    let listen = &loaded.config.listen;
    let dependent = [
        ("listen.http_connections", "listen.http", listen.http),
        ("listen.http_names", "listen.http", listen.http),
        ("https.min_tls_version", "listen.https", listen.https.or(listen.istio)),
        ("https.cert_file", "listen.https", listen.https),
        ("linkerd.namespace", "listen.linkerd", listen.linkerd),
        ("linkerd.auth_method", "listen.linkerd", listen.linkerd),
        ("istio.auth_method", "listen.istio", listen.istio),
    ];

    let unused = dependent.into_iter().filter(|(_, _, address)| address.is_none());
    let unused = unused.filter_map(|(name, listener, _)| loaded.no_effect_warning(name, &format!("{listener} is off")));
    unused
        .chain(injection_warnings(loaded))
        .chain(misplaced_variables(layers, (&SERVER, "a server"), (&AGENT, "an agent"), &["CARRACK_AGENT_TOKEN"]))
        .collect()
}

fn injection_warnings(loaded: &LoadedConfig) -> impl Iterator<Item = String> {
    let dependent = [
        "inject.image_pull_policy",
        "inject.server_url",
        "inject.service_name",
        "inject.cpu_request",
        "inject.cpu_limit",
        "inject.memory_request",
        "inject.memory_limit",
    ];

    let unused = dependent.into_iter().filter(|_| loaded.config.inject.image.is_none());
    unused.filter_map(|name| loaded.no_effect_warning(name, "inject.image is not set"))
}

pub(super) fn agent_warnings(loaded: &LoadedConfig<AgentConfig>, layers: &Layers) -> Vec<String> {
    let dependent = [
        "socket.auth_method",
        "socket.bearer_token_file",
        "socket.pod_auth_method",
        "socket.systemd_units",
        "socket.allowed_cgroups",
    ]
    .into_iter();
    let unused = dependent.filter(|_| loaded.config.socket.is_none());
    let unused = unused.filter_map(|name| loaded.no_effect_warning(name, "listen.socket is off"));

    let tokens = ["CARRACK_JOIN_TOKEN", "CARRACK_JOIN_PRIMARY_TOKEN"];
    unused.chain(misplaced_variables(layers, (&AGENT, "an agent"), (&SERVER, "a server"), &tokens)).collect()
}

/// Returns warnings for agent environment variables that are set for a server, or the reverse. `tokens` lists the other
/// process kind's variables that are not settings.
fn misplaced_variables(
    layers: &Layers,
    (own, own_kind): (&Schema, &str),
    (other, other_kind): (&Schema, &str),
    tokens: &[&str],
) -> Vec<String> {
    let settings = other.keys.iter().map(|key| (other.variable(key), own.find(key.name)));
    let variables = settings.chain(tokens.iter().map(|name| ((*name).to_owned(), None)));
    let set = variables.filter(|(name, _)| layers.environment.contains_key(name));

    set.map(|(name, counterpart)| {
        let hint = counterpart.map(|key| format!("; {own_kind} reads {}", own.variable(key))).unwrap_or_default();
        format!("{name} has no effect: it configures {other_kind}{hint}")
    })
    .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::{Purpose, agent::load_agent, load};

    fn layers(variable: &str, flag: (&'static str, &str)) -> Layers {
        let flags = [(flag.0, flag.1.to_owned()), ("listen.address", "127.0.0.1".into()), ("node_name", "a".into())];
        Layers { environment: [(variable.into(), "x".into())].into(), flags: flags.into(), ..Layers::default() }
    }

    #[test]
    fn settings_of_a_disabled_listener_and_of_the_other_kind_of_process_are_reported() {
        let server = load(&layers("CARRACK_AGENT_TOKEN", ("istio.auth_method", "k8s")), Purpose::Start).unwrap();
        let expected = [
            "istio.auth_method (--istio-auth-method) has no effect: listen.istio is off",
            "CARRACK_AGENT_TOKEN has no effect: it configures an agent",
        ];
        assert_eq!(server.warnings, expected);

        let agent = load_agent(&layers("CARRACK_DATA_DIR", ("socket.auth_method", "unix"))).unwrap();
        let expected = [
            "socket.auth_method (--socket-auth-method) has no effect: listen.socket is off",
            "CARRACK_DATA_DIR has no effect: it configures a server; an agent reads CARRACK_AGENT_DATA_DIR",
        ];
        assert_eq!(agent.warnings, expected);
    }
}
