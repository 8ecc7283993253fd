//! Generates the commands that change instances, the connectivity of their nodes, and prepared queries.

use carrack_authority::{
    Command, State,
    catalog::{
        CheckKind, CheckStatus, FAILOVER_DATACENTERS_MAX, InstanceChange, NodeChange, NodeEvent, QueryDefinition,
        QueryId, QueryService, QueryTarget, QueryWrite,
    },
    cluster::agent_settings::{Setting, SettingValue, SettingsChange, SettingsScope},
    id::FeatureLevel,
    spiffe::Name,
};

use super::Chooser;
use crate::{
    catalog::{native, plain, put, queries::suffix_template, service_name, set_output, sidecar, update},
    world::*,
};

impl Chooser<'_> {
    pub(super) fn catalog_command(&mut self, state: &State) -> Command {
        if self.once_in(3) {
            return self.query_command(state);
        }
        if self.level_max >= FeatureLevel(6) && self.once_in(8) {
            return self.settings_change();
        }
        if self.level_max >= FeatureLevel(6) && self.once_in(8) {
            return Command::OrderDatacenters(self.of(&[["dc2", "dc3"], ["dc3", "dc2"]]).map(name).into());
        }

        let Some(agent) = self.pick(state.cluster().agents()) else { return self.agent_command(state) };

        match self.below(8) {
            0..5 => self.instance_update(state, &agent.node),
            5..7 => self.node_changes(state),
            _ => Command::RetireAgent { node: agent.node.clone(), expected: self.expected(Some(agent.modified)) },
        }
    }

    fn query_command(&mut self, state: &State) -> Command {
        let id = QueryId(self.uuid(3));
        let based_on = self.expected(state.catalog().query(&id).map(|query| query.modified));
        if self.once_in(4) {
            return Command::DeleteQuery { id, based_on };
        }

        let mut query_name = self.of(&[Some("web"), Some("Web"), Some("db"), None]).map(name);
        self.spoil(&mut query_name, &[Some(name(&id.to_string()))]);

        let mut failover = vec![name("dc2")];
        self.spoil(&mut failover, &[Vec::new(), vec![name("dc2"); FAILOVER_DATACENTERS_MAX + 1]]);

        let service = service_name(self.of(&["web", "db", "team-10/web"]));
        let target = QueryTarget { service, only_passing: self.once_in(2), connect: self.once_in(2), failover };
        if self.level_max < FeatureLevel(6) || self.once_in(2) {
            return Command::PutQuery { id, name: query_name, target, based_on };
        }

        let mut definition = QueryDefinition { nearest: 1, ..target.into() };
        if self.once_in(2) {
            definition.service = QueryService::Template(suffix_template(definition.namespace()));
        }
        QueryWrite { id, name: query_name, definition, based_on }.into()
    }

    fn settings_change(&mut self) -> Command {
        let scope = self.of(&[SettingsScope::All, SettingsScope::NodePrefix(name("web-"))]);
        let unset = vec![self.of(&[Setting::ShortChains, Setting::LogLevel])];

        let mut set = self.of(&[Vec::new(), vec![SettingValue::ShortChains(true)]]);
        self.spoil(&mut set, &[vec![SettingValue::LogLevel("trace".into())]]);
        Command::ChangeAgentSettings(Box::new(SettingsChange { scope, set, unset }))
    }

    fn instance_update(&mut self, state: &State, node: &Name) -> Command {
        let changes = (0..self.below(4)).map(|_| self.instance_change());
        let mut update = update(state, node.as_str(), changes);

        update.based_on = self.expected(Some(update.based_on));
        self.spoil(&mut update.agent_key, &[digest("x")]);
        self.spoil(&mut update.address, &[[10, 0, 0, 2].into(), [0, 0, 0, 0].into()]);
        Command::UpdateInstances(vec![update])
    }

    fn instance_change(&mut self) -> InstanceChange {
        let service = self.of(&["web", "db"]);
        let port = self.of(&[1, 1, 2, 2, 0]);
        let mut instance = self.of(&[plain(service, port), sidecar(service, port), native("team-10/web", port)]);
        if self.level_max >= FeatureLevel(6) && self.once_in(4) {
            instance.checks[0].kind = CheckKind::Grpc;
        }

        match self.below(4) {
            0 | 1 => put(instance),
            2 if self.level_max >= FeatureLevel(6) && self.once_in(2) => {
                set_output(instance, self.of(&["refused", ""]))
            }
            2 => InstanceChange::SetStatuses(instance.definition.key(), vec![CheckStatus::Critical]),
            _ => InstanceChange::Remove(instance.definition.key()),
        }
    }

    fn node_changes(&mut self, state: &State) -> Command {
        let changes = state.catalog().nodes().map(|node| NodeChange {
            node: node.name.clone(),
            based_on: self.expected(Some(node.modified)),
            event: self.of(&[NodeEvent::Connected, NodeEvent::Disconnected, NodeEvent::Expired]),
        });

        Command::UpdateNodes(changes.collect())
    }
}
