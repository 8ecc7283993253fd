//! Reads the shell blocks of a runbook, and checks that a test runs all of them in their order.

use std::{fs, path::Path, thread};

use super::machine::Machine;

/// A runbook that a test follows. Dropping it fails the test if a block has not run.
pub(super) struct Runbook {
    name: String,
    blocks: Vec<Block>,
}

struct Block {
    /// The section's heading, and the number of the step if there is one: `Steps 2` or `Final check`.
    label: String,
    commands: String,
    has_run: bool,
}

impl Runbook {
    pub(super) fn open(name: &str) -> Self {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("../docs/runbooks/{name}.md"));
        Self::parse(name, &fs::read_to_string(path).expect("failed to read the runbook"))
    }

    fn parse(name: &str, page: &str) -> Self {
        let mut blocks = Vec::new();
        let mut section = "";
        let mut label = String::new();

        let mut lines = page.lines();
        while let Some(line) = lines.next() {
            if let Some(heading) = line.strip_prefix("## ") {
                section = heading;
                label = heading.into();
            } else if let Some(number) = step_number(line) {
                label = format!("{section} {number}");
            } else if let Some(indent) = line.strip_suffix("```sh") {
                let body = lines.by_ref().take_while(|line| line.trim() != "```");
                let body: Vec<_> = body.map(|line| line.strip_prefix(indent).unwrap_or(line)).collect();
                blocks.push(Block { label: label.clone(), commands: body.join("\n"), has_run: false });
            }
        }

        Self { name: name.into(), blocks }
    }

    /// Replaces an example name in every block.
    pub(super) fn with_replacement(mut self, example: &str, actual: &str) -> Self {
        for block in &mut self.blocks {
            block.commands = block.commands.replace(example, actual);
        }
        self
    }

    /// Returns the commands of a block, which the caller must run.
    #[track_caller]
    pub(super) fn commands(&mut self, label: &str) -> &str {
        for block in &mut self.blocks {
            if block.label == label {
                block.has_run = true;
                return &block.commands;
            }
            assert!(block.has_run, "{}: `{}` must run before `{label}`", self.name, block.label);
        }
        panic!("{}: `{label}` has no shell block", self.name)
    }

    /// Runs a block once, and returns its output.
    #[track_caller]
    #[expect(clippy::print_stdout, reason = "the transcript belongs to the test's output")]
    pub(super) fn run(&mut self, label: &str, machine: &Machine) -> String {
        println!("--- {}, {label}, on {}", self.name, machine.name);
        let output = machine.run(self.commands(label));
        println!("{output}");
        output
    }

    /// Runs a step of the section "Steps".
    #[track_caller]
    pub(super) fn step(&mut self, number: u32, machine: &Machine) -> String {
        self.run(&format!("Steps {number}"), machine)
    }

    #[track_caller]
    pub(super) fn step_on_each(&mut self, number: u32, machines: &[Machine]) {
        for machine in machines {
            self.step(number, machine);
        }
    }

    /// Repeats the final check until it passes, because problems clear asynchronously.
    #[track_caller]
    pub(super) fn final_check(&mut self, machine: &Machine) -> String {
        machine.run_until_success(self.commands("Final check"))
    }
}

impl Drop for Runbook {
    fn drop(&mut self) {
        let skipped: Vec<_> = self.blocks.iter().filter(|block| !block.has_run).map(|block| &block.label).collect();
        assert!(skipped.is_empty() || thread::panicking(), "{}: the test did not run {skipped:?}", self.name);
    }
}

fn step_number(line: &str) -> Option<u32> {
    line.split_once(". ")?.0.parse().ok()
}

/// Returns the federation token or agent token that an operator would copy from a command's output.
#[track_caller]
pub(super) fn printed_token(output: &str) -> &str {
    let is_token = |word: &&str| word.starts_with("carrack-federation-1") || word.starts_with("carrack-agent-1");
    output.split_whitespace().find(is_token).unwrap_or_else(|| panic!("the output has no token: {output}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = "## Steps\n1. Read.\n2. Run:\n   ```sh\n   a\n    b\n   ```\n## Final check\n```sh\nc\n```\n";

    #[test]
    #[should_panic(expected = "did not run [\"Final check\"]")]
    fn a_skipped_block_fails_the_test() {
        assert_eq!(Runbook::parse("page", PAGE).commands("Steps 2"), "a\n b");
    }

    #[test]
    #[should_panic(expected = "`Steps 2` must run before")]
    fn a_block_out_of_order_fails_the_test() {
        Runbook::parse("page", PAGE).commands("Final check");
    }
}
