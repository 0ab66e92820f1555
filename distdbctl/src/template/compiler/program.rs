//! A compiled template. MiniJinja has no hook for changing its operators, so their instructions are
//! replaced after compiling.

use std::collections::BTreeMap;

use minijinja::machinery::Instruction::{Jump, JumpIfFalse, JumpIfFalseOrPop, JumpIfTrueOrPop};
use minijinja::machinery::{self, Instruction, Instructions};
use minijinja::syntax::SyntaxConfig;
use minijinja::{AutoEscape, Environment, Error, Value};

use crate::template::compiler::literals::ExtractedJinjaLiterals;
use crate::template::compiler::original_code::OriginalCode;
use crate::template::compiler::statements::JinjaStatementCompiler;
use crate::template::operators::{
    ARGUMENTS, CHAIN, CHAIN_EQUAL, CHAIN_IN, CHAINED, CONCAT, EAGER, EQUAL, FIELD, HELD, IN, INDEX,
    ITERABLE, LIKE, MAP, NESTED, OPERAND, OR, POWER, PRODUCT, REMAINDER, SLICE, SUM, TRUTH,
    UNCACHED, UNEQUAL,
};
use crate::template::{TemplateError, methods};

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
            resolve_names(code, literals);
        }
        Ok(Self { main, blocks })
    }

    /// Replaces the instructions that MiniJinja would evaluate differently from Jinja2.
    pub(crate) fn adapted(mut self, literals: &ExtractedJinjaLiterals) -> Self {
        for code in self.blocks.values_mut().chain([&mut self.main]) {
            adapt(code, literals);
        }
        self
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
                let start = jump_target(instruction).unwrap_or(u32::MAX);
                let mut steps = (start..u32::MAX).map_while(|step| code.get(step)).skip(1);
                let is_check = matches!(steps.next(), Some(Instruction::ApplyFilter(INDEX, ..)));
                if is_check && steps.find_map(jump_target) == Some(at + 1) {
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

fn jump_target(instruction: &Instruction<'_>) -> Option<u32> {
    if let Jump(to) = instruction { Some(*to) } else { None }
}

/// Puts the literals back in place of their variables, and removes [`COLLECTION`] from the names of
/// filters and tests.
fn resolve_names(code: &mut Instructions<'_>, literals: &ExtractedJinjaLiterals) {
    let mut at = 0;
    while let Some(instruction) = code.get_mut(at) {
        if let Instruction::ApplyFilter(name, ..) | Instruction::PerformTest(name, ..) = instruction
        {
            *name = name.trim_start_matches(COLLECTION);
        } else if let Instruction::Lookup(name) = instruction
            && let Some(value) = literals.value(name)
        {
            *instruction = Instruction::LoadConst(value.clone());
        }
        at += 1;
    }
}

fn adapt(code: &mut Instructions<'_>, literals: &ExtractedJinjaLiterals) {
    // End the compiled template with a jump past the end. The loop below appends run-time checks
    // after this point, and execution must not fall through into them.
    let end = code.add(Jump(u32::MAX));
    // Find out whether the template uses any filter that marks text as safe for HTML. In Jinja2,
    // `safe_text + other` silently escapes `other`, so each `+` then needs a run-time check. Other
    // templates skip that check if they add a literal, because it counts against their steps.
    let marks = |name: &str| ["e", "escape", "forceescape", "safe", "tojson"].contains(&name);
    let has_markup = literals
        .arguments
        .iter()
        .any(|argument| argument.callee == "map" && marks(&argument.text))
        || (0..end).any(
            |at| matches!(code.get(at), Some(Instruction::ApplyFilter(name, ..)) if marks(name)),
        );
    let original = OriginalCode::new(code);
    // In `a or b`, a false `a` stays on the stack for the filter `OR`, which must run after `b`.
    // This maps the position after such a `b` to the filter's, where `b` continues instead.
    let mut redirections = BTreeMap::new();
    for at in 0..end {
        let redirected = |to| redirections.get(&to).copied().unwrap_or(to);
        let mut steps = with_checks(&original, at, has_markup);
        for step in &mut steps {
            if let Jump(to) | JumpIfFalse(to) | JumpIfFalseOrPop(to) | JumpIfTrueOrPop(to) = step {
                *to = redirected(*to);
            }
        }
        let new = match &steps[..] {
            [only] if redirected(at + 1) == at + 1 => only.clone(),
            _ => Jump(append(code, at, steps, redirected(at + 1))),
        };
        *code.get_mut(at).expect("it is before the end") = new;
        if let JumpIfTrueOrPop(to) = original.instructions[at as usize]
            && !original.has_boolean_operand(at)
        {
            redirections.insert(to, append(code, at, vec![filter(OR, 2)], redirected(to)));
        }
    }
}

/// Returns the instructions to run instead of the one at `at`, which check the operands or results
/// that MiniJinja would treat differently from Jinja2. If no check is needed, that is only the
/// instruction itself.
#[expect(clippy::wildcard_enum_match_arm, reason = "the others work as in Jinja2")]
fn with_checks<'a>(code: &OriginalCode<'a>, at: u32, has_markup: bool) -> Vec<Instruction<'a>> {
    use Instruction::{DiscardTop, DupTop, LoadConst, Not, Swap, UnpackList};
    let old = code.instructions[at as usize].clone();
    match old {
        // This instruction is the first comparison in a chain such as `a < b < c`. MiniJinja does
        // not export the type of `operator`, so match on its `Debug` output.
        Instruction::CompareAndPreserve(operator) => match &*format!("{operator:?}") {
            "Eq" => vec![filter(CHAIN_EQUAL, 2), UnpackList(2)],
            "Ne" => vec![filter(CHAIN_EQUAL, 2), UnpackList(2), Not],
            "In" => vec![filter(CHAIN_IN, 2), UnpackList(2)],
            "NotIn" => vec![filter(CHAIN_IN, 2), UnpackList(2), Not],
            _ => vec![filter(CHAIN, 2), UnpackList(2), LoadConst(0.into()), old, Swap, DiscardTop],
        },
        JumpIfFalse(_) | Not if !code.has_boolean_operand(at) => vec![filter(TRUTH, 1), old],
        JumpIfFalseOrPop(_) | JumpIfTrueOrPop(_) if code.has_boolean_operand(at) => vec![old],
        // In `a and b or c`, `a` is only a condition, so `or` must not keep its text `no` or `off`.
        JumpIfFalseOrPop(to) if code.passes_false_to_or(to) => vec![filter(TRUTH, 1), old],
        JumpIfFalseOrPop(to) => vec![DupTop, filter(TRUTH, 1), JumpIfFalse(to), DiscardTop],
        JumpIfTrueOrPop(to) => vec![DupTop, filter(TRUTH, 1), Not, JumpIfFalse(to)],
        Instruction::BuildMap(pairs) => {
            vec![Instruction::BuildList(Some(2 * pairs)), filter(MAP, 1)]
        }
        Instruction::GetItem => {
            let mut steps = Vec::new();
            if !code.has_plain_index(at) {
                steps.extend([LoadConst(code.purpose(at).into()), filter(INDEX, 3), UnpackList(2)]);
            }
            if code.may_chain(at) {
                steps.extend([Swap, filter(CHAINED, 1), Swap]);
            }
            [steps, vec![old]].concat()
        }
        Instruction::GetAttr(name) => {
            let mut steps = Vec::new();
            if methods::may_hide_field(name) {
                let purpose = LoadConst(code.purpose(at).into());
                steps.extend([LoadConst(name.into()), purpose, filter(FIELD, 3)]);
            }
            if code.may_chain(at) {
                steps.push(filter(CHAINED, 1));
            }
            [steps, vec![old]].concat()
        }
        Instruction::BuildList(Some(1..)) | Instruction::BuildTuple(_) => {
            vec![old, filter(NESTED, 1)]
        }
        // The filter checks a copy, because returning a list would take steps for its items.
        Instruction::SetAttr(_) if !code.assigns_sum(at) => {
            vec![Swap, DupTop, filter(HELD, 1), DiscardTop, Swap, old]
        }
        // `loop.changed(...)` keeps its arguments, and compares them with the next ones.
        Instruction::CallMethod("changed", count) => vec![
            Instruction::BuildList(count.map(usize::from)),
            filter(ARGUMENTS, 1),
            Instruction::UnpackLists(1),
            Instruction::CallMethod("changed", None),
        ],
        Instruction::Slice => {
            // `EAGER` is last, because each filter that returns the copy takes steps for its items.
            vec![filter(SLICE, 4), UnpackList(5), old, filter(LIKE, 2), filter(EAGER, 1)]
        }
        Instruction::PushLoop(_) => vec![filter(ITERABLE, 1), old],
        _ => operator_with_checks(code, at, has_markup),
    }
}

