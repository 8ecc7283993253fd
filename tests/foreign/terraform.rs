//! OpenTofu with Terraform's `consul` provider, from a filesystem mirror.

use std::{fs, net::SocketAddr, process::Command};

use carrack_tests::{cluster::Cluster, platform::Platform, program};
use tempfile::TempDir;

use crate::consul_import::Consul;

const GUIDE: &str = include_str!("../../docs/guides/terraform.md");

/// A working directory with the example from the guide.
struct Workspace {
    directory: TempDir,
    address: SocketAddr,
    token: String,
}

impl Workspace {
    fn new(address: SocketAddr, token: &str) -> Self {
        let workspace =
            Self { directory: TempDir::new().expect("failed to create a directory"), address, token: token.into() };
        let mirror = program::install("terraform-provider-consul=2.23.0")
            .expect("failed to install Terraform's consul provider")
            .join("plugins");
        workspace
            .write("tofurc", &format!("provider_installation {{\n  filesystem_mirror {{ path = {mirror:?} }}\n}}\n"));

        let example = GUIDE.split("```hcl\n").nth(1).and_then(|rest| rest.split("```").next());
        workspace.write("main.tf", example.expect("the Terraform guide has no HCL example"));
        workspace.run("init");
        workspace
    }

    fn write(&self, name: &str, content: &str) {
        fs::write(self.directory.path().join(name), content).expect("failed to write a test file");
    }

    #[track_caller]
    fn run(&self, line: &str) -> String {
        let mut tofu = Command::new(program::find("tofu", "opentofu=1.11.5").expect("failed to install OpenTofu"));
        tofu.env_clear().current_dir(&self.directory).env("HOME", self.directory.path()).args(line.split(' '));
        tofu.envs([("TF_CLI_CONFIG_FILE", "tofurc"), ("TF_CLI_ARGS", "-no-color"), ("CHECKPOINT_DISABLE", "1")]);
        tofu.env("CONSUL_HTTP_ADDR", self.address.to_string()).env("CONSUL_HTTP_TOKEN", &self.token);

        let result = tofu.output().expect("failed to run OpenTofu");
        let [output, errors] = [&result.stdout, &result.stderr].map(|bytes| String::from_utf8_lossy(bytes));
        assert!(result.status.success(), "tofu {line}:\n{output}\n{errors}");
        output.into()
    }
}

#[test]
fn every_supported_resource_is_applied_changed_and_destroyed_with_empty_plans() {
    let cluster = Cluster::form(1);
    cluster.carrack(&["acl", "token-secrets", "enable"]).expect_output();
    let workspace = Workspace::new(cluster.any().http, &cluster.token);
    workspace.write("resources.tf", include_str!("terraform.tf"));
    workspace.write("key.pem", &Platform::new().public_key);

    for revision in [1, 2] {
        workspace.write("terraform.tfvars", &format!("revision = {revision}\n"));
        workspace.run("apply -auto-approve");
        workspace.run("plan -detailed-exitcode");
    }
    let web = cluster.any().client().with_token(&workspace.run("output -raw web_token"));
    web.read("/v1/agent/connect/ca/leaf/web").unwrap();

    workspace.run("destroy -auto-approve");
    let operator = cluster.client();
    for (list, built_in) in
        [("acl/tokens", 2), ("acl/policies", 1), ("acl/roles", 0), ("acl/auth-methods", 0), ("connect/intentions", 0)]
    {
        assert_eq!(operator.read(&format!("/v1/{list}")).unwrap().as_array().unwrap().len(), built_in, "{list}");
    }
}

#[test]
fn the_state_from_consul_stays_valid_after_an_import() {
    let consul = Consul::start(serde_json::json!({}));
    let workspace = Workspace::new(consul.address, consul.client.token().unwrap());
    workspace.run("apply -auto-approve");

    let cluster = consul.form_carrack(1);
    cluster.carrack(&["acl", "token-secrets", "enable"]).expect_output();
    consul.import_snapshot(&cluster, &[]).expect_output();
    drop(consul);

    assert!(
        Workspace { address: cluster.any().http, ..workspace }.run("plan -detailed-exitcode").contains("No changes")
    );
}
