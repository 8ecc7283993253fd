//! Validates the variables in selectors and bind names when they are written. A variable is rejected if the auth method
//! can never provide it.

use carrack_base::expression::{Comparison, Expression};
use carrack_integrations::auth::binding_rules::variables;

use super::{quoted, verifier::Platform};
use crate::service::ServiceError;

impl Platform {
    fn unknown_variable_message(&self, variable: &str) -> String {
        let known = self.variables();
        let known = if known.is_empty() { "none".into() } else { known.join(", ") };
        format!("unknown variable accessed: {variable}; {}: {known}", self.variables_intro())
    }

    fn has_variable(&self, variable: &str) -> bool {
        self.variables().iter().any(|known| known == variable)
    }

    /// Returns whether the auth method provides the variable of a comparison.
    pub(super) fn provides(&self, names: &[String], test: &Comparison) -> bool {
        // `"name" in value` tests whether a JWT has a mapped claim.
        let is_presence_test =
            matches!((self, test), (Self::Jwt(_) | Self::Oidc(_), Comparison::Contains(_))) && names == ["value"];
        is_presence_test || self.has_variable(&names.join("."))
    }

    /// Rejects a selector that is not a valid expression, or that uses a variable that the auth method does not
    /// provide.
    pub(super) fn check_selector(&self, selector: &str) -> Result<(), ServiceError> {
        if selector.trim().is_empty() {
            return Ok(());
        }

        let selector = Expression::parse(selector)
            .map_err(|error| ServiceError::Invalid(format!("Selector is invalid: {error}")))?;
        let unknown = selector.comparisons().into_iter().find(|(names, test)| !self.provides(names, test));
        match unknown.map(|(names, _)| names.join(".")) {
            Some(unknown) => {
                Err(ServiceError::Invalid(format!("Selector is invalid: {}", self.unknown_variable_message(&unknown))))
            }
            None => Ok(()),
        }
    }

    /// Rejects a bind name that uses an unknown variable or a list variable. `what` is the field name for the error
    /// message.
    pub(super) fn check_name(&self, what: &str, name: &str) -> Result<(), ServiceError> {
        let used = variables(name)
            .map_err(|reason| ServiceError::Invalid(format!("invalid {what}: {reason} in {}", quoted(name))))?;
        match used.into_iter().find(|variable| !self.has_variable(variable) || variable.starts_with("list.")) {
            Some(unknown) => {
                Err(ServiceError::Invalid(format!("invalid {what}: {}", self.unknown_variable_message(unknown))))
            }
            None => Ok(()),
        }
    }
}
