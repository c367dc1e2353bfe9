//! A target in the file system. Only its owner can read the files, because a backup holds every message.

use std::collections::BTreeMap;
use std::fmt;
use std::fs;
use std::fs::File;
use std::io;
use std::io::Write as _;
use std::path::Path;
use std::path::PathBuf;

use rustix::fs::CWD;
use rustix::fs::Mode;
use rustix::fs::OFlags;
use rustix::fs::RenameFlags;
use rustix::io::Errno;

use super::STAGED;
use super::Store;
use super::owner;

pub struct Folder(pub PathBuf);

impl Store for Folder {
    fn list(&self) -> io::Result<Vec<String>> {
        names(&self.0)
    }

    fn sizes(&self, folder: &str) -> io::Result<BTreeMap<String, u64>> {
        let size = |file| {
            let name = format!("{folder}/{file}");
            match fs::metadata(self.0.join(&name)) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => None,
                metadata => Some(metadata.map(|it| (name, it.len()))),
            }
        };
        let files = names(&self.0.join(folder))?;
        files.into_iter().filter_map(size).collect()
    }

    fn read(&self, name: &str) -> io::Result<Vec<u8>> {
        fs::read(self.0.join(name))
    }

    fn create_folder(&self, name: &str) -> io::Result<()> {
        create_folders(&Path::new(".").join(&self.0).join(name))?;
        // The parent of an existing target may be unreadable.
        sync(&self.0).inspect(|()| drop(sync(&self.0.join(".."))))
    }

    fn write(&self, name: &str, bytes: &[u8]) -> io::Result<()> {
        let flags = OFlags::WRONLY | OFlags::CREATE | OFlags::EXCL | OFlags::CLOEXEC;
        let create =
            |target: &File| rustix::fs::openat(target, name, flags, Mode::RUSR | Mode::WUSR);
        let mut file = File::from(owner::create_in(&self.0, create)?);
        file.write_all(bytes)?;
        file.sync_all()
    }

    fn commit(&self, folder: &str, name: &str, bytes: &[u8]) -> io::Result<()> {
        let staged = format!("{folder}/{STAGED}");
        self.write(&staged, bytes)?;
        sync(&self.0.join(folder))?;
        let (from, to) = (self.0.join(staged), self.0.join(name));
        match rustix::fs::renameat_with(CWD, &from, CWD, &to, RenameFlags::NOREPLACE) {
            // NFS lacks the flag. A link cannot replace a file either.
            Err(Errno::INVAL | Errno::NOSYS) => {
                fs::hard_link(&from, &to).and_then(|()| fs::remove_file(&from))?;
            }
            renamed => renamed?,
        }
        sync(&self.0)
    }

    fn delete(&self, name: &str) -> io::Result<()> {
        let path = self.0.join(name);
        match path.is_dir() {
            true => fs::remove_dir_all(&path)?,
            false => fs::remove_file(&path)?,
        }
        sync(&self.0)
    }

    fn has_late_writes(&self) -> bool {
        false
    }
}

impl fmt::Display for Folder {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.display().fmt(formatter)
    }
}

/// Creates a folder and its missing ancestors.
fn create_folders(path: &Path) -> io::Result<()> {
    let missing: Vec<&Path> = path.ancestors().take_while(|it| !it.exists()).collect();
    for (parent, name) in missing
        .iter()
        .rev()
        .filter_map(|it| it.parent().zip(it.file_name()))
    {
        owner::create_in(parent, |parent| {
            match rustix::fs::mkdirat(parent, name, Mode::RWXU) {
                Err(Errno::EXIST) => Ok(()),
                created => created,
            }
        })?;
    }
    Ok(())
}

/// Lists a folder. One that does not exist is empty.
fn names(folder: &Path) -> io::Result<Vec<String>> {
    let entries = match fs::read_dir(folder) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?.collect::<io::Result<Vec<_>>>()?,
    };
    let names = entries.iter().map(|entry| entry.file_name().into_string());
    Ok(names.flatten().collect())
}

fn sync(folder: &Path) -> io::Result<()> {
    File::open(folder)?.sync_all()
}
