//! Reads the objects of a running Consul through its HTTP API.

use std::collections::BTreeSet;

use carrack_authority::acl::PolicyId;
use carrack_client::url::encode_path_segment;
use carrack_daemon::consul::{ConsulExport, EXPORT_BYTES_MAX, list, text};
use futures::{StreamExt, TryStreamExt, stream};
use serde_json::Value;
use uuid::Uuid;

use super::refusal;
use crate::cli::{client::Client, error::CliError};

const CONCURRENT_READS: usize = 8;

pub(crate) async fn read(client: &Client) -> Result<ConsulExport, CliError> {
    let agent = client.read("/v1/agent/self", &[]).await?;
    let settings = &agent["DebugConfig"];
    // A client agent's settings say nothing about its servers.
    let from_client_agent = agent["Config"]["Server"] != true;
    let has_acls = settings["ACLsEnabled"] != false;
    if from_client_agent && !has_acls {
        require_servers_without_acls(client).await?;
    }
    // Consul 1.11 moved this setting.
    let policy = settings["ACLDefaultPolicy"].as_str().or(settings["ACLResolverSettings"]["ACLDefaultPolicy"].as_str());
    let policy =
        policy.ok_or_else(|| refusal("the server does not report a default ACL policy, so it may not be Consul"))?;
    let allows_requests = !has_acls || policy == "allow";
    let intention_policy = text(settings, "DefaultIntentionPolicy");
    let mut export = ConsulExport {
        datacenter: client.typed("GET /v1/agent/self", &agent["Config"]["Datacenter"])?,
        from_client_agent,
        allows_requests,
        allows_connections: if intention_policy.is_empty() { allows_requests } else { intention_policy == "allow" },
        ..ConsulExport::default()
    };
    let mut reader = Reader { client, has_namespaces: false, index: 0 };
    export.namespaces = match reader.list("/v1/namespaces").await {
        // Consul Community Edition has no such route.
        Err(CliError::Refused { status: 404, .. }) => Vec::new(),
        namespaces => namespaces?,
    };
    reader.has_namespaces = !export.namespaces.is_empty();
    if has_acls {
        require_management(client).await?;
        // Each object is read before the objects that it links, so a link that cannot be resolved is a deleted one.
        export.tokens = reader.details("/v1/acl/tokens", "token", "AccessorID").await?;
        export.binding_rules = reader.list("/v1/acl/binding-rules").await?;
        export.auth_methods = reader.details("/v1/acl/auth-methods", "auth-method", "Name").await?;
        export.roles = reader.list("/v1/acl/roles").await?;
        export.policies = reader.details("/v1/acl/policies", "policy", "ID").await?;
    }
    let roots = match client.read("/v1/connect/ca/roots", &[]).await {
        Err(CliError::Refused { text, .. }) if text.contains("Connect must be enabled") => None,
        roots => Some(roots?),
    };
    if let Some(roots) = roots {
        export.service_intentions = match reader.list("/v1/config/service-intentions").await {
            Err(CliError::Refused { text, .. }) if text.contains("invalid config entry kind") => Vec::new(),
            entries => entries?,
        };
        if export.service_intentions.is_empty() {
            export.legacy_intentions = reader.list("/v1/connect/intentions").await?;
        }
        export.ca_config = client.read("/v1/connect/ca/configuration", &[]).await?;
        export.trust_domain = client.typed("GET /v1/connect/ca/roots", &roots["TrustDomain"])?;
        export.roots = list(&roots, "Roots").into();
    }
    Ok(ConsulExport { index: reader.index, ..export })
}

/// A client agent without `acl.enabled` serves no ACL route, but its servers still filter every list by the token. Only
/// servers with ACLs reject a token that does not exist.
async fn require_servers_without_acls(client: &Client) -> Result<(), CliError> {
    match client.with_token(Uuid::max().to_string()).read("/v1/operator/raft/configuration", &[]).await {
        Err(CliError::Refused { status: 403, .. }) => Err(refusal(
            "Consul's servers have ACLs, but this client agent lacks acl.enabled and cannot read them; pass the address \
             of a Consul server with --from",
        )),
        response => response.map(drop),
    }
}

/// Consul silently omits the objects that a token cannot read, and one of them could be a deny.
async fn require_management(client: &Client) -> Result<(), CliError> {
    let token = client.read("/v1/acl/token/self", &[]).await?;
    match (list(&token, "Policies"), list(&token, "Roles")) {
        ([policy], []) if policy["ID"] == PolicyId::GLOBAL_MANAGEMENT.to_string() => Ok(()),
        _ => Err(refusal(
            "Consul's token must have the global-management policy and no other, so that it can read every object",
        )),
    }
}

struct Reader<'a> {
    client: &'a Client,
    has_namespaces: bool,
    /// The highest Raft index of any list so far.
    index: u64,
}

impl Reader<'_> {
    fn query(&self, namespace: &str) -> Vec<(&'static str, String)> {
        let namespace = self.has_namespaces.then(|| ("ns", namespace.to_owned()));
        namespace.into_iter().chain([("consistent", String::new())]).collect()
    }

    async fn list(&mut self, path: &str) -> Result<Vec<Value>, CliError> {
        let (objects, index) = self.client.read_with_index(path, &self.query("*"), EXPORT_BYTES_MAX).await?;
        self.index = self.index.max(index);
        Ok(self.client.typed::<Option<_>>(path, &objects)?.unwrap_or_default())
    }

    /// Reads each object of a list, because lists omit rules and settings, and before Consul 1.10.1 also secrets.
    async fn details(&mut self, path: &str, kind: &str, key: &str) -> Result<Vec<Value>, CliError> {
        let (summaries, reader) = (self.list(path).await?, &*self);
        let reads = summaries.into_iter().map(|summary| async move {
            if text(&summary, key).is_empty() || (!summary["SecretID"].is_null() && summary["Legacy"] != true) {
                return Ok((summary, true));
            }
            let path = format!("/v1/acl/{kind}/{}", encode_path_segment(text(&summary, key)));
            match reader.client.read(&path, &reader.query(text(&summary, "Namespace"))).await {
                Err(CliError::Refused { text, .. }) if kind == "token" && text.contains("ACL not found") => {
                    Ok((summary, false))
                }
                object => object.map(|object| (object, true)),
            }
        });
        let objects: Vec<_> = stream::iter(reads).buffered(CONCURRENT_READS).try_collect().await?;
        let (found, missing): (Vec<_>, Vec<_>) = objects.into_iter().partition(|(_, is_found)| *is_found);
        // A token can be deleted after the list was read. Only a second list proves that.
        let missing = BTreeSet::from_iter(missing.iter().map(|(summary, _)| text(summary, key)));
        if !missing.is_empty() && self.list(path).await?.iter().any(|summary| missing.contains(text(summary, key))) {
            return Err(refusal("Consul lists a token that it does not return; run the command again"));
        }
        Ok(found.into_iter().map(|(object, _)| object).collect())
    }
}
