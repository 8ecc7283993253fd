//! Every command in clap's command tree has a namespace class, and treats `--namespace` as its class specifies.

use std::collections::BTreeSet;

use clap::CommandFactory as _;

use super::*;

/// One valid command line per row, as `command: arguments`. `FILE` is a readable file, `CSR` a CSR, and `DIR` a
/// directory.
const DATACENTER_WIDE: &[&str] = &[
    "dev: --data-dir FILE",
    "server: --config FILE",
    "agent: --config FILE",
    "gateway: --routes FILE --validate",
    "agent remove: n1",
    "agent settings set: log.level=warn",
    "agent settings unset: log.level",
    "members remove: s1",
    "members transfer-leader",
    "members disable-join-secret",
    "config init: --out DIR",
    "config create-secret: NAME",
    "token join: --node s1",
    "token agent: --node n1",
    "token delete: 1",
    "upgrade finish",
    "snapshot restore: FILE",
    "import consul: --snapshot FILE",
    "import finish",
    "acl token-secrets enable",
    "acl token-secrets disable",
    "snapshot recover: FILE --recovery-key FILE",
    "federation promote",
    "ca dismiss: --datacenter dc2",
    "ca dismiss-lost-servers",
    "ca confirm-mesh: istio",
    "ca crl-subscribers: --remove a",
    "ca recovery-key: age1invalid",
    "ca restore-key: --snapshot FILE --recovery-key FILE",
    "clock set-back",
    "federation token: --datacenter dc2",
    "federation remove: dc2",
    "federation switchover: --abandon",
    "federation forbid-promotion: dc2",
    "federation allow-promotion: dc2",
    "ca config: LeafCertTTL=24h",
    "ca csr: --out DIR",
    "ca import: FILE",
    "ca halt",
    "ca unhalt",
    "ca rotate",
    "ca pause",
    "ca resume",
    "ca rollback",
    "ca taint: --root aa",
    "ca withdraw: --issuer aa",
    "ca schedule: off",
    "ca revoke: --issuer aa",
    "jwt revoke: 1",
    "bundle set: example.org FILE",
    "bundle federate: example.org https://example.org/bundle",
    "bundle delete: example.org",
    "acl bootstrap",
    "acl offboard: alice",
    "acl auth-method create: --name ci",
    "acl auth-method delete: ci",
    "acl auth-method update: ci",
];
const SHARED: &[&str] = &[
    "agent list",
    "agent settings show",
    "audit list",
    "audit verify",
    "status",
    "members list",
    "token list",
    "upgrade status",
    "snapshot save: DIR",
    "snapshot inspect: FILE",
    "snapshot restore: FILE --plan",
    "acl token-secrets status",
    "ca recovery-key",
    "clock status",
    "federation list",
    "federation show",
    "ca roots",
    "ca config",
    "ca config: LeafCertTTL=24h --plan",
    "ca export: --out DIR",
    "ca inspect",
    "ca status",
    "ca revoked",
    "ca crl",
    "ca crl-subscribers",
    "leaf revoked",
    "jwt keys",
    "bundle show",
    "bundle list",
    "acl auth-method read: ci",
    "acl auth-method list",
    "acl binding-rule test: --method ci --attributes a=b",
    "namespace create: other",
    "namespace read: other",
    "namespace update: other --description text",
    "namespace list",
    "namespace delegate: other",
    "namespace delete: other",
    "logout",
    "ui",
    "version",
    "completion: bash",
    "inject: --image carrack FILE",
    "redirect: --network 10.0.0.0/8",
    "mtls status",
    "man-pages: --out DIR",
    "config validate",
    "config show",
];
/// Scoped commands that send the namespace to the server, or print it.
const SCOPED: &[&str] = &[
    "leaf get: web --out DIR",
    "leaf list",
    "service list",
    "service names",
    "acme credential create: web",
    "acme credential list",
    "acme credential delete: 1",
    "jwt get: web --audience db",
    "sign: --csr CSR",
    "acl token create",
    "acl token read: 1",
    "acl token update: 1 --description text",
    "acl token clone: 1",
    "acl token take-over: 1",
    "acl token list",
    "acl token delete: 1",
    "acl policy create: --name p --rules-file FILE",
    "acl policy read: p",
    "acl policy update: p --description text",
    "acl policy list",
    "acl policy delete: p",
    "acl role create: --name r",
    "acl role read: r",
    "acl role update: r --description text",
    "acl role list",
    "acl role delete: r",
    "acl binding-rule create: --method ci --bind-type service --bind-name web",
    "acl binding-rule update: 1 --bind-name web",
    "login: --method ci --bearer-token-file FILE",
    "intention create: --allow api web",
    "intention check: api web",
    "intention match: web",
    "intention list",
    "intention delete: api web",
    "intention apply: FILE",
    "intention explain: api web",
    "intention suggest",
    "edges",
    "diagnose: api web",
    "envoy bootstrap: web",
];
/// Scoped commands that apply the namespace themselves. Each has its own test in `namespaces.rs`, here or in the
/// integration tests.
const SCOPED_LOCALLY: &[&str] = &[
    "agent cache",
    "ca status: --probe web@localhost:1,api@localhost:1",
    "leaf revoke: 01",
    "acl binding-rule list",
    "acl binding-rule delete: 1",
    "proxy",
    "issuance export",
];
/// These do not exit, so only their refusal is tested. Their rows have unusable arguments in case the refusal is
/// missing.
const DAEMONS: [&str; 3] = ["dev", "server", "agent"];

