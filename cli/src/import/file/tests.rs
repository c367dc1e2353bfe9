use proptest::prelude::*;

use super::*;
use crate::import::report::Remark;

const EXPORT: &str = r#"{"type":"export","format":1}
{"type":"channel","id":"01900000-0000-7000-8000-000000000002","name":"general","private":true}
{"type":"member","username":"ada"}
{"type":"message","id":"a","timestamp":1700000000000,"username":"ada","message":"one","seq":1,"reactions":[{"key":"y","count":2}]}
{"type":"reaction","seq":1,"key":"x","username":"bo","on":true}
{"type":"reaction","seq":1,"key":"y","username":"bo","on":true}
{"type":"message","id":"b","timestamp":1700000000001,"username":"bo","message":"two","seq":2,"reply_to":"a"}
{"type":"reaction","seq":1,"key":"x","username":"bo","on":false}
{"type":"end"}
"#;

fn load(bytes: &[u8], keeps_times: bool) -> Result<Contents, Error> {
    let default_user = Some("ada");
    let settings = Settings {
        default_user,
        keeps_times,
        chat: None,
    };
    match parse(bytes.to_vec(), settings)? {
        Input::Messages(contents) => Ok(contents),
        Input::Export(mut export) => match export.channels.pop() {
            Some(section) => Ok(export.loader.load(&section, settings)?.contents),
            None => Ok(Contents::default()),
        },
    }
}

/// Compares the texts in order, each with `>` and its parent's text, and the remarks.
#[track_caller]
fn check(file: &str, expected: &str, expected_remarks: &[Remark]) {
    let Contents {
        records, remarks, ..
    } = load(file.as_bytes(), false).unwrap();
    let texts = records
        .iter()
        .map(|record| match record.parent.or(record.root) {
            Some(parent) => format!("{}>{}", record.message, records[parent].message),
            None => record.message.clone(),
        });
    assert_eq!(texts.collect::<Vec<_>>().join(" "), expected, "{file}");
    let remarks: Vec<_> = remarks.counts().into_keys().collect();
    assert_eq!(remarks, expected_remarks, "{file}");
}

#[track_caller]
fn check_refused(file: &str, expected: &str) {
    let error = load(file.as_bytes(), false).err().expect(file).to_string();
    assert!(error.contains(expected), "{file}: {error}");
}

fn reply(id: &str, reference: &str) -> String {
    format!("id;text;reply_to\n{id};a;\nx;b;{reference}\n")
}

#[test]
fn an_id_that_kept_its_value_finds_its_message() {
    for (id, reference) in [
        ("12", "12.0"),
        ("12.0", "12"),
        ("007", "7"),
        ("1234", "1.234e+03"),
        ("1123456789012345678", "1,123,456,789,012,345,678"),
        ("1700000001.000100", "1700000001,0001"),
        ("12e45", "12e45"),
    ] {
        check(&reply(id, reference), "a b>a", &[]);
    }
    check(
        r#"{"id":12,"text":"a","reply_to":null}{"id":13,"text":"b","reply_to":12.0}"#,
        "a b>a",
        &[],
    );
    check("seq,text,thread\n1.0,a,NaN\n2.0,b,1.0", "a b>a", &[]);
}

#[test]
fn an_id_that_lost_digits_is_refused() {
    for (id, reference) in [
        ("1700000000000000001", "1.7e+18"),
        ("1.12346E+18", "1.12346E+18"),
        ("1123456789012345678", "1.1234567890123457e+18"),
        ("1123456789012345678", "1123456789012340000"),
        ("1123456789012345678", "1123456789012345728"),
        ("1123456789012340000", "1123456789012345678"),
        ("1700000001.123456", "1700000001.12346"),
        ("1700000001.000100", "1700000001"),
    ] {
        check_refused(&reply(id, reference), "line 3: the reply's id");
        check_refused(&reply(id, reference), "lost digits");
    }
    for (one, other, reference) in [
        ("7", "007", "7.0"),
        ("1700000001", "1700000001", "1700000001"),
    ] {
        let file = format!("id,text,reply_to\n{one},a,\n{other},b,\nx,c,{reference}");
        check_refused(&file, "matches both line 2 and line 3");
    }
}

#[test]
fn a_missing_parent_is_reported() {
    for (id, reference) in [
        ("12", "13"),
        ("12", "#REF!"),
        ("1700000001.000003", "1700000001.000002"),
        ("1123456789012345678", "1123456789016539982"),
    ] {
        check(&reply(id, reference), "a b", &[Remark::UnknownParent]);
    }
    check("seq,text,thread\n2,a,1", "a", &[Remark::UnknownRoot]);
    check_refused(
        "id,text,reply_to\nb,b,a\na,a,",
        "line 2: the reply's id \"a\" names a later message, line 3",
    );
}

