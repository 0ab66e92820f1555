//! The causes of failures that share their error code with others, and that a program must
//! recognize.

use serde::{Deserialize, Serialize};

use crate::ops::failure::AuthRefusal;

/// The cause of a failure, if its error code has several.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Reason {
    /// The member that was to be promoted is a voter.
    AlreadyVoter,
    /// The cluster was created in broadcast mode, so no prefix can get another mode.
    BroadcastCluster,
    /// The operation needs the permission `admin`.
    NeedsAdmin,
    #[serde(untagged)]
    #[doc(hidden)]
    EtcdAuth(AuthRefusal),
}

impl Reason {
    /// Recognizes the reason in the words of a daemon of 0.8.0, which sends no `reason`.
    pub(super) fn of_released_words(message: &str, hint: Option<&str>) -> Option<Self> {
        if message.ends_with(" is already a voter") {
            Some(Self::AlreadyVoter)
        } else if message.contains(" lacks the right admin") {
            Some(Self::NeedsAdmin)
        } else if hint.is_some_and(|hint| hint.contains("created in broadcast mode")) {
            Some(Self::BroadcastCluster)
        } else {
            AuthRefusal::of(message).map(Self::EtcdAuth)
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::ops::failure::Failure;

    #[test]
    fn a_reason_does_not_depend_on_the_message() {
        for (word, reason) in [
            ("already_voter", Some(Reason::AlreadyVoter)),
            ("no_user", Some(Reason::EtcdAuth(AuthRefusal::NoUser))),
            ("of_a_later_release", None),
        ] {
            assert_eq!(reason_of(json!({ "message": "reworded", "reason": word })), reason);
            assert!(reason.is_none_or(|reason| json!(reason) == word), "{word}");
        }
    }

    #[test]
    fn the_words_of_the_previous_release_give_a_reason() {
        for (message, reason) in [
            ("node2 is already a voter", Some(Reason::AlreadyVoter)),
            ("user a lacks the right admin, which compact requires", Some(Reason::NeedsAdmin)),
            ("etcd auth: user name not found", Some(Reason::EtcdAuth(AuthRefusal::NoUser))),
            ("user a lacks the right read for \"k\"", None),
        ] {
            assert_eq!(reason_of(json!({ "message": message })), reason, "{message}");
        }
        let hint = "this cluster was created in broadcast mode, and has no other";
        let failure = json!({ "message": "m", "hint": hint });
        assert_eq!(reason_of(failure), Some(Reason::BroadcastCluster));
    }

    fn reason_of(mut failure: Value) -> Option<Reason> {
        failure["code"] = json!("bad_request");
        serde_json::from_value::<Failure>(failure).unwrap().reason
    }
}
