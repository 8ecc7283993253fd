//! The server CA's roots go to the Kubernetes clusters whose auth methods ask for them, and go there again when they change, or somebody has
//! changed them there.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

use carrack_authority::{WatchKey, root::Ca, spiffe::Name, x509::pem};
use carrack_outside::platform::kubernetes::{KUBERNETES, Kubernetes, settings::Settings};
use carrack_raft::AppliedState;
use futures::future::{BoxFuture, FutureExt};
use tokio::time::Instant;

use crate::server::task::{Runs, Step, StepError, Task};

/// How often the roots are sent again that have not changed.
const AGAIN: Duration = Duration::from_secs(600);
/// How long it rests between two looks.
const REST: Duration = Duration::from_secs(10);

/// The task's name in status.
pub const NAME: &str = "publish the server CA in Kubernetes";

/// What was sent to one namespace of one cluster, and when.
struct Sent {
    roots: String,
    at: Instant,
}

/// Keeps the ConfigMaps fresh.
pub struct PublishServerCaTask {
    kubernetes: Arc<Kubernetes>,
    sent: Mutex<BTreeMap<(Name, String), Sent>>,
}

impl PublishServerCaTask {
    pub fn new(kubernetes: Arc<Kubernetes>) -> Self {
        Self { kubernetes, sent: Mutex::default() }
    }

    fn is_due(&self, place: &(Name, String), roots: &str) -> bool {
        let sent = self.sent.lock().unwrap_or_else(PoisonError::into_inner);
        sent.get(place).is_none_or(|sent| sent.roots != roots || sent.at.elapsed() >= AGAIN)
    }
}

impl Task for PublishServerCaTask {
    fn name(&self) -> &'static str {
        NAME
    }

    fn runs(&self) -> Runs {
        Runs::OnLeader
    }

    fn watches(&self) -> &'static [WatchKey] {
        &[WatchKey::Roots(Ca::Server), WatchKey::Policies]
    }

    fn step(&self, observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move {
            let state = &observed.state;
            let roots: Vec<_> = state.roots(Ca::Server).bundle().iter().map(|it| it.made.certificate.clone()).collect();
            let roots = pem::encode_certificates(&roots);
            let mut troubles = Vec::new();
            for method in state.logins().methods().filter(|method| method.kind == KUBERNETES) {
                let settings = Settings::stored(&method.config)?;
                for namespace in &settings.server_ca_namespaces {
                    let place = (method.name.clone(), namespace.clone());
                    if !self.is_due(&place, &roots) {
                        continue;
                    }
                    match self.kubernetes.publish_server_ca(&method.name, &settings, namespace, &roots).await {
                        Ok(()) => {
                            let sent = Sent { roots: roots.clone(), at: Instant::now() };
                            self.sent.lock().unwrap_or_else(PoisonError::into_inner).insert(place, sent);
                        }
                        Err(trouble) => {
                            troubles.push(format!("auth method `{}`: {trouble}", method.name));
                            // The others of this cluster would fare alike, and each would take its time.
                            break;
                        }
                    }
                }
            }
            if troubles.is_empty() {
                return Ok(Step::Idle(REST));
            }
            Err(format!("pods may not find the server CA as it is now: {}", troubles.join("; ")).into())
        }
        .boxed()
    }
}
