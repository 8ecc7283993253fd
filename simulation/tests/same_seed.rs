//! Tests the simulator binary: a seed produces the same trace in every process, and failures set the exit code.

use std::process::{Command, Output};

use serde_json::Value;

fn simulator(arguments: &[&str]) -> Output {
    let command = Command::new(env!("CARGO_BIN_EXE_carrack-simulation")).args(arguments).output();
    command.expect("failed to start the simulator binary")
}

fn report(arguments: &[&str]) -> Value {
    let output = simulator(&[&["one"], arguments].concat());
    serde_json::from_slice(&output.stdout).expect("failed to parse the simulator's report as JSON")
}

#[test]
fn the_trace_depends_only_on_the_seed() {
    // These seeds generate small scenarios, because the test build is not optimized.
    let [one, again, other] = std::thread::scope(|scope| {
        ["7", "7", "260"].map(|seed| scope.spawn(move || report(&[seed]))).map(|run| run.join().unwrap())
    });

    assert_eq!(one["violations"], serde_json::json!([]));
    assert!(one["events"].as_u64() > Some(100), "{one}");
    assert_eq!((&one["digest"], &one["events"]), (&again["digest"], &again["events"]));
    assert_ne!(one["digest"], other["digest"]);
}

#[test]
fn an_additional_seed_counts_toward_coverage_and_missed_points_fail_the_command() {
    let output = simulator(&["run", "--seeds", "0", "--also", "7", "--marks"]);

    let [summary, errors] = [&output.stdout, &output.stderr].map(|bytes| String::from_utf8_lossy(bytes));
    assert!(summary.starts_with("1 seeds, 0 failed"), "{summary}");
    assert!(summary.replace(' ', "").contains("┆1┆7│"), "no coverage point names seed 7: {summary}");
    assert!(errors.contains("coverage points not reached"), "{errors}");
    assert_eq!(output.status.code(), Some(1));
}

#[test]
fn a_failing_seed_prints_the_replay_command_and_exits_with_1() {
    // With this latency, the first request times out and its host fails.
    let mut saved: Value = serde_json::from_str(include_str!("../seeds/clock-behind-the-log.json")).unwrap();
    for latency in ["latency_min", "latency_max"] {
        saved["scenario"][latency]["secs"] = 30.into();
    }
    let file = format!("{}/unreachable-servers.json", env!("CARGO_TARGET_TMPDIR"));
    std::fs::write(&file, saved.to_string()).unwrap();

    let output = simulator(&["replay", "--file", &file]);

    assert_eq!(output.status.code(), Some(1));
    let stderr = String::from_utf8_lossy(&output.stderr);
    for expected in ["seed 38 FAILED", "no_panic", "configuration: {", &format!("replay --file {file}"), "the last "] {
        assert!(stderr.contains(expected), "expected {expected:?} in standard error: {stderr}");
    }
}
