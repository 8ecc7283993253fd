//! Reads the objects of a running Consul through its HTTP API. They stay untyped, so that the import sees every field.

use std::collections::{BTreeMap, BTreeSet};

use carrack_authority::access::acl::PolicyId;
use carrack_cli::{client::Client, error::CliError};
use carrack_client::{
    Endpoint, Request, Response,
    endpoints::{
        LIST_AUTH_METHODS, LIST_BINDING_RULES, LIST_CONFIG_ENTRIES, LIST_CONSUL_SERVICES, LIST_INTENTIONS,
        LIST_NAMESPACES, LIST_POLICIES, LIST_ROLES, LIST_ROOTS, LIST_TOKENS, READ_AGENT_SELF, READ_AUTH_METHOD,
        READ_CA_CONFIG, READ_OWN_TOKEN, READ_POLICY, READ_RAFT_CONFIGURATION, READ_TOKEN,
    },
    header,
};
use carrack_server::consul::{ConsulExport, EXPORT_BYTES_MAX, UNREAD_CATALOG, gateway_key, list, text};
use futures::{StreamExt, TryStreamExt, stream};
use serde::de::DeserializeOwned;
use serde_json::Value;
use uuid::Uuid;

use super::refusal;

const CONCURRENT_READS: usize = 8;

pub(crate) async fn read(client: &Client) -> Result<ConsulExport, CliError> {
    let agent = read_json(client, READ_AGENT_SELF.request()).await?;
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
        datacenter: parse("datacenter", &agent["Config"]["Datacenter"])?,
        from_client_agent,
        allows_requests,
        allows_connections: if intention_policy.is_empty() { allows_requests } else { intention_policy == "allow" },
        ..ConsulExport::default()
    };

    let mut reader = Reader { client, has_namespaces: false, index: 0 };
    export.namespaces = match reader.list(&LIST_NAMESPACES).await {
        // Consul Community Edition has no such route.
        Err(CliError::Refused { status: 404, .. }) => Vec::new(),
        namespaces => namespaces?,
    };
    reader.has_namespaces = !export.namespaces.is_empty();

    if has_acls {
        require_management(client).await?;
        // Each object is read before the objects that it links, so a link that cannot be resolved is a deleted one.
        export.tokens = reader.details(&LIST_TOKENS, &READ_TOKEN, "AccessorID").await?;
        export.binding_rules = reader.list(&LIST_BINDING_RULES).await?;
        export.auth_methods = reader.details(&LIST_AUTH_METHODS, &READ_AUTH_METHOD, "Name").await?;
        export.roles = reader.list(&LIST_ROLES).await?;
        export.policies = reader.details(&LIST_POLICIES, &READ_POLICY, "ID").await?;
    }

    let roots = match read_json(client, LIST_ROOTS.request()).await {
        Err(CliError::Refused { text, .. }) if text.contains("Connect must be enabled") => None,
        roots => Some(roots?),
    };
    if let Some(roots) = roots {
        export.service_intentions = match reader.list(&LIST_CONFIG_ENTRIES).await {
            Err(CliError::Refused { text, .. }) if text.contains("invalid config entry kind") => Vec::new(),
            entries => entries?,
        };
        if export.service_intentions.is_empty() {
            export.legacy_intentions = reader.list(&LIST_INTENTIONS).await?;
        }

        export.ca_config = read_json(client, READ_CA_CONFIG.request()).await?;
        export.trust_domain = parse("trust domain", &roots["TrustDomain"])?;
        export.roots = list(&roots, "Roots").into();
        export.unsupported = count_gateways(&reader).await;
    }

    Ok(ConsulExport { index: reader.index, ..export })
}

