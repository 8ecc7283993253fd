//! Invariant: a namespace administrator cannot modify any token outside that namespace, including the built-in
//! anonymous token.

use carrack_authority::Outcome;

use crate::invariants::{Invariant, InvariantContext, observations::AppliedEntry};

const NAME: &str = "namespace_is_contained";

/// A command does not record its author. So an administrator starts each token's description with this, followed by its
/// own namespace.
pub const WRITTEN_BY: &str = "written by the administrator of ";

pub(crate) struct NamespaceIsContained;

impl Invariant for NamespaceIsContained {
    fn decided(&mut self, scene: &InvariantContext<'_>, applied: &AppliedEntry) {
        for (proposal, outcome) in applied.commands.proposals.iter().zip(&*applied.outcomes) {
            let (Some(token), Outcome::Done) = (proposal.command.token(), outcome) else {
                continue;
            };
            let Some(author) = token.description.strip_prefix(WRITTEN_BY) else { continue };
            let namespace = applied.after.namespace_of(token);
            if namespace.as_str() != author {
                let text =
                    format!("the administrator of `{author}` wrote the token {} in `{namespace}`", token.accessor);
                scene.shared.violate(NAME, text);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use carrack_authority::{Command, acl::Token, id::Revision};

    use super::*;
    use crate::invariants::testing::{InvariantFixture, applied};

    fn write_anonymous_token(author: &str) -> InvariantFixture {
        let token = Token { description: format!("{WRITTEN_BY}{author}"), ..Token::anonymous() };
        let command = Command::PutToken { expected: Revision::default(), token };
        let trial = InvariantFixture::new();
        NamespaceIsContained.decided(&trial.scene(), &applied("a", 1, &[command], &[Outcome::Done]));
        trial
    }

    #[test]
    fn a_token_written_from_another_namespace_is_found() {
        write_anonymous_token("default").expect_good();
        write_anonymous_token("team-a").expect_broken(NAME);
    }
}
