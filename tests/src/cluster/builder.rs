//! The options with which a test forms a datacenter: flags, another binary, simulated networks and a primary.

use std::path::Path;

use serde_json::Value;

use super::Cluster;
use crate::{
    server::{Server, Start},
    wait,
    wan::Wan,
};

/// The names of the servers, in the order in which they join.
const NAMES: [&str; 5] = ["a", "b", "c", "d", "e"];

/// A datacenter that has not been formed yet. [`Cluster::builder`] creates it.
#[must_use = "no server starts until `form` is called"]
pub struct ClusterBuilder<'a> {
    size: usize,
    flags: Vec<String>,
    program: Option<&'a Path>,
    wan: Option<Wan>,
    links: Option<Wan>,
    /// For a secondary, its own name and its primary.
    secondary: Option<(&'a str, &'a Cluster)>,
}

impl<'a> ClusterBuilder<'a> {
    pub(super) fn new(size: usize) -> Self {
        Self { size, flags: Vec::new(), program: None, wan: None, links: None, secondary: None }
    }

    /// Adds flags for each server.
    pub fn flags(mut self, flags: &[&str]) -> Self {
        self.flags.extend(flags.iter().map(|flag| (*flag).to_owned()));
        self
    }

    /// Runs `program` instead of the build under test.
    pub fn program(self, program: &'a Path) -> Self {
        Self { program: Some(program), ..self }
    }

    /// Makes other datacenters reach this one over `wan`.
    pub fn wan(self, wan: &Wan) -> Self {
        Self { wan: Some(wan.clone()), ..self }
    }

    /// Connects the servers to each other through `links`, with the default Raft timing.
    pub fn links(self, links: &Wan) -> Self {
        Self { links: Some(links.clone()), ..self }
    }

    /// Makes this the secondary datacenter `datacenter`, on the WAN of `primary`.
    pub fn secondary(self, datacenter: &'a str, primary: &'a Cluster) -> Self {
        let builder = self.flags(&["--datacenter", datacenter]);
        Self { wan: primary.wan.clone(), secondary: Some((datacenter, primary)), ..builder }
    }

    /// Forms the datacenter, and waits until all of its servers can issue certificates.
    ///
    /// # Panics
    /// Panics if the cluster does not form in time.
    #[track_caller]
    pub fn form(self) -> Cluster {
        let Self { size, flags, program, wan, links, secondary } = self;
        let federation_token = secondary.map(|(datacenter, primary)| primary.federation_token(datacenter));

        let directory = tempfile::tempdir().expect("failed to create a temporary directory");
        let mut first = Server::new(NAMES[0], directory.path());
        first.program = program.map(Path::to_owned);
        first.advertised_wan = wan.as_ref().map(|wan| wan.proxy_for(first.wan));
        first.advertised_raft_and_grpc =
            links.as_ref().map(|links| (links.proxy_for(first.raft), links.proxy_for(first.grpc)));
        first.has_default_timing = links.is_some();

        first.flags = flags.clone();
        if !flags.iter().any(|flag| flag == "--recovery-recipient") {
            first.flags.push("--without-recovery".into());
        }
        first.start(federation_token.as_deref().map_or(Start::Bootstrap, Start::BootstrapSecondary));
        first.flags = flags;
        first.wait_until_ready();

        let token = match secondary {
            Some((_, primary)) => primary.token.clone(),
            None => bootstrap_acl(&first),
        };
        let mut cluster = Cluster { servers: vec![first], token, join_tokens: Vec::new(), wan, links, directory };
        cluster.wait_until_known(&cluster.token);

        for name in &NAMES[1..size] {
            cluster.add(name);
        }
        cluster.wait_until_all_issue();
        cluster
    }
}

#[track_caller]
fn bootstrap_acl(server: &Server) -> String {
    let output = wait::until("the ACL bootstrap", || {
        server.carrack("", &["acl", "bootstrap", "--format", "json"]).output_or_reason()
    });

    let output: Value = serde_json::from_str(&output).expect("the `acl bootstrap` output is not JSON");
    output["SecretID"].as_str().expect("the bootstrap token has no `SecretID`").to_owned()
}
