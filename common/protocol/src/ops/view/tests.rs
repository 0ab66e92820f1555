use crate::client::session::{Seen, concerns};
use crate::clock::context::Context;
use crate::ops::keys::Read;
use crate::ops::request::{Call, Request, examples};

/// The operations that accept these further fields.
fn accepting(fields: &str) -> Vec<Request> {
    let lines = examples().map(|line| format!("{{{fields},{}", &line[1..]));
    lines.filter_map(|line| Some(Call::parse(line.as_bytes()).ok()?.request)).collect()
}

#[test]
fn no_read_of_a_session_may_be_older_than_the_session() {
    let reads = [r#""read":"session""#, r#""read":"session","revision":3"#].map(accepting).concat();
    assert!(reads.len() >= 11, "{reads:?}");
    for mut read in reads {
        assert!(concerns(&mut read), "{read:?}");
        Seen::new(None, Context::default(), 7).tell(&mut read);
        let options = (read.read(), read.min_revision());
        assert!(matches!(options, (Some(Read::Seen), Some(7)) | (None, None)), "{read:?}");
    }
}

#[test]
fn each_lease_that_a_request_names_is_in_its_view() {
    let steps = r#""else":[{"op":"put","key":"k","value":"","lease":"1a"}]"#;
    let all = [r#""timeout_ms":1"#, r#""lease":"1a""#, steps].map(accepting).concat();
    for request in all.iter().filter(|request| !request.name().starts_with("lease_grant")) {
        let line = String::from_utf8(Call::new(request.clone()).to_line()).unwrap();
        let view = request.view();
        let is_known = view.lease.is_some() || view.any(|access| access.lease.is_some());
        assert_eq!(is_known, line.contains(r#""lease":"#), "{line}");
    }
}

#[test]
fn previous_values_count_as_a_read() {
    let steps = r#""else":[{"op":"put","key":"k","value":"","previous":true}]"#;
    let all = [r#""previous":true"#, steps].map(accepting).concat();
    assert!(all.len() >= 6, "{all:?}");
    for request in all {
        assert!(request.view().any(|access| access.returns && access.reveals), "{request:?}");
    }
}
