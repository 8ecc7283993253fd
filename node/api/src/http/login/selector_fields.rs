//! Validates the variables in selectors and bind names when they are written. A variable is rejected if the auth method
//! can never provide it.

use carrack_base::expression::{Comparison, Expression};
use carrack_integrations::auth::binding_rules::variables;

use super::{quoted, verifier::Platform};

impl Platform {
    fn unknown_variable_message(&self, variable: &str) -> String {
        let known = self.variables();
        let known = if known.is_empty() { "none".into() } else { known.join(", ") };
        format!("unknown variable accessed: {variable}; {}: {known}", self.variables_intro())
    }

    fn has_variable(&self, variable: &str) -> bool {
        self.variables().iter().any(|known| known == variable)
    }

    /// Rejects a selector that is not a valid expression, or that uses a variable that the auth method does not
    /// provide.
    pub(crate) fn check_selector(&self, selector: &str) -> Result<(), String> {
        if selector.trim().is_empty() {
            return Ok(());
        }
        let selector = Expression::parse(selector).map_err(|error| format!("Selector is invalid: {error}"))?;
        // `"name" in value` tests whether a JWT has a mapped claim.
        let is_presence_test = |names: &[String], test: &Comparison| {
            matches!((self, test), (Self::Jwt(_), Comparison::Contains(_))) && names == ["value"]
        };
        let tests = selector.comparisons().into_iter().filter(|(names, test)| !is_presence_test(names, test));
        match tests.map(|(names, _)| names.join(".")).find(|variable| !self.has_variable(variable)) {
            Some(unknown) => Err(format!("Selector is invalid: {}", self.unknown_variable_message(&unknown))),
            None => Ok(()),
        }
    }

    /// Rejects a bind name that uses an unknown variable or a list variable. `what` is the field name for the error
    /// message.
    pub(crate) fn check_name(&self, what: &str, name: &str) -> Result<(), String> {
        let found = variables(name).map_err(|why| format!("invalid {what}: {why} in {}", quoted(name)))?;
        match found.into_iter().find(|variable| !self.has_variable(variable) || variable.starts_with("list.")) {
            Some(unknown) => Err(format!("invalid {what}: {}", self.unknown_variable_message(unknown))),
            None => Ok(()),
        }
    }
}
