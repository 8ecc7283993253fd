//! Reads the steps of a page in `docs/start`.
//!
//! A step starts with `**On PLACE,**`. It has one `sh` block, and may have one `text` block with the expected output.
//! Any other code block, except for a diagram, fails the test, so no command can escape it.

use regex::Regex;

#[derive(Default)]
pub(super) struct Step {
    /// The machines on which the step runs, in the page's words.
    pub(super) location: String,
    pub(super) commands: String,
    /// Whether the page tells the reader to repeat the commands. Other steps must succeed at the first attempt.
    pub(super) is_repeatable: bool,
    expected_output: String,
}

impl Step {
    /// Checks that `output` has every line that the page shows. `...` matches any text, and spacing is ignored.
    pub(super) fn check_output(&self, output: &str) -> Result<(), String> {
        for expected in self.expected_output.lines().filter(|line| !line.is_empty()) {
            let parts: Vec<_> = normalize_spacing(expected).split("...").map(regex::escape).collect();
            let pattern = Regex::new(&format!("^{}$", parts.join(".*"))).expect("the pattern is invalid");

            if !output.lines().any(|line| pattern.is_match(&normalize_spacing(line))) {
                return Err(format!("`{}` did not print `{expected}`:\n{output}", self.commands));
            }
        }
        Ok(())
    }

    fn add_block(&mut self, language: &str, body: String) {
        match language {
            "sh" if self.commands.is_empty() => self.commands = body,
            "text" if self.expected_output.is_empty() => self.expected_output = body,
            _ => panic!("this block belongs to no step:\n{body}"),
        }
    }
}

pub(super) fn parse_steps(page: &str) -> Vec<Step> {
    let mut steps: Vec<Step> = Vec::new();

    let mut lines = page.lines();
    while let Some(line) = lines.next() {
        if let Some((indent, language)) = line.split_once("```") {
            let body = lines.by_ref().take_while(|line| line.trim() != "```");
            let body: Vec<_> = body.map(|line| line.strip_prefix(indent).unwrap_or(line)).collect();
            if language != "mermaid" {
                steps.last_mut().expect("a block precedes the first step").add_block(language, body.join("\n"));
            }
            continue;
        }
        assert!(!line.starts_with("    ") && !line.contains("~~~"), "this block needs a fence of backticks: {line}");

        if let Some((location, _)) = line.split_once("**On ").and_then(|(_, rest)| rest.split_once(",**")) {
            steps.push(Step { location: location.replace('`', ""), ..Step::default() });
        }
        if let Some(step) = steps.last_mut() {
            step.is_repeatable |= line.to_lowercase().contains("repeat");
        }
    }

    assert!(steps.iter().all(|step| !step.commands.is_empty()), "a step has no `sh` block");
    steps
}

fn normalize_spacing(line: &str) -> String {
    line.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = "1. **On `a`,** run:\n   ```sh\n   id\n   ```\n   ```text\n   uid=...  (root)\n   ```\n";

    #[test]
    fn the_output_must_match_the_page() {
        let steps = parse_steps(PAGE);
        assert_eq!(steps[0].location, "a");
        assert_eq!(steps[0].check_output("first\nuid=0 (root)\n"), Ok(()));
        assert!(steps[0].check_output("uid=1 (daemon)\n").is_err());
    }

    #[test]
    #[should_panic(expected = "belongs to no step")]
    fn a_block_without_a_machine_fails_the_test() {
        parse_steps(&format!("{PAGE}```sh\nls\n```\n"));
    }

    #[test]
    #[should_panic(expected = "needs a fence")]
    fn an_indented_block_fails_the_test() {
        parse_steps("Run:\n\n    ls\n");
    }
}
