//! Keeps the last state of a pod agent's pod across restarts.
//!
//! A proxy without a state uses its own check. If both sidecars restarted during an outage of the API server, a replica
//! would then get its primary's clients.

use std::{io, sync::Arc};

use carrack_authority::id::FeatureLevel;
use carrack_base::log;
use carrack_ports::Files;
use carrack_proto::{
    catalog::PodState,
    stored::{self, Kind, Schema},
};
use serde::{Deserialize, Serialize};

use crate::state_cache::OwnPod;

pub(crate) const FILE: &str = "pod-state";

#[derive(Serialize, Deserialize)]
struct StoredPodState {
    is_ready: bool,
    is_selected: bool,
    service: Option<String>,
    pod_version: u64,
    services_version: u64,
}

/// The file with the pod's last state.
pub struct PodStateFile(pub(crate) Arc<dyn Files>);

impl PodStateFile {
    /// Gives the agent the state from its previous run. A server's next update replaces it.
    pub fn restore(&self, pod: &OwnPod) {
        match self.read() {
            Ok(Some(state)) => pod.update(state),
            Ok(None) => {}
            Err(error) => log::warn!(%error, "cannot read the pod's last state"),
        }
    }

    /// Saves each new state, until the future is dropped.
    pub async fn save_changes(&self, pod: &OwnPod) {
        let mut states = pod.states();

        while states.changed().await.is_ok() {
            let Some(state) = states.borrow_and_update().clone() else { continue };
            if let Err(error) = self.save(state) {
                log::warn!(%error, "cannot save the pod's state for the next start");
            }
        }
    }

    fn read(&self) -> io::Result<Option<PodState>> {
        let Some(bytes) = self.0.read(FILE)? else { return Ok(None) };
        let StoredPodState { is_ready, is_selected, service, pod_version, services_version } =
            stored::decode(Kind::PodState, &bytes).map_err(io::Error::other)?;

        Ok(Some(PodState { is_ready, is_selected, service, pod_version, services_version }))
    }

    fn save(&self, state: PodState) -> io::Result<()> {
        let PodState { is_ready, is_selected, service, pod_version, services_version } = state;
        let state = StoredPodState { is_ready, is_selected, service, pod_version, services_version };

        let bytes = stored::encode(Kind::PodState, Schema::for_level(FeatureLevel::OLDEST), &state);
        self.0.replace(FILE, &bytes.map_err(io::Error::other)?)
    }
}
