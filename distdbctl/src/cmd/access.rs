//! `access`: who may do what.

use common::access::Right;
use common::ops::access::{AccessRules, Allow, Disallow, Inquiry, Verdict};
use common::ops::request::Request;

use crate::answer::{Said, Text};
use crate::args::command::access::{Access, RightName};
use crate::cmd::ask::Ask;
use crate::exit::Exit;
use crate::problem::Problem;

pub(super) fn access(access: Access) -> Result<Ask, Problem> {
    let all = |rights: Vec<RightName>| rights.into_iter().map(Right::from).collect();
    let request = match access {
        // An unset variable in a script must not open all keys.
        Access::Allow { prefix: Some(prefix), .. } if prefix.is_empty() => {
            return Err(
                Problem::usage("the prefix is empty").with_hint("for all keys, leave it out")
            );
        }
        Access::Allow { who, rights, prefix, yes } => Request::AccessAllow(Allow {
            who,
            rights: all(rights),
            prefix: prefix.unwrap_or_default(),
            yes,
        }),
        Access::Remove { who, rights, prefix, yes } => {
            Request::AccessRemove(Disallow { who, rights: rights.map(all), prefix, yes })
        }
        Access::List => Request::AccessList,
        Access::Check { who, right, key } => {
            let inquiry =
                Inquiry { key: key.unwrap_or_default(), ..Inquiry::new(who, right.into()) };
            return Ok(Ask::new(Request::AccessCheck(inquiry), |verdict: Verdict| {
                let is_allowed = verdict.allowed;
                Said::new(Text::plain(&verdict.reason), verdict).or(is_allowed, Exit::NOT_PERMITTED)
            }));
        }
    };
    Ok(Ask::new(request, |AccessRules { rules }| {
        let rows = rules.iter().map(|rule| {
            let rights: Vec<_> = rule.rights.iter().map(Right::to_string).collect();
            vec![rule.who.clone(), rights.join(","), rule.prefix.clone()]
        });
        Said::each(Text::Table(&["who", "rights", "prefix"], rows.collect()), rules)
    }))
}
