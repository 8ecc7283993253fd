//! The contact of an agent with its servers, as `carrack agent cache` shows it.

use carrack_base::leaf_files::Troubles;
use tokio::time::Instant;

#[derive(Clone, Debug, Default)]
pub struct Heard {
    /// The time of the last contact.
    pub at: Option<Instant>,
    /// The connected server.
    pub server: Option<String>,
    /// Why no server is connected; while one is, the problem with the files that the agent keeps.
    pub trouble: Option<String>,
    /// The message of a server that no longer accepts this agent's key. Contact with any server clears it.
    pub removal: Option<String>,
}

impl Heard {
    /// Adds the problem with the files, unless no server is connected.
    pub(super) fn or_of_files(mut self, files: &Troubles) -> Self {
        if self.server.is_some() && self.trouble.is_none() {
            self.trouble = files.text();
        }
        self
    }
}