/// Counts the gateway instances by kind. Consul's API has no stable route for that, so a failure is reported in the plan
/// instead of stopping the import.
async fn count_gateways(reader: &Reader<'_>) -> BTreeMap<String, u64> {
    let request = reader.request(&LIST_CONSUL_SERVICES, "*").response_limit(EXPORT_BYTES_MAX);
    let Ok(services) = read_json(reader.client, request).await else {
        return [(UNREAD_CATALOG.into(), 1)].into();
    };

    let mut counts = BTreeMap::new();
    for service in services.as_array().into_iter().flatten().filter(|service| text(service, "PeerName").is_empty()) {
        if let Some(key) = gateway_key(text(service, "Kind")) {
            // Consul 1.7 reports only the nodes of a service.
            let instances = service["InstanceCount"].as_u64().unwrap_or(list(service, "Nodes").len() as u64);
            let count: &mut u64 = counts.entry(key.into()).or_default();
            *count = count.saturating_add(instances);
        }
    }
    counts
}

async fn read_json<R>(client: &Client, request: Request<R>) -> Result<Value, CliError> {
    Ok(client.send_as(request).await?.value)
}

fn parse<T: DeserializeOwned>(field: &str, value: &Value) -> Result<T, CliError> {
    T::deserialize(value).map_err(|error| refusal(format!("Consul reports an invalid {field}: {error}")))
}

/// A client agent without `acl.enabled` serves no ACL route, but its servers still filter every list by the token. Only
/// servers with ACLs reject a token that does not exist.
async fn require_servers_without_acls(client: &Client) -> Result<(), CliError> {
    match client.with_token(Uuid::max().to_string()).send_raw(READ_RAFT_CONFIGURATION.request()).await {
        Err(CliError::Refused { status: 403, .. }) => Err(refusal(
            "Consul's servers have ACLs, but this client agent lacks acl.enabled and cannot read them; pass the address \
             of a Consul server with --from",
        )),
        response => response.map(drop),
    }
}

/// Consul silently omits the objects that a token cannot read, and one of them could be a deny.
async fn require_management(client: &Client) -> Result<(), CliError> {
    let token = read_json(client, READ_OWN_TOKEN.request()).await?;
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
    fn request<R>(&self, endpoint: &'static Endpoint<(), R>, namespace: &str) -> Request<R> {
        endpoint.request().optional("ns", self.has_namespaces.then_some(namespace)).query("consistent", "")
    }

    async fn list<R>(&mut self, endpoint: &'static Endpoint<(), R>) -> Result<Vec<Value>, CliError> {
        let objects: Response<Option<_>> =
            self.client.send_as(self.request(endpoint, "*").response_limit(EXPORT_BYTES_MAX)).await?;
        let index = objects.header(header::INDEX).and_then(|index| index.parse().ok()).unwrap_or_default();
        self.index = self.index.max(index);
        Ok(objects.value.unwrap_or_default())
    }

    /// Reads each object of a list, because lists omit rules and settings, and before Consul 1.10.1 also secrets.
    async fn details<L, R>(
        &mut self,
        list_endpoint: &'static Endpoint<(), L>,
        read_endpoint: &'static Endpoint<(), R>,
        key: &str,
    ) -> Result<Vec<Value>, CliError> {
        let summaries = self.list(list_endpoint).await?;
        let reader = &*self;

        let reads = summaries.into_iter().map(|summary| async move {
            if text(&summary, key).is_empty() || (!summary["SecretID"].is_null() && summary["Legacy"] != true) {
                return Ok((summary, true));
            }

            let request = reader.request(read_endpoint, text(&summary, "Namespace")).variable(text(&summary, key));
            match read_json(reader.client, request).await {
                Err(CliError::Refused { text, .. }) if key == "AccessorID" && text.contains("ACL not found") => {
                    Ok((summary, false))
                }
                object => object.map(|object| (object, true)),
            }
        });
        let objects: Vec<_> = stream::iter(reads).buffered(CONCURRENT_READS).try_collect().await?;
        let (found, missing): (Vec<_>, Vec<_>) = objects.into_iter().partition(|(_, is_found)| *is_found);

        // A token can be deleted after the list was read. Only a second list proves that.
        let missing = BTreeSet::from_iter(missing.iter().map(|(summary, _)| text(summary, key)));
        if !missing.is_empty()
            && self.list(list_endpoint).await?.iter().any(|summary| missing.contains(text(summary, key)))
        {
            return Err(refusal("Consul lists a token that it does not return; run the command again"));
        }
        Ok(found.into_iter().map(|(object, _)| object).collect())
    }
}
