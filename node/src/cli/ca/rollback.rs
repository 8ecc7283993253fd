//! `carrack ca rollback`: rolls back a root rotation. The command is idempotent.

use carrack_cli::{
    client::Client,
    error::CliError,
    output::{Format, Output, visible},
};
use carrack_client::{
    ca::{CaStatus, RollbackRequest, RotationEntry},
    endpoints,
};
use serde_json::json;

use super::{rotation::note_mesh_warnings, rotation_status::fetch_from_primary};

/// The action that `carrack ca rollback` takes.
enum RollbackAction<'a> {
    /// Roll back this rotation.
    RollBack(&'a RotationEntry),
    /// The rollback has already happened. Holds the number of the latest rotation and an explanation for the user.
    AlreadyRolledBack(u64, String),
    /// There is no rotation to roll back.
    NoRotation,
}

impl<'a> RollbackAction<'a> {
    fn from_status(status: &'a CaStatus) -> Self {
        let Some(rotation) = status.rotation.as_ref().or(status.last_rotation.as_ref()) else {
            return Self::NoRotation;
        };

        let id = rotation.id;
        let restored_root = rotation.root.as_deref().unwrap_or("the previous root");
        if rotation.rolls_back {
            let text = match status.rotation {
                Some(_) => format!(
                    "Rotation {id} is already rolling back the latest root activation, and will make {} active \
                     again. To cancel the rollback, run `carrack ca rollback {id}`.",
                    visible(restored_root)
                ),
                None => format!(
                    "The latest root activation was rolled back at {}, and {} is active again. Run `carrack ca \
                     rollback {id}` to make {} active instead.",
                    visible(rotation.ended_at.as_deref().unwrap_or("-")),
                    visible(restored_root),
                    visible(&rotation.former_root)
                ),
            };
            return Self::AlreadyRolledBack(id, text);
        }

        match status.last_rolled_back.as_ref().filter(|canceled| canceled.id >= id && status.rotation.is_none()) {
            Some(canceled) if canceled.id == id => {
                let text = format!(
                    "Rotation {id} was already rolled back before it activated its new root. There is no other \
                     rotation to roll back."
                );
                Self::AlreadyRolledBack(id, text)
            }
            Some(canceled) => Self::AlreadyRolledBack(
                id,
                format!(
                    "Rotation {} was rolled back at {}, before it activated its new root. Run `carrack ca rollback \
                     {id}` to also roll back rotation {id} and make {} active again.",
                    canceled.id,
                    visible(canceled.ended_at.as_deref().unwrap_or("-")),
                    visible(&rotation.former_root)
                ),
            ),
            None => Self::RollBack(rotation),
        }
    }
}

/// `carrack ca rollback`: rolls back the rotation with the given number. Without a number, rolls back the current or
/// most recent rotation, unless that has already been done.
pub(crate) async fn run(number: Option<u64>, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let status = fetch_from_primary(client).await?;
    let action = match number {
        Some(id) => match status.rotation.iter().chain(&status.last_rotation).find(|rotation| rotation.id == id) {
            Some(rotation) => RollbackAction::RollBack(rotation),
            // Send the request anyway, so that the server explains why this rotation cannot be rolled back.
            None => return request_rollback(id, client).await,
        },
        None => RollbackAction::from_status(&status),
    };

    match action {
        RollbackAction::NoRotation => Err(CliError::Usage {
            what: "there is no rotation to roll back".into(),
            next: "`carrack ca status` shows the roots".into(),
        }),
        RollbackAction::AlreadyRolledBack(id, text) => match output.format() {
            Format::Json => output.json(&json!({ "ID": id, "Changed": false })),
            Format::Table => output.line(&format!("{text} Nothing was changed.")),
        },
        RollbackAction::RollBack(rotation) => {
            request_rollback(rotation.id, client).await?;
            note_mesh_warnings(client, output).await;

            let id = rotation.id;
            let root = &rotation.former_root;
            match output.format() {
                Format::Json => output.json(&json!({ "ID": id, "Changed": true, "RootID": root })),
                Format::Table if rotation.activated_at.is_some() => output.line(&format!(
                    "Rotation {id} is being rolled back, and {} will become active again. Monitor progress with \
                     `carrack ca status --watch`.",
                    visible(root)
                )),
                Format::Table => output.line(&format!(
                    "Rotation {id} was rolled back before it activated its new root. {} stays active.",
                    visible(root)
                )),
            }
        }
    }
}

async fn request_rollback(id: u64, client: &Client) -> Result<(), CliError> {
    let body = RollbackRequest { id, cancels_rollback: true };
    client.send(endpoints::ROLL_BACK_ROTATION.with_body(&body)).await.map(drop)
}
