//! Compiles the statements that have a body, with Jinja2's scopes. The library lets variables
//! outlast some bodies, and hides others from macros.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use minijinja::Value;
use minijinja::machinery::ast::{
    BinOpKind, Block, CallArg, CallBlock, Expr, ForLoop, Macro, Stmt, WithBlock,
};
use minijinja::machinery::{CodeGenerator, Instruction, Instructions, Span, parse};
use minijinja::syntax::SyntaxConfig;
use minijinja::value::Tuple;

use crate::jinja::TemplateError;
use crate::jinja::operators::{SKIPPED, UNCACHED};

/// The library's flag for a macro that takes a `caller`.
const TAKES_CALLER: u8 = 2;

/// MiniJinja's flags for a loop that defines the variable `loop`, and for one that can be called.
const HAS_VARIABLE: u8 = 1;
const RECURSIVE: u8 = 2;

pub(crate) struct JinjaStatementCompiler<'a> {
    source: &'a str,
    code: CodeGenerator<'a>,
    blocks: BTreeMap<&'a str, Instructions<'a>>,
    /// What `break` must run, last first, to close what is open within the innermost loop.
    /// `Return` stands for a recursive call, which it can't close.
    exits: Vec<Instruction<'a>>,
    /// The number of scopes around the current statement.
    depth: usize,
    /// The variables that those scopes may set.
    locals: Vec<&'a str>,
    /// The positions of instructions to remove. The generator can't take them back.
    unwanted: Vec<u32>,
}

impl<'a> JinjaStatementCompiler<'a> {
    pub(crate) fn new(source: &'a str) -> Self {
        let code = CodeGenerator::new("", source);
        Self {
            source,
            code,
            blocks: BTreeMap::new(),
            exits: Vec::new(),
            depth: 0,
            locals: Vec::new(),
            unwanted: Vec::new(),
        }
    }

    /// The main program, and its blocks.
    pub(crate) fn finish(self) -> (Instructions<'a>, BTreeMap<&'a str, Instructions<'a>>) {
        (without(self.code, &self.unwanted), self.blocks)
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the others have no body")]
    pub(crate) fn statement(&mut self, statement: &Stmt<'a>) -> Result<(), TemplateError> {
        if self.depth == 0 && !matches!(statement, Stmt::Template(_) | Stmt::IfCond(_)) {
            self.locals = assigned(&compiled(|code| code.compile_stmt(statement)));
        }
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
            Stmt::Break(it) => self.leave(statement, it.span())?,
            Stmt::Continue(it) => self.leave(statement, it.span())?,
            Stmt::Do(_) => {
                self.code.compile_stmt(statement);
                self.add([Instruction::DiscardTop]);
            }
            _ => self.code.compile_stmt(statement),
        }
        Ok(())
    }

    fn leave(&mut self, statement: &Stmt<'a>, span: Span) -> Result<(), TemplateError> {
        if self.exits.iter().any(|it| matches!(it, Instruction::Return)) {
            return Err(unsupported(span, "break or continue in the else of a recursive loop"));
        }
        self.add(self.exits.clone().into_iter().rev());
        self.code.compile_stmt(statement);
        Ok(())
    }

    fn add(&mut self, instructions: impl IntoIterator<Item = Instruction<'a>>) {
        for instruction in instructions {
            self.code.add(instruction);
        }
    }

