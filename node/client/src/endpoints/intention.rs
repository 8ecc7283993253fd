//! The routes for intentions, authorization decisions and observed traffic.

use std::collections::BTreeMap;

use super::{AS_ADMINISTRATOR, BLOCKING, INDEX, WAIT, flag, number, text};
use crate::{
    Parameter, diagnosis::Diagnosis, endpoint::endpoints, intention::*, live_traffic::LiveTraffic, mtls::MtlsStatus,
};

const SOURCE: Parameter = text("source", "Required. The client's service name or SPIFFE ID.");
const DESTINATION: Parameter =
    text("destination", "Required. The service that is called, or one of its ports as `SERVICE:PORT`.");
const PATH: Parameter = text("path", "The path of an HTTP request.");
const METHOD: Parameter = text("method", "The method of that request. The default is `GET`.");
const HEADER: Parameter =
    text("header", "A header of that request, as `Name: value`. It can be repeated up to 32 times.");
const FORCE: Parameter = flag("force", "Accepted and ignored.");
const CAS: Parameter =
    number("cas", "The result is `false` unless the entry has this `ModifyIndex`, or 0 if it is new.");

endpoints! {
    tag: "intentions", paths: INTENTIONS_PATHS;

    /// Lists intentions, in order of precedence.
    LIST_INTENTIONS: GET "/v1/connect/intentions" () -> Vec<IntentionEntry>, BLOCKING;
    /// Creates an intention with an ID. Consul has deprecated this route.
    CREATE_INTENTION: POST "/v1/connect/intentions" (IntentionRequest) -> IntentionIdResponse, [FORCE];
    /// Returns the intentions that match each name.
    MATCH_INTENTIONS: GET "/v1/connect/intentions/match" () -> BTreeMap<String, Vec<IntentionEntry>>, [
        text("by", "Required. `source` or `destination`."),
        text("name", "Required. A service name. It can be repeated up to 32 times."),
        flag("all-ports", "A destination without a port gets its ports' intentions unchanged, instead of only their denials."),
        INDEX,
        WAIT,
    ];
    /// Returns whether the intentions allow a connection.
    CHECK_INTENTION: GET "/v1/connect/intentions/check" () -> CheckResponse,
        [SOURCE, DESTINATION, text("source-type", "`consul`, the only type.")];
    /// Explains the decision for a connection or an HTTP request.
    EXPLAIN_INTENTION: GET "/v1/carrack/intention/explain" () -> ExplainResponse, [
        SOURCE,
        DESTINATION,
        PATH,
        METHOD,
        HEADER,
        INDEX,
        WAIT,
    ];
    /// Returns the intention between a source and a destination.
    READ_INTENTION: GET "/v1/connect/intentions/exact" () -> IntentionEntry, [SOURCE, DESTINATION, INDEX, WAIT];
    /// Creates or replaces the intention between a source and a destination.
    WRITE_INTENTION: PUT "/v1/connect/intentions/exact" (IntentionRequest) -> bool, [
        SOURCE,
        DESTINATION,
        flag("keep-id", "An intention from the ID-based API keeps its `ID` and its `Meta`."),
        FORCE,
    ];
    /// Deletes the intention between a source and a destination.
    DELETE_INTENTION: DELETE "/v1/connect/intentions/exact" () -> bool, [SOURCE, DESTINATION];
    /// Returns an intention by its ID.
    READ_INTENTION_BY_ID: GET "/v1/connect/intentions/{id}" () -> IntentionEntry, BLOCKING;
    /// Replaces an intention by its ID.
    UPDATE_INTENTION_BY_ID: PUT "/v1/connect/intentions/{id}" (IntentionRequest) -> IntentionIdResponse, [FORCE];
    /// Deletes an intention by its ID.
    DELETE_INTENTION_BY_ID: DELETE "/v1/connect/intentions/{id}" () -> bool;

    /// Replaces all intentions of a destination.
    WRITE_CONFIG_ENTRY: PUT "/v1/config" (EntryDraft) -> bool, [CAS, FORCE];
    /// Lists the intentions, with one config entry per destination.
    LIST_CONFIG_ENTRIES: GET "/v1/config/service-intentions" () -> Vec<EntryDraft>, BLOCKING;
    /// Returns the intentions of a destination.
    READ_CONFIG_ENTRY: GET "/v1/config/service-intentions/{name}" () -> EntryDraft, BLOCKING;
    /// Deletes the intentions of a destination.
    DELETE_CONFIG_ENTRY: DELETE "/v1/config/service-intentions/{name}" () -> EntryDeletion, [CAS];

    /// Decides whether a connection is allowed, from the receiving node's memory.
    AUTHORIZE_CONNECTION: POST "/v1/agent/connect/authorize" (ConnectionRequest) -> AuthorizeResponse;
    /// Lists the observed traffic, and how the current intentions would decide it. carrack keeps at most 10,000 pairs
    /// of services, and drops a pair after 40 days without traffic.
    LIST_EDGES: GET "/v1/carrack/edges" () -> Vec<TrafficEdge>, [AS_ADMINISTRATOR, INDEX, WAIT];
    /// Returns the rates, success rates, latencies and failures of each pair. It needs `operator:read`. With `acl:write`
    /// in a namespace instead, it has only what that namespace's own proxies have reported.
    READ_LIVE_TRAFFIC: GET "/v1/carrack/edges/live" () -> LiveTraffic,
        [text("service", "Returns only the pairs of this service.")];
    /// Checks each step of a connection. A step that the token may not read is unknown.
    DIAGNOSE_CONNECTION: GET "/v1/carrack/diagnose" () -> Diagnosis, [
        text("source", "Required. The calling service."),
        DESTINATION,
        PATH,
        METHOD,
        HEADER,
        text("destination-dc", "The destination's datacenter. The default is the one in the source's upstream."),
        text("side", "Checks only the `source` or the `destination`. Servers send it to another datacenter."),
        text("other-side", "With `side`, the `Summary` of the other side, as JSON."),
    ];
    /// Lists the traffic that strict mode would refuse in each Kubernetes namespace with transparent pods, and the
    /// commands that allow it.
    LIST_MTLS_STATUSES: GET "/v1/carrack/mtls" () -> Vec<MtlsStatus>, [
        text("kubernetes-namespace", "Returns only this Kubernetes namespace."),
        text("since", "Considers only the traffic of this period. The default is `24h`, and the maximum `192h`."),
    ];
}
