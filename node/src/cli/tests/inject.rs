//! The input encodings, output and exit codes of `carrack inject`.

use carrack_base::terminal_text::is_printable;

use super::*;

const POD: &str = "\
apiVersion: v1
kind: Pod
metadata: {name: web, annotations: {consul.hashicorp.com/connect-inject: 'true'}}
spec: {containers: [{name: web, ports: [{containerPort: 8080}]}]}
";

fn run_inject(manifest: impl AsRef<[u8]>, flags: &[&str]) -> (ExitCode, String, String) {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(&file, manifest).unwrap();

    let command = ["inject", "--image", "carrack:1", file.path().to_str().unwrap()];
    Canned::start(vec![]).run(&[&command[..], flags].concat())
}

#[test]
fn files_from_windows_give_the_same_output() {
    let expected = run_inject(POD, &[]);
    assert!(expected.1.contains("name: carrack-proxy"), "{expected:?}");

    let windows = format!("\u{feff}{}", POD.replace('\n', "\r\n"));
    let utf16: Vec<u8> = windows.encode_utf16().flat_map(u16::to_le_bytes).collect();

    assert_eq!(run_inject(windows, &[]), expected);
    assert_eq!(run_inject(utf16, &[]), expected);
}

#[test]
fn an_error_prints_no_part_of_the_manifest() {
    let (code, output, errors) = run_inject(format!("{POD}---\na: b: c\n"), &[]);
    assert_eq!((code, output.as_str()), (ExitCode::from(1), ""));
    assert!(errors.contains("line 6: invalid YAML"), "{errors}");

    let (code, output, errors) = run_inject(POD, &["--cpu-limit", "much"]);
    assert_eq!((code, output.as_str()), (ExitCode::from(2), ""));
    assert!(errors.contains("--cpu-limit"), "{errors}");
}

#[test]
fn the_terminal_sanitizer_replaces_no_character_of_a_value() {
    let unprintable: String =
        ('\0'..=char::MAX).filter(|character| !is_printable(character.encode_utf8(&mut [0; 4]))).collect();

    let (code, output, errors) = run_inject(format!("{}\n---\nb: a\u{200b}\n", json!({ "a": unprintable })), &[]);

    assert_eq!(code, ExitCode::SUCCESS, "{errors}");
    assert!(!output.contains('?'), "{output}");
}
