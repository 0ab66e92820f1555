//! Writes converted traces in TLA+ syntax, as input for TLC.

use std::collections::BTreeMap;
use std::fmt::Write as _;

use serde_json::Value;

use super::Behaviour;

/// The module that `TraceX.tla` extends.
pub(super) fn module(behaviours: &[Behaviour]) -> Result<String, String> {
    let mut text = String::from("---- MODULE TraceData ----\n\\* Made by `make trace-check`.\n");
    let mut headers = Vec::new();
    let mut traces = Vec::new();
    let mut shared = SharedSteps::default();
    for behaviour in behaviours {
        headers.push(value(&Value::Object(behaviour.header.clone()))?);
        let steps: Vec<String> = behaviour.steps.iter().map(value).collect::<Result<_, _>>()?;
        // A single trace stays readable.
        traces.push(match behaviours.len() {
            1 => format!("<<\n{}\n>>", steps.join(",\n")),
            _ => shared.trace(steps),
        });
    }
    text += "LOCAL INSTANCE Sequences\n";
    let mut define = |name: &str, items: &[String]| {
        writeln!(text, "{name} == <<\n{}\n>>", items.join(",\n")).expect("a string takes all");
    };
    define("Header", &headers);
    define("SharedSteps", &shared.steps);
    define("Traces", &traces);
    text += "====\n";
    Ok(text)
}

/// The steps of several traces, each only once: TLC parses slowly, and corrupted traces have nearly
/// all steps in common.
#[derive(Default)]
struct SharedSteps {
    steps: Vec<String>,
    /// The position of each, from 1 on.
    positions: BTreeMap<String, usize>,
}

impl SharedSteps {
    /// An expression for the sequence of these steps.
    fn trace(&mut self, steps: Vec<String>) -> String {
        let position = |step| {
            let known = self.positions.entry(step).or_insert_with_key(|step| {
                self.steps.push(step.clone());
                self.steps.len()
            });
            known.to_string()
        };
        let positions = steps.into_iter().map(position).collect::<Vec<_>>().join(",");
        // Concatenation makes TLC evaluate the function once, not at each use; but only if no name
        // in it is also that of a variable.
        let function = r"[nth \in DOMAIN picked |-> SharedSteps[picked[nth]]]";
        format!(r"LET picked == <<{positions}>> IN {function} \o <<>>")
    }
}

/// Converts JSON to a TLA+ expression: an object becomes a record, an array a sequence, and null
/// the string `nil`. Fails for an empty object, or a number that is not a 32-bit integer.
pub fn value(json: &Value) -> Result<String, String> {
    Ok(match json {
        Value::Null => "\"nil\"".to_owned(),
        Value::Bool(true) => "TRUE".to_owned(),
        Value::Bool(false) => "FALSE".to_owned(),
        // TLC's integers have 32 bits.
        Value::Number(number) => match number.as_i64().map(i32::try_from) {
            Some(Ok(small)) => small.to_string(),
            Some(Err(_)) | None => return Err(format!("{number} is too large for TLC")),
        },
        Value::String(text) => format!("{text:?}"),
        Value::Array(items) => {
            let items: Vec<String> = items.iter().map(value).collect::<Result<_, _>>()?;
            format!("<<{}>>", items.join(", "))
        }
        Value::Object(members) if members.is_empty() => {
            return Err("a record without members".into());
        }
        Value::Object(members) => {
            let member =
                |(name, item): (&String, &Value)| Ok(format!("{name} |-> {}", value(item)?));
            let members: Vec<String> = members.iter().map(member).collect::<Result<_, String>>()?;
            format!("[{}]", members.join(", "))
        }
    })
}
