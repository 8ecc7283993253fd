//! Sidecar injection for Kubernetes pods. The crate performs no I/O.
//!
//! Start at [`patch_pod`]. `pod` and `annotations` parse the input, `ports` and `readiness` find the application's
//! listener and health check, and `sidecars` and `application` build the patch. [`manifest`] applies it to files, and
//! [`admission`] returns it to the API server.

pub mod admission;
mod annotations;
mod application;
mod error;
mod field;
mod injection;
pub mod manifest;
mod pod;
mod ports;
mod readiness;
mod resources;
mod service_name;
mod settings;
mod sidecars;
#[cfg(test)]
mod tests;

use serde_json::Value;

use self::{annotations::Annotations, field::Field, pod::Pod, readiness::HealthCheck, sidecars::Sidecars};
pub use self::{
    error::{InjectError, PortOwner},
    injection::{AddOperation, Injection},
    settings::{
        DEFAULT_AUTH_METHOD, DEFAULT_SERVER_URL, DEFAULT_SERVICE_NAME, DEFAULT_TOKEN_AUDIENCE, SettingProblem,
        Settings, SettingsError, SettingsInput,
    },
};

/// Returns the patch that adds the sidecars to a pod or a pod template. Returns `None` if the pod does not request
/// injection, or is already injected.
pub fn patch_pod(pod: &Value, settings: &Settings) -> Result<Option<Injection>, InjectError> {
    let root = Field::root(pod);
    let annotation_map = root.member("metadata").member("annotations");
    if !annotations::requests_injection(&annotation_map)? {
        return Ok(None);
    }

    let annotations = Annotations::parse(&annotation_map, settings)?;
    let pod = Pod::parse(&root)?;
    sidecars::check_compatibility(&pod)?;

    let mut injection = Injection::default();
    let service_port = ports::select_service_port(&pod, annotations.port.as_ref(), &mut injection)?;
    let health = service_port.map(|port| HealthCheck::new(&pod, port, &annotations, &mut injection));
    ports::check_collisions(&pod.containers, service_port, &annotations.upstreams)?;
    ports::warn_about_privileged_ports(&pod, &annotations.upstreams, &mut injection)?;

    // Inserting the sidecars shifts the indexes of the pod's init containers, so those are patched first.
    application::connect_containers(&pod, &annotations.upstreams, &mut injection)?;
    if let Some(port) = service_port {
        application::delay_termination(&pod, port.container, &mut injection)?;
    }

    Sidecars { settings, pod: &pod, annotations: &annotations, service_port, health }.add_to(&mut injection);
    annotations::mark_injected(&annotation_map, settings, &mut injection);
    annotations::warn_about_unsupported(&annotation_map, &mut injection);
    annotations::record_warnings(&annotation_map, &mut injection);

    Ok(Some(injection))
}

/// Returns the patch for the containers that another webhook has added to an injected pod. Problems are only warnings,
/// because the pod works without that patch.
fn patch_late_containers(pod: &Value, settings: &Settings) -> Injection {
    let root = Field::root(pod);
    let annotation_map = root.member("metadata").member("annotations");

    let mut injection = Injection::default();
    let connected = Annotations::parse(&annotation_map, settings).and_then(|annotations| {
        application::connect_late_containers(&Pod::parse(&root)?, &annotations.upstreams, &mut injection)
    });
    if let Err(error) = connected {
        injection.warn(format!("a container that another webhook has added may be unable to use the mesh: {error}"));
    }

    annotations::record_warnings(&annotation_map, &mut injection);
    injection
}
