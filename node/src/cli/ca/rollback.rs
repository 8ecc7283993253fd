//! `carrack ca rollback`: takes a rotation of the root back, once, however often it is said.

use serde_json::json;

use super::rotation_status::{CaStatus, Rotation, fetch_of_primary};
use crate::cli::{
    client::Client,
    error::CliError,
    output::{Format, Output, visible},
};

const ROLLBACK: &str = "/v1/carrack/ca/rollback";

/// What a command without a number does.
enum Wish<'a> {
    /// The rotation under way, or the last one, is taken back.
    Back(&'a Rotation),
    /// It has been done: what there is, in words, with the number that an operator would have to give.
    Done(u64, String),
    /// There was no rotation.
    Nothing,
}

impl<'a> Wish<'a> {
    fn of(status: &'a CaStatus) -> Self {
        let Some(rotation) = status.rotation.as_ref().or(status.last_rotation.as_ref()) else { return Self::Nothing };
        let id = rotation.id;
        let becomes = rotation.root.as_deref().unwrap_or("the former one");
        if rotation.rolls_back {
            let text = match status.rotation {
                Some(_) => format!(
                    "Rotation {id} rolls back the latest activation already: {} becomes active again. `carrack ca rollback {id}` cancels that.",
                    visible(becomes)
                ),
                None => format!(
                    "The latest activation was rolled back at {}: {} is active again. `carrack ca rollback {id}` makes {} active instead.",
                    visible(rotation.ended_at.as_deref().unwrap_or("-")),
                    visible(becomes),
                    visible(&rotation.former_root)
                ),
            };
            return Self::Done(id, text);
        }
        match status.taken_back.as_ref().filter(|taken| taken.id >= id && status.rotation.is_none()) {
            Some(taken) if taken.id == id => {
                let text =
                    format!("Rotation {id} was rolled back before it had activated its root. There is no other one.");
                Self::Done(id, text)
            }
            Some(taken) => Self::Done(
                id,
                format!(
                    "Rotation {} was rolled back at {}, before it had activated its root. `carrack ca rollback {id}` rolls back rotation \
                     {id} too, and makes {} active again.",
                    taken.id,
                    visible(taken.ended_at.as_deref().unwrap_or("-")),
                    visible(&rotation.former_root)
                ),
            ),
            None => Self::Back(rotation),
        }
    }
}

/// `carrack ca rollback`: the rotation with this number; without one, the rotation under way or the last one, unless that was done already.
pub(crate) async fn run(number: Option<u64>, client: &Client, output: &mut Output<'_>) -> Result<(), CliError> {
    let (status, _) = fetch_of_primary(client).await?;
    let wish = match number {
        Some(id) => match status.rotation.iter().chain(&status.last_rotation).find(|rotation| rotation.id == id) {
            Some(rotation) => Wish::Back(rotation),
            // The server knows why not.
            None => return take_back(id, client).await,
        },
        None => Wish::of(&status),
    };
    match wish {
        Wish::Nothing => Err(CliError::Usage {
            what: "there is no rotation to roll back".into(),
            next: "`carrack ca status` shows the roots".into(),
        }),
        Wish::Done(id, text) => match output.format() {
            Format::Json => output.json(&json!({ "ID": id, "Changed": false })),
            Format::Table => output.line(&format!("{text} Nothing was changed.")),
        },
        Wish::Back(rotation) => {
            take_back(rotation.id, client).await?;
            let (id, root) = (rotation.id, &rotation.former_root);
            match output.format() {
                Format::Json => output.json(&json!({ "ID": id, "Changed": true, "RootID": root })),
                Format::Table if rotation.activated_at.is_some() => output.line(&format!(
                    "Rotation {id} is rolled back: {} becomes active again; `carrack ca status --watch` shows how far that is.",
                    visible(root)
                )),
                Format::Table => output.line(&format!(
                    "Rotation {id} is rolled back before it has activated its root: {} stays active.",
                    visible(root)
                )),
            }
        }
    }
}

async fn take_back(id: u64, client: &Client) -> Result<(), CliError> {
    client.write(ROLLBACK, &json!({ "ID": id, "GiveUp": true })).await.map(drop)
}