    fn all(&mut self, body: &[Stmt<'a>]) -> Result<(), TemplateError> {
        body.iter().try_for_each(|it| self.statement(it))
    }

    /// A body with variables of its own. `exits` leave it early.
    fn scope(&mut self, body: &[Stmt<'a>], exits: &[Instruction<'a>]) -> Result<(), TemplateError> {
        self.exits.extend(exits.iter().rev().cloned());
        self.depth += 1;
        self.all(body)?;
        self.depth -= 1;
        self.exits.truncate(self.exits.len() - exits.len());
        Ok(())
    }

    fn framed(&mut self, body: &[Stmt<'a>]) -> Result<(), TemplateError> {
        self.add([Instruction::PushWith]);
        self.scope(body, &[Instruction::PopFrame])?;
        self.add([Instruction::PopFrame]);
        Ok(())
    }

    /// All values are computed before the first is assigned.
    fn with(&mut self, with: &WithBlock<'a>) -> Result<(), TemplateError> {
        let count = with.assignments.len();
        for (_, value) in &with.assignments {
            self.code.compile_expr(value);
        }
        self.add([Instruction::BuildList(Some(count)), Instruction::UnpackList(count)]);
        self.add([Instruction::PushWith]);
        for (name, _) in &with.assignments {
            self.code.compile_assignment(name);
        }
        self.scope(&with.body, &[Instruction::PopFrame])?;
        self.add([Instruction::PopFrame]);
        Ok(())
    }

    /// Leaves the text of the body on the stack.
    fn capture(
        &mut self,
        body: &[Stmt<'a>],
        filter: Option<&Expr<'a>>,
    ) -> Result<(), TemplateError> {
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

    fn for_loop(&mut self, it: &ForLoop<'a>, span: Span) -> Result<(), TemplateError> {
        let has_else = !it.else_body.is_empty();
        let body = compiled(|code| {
            for it in &it.body {
                code.compile_stmt(it);
            }
        });
        self.code.compile_expr(&it.iter);
        if it.recursive || it.filter_expr.as_ref().is_some_and(|it| reads_what_is_set(it, &body)) {
            return self.stepwise_loop(it, &body, span);
        }
        if let Some(condition) = &it.filter_expr {
            self.select(&it.target, condition);
        }
        self.code.start_for_loop(true, false);
        self.round(it, &body)?;
        self.code.end_for_loop(has_else);
        if has_else {
            self.code.start_if();
            self.framed(&it.else_body)?;
            self.code.end_if();
        }
        Ok(())
    }

    /// Runs the body for the item on the stack.
    fn round(&mut self, it: &ForLoop<'a>, body: &[Instruction<'a>]) -> Result<(), TemplateError> {
        self.code.compile_assignment(&it.target);
        let outer = mem::take(&mut self.exits);
        // Macros would keep the variables of earlier rounds, unless each round has a frame.
        if body.iter().any(|it| matches!(it, Instruction::BuildMacro(..))) {
            self.framed(&it.body)?;
        } else {
            self.scope(&it.body, &[])?;
        }
        self.exits = outer;
        Ok(())
    }

    /// Tests each item just before its round. A recursive call runs from `PushLoop` to
    /// `PopLoopFrame`, so `if` and `else` lie between them. Meanwhile, the stack holds whether
    /// `else` is due.
    fn stepwise_loop(
        &mut self,
        it: &ForLoop<'a>,
        body: &[Instruction<'a>],
        span: Span,
    ) -> Result<(), TemplateError> {
        use Instruction::{DiscardTop, LoadConst, Lookup, PopFrame, PushWith, StoreLocal};
        let is_counted = reads_position(body);
        let early = it.filter_expr.as_ref().and_then(|it| unchanging_part(it, body));
        if let Some(condition) = early.filter(|_| is_counted) {
            self.select(&it.target, condition);
        }
        // Each level starts with the variables from before the loop. They are saved under the
        // loop's text, which is no other variable's name.
        let saved = &self.source[span.start_offset as usize..span.end_offset as usize];
        let mut names = assigned(body);
        names.extend(assigned(&compiled(|code| code.compile_assignment(&it.target))));
        self.add(names.iter().copied().chain(["loop"]).map(Lookup));
        self.add([Instruction::BuildList(Some(names.len() + 1)), PushWith, StoreLocal(saved)]);
        let restore = |outer_loop| {
            let values = [Lookup(saved), Instruction::UnpackList(names.len() + 1)];
            values.into_iter().chain(names.iter().copied().map(StoreLocal)).chain([outer_loop])
        };
        let flags = HAS_VARIABLE | if it.recursive { RECURSIVE } else { 0 };
        self.add([Instruction::PushLoop(flags), LoadConst(true.into())]);
        self.unwanted.push(self.code.next_instruction());
        self.code.start_for_loop(true, false);
        if let Some(condition) = &it.filter_expr {
            self.add([Instruction::DupTop, PushWith]);
            self.add(restore(StoreLocal("loop")));
            self.code.compile_assignment(&it.target);
            self.code.compile_expr(condition);
            self.add([PopFrame]);
            self.code.start_if();
        }
        self.add([Instruction::Swap, DiscardTop, LoadConst(false.into()), Instruction::Swap]);
        self.add(restore(DiscardTop));
        self.round(it, body)?;
        if it.filter_expr.is_some() {
            self.code.start_else();
            if is_counted {
                self.code.add_with_span(Instruction::ApplyFilter(SKIPPED, Some(1), UNCACHED), span);
            }
            self.add([DiscardTop]);
            self.code.end_if();
        }
        self.code.end_for_loop(false);
        self.unwanted.push(self.code.next_instruction() - 1);
        self.code.start_if();
        self.add([PushWith]);
        self.add(restore(StoreLocal("loop")));
        let exit = if it.recursive { Instruction::Return } else { PopFrame };
        self.scope(&it.else_body, &[PopFrame, exit, PopFrame])?;
        self.add([PopFrame]);
        self.code.end_if();
        self.add([Instruction::PopLoopFrame, PopFrame]);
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

    fn block(&mut self, block: &Block<'a>, span: Span) -> Result<(), TemplateError> {
        let body = compiled(|code| {
            for it in &block.body {
                code.compile_stmt(it);
            }
        });
        // It would see the variables around it, unlike in Jinja2.
        let local = variables(&body).into_iter().find(|it| self.locals.contains(it));
        if self.depth > 0
            && let Some(name) = local.or(uses_of_loop(&body).next().map(|_| "loop"))
        {
            return Err(unsupported(
                span,
                &format!("a block that reads the local variable {name}"),
            ));
        }
        if block.required {
            return Err(unsupported(span, "a required block"));
        }
        let outer = mem::replace(&mut self.code, CodeGenerator::new("", self.source));
        let unwanted = mem::take(&mut self.unwanted);
        self.locals.extend(assigned(&body));
        self.scope(&block.body, &[])?;
        let code = mem::replace(&mut self.code, outer);
        let unwanted = mem::replace(&mut self.unwanted, unwanted);
        self.blocks.insert(block.name, without(code, &unwanted));
        self.add([Instruction::LoadConst(false.into()), Instruction::PushAutoEscape]);
        self.code.add_with_span(Instruction::CallBlock(block.name), span);
        self.add([Instruction::PopAutoEscape]);
        Ok(())
    }

    /// Leaves the macro on the stack.
    fn build_macro(&mut self, it: &Macro<'a>, span: Span) -> Result<(), TemplateError> {
        let parameters = variables(&compiled(|code| {
            for it in &it.args {
                code.compile_expr(it);
            }
        }));
        let inner = compiled(|code| {
            for it in &it.defaults {
                code.compile_expr(it);
            }
            for it in &it.body {
                code.compile_stmt(it);
            }
        });
        let mut used = BTreeSet::from_iter(variables(&inner));
        used.retain(|name| !parameters.contains(name));
        // The definition skips the body. A call enters it with the arguments on the stack.
        self.code.add_with_span(Instruction::LoadConst(false.into()), span);
        self.code.start_if();
        let entry = self.code.next_instruction();
        self.add(parameters.iter().rev().copied().map(Instruction::StoreLocal));
        // The library refuses a call with surplus arguments.
        let no_items = Instruction::LoadConst(Tuple::from(Vec::<Value>::new()).into());
        for (name, empty) in [("varargs", no_items), ("kwargs", Instruction::BuildMap(0))] {
            if used.remove(name) {
                self.add([empty, Instruction::StoreLocal(name)]);
            }
        }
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
    fn call(&mut self, it: &CallBlock<'a>, span: Span) -> Result<(), TemplateError> {
        self.code.compile_expr(&it.call.expr);
        self.add([Instruction::BuildList(Some(1))]);
        let mut lists = 1;
        let mut named = Vec::new();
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

fn without<'a>(code: CodeGenerator<'a>, unwanted: &[u32]) -> Instructions<'a> {
    let (mut code, _) = code.finish();
    for at in unwanted {
        *code.get_mut(*at).expect("it was added") = Instruction::Jump(at + 1);
    }
    code
}

/// The instruction after each `loop` that means a loop around the body.
fn uses_of_loop<'a, 'b>(body: &'b [Instruction<'a>]) -> impl Iterator<Item = &'b Instruction<'a>> {
    let mut inner = Vec::new();
    body.windows(2).filter_map(move |pair| {
        match pair {
            [Instruction::PushLoop(flags), _] => inner.push(flags & HAS_VARIABLE != 0),
            [Instruction::PopLoopFrame, _] => _ = inner.pop(),
            [Instruction::Lookup("loop"), next] if !inner.contains(&true) => return Some(next),
            _ => {}
        }
        None
    })
}

/// Whether it may read `loop.index`, `loop.last` or the like.
fn reads_position(body: &[Instruction<'_>]) -> bool {
    uses_of_loop(body).any(|it| !matches!(it, Instruction::GetAttr("depth" | "depth0")))
}

/// The longest start of `a and b and ...` that the body does not affect.
fn unchanging_part<'a, 'b>(
    mut condition: &'b Expr<'a>,
    body: &[Instruction<'a>],
) -> Option<&'b Expr<'a>> {
    while reads_what_is_set(condition, body) {
        let Expr::BinOp(both) = condition else { return None };
        condition = matches!(both.op, BinOpKind::ScAnd).then_some(&both.left)?;
    }
    Some(condition)
}

fn reads_what_is_set<'a>(condition: &Expr<'a>, body: &[Instruction<'a>]) -> bool {
    use Instruction::{GetAttr, Lookup, SetAttr};
    let read = compiled(|code| code.compile_expr(condition));
    let is_read = |set: (&str, &str)| {
        read.windows(2)
            .any(|it| matches!(*it, [Lookup(name), GetAttr(field)] if (name, field) == set))
    };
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

/// The variables that `code` reads or calls, in order.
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

/// The variables that are set.
fn assigned<'a>(code: &[Instruction<'a>]) -> Vec<&'a str> {
    let variable = |it: &Instruction<'a>| {
        if let Instruction::StoreLocal(name) = *it { Some(name) } else { None }
    };
    code.iter().filter_map(variable).collect()
}

/// The type of its operand is not public.
fn begin_capture<'a>() -> Instruction<'a> {
    let sample = parse("{% set a %}{% endset %}", "", SyntaxConfig::default());
    compiled(|code| code.compile_stmt(&sample.expect("it is well-formed"))).swap_remove(0)
}

fn unsupported(span: Span, what: &str) -> TemplateError {
    TemplateError { line: span.start_line.into(), why: format!("{what} is not supported") }
}
