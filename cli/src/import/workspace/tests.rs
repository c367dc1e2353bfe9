use std::fs;
use std::io::Write as _;

use rawzip::ZipArchiveWriter;
use rawzip::path::EntryPath;
use tempfile::{NamedTempFile, TempDir};

use super::*;
use crate::import::file;

const USERS: (&str, &str) = (
    "users.json",
    r#"[{"id":"U1","name":"ada"},{"id":"U2","name":"bo"}]"#,
);
const CHANNELS: (&str, &str) = ("channels.json", r#"[{"id":"C1","name":"qa"}]"#);
const HELLO: &str = r#"[{"type":"message","ts":"1700000001.000100","user":"U1","text":"hi"}]"#;
const DAY: (&str, &str) = ("qa/2023-11-14.json", HELLO);
/// The offsets of fields in an entry of a ZIP file's central directory.
const FLAGS: usize = 8;
const METHOD: usize = 10;
const CHECKSUM: usize = 16;
const SIZE: usize = 24;

/// Builds a ZIP file without the UTF-8 flag.
fn zip(files: &[(impl AsRef<[u8]>, &str)]) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut archive = ZipArchiveWriter::new(&mut bytes);
    for (path, text) in files {
        let file = archive.new_file(EntryPath::verbatim(path.as_ref()));
        let (mut entry, config) = file
            .compression_method(rawzip::CompressionMethod::DEFLATE)
            .start()
            .unwrap();
        let encoder = flate2::write::DeflateEncoder::new(&mut entry, flate2::Compression::fast());
        let mut writer = config.wrap(encoder);
        writer.write_all(text.as_bytes()).unwrap();
        let (encoder, descriptor) = writer.finish().unwrap();
        encoder.finish().unwrap();
        entry.finish(descriptor).unwrap();
    }
    archive.finish().unwrap();
    bytes
}

/// Overwrites a field of every entry.
fn patched(zip: &[u8], offset: usize, value: &[u8]) -> Vec<u8> {
    let mut bytes = zip.to_vec();
    for start in memchr::memmem::find_iter(zip, b"PK\x01\x02") {
        bytes[start + offset..][..value.len()].copy_from_slice(value);
    }
    bytes
}

fn folder(files: &[(&str, &str)]) -> TempDir {
    let root = TempDir::new().unwrap();
    for (path, text) in files {
        let path = root.path().join(path);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }
    root
}

/// Lists the channels, their messages with the index of each root, and the remarks.
fn describe(path: &Path) -> Result<String, Error> {
    let (mut all, mut remarks) = (Vec::new(), Remarks::default());
    match file::read(path, Settings::default())? {
        Input::Messages(contents) => all.push(("unnamed".to_owned(), contents)),
        Input::Export(mut export) => {
            for section in &export.channels {
                let title = match (section.direct, section.private) {
                    (true, _) => format!("direct {}", section.users.join("+")),
                    (false, true) => format!("private {}", section.name),
                    (false, false) => format!("public {}", section.name),
                };
                all.push((
                    title,
                    export.loader.load(section, Settings::default())?.contents,
                ));
            }
            remarks = export.remarks;
        }
    }
    let mut text = String::new();
    for (title, contents) in all {
        text += &title;
        for record in contents.records {
            text += &format!(", {}: {}", record.username, record.message);
            text.extend(record.root.map(|root| format!(" in {root}")));
        }
        text += "; ";
        remarks.merge(contents.remarks);
    }
    Ok(format!("{text}{:?}", remarks.counts()))
}

fn describe_zip(bytes: &[u8]) -> Result<String, Error> {
    let file = NamedTempFile::new().unwrap();
    fs::write(&file, bytes).unwrap();
    describe(file.path())
}

#[track_caller]
fn check(files: &[(&str, &str)], expected: &str) {
    assert_eq!(describe_zip(&zip(files)).unwrap(), expected);
    assert_eq!(describe(folder(files).path()).unwrap(), expected);
}

#[track_caller]
fn check_refused(zip: &[u8], expected: &str) {
    let error = describe_zip(zip).unwrap_err().to_string();
    assert!(error.contains(expected), "{error}");
}

#[test]
fn threads_and_edits_span_days() {
    let later = r#"[
        {"ts":"1700090001.000100","user":"U2","text":"a","thread_ts":"1700000001.000100"},
        {"ts":"1700090002.000100","user":"U2","text":"b","thread_ts":"1600000000.000100"},
        {"ts":"1700090003.000100","user":"U2","text":"c","thread_ts":"1700000001.000100","subtype":"thread_broadcast"},
        {"ts":"1700090004.000100","user":"U2","text":"d","thread_ts":"1600000000.000100"},
        {"ts":"1700090005.000100","type":"message","subtype":"message_changed","text":"hello","original_ts":"1700000001.000100"}]"#;
    check(
        &[("qa/2023-11-15.json", later), DAY, USERS, CHANNELS],
        "public qa, ada: hello, bo: a in 0, bo: b, bo: c in 0, bo: d in 2; {Merged: 1, SlackRoot: 2, SlackBroadcast: 1}",
    );
}

