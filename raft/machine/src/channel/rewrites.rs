//! Recognizes the commands that are small, but may rewrite the whole text of a stream. Those who propose and apply
//! entries limit how many of them are in memory at once.

use super::{Action, Checked, Command, Extras, SocketAppend};
use crate::{Batch, EncodedCommand};

/// The tags of the commands that [`rewrites`] can accept. Checking the tag first spares a post its decoding.
const TAGS: [u8; 9] = [9, 15, 18, 19, 20, 28, 29, 31, 34];
/// The tags of those that it accepts only with the optional field `supersedes`.
const POST_TAGS: [u8; 3] = [11, 12, 26];

/// Returns whether a channel's command may rewrite a stream.
#[must_use]
pub fn may_rewrite_stream(command: &EncodedCommand) -> bool {
    command.tag().is_some_and(|tag| {
        TAGS.contains(&tag) || POST_TAGS.contains(&tag) && command.may_have_fields()
    }) && command.decode().is_some_and(|command| rewrites(&command))
}

/// Returns whether a channel's log entry has a command that may rewrite a stream. It decodes every command.
#[must_use]
pub fn has_stream_rewrites(payload: &[u8]) -> bool {
    Batch::read(payload).is_ok_and(|batch| {
        let parts = batch.parts().iter();
        let mut commands = parts.filter_map(|part| part.commands()).flatten();
        commands.any(|command| rewrites(&command))
    })
}

/// The end of a stream joins its pieces into one row, and an edit of only the data writes the old text again. A job's
/// new text moves the parts of its reply. A post that supersedes turns ends the streams of their jobs.
fn rewrites(command: &Command<'_>) -> bool {
    let supersedes = |extras: &Extras<'_>| extras.fields.supersedes.get().is_some();
    match command {
        Command::Edit(edit) | Command::CheckedEdit(Checked(edit)) => edit.text.is_none(),
        Command::Append(append)
        | Command::CheckedAppend(Checked(append))
        | Command::SocketAppend(SocketAppend { append, .. }) => append.is_end,
        Command::Stop(_) | Command::ExpireStream(_) | Command::Cancel(_) => true,
        Command::Act(act) => {
            act.fields.replaces_stream
                || matches!(
                    *act.action,
                    Action::Complete {
                        keeps_text: true,
                        ..
                    }
                )
        }
        Command::ExtendedPost(post) => supersedes(&post.extras),
        Command::ExtendedCall(call) => supersedes(&call.extras),
        Command::Transact(transact) => transact
            .message
            .as_ref()
            .is_some_and(|it| supersedes(&it.post.extras)),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Append, AppendFields, Edit, ExpireStream, Stop};
    use super::*;

    #[test]
    fn the_tags_are_those_of_the_rewriting_commands() {
        for is_rewrite in [true, false] {
            let edit = Edit {
                seq: 1,
                author: "ann",
                text: Some("new").filter(|_| !is_rewrite),
                data: Some(None),
                key: None,
                bytes_max: 100,
            };
            let append = Append {
                seq: 1,
                author: "ann",
                index: 0,
                text: "",
                fields: AppendFields::default(),
                is_end: is_rewrite,
            };
            let commands = [
                Command::Edit(edit),
                Command::CheckedEdit(Checked(edit)),
                Command::Append(append),
                Command::CheckedAppend(Checked(append)),
                Command::SocketAppend(SocketAppend {
                    append,
                    socket: 7,
                    is_pipelined: false,
                }),
            ];
            for command in &commands {
                let found = may_rewrite_stream(&EncodedCommand::new(command));
                assert_eq!(found, is_rewrite, "{command:?}");
            }
        }
        let stop = Command::Stop(Stop {
            seq: 1,
            author: None,
        });
        for command in [stop, Command::ExpireStream(ExpireStream { seq: 1 })] {
            assert!(may_rewrite_stream(&EncodedCommand::new(&command)));
        }
    }
}