#[test]
fn the_oldest_message_comes_first() {
    let timed = |first: &str, second: &str| format!("text;time\nb;{first}\na;{second}");
    for (newer, older) in [
        ("1700000001", "1700000000500"),
        ("2024-05-31T12:00:00Z", "2024-05-31T13:00:00+02:00"),
        ("2024-06-01", "2024-05-31"),
        ("01.06.2024 09:00", "31.05.2024 12:00"),
        ("5/6/24 1:00 PM", "5/6/24 12:30 PM"),
        ("45443,6", "45443,5"),
    ] {
        check(&timed(newer, older), "a b", &[Remark::Reversed]);
        check(&timed(older, newer), "b a", &[]);
    }
    for (one, other) in [("01/02/2024", "02/01/2024"), ("today", "yesterday")] {
        check(&timed(one, other), "b a", &[Remark::UnknownOrder]);
    }
    check(
        "id,text,reply_to\n3,c,1\n2,b,\n1,a,",
        "a b c>a",
        &[Remark::Reversed],
    );
    check("text,time\nb,2\nc,3\na,1", "b c a", &[Remark::OutOfOrder]);
}

#[test]
fn slack_is_recognized_after_its_times_became_numbers() {
    let file = r#"[
        {"ts":1700000002.5,"user":"U1","text":"<@U2>&lt;","thread_ts":1700000001.0001},
        {"ts":"1700000001.000100","user":"U1","text":"a","thread_ts":1700000001.0001},
        {"ts":1700000003.0,"user":"U2","user_profile":{"name":"bo"},"text":""},
        {"ts":1700000004.0,"user":"U2","text":"c","files":[{}],"reactions":[]}]"#;
    let remarks = [
        Remark::WithoutText,
        Remark::Sorted,
        Remark::SlackId,
        Remark::Attachments,
    ];
    check(file, "a @bo<>a c", &remarks);
    assert_eq!(
        load(file.as_bytes(), false).unwrap().records[2].username,
        "bo"
    );
    check(
        r#"{"ts":1700000001.25,"user":"ada","text":"&lt;"}"#,
        "&lt;",
        &[],
    );
}

#[test]
fn values_keep_their_exact_text() {
    let data = r#"{"z":12345678901234567890123,"a":1.10}"#;
    let contents = load(
        format!(r#"{{"seq":1,"message":1.10,"data":{data}}}"#).as_bytes(),
        false,
    )
    .unwrap();
    let record = &contents.records[0];
    assert_eq!(
        (&*record.message, record.data.as_ref().unwrap().get()),
        ("1.10", data)
    );
    check(
        "text,id\n#NAME?,1\ncut",
        "#NAME? cut",
        &[Remark::ShortRow, Remark::SpreadsheetError],
    );
    check_refused(r#"{"text":"\ud83d"}"#, "half of a surrogate pair");
    check_refused(
        r#"{"type":"edited","pos":"1.1","seq":1,"message":"x"}"#,
        "this is a change",
    );
}

#[test]
fn an_export_must_be_whole() {
    check(EXPORT, "one two>one", &[Remark::Reactions]);
    let contents = load(EXPORT.as_bytes(), true).unwrap();
    assert_eq!(
        contents.records[0].reactions,
        [("y".to_owned(), ["bo".to_owned()].into())]
    );
    let cut = EXPORT.replace("{\"type\":\"end\"}\n", "");
    check_refused(&cut, "line 8: the export is incomplete");
    check_refused(&(cut + EXPORT), "line 9: the export is incomplete");
    check_refused(
        &EXPORT.repeat(2),
        "line 11: the file has this channel twice",
    );
    check_refused(
        &EXPORT.replace("\"format\":1", "\"format\":2"),
        "newer version",
    );
    check_refused(
        &EXPORT.replace("\"seq\":2", "\"seq\":1"),
        "line 7: the seq must be higher",
    );
    check_refused(
        &EXPORT.replace("true}\n{\"type\":\"member", "\"yes\"}\n{\"type\":\"member"),
        "line 2",
    );
    check_refused(&EXPORT.replacen(',', ",\n", 1), "one object on each line");
}

proptest! {
    #[test]
    fn a_damaged_file_never_panics_or_links_forward(
        sample in prop::sample::select(vec![
            EXPORT,
            "id;text;reply_to;time\n1,234.0;\"a\"\"\";;5/6/24 1:00 PM\n1.2e+01;b;1234;2024-05-31T13:00:00+02:00\n",
            r#"[{"ts":"1700000001.000100","user":"U1","text":"<@U1|a> <a:b>","thread_ts":1700000001.0001}]"#,
        ]),
        edits in prop::collection::vec((any::<prop::sample::Index>(), 0..4_usize, "[-+0-9e.,:;\"<>{}\\[\\]\né０]{0,4}"), 0..6),
        keeps_times: bool,
    ) {
        let mut bytes = sample.as_bytes().to_vec();
        for (at, removed, added) in edits {
            let at = at.index(bytes.len());
            bytes.splice(at..bytes.len().min(at + removed), added.bytes());
        }
        for (index, record) in load(&bytes, keeps_times).unwrap_or_default().records.iter().enumerate() {
            prop_assert!(record.parent.max(record.root) < Some(index));
        }
    }
}
