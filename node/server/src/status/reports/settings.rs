//! The settings that must have the same value on several servers, and the problems to report when they do not.

use std::{collections::BTreeMap, time::Duration};

use carrack_authority::{State, access::intention::Action, spiffe::Name};
use carrack_base::config::{Config, UNLIMITED, duration};
use carrack_proto::server::ServerSettings;

use super::local_servers;
use crate::context::ServerContext;

/// Effective values by key in the configuration file. An empty value means that the setting is not set.
pub type SettingValues = BTreeMap<String, String>;

/// The maximum length of a compared and reported value. Longer values are truncated.
const VALUE_CHARACTERS_MAX: usize = 512;

/// The servers that must share a setting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Scope {
    /// All servers of one datacenter.
    Datacenter,
    /// All servers of all datacenters.
    Federation,
}

struct SharedSetting {
    key: &'static str,
    scope: Scope,
    /// The consequence of a mismatch.
    effect: &'static str,
    /// Reads the value from the configuration. Returns `None` if the setting has no effect on this server.
    value: fn(&Config) -> Option<String>,
}

const TOKEN_STALENESS: &str = "acl.token_staleness_max";
const HALT_STALENESS: &str = "ca.halt_staleness_max";
const ELECTIONS: &str = "followers can start needless elections";
const LOGINS: &str = "the same proxy is accepted by one server and refused by another";
const POD_LOGINS: &str = "the same pod agent is admitted by one server and refused by another";

const SHARED: [SharedSetting; 17] = [
    SharedSetting {
        key: "default_intention_policy",
        scope: Scope::Federation,
        effect: "a connection that matches no intention is allowed by one server and denied by another",
        value: |config| Some(config.default_intention_policy.unwrap_or(Action::Deny).to_string()),
    },
    SharedSetting {
        key: "jwt.issuer",
        scope: Scope::Datacenter,
        effect: "the `iss` claim of a JWT-SVID depends on the server that signs it",
        value: |config| Some(config.jwt.issuer.clone().unwrap_or_default()),
    },
    SharedSetting {
        key: "jwt.key_type",
        scope: Scope::Datacenter,
        effect: "the algorithm of a JWT-SVID depends on the server that signs it",
        value: |config| Some(config.jwt.key_kind.to_string()),
    },
    SharedSetting {
        key: TOKEN_STALENESS,
        scope: Scope::Datacenter,
        effect: "while the primary is unreachable, a global token is accepted by one server and refused by another",
        value: |config| Some(limit(config.acl.token_staleness_max)),
    },
    SharedSetting {
        key: HALT_STALENESS,
        scope: Scope::Datacenter,
        effect: "while the primary is unreachable, one server keeps issuing after another has stopped",
        value: |config| Some(limit(config.halt_staleness_max)),
    },
    SharedSetting {
        key: "ca.renewals_per_second",
        scope: Scope::Datacenter,
        effect: "an agent's renewal rate after a rotation depends on the server that it is connected to",
        value: |config| Some(config.renewals_per_second.to_string()),
    },
    SharedSetting {
        key: "agent.remove_after",
        scope: Scope::Datacenter,
        effect: "the removal of disconnected agents depends on which server is the leader",
        value: |config| Some(limit(config.agent_remove_after)),
    },
    SharedSetting {
        key: "istio.auth_method",
        scope: Scope::Datacenter,
        effect: LOGINS,
        value: |config| config.listen.istio.map(|_| name(config.istio_auth_method.as_ref())),
    },
    SharedSetting {
        key: "linkerd.auth_method",
        scope: Scope::Datacenter,
        effect: LOGINS,
        value: |config| config.listen.linkerd.map(|_| name(config.linkerd.auth_method.as_ref())),
    },
    SharedSetting {
        key: "linkerd.namespace",
        scope: Scope::Datacenter,
        effect: LOGINS,
        value: |config| config.listen.linkerd.map(|_| config.linkerd.namespace.clone()),
    },
    SharedSetting {
        key: "inject.namespaces",
        scope: Scope::Datacenter,
        effect: POD_LOGINS,
        value: |config| Some(Vec::from_iter(config.inject.namespaces.iter().map(String::as_str)).join(",")),
    },
    SharedSetting {
        key: "inject.enroll_by_label",
        scope: Scope::Datacenter,
        effect: POD_LOGINS,
        value: |config| Some(config.inject.enrolls_by_label.to_string()),
    },
    SharedSetting {
        key: "inject.auth_method",
        scope: Scope::Datacenter,
        effect: POD_LOGINS,
        value: |config| config.inject.admits_pod_agents().then(|| config.inject.auth_method.to_string()),
    },
    SharedSetting {
        key: "inject.token_audience",
        scope: Scope::Datacenter,
        effect: POD_LOGINS,
        value: |config| {
            config.inject.admits_pod_agents().then(|| config.inject.token_audience.clone().unwrap_or_default())
        },
    },
    SharedSetting {
        key: "raft.heartbeat_interval",
        scope: Scope::Datacenter,
        effect: ELECTIONS,
        value: |config| Some(duration::format(config.raft.heartbeat_interval)),
    },
    SharedSetting {
        key: "raft.election_timeout_min",
        scope: Scope::Datacenter,
        effect: ELECTIONS,
        value: |config| Some(duration::format(config.raft.election_timeout_min)),
    },
    SharedSetting {
        key: "raft.election_timeout_max",
        scope: Scope::Datacenter,
        effect: ELECTIONS,
        value: |config| Some(duration::format(config.raft.election_timeout_max)),
    },
];

