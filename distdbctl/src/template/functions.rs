//! The functions and variables through which a template reads keys, environment variables, and the
//! names of the node and the machine.

use std::collections::BTreeMap;
use std::env::{self, VarError};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, Weak};

use distdb_protocol::client::prefix::{folder_of, lacks_separator};
use distdb_protocol::identity::NodeName;
use distdb_protocol::key::{Key, check_prefix};
use distdb_protocol::ops::failure::{ErrorCode, Failure};
use distdb_protocol::ops::keys::Selection;
use minijinja::value::{Kwargs, Rest, ValueOrKwargs};
use minijinja::{Environment, Error, ErrorKind, State, Value};

use crate::connect::change_watcher::SELECTIONS_MAX;
use crate::connect::key_snapshot::LazyKeyValueSnapshot;
use crate::template::arguments::invalid;
use crate::template::render_error::RenderError;
use crate::template::{prefix_map, setting};

/// The names of the functions and variables that distdb provides to Jinja templates.
pub(super) const NAMES: [&str; 6] = ["key", "exists", "keys", "env", "node", "hostname"];

/// The dummy value of an unread key during a trial evaluation, which only finds out which keys a
/// template needs. It is valid as a number, a boolean and JSON. In a condition it is true, so that
/// the trial also finds the keys in the body of an `if`.
const GUESSED_VALUE: &str = "1";

/// Adds distdb's template functions and variables, such as `key` and `node`, to a MiniJinja
/// environment. If `has_guessed` is given, the functions may return dummy values for keys that were
/// not read yet, and set that flag when they do.
pub(super) fn add(
    to: &mut Environment<'_>,
    snapshot: &Arc<Mutex<LazyKeyValueSnapshot>>,
    has_guessed: Option<Arc<AtomicBool>>,
    node: &NodeName,
) {
    setting::forget_all();
    let snapshot = Arc::downgrade(snapshot);
    let reader = TemplateKeyReader { snapshot, has_guessed, prefix_maps: Arc::default() };
    let for_key = reader.clone();
    let for_exists = reader.clone();
    to.add_function("key", move |name: &str, rest: Rest<ValueOrKwargs>| for_key.key(name, &rest));
    to.add_function("exists", move |name: &str| for_exists.exists(name));
    to.add_function("keys", move |state: &State<'_, '_>, prefix: &str| reader.keys(state, prefix));
    to.add_function("env", variable);
    to.add_global("node", node.as_str());
    if let Ok(hostname) = nix::unistd::gethostname() {
        to.add_global("hostname", hostname.to_string_lossy().into_owned());
    }
}

/// Reads keys for the template functions `key`, `exists` and `keys`. Its reference to `snapshot` is
/// weak, so that the caller can take the snapshot out of its `Arc` after the evaluation.
#[derive(Clone)]
struct TemplateKeyReader {
    snapshot: Weak<Mutex<LazyKeyValueSnapshot>>,
    has_guessed: Option<Arc<AtomicBool>>,
    /// A cache of the results of the template function `keys`, by prefix, for one evaluation. Empty
    /// results are not cached, because a template could fill the cache with any number of them.
    prefix_maps: Arc<Mutex<BTreeMap<String, Value>>>,
}

impl TemplateKeyReader {
    /// The function `key`. A missing key is an error rather than an undefined value, which some
    /// filters would silently accept.
    fn key(&self, name: &str, rest: &[ValueOrKwargs]) -> Result<Value, Error> {
        let default = default_in(rest)?;
        let selection = key_selection(name)?;
        if self.guesses(&selection) {
            return Ok(default.unwrap_or_else(|| setting::of(GUESSED_VALUE)));
        }
        let found = self.with_snapshot(&selection, |snapshot| {
            snapshot.values().get(name).map(|value| text(name, value))
        })?;
        found.or(default.map(Ok)).unwrap_or_else(|| {
            let missing = Failure::new(ErrorCode::NotFound, format!("missing key: {name}"));
            let missing = missing.with_hint("if it is optional, write key(NAME, DEFAULT)");
            Err(raise(RenderError::Data(missing.into())))
        })
    }

    fn exists(&self, name: &str) -> Result<bool, Error> {
        let selection = key_selection(name)?;
        if self.guesses(&selection) {
            return Ok(true);
        }
        self.with_snapshot(&selection, |snapshot| snapshot.values().contains_key(name))
    }

    /// The template function `keys`, which returns a map of the keys with `prefix`. The map is
    /// cached, so only the first call for a prefix counts its entries against the limit on
    /// evaluation steps.
    fn keys(&self, state: &State<'_, '_>, prefix: &str) -> Result<Value, Error> {
        let mut prefix_maps = self.prefix_maps.lock().expect("no holder panics");
        if let Some(map) = prefix_maps.get(prefix) {
            return Ok(map.clone());
        }
        check_folder(prefix).map_err(invalid)?;
        let selection = Selection::Prefix(prefix.to_owned());
        if self.guesses(&selection) {
            return Ok(Value::from_pairs(Vec::<(Value, Value)>::new()));
        }
        let pairs = self.with_snapshot(&selection, |snapshot| {
            let pairs = snapshot.below(prefix).map(|(rest, value)| {
                text(&format!("{prefix}{rest}"), value).map(|value| (Value::from(rest), value))
            });
            pairs.collect::<Result<Vec<_>, _>>()
        })??;
        let count = pairs.len();
        state.consume_fuel(count as u64)?;
        let map = prefix_map::of(pairs);
        if count > 0 {
            prefix_maps.insert(prefix.to_owned(), map.clone());
        }
        Ok(map)
    }

