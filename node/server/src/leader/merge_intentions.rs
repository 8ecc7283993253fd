//! Merges the intentions of destinations whose names differ only in letter case. Such names denote the same
//! destination, but a stored state can have them separately. Each merge is logged.

use std::sync::Arc;

use carrack_authority::{
    Command, WatchKey,
    access::intention::Party,
    plan::{
        merge_intentions::{DestinationMerge, plan},
        renew::RECHECK_INTERVAL,
    },
};
use carrack_base::log;
use carrack_raft::{AppliedState, Replica};
use futures::future::{BoxFuture, FutureExt};

use crate::reconciler::{Step, StepError, Task, TaskScope, propose};

/// The leader task that merges duplicate destinations, one per step.
pub struct MergeIntentionsTask {
    pub replica: Replica,
}

impl Task for MergeIntentionsTask {
    fn name(&self) -> &'static str {
        "merge intentions whose destination names differ only in letter case"
    }

    fn scope(&self) -> TaskScope {
        TaskScope::OnLeader
    }

    fn watches(&self) -> &'static [WatchKey] {
        &[WatchKey::Intentions]
    }

    fn step(&self, observed: Arc<AppliedState>) -> BoxFuture<'_, Result<Step, StepError>> {
        async move {
            let Some(merge) = plan(&observed.state) else { return Ok(Step::Idle(RECHECK_INTERVAL)) };
            self.merge(merge).await?;
            Ok(Step::Acted)
        }
        .boxed()
    }
}

impl MergeIntentionsTask {
    async fn merge(
        &self,
        DestinationMerge { name, others, put, contradictions }: DestinationMerge,
    ) -> Result<(), StepError> {
        for (expected, intention) in put {
            propose(&self.replica, Command::PutIntention { expected, intention: Box::new(intention) }).await?;
        }

        let mut merged = Vec::new();
        for (expected, destination) in others {
            merged.push(destination.clone());
            let expected = Some(expected);
            propose(&self.replica, Command::DeleteServiceIntentions { expected, destination }).await?;
        }

        let list = |parties: &[Party]| parties.iter().map(Party::as_str).collect::<Vec<_>>().join(", ");
        log::warn!(
            destination = %name,
            merged = list(&merged),
            contradictions = list(&contradictions),
            "merged the intentions of destination names that differ only in letter case; where they conflicted, the \
             deny intention was kept; review them with `carrack intention list`"
        );
        Ok(())
    }
}
