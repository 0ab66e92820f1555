//! A compiled template. MiniJinja has no hook for changing its operators, so their instructions are
//! replaced after compiling.

use std::collections::BTreeMap;

use minijinja::machinery::{self, Instruction, Instructions};
use minijinja::syntax::SyntaxConfig;
use minijinja::{AutoEscape, Environment, Error, Value};

use crate::jinja::compiler::literals::ExtractedJinjaLiterals;
use crate::jinja::compiler::statements::JinjaStatementCompiler;
use crate::jinja::operators::{
    CHAIN, CHAIN_IN, CONCAT, FIELD, IN, INDEX, ITERABLE, LIKE, MAP, POWER, PRODUCT, REMAINDER,
    SLICE, SUM, UNCACHED,
};
use crate::jinja::{TemplateError, methods};

/// The optional prefix of Ansible's built-in filters and tests.
pub(crate) const COLLECTION: &str = "ansible.builtin.";

pub(crate) struct CompiledTemplate<'a> {
    main: Instructions<'a>,
    blocks: BTreeMap<&'a str, Instructions<'a>>,
}

impl<'a> CompiledTemplate<'a> {
    pub(crate) fn compile(
        literals: &'a ExtractedJinjaLiterals,
        syntax: &SyntaxConfig,
    ) -> Result<Self, TemplateError> {
        let mut compiler = JinjaStatementCompiler::new(&literals.source);
        compiler.statement(&machinery::parse(&literals.source, "", syntax.clone())?)?;
        let (mut main, mut blocks) = compiler.finish();
        for code in blocks.values_mut().chain([&mut main]) {
            adapt(code, literals);
        }
        Ok(Self { main, blocks })
    }

    /// Returns all instructions, each with its line in the template.
    pub(crate) fn instructions(&self) -> impl Iterator<Item = (&Instruction<'a>, usize)> {
        [&self.main].into_iter().chain(self.blocks.values()).flat_map(|code| {
            (0..).map_while(|at| Some((code.get(at)?, code.get_line(at).unwrap_or(1))))
        })
    }

    /// Removes the run-time checks that distdb has added to each `a[b]` in the template.
    ///
    /// A failed template is run again in this form, to get a better error message. MiniJinja can
    /// name the undefined value in its message only if no check stands between that value and the
    /// lookup.
    pub(crate) fn without_index_checks(mut self) -> Self {
        for code in self.blocks.values_mut().chain([&mut self.main]) {
            let mut at = 0;
            while let Some(instruction) = code.get(at) {
                let target =
                    if let Instruction::Jump(to) = instruction { code.get(*to) } else { None };
                if matches!(target, Some(Instruction::ApplyFilter(INDEX, ..))) {
                    *code.get_mut(at).expect("it was just read") = Instruction::GetItem;
                }
                at += 1;
            }
        }
        self
    }

    pub(crate) fn run(&self, environment: &'a Environment<'a>) -> Result<String, Error> {
        let mut text = String::new();
        let main = &self.main;
        let blocks = &self.blocks;
        let context = Value::from(());
        let mut output = machinery::make_string_output(&mut text);
        machinery::eval(environment, main, context, blocks, &mut output, AutoEscape::None)?;
        Ok(text)
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the others work as in Jinja2")]
fn adapt<'a>(code: &mut Instructions<'a>, literals: &ExtractedJinjaLiterals) {
    let test = |name| Instruction::PerformTest(name, Some(2), UNCACHED);
    let filter = |name| Instruction::ApplyFilter(name, Some(2), UNCACHED);
    // End the compiled template with a jump past the end. The loop below appends run-time checks
    // after this point, and execution must not fall through into them.
    let end = code.add(Instruction::Jump(u32::MAX));
    // Find out whether the template uses any filter that marks text as safe for HTML. In Jinja2,
    // `safe_text + other` silently escapes `other`, so each `+` then needs a run-time check. Other
    // templates skip that check, because it counts against their limit on evaluation steps.
    let marks = |name: &str| ["e", "escape", "forceescape", "safe", "tojson"].contains(&name);
    let has_markup = literals
        .arguments
        .iter()
        .any(|argument| argument.callee == "map" && marks(&argument.text))
        || (0..end).any(
            |at| matches!(code.get(at), Some(Instruction::ApplyFilter(name, ..)) if marks(name)),
        );
    for at in 0..end {
        let old = code.get(at).expect("it is before the end").clone();
        let new = match old {
            Instruction::Lookup(name) => {
                literals.value(name).cloned().map_or(old, Instruction::LoadConst)
            }
            Instruction::Lt => test("<"),
            Instruction::Lte => test("<="),
            Instruction::Gt => test(">"),
            Instruction::Gte => test(">="),
            Instruction::In => filter(IN),
            Instruction::StringConcat => filter(CONCAT),
            Instruction::Rem => filter(REMAINDER),
            Instruction::ApplyFilter(name, count, slot) => {
                Instruction::ApplyFilter(name.trim_start_matches(COLLECTION), count, slot)
            }
            Instruction::PerformTest(name, count, slot) => {
                Instruction::PerformTest(name.trim_start_matches(COLLECTION), count, slot)
            }
            Instruction::Add if !has_markup => continue,
            Instruction::GetItem if has_plain_index(code, at) => continue,
            _ => match with_checks(old, purpose(code, at)) {
                Some(steps) => detour(code, at, steps),
                None => continue,
            },
        };
        *code.get_mut(at).expect("it is before the end") = new;
    }
}

/// Whether the `a[b]` at instruction `at` surely means the same in MiniJinja as in Jinja2, and so
/// needs no run-time check.
///
/// That holds if `b` is an integer or string literal, except for the name of a dict method. In
/// Jinja2, `a["items"]` returns the method `items` if `a` has no such field.
fn has_plain_index(code: &Instructions<'_>, at: u32) -> bool {
    use Instruction::{Jump, JumpIfFalseOrPop, JumpIfTrueOrPop, LoadConst};
    let is_one_branch = matches!(code.get(at - 2), Some(Jump(to) | JumpIfFalseOrPop(to) | JumpIfTrueOrPop(to)) if *to == at);
    let Some(LoadConst(index)) = code.get(at - 1).filter(|_| !is_one_branch) else { return false };
    index.as_str().map_or(index.is_integer(), |name| !methods::is_map_method(name))
}

/// Returns how the template uses the result of the instruction `at`:
/// - the name of a Jinja test, such as `defined` for `x is defined`, or `truthy` for `if x`;
/// - [`methods::STORED`] if it is assigned to a variable;
/// - `None` for any other use.
fn purpose<'a>(code: &Instructions<'a>, at: u32) -> Option<&'a str> {
    use Instruction::{JumpIfFalse, JumpIfFalseOrPop, JumpIfTrueOrPop, Not};
    match code.get(at + 1) {
        Some(Instruction::PerformTest(name, Some(1), _)) => Some(name),
        Some(JumpIfFalse(_) | JumpIfFalseOrPop(_) | JumpIfTrueOrPop(_) | Not) => Some("truthy"),
        Some(Instruction::StoreLocal(_)) => Some(methods::STORED),
        _ => None,
    }
}

