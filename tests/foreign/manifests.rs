//! Compares the input and the output of `carrack inject` through the real kubectl, without a cluster.

use std::{fs, process::Command};

use carrack_tests::{apiserver, binary, program};
use serde_json::{Deserializer, Value};

const VALUES: &str = include_str!("manifests.yaml");
const CONFIG_MAP: &str = "apiVersion: v1\nkind: ConfigMap\nmetadata: {name: web}\n";
const POD: &str = "\
apiVersion: v1
kind: Pod
metadata: {name: web, annotations: {consul.hashicorp.com/connect-inject: 'true'}}
spec: {containers: [{name: web, ports: [{containerPort: 8080}]}]}
";
const JSON: &str = r#"{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"web"},
"values":["no","0440","\/\ud83d\ude00\u2028",1E3,0.30000000000000004,9007199254740993,{"<<":{"on":null}}]}"#;

/// Runs `command` with a file of `manifest` as its last argument, and returns the output.
fn run_on_file(command: &mut Command, manifest: &str) -> String {
    let file = tempfile::NamedTempFile::new().expect("failed to create a temporary file");
    fs::write(&file, manifest).expect("failed to write the manifest");

    let output = command.arg(file.path()).output().expect("failed to start the program");
    assert!(output.status.success(), "{}\n{manifest}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("the output is not UTF-8")
}

fn inject(manifest: &str) -> String {
    run_on_file(Command::new(binary::carrack()).args(["inject", "--image", "carrack:1"]), manifest)
}

fn read_with_kubectl(manifest: &str) -> Vec<Value> {
    let mut kubectl = Command::new(program::find("kubectl", apiserver::CLIENT).expect("failed to install kubectl"));
    kubectl.env("KUBECONFIG", "/dev/null").args(["annotate", "--local", "absent-", "--output=json", "--filename"]);

    let output = run_on_file(&mut kubectl, manifest);
    Deserializer::from_str(&output).into_iter().map(|object| object.expect("kubectl printed invalid JSON")).collect()
}

#[test]
fn kubectl_reads_the_same_values_before_and_after_injection() {
    let yaml =
        format!("\u{feff}{CONFIG_MAP}{VALUES}---\n# empty\n---\n{POD}{}", VALUES.trim_end()).replace('\n', "\r\n");
    let before = read_with_kubectl(&yaml);
    let after = read_with_kubectl(&inject(&yaml));

    assert_eq!(after.len(), 2);
    assert_eq!(after[0], before[0]);
    assert_eq!(after[1]["values"], before[1]["values"]);
    assert_eq!(after[1]["spec"]["initContainers"][0]["name"], "carrack-agent");

    let json = JSON.repeat(2);
    assert_eq!(read_with_kubectl(&inject(&json)), read_with_kubectl(&json));
}
