use proptest::prelude::*;

use super::*;
use crate::key::Key;
use crate::ops::bytes::split;
use crate::ops::put_many::{PlainPut, PutMany};
use crate::ops::reply::{Get, Header, Item, Reply, ReplyLine};
use crate::ops::request::{Call, Request};
use crate::ops::watching::{EventKind, Events, Piece, WatchEvent, WatchLine};
use crate::value::Value;

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn a_request_means_what_its_line_means(values in prop::collection::vec(value(), 1..15)) {
        let puts = values.into_iter().map(|value| PlainPut::new(key(), value));
        let call = Call::new(Request::PutMany(PutMany::new(puts.collect())));
        let mut frame = of_line(|| call.to_line());
        prop_assert_eq!(frame.pop(), Some(b'\n'));
        prop_assert_eq!(read(&frame, Call::parse), Ok(Ok(call)));
    }

    #[test]
    fn an_answer_is_a_frame_only_with_a_long_value(value in value()) {
        let get = Get::of(Some(Item::new(key(), Some(value.clone()), 1, 2, 3)));
        let header = Header::of("n1".parse().expect("a name"));
        let line = ReplyLine::new(None, header, Ok(Reply::Get(get.clone().into())));
        let mut bytes = b"earlier".to_vec();
        append(&mut bytes, |bytes| line.append_to(bytes));
        let mut message = bytes.split_off("earlier".len());
        prop_assert_eq!(is_frame(&message), value.as_bytes().len() >= 512);
        let parsed = take(&mut message, |json| serde_json::from_slice::<ReplyLine<Get>>(json))??;
        prop_assert_eq!(parsed.result, Some(get));
    }

    /// Watches with and without frames share the same batches of events, which are sized for a
    /// line.
    #[test]
    fn events_serve_both_forms(values in prop::collection::vec((value(), value()), 0..15)) {
        let list: Vec<_> = values.into_iter().map(event).collect();
        let mut piece = Piece::default();
        for event in &list {
            piece.push(event.clone()).expect("it fits");
        }
        for events in [piece.take(), Events::new(list.clone())] {
            prop_assert_eq!(events.bytes(), serde_json::to_vec(&list)?.len());
            let line = WatchLine::Events { id: None, events, revision: 7, more: false, mode: None, omitted: None };
            let (mut frame, mut plain) = (Vec::new(), Vec::new());
            append(&mut frame, |bytes| line.append_to(bytes));
            line.append_to(&mut plain);
            prop_assert_eq!(plain, serde_json::to_vec(&line)?);
            prop_assert_eq!(read(&frame, serde_json::from_slice::<WatchLine>)??, line);
        }
    }
}

#[test]
fn a_wrong_reference_is_refused_by_name() {
    for (fields, why) in [
        (r#""value_b64":1"#, "attachment 1 is missing"),
        (r#""value_b64":0,"if_value_b64":0"#, "used twice"),
        (r#""value":0"#, "attachment 0 is not UTF-8"),
        (r#""value":-1"#, "expected a string"),
    ] {
        let mut frame = format!(r#"{{"op":"put","key":"k",{fields}}}"#).into_bytes();
        wrap_in_frame(&mut frame, 0, &[Bytes::from_static(b"\xff")]);
        let error = read(&frame, Call::parse).expect("a frame").expect_err("it is wrong");
        assert!(error.failure.message.contains(why) && !error.close, "{error:?}");
    }
}

#[test]
fn no_line_gets_the_attachment_of_an_earlier_frame() {
    let mut frame = Vec::new();
    wrap_in_frame(&mut frame, 0, &[Bytes::from_static(b"secret")]);
    assert!(std::panic::catch_unwind(|| read::<()>(&frame, |_| panic!("a bug"))).is_err());
    let error = Call::parse(br#"{"op":"put","key":"k","value":0}"#).expect_err("it has no value");
    assert!(error.failure.message.contains("expected a string"), "{error:?}");
}

#[test]
fn a_malformed_frame_is_not_parsed() {
    let frames: [&[u8]; 4] =
        [b"\xfb", b"\xfb\0\0\0\0", b"\xfb\0\0\0\x05\0\0\0\x02{", b"\xfb\0\0\0\x07\0\0\0\x02{}\0"];
    assert_eq!(frames.map(|frame| read(frame, |_| ())), [Err(FrameError::Lengths); 4]);
    let outcomes = [ATTACHMENTS_MAX, ATTACHMENTS_MAX + 1].map(|count| {
        let mut frame = Vec::new();
        wrap_in_frame(&mut frame, 0, &vec![Bytes::new(); count]);
        read(&frame, |_| ())
    });
    assert_eq!(outcomes, [Ok(()), Err(FrameError::TooManyAttachments)]);
}

fn key() -> Key {
    Key::try_from("k").expect("a key")
}

/// Texts with and without escapes, and other bytes, around the length of an attachment.
fn value() -> impl Strategy<Value = Value> {
    let bytes = prop::sample::select(vec![b'v', b'\n', 1, MARK]);
    (bytes, 510..516_usize).prop_map(|(byte, count)| vec![byte; count].try_into().expect("short"))
}

fn event((after, before): (Value, Value)) -> WatchEvent {
    let (value, value_b64) = split(after);
    let (previous, previous_b64) = split(before);
    let key = key();
    WatchEvent {
        kind: EventKind::Put,
        key,
        value,
        value_b64,
        previous,
        previous_b64,
        revision: 7,
        by: None,
    }
}
