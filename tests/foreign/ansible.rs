//! Ansible's unmodified Consul modules (the `community.general` collection) are idempotent against carrack.

use carrack_tests::{cluster::Cluster, foreign::Python, openssl::expect_openssl};

#[test]
#[ignore = "run by .ci/full slow"]
fn ansible_writes_policies_roles_tokens_and_auth_methods_idempotently() {
    let python = Python::with_clients().expect("failed to install the third-party clients");
    let cluster = Cluster::form(1);
    let directory = tempfile::tempdir().expect("failed to create a temporary directory");
    let path = |name: &str| directory.path().join(name).display().to_string();

    expect_openssl(&["genpkey", "-algorithm", "ed25519", "-out", &path("platform.key")]);
    expect_openssl(&["pkey", "-in", &path("platform.key"), "-pubout", "-out", &path("platform.pub")]);
    let key = std::fs::read_to_string(path("platform.pub")).expect("failed to read a test file");
    std::fs::write(path("playbook.yml"), include_str!("ansible.yml")).expect("failed to write a test file");

    let variables = serde_json::json!({ "port": cluster.any().http.port(), "token": cluster.token, "key": key });
    let mut command = python.command();
    command.args(["-m", "ansible", "playbook", "--inventory", "localhost,", "--extra-vars", &variables.to_string()]);
    let output = command
        .arg(path("playbook.yml"))
        .current_dir(directory.path())
        .env("ANSIBLE_HOME", path("home"))
        .env("ANSIBLE_PYTHON_INTERPRETER", python.path())
        .env("LC_ALL", "C.UTF-8")
        .output()
        .expect("failed to run Python");

    let text = [output.stdout, output.stderr].map(|text| String::from_utf8_lossy(&text).into_owned()).concat();
    assert!(output.status.success(), "{text}");
}
