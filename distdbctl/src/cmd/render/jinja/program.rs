//! A compiled template. The library has no hook for operators, so their instructions are replaced.

use std::collections::BTreeMap;

use minijinja::machinery::{self, CodeGenerator, Instruction, Instructions};
use minijinja::syntax::SyntaxConfig;
use minijinja::{AutoEscape, Environment, Error, Value};

use crate::cmd::render::jinja::literals::Literals;
use crate::cmd::render::jinja::methods;
use crate::cmd::render::jinja::operators::{
    CHAIN, CONCAT, FIELD, IN, ITERABLE, REMAINDER, SLICE, SUM,
};

/// In place of the slot in which the library caches a filter or a test.
const UNCACHED: u8 = !0;

/// Ansible's own filters and tests may be written with it.
pub(super) const COLLECTION: &str = "ansible.builtin.";

pub(super) struct Program<'a> {
    main: Instructions<'a>,
    blocks: BTreeMap<&'a str, Instructions<'a>>,
}

impl<'a> Program<'a> {
    pub(super) fn compile(literals: &'a Literals, syntax: &SyntaxConfig) -> Result<Self, Error> {
        let mut generator = CodeGenerator::new("", &literals.source);
        generator.compile_stmt(&machinery::parse(&literals.source, "", syntax.clone())?);
        let (mut main, mut blocks) = generator.finish();
        blocks.values_mut().chain([&mut main]).for_each(|code| adapt(code, literals));
        Ok(Self { main, blocks })
    }

    /// Each with its line.
    pub(super) fn instructions(&self) -> impl Iterator<Item = (&Instruction<'a>, usize)> {
        [&self.main].into_iter().chain(self.blocks.values()).flat_map(|code| {
            (0..).map_while(|at| Some((code.get(at)?, code.get_line(at).unwrap_or(1))))
        })
    }

    pub(super) fn run(&self, environment: &'a Environment<'a>) -> Result<String, Error> {
        let mut text = String::new();
        let (main, blocks, context) = (&self.main, &self.blocks, Value::from(()));
        let mut output = machinery::make_string_output(&mut text);
        machinery::eval(environment, main, context, blocks, &mut output, AutoEscape::None)?;
        Ok(text)
    }
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the others work as in Jinja2")]
fn adapt<'a>(code: &mut Instructions<'a>, literals: &Literals) {
    let test = |name| Instruction::PerformTest(name, Some(2), UNCACHED);
    let filter = |name| Instruction::ApplyFilter(name, Some(2), UNCACHED);
    // The program ends here. Detours are added behind it.
    let end = code.add(Instruction::Jump(u32::MAX));
    // Checks cost steps, so sums have them only if needed, and `loop.index` has none.
    let has_markup = (0..end).any(|at| {
        matches!(
            code.get(at),
            Some(Instruction::ApplyFilter("e" | "escape" | "forceescape" | "safe" | "tojson", ..))
        )
    });
    let is_method =
        |name: &str| name != "index" && (methods::exists(name) || methods::is_of_maps(name));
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
            // The first comparison of `a < b < c`. The type of its operator is not public.
            Instruction::CompareAndPreserve(it) if format!("{it:?}").starts_with(['L', 'G']) => {
                detour(code, at, [filter(CHAIN), Instruction::UnpackList(2), old])
            }
            Instruction::Add if has_markup => {
                detour(code, at, [filter(SUM), Instruction::UnpackList(2), old])
            }
            Instruction::GetAttr(name) if is_method(name) => {
                detour(code, at, [Instruction::LoadConst(name.into()), filter(FIELD), old])
            }
            Instruction::Slice => {
                let check = Instruction::ApplyFilter(SLICE, Some(4), UNCACHED);
                detour(code, at, [check, Instruction::UnpackList(4), old])
            }
            Instruction::PushLoop(_) => {
                detour(code, at, [Instruction::ApplyFilter(ITERABLE, Some(1), UNCACHED), old])
            }
            Instruction::ApplyFilter(name, count, slot) => {
                Instruction::ApplyFilter(name.trim_start_matches(COLLECTION), count, slot)
            }
            Instruction::PerformTest(name, count, slot) => {
                Instruction::PerformTest(name.trim_start_matches(COLLECTION), count, slot)
            }
            _ => continue,
        };
        *code.get_mut(at).expect("it is before the end") = new;
    }
}

/// Adds several instructions in place of the one `at`, and returns the jump to them.
fn detour<'a, const N: usize>(
    code: &mut Instructions<'a>,
    at: u32,
    steps: [Instruction<'a>; N],
) -> Instruction<'a> {
    let line = code.get_line(at).and_then(|it| it.try_into().ok()).unwrap_or(1);
    let positions = steps.map(|step| code.add_with_line(step, line));
    code.add(Instruction::Jump(at + 1));
    Instruction::Jump(positions[0])
}
