//! Compiles the statements that have a body, with Jinja2's scopes. The library lets variables
//! outlast some bodies, and hides others from macros.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use minijinja::Value;
use minijinja::machinery::ast::{Block, CallArg, CallBlock, Expr, ForLoop, Macro, Stmt, WithBlock};
use minijinja::machinery::{CodeGenerator, Instruction, Instructions, Span, parse};
use minijinja::syntax::SyntaxConfig;

use crate::cmd::render::jinja::Mistake;

/// The library's flag for a macro that takes a `caller`.
const TAKES_CALLER: u8 = 2;

pub(super) struct Compiler<'a> {
    source: &'a str,
    code: CodeGenerator<'a>,
    blocks: BTreeMap<&'a str, Instructions<'a>>,
    /// What `break` must run, last first, to close what is open within the innermost loop.
    exits: Vec<Instruction<'a>>,
    /// The number of scopes around the current statement.
    depth: usize,
}

impl<'a> Compiler<'a> {
    pub(super) fn new(source: &'a str) -> Self {
        let code = CodeGenerator::new("", source);
        Self { source, code, blocks: BTreeMap::new(), exits: Vec::new(), depth: 0 }
    }

    /// The main program, and its blocks.
    pub(super) fn finish(self) -> (Instructions<'a>, BTreeMap<&'a str, Instructions<'a>>) {
        (self.code.finish().0, self.blocks)
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the others have no body")]
    pub(super) fn statement(&mut self, statement: &Stmt<'a>) -> Result<(), Mistake> {
        match statement {
            Stmt::Template(it) => self.all(&it.children)?,
            Stmt::IfCond(it) => {
                self.code.compile_expr(&it.expr);
                self.code.start_if();
                self.all(&it.true_body)?;
                if !it.false_body.is_empty() {
                    self.code.start_else();
                    self.all(&it.false_body)?;
                }
                self.code.end_if();
            }
            Stmt::ForLoop(it) => self.for_loop(it, it.span())?,
            Stmt::WithBlock(it) => self.with(it)?,
            Stmt::SetBlock(it) => {
                self.capture(&it.body, it.filter.as_ref())?;
                self.code.compile_assignment(&it.target);
            }
            Stmt::FilterBlock(it) => {
                self.capture(&it.body, Some(&it.filter))?;
                self.add([Instruction::Emit]);
            }
            Stmt::AutoEscape(it) => {
                self.code.compile_expr(&it.enabled);
                self.add([Instruction::PushAutoEscape, Instruction::PushWith]);
                let exits = [Instruction::PopFrame, Instruction::PopAutoEscape];
                self.scope(&it.body, &exits)?;
                self.add(exits);
            }
            Stmt::Block(it) => self.block(it, it.span())?,
            Stmt::Macro(it) => {
                self.build_macro(it, it.span())?;
                self.add([Instruction::StoreLocal(it.name)]);
            }
            Stmt::CallBlock(it) => self.call(it, it.span())?,
            Stmt::Break(_) | Stmt::Continue(_) => {
                self.add(self.exits.clone().into_iter().rev());
                self.code.compile_stmt(statement);
            }
            _ => self.code.compile_stmt(statement),
        }
        Ok(())
    }

    fn add(&mut self, instructions: impl IntoIterator<Item = Instruction<'a>>) {
        for instruction in instructions {
            self.code.add(instruction);
        }
    }

    fn all(&mut self, body: &[Stmt<'a>]) -> Result<(), Mistake> {
        body.iter().try_for_each(|it| self.statement(it))
    }

    /// A body with variables of its own. `exits` leave it early.
    fn scope(&mut self, body: &[Stmt<'a>], exits: &[Instruction<'a>]) -> Result<(), Mistake> {
        self.exits.extend(exits.iter().rev().cloned());
        self.depth += 1;
        self.all(body)?;
        self.depth -= 1;
        self.exits.truncate(self.exits.len() - exits.len());
        Ok(())
    }

    fn framed(&mut self, body: &[Stmt<'a>]) -> Result<(), Mistake> {
        self.add([Instruction::PushWith]);
        self.scope(body, &[Instruction::PopFrame])?;
        self.add([Instruction::PopFrame]);
        Ok(())
    }

    /// All values are computed before the first is assigned.
    fn with(&mut self, with: &WithBlock<'a>) -> Result<(), Mistake> {
        let count = with.assignments.len();
        with.assignments.iter().for_each(|(_, value)| self.code.compile_expr(value));
        self.add([Instruction::BuildList(Some(count)), Instruction::UnpackList(count)]);
        self.add([Instruction::PushWith]);
        with.assignments.iter().for_each(|(name, _)| self.code.compile_assignment(name));
        self.scope(&with.body, &[Instruction::PopFrame])?;
        self.add([Instruction::PopFrame]);
        Ok(())
    }

    /// Leaves the text of the body on the stack.
    fn capture(&mut self, body: &[Stmt<'a>], filter: Option<&Expr<'a>>) -> Result<(), Mistake> {
        self.add([Instruction::PushWith, begin_capture()]);
        self.scope(
            body,
            &[Instruction::EndCapture, Instruction::DiscardTop, Instruction::PopFrame],
        )?;
        self.add([Instruction::EndCapture]);
        if let Some(filter) = filter {
            self.code.compile_expr(filter);
        }
        self.add([Instruction::PopFrame]);
        Ok(())
    }

    fn for_loop(&mut self, it: &ForLoop<'a>, span: Span) -> Result<(), Mistake> {
        let has_else = !it.else_body.is_empty();
        // They would apply only to the outermost level.
        if it.recursive && (has_else || it.filter_expr.is_some()) {
            return Err(unsupported(span, "a recursive loop with if or else"));
        }
        self.code.compile_expr(&it.iter);
        if let Some(condition) = &it.filter_expr {
            // Jinja2 tests each item just before its round.
            if reads_what_is_set(condition, &it.body) {
                return Err(unsupported(span, "a loop whose if reads a field that its body sets"));
            }
            self.select(&it.target, condition);
        }
        self.code.start_for_loop(true, it.recursive);
        self.code.compile_assignment(&it.target);
        let outer = mem::take(&mut self.exits);
        // Macros would keep the variables of earlier rounds, unless each round has a frame.
        let body = compiled(|code| it.body.iter().for_each(|it| code.compile_stmt(it)));
        if body.iter().any(|it| matches!(it, Instruction::BuildMacro(..))) {
            self.framed(&it.body)?;
        } else {
            self.scope(&it.body, &[])?;
        }
        self.exits = outer;
        self.code.end_for_loop(has_else);
        if has_else {
            self.code.start_if();
            self.framed(&it.else_body)?;
            self.code.end_if();
        }
        Ok(())
    }

    /// Replaces the list on the stack by those of its items that meet the condition. Meanwhile,
    /// they gather below their count.
    fn select(&mut self, target: &Expr<'a>, condition: &Expr<'a>) {
        self.add([Instruction::LoadConst(0.into()), Instruction::Swap]);
        self.code.start_for_loop(false, false);
        self.add([Instruction::DupTop]);
        self.code.compile_assignment(target);
        self.code.compile_expr(condition);
        self.code.start_if();
        self.add([Instruction::Swap, Instruction::LoadConst(1.into()), Instruction::Add]);
        self.code.start_else();
        self.add([Instruction::DiscardTop]);
        self.code.end_if();
        self.code.end_for_loop(false);
        self.add([Instruction::BuildList(None)]);
    }

    fn block(&mut self, block: &Block<'a>, span: Span) -> Result<(), Mistake> {
        // It would see the variables around it, unlike in Jinja2.
        if self.depth > 0 {
            return Err(unsupported(span, "a block within a statement other than if"));
        }
        if block.required {
            return Err(unsupported(span, "a required block"));
        }
        let outer = mem::replace(&mut self.code, CodeGenerator::new("", self.source));
        self.scope(&block.body, &[])?;
        self.blocks.insert(block.name, mem::replace(&mut self.code, outer).finish().0);
        self.code.add_with_span(Instruction::CallBlock(block.name), span);
        Ok(())
    }

    /// Leaves the macro on the stack.
    fn build_macro(&mut self, it: &Macro<'a>, span: Span) -> Result<(), Mistake> {
        let parameters =
            variables(&compiled(|code| it.args.iter().for_each(|it| code.compile_expr(it))));
        let inner = compiled(|code| {
            it.defaults.iter().for_each(|it| code.compile_expr(it));
            it.body.iter().for_each(|it| code.compile_stmt(it));
        });
        let mut used = BTreeSet::from_iter(variables(&inner));
        used.retain(|name| !parameters.contains(name));
        let is_set = |name: &str| {
            inner.iter().any(|it| matches!(it, Instruction::StoreLocal(it) if *it == name))
        };
        if let Some(name) =
            ["varargs", "kwargs"].into_iter().find(|it| used.contains(it) && !is_set(it))
        {
            return Err(unsupported(span, name));
        }
        // The definition skips the body. A call enters it with the arguments on the stack.
        self.code.add_with_span(Instruction::LoadConst(false.into()), span);
        self.code.start_if();
        let entry = self.code.next_instruction();
        self.add(parameters.iter().rev().copied().map(Instruction::StoreLocal));
        for (name, default) in
            parameters[it.args.len() - it.defaults.len()..].iter().zip(&it.defaults)
        {
            self.add([Instruction::Lookup(name), Instruction::IsUndefined]);
            self.code.start_if();
            self.code.compile_expr(default);
            self.add([Instruction::StoreLocal(name)]);
            self.code.end_if();
        }
        self.scope(&it.body, &[])?;
        self.add([Instruction::Return]);
        self.code.end_if();
        let flags = if used.remove("caller") { TAKES_CALLER } else { 0 };
        self.add(used.into_iter().map(Instruction::Enclose));
        self.add([Instruction::GetClosure, Instruction::LoadConst(Value::from_iter(parameters))]);
        self.add([Instruction::BuildMacro(it.name, entry, flags)]);
        Ok(())
    }

    /// The body is a macro, which the callee gets as the argument `caller`.
    fn call(&mut self, it: &CallBlock<'a>, span: Span) -> Result<(), Mistake> {
        self.code.compile_expr(&it.call.expr);
        self.add([Instruction::BuildList(Some(1))]);
        let (mut lists, mut named) = (1, Vec::new());
        for argument in &it.call.args {
            match argument {
                CallArg::Pos(value) | CallArg::PosSplat(value) => {
                    self.code.compile_expr(value);
                    self.add(
                        matches!(argument, CallArg::Pos(_))
                            .then_some(Instruction::BuildList(Some(1))),
                    );
                    lists += 1;
                }
                CallArg::Kwarg(name, value) => named.push((Some(*name), value)),
                CallArg::KwargSplat(value) => named.push((None, value)),
            }
        }
        for (name, value) in &named {
            self.add(name.map(|it| Instruction::LoadConst(it.into())));
            self.code.compile_expr(value);
            self.add(name.map(|_| Instruction::BuildKwargs(1)));
        }
        self.add([Instruction::LoadConst("caller".into())]);
        self.build_macro(&it.macro_decl, span)?;
        self.code.set_line_from_span(span);
        self.add([Instruction::BuildKwargs(1), Instruction::MergeKwargs(named.len() + 1)]);
        self.add([Instruction::BuildList(Some(1)), Instruction::UnpackLists(lists + 1)]);
        self.add([Instruction::CallObject(None), Instruction::Emit]);
        Ok(())
    }
}

fn reads_what_is_set<'a>(condition: &Expr<'a>, body: &[Stmt<'a>]) -> bool {
    use Instruction::{GetAttr, Lookup, SetAttr};
    let read = compiled(|code| code.compile_expr(condition));
    let is_read = |set: (&str, &str)| {
        read.windows(2)
            .any(|it| matches!(*it, [Lookup(name), GetAttr(field)] if (name, field) == set))
    };
    let body = compiled(|code| body.iter().for_each(|it| code.compile_stmt(it)));
    body.windows(2)
        .any(|it| matches!(*it, [Lookup(name), SetAttr(field)] if is_read((name, field))))
}

/// What the library makes of a part of a template, to look for names in it.
fn compiled<'a>(compile: impl FnOnce(&mut CodeGenerator<'a>)) -> Vec<Instruction<'a>> {
    let mut code = CodeGenerator::new("", "");
    compile(&mut code);
    let (code, _) = code.finish();
    (0..).map_while(|at| code.get(at).cloned()).collect()
}

/// Those that are read or called, in order.
fn variables<'a>(code: &[Instruction<'a>]) -> Vec<&'a str> {
    let variable = |it: &Instruction<'a>| {
        if let Instruction::Lookup(name) | Instruction::CallFunction(name, _) = *it {
            Some(name)
        } else {
            None
        }
    };
    code.iter().filter_map(variable).collect()
}

/// The type of its operand is not public.
fn begin_capture<'a>() -> Instruction<'a> {
    let sample = parse("{% set a %}{% endset %}", "", SyntaxConfig::default());
    compiled(|code| code.compile_stmt(&sample.expect("it is well-formed"))).swap_remove(0)
}

fn unsupported(span: Span, what: &str) -> Mistake {
    Mistake { line: span.start_line.into(), why: format!("{what} is not supported") }
}
