//! Tests of manifests. `tests/foreign/manifests.rs` compares their meaning through the real kubectl.

use serde_json::{Value, json};

use super::*;
use crate::{SettingsInput, patch_pod};

const POD: &str = "\
apiVersion: v1
kind: Pod
metadata:
  name: web
  annotations:
    consul.hashicorp.com/connect-inject: \"true\"
spec:
  containers:
    - name: web
      ports:
        - containerPort: 8080
";

fn settings() -> Settings {
    SettingsInput { image: "carrack:1".into(), ..SettingsInput::default() }.try_into().unwrap()
}

/// Injects, and checks that a second injection changes nothing.
fn injected(text: &str) -> InjectedManifest {
    let manifest = inject(text, &settings()).unwrap();
    assert_eq!(inject(&manifest.yaml, &settings()).unwrap().yaml, manifest.yaml);
    manifest
}

fn objects(text: &str) -> Vec<Value> {
    let documents = documents::split(text).unwrap();
    let parsed = documents.iter().filter_map(|document| parse::parse(document, &mut MemoryBudget::default()).unwrap());
    parsed.map(|document| document.root.to_json()).collect()
}

fn template() -> Value {
    let pod = objects(POD).remove(0);
    json!({ "metadata": pod["metadata"], "spec": pod["spec"] })
}

fn patched(mut pod: Value) -> Value {
    patch_pod(&pod, &settings()).unwrap().unwrap().apply(&mut pod);
    pod
}

#[test]
fn every_built_in_workload_is_patched_also_in_lists() {
    let workloads = |pod: Value| {
        let spec = json!({ "template": pod });
        let mut workloads = vec![
            json!({ "apiVersion": "v1", "kind": "PodList", "items": [pod] }),
            json!({ "apiVersion": "v1", "kind": "PodTemplate", "template": pod }),
            json!({ "apiVersion": "v1", "kind": "ReplicationController", "spec": spec }),
            json!({ "apiVersion": "batch/v1", "kind": "Job", "spec": spec }),
            json!({ "apiVersion": "batch/v1", "kind": "CronJob", "spec": { "jobTemplate": { "spec": spec } } }),
        ];
        for kind in ["Deployment", "ReplicaSet", "StatefulSet", "DaemonSet"] {
            workloads.push(json!({ "apiVersion": "apps/v1", "kind": kind, "spec": spec }));
        }

        workloads.push(json!({ "apiVersion": "v1", "kind": "List", "items": workloads }));
        workloads
    };

    for separator in ["", "\n", "\n---\n"] {
        let documents: Vec<_> = workloads(template()).iter().map(Value::to_string).collect();
        let manifest = injected(&documents.join(separator));

        assert_eq!(objects(&manifest.yaml), workloads(patched(template())));
    }
}

#[test]
fn unpatched_documents_and_leading_comments_are_copied() {
    let service = "# Source: service.yaml\nkind:   Service # é\nspec: &spec {a: 0440, a: no}\n";

    let manifest =
        injected(&format!("---\n# empty\n--- # next\n{service}---\nnull\n---\n# Source: pod.yaml\n{POD}---"));

    let expected =
        format!("---\n{service}---\n# Source: pod.yaml\napiVersion: v1\nkind: Pod\nmetadata:\n  name: web\n");
    assert!(manifest.yaml.starts_with(&expected), "{}", manifest.yaml);
}

#[test]
fn scalars_keep_their_spelling_and_the_patch_sees_their_value() {
    for scalar in ["0440", "\"0440\"", "no", "\"no\"", "1e3", "~", "99999999999999999999", ".inf", "\"<<\""] {
        let entry = format!("\n{scalar}: {scalar}\n");
        assert!(injected(&format!("{POD}{entry}")).yaml.ends_with(&entry), "{scalar}");
    }

    for port in ["0x1F90", "017620", "8_080", "8.08e3", "!!int '8080'"] {
        assert_eq!(objects(&injected(&POD.replace("8080", port)).yaml), objects(&injected(POD).yaml), "{port}");
    }
}

#[test]
fn a_separator_may_follow_a_json_object_on_the_same_line() {
    for text in ["{\"a\": 1}---\nb: 2\n", "{\"a\": 1}\n  --- # comment\n{\"b\": 2} ---"] {
        assert_eq!(injected(text).yaml, "---\na: 1\n---\nb: 2\n", "{text}");
    }
}

#[test]
fn a_patch_does_not_reach_other_uses_of_an_anchor() {
    let manifest = injected(&format!("{}copy: *spec\n", POD.replace("spec:", "spec: &spec")));

    let pod = objects(&manifest.yaml).remove(0);
    assert_eq!(pod["spec"], patched(template())["spec"]);
    assert_eq!(pod["copy"], template()["spec"]);
}

#[test]
fn any_string_survives_as_a_key_and_as_a_value() {
    let parts =
        ["", "a", " ", "\n", "\t", "\r", ":", "#", "---", "\"", "\\", "\u{2028}", "\u{7f}", "\u{feff}", "\0", "é"];
    let pairs = parts.iter().flat_map(|first| parts.map(|second| format!("{first}{second}")));
    let texts = pairs.flat_map(|pair| [format!("a\n{pair}\nb"), pair]).chain(["k".repeat(2000)]);
    let object: Value = texts.map(|text| (text.clone(), text)).collect();

    assert_eq!(objects(&injected(&object.to_string()).yaml), [object]);
}

