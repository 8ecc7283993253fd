//! Converts this part's tables to and from snapshot records, and compares them for the audit log.

use std::sync::Arc;

use imbl::ordmap::DiffItem;

use super::AccessState;
use crate::{
    access::{
        acl::{AccessorId, Policy, Role, Token},
        acme::{Acme, AcmeExtension, AcmeRecord},
        intention::Intention,
    },
    state::{
        InvalidSnapshot, StateHead, StateRecord,
        differences::{Differences, Subject},
        records::{
            contradiction, ensure_unique,
            sections::{Section, Sections},
        },
    },
    time::Timestamp,
};

impl AccessState {
    pub(in crate::state) fn list_records<'a>(&'a self, sections: &mut Sections<'a>) {
        let Self {
            acl,
            logins,
            hidden_tokens,
            intentions,
            source_orders,
            flows,
            port_flows,
            dropped_traffic,
            migration,
            imported,
        } = self;

        sections.add(Section::Policies, acl.policies().cloned().map(StateRecord::Policy));
        sections.add(Section::Roles, acl.roles().cloned().map(StateRecord::Role));
        sections.add(Section::Tokens, acl.tokens().cloned().map(StateRecord::Token));
        sections.add(Section::HiddenTokens, hidden_tokens.values().cloned().map(StateRecord::HiddenToken));
        sections.add(Section::Intentions, intentions.all().cloned().map(StateRecord::Intention));
        sections.add(
            Section::SourceOrders,
            source_orders.iter().map(|(key, sources)| StateRecord::SourceOrder(key.clone(), sources.clone())),
        );
        sections.add(Section::AuthMethods, logins.methods().cloned().map(StateRecord::AuthMethod));
        sections.add(Section::BindingRules, logins.rules().cloned().map(StateRecord::BindingRule));
        sections.add(Section::PortFlows, port_flows.all().cloned().map(StateRecord::PortFlow));
        sections.add(
            Section::DroppedTraffic,
            dropped_traffic.all().map(|(scope, at)| StateRecord::DroppedTraffic(scope.clone(), at)),
        );
        sections.add(Section::Flows, flows.all().cloned().map(StateRecord::Flow));
        sections.add(
            Section::LoginSubjects,
            acl.login_subjects.iter().map(|(key, subject)| StateRecord::LoginSubject(*key, subject.clone())),
        );
        sections.add(
            Section::Annotations,
            acl.annotations.iter().map(|(id, record)| StateRecord::Annotations(id.clone(), record.clone())),
        );
        sections.add(Section::TokenSecretKey, acl.secret_key.iter().cloned().map(StateRecord::TokenSecretKey));
        sections.add(Section::Migration, migration.iter().cloned().map(StateRecord::Migration));
        sections.add(
            Section::ImportedObjects,
            imported.iter().map(|(key, status)| StateRecord::Imported(key.clone(), *status)),
        );
        sections.add(
            Section::PodBundles,
            logins.pod_bundles.iter().map(|(method, roots)| StateRecord::PodBundle(method.clone(), roots.clone())),
        );
        sections.add(
            Section::RecordedLogins,
            acl.recorded_logins.iter().map(|(key, login)| StateRecord::Login(*key, login.clone())),
        );
        sections.add(Section::DueLogins, acl.due_logins.iter().copied().map(StateRecord::DueLogin));
        sections.add(
            Section::LoginAgents,
            acl.login_agents.iter().map(|(accessor, agent)| StateRecord::LoginAgent(*accessor, agent.clone())),
        );
        sections.add(Section::Acme, acl.acme.to_records().map(StateRecord::Acme));
        sections.add(Section::People, acl.people.all().cloned().map(StateRecord::Person));
        sections.add(
            Section::Creators,
            acl.people.creators.iter().map(|(credential, creator)| StateRecord::Creator(*credential, *creator)),
        );
        sections.add(
            Section::OneTimeTokenCreators,
            acl.people
                .one_time_tokens
                .iter()
                .map(|(secret, person)| StateRecord::OneTimeTokenCreator(*secret, *person)),
        );
    }

    pub(in crate::state) fn load_head(&mut self, head: &StateHead) {
        self.acl.bootstrapped = head.acl_bootstrapped;
    }

    pub(in crate::state) fn load_record(&mut self, record: StateRecord) -> Result<(), InvalidSnapshot> {
        match record {
            StateRecord::Token(token) => self.put_token_record(token),
            StateRecord::LoginSubject(accessor, subject) => self.put_login_subject_record(accessor, subject),
            StateRecord::Annotations(id, _) if self.acl_object_revision(&id).is_none() => {
                Err(contradiction("an annotation", "its ACL object does not exist"))
            }
            StateRecord::Annotations(id, annotations) => {
                ensure_unique("an annotation", self.acl.annotations.insert(id, annotations))
            }
            StateRecord::TokenSecretKey(key) => {
                ensure_unique("the key for token secrets", self.acl.secret_key.replace(key))
            }
            StateRecord::Migration(migration) => ensure_unique("the migration", self.migration.replace(migration)),
            StateRecord::PodBundle(method, roots) => {
                ensure_unique("a ClusterTrustBundle", self.logins.pod_bundles.insert(method, roots))
            }
            StateRecord::Imported(key, status) => {
                ensure_unique("an imported object", self.imported.insert(key, status))
            }
            StateRecord::Policy(policy) => self.put_policy_record(policy),
            StateRecord::HiddenToken(token) => self.put_shadowed_token_record(token),
            StateRecord::Intention(intention) => self.put_intention_record(intention),
            StateRecord::Role(role) => self.put_role_record(role),
            StateRecord::AuthMethod(method) => {
                ensure_unique("an auth method", self.logins.methods.insert(method.name.clone(), method))
            }
            StateRecord::BindingRule(rule) => ensure_unique("a binding rule", self.logins.rules.insert(rule.id, rule)),
            StateRecord::SourceOrder(destination, sources) => ensure_unique(
                "the order of the intention sources for a destination",
                self.source_orders.insert(destination, sources),
            ),
            StateRecord::PortFlow(flow) => ensure_unique("the traffic of a port", self.port_flows.put(flow)),
            StateRecord::DroppedTraffic(scope, at) => {
                ensure_unique("the dropped traffic of a namespace", self.dropped_traffic.put(scope, at))
            }
            StateRecord::Flow(flow) => ensure_unique("a traffic record", self.flows.put(Arc::unwrap_or_clone(flow))),
            StateRecord::Login(accessor, _)
            | StateRecord::LoginAgent(accessor, _)
            | StateRecord::DueLogin(accessor)
                if !self.acl.tokens.contains_key(&accessor) =>
            {
                Err(contradiction("a login", "its token does not exist"))
            }
            StateRecord::Login(accessor, login) => {
                ensure_unique("a login", self.acl.recorded_logins.insert(accessor, login))
            }
            StateRecord::LoginAgent(accessor, agent) => {
                ensure_unique("a login's pod agent", self.acl.add_login_agent(accessor, agent))
            }
            StateRecord::DueLogin(accessor) => ensure_unique("a due login", self.acl.due_logins.insert(accessor)),
            StateRecord::Acme(AcmeRecord::Credential(credential)) if !self.acl.tokens.contains_key(&credential.id) => {
                Err(contradiction("an ACME credential", "its token does not exist"))
            }
            StateRecord::Acme(record) => (self.acl.acme.restore(record).then_some(()))
                .ok_or_else(|| contradiction("an ACME record", "it appears twice, or its owner does not exist")),
            StateRecord::Person(person) => ensure_unique("a person", self.acl.people.put_person(person)),
            StateRecord::Creator(_, creator) if self.people().find(creator.person).is_none() => {
                Err(contradiction("a token's creator", "the person does not exist"))
            }
            StateRecord::Creator(credential, creator) => {
                ensure_unique("a token's creator", self.acl.people.put_creator(credential, creator))
            }
            StateRecord::OneTimeTokenCreator(secret, person) => {
                ensure_unique("a one-time token's creator", self.acl.people.one_time_tokens.insert(secret, person))
            }
            _ => unreachable!("`State::put_record` passes each record to its owner"),
        }
    }

    fn put_token_record(&mut self, token: Arc<Token>) -> Result<(), InvalidSnapshot> {
        let accessor = token.accessor;
        if self.acl.token(accessor, Timestamp::EPOCH).is_some() || self.acl.accessor_by_secret(&token.secret).is_some()
        {
            return Err(InvalidSnapshot::Duplicate { what: format!("the token {accessor} or its secret") });
        }

        self.acl.put_token(token);
        Ok(())
    }

    fn put_login_subject_record(&mut self, accessor: AccessorId, subject: Arc<str>) -> Result<(), InvalidSnapshot> {
        if !self.acl.tokens.contains_key(&accessor) {
            return Err(contradiction(format!("the login identity of token {accessor}"), "the token does not exist"));
        }
        ensure_unique("a token's login identity", self.acl.add_login_subject(accessor, subject))
    }

    fn put_shadowed_token_record(&mut self, token: Arc<Token>) -> Result<(), InvalidSnapshot> {
        if token.is_local {
            return Err(contradiction(
                format!("the global token {} (shadowed by a local token)", token.accessor),
                "the token is marked as local",
            ));
        }
        ensure_unique("a global token shadowed by a local token", self.hidden_tokens.insert(token.accessor, token))
    }

    fn put_intention_record(&mut self, intention: Arc<Intention>) -> Result<(), InvalidSnapshot> {
        let is_taken = intention.legacy_id.is_some_and(|id| self.intentions.find_by_legacy_id(id).is_some());
        if self.intentions.find_by_key(intention.key()).is_some() || is_taken {
            let source = &intention.source;
            let destination = &intention.destination;
            return Err(InvalidSnapshot::Duplicate {
                what: format!("the intention `{source}` => `{destination}` or its ID"),
            });
        }

        self.intentions.put(intention);
        Ok(())
    }

    fn put_policy_record(&mut self, policy: Arc<Policy>) -> Result<(), InvalidSnapshot> {
        if self.acl.policy(policy.id).is_some() || self.acl.policy_by_name(&policy.name).is_some() {
            return Err(InvalidSnapshot::Duplicate { what: format!("the policy {} or its name", policy.id) });
        }

        self.acl.put_policy(policy);
        Ok(())
    }

    fn put_role_record(&mut self, role: Arc<Role>) -> Result<(), InvalidSnapshot> {
        if self.acl.role(role.id).is_some() || self.acl.role_by_name(&role.name).is_some() {
            return Err(InvalidSnapshot::Duplicate { what: format!("the role {} or its name", role.id) });
        }

        self.acl.put_role(role);
        Ok(())
    }

    pub(in crate::state) fn compare(&self, after: &Self, differences: &mut Differences) {
        let both = [self, after];

        differences.value(Subject::Migration, both.map(|part| part.migration.clone()), StateRecord::Migration);
        differences.table(Subject::AuthMethods, both.map(|part| &part.logins.methods), StateRecord::AuthMethod);
        differences.table(Subject::BindingRules, both.map(|part| &part.logins.rules), StateRecord::BindingRule);
        differences.table(Subject::Roles, both.map(|part| &part.acl.roles), StateRecord::Role);
        differences.table(Subject::Policies, both.map(|part| &part.acl.policies), StateRecord::Policy);
        differences.table(Subject::Intentions, both.map(|part| &part.intentions.by_key), StateRecord::Intention);
        differences.value(
            Subject::TokenSecretKey,
            both.map(|part| part.acl.secret_key.clone()),
            StateRecord::TokenSecretKey,
        );
        differences.table(Subject::Tokens, both.map(|part| &part.acl.tokens), StateRecord::Token);
        compare_acme(both.map(|part| &part.acl.acme), differences);
    }
}

fn compare_acme(both: [&Acme; 2], differences: &mut Differences) {
    let keys = both.map(|acme| acme.key.clone());
    differences.value(Subject::Acme, keys, |key| StateRecord::Acme(AcmeRecord::Key(key)));

    let credentials = both.map(|acme| &acme.credentials);
    differences.table(Subject::Acme, credentials, |credential| StateRecord::Acme(AcmeRecord::Credential(credential)));

    for change in both[0].extensions.diff(&both[1].extensions) {
        if let DiffItem::Add(id, extension) = change
            && **extension == AcmeExtension::CommonName
        {
            let record = |(id, extension)| StateRecord::Acme(AcmeRecord::Extension(id, extension));
            differences.value(Subject::Acme, [None, Some((*id, extension.clone()))], record);
        }
    }

    // The record of a deleted credential stands for its accounts, of which there can be thousands.
    if credentials[0].len() <= credentials[1].len() {
        let accounts = both.map(|acme| &acme.accounts);
        differences.table(Subject::Acme, accounts, |account| StateRecord::Acme(AcmeRecord::Account(account)));
    }
}
