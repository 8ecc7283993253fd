//! Changes the settings that the servers distribute, and reads the values that an agent uses.

use std::{collections::BTreeMap, time::Duration};

use carrack_authority::{
    Command, State,
    cluster::{
        agent_settings::{InvalidSetting, Setting, SettingsChange, SettingsScope},
        member::Member,
    },
    spiffe::Name,
    text::redacted::Redacted,
};
use carrack_base::log;
use carrack_client::agent_settings::{AgentSettingsRequest, SettingInUse};
use carrack_proto::{
    agent::{ConfigurationReport, SettingEntry},
    convert::agent::{decode_configuration, encode_configuration},
    server::{ReadAgentConfigurationRequest, ReadAgentConfigurationResponse, cluster_client::ClusterClient},
};
use futures::future::join_all;
use tokio::time::timeout;

use super::{ServiceError, Session};
use crate::{context::ServerContext, reconciler::StepError, status::reports::exchange::channel_to};

const PEER_TIMEOUT: Duration = Duration::from_secs(3);

pub async fn change(session: &dyn Session, request: AgentSettingsRequest) -> Result<bool, ServiceError> {
    let invalid = |error: InvalidSetting| ServiceError::Invalid(error.to_string());
    let scope = parse_scope(request.node_prefix, request.pods_in)?;

    let set = request.set.iter().map(|(name, text)| name.parse::<Setting>()?.parse(text));
    let set: Vec<_> = set.collect::<Result<_, _>>().map_err(invalid)?;
    let unset: Vec<Setting> =
        request.unset.iter().map(|name| name.parse()).collect::<Result<_, _>>().map_err(invalid)?;
    if set.is_empty() && unset.is_empty() {
        return Err(ServiceError::Invalid("the request changes no setting; use the field `Set` or `Unset`".into()));
    }

    let mut settings = set.iter().map(|value| value.setting());
    if let Some(setting) = settings.find(|setting| matches!(setting, Setting::LeafKeyType | Setting::ShortChains))
        && scope == SettingsScope::All
        && !request.confirm
    {
        return Err(ServiceError::Invalid(format!(
            "some peers reject a certificate because of its {setting}, so a change for all agents needs --yes (the \
             field `Confirm`); try it first with --node-prefix or --pods-in"
        )));
    }

    session.propose(Command::ChangeAgentSettings(Box::new(SettingsChange { scope, set, unset }))).await?;
    Ok(true)
}

fn parse_scope(node_prefix: Option<String>, pods_in: Option<String>) -> Result<SettingsScope, ServiceError> {
    let scope = match (node_prefix, pods_in) {
        (None, None) => Ok(SettingsScope::All),
        (Some(prefix), None) => Name::parse("node prefix", &prefix).map(SettingsScope::NodePrefix),
        (None, Some(namespace)) => Name::parse_namespace(&namespace).map(SettingsScope::PodsIn),
        (Some(_), Some(_)) => {
            return Err(ServiceError::Invalid("set either `NodePrefix` or `PodsIn`, not both".into()));
        }
    };
    scope.map_err(|error| ServiceError::Invalid(error.to_string()))
}

/// Returns the values that an agent has reported to the server that it is connected to.
pub async fn in_use(context: &ServerContext, state: &State, node: &Name) -> Result<Vec<SettingInUse>, ServiceError> {
    let Some(agent) = state.cluster().agent(node) else {
        return Err(ServiceError::NotFound(format!(
            "no agent is named `{}`; `carrack agent list` has their names",
            Redacted::new(node.as_str())
        )));
    };

    let report = match context.agent_feed.agents.configuration(&agent.public_key) {
        Some(report) => Some(report),
        None => read_from_peers(context, state, node).await,
    };
    report.map(with_defaults).ok_or_else(|| {
        ServiceError::Conflict(format!(
            "the values of the agent `{node}` are unknown, because it is not connected to a reachable server; it \
             receives its settings when it reconnects"
        ))
    })
}

/// Responds to another server's [`in_use`].
pub fn serve_peer(context: &ServerContext, request: &ReadAgentConfigurationRequest) -> ReadAgentConfigurationResponse {
    let applied = context.replica.state();
    let agent = Name::parse("node name", &request.agent).ok().and_then(|node| applied.state.cluster().agent(&node));

    let report = agent.and_then(|agent| context.agent_feed.agents.configuration(&agent.public_key));
    ReadAgentConfigurationResponse { report: report.as_ref().map(encode_configuration) }
}

async fn read_from_peers(context: &ServerContext, state: &State, node: &Name) -> Option<ConfigurationReport> {
    let others = state.cluster().members().filter(|member| member.node != context.identity.node);
    let reads = others.map(|member| async move {
        let result = timeout(PEER_TIMEOUT, read_from_peer(context, member, node)).await;
        result.unwrap_or_else(|elapsed| Err(elapsed.into())).unwrap_or_else(|error| {
            log::debug!(server = %member.name, %error, "cannot read an agent's settings from another server");
            None
        })
    });

    join_all(reads).await.into_iter().flatten().next()
}

async fn read_from_peer(
    context: &ServerContext,
    member: &Member,
    node: &Name,
) -> Result<Option<ConfigurationReport>, StepError> {
    let request = ReadAgentConfigurationRequest { node_id: context.identity.node.0, agent: node.to_string() };
    let mut client = ClusterClient::new(channel_to(context, member).await?);

    let response = client.read_agent_configuration(request).await?.into_inner();
    Ok(response.report.as_deref().map(decode_configuration).transpose()?)
}

/// A report omits the settings that have their defaults.
fn with_defaults(report: ConfigurationReport) -> Vec<SettingInUse> {
    let defaults = Setting::ALL.map(|setting| SettingEntry {
        name: setting.to_string(),
        value: setting.default_value().to_string(),
        source: "default".into(),
        error: None,
    });

    let by_name =
        BTreeMap::from_iter(defaults.into_iter().chain(report.settings).map(|entry| (entry.name.clone(), entry)));
    let describe = |SettingEntry { name, value, source, error }| SettingInUse { name, value, source, error };
    by_name.into_values().map(describe).collect()
}