#[test]
fn names_come_from_the_lists() {
    let day = r#"[
        {"ts":"1700000001.000100","user":"U1","user_profile":{"name":"bo"},"text":"<@U2> <#C1|> <#G1>"},
        {"ts":"1700000002.000100","user":"U9","user_profile":{"name":"ada"},"text":"hi"}]"#;
    let groups = ("groups.json", r#"[{"id":"G1","name":"board"}]"#);
    check(
        &[USERS, CHANNELS, groups, (DAY.0, day)],
        "private board; public qa, ada: @bo #qa #G1, ada-U9: hi; {SlackExternal: 1}",
    );
}

#[test]
fn only_a_channel_listed_as_public_becomes_public() {
    let channels = r#"[{"id":"C1","name":"qa"},{"id":"C2","name":"hr","is_private":true}]"#;
    check(
        &[
            USERS,
            ("channels.json", channels),
            ("groups.json", CHANNELS.1),
            DAY,
            ("other/2023-11-14.json", HELLO),
            ("qa/canvas_in_the_conversation.json", "{}"),
        ],
        "private qa, ada: hi; private hr; {OtherFile: 1, UnlistedFolder: 1}",
    );
    let namesake = ("groups.json", r#"[{"id":"G1","name":"qa"}]"#);
    check_refused(
        &zip(&[CHANNELS, namesake, DAY]),
        "also belongs to item 1 of groups.json",
    );
}

#[test]
fn a_conversation_that_cannot_be_direct_is_private() {
    let direct = r#"[{"id":"D1","members":["U2","U1"]},{"id":"D2","members":null},{"id":"D3","members":["U1"]}]"#;
    let group = r#"[{"id":"G1","name":"qa","members":["U1","U2"]}]"#;
    check(
        &[
            USERS,
            ("dms.json", direct),
            ("mpims.json", group),
            ("D1/2023-11-14.json", HELLO),
            ("D2/2023-11-14.json", HELLO),
            DAY,
        ],
        "direct ada+bo, ada: hi; private D2, ada: hi; private qa, ada: hi; {DirectAsPrivate: 2}",
    );
}

#[test]
fn a_repacked_export_keeps_its_folders() {
    for name in [
        "café".as_bytes(),
        "cafe\u{301}".as_bytes(),
        "caf├⌐".as_bytes(),
        b"caf\x82",
    ] {
        let day = [b"Team\\", name, b"\\2023-11-14.json"].concat();
        let files: [(&[u8], _); 5] = [
            (b"Team\\", ""),
            (b"./Team/users.json", USERS.1),
            (
                b"Team/channels.json",
                "\u{feff}[{\"id\":\"C1\",\"name\":\"café\"}]",
            ),
            (b"__MACOSX/Team/._channels.json", "\0"),
            (&day, HELLO),
        ];
        assert_eq!(
            describe_zip(&zip(&files)).unwrap(),
            "public café, ada: hi; {}"
        );
    }
}

#[test]
fn one_folder_uses_the_lists_beside_it() {
    let groups = ("groups.json", r#"[{"id":"G1","name":"hr"}]"#);
    let root = folder(&[
        USERS,
        CHANNELS,
        groups,
        DAY,
        ("hr/2023-11-14.json", HELLO),
        ("other/2023-11-14.json", HELLO),
    ]);
    let describe = |name| describe(&root.path().join(name)).unwrap();
    assert_eq!(describe("hr"), "private hr, ada: hi; {}");
    assert_eq!(describe("other"), "unnamed, ada: hi; {}");
    check(&[DAY], "unnamed, U1: hi; {SlackId: 1}");
}

#[test]
fn nothing_leads_outside_the_export() {
    for path in ["../a.json", "qa\\..\\..\\a", "/a.json", "C:\\a.json"] {
        check_refused(&zip(&[CHANNELS, (path, "")]), "leads outside");
    }
    let (root, outside) = (folder(&[CHANNELS]), folder(&[DAY]));
    std::os::unix::fs::symlink(outside.path().join("qa"), root.path().join("qa")).unwrap();
    assert!(
        describe(root.path())
            .unwrap_err()
            .to_string()
            .starts_with("qa: a link")
    );
}

#[test]
fn sizes_are_limited_and_verified() {
    let one = zip(&[CHANNELS]);
    for size in [0_u32, 2, 1_000] {
        check_refused(&patched(&one, SIZE, &size.to_le_bytes()), "damaged");
    }
    let huge = (3_u32 << 30).to_le_bytes();
    check_refused(&patched(&one, SIZE, &huge), "more than 1 GiB");
    let many: Vec<_> = (0..22).map(|index| (format!("{index}.json"), "")).collect();
    check_refused(&patched(&zip(&many), SIZE, &huge), "more than 64 GiB");
}

#[test]
fn an_unusable_export_is_refused_with_its_cause() {
    let whole = zip(&[CHANNELS, DAY]);
    check_refused(&whole[..whole.len() - 30], "damaged or incomplete");
    check_refused(&patched(&whole, CHECKSUM, &[1; 4]), "damaged");
    check_refused(&patched(&whole, FLAGS, &[1]), "encrypted");
    check_refused(&patched(&whole, METHOD, &[12]), "not supported");
    check_refused(&zip(&[CHANNELS, DAY, DAY]), "this file twice");
    check_refused(&zip(&[CHANNELS, (DAY.0, "")]), "qa/2023-11-14.json: line 1");
    check_refused(&zip(&[("xl/workbook.xml", "")]), "save it as CSV");
    check_refused(
        &zip(&[("a/channels.json", "[]"), ("b/channels.json", "[]")]),
        "separate workspaces",
    );
}
