//! The output of an instance's failing checks, which the catalog stores to explain the instance's health.

use serde::{Deserialize, Serialize};

use super::{CHECKS_PER_INSTANCE_MAX, Check, CheckStatus, Instance};

/// Maximum length of one check's output. The agent keeps a longer version.
const OUTPUT_BYTES_MAX: usize = 256;
/// Maximum length of all outputs of one instance.
const INSTANCE_BYTES_MAX: usize = 4 * OUTPUT_BYTES_MAX;

/// One text for each check, in the order of the instance's checks. It has no texts if all would be empty.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckOutputs(Vec<String>);

impl CheckOutputs {
    /// Keeps the start of each failing check's output. `output_of` receives a check and its position.
    pub fn new<'a>(instance: &Instance, output_of: impl Fn(usize, &Check) -> Option<&'a String>) -> Self {
        let mut texts = Vec::new();
        let mut remaining_bytes = INSTANCE_BYTES_MAX;

        for (position, check) in instance.checks.iter().enumerate() {
            let output = match output_of(position, check) {
                Some(output) if check.status != CheckStatus::Passing => output.as_str(),
                _ => "",
            };
            let length = output.floor_char_boundary(OUTPUT_BYTES_MAX.min(remaining_bytes));

            remaining_bytes -= length;
            texts.push(output[..length].to_owned());
        }

        if texts.iter().all(String::is_empty) { Self::default() } else { Self(texts) }
    }

    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn texts(&self) -> &[String] {
        &self.0
    }

    /// Returns whether the outputs are within their limits. The check that marks maintenance adds one text.
    pub(crate) fn is_bounded(&self) -> bool {
        let bytes: usize = self.0.iter().map(String::len).sum();
        self.0.len() <= CHECKS_PER_INSTANCE_MAX + 1 && bytes <= INSTANCE_BYTES_MAX
    }
}
