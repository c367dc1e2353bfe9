//! Recognizes the commands that may be written to a full disk, because they free space.

use accord_machine::Batch;
use accord_machine::DIRECTORY;
use accord_machine::EncodedCommand;
use accord_machine::PartRef;
use accord_machine::channel;
use accord_machine::directory;
use accord_storage::GroupId;

/// Whether a command frees space.
pub(crate) fn is_command(group: GroupId, command: &EncodedCommand) -> bool {
    match group == DIRECTORY {
        true => command
            .decode()
            .as_ref()
            .is_some_and(directory::Command::frees_space),
        false => command
            .decode()
            .as_ref()
            .is_some_and(channel::Command::frees_space),
    }
}

/// Whether a part has only commands that free space.
pub(crate) fn is_part(group: GroupId, part: &[u8]) -> bool {
    frees_space(group, &PartRef::read(part))
}

/// Whether a log entry has such a part. Its other parts were admitted before the disks filled up.
pub(crate) fn is_entry(group: GroupId, payload: &[u8]) -> bool {
    let has_one = |batch: Batch<'_>| batch.parts().iter().any(|part| frees_space(group, part));
    Batch::read(payload).is_ok_and(has_one)
}

fn frees_space(group: GroupId, part: &PartRef<'_>) -> bool {
    match group == DIRECTORY {
        true => part
            .commands()
            .is_some_and(|all| all.iter().all(directory::Command::frees_space)),
        false => part
            .commands()
            .is_some_and(|all| all.iter().all(channel::Command::frees_space)),
    }
}
