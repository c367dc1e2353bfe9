//! Restores only the directory of a backup, into a temporary folder, to look up its channels.

use std::fs;
use std::path::PathBuf;

use accord_raft::machine::Channel;
use accord_raft::machine::MachineError;
use accord_raft::machine::directory;
use accord_raft::machine::directory::Object;
use accord_raft::machine::directory::rules;
use accord_raft::machine::directory::rules::List;
use accord_raft::restore::Restore;
use accord_raft::restore::RestoreOptions;
use uuid::Uuid;

use super::restore::check_level;
use super::restore::load_segments;
use super::scratch::Scratch;
use super::selection::Selection;
use super::target::Target;
use crate::error::Error;
use crate::output::note;

pub struct Directory {
    restore: Restore,
    /// Declared last, so that the store closes before its files are removed.
    _folder: Temporary,
}

struct Temporary(PathBuf);

impl Directory {
    /// Creates its folder in that of `scratch`.
    pub fn load(
        target: &Target,
        selection: &Selection<'_>,
        scratch: &Scratch,
    ) -> Result<Directory, Error> {
        selection.manifests().try_for_each(check_level)?;
        let name = format!("accord-directory-{}", Uuid::now_v7().simple());
        let folder = Temporary(scratch.folder().join(&name));
        fs::create_dir(&folder.0)?;
        let mut restore = Restore::begin(RestoreOptions {
            cluster: name,
            node: 1,
            data_dir: folder.0.clone(),
            nodes: vec![(1, None)],
            replication: None,
        })?;
        let outline = selection.outline(target)?;
        load_segments(
            &mut restore,
            selection,
            &outline,
            target,
            "read",
            |_| false,
            || scratch.check_interrupted(),
        )?;
        Ok(Directory {
            restore,
            _folder: folder,
        })
    }

    pub fn channel(&self, group: u64) -> Result<Option<Channel>, Error> {
        Ok(self.restore.channel(group)?)
    }

    /// Returns the number of groups ever created.
    pub fn groups(&self) -> Result<u64, Error> {
        directory::next_group(&self.restore.directory_rows()).map_err(invalid)
    }

    pub fn server_name(&self, channel: &Channel) -> Result<String, Error> {
        let server = directory::server(&self.restore.directory_rows(), &channel.server);
        Ok(server
            .map_err(invalid)?
            .map(|it| it.name)
            .unwrap_or_default())
    }

    /// Returns the server's name, settings, grants and bans, for a comparison.
    pub fn server_properties(&self, id: [u8; 16]) -> Result<Option<impl PartialEq + use<>>, Error> {
        let (rows, object) = (self.restore.directory_rows(), Object::Server(id));
        let listed =
            |list| rules::listed(&rows, list, object.scope(), "", usize::MAX).map_err(invalid);
        let lists = [listed(List::Grants)?, listed(List::Bans)?];
        let settings = directory::settings::of(&rows, object).map_err(invalid)?;
        let server = directory::server(&rows, &id).map_err(invalid)?;
        Ok(server.map(|server| (server, settings, lists)))
    }

    /// Returns the channel's name, settings, visibility, members, grants and bans, for a comparison.
    pub fn properties(&self, channel: &Channel) -> Result<impl PartialEq + use<>, Error> {
        let (rows, object) = (self.restore.directory_rows(), channel.object());
        let listed =
            |list| rules::listed(&rows, list, object.scope(), "", usize::MAX).map_err(invalid);
        Ok((
            channel.name.clone(),
            directory::settings::of(&rows, object).map_err(invalid)?,
            directory::visibility::of(&rows, &channel.server, &channel.id).map_err(invalid)?,
            [
                listed(List::Members)?,
                listed(List::Grants)?,
                listed(List::Bans)?,
            ],
        ))
    }
}

impl Drop for Temporary {
    fn drop(&mut self) {
        if let Err(error) = fs::remove_dir_all(&self.0) {
            note(&format!("cannot remove {}: {error}", self.0.display()));
        }
    }
}

fn invalid(error: MachineError) -> Error {
    Error::Backup(format!("the directory in the backup is invalid: {error}"))
}