/// Returns at least one row for every command.
pub(super) fn all_rows() -> impl Iterator<Item = &'static str> {
    [DATACENTER_WIDE, SHARED, SCOPED, SCOPED_LOCALLY].into_iter().flatten().copied()
}

pub(super) fn path(row: &str) -> &str {
    row.split_once(':').map_or(row, |(path, _)| path)
}

fn words(row: &str) -> Vec<&str> {
    let (path, arguments) = row.split_once(':').unwrap_or((row, ""));
    path.split_whitespace().chain(arguments.split_whitespace()).collect()
}

fn runnable_commands(command: &clap::Command, prefix: &str, found: &mut BTreeSet<String>) {
    for inner in command.get_subcommands() {
        let path = format!("{prefix}{}", inner.get_name());
        runnable_commands(inner, &format!("{path} "), found);
        if !inner.is_subcommand_required_set() {
            found.insert(path);
        }
    }
}

/// Runs a row, and returns the exit code, the output and the standard error.
pub(super) fn run_row(
    server: &Canned,
    row: &str,
    flags: &[&str],
    variables: &[(&str, &str)],
) -> (ExitCode, String, String) {
    let directory = tempfile::tempdir().expect("a directory");
    let temp_path = |name: &str| directory.path().join(name).display().to_string();
    let file = temp_path("file");
    let csr = temp_path("csr");
    let out = temp_path("out");
    std::fs::write(&file, r#"{"Name": "web"}"#).expect("the file is written");
    let request = "-----BEGIN CERTIFICATE REQUEST-----\nAAAA\n-----END CERTIFICATE REQUEST-----\n";
    std::fs::write(&csr, request).expect("the CSR is written");

    let mut arguments = words(row);
    for word in &mut arguments {
        *word = match *word {
            "FILE" => &file,
            "CSR" => &csr,
            "DIR" => &out,
            other => other,
        };
    }
    server.run_with(variables, &[flags, &arguments].concat())
}

#[test]
fn every_command_has_the_expected_namespace_class() {
    let mut commands = BTreeSet::new();
    runnable_commands(&Cli::command(), "", &mut commands);
    let classes = [
        (DATACENTER_WIDE, NamespaceClass::DatacenterWide),
        (SHARED, NamespaceClass::Shared),
        (SCOPED, NamespaceClass::Scoped),
        (SCOPED_LOCALLY, NamespaceClass::Scoped),
    ];
    let listed = classes.iter().flat_map(|(rows, _)| *rows).map(|row| path(row).to_owned());
    assert_eq!(listed.collect::<BTreeSet<_>>(), commands);

    for (rows, class) in classes {
        for row in rows {
            let cli = Cli::try_parse_from([vec!["carrack"], words(row)].concat());
            let cli = cli.unwrap_or_else(|error| panic!("{row}: {error}"));
            assert_eq!(crate::cli::access::namespace::class::for_command(&cli.command), class, "{row}");
        }
    }
}

#[test]
fn datacenter_wide_commands_refuse_the_namespace_flag() {
    let server = Canned::start(vec![]);
    for row in DATACENTER_WIDE {
        let (code, _, errors) = run_row(&server, row, &["--namespace", "team-a"], &[]);
        assert_eq!(code, ExitCode::from(2), "{row}: {errors}");
        assert!(errors.contains("--namespace cannot be used with this command"), "{row}: {errors}");
        assert_eq!(server.seen().len(), 0, "{row}");
    }
}

#[test]
fn datacenter_wide_commands_run_unchanged_with_a_namespace_variable() {
    let server = Canned::start(vec![]);
    for row in DATACENTER_WIDE.iter().filter(|row| !DAEMONS.contains(&path(row))) {
        let expected = (run_row(&server, row, &[], &[]).0, server.seen());
        for variable in ["CARRACK_NAMESPACE", "CONSUL_NAMESPACE"] {
            let (code, _, errors) = run_row(&server, row, &[], &[(variable, "team-a")]);
            assert_eq!((code, server.seen()), expected, "{row}");
            assert!(
                errors.starts_with(&format!("note: the environment variable {variable} has no effect")),
                "{row}: {errors}"
            );
        }

        for namespace in ["default", "*"] {
            let (code, _, errors) = run_row(&server, row, &["--namespace", namespace], &[("CONSUL_NAMESPACE", "a")]);
            assert_eq!((code, server.seen()), expected, "{row}");
            assert!(!errors.contains("has no effect"), "{row}: {errors}");
        }
        assert_eq!(server.namespaces(), [""; 0], "{row}");
    }
}

#[test]
fn shared_commands_run_unchanged_and_note_only_the_namespace_flag() {
    let server = Canned::start(vec![]);
    for row in SHARED {
        let expected = (run_row(&server, row, &[], &[]).0, server.seen());

        let (code, _, errors) = run_row(&server, row, &["--namespace", "team-a"], &[]);
        assert_eq!((code, server.seen()), expected, "{row}");
        assert!(errors.starts_with("note: --namespace has no effect"), "{row}: {errors}");

        let (code, _, errors) = run_row(&server, row, &[], &[("CARRACK_NAMESPACE", "team-a")]);
        assert_eq!((code, server.seen()), expected, "{row}");
        assert!(!errors.contains("has no effect"), "{row}: {errors}");
        assert_eq!(server.namespaces(), [""; 0], "{row}");
    }
}

#[test]
fn scoped_commands_pass_on_the_namespace_from_the_flag_and_the_variables() {
    let rule = json!({ "BindName": "team-a/old" }).to_string();
    let server = Canned::start(vec![("GET /v1/acl/binding-rule/1", 200, rule)]);

    for row in SCOPED {
        for (flags, variables) in [
            (&["--namespace", "team-a"][..], &[][..]),
            (&[], &[("CARRACK_NAMESPACE", "team-a")]),
            (&[], &[("CONSUL_NAMESPACE", "team-a")]),
        ] {
            let (_, output, errors) = run_row(&server, row, flags, variables);
            let sent = format!("{:?} {:?} {output}", server.namespaces(), server.seen());
            assert!(sent.contains("team-a") && !sent.contains("team-a/old"), "{row}: {sent} {errors}");
            assert!(!errors.contains("has no effect"), "{row}: {errors}");
        }
    }
}
