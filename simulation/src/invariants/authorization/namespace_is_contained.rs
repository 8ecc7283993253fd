//! Invariant: a namespace administrator cannot modify any token outside that namespace, including the built-in
//! anonymous token.

use carrack_authority::Outcome;

use crate::invariants::{Invariant, InvariantContext, observations::AppliedEntry};

const NAME: &str = "namespace_is_contained";

/// The prefix of the description of each token that a namespace administrator writes, followed by the administrator's
/// namespace. It identifies the author, which Raft commands do not record.
pub(crate) const WRITTEN_BY: &str = "written by the administrator of ";

pub(crate) struct NamespaceIsContained;

impl Invariant for NamespaceIsContained {
    fn on_first_apply(&mut self, context: &InvariantContext<'_>, applied: &AppliedEntry) {
        for (proposal, outcome) in applied.commands.proposals.iter().zip(&*applied.outcomes) {
            let (Some(token), Outcome::Done) = (proposal.command.token(), outcome) else {
                continue;
            };
            let Some(author) = token.description.strip_prefix(WRITTEN_BY) else { continue };

            let namespace = applied.after.access().namespace_of(token);
            if namespace.as_str() != author {
                let text = format!(
                    "the administrator of namespace `{author}` wrote token {}, which is in namespace `{namespace}`",
                    token.accessor
                );
                context.shared.violate(NAME, text);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use carrack_authority::{Command, access::acl::Token, id::Revision};

    use super::*;
    use crate::invariants::testing::{InvariantFixture, applied};

    fn write_anonymous_token(author: &str) -> InvariantFixture {
        let token = Token { description: format!("{WRITTEN_BY}{author}"), ..Token::anonymous() };
        let command = Command::PutToken { expected: Revision::default(), token };

        let fixture = InvariantFixture::new();
        NamespaceIsContained.on_first_apply(&fixture.context(), &applied("a", 1, &[command], &[Outcome::Done]));
        fixture
    }

    #[test]
    fn detects_a_token_written_from_another_namespace() {
        write_anonymous_token("default").assert_holds();
        write_anonymous_token("team-a").assert_violated(NAME);
    }
}