#[test]
fn annotations_without_effect_and_duplicate_keys_produce_warnings() {
    let metadata = &template()["metadata"];
    let deployment = json!({ "apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata });
    let cron_job = json!({ "apiVersion": "batch/v1", "kind": "CronJob", "spec": { "jobTemplate": template() } });
    let custom = json!({ "apiVersion": "example.org/v1", "kind": "Job", "spec": { "template": template() } });

    for (text, expected) in [
        (deployment.to_string(), "move it to spec.template.metadata.annotations"),
        (cron_job.to_string(), "move it to spec.jobTemplate.spec.template.metadata.annotations"),
        (custom.to_string(), "need the admission webhook"),
        (deployment.to_string().replace("true", "false"), "nothing was injected"),
        (format!("{POD}kind: Pod"), "line 12: the duplicate key `kind` replaces the one on line 2"),
    ] {
        let warnings = injected(&text).warnings;
        assert!(warnings[0].contains(expected), "{warnings:?}");
    }
}

#[test]
fn an_error_names_the_line_and_the_cause() {
    for (text, expected) in [
        ("# nothing\n---\n", "line 1: the input contains no objects"),
        ("a: 1\n---\nb: 1\nc: d: e\n", "line 4: invalid YAML or JSON"),
        ("{}\n{}\n{\"a\": ]", "line 3: invalid YAML or JSON"),
        ("a: &a 1\n---\nb: *a", "line 3: invalid YAML or JSON"),
        ("a: 1\nb: {{ .Values.b }}", "line 2: the input contains an unrendered template"),
        ("{{- if .Values.a }}\na: 1", "line 1: the input contains an unrendered template"),
        ("--- {}", "line 1: kubectl accepts only a comment"),
        ("{}\n{} --- {b: 1}", "line 2: kubectl accepts only a comment"),
        ("{} ---\nb: 1\nc: d: e", "line 3: invalid YAML or JSON"),
        ("a: 1\n...\nb: 1", "line 3: kubectl would ignore"),
        ("a: b\u{85}", "line 1: YAML parsers disagree on whether U+0085"),
        ("[{}]", "line 1: the document is not a Kubernetes object"),
        ("[a]: b", "line 1: a key is a list"),
        (&"a: [-]\n".repeat(70), "line 65: the document has too much nonstandard YAML"),
        ("<<: 1", "line 1: the value of the merge key"),
        ("a: !!int b", "line 1: the value does not match its tag `!!int`"),
        ("a: &a [*a]", "line 1: an alias refers to a value that contains it"),
        (&format!("a: 1\n---\n{POD}  hostNetwork: yes"), "line 3: Pod web: "),
    ] {
        let message = inject(text, &settings()).unwrap_err().to_string();
        assert!(message.starts_with(expected), "{text}: {message}");
    }
}

#[test]
fn alias_expansion_and_nesting_are_bounded() {
    let problem = |text: &str| inject(text, &settings()).unwrap_err().problem;

    let levels: String = (0..40).map(|level| format!("k: &a{} [*a{level}, *a{level}]\n", level + 1)).collect();
    assert!(matches!(problem(&format!("k: &a0 {}\n{levels}", "x".repeat(10_000))), ManifestProblem::TooLarge));

    let nested = |depth, inner| format!("{}{inner}{}", "[".repeat(depth), "]".repeat(depth));
    injected(&format!("{POD}a: {}", nested(parse::DEPTH_MAX - 1, "1")));
    assert!(matches!(problem(&format!("a: {}", nested(parse::DEPTH_MAX, "1"))), ManifestProblem::TooDeep));

    let through_alias = format!("a: &a {}\nb: {}", nested(100, "1"), nested(100, "*a"));
    assert!(matches!(problem(&through_alias), ManifestProblem::TooDeep));
    assert!(inject(&format!("{{\"a\": {}}}", nested(100_000, "1")), &settings()).is_err());
}

/// Each list has a syntax error, which the parser would report instead.
#[test]
fn a_huge_list_is_refused_without_parsing_it() {
    let items = "1,".repeat(5 << 20);

    for (text, expected) in [
        (format!("# A comment\n[@{items}]"), "line 1: the document is not a Kubernetes object"),
        (format!("a: 1\n---\n- @{items}"), "line 3: the document is not a Kubernetes object"),
        (format!("kind: List\nitems: [@{items}]"), "line 2: the parsed input exceeds"),
    ] {
        let message = inject(&text, &settings()).unwrap_err().to_string();
        assert!(message.starts_with(expected), "{message}");
    }

    assert!(screening::refuse_huge_lists(&format!("list: [1]\ncsv: {items}")).is_ok());
}

#[test]
fn workloads_that_share_an_account_but_no_service_get_a_warning() {
    let warnings = |account: &str| {
        let documents = ["db", "db-read"].map(|name| {
            let mut pod = template();
            pod["metadata"]["labels"] = json!({ "app": name });
            pod["spec"]["serviceAccountName"] = json!(account);

            let metadata = json!({ "name": name });
            let workload =
                json!({ "apiVersion": "apps/v1", "kind": "Deployment", "metadata": metadata, "spec": { "template": pod } });
            let service =
                json!({ "apiVersion": "v1", "kind": "Service", "metadata": metadata, "spec": { "selector": { "app": name } } });
            format!("{workload}\n{service}\n")
        });
        injected(&documents.concat()).warnings.join("\n")
    };

    assert!(
        warnings("")
            .starts_with("the service account `default` is shared by the pods of different Services (db, db-read)")
    );
    assert!(
        warnings("db").starts_with("Deployment db-read gets no connections from the mesh: the Service `db` decides")
    );
}
