//! Damage is reported with the name of its file, and is never served.

use std::fs;
use std::path::PathBuf;

use serde_json::json;

use super::{Backups, unused_cluster};
use crate::client_commands::{assert_ends, spawn, stdout};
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

/// Flips a bit in the first part of a backup, and returns its path. A second call repairs it.
pub fn flip_part(backups: &Backups, number: u64) -> String {
    let mut paths = files(backups)
        .into_iter()
        .map(|it| it.display().to_string());
    let is_part =
        |path: &String| path.contains(&format!("/{number:08}-")) && path.ends_with("/000000.lz4");
    let path = paths.find(is_part).unwrap();
    let mut bytes = fs::read(&path).unwrap();
    bytes[20] ^= 4;
    fs::write(&path, bytes).unwrap();
    path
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
        let part = part.to_str().unwrap();
        assert_ends(&backups.run(&cluster, "prune --keep 1").await, 1, part);
        assert!(first.iter().all(|path| path.exists()));
        assert_eq!(backups.create(&cluster).await["full"], true);

        // The command finds these faults by itself.
        let part = flip_part(&backups, 3);
        fs::remove_file(&part).unwrap();
        assert_ends(&backups.run(&cluster, "create").await, 0, &part);
        fs::write(backups.path().join("00000004.json"), "{").unwrap();
        assert_eq!(backups.create(&cluster).await["full"], true);

        fs::write(backups.path().join("notes.txt"), "not ours").unwrap();
        backups.json(&cluster, "prune --keep 1").await;
        assert_eq!(backups.json(&cluster, "verify").await["backups"], 1);
        assert_eq!(files(&backups).len(), 4);
    });
}

#[test]
fn prune_keeps_the_requested_number_of_verified_backups() {
    run(120, async {
        let (cluster, backups) = (own_cluster(1).await, Backups::new());
        for line in ["create", "create --full", "create"] {
            backups.json(&cluster, line).await;
        }
        let part = flip_part(&backups, 2);
        backups.json(&cluster, "prune --keep 3 --quick").await;
        for cause in [part.as_str(), "run `accord backup create`"] {
            assert_ends(
                &backups.run(&cluster, "prune --keep 2 --quick").await,
                1,
                cause,
            );
        }
        assert_ends(&backups.run(&cluster, "list").await, 1, "2 backups cannot");
        assert_eq!(backups.create(&cluster).await["full"], true);
        assert_eq!(
            backups.json(&cluster, "prune --keep 2").await,
            json!({ "deleted": [], "kept": [1, 2, 3, 4], "damaged": [2, 3] })
        );
        assert_eq!(backups.create(&cluster).await["full"], false);
        assert_eq!(
            backups.json(&cluster, "prune --keep 2").await["kept"],
            json!([4, 5])
        );
        assert_eq!(files(&backups).len(), 6);
    });
}

#[test]
fn damage_is_remembered_until_a_verification_finds_it_repaired() {
    run(120, async {
        let (cluster, backups) = (own_cluster(1).await, Backups::new());
        backups.create(&cluster).await;
        for code in [1, 0] {
            flip_part(&backups, 1);
            for line in ["verify", "list"] {
                assert_ends(&backups.run(&cluster, line).await, code, "");
            }
        }
        assert_eq!(backups.create(&cluster).await["full"], false);
        flip_part(&backups, 2);
        assert_ends(
            &backups.restore(&unused_cluster(1), 1, &[]),
            1,
            "is --backup 1",
        );
        assert_eq!(backups.create(&cluster).await["full"], true);
    });
}

#[test]
fn concurrent_and_interrupted_prunes_leave_intact_backups() {
    run(120, async {
        let (cluster, backups) = (own_cluster(1).await, Backups::new());
        for _ in 0..5 {
            backups.json(&cluster, "create --full").await;
            let newest = backups.json(&cluster, "create --full").await["backup"]
                .as_u64()
                .unwrap();
            // A prune was killed after its first deletion.
            fs::remove_file(backups.path().join(format!("{:08}.json", newest - 1))).unwrap();
            let mut running = Vec::new();
            for line in [
                "create",
                "create --full",
                "prune --keep 2",
                "verify",
                "prune --keep 1",
            ] {
                running.push(spawn(&mut backups.command(&cluster, line), "").await);
            }
            for command in running {
                command.wait_with_output().await.unwrap();
            }
            let kept = backups.json(&cluster, "prune --keep 1").await["kept"]
                .as_array()
                .unwrap()
                .len();
            assert_eq!(backups.json(&cluster, "verify").await["backups"], kept);
            assert_eq!(fs::read_dir(backups.path()).unwrap().count(), 2 * kept);
        }
    });
}
