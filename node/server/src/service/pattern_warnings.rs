//! Warnings about patterns in input that carrack compares literally. The input is still accepted, and keeps its literal
//! meaning. The parser of ACL rules reports its own warnings.

mod expressions;
mod intentions;
mod list_parameters;
mod logins;

use carrack_authority::text::pattern_hints::limit_warnings;
use carrack_client::warning::{Warning, WarningCode};

pub use self::{
    expressions::for_filter,
    intentions::{for_intentions, for_unsaved_permissions},
    list_parameters::for_list_parameter,
    logins::{for_auth_method, for_binding_rule},
};

fn to_warnings(messages: impl IntoIterator<Item = String>) -> Vec<Warning> {
    limit_warnings(messages).into_iter().map(|message| Warning::new(WarningCode::LiteralPattern, message)).collect()
}

#[cfg(test)]
mod tests;