/// The part of [`with_checks`] for arithmetic and single comparisons.
#[expect(clippy::wildcard_enum_match_arm, reason = "the others work as in Jinja2")]
fn operator_with_checks<'a>(
    code: &OriginalCode<'a>,
    at: u32,
    has_markup: bool,
) -> Vec<Instruction<'a>> {
    use Instruction::{Swap, UnpackList};
    let old = code.instructions[at as usize].clone();
    let test = |name| Instruction::PerformTest(name, Some(2), UNCACHED);
    let product = || vec![filter(PRODUCT, 2), UnpackList(2), Instruction::Mul];
    let number = || filter(OPERAND, 1);
    let with_numbers = || vec![number(), Swap, number(), Swap, old.clone()];
    match old {
        Instruction::Eq => vec![filter(EQUAL, 2)],
        Instruction::Ne => vec![filter(UNEQUAL, 2)],
        Instruction::Lt => vec![test("<")],
        Instruction::Lte => vec![test("<=")],
        Instruction::Gt => vec![test(">")],
        Instruction::Gte => vec![test(">=")],
        Instruction::In => vec![filter(IN, 2)],
        Instruction::StringConcat => vec![filter(CONCAT, 2)],
        Instruction::Rem => vec![filter(REMAINDER, 2)],
        Instruction::Add => match code.literal_operand(at).filter(|_| !has_markup) {
            Some(literal) if literal.as_str().is_some() => vec![old],
            Some(_) => vec![Swap, number(), Swap, old],
            None => vec![filter(SUM, 2), UnpackList(3), old, filter(LIKE, 2)],
        },
        Instruction::Mul if code.repeats_text(at) => product(),
        Instruction::Mul => [product(), vec![filter(EAGER, 1)]].concat(),
        Instruction::Sub | Instruction::Div | Instruction::IntDiv => with_numbers(),
        Instruction::Pow => [with_numbers(), vec![filter(POWER, 1)]].concat(),
        Instruction::Neg => vec![number(), old],
        _ => vec![old],
    }
}

fn filter(name: &str, operands: u16) -> Instruction<'_> {
    Instruction::ApplyFilter(name, Some(operands), UNCACHED)
}

/// Appends `steps`, which stand for the instruction `at`, and a jump to `next`. Returns where
/// `steps` begin. A jump there replaces one instruction by several, without shifting any other.
fn append<'a>(code: &mut Instructions<'a>, at: u32, steps: Vec<Instruction<'a>>, next: u32) -> u32 {
    let line = code.get_line(at).and_then(|line| line.try_into().ok()).unwrap_or(1);
    let positions = Vec::from_iter(steps.into_iter().map(|step| code.add_with_line(step, line)));
    code.add(Jump(next));
    positions[0]
}
