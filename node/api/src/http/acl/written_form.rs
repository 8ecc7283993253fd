//! Records the form in which a client writes an ACL object, and reproduces that form in responses.

use carrack_authority::{
    Command, State,
    acl::{
        NodeIdentity, ServiceIdentity,
        annotations::{AclObjectId, AnnotatedObject, Annotations, TemplatedPolicy, WrittenForm},
    },
    id::Revision,
    levels::ANNOTATIONS,
    spiffe::{DEFAULT_NAMESPACE, Name},
};
use carrack_base::json_fields::Fields;
use carrack_client::acl::{NODE_TEMPLATE, SERVICE_TEMPLATE};
use carrack_raft::ProposalResult;
use serde::Serialize;
use serde_json::{Value, json};

use super::json::{NodeIdentityEntry, ServiceIdentityEntry};
use crate::http::{error::HttpError, request::context::RequestContext};

const DEFAULT_PARTITION: &str = "default";

/// Returns the fields that a request sets to their default values. It does not consume them.
pub(crate) fn read(fields: &Fields) -> WrittenForm {
    let is = |name, default: &str| fields.peek(name).is_some_and(|value| value == default);
    WrittenForm {
        names_namespace: is("Namespace", DEFAULT_NAMESPACE),
        names_partition: is("Partition", DEFAULT_PARTITION),
        names_locality: is("TokenLocality", "local"),
        binds_template: is("BindType", "templated-policy"),
        templates: Vec::new(),
    }
}

pub(crate) fn stored(state: &State, id: &AclObjectId) -> WrittenForm {
    state.acl().annotations(id).map(|annotations| annotations.form.clone()).unwrap_or_default()
}

/// Writes an ACL object. Its annotations are dropped below the feature level that stores them.
pub(crate) async fn propose(
    call: &RequestContext,
    expected: Revision,
    mut object: AnnotatedObject,
) -> Result<ProposalResult, HttpError> {
    // Terraform's provider sends these fields only as query parameters for some resources.
    object.annotations.form.names_namespace |= call.parameters.text("ns") == Some(DEFAULT_NAMESPACE);
    object.annotations.form.names_partition |= call.parameters.text("partition") == Some(DEFAULT_PARTITION);
    let applied = call.api_state.context.replica.state();
    let is_annotated =
        object.annotations != Annotations::default() || applied.state.acl().annotations(&object.object.id()).is_some();
    if !is_annotated || !applied.state.supports(ANNOTATIONS) {
        return call.propose(object.object.into_command(expected)).await;
    }
    let proposed = call.propose(Command::PutAnnotated { expected, object: Box::new(object) }).await?;
    // The response reads the annotations from this server's state.
    call.state_after(proposed.index).await;
    Ok(proposed)
}

/// The `Namespace` and `Partition` fields. Their defaults appear only if the client wrote them, because Consul Community
/// Edition has no such fields, and its clients compare whole records.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct TenancyFields {
    #[serde(skip_serializing_if = "Option::is_none")]
    namespace: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    partition: Option<&'static str>,
}

impl TenancyFields {
    pub(crate) fn new(namespace: &str, form: &WrittenForm) -> Self {
        Self {
            namespace: (form.names_namespace || namespace != DEFAULT_NAMESPACE).then(|| namespace.to_owned()),
            partition: form.names_partition.then_some(DEFAULT_PARTITION),
        }
    }
}

/// The identities of a token or role. Each appears either directly or as the templated policy that it came from.
#[derive(Serialize)]
#[serde(rename_all = "PascalCase")]
pub(crate) struct IdentityFields {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) service_identities: Vec<ServiceIdentityEntry>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) node_identities: Vec<NodeIdentityEntry>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    templated_policies: Vec<Value>,
}

impl IdentityFields {
    pub(crate) fn new(services: &[ServiceIdentity], nodes: &[NodeIdentity]) -> Self {
        Self {
            service_identities: services.iter().map(ServiceIdentityEntry::new).collect(),
            node_identities: nodes.iter().map(NodeIdentityEntry::new).collect(),
            templated_policies: Vec::new(),
        }
    }

    /// Replaces the last identities with the templates that they were derived from. Templates that no longer match, as
    /// after a restore, are ignored, so the response always shows the effective permissions.
    pub(crate) fn restore_templates(&mut self, templates: &[TemplatedPolicy]) {
        let (mut services, mut nodes) = (Vec::new(), Vec::new());
        for TemplatedPolicy { is_node, name, datacenters } in templates.iter().cloned() {
            if is_node {
                nodes.extend(datacenters.into_iter().map(|datacenter| NodeIdentity { node: name.clone(), datacenter }));
            } else {
                services.push(ServiceIdentity { service: name, datacenters });
            }
        }
        let derived = Self::new(&services, &nodes);
        if self.service_identities.ends_with(&derived.service_identities)
            && self.node_identities.ends_with(&derived.node_identities)
        {
            self.service_identities.truncate(self.service_identities.len() - services.len());
            self.node_identities.truncate(self.node_identities.len() - nodes.len());
            self.templated_policies = templates.iter().map(template_entry).collect();
        }
    }
}

fn template_entry(template: &TemplatedPolicy) -> Value {
    let kind = if template.is_node { NODE_TEMPLATE } else { SERVICE_TEMPLATE };
    let mut entry = json!({ "TemplateName": kind, "TemplateVariables": { "Name": template.name.as_str() } });
    if !template.datacenters.is_empty() {
        entry["Datacenters"] = template.datacenters.iter().map(Name::as_str).collect();
    }
    entry
}
