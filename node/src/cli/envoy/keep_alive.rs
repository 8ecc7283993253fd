//! Moves HTTP clients that reuse their connections. A client's sidecar selects an instance only for a new connection,
//! so the instance's Envoy signals the client to reconnect, with `Connection: close` or `GOAWAY`.

use std::time::Duration;

use serde_json::{Value, json};

use super::{extension, protobuf_duration};

/// A gRPC client gets `grpc-status: 14` instead of status 503. The agent sets `x-carrack-reconnect` if it rejects the
/// client's certificate. Envoy has the call since version 1.37.
const CLOSE_AFTER_503: &str = r#"function envoy_on_response(response)
  local headers = response:headers()
  local is_unavailable = headers:get(":status") == "503" or headers:get("grpc-status") == "14"
  if not is_unavailable and headers:get("x-carrack-reconnect") == nil then
    return
  end

  local stream = response:streamInfo()
  if stream.drainConnectionUponCompletion ~= nil then
    stream:drainConnectionUponCompletion()
  end
end
"#;

/// Builds the filter that closes a connection after status 503. It must be the first filter, to see the responses of
/// all others.
pub(super) fn close_after_503_filter() -> Value {
    // An Envoy that was built without Lua can skip an optional filter, but can only parse it as a `TypedStruct`.
    let settings = json!({
        "type_url": "type.googleapis.com/envoy.extensions.filters.http.lua.v3.Lua",
        "value": { "default_source_code": { "inline_string": CLOSE_AFTER_503 } },
    });

    let mut filter = extension("envoy.filters.http.lua", "xds.type.v3.TypedStruct", settings);
    filter["is_optional"] = true.into();
    filter
}

/// Configures the HTTP connection manager to close the connections that are older than `age`.
pub(super) fn limit_connection_age(manager: &mut Value, age: Duration) {
    manager["common_http_protocol_options"] = json!({ "max_connection_duration": protobuf_duration(age) });
    // Otherwise Envoy closes an idle HTTP/1 connection without notice, and loses a request that is on its way.
    manager["http1_safe_max_connection_duration"] = true.into();
}