/// Returns the instruction `old` together with checks that refuse the operands or results that
/// MiniJinja accepts but Python does not. Returns `None` if `old` needs no checks.
#[expect(clippy::wildcard_enum_match_arm, reason = "the others work as in Jinja2")]
fn with_checks<'a>(old: Instruction<'a>, purpose: Option<&str>) -> Option<Vec<Instruction<'a>>> {
    let load_purpose = || Instruction::LoadConst(purpose.into());
    let filter = |name, operands| Instruction::ApplyFilter(name, Some(operands), UNCACHED);
    let after = |check| vec![filter(check, 2), Instruction::UnpackList(2), old.clone()];
    Some(match old {
        // This instruction is the first comparison in a chain such as `a < b < c`. MiniJinja does
        // not export the type of `operator`, so match on its `Debug` output.
        Instruction::CompareAndPreserve(operator) => match &*format!("{operator:?}") {
            "Eq" | "Ne" => return None,
            "In" => vec![filter(CHAIN_IN, 2), Instruction::UnpackList(2)],
            "NotIn" => vec![filter(CHAIN_IN, 2), Instruction::UnpackList(2), Instruction::Not],
            _ => after(CHAIN),
        },
        Instruction::Add => vec![filter(SUM, 2), Instruction::UnpackList(3), old, filter(LIKE, 2)],
        Instruction::Mul => after(PRODUCT),
        Instruction::GetItem if purpose.is_some() => {
            vec![load_purpose(), filter(INDEX, 3), Instruction::UnpackList(2), old]
        }
        Instruction::GetItem => after(INDEX),
        Instruction::Pow => vec![old, filter(POWER, 1)],
        Instruction::BuildMap(_) => vec![old, filter(MAP, 1)],
        Instruction::GetAttr(name) if methods::may_hide_field(name) => {
            vec![Instruction::LoadConst(name.into()), load_purpose(), filter(FIELD, 3), old]
        }
        Instruction::Slice => {
            vec![filter(SLICE, 4), Instruction::UnpackList(5), old, filter(LIKE, 2)]
        }
        Instruction::PushLoop(_) => vec![filter(ITERABLE, 1), old],
        _ => return None,
    })
}

/// Replaces the one instruction at `at` by several `steps`, without shifting other instructions. It
/// appends `steps` to the program, followed by a jump back to `at + 1`. Returns a jump to `steps`,
/// which the caller must store at `at`.
fn detour<'a>(
    code: &mut Instructions<'a>,
    at: u32,
    steps: Vec<Instruction<'a>>,
) -> Instruction<'a> {
    let line = code.get_line(at).and_then(|line| line.try_into().ok()).unwrap_or(1);
    let positions = Vec::from_iter(steps.into_iter().map(|step| code.add_with_line(step, line)));
    code.add(Instruction::Jump(at + 1));
    Instruction::Jump(positions[0])
}
