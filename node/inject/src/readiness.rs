//! Decides how the proxy checks the application. It follows the pod's readiness, and has its own check for the time
//! when the servers have not reported that.

use percent_encoding::{AsciiSet, CONTROLS};
use serde_json::Value;

use crate::{
    Injection,
    annotations::Annotations,
    pod::{Container, Pod},
    ports::ServicePort,
};

/// The limit of `carrack proxy --check`.
pub(crate) const URL_BYTES_MAX: usize = 2048;
/// The ASCII characters that a path or query must escape, apart from `#` and `%`.
const ESCAPED: &AsciiSet =
    &CONTROLS.add(b' ').add(b'"').add(b'<').add(b'>').add(b'\\').add(b'^').add(b'`').add(b'{').add(b'|').add(b'}');

pub(crate) struct HealthCheck {
    /// `None` means a TCP check of the service's port.
    pub(crate) http: Option<HttpCheck>,
    /// The value of `carrack proxy --follow-pod`, unless the pod has opted out.
    pub(crate) follow_pod: Option<&'static str>,
}

/// An HTTP check that requests the same resource as the kubelet.
pub(crate) struct HttpCheck {
    url: String,
}

/// The reason why the proxy cannot run a probe.
#[derive(Debug, thiserror::Error)]
enum UnsupportedProbe {
    #[error("is not an httpGet probe")]
    NotHttp,
    #[error("uses HTTPS")]
    Https,
    #[error("sets headers")]
    Headers,
    #[error("sets a host")]
    Host,
    #[error("has an unknown port")]
    UnknownPort,
    #[error("has a URL of more than {URL_BYTES_MAX} bytes")]
    TooLong,
}

impl HealthCheck {
    pub(crate) fn new(
        pod: &Pod<'_>,
        port: ServicePort<'_>,
        annotations: &Annotations,
        injection: &mut Injection,
    ) -> Self {
        let converted = HttpCheck::from_readiness_probe(port);

        if annotations.has_own_health_check {
            if let Err(reason) = &converted {
                injection.warn(format!(
                    "the readiness probe of the container `{}` {reason}, so the mesh checks only that port {} accepts \
                     connections",
                    port.container.name, port.number
                ));
            }
            return Self { http: converted.unwrap_or_default(), follow_pod: None };
        }

        // The proxy's check may stand in for the first readiness only if it tests everything that the kubelet does.
        let is_equivalent = converted.is_ok() && !has_other_conditions(pod, port.container);
        let follow_pod = if is_equivalent { "once-ready" } else { "always" };
        Self { http: converted.unwrap_or_default(), follow_pod: Some(follow_pod) }
    }
}

/// Returns whether the pod's readiness depends on more than the serving container's readiness probe.
fn has_other_conditions(pod: &Pod<'_>, serving: &Container<'_>) -> bool {
    let has_gates = pod.spec.value["readinessGates"].as_array().is_some_and(|gates| !gates.is_empty());

    let has_other_probe = pod.running_containers().any(|container| {
        let has_probe = |kind: &str| !container.field.value[kind].is_null();
        let is_serving = container.field.pointer == serving.field.pointer;
        has_probe("startupProbe") || (has_probe("readinessProbe") && !is_serving)
    });
    has_gates || has_other_probe
}

impl HttpCheck {
    /// Returns `None` if the proxy's default, a TCP check of the service's port, does what the probe does.
    fn from_readiness_probe(port: ServicePort<'_>) -> Result<Option<Self>, UnsupportedProbe> {
        let ServicePort { number, container } = port;
        let probe = &container.field.value["readinessProbe"];
        if probe.is_null() || container.probe_port(&probe["tcpSocket"]) == Some(number) {
            return Ok(None);
        }

        Self::from_action(&probe["httpGet"], container).map(Some)
    }

    fn from_action(action: &Value, container: &Container<'_>) -> Result<Self, UnsupportedProbe> {
        let text = |key: &str| action[key].as_str().unwrap_or_default();
        let path = text("path");
        let has_host_in_path = ["//", "http://", "https://"].iter().any(|prefix| path.starts_with(prefix));

        if !action.is_object() {
            return Err(UnsupportedProbe::NotHttp);
        }
        if text("scheme").eq_ignore_ascii_case("HTTPS") {
            return Err(UnsupportedProbe::Https);
        }
        if action["httpHeaders"].as_array().is_some_and(|headers| !headers.is_empty()) {
            return Err(UnsupportedProbe::Headers);
        }
        // The kubelet connects from the node, so even a loopback host is outside of the pod.
        if !text("host").is_empty() || has_host_in_path {
            return Err(UnsupportedProbe::Host);
        }

        let port = container.probe_port(action).ok_or(UnsupportedProbe::UnknownPort)?;
        let relative_path = path.strip_prefix('/').unwrap_or(path);
        let url = format!("http://localhost:{port}/{}", percent_encode(relative_path));
        if url.len() > URL_BYTES_MAX {
            return Err(UnsupportedProbe::TooLong);
        }

        Ok(Self { url })
    }

    /// Returns the URL as a container argument. The kubelet expands `$(NAME)` in arguments, but not in a probe's path.
    pub(crate) fn to_argument(&self) -> String {
        self.url.replace('$', "$$")
    }
}

/// Encodes a path and query, keeps its valid escapes, and drops its fragment. Stops after [`URL_BYTES_MAX`] bytes.
pub(crate) fn percent_encode(path: &str) -> String {
    let path = path.split_once('#').map_or(path, |(before, _)| before);
    let bytes = &path.as_bytes()[..path.len().min(URL_BYTES_MAX)];
    let escaped = percent_encoding::percent_encode(bytes, ESCAPED).to_string();

    // A `%` that does not start an escape stands for itself.
    let mut parts = escaped.split('%');
    let mut encoded = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let is_escape =
            matches!(part.as_bytes(), [high, low, ..] if high.is_ascii_hexdigit() && low.is_ascii_hexdigit());
        encoded.extend([if is_escape { "%" } else { "%25" }, part]);
    }

    encoded
}
