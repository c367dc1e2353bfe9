use proptest::prelude::*;
use proptest::sample::Index;

use super::testing::*;
use crate::directory::settings;
use crate::{NoRejection, Operation, ToCommand, channel, codec};

impl ToCommand for CopyBans<'_> {
    fn to_command(&self) -> crate::EncodedCommand {
        crate::EncodedCommand::new(self)
    }
}

impl Operation for CopyBans<'_> {
    const LEVEL: u32 = 11;
    type Output = ();
    type Rejection = NoRejection;
}

fn command<'a>(fields: impl IntoIterator<Item = BanFields<'a>>) -> CopyBans<'a> {
    let ban = |fields| Ban {
        user: "ada",
        fields,
        is_banned: true,
    };
    CopyBans {
        through: 7,
        bans: fields.into_iter().map(ban).collect(),
    }
}

#[test]
fn golden() {
    let fields = BanFields {
        expires_ms: Some(300),
        may_read: true,
        reason: Some("r"),
    };
    assert_eq!(
        codec::encode(&command([fields])),
        b"\x07\x01\x03ada\xff\x0c\x01\x01\xfb\x2c\x01\xff\x0c\x02\x01\xff\x0d\x03\x01\x01r\x01"
    );
    let mut row = Description::default();
    assert_eq!(codec::encode_record(1, &row), [1, 0, 0]);
    row.fields.slow_ms = 5;
    assert_eq!(codec::encode_record(1, &row), [1, 0, 0, 0xff, 12, 1, 5]);
}

#[test]
fn no_field_is_skipped() {
    let decodes = |fields: &[u8]| codec::decode_first::<BanFields<'_>>(fields).is_ok();
    assert!(decodes(&[0xff, 12, 1, 1, 5, 0xff, 12, 2, 1]));
    for (case, fields) in [
        ("unknown tag", &[0xff, 12, 9, 1][..]),
        ("other level", &[0xff, 13, 2, 1]),
        ("repeated", &[0xff, 12, 2, 1, 0xff, 12, 2, 1]),
        ("misordered", &[0xff, 12, 2, 1, 0xff, 12, 1, 1, 5]),
        ("default value", &[0xff, 12, 2, 0]),
        ("no value", &[0xff, 12, 2]),
        ("no tag", &[0xff, 12]),
    ] {
        assert!(!decodes(fields), "{case}");
    }
}

#[test]
fn no_type_that_may_follow_the_fields_starts_with_the_marker() {
    fn rejects<T: bincode::BorrowDecode<'static, ()>>() -> bool {
        codec::decode_first::<T>(b"\xff\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0\0").is_err()
    }
    assert!(rejects::<u16>() && rejects::<u32>() && rejects::<u64>() && rejects::<u128>());
    assert!(rejects::<bool>() && rejects::<Option<u8>>() && rejects::<i64>());
    assert!(rejects::<&str>() && rejects::<Vec<u8>>() && rejects::<channel::Command<'_>>());
}

proptest! {
    #[test]
    fn a_command_round_trips_and_has_the_level_of_its_fields(
        values in prop::collection::vec(any::<(Option<u64>, bool, Option<String>)>(), 0..3),
        (at, byte) in any::<(Index, u8)>(),
    ) {
        let command = command(values.iter().map(|(expires_ms, may_read, reason)| BanFields {
            expires_ms: *expires_ms,
            may_read: *may_read,
            reason: reason.as_deref(),
        }));
        let levels = values.iter().map(|values| match values {
            (None, false, None) => 11,
            (_, _, None) => 12,
            (_, _, Some(_)) => 13,
        });
        assert_eq!(command.required_level(), levels.max().unwrap_or(11));

        let mut bytes = codec::encode(&command);
        let released = codec::decode_first::<channel::CopyBans<'_>>(&bytes).ok();
        let expected = (command.required_level() == 11).then(|| bytes.clone());
        assert_eq!(released.map(|(released, _)| codec::encode(&released)), expected);
        assert_eq!(codec::decode_first(&bytes), Ok((command, bytes.len())));
        *at.get_mut(&mut bytes) = byte;
        check_round_trip(&bytes);
    }

    #[test]
    fn a_row_round_trips_and_is_the_released_one_without_fields(
        (topic, data) in any::<(Option<String>, Option<String>)>(),
        slow_ms in prop_oneof![Just(0), any::<u64>()],
        files in prop::collection::vec(Just([0xff; 16]), 0..3),
    ) {
        let released = settings::Description { topic: topic.clone(), data: data.clone() };
        let row = Description { topic, data, fields: DescriptionFields { slow_ms, files } };
        let bytes = codec::encode_record(1, &row);
        let expected = (row.fields == DescriptionFields::default()).then_some(released);
        assert_eq!(codec::decode_record(1, &bytes).ok(), expected);
        assert_eq!(codec::decode_record(1, &bytes), Ok(row));
    }

    #[test]
    fn no_value_is_taken_for_a_header(body in ".{0,3}", head in any::<u64>(), shift in 0..64_u32) {
        let post = channel::Post {
            id: [0xff; 16],
            username: "ÿa",
            body: &body,
            key: None,
            expected_head: Some((head >> shift) | 0xff_u64),
            reply_to: None,
        };
        assert_eq!(post.required_level(), channel::Post::LEVEL);
    }
}
