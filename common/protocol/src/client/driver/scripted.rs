//! A driver for tests, whose answers are given in advance.

use std::collections::VecDeque;
use std::time::Duration;

use serde::de::DeserializeOwned;
use serde_json::{Value as Json, json};

use crate::client::Error;
use crate::client::driver::{Driver, call};
use crate::ops::request::{Call, Request};
use crate::ops::status::Status;

#[derive(Default)]
pub(in crate::client) struct ScriptedDriver {
    /// The results of the next requests. After the last one, requests never end.
    pub(in crate::client) answers: VecDeque<Result<Json, Error>>,
    pub(in crate::client) sent: Vec<Call>,
}

impl ScriptedDriver {
    pub(in crate::client) fn new(results: impl IntoIterator<Item = Json>) -> Self {
        Self { answers: results.into_iter().map(Ok).collect(), sent: Vec::new() }
    }
}

impl Driver for ScriptedDriver {
    async fn send(&mut self, call: Call) -> Result<Vec<u8>, Error> {
        self.sent.push(call);
        let Some(result) = self.answers.pop_front() else { return std::future::pending().await };
        let header = json!({ "node": "n", "mode": "raft", "revision": 10 });
        Ok(json!({ "ok": true, "header": header, "result": result? }).to_string().into_bytes())
    }

    async fn status(&mut self) -> Result<Status, Error> {
        call(self, Request::Status).await
    }

    async fn conclude<R: DeserializeOwned>(
        &mut self,
        request: Request,
        _: Duration,
    ) -> Result<R, Error> {
        call(self, request).await
    }
}

/// Returns a key with its value, as the answer to a `get` or as an item of a list.
pub(in crate::client) fn item(key: &str, value: &str) -> Json {
    json!({
        "found": true, "key": key, "value": value,
        "create_revision": 1, "mod_revision": 1, "version": 1,
    })
}
