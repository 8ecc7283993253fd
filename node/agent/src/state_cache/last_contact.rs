//! The status of an agent's connection to its servers, as shown by `carrack agent cache`.

use tokio::time::Instant;

#[derive(Clone, Debug, Default)]
pub struct LastContact {
    /// The time of the agent's last contact with a server.
    pub at: Option<Instant>,
    /// The connected server.
    pub server: Option<String>,
    /// The reason why no server is connected. While one is connected, a revocation that the servers have lost, or a
    /// problem with the certificate files that the agent writes.
    pub last_error: Option<String>,
    /// The error from a server that no longer accepts this agent's key. Contact with any server clears it.
    pub removal: Option<String>,
}

impl LastContact {
    /// Adds `problem` if a server is connected and no other error is set.
    pub(super) fn with_problem(mut self, problem: Option<String>) -> Self {
        if self.server.is_some() && self.last_error.is_none() {
            self.last_error = problem;
        }
        self
    }
}
