//! What selectors and names may ask of a login: refused when they are written, if no login could answer.

use carrack_base::expression::{Expression, Test};
use carrack_integrations::auth::binding_rules::variables;

use super::{quoted, verifier::Platform};

impl Platform {
    fn lacks(&self, variable: &str) -> String {
        let known = self.variables();
        let known = if known.is_empty() { "none".into() } else { known.join(", ") };
        format!("unknown variable accessed: {variable}; {}: {known}", self.source())
    }

    fn knows(&self, variable: &str) -> bool {
        self.variables().iter().any(|known| known == variable)
    }

    /// Refuses a selector that is no expression, or asks for what no login says.
    pub(crate) fn check_selector(&self, selector: &str) -> Result<(), String> {
        if selector.trim().is_empty() {
            return Ok(());
        }
        let selector = Expression::parse(selector).map_err(|error| format!("Selector is invalid: {error}"))?;
        // `"name" in value` tests whether a JWT has a mapped claim.
        let is_presence_test = |names: &[String], test: &Test| {
            matches!((self, test), (Self::Jwt(_), Test::Contains(_))) && names == ["value"]
        };
        let tests = selector.tests().into_iter().filter(|(names, test)| !is_presence_test(names, test));
        match tests.map(|(names, _)| names.join(".")).find(|variable| !self.knows(variable)) {
            Some(unknown) => Err(format!("Selector is invalid: {}", self.lacks(&unknown))),
            None => Ok(()),
        }
    }

    /// Refuses a name with a variable that no login has, or that is a list. `what`: the field.
    pub(crate) fn check_name(&self, what: &str, name: &str) -> Result<(), String> {
        let found = variables(name).map_err(|why| format!("invalid {what}: {why} in {}", quoted(name)))?;
        match found.into_iter().find(|variable| !self.knows(variable) || variable.starts_with("list.")) {
            Some(unknown) => Err(format!("invalid {what}: {}", self.lacks(unknown))),
            None => Ok(()),
        }
    }
}