    /// Decides whether the template gets a dummy value for `selection`, instead of a real read.
    /// Dummies are used only in a trial run, whose purpose is to collect keys to fetch in one
    /// batch.
    ///
    /// An unread key that is neither cached nor queued for fetching gets a dummy, and is queued.
    /// After the first dummy, everything not yet read gets one too. The template may be on a wrong
    /// branch by then, so real reads could be wasted.
    fn guesses(&self, selection: &Selection) -> bool {
        let Some(has_guessed) = &self.has_guessed else { return false };
        let shared = self.snapshot.upgrade().expect("it outlives the evaluation");
        let mut snapshot = shared.lock().expect("no holder panics");
        if snapshot.covers(selection) {
            return false;
        }
        if let Selection::Key(key) = selection
            && !snapshot.is_expected(key)
        {
            snapshot.expect(key);
            has_guessed.store(true, Ordering::Relaxed);
        }
        has_guessed.load(Ordering::Relaxed)
    }

    /// Calls `look` with the snapshot, after reading `selection` into it if necessary.
    fn with_snapshot<T>(
        &self,
        selection: &Selection,
        look: impl Fn(&LazyKeyValueSnapshot) -> T,
    ) -> Result<T, Error> {
        let shared = self.snapshot.upgrade().expect("it outlives the evaluation");
        let mut snapshot = shared.lock().expect("no holder panics");
        if !snapshot.covers(selection) {
            if snapshot.is_full() {
                let message = format!(
                    "it reads more than {SELECTIONS_MAX} keys and prefixes; call keys() for their \
                     common prefix first"
                );
                return Err(raise(RenderError::Data(
                    Failure::new(ErrorCode::TooLarge, message).into(),
                )));
            }
            snapshot.read(selection).map_err(|error| raise(RenderError::Read(error)))?;
        }
        Ok(look(&snapshot))
    }
}

fn variable(name: &str, rest: Rest<ValueOrKwargs>) -> Result<Value, Error> {
    let why = match (env::var(name), default_in(&rest)?) {
        (Ok(value), _) => return Ok(setting::of(&value)),
        (Err(VarError::NotPresent), Some(default)) => return Ok(default),
        (Err(VarError::NotPresent), None) => "is not set; set it, or write env(NAME, DEFAULT)",
        (Err(VarError::NotUnicode(_)), _) => "is not UTF-8",
    };
    let failure = Failure::bad_request(format!("the environment variable {name} {why}"));
    Err(raise(RenderError::Template(failure.into())))
}

/// Returns the default value in a template's call `key(name, default)` or `key(name, default=...)`.
/// MiniJinja's optional arguments can't be used for this, because they treat `none` as a missing
/// argument.
fn default_in(rest: &[ValueOrKwargs]) -> Result<Option<Value>, Error> {
    let default = match rest {
        [] => return Ok(None),
        [named] if named.is_kwargs() => {
            let named = Kwargs::try_from(Value::clone(named))?;
            let default = named.get::<Value>("default")?;
            named.assert_all_used().map(|()| default)?
        }
        [default] => Value::clone(default),
        _ => return Err(ErrorKind::TooManyArguments.into()),
    };
    // A string stands in for the setting, so `"false"` has the same type as the setting would.
    let text = default.as_str().filter(|_| !default.is_safe());
    Ok(Some(text.map(setting::of).unwrap_or(default)))
}

fn key_selection(name: &str) -> Result<Selection, Error> {
    Key::try_from(name).map(Selection::Key).map_err(|error| invalid(format!("{name:?}: {error}")))
}

fn text(key: &str, value: &[u8]) -> Result<Value, Error> {
    let text = str::from_utf8(value).map(setting::of);
    text.map_err(|_| invalid(format!("the value of {key} is not UTF-8")))
}

/// Wraps a [`RenderError`] in a MiniJinja error, so that a template function can abort the
/// evaluation with it.
fn raise(error: RenderError) -> Error {
    invalid(error.to_string()).with_source(error)
}

/// Checks the argument of `keys`. Templates use `keys("web")` for the folder `web/`, and also for
/// keys such as `web1`, so neither reading is safe.
pub(super) fn check_folder(prefix: &str) -> Result<(), String> {
    check_prefix(prefix).map_err(|error| format!("{prefix:?}: {error}"))?;
    if !lacks_separator(prefix) {
        return Ok(());
    }
    Err(format!(
        "keys({prefix:?}) would also match longer names; write keys({:?}) for the folder, or read \
         the folder above, and test each name with startswith",
        folder_of(prefix)
    ))
}
