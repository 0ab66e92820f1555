//! Binds the arguments of filters and functions as Python does: by position or by name, with `none`
//! as an ordinary value.

use minijinja::value::ValueKind;
use minijinja::{Error, ErrorKind, Value};

use crate::template::{TEXT_BYTES_MAX, python, setting};

/// A parameter of a filter or function, with the value that the call gave for it, if any.
pub(super) struct JinjaCallArgument {
    name: &'static str,
    pub(super) given: Option<Value>,
}

/// Matches the positional and named arguments of a Jinja call to its parameters, as Python does.
/// `names` lists the parameters, separated by spaces.
pub(super) fn bind<const N: usize>(
    arguments: &[Value],
    names: &'static str,
) -> Result<[JinjaCallArgument; N], Error> {
    let (positional, named) = split(arguments);
    if positional.len() > N {
        return Err(ErrorKind::TooManyArguments.into());
    }
    let mut names = names.split(' ');
    let mut bound: [JinjaCallArgument; N] = std::array::from_fn(|at| JinjaCallArgument {
        name: names.next().expect("each parameter has a name"),
        given: positional.get(at).cloned(),
    });
    for (name, value) in named.first().map_or(Ok(Vec::new()), python::pairs)? {
        let free = bound
            .iter_mut()
            .find(|parameter| name.as_str() == Some(parameter.name) && parameter.given.is_none());
        let why = || format!("the argument {name} is repeated or not supported");
        free.ok_or_else(|| Error::new(ErrorKind::TooManyArguments, why()))?.given = Some(value);
    }
    Ok(bound)
}

/// Splits off the named arguments. Returns the positional ones, and a slice that is empty or holds
/// the map of the named ones.
pub(super) fn split(arguments: &[Value]) -> (&[Value], &[Value]) {
    let has_named = arguments.last().is_some_and(Value::is_kwargs);
    arguments.split_at(arguments.len() - usize::from(has_named))
}

/// Binds the single argument of a filter that has no other parameters.
pub(super) fn only(arguments: &[Value]) -> Result<JinjaCallArgument, Error> {
    bind(arguments, "value").map(|[value]| value)
}

impl JinjaCallArgument {
    pub(super) fn value(&self) -> Result<&Value, Error> {
        self.given.as_ref().ok_or_else(|| Error::new(ErrorKind::MissingArgument, self.name))
    }

    /// Returns the argument's value, or `None` if it is missing or `none`.
    pub(super) fn optional(&self) -> Option<&Value> {
        self.given.as_ref().filter(|value| !value.is_none())
    }

    pub(super) fn string(&self) -> Result<&str, Error> {
        self.value()?.as_str().ok_or_else(|| self.expected("a string"))
    }

    pub(super) fn string_or<'a>(&'a self, default: &'a str) -> Result<&'a str, Error> {
        if self.given.is_some() { self.string() } else { Ok(default) }
    }

    /// Converts the argument, whatever its type, to text as Python's `str` does.
    pub(super) fn text(&self) -> Result<String, Error> {
        python::text(self.value()?)
    }

    pub(super) fn flag_or(&self, default: bool) -> bool {
        self.given.as_ref().map_or(default, setting::is_true)
    }

    /// Returns the argument as a width or count. Fails above `TEXT_BYTES_MAX`, because the filter
    /// may allocate a text of that length.
    pub(super) fn size(&self) -> Result<usize, Error> {
        let size = Some(self.value()?).filter(|value| value.is_integer()).and_then(Value::as_usize);
        let size = size.filter(|size| *size <= TEXT_BYTES_MAX);
        size.ok_or_else(|| self.expected(&format!("an integer from 0 to {TEXT_BYTES_MAX}")))
    }

    pub(super) fn size_or(&self, default: usize) -> Result<usize, Error> {
        if self.optional().is_some() { self.size() } else { Ok(default) }
    }

    pub(super) fn items(&self) -> Result<Vec<Value>, Error> {
        python::items(self.value()?)
    }

    pub(super) fn pairs(&self) -> Result<Vec<(Value, Value)>, Error> {
        python::pairs(self.value()?)
    }

    pub(super) fn expected(&self, what: &str) -> Error {
        let kind = self.given.as_ref().map_or(ValueKind::Undefined, Value::kind);
        invalid(format!("`{}` must be {what}, and this {kind} is not", self.name))
    }
}

pub(super) fn check_length(bytes: usize) -> Result<(), Error> {
    if bytes > TEXT_BYTES_MAX { Err(ErrorKind::WriteFailure.into()) } else { Ok(()) }
}

/// The most items of a list that a template builds. Adding lists is lazy, and so
/// costs no steps; but the result takes time and memory when it is used.
pub(super) const ITEMS_MAX: usize = 1_000_000;

pub(super) fn check_count(items: usize) -> Result<(), Error> {
    if items > ITEMS_MAX {
        return Err(invalid(format!("a list is limited to {ITEMS_MAX} items")));
    }
    Ok(())
}

pub(super) fn invalid(why: impl Into<String>) -> Error {
    Error::new(ErrorKind::InvalidOperation, why.into())
}