fn limit(limit: Option<Duration>) -> String {
    limit.map_or_else(|| UNLIMITED.into(), duration::format)
}

fn name(name: Option<&Name>) -> String {
    name.map(Name::to_string).unwrap_or_default()
}

/// Returns the values of the shared settings in `config`.
pub fn shared_values(config: &Config) -> SettingValues {
    SHARED.iter().filter_map(|setting| Some((setting.key.to_owned(), (setting.value)(config)?))).collect()
}

/// Returns the known settings in `values` that are compared within `scope`. Long values are truncated.
pub(super) fn select(values: &SettingValues, scope: Scope) -> SettingValues {
    let compared = SHARED.iter().filter(|setting| scope == Scope::Datacenter || setting.scope == scope);
    let present = compared.filter_map(|setting| values.get_key_value(setting.key));
    present.map(|(key, value)| (key.clone(), value.chars().take(VALUE_CHARACTERS_MAX).collect())).collect()
}

/// Returns one problem for each setting whose value differs between servers that must share it.
pub fn mismatches(context: &ServerContext, state: &State) -> Vec<String> {
    let mut servers = local_servers(context, state, Scope::Datacenter);
    for other in state.federation().datacenters() {
        let reported = context.status.reports.current(other, context.replica.cluster_time()).into_iter();
        servers.extend(
            reported
                .flat_map(|report| report.servers)
                .map(|server| ServerSettings { node_name: format!("{}/{}", other.name, server.node_name), ..server }),
        );
    }

    let is_secondary = state.cluster().primary().is_some();
    let effective =
        SHARED.iter().filter(|setting| is_secondary || ![TOKEN_STALENESS, HALT_STALENESS].contains(&setting.key));
    effective.filter_map(|setting| mismatch(setting, &servers)).collect()
}

fn mismatch(setting: &SharedSetting, servers: &[ServerSettings]) -> Option<String> {
    let SharedSetting { key, scope, effect, .. } = setting;

    let mut names_by_value: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for server in servers {
        if let Some(value) = server.values.get(*key) {
            names_by_value.entry(value).or_default().push(&server.node_name);
        }
    }
    if names_by_value.len() < 2 {
        return None;
    }

    let groups = names_by_value.iter().map(|(value, names)| match *value {
        "" => format!("not set on {}", names.join(", ")),
        value => format!("`{value}` on {}", names.join(", ")),
    });
    let datacenters = if *scope == Scope::Federation { "every datacenter" } else { "this datacenter" };
    Some(format!(
        "the setting {key} differs between servers ({}), so {effect}. Set the same value on every server of \
         {datacenters}, and restart the servers that you change",
        groups.collect::<Vec<_>>().join("; ")
    ))
}

#[cfg(test)]
mod tests {
    use carrack_base::config::key::SERVER;

    use super::*;

    fn server(name: &str, issuer: Option<&str>) -> ServerSettings {
        let values = issuer.map(|issuer| ("jwt.issuer".to_owned(), issuer.to_owned())).into_iter().collect();
        ServerSettings { node_id: 1, node_name: name.into(), values }
    }

    #[test]
    fn every_shared_setting_is_a_server_setting() {
        assert!(SHARED.iter().all(|setting| SERVER.find(setting.key).is_some()));
    }

    #[test]
    fn an_unset_value_is_a_mismatch_and_a_server_without_a_report_is_not() {
        let issuer = &SHARED[1];
        let mut servers = vec![server("a", Some("https://a")), server("old", None), server("b", Some("https://a"))];
        assert_eq!(mismatch(issuer, &servers), None);

        servers.push(server("c", Some("")));
        let problem = mismatch(issuer, &servers).unwrap();
        assert!(
            problem.contains("jwt.issuer differs between servers (not set on c; `https://a` on a, b)"),
            "{problem}"
        );
        assert!(select(&servers[0].values, Scope::Federation).is_empty());
    }
}
