//! Writes an ACL object together with the form in which the client sent it.

use carrack_authority::{
    Command,
    access::acl::annotations::{AnnotatedObject, Annotations},
    id::Revision,
    spiffe::DEFAULT_NAMESPACE,
};
use carrack_http::error::HttpError;
use carrack_raft::ProposalResult;
use carrack_server::service::acl::written_form::DEFAULT_PARTITION;

use crate::http::request::context::RequestContext;

/// Writes an ACL object with its annotations.
pub(crate) async fn propose(
    request: &RequestContext,
    expected: Revision,
    mut object: AnnotatedObject,
) -> Result<ProposalResult, HttpError> {
    // Terraform's provider sends these fields only as query parameters for some resources.
    object.annotations.form.names_namespace |= request.parameters.text("ns") == Some(DEFAULT_NAMESPACE);
    object.annotations.form.names_partition |= request.parameters.text("partition") == Some(DEFAULT_PARTITION);

    let applied = request.api_state.context.replica.state();
    let is_annotated = object.annotations != Annotations::default()
        || applied.state.access().acl().annotations(&object.object.id()).is_some();
    if !is_annotated {
        return request.propose(object.object.into_command(expected)).await;
    }

    let proposed = request.propose(Command::PutAnnotated { expected, object: Box::new(object) }).await?;
    // The response reads the annotations from this server's state.
    request.state_after(proposed.index).await;
    Ok(proposed)
}
