//! Jinja's tests, as in `x is odd`, that MiniJinja lacks or evaluates differently.

use minijinja::value::{Rest, ValueOrKwargs};
use minijinja::{Environment, Error, State, Value};

use crate::template::arguments::{JinjaCallArgument, bind, invalid, only};
use crate::template::filters::regex;
use crate::template::operators::modulo;
use crate::template::{python, setting};

/// A Jinja test, such as `odd` in `x is odd`: its name and its implementation. The implementation
/// never gets an undefined argument, because the wrapper in `add` fails first.
type NamedJinjaTest = (&'static str, fn(&[Value]) -> Result<bool, Error>);

const TESTS: &[NamedJinjaTest] = &[
    ("all", |arguments| Ok(!truths(arguments)?.contains(&false))),
    ("any", |arguments| Ok(truths(arguments)?.contains(&true))),
    ("divisibleby", is_divisible),
    ("endingwith", |arguments| texts(arguments).map(|(text, end)| text.ends_with(&end))),
    ("even", |arguments| Ok(!modulo(only(arguments)?.value()?, &2.into())?.is_true())),
    ("falsy", |arguments| Ok(!setting::is_true(only(arguments)?.value()?))),
    ("lower", |arguments| Ok(minijinja::tests::is_lower(&only(arguments)?.text()?.into()))),
    ("match", |arguments| Ok(regex::position(arguments)? == Some(0))),
    ("odd", |arguments| Ok(modulo(only(arguments)?.value()?, &2.into())? == Value::from(1))),
    ("regex", |arguments| Ok(regex::position(arguments)?.is_some())),
    ("search", |arguments| Ok(regex::position(arguments)?.is_some())),
    ("startingwith", |arguments| texts(arguments).map(|(text, start)| text.starts_with(&start))),
    ("subset", |arguments| bind(arguments, "a b").and_then(|[part, all]| is_subset(&part, &all))),
    ("superset", |arguments| bind(arguments, "a b").and_then(|[all, part]| is_subset(&part, &all))),
    ("truthy", |arguments| Ok(setting::is_true(only(arguments)?.value()?))),
    ("upper", |arguments| Ok(minijinja::tests::is_upper(&only(arguments)?.text()?.into()))),
    ("version", is_version),
    ("version_compare", is_version),
];

pub(super) fn add(to: &mut Environment<'_>) {
    for (name, test) in TESTS {
        to.add_test(*name, move |state: &State<'_, '_>, all: Rest<ValueOrKwargs>| {
            test(&python::all_defined(state, &all.into_values())?)
        });
    }
    for (name, boolean) in [("true", true), ("false", false)] {
        to.add_test(name, move |value: &Value| is_same(value, &boolean.into()));
    }
    to.add_test("sameas", is_same);
    to.add_test("mapping", python::is_dict);
    for name in ["iterable", "sequence"] {
        to.add_test(name, |value: &Value| !value.is_none() && value.try_iter().is_ok());
    }
}

fn is_same(value: &Value, other: &Value) -> bool {
    minijinja::tests::is_sameas(value, other) || setting::are_equivalent(value, other)
}

fn texts(arguments: &[Value]) -> Result<(String, String), Error> {
    let [value, other] = bind(arguments, "value other")?;
    Ok((value.text()?, other.text()?))
}

fn truths(arguments: &[Value]) -> Result<Vec<bool>, Error> {
    Ok(only(arguments)?.items()?.iter().map(setting::is_true).collect())
}

fn is_divisible(arguments: &[Value]) -> Result<bool, Error> {
    let [value, divisor] = bind(arguments, "value num")?;
    Ok(!modulo(value.value()?, divisor.value()?)?.is_true())
}

fn is_subset(part: &JinjaCallArgument, all: &JinjaCallArgument) -> Result<bool, Error> {
    let mut all = all.items()?;
    all.sort();
    Ok(part.items()?.iter().all(|item| all.binary_search(item).is_ok()))
}

fn is_version(arguments: &[Value]) -> Result<bool, Error> {
    let [left, right, operator] = bind(arguments, "value version operator")?;
    let order = python::order(&version(&left)?, &version(&right)?);
    let order = order.map_err(|_| invalid("one version has a number where the other has text"))?;
    Ok(match operator.string_or("eq")? {
        "==" | "=" | "eq" => order.is_eq(),
        "!=" | "<>" | "ne" => order.is_ne(),
        "<" | "lt" => order.is_lt(),
        "<=" | "le" => order.is_le(),
        ">" | "gt" => order.is_gt(),
        ">=" | "ge" => order.is_ge(),
        _ => return Err(operator.expected("a comparison, such as >=")),
    })
}

/// Splits a version into parts as Ansible's loose version does: runs of digits, of lower-case
/// letters, and of anything else but dots.
fn version(value: &JinjaCallArgument) -> Result<Value, Error> {
    if !value.value()?.is_true() {
        return Err(value.expected("a version"));
    }
    let class = |character: &char| {
        (character.is_ascii_digit(), character.is_ascii_lowercase(), *character == '.')
    };
    let text = Vec::from_iter(value.text()?.chars());
    let runs = text.chunk_by(|left, right| class(left) == class(right)).filter(|run| run[0] != '.');
    Ok(runs
        .map(String::from_iter)
        .map(|part| part.parse::<u128>().map_or(part.into(), Value::from))
        .collect())
}
