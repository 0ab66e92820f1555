//! Filters for numbers and truth values.

use minijinja::value::Kwargs;
use minijinja::{Error, Value};

use crate::template::arguments::{JinjaCallArgument, bind, invalid, only};
use crate::template::filters::NamedJinjaFilter;
use crate::template::{python, setting};

pub(crate) const FILTERS: &[NamedJinjaFilter] = &[
    ("abs", |arguments| minijinja::filters::abs(setting::operand(only(arguments)?.value()?))),
    ("filesizeformat", filesizeformat),
    ("float", float),
    ("int", int),
    ("pow", pow),
    ("round", round),
];

/// The filter `bool`. As in Ansible, only the words in `TRUE` are true, and any other text is
/// false. Unless it is a setting, such a word with white space around it is an error, because it
/// would silently count as false.
pub(crate) fn boolean(arguments: &[Value]) -> Result<Value, Error> {
    const TRUE: [&str; 4] = ["true", "yes", "on", "1"];
    let value = setting::operand(only(arguments)?.value()?);
    let Some(text) = value.as_str().map(str::to_lowercase) else {
        return Ok((python::number(&value) == Some(1.into())).into());
    };
    let is_true = TRUE.contains(&&*text);
    let word = text.trim();
    if !is_true && TRUE.contains(&word) {
        return Err(invalid(format!("{text:?} would be false; use the filter trim before bool")));
    }
    Ok(is_true.into())
}

/// The filter `int`. Jinja2 gives 0 for text that is no number; here that is an error, unless a
/// default is given.
fn int(arguments: &[Value]) -> Result<Value, Error> {
    let [value, default, base] = bind(arguments, "value default base")?;
    let (radix, prefix) = match base.size_or(10)? {
        2 => (2, "0b"),
        8 => (8, "0o"),
        16 => (16, "0x"),
        radix @ 3..=36 => (u32::try_from(radix).expect("it is small"), ""),
        _ => return Err(base.expected("from 2 to 36")),
    };
    let digits = digits(&value)?;
    let radix = if value.string().is_ok() { radix } else { 10 };
    let has_prefix = digits.trim_start_matches(['+', '-']).starts_with(prefix);
    let plain = digits.replacen(prefix, "", usize::from(has_prefix));
    if let Ok(number) = i128::from_str_radix(&plain, radix) {
        return Ok(number.into());
    }
    let unsigned = plain.strip_prefix(['+', '-']).unwrap_or(&plain);
    if !unsigned.is_empty() && unsigned.chars().all(|digit| digit.is_digit(radix)) {
        return Err(invalid("the number is out of range; use fewer digits, as in VALUE[:8]"));
    }
    match digits.parse::<f64>() {
        Ok(number) => {
            let whole = format!("{:.0}", number.trunc()).parse::<i128>();
            whole.map(Value::from).map_err(|_| invalid("the number is out of range"))
        }
        Err(_) => default.given.map_or_else(|| fallback(&value), Ok),
    }
}

fn float(arguments: &[Value]) -> Result<Value, Error> {
    let [value, default] = bind(arguments, "value default")?;
    let parsed = digits(&value)?.parse::<f64>().ok().map(Value::from);
    parsed.or(default.given).map_or_else(|| float(&[fallback(&value)?]), Ok)
}

/// The filter `filesizeformat`. MiniJinja's version would print fractions of a byte, and give units
/// to negative sizes.
fn filesizeformat(arguments: &[Value]) -> Result<Value, Error> {
    let [value, binary] = bind(arguments, "value binary")?;
    let bytes = digits(&value)?.parse::<f64>().ok().filter(|bytes| bytes.is_finite());
    let bytes = bytes.ok_or_else(|| value.expected("a number"))?;
    let is_binary = binary.flag_or(false);
    if bytes.total_cmp(&1.0).is_ne() && bytes < if is_binary { 1024.0 } else { 1000.0 } {
        return Ok(format!("{} Bytes", int(&[bytes.into()])?).into());
    }
    Ok(minijinja_contrib::filters::filesizeformat(bytes, Some(is_binary)).into())
}

/// Returns `value` as text for Rust's number parsers. Removes what only Python allows in a number:
/// surrounding white space, and `_` between digits.
fn digits(value: &JinjaCallArgument) -> Result<String, Error> {
    let text = python::number(value.value()?)
        .map_or_else(|| value.text(), |number| python::text(&number))?;
    if text.chars().any(|character| character.is_numeric() && !character.is_ascii()) {
        return Err(value.expected("a number in ASCII digits"));
    }
    let text = text.trim().to_lowercase();
    let is_digit = |character: char| character.is_ascii_hexdigit();
    let is_between =
        |(at, _)| text[..at].ends_with(is_digit) && text[at + 1..].starts_with(is_digit);
    Ok(if text.match_indices('_').all(is_between) { text.replace('_', "") } else { text })
}

/// Returns the number for a `value` without decimal digits: `none`, or a setting such as `yes`.
fn fallback(value: &JinjaCallArgument) -> Result<Value, Error> {
    value.optional().map_or(Some(0.into()), setting::number).ok_or_else(|| {
        invalid("the value is not a number; to allow that, give a default, as in int(0)")
    })
}

fn real(value: &JinjaCallArgument) -> Result<f64, Error> {
    let number = python::number(&setting::operand(value.value()?));
    f64::try_from(number.ok_or_else(|| value.expected("a number"))?)
}

fn pow(arguments: &[Value]) -> Result<Value, Error> {
    let [base, exponent] = bind(arguments, "x y")?;
    let power = Some(real(&base)?.powf(real(&exponent)?)).filter(|power| power.is_finite());
    power.map(Value::from).ok_or_else(|| invalid("the power is out of range"))
}

/// The filter `round`. As in Jinja2, the methods `ceil` and `floor` give a float, even for an
/// integer.
fn round(arguments: &[Value]) -> Result<Value, Error> {
    let [value, precision, method] = bind(arguments, "value precision method")?;
    let method = method.string_or("common")?;
    let number =
        if method == "common" { setting::operand(value.value()?) } else { real(&value)?.into() };
    if precision.optional().and_then(python::as_float).is_some() {
        return Err(precision.expected("an integer"));
    }
    let precision = precision.given.map(i32::try_from).transpose()?;
    let named = Kwargs::from_iter(None::<(&str, Value)>);
    minijinja::filters::round(number, precision, Some(method), named)
}
