//! Writes replies. Keys, values and the names of common fields are copied directly into the line,
//! because serde would inspect each of their bytes, which takes longer than the rest of a read.

use crate::ops::codec::{JsonField, JsonObjectWriter};
use crate::ops::reply::{Get, Header, Item, List, Reply, ReplyLine};
use crate::ops::scan::Page;

impl ReplyLine<Reply> {
    /// Appends the reply's JSON to `bytes`, without a newline.
    pub fn append_to(&self, bytes: &mut Vec<u8>) {
        let Self { id, ok, header, result, error } = self;
        JsonObjectWriter::append(bytes, |line| {
            line.some("id", id.as_ref());
            ok.put("ok", line);
            line.object("header", |to| header.write(to));
            line.some("error", error.as_ref());
            match result {
                Some(Reply::Get(get)) => line.object("result", |result| get.write(result)),
                Some(Reply::List(list)) => line.object("result", |result| list.write(result)),
                Some(Reply::Page(page)) => line.object("result", |result| page.write(result)),
                other => line.some("result", other.as_ref()),
            }
        });
    }
}

impl Header {
    fn write(&self, to: &mut JsonObjectWriter) {
        let Self { node, mode, term, revision, modes_revision, served, omitted } = self;
        to.text("node", node.as_str().as_bytes());
        if let Some(mode) = mode {
            to.text("mode", mode.as_str().as_bytes());
        }
        to.some("term", term.as_ref());
        to.some("revision", revision.as_ref());
        to.some("modes_revision", modes_revision.as_ref());
        to.some("served", served.as_ref());
        to.some("omitted", omitted.as_deref());
    }
}

impl Get {
    fn write(&self, to: &mut JsonObjectWriter) {
        let Self { found, item, conflict, siblings, context } = self;
        found.put("found", to);
        if let Some(item) = item {
            item.write(to);
        }
        to.some("conflict", conflict.then_some(conflict));
        to.some("siblings", Some(siblings).filter(|all| !all.is_empty()));
        to.some("context", context.as_ref());
    }
}

impl List {
    fn write(&self, to: &mut JsonObjectWriter) {
        let Self { items, count, more, next, context } = self;
        to.objects("items", items, Item::write);
        count.put("count", to);
        more.put("more", to);
        to.some("next", next.as_ref());
        to.some("context", context.as_ref());
    }
}

impl Page {
    fn write(&self, to: &mut JsonObjectWriter) {
        let Self { items, count, more, cut, revision, omitted, checksum } = self;
        to.objects("items", items, Item::write);
        to.some("count", count.as_ref());
        to.some("more", more.then_some(more));
        to.some("cut", cut.then_some(cut));
        to.some("revision", revision.as_ref());
        to.some("omitted", omitted.as_ref());
        to.some("checksum", checksum.as_ref());
    }
}

impl Item {
    fn write(&self, to: &mut JsonObjectWriter) {
        let Self { key, value, value_b64, create_revision, mod_revision, version, lease } = self;
        if key.is_binary() {
            key.put("key", to);
        } else {
            to.text("key", key.as_bytes());
        }
        if let Some(value) = value {
            to.text_value("value", value);
        }
        if let Some(value) = value_b64 {
            to.base64_value("value", value);
        }
        to.json("create_revision", "", create_revision);
        to.json("mod_revision", "", mod_revision);
        to.json("version", "", version);
        to.some("lease", lease.as_ref());
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::identity::LeaseId;
    use crate::key::Key;
    use crate::modes::Mode;
    use crate::ops::Id;
    use crate::ops::failure::Failure;
    use crate::ops::omitted::Omitted;
    use crate::ops::reply::Served;

    proptest! {
        #[test]
        fn a_line_is_what_serde_would_write(
            key in "[\0 -~ä]{1,30}",
            value in prop::option::of(prop::collection::vec(0x1d..0x82_u8, 0..40)),
            (number, flag, context) in any::<(Option<u64>, bool, Option<String>)>(),
            mode in prop::option::of(prop::sample::select(&[Mode::Raft, Mode::Causal, Mode::Broadcast])),
        ) {
            let key = Key::from_bytes(key.as_bytes()).expect("a key");
            let value = value.map(|bytes| bytes.try_into().expect("short"));
            let item = Item { lease: number.map(LeaseId), ..Item::new(key.clone(), value, 1, 2, 3) };
            let items = vec![item; usize::from(flag) * 2];
            let get = Get { conflict: flag, context: context.clone(), ..Get::of(items.first().cloned()) };
            let page = Page { items: items.clone(), count: number, more: flag, cut: !flag, revision: number, omitted: number, checksum: flag.then_some(7) };
            let list = List { items, count: 2, more: flag, next: flag.then_some(key), context };
            for outcome in [Ok(Reply::Get(get.into())), Ok(Reply::List(list)), Ok(Reply::Page(page)), Err(Failure::bad_request("no"))] {
                let node = "n1".parse().expect("a name");
                let header = Header { node, mode, term: number, revision: flag.then_some(3), modes_revision: number.map(|n| n / 2), served: flag.then_some(Served::Stale), omitted: number.map(|binary| Box::new(Omitted { forbidden: flag, binary, ..Omitted::default() })) };
                let (line, mut bytes) = (ReplyLine::new(number.map(Id::Unsigned), header, outcome), Vec::new());
                line.append_to(&mut bytes);
                prop_assert_eq!(String::from_utf8(bytes).ok(), serde_json::to_string(&line).ok());
            }
        }
    }
}
