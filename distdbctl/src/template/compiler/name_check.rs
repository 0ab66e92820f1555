//! Finds misspelt names before a template runs, even in the body of a loop that has no keys yet.

use std::collections::{BTreeMap, BTreeSet};

use distdb_protocol::key::Key;
use minijinja::Environment;
use minijinja::machinery::Instruction;
use minijinja::tests::{is_filter, is_test};

use crate::formats::template_syntax;
use crate::template::compiler::literals::{ExtractedJinjaLiterals, JinjaLiteralArgument};
use crate::template::compiler::program::{COLLECTION, CompiledTemplate};
use crate::template::{TemplateError, functions, methods};

/// The suspicious things that the check of a Jinja template has found, such as a probably misspelt
/// variable. They may be intended, so the template is still accepted.
pub(crate) struct TemplateWarnings {
    pub(crate) warnings: Vec<TemplateError>,
    /// The prefixes in the template's calls of `keys()` that look like mistakes. Each has the error
    /// to report if no key has that prefix.
    pub(crate) suspect_prefixes: Vec<(String, TemplateError)>,
}

pub(crate) fn check(
    program: &CompiledTemplate<'_>,
    literals: &ExtractedJinjaLiterals,
    environment: &Environment<'_>,
) -> Result<TemplateWarnings, TemplateError> {
    let names = JinjaNameChecker::new(program, environment);
    let mut blocks = BTreeSet::new();
    for (instruction, line) in program.instructions() {
        // Refuse a template that runs a `{% block %}` again, with `self.name()`. The output could
        // differ from Jinja2's: only MiniJinja lets the block see the caller's variables.
        if matches!(instruction, Instruction::CallBlock(name) if !blocks.insert(*name)) {
            return Err(TemplateError {
                line,
                why: "a block can't be called; use a macro".to_owned(),
            });
        }
        names.check_instruction(instruction).map_err(|why| TemplateError { line, why })?;
    }
    let mut suspect_prefixes = Vec::new();
    for argument in
        literals.arguments.iter().filter(|argument| !names.own.contains(&*argument.callee))
    {
        let mistake = |why| TemplateError { line: argument.line, why };
        names.check_argument(argument).map_err(mistake)?;
        let suspicion =
            template_syntax::in_jinja_prefix(&argument.text).filter(|_| argument.callee == "keys");
        suspect_prefixes.extend(suspicion.map(|why| (argument.text.clone(), mistake(why))));
    }
    Ok(TemplateWarnings { warnings: names.undefined_in_loops(program), suspect_prefixes })
}

struct JinjaNameChecker<'a> {
    environment: &'a Environment<'a>,
    /// The names of the variables and macros that the template defines.
    own: BTreeSet<&'a str>,
    /// The names for which `x.name()` is not reported as an unknown method, because `name` may be a
    /// field that holds a macro. These are the fields that the template assigns, and all its string
    /// literals. Any literal could name a field, as in `{"name": my_macro}`.
    fields: BTreeSet<&'a str>,
    /// The names whose existence the template tests, as in `"foo" is filter` or `"foo" is test`.
    /// Using such a filter or test is accepted even if it is unknown.
    optional: BTreeSet<&'a str>,
}

#[expect(clippy::wildcard_enum_match_arm, reason = "other instructions have no such names")]
impl<'a> JinjaNameChecker<'a> {
    fn new(program: &'a CompiledTemplate<'_>, environment: &'a Environment<'a>) -> Self {
        let [mut own, mut fields, mut optional] = [const { BTreeSet::new() }; 3];
        let mut last_string = None;
        for (instruction, _) in program.instructions() {
            match instruction {
                Instruction::StoreLocal(name) => own.extend([*name]),
                Instruction::SetAttr(name) => fields.extend([*name]),
                Instruction::LoadConst(value) => last_string = value.as_str(),
                Instruction::PerformTest("filter" | "test", ..) => optional.extend(last_string),
                _ => {}
            }
            fields.extend(last_string);
        }
        Self { environment, own, fields, optional }
    }

    fn is_defined(&self, name: &str) -> bool {
        self.own.contains(name)
            || ["loop", "caller"].contains(&name)
            || functions::NAMES.contains(&name)
            || self.environment.globals().any(|(global, _)| global == name)
    }

    fn check_instruction(&self, instruction: &Instruction<'_>) -> Result<(), String> {
        match *instruction {
            Instruction::ApplyFilter(name, ..) => self.check_filter(name),
            Instruction::PerformTest(name, ..) => self.check_test(name),
            Instruction::CallFunction(name, _) => require(self.is_defined(name), "function", name),
            Instruction::CallMethod(name, _) => {
                require(methods::exists(name) || self.fields.contains(name), "method", name)
            }
            Instruction::Include(_) | Instruction::LoadBlocks => {
                Err("include, import and extends are not supported".to_owned())
            }
            _ => Ok(()),
        }
    }

    fn check_argument(&self, argument: &JinjaLiteralArgument) -> Result<(), String> {
        let text = argument.text.as_str();
        let wrong = |error| format!("{text:?}: {error}");
        match (argument.callee.as_str(), argument.position) {
            ("map", 0) => self.check_filter(text.trim_start_matches(COLLECTION)),
            ("select" | "reject", 0) | ("selectattr" | "rejectattr", 1) => self.check_test(text),
            ("key" | "exists", 0) => Key::try_from(text).map(drop).map_err(wrong),
            ("keys", 0) => functions::check_folder(text),
            _ => Ok(()),
        }
    }

    fn check_filter(&self, name: &str) -> Result<(), String> {
        let exists = is_filter(&self.environment.empty_state(), name);
        require(exists || self.optional.contains(name), "filter", name)
    }

    fn check_test(&self, name: &str) -> Result<(), String> {
        let exists = is_test(&self.environment.empty_state(), name);
        require(exists || self.optional.contains(name), "test", name)
    }

    /// Returns a warning for each probably misspelt variable: one that is used in a loop, but is
    /// never set, tested or given a default.
    fn undefined_in_loops(&self, program: &CompiledTemplate<'_>) -> Vec<TemplateError> {
        let mut used = BTreeMap::new();
        let mut guarded = BTreeSet::new();
        let mut loops = 0;
        // The undefined variables read since the template's last output. They get no warning if
        // they turn out to feed a condition, `is defined` or `default`. The author then probably
        // knows that they may be undefined.
        let mut recent = Vec::new();
        for (instruction, line) in program.instructions() {
            match *instruction {
                Instruction::Iterate(_) => loops += 1,
                Instruction::PopLoopFrame => loops -= 1,
                Instruction::Lookup(name) if !self.is_defined(name) => {
                    recent.push(name);
                    if loops > 0 {
                        used.entry(name).or_insert(line);
                    }
                }
                Instruction::Emit | Instruction::EmitRaw(_) => recent.clear(),
                Instruction::PerformTest("defined" | "undefined", ..)
                | Instruction::ApplyFilter("default" | "d", ..)
                | Instruction::JumpIfFalse(_)
                | Instruction::JumpIfFalseOrPop(_)
                | Instruction::JumpIfTrueOrPop(_) => guarded.extend(recent.drain(..)),
                _ => {}
            }
        }
        used.retain(|name, _| !guarded.contains(name));
        let mistake =
            |(name, line)| TemplateError { line, why: format!("{name} is never defined") };
        used.into_iter().map(mistake).collect()
    }
}

fn require(exists: bool, kind: &str, name: &str) -> Result<(), String> {
    if exists { Ok(()) } else { Err(format!("unknown {kind}: {name}; see distdbctl help jinja")) }
}
