//! The CLI of each release runs everyday commands against the servers of the other one.

use std::{fs, path::Path};

use carrack_tests::{
    agent::Agent,
    binary,
    cluster::Cluster,
    command::{Carrack, expect_failure},
    released, wait,
};

use super::install;

/// Commands that succeed in this order, each with a phrase of its output.
const COMMANDS: [(&str, &str); 38] = [
    ("status", "dc1"),
    ("members list", "leader"),
    ("upgrade status", "6; "),
    ("token join --node b --format json", "Token"),
    ("token agent --node n2 --format json", "Token"),
    ("agent list", "n1"),
    ("agent settings set log.level=debug --yes --format json", "debug"),
    ("agent settings show n1", "debug"),
    ("namespace create team", "team"),
    ("namespace list", "team"),
    ("acl policy create --name reader --rules @rules.hcl", "reader"),
    ("acl role create --name developer --policy reader", "developer"),
    ("acl token create --role developer --description deployment", "deployment"),
    ("acl token list", "deployment"),
    ("intention create --allow api web", "api"),
    ("intention create --deny batch web:9090", "web:9090"),
    ("intention list", "web:9090"),
    ("intention check api web", "allowed"),
    ("intention explain api web", "api => web"),
    ("intention delete batch web:9090", "web:9090"),
    ("service names web --dns web.internal", "web.internal"),
    ("service list --format json", "["),
    ("leaf get web --out web", "web"),
    ("ca inspect web/web.pem", "web.internal"),
    ("leaf list --service web", "web"),
    ("jwt get web --audience test", "ey"),
    ("ca roots --pem", "BEGIN CERTIFICATE"),
    ("ca rotate --watch", "root"),
    ("ca status", "active"),
    ("bundle show", "keys"),
    ("federation token --datacenter dc2 --format json", "Token"),
    ("federation list", "dc1"),
    ("snapshot save dc1.backup", "dc1.backup"),
    ("snapshot inspect dc1.backup", "dc1"),
    ("issuance export", "svc/web"),
    ("audit list", "intention"),
    ("audit verify", "intact"),
    // This comes last, because the previous release cannot verify a backup from a higher level.
    ("upgrade finish", "no upgrade is in progress"),
];

/// Commands that the server refuses, each with a phrase of its error.
const REFUSED_COMMANDS: [(&str, &str); 3] = [
    ("acl policy read missing", "missing"),
    ("acl role create --name developer", "already exists"),
    ("intention list --token 00000000-0000-0000-0000-00000000000f", "token"),
];

#[test]
#[ignore = "run by .ci/full upgrade"]
fn the_previous_releases_cli_manages_upgraded_servers() {
    let released = released::carrack();
    let mut cluster = Cluster::builder(1).program(&released).form();
    install(cluster.server("a"), None);

    run_commands(&released, &cluster);
}

#[test]
#[ignore = "run by .ci/full upgrade"]
fn this_cli_manages_servers_of_the_previous_release() {
    run_commands(binary::carrack(), &Cluster::builder(1).program(&released::carrack()).form());
}

fn run_commands(program: &Path, cluster: &Cluster) {
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let _agent = Agent::join(cluster, "n1", directory.path());
    fs::write(directory.path().join("rules.hcl"), "service_prefix \"\" { policy = \"read\" }")
        .expect("failed to write the rules");

    let run = |line: &str| {
        Carrack::of(program, line.split(' '))
            .env("CARRACK_HTTP_ADDR", format!("http://{}", cluster.any().http))
            .env("CARRACK_TOKEN", &cluster.token)
            .directory(directory.path())
            .run()
    };
    wait::until("a published JWT-SVID key", || run("jwt get web --audience test").output_or_reason());

    for (line, phrase) in COMMANDS {
        let result = run(line);
        let has_phrase = result.output.contains(phrase) || result.errors.contains(phrase);
        assert!(result.code == Some(0) && has_phrase, "expected `{phrase}`: {result:?}");
    }

    for (line, phrase) in REFUSED_COMMANDS {
        expect_failure(&run(line), phrase);
    }
}
