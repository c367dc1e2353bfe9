//! Damage is reported with the name of its file, and is never served.

use std::fs;
use std::path::PathBuf;

use super::{Backups, unused_cluster};
use crate::client_commands::{assert_ends, stdout};
use crate::support::{own_cluster, run};
use crate::writer::read_whole;

/// Lists the files of all backups.
pub fn files(backups: &Backups) -> Vec<PathBuf> {
    let list = |folder: &PathBuf| {
        fs::read_dir(folder)
            .unwrap()
            .map(|entry| entry.unwrap().path())
    };
    let (folders, mut files): (Vec<_>, Vec<_>) =
        list(&backups.path().to_owned()).partition(|path| path.is_dir());
    files.extend(folders.iter().flat_map(list));
    files
}

#[test]
fn a_flipped_byte_and_a_truncated_or_missing_file_are_named() {
    run(240, async {
        let cluster = own_cluster(1).await;
        let (api, backups) = (cluster.api(1), Backups::new());
        let channel = api.new_channel().await.unwrap();
        for message in ["one", "two"] {
            api.post(&channel, "ann", message).await.unwrap();
            backups.create(&cluster).await;
        }
        let (new, files) = (unused_cluster(1), files(&backups));
        assert_eq!(files.len(), 6);
        for path in files {
            let (intact, name) = (fs::read(&path).unwrap(), path.to_str().unwrap());
            let mut flipped = intact.clone();
            flipped[intact.len() / 2] ^= 1;
            for content in [
                Some(&flipped[..]),
                Some(&intact[..intact.len() - 1]),
                Some(&[]),
                None,
            ] {
                match content {
                    Some(content) => fs::write(&path, content).unwrap(),
                    None => fs::remove_file(&path).unwrap(),
                }
                assert_ends(&backups.restore(&new, 1, &["--backup", "2"]), 1, name);
                // Without its manifest, the newest backup looks like one that was interrupted.
                let is_like_interrupted = content.is_none() && path.ends_with("00000002.json");
                let verified = backups.run(&cluster, "verify").await;
                match is_like_interrupted {
                    true => assert_ends(&verified, 0, "00000002.json"),
                    false => assert_ends(&verified, 1, name),
                }
            }
            fs::write(&path, intact).unwrap();
        }

        // A flipped byte in a part is found only after the restore has begun to write.
        for subcommand in ["serve", "recover"] {
            assert_ends(
                &new.run_command(1, subcommand, &[]).unwrap(),
                1,
                "a restore that has not finished",
            );
        }
        stdout(backups.restore(&new, 1, &[]));
        assert_ends(&backups.restore(&new, 1, &[]), 1, "is not empty");
        new.start_node(1).unwrap();
        new.wait_ready(1).await.unwrap();
        assert_eq!(read_whole(&new.api(1), &channel).await.len(), 2);
    });
}

#[test]
fn nothing_builds_on_a_backup_that_lacks_a_file() {
    run(120, async {
        let (cluster, backups) = (own_cluster(1).await, Backups::new());
        assert_ends(&backups.run(&cluster, "list").await, 5, "holds no backup");
        backups.create(&cluster).await;
        let first = files(&backups);
        backups.json(&cluster, "create --full").await;
        let is_new_part = |path: &PathBuf| path.ends_with("000000.lz4") && !first.contains(path);
        let part = files(&backups).into_iter().find(is_new_part).unwrap();
        fs::remove_file(&part).unwrap();
        for line in ["create", "prune --keep 1"] {
            assert_ends(
                &backups.run(&cluster, line).await,
                1,
                part.to_str().unwrap(),
            );
        }
        assert!(first.iter().all(|path| path.exists()));

        backups.json(&cluster, "create --full").await;
        fs::write(backups.path().join("notes.txt"), "not ours").unwrap();
        backups.json(&cluster, "prune --keep 1").await;
        assert_eq!(backups.json(&cluster, "verify").await["backups"], 1);
        assert_eq!(files(&backups).len(), 4);
    });
}
