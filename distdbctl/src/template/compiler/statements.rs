//! Compiles the statements that have a body, with Jinja2's scoping rules. MiniJinja's own compiler
//! lets variables outlive some bodies, and hides others from macros.

use std::collections::{BTreeMap, BTreeSet};
use std::mem;

use minijinja::Value;
use minijinja::machinery::ast::{
    BinOpKind, Block, CallArg, CallBlock, Expr, ForLoop, Macro, Stmt, WithBlock,
};
use minijinja::machinery::{CodeGenerator, Instruction, Instructions, Span, parse};
use minijinja::syntax::SyntaxConfig;
use minijinja::value::Tuple;

use crate::template::TemplateError;
use crate::template::operators::{SKIPPED, UNCACHED};

/// MiniJinja's flag for a macro that takes a `caller`.
const TAKES_CALLER: u8 = 2;

/// Flags of MiniJinja's instruction `PushLoop`. `HAS_VARIABLE` defines the variable `loop`, and
/// `RECURSIVE` lets the body call `loop(...)`.
const HAS_VARIABLE: u8 = 1;
const RECURSIVE: u8 = 2;

pub(crate) struct JinjaStatementCompiler<'a> {
    source: &'a str,
    code: CodeGenerator<'a>,
    blocks: BTreeMap<&'a str, Instructions<'a>>,
    /// The instructions that a `break` or `continue` must run first, in reverse order. They close
    /// the scopes, such as `with` blocks, that are open inside the innermost loop.
    ///
    /// A `Return` in this list is never run. It marks the `else` branch of a recursive loop, where
    /// `break` and `continue` are refused.
    exits: Vec<Instruction<'a>>,
    /// The number of scopes around the current statement.
    depth: usize,
    /// The variables that enclosing statements, such as a `for` loop, may set. A `{% block %}` that
    /// reads one of them is refused, because it would see the variable in MiniJinja but not in
    /// Jinja2.
    locals: Vec<&'a str>,
    /// The positions of emitted instructions that must not run. MiniJinja's code generator can't
    /// remove an instruction, so they are overwritten with no-ops at the end.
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

    /// Returns the main program, and the program of each block.
    pub(crate) fn finish(self) -> (Instructions<'a>, BTreeMap<&'a str, Instructions<'a>>) {
        (finish_without(self.code, &self.unwanted), self.blocks)
    }

    #[expect(clippy::wildcard_enum_match_arm, reason = "the others have no body")]
    pub(crate) fn statement(&mut self, statement: &Stmt<'a>) -> Result<(), TemplateError> {
        if self.depth == 0 && !matches!(statement, Stmt::Template(_) | Stmt::IfCond(_)) {
            self.locals = assigned(&compiled(|code| code.compile_stmt(statement)));
        }
        match statement {
            Stmt::Template(template) => self.statements(&template.children)?,
            Stmt::IfCond(branch) => {
                self.code.compile_expr(&branch.expr);
                self.code.start_if();
                self.statements(&branch.true_body)?;
                if !branch.false_body.is_empty() {
                    self.code.start_else();
                    self.statements(&branch.false_body)?;
                }
                self.code.end_if();
            }
            Stmt::ForLoop(for_loop) => self.for_loop(for_loop, for_loop.span())?,
            Stmt::WithBlock(with) => self.with(with)?,
            Stmt::SetBlock(set) => {
                self.capture(&set.body, set.filter.as_ref())?;
                self.code.compile_assignment(&set.target);
            }
            Stmt::FilterBlock(block) => {
                self.capture(&block.body, Some(&block.filter))?;
                self.add([Instruction::Emit]);
            }
            Stmt::AutoEscape(block) => {
                self.code.compile_expr(&block.enabled);
                self.add([Instruction::PushAutoEscape, Instruction::PushWith]);
                let exits = [Instruction::PopFrame, Instruction::PopAutoEscape];
                self.scope(&block.body, &exits)?;
                self.add(exits);
            }
            Stmt::Block(block) => self.block(block, block.span())?,
            Stmt::Macro(definition) => {
                self.build_macro(definition, definition.span())?;
                self.add([Instruction::StoreLocal(definition.name)]);
            }
            Stmt::CallBlock(call) => self.call(call, call.span())?,
            Stmt::Break(jump) => self.break_or_continue(statement, jump.span())?,
            Stmt::Continue(jump) => self.break_or_continue(statement, jump.span())?,
            Stmt::Do(_) => {
                self.code.compile_stmt(statement);
                self.add([Instruction::DiscardTop]);
            }
            _ => self.code.compile_stmt(statement),
        }
        Ok(())
    }

    fn break_or_continue(&mut self, statement: &Stmt<'a>, span: Span) -> Result<(), TemplateError> {
        if self.exits.iter().any(|exit| matches!(exit, Instruction::Return)) {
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

    fn statements(&mut self, body: &[Stmt<'a>]) -> Result<(), TemplateError> {
        body.iter().try_for_each(|statement| self.statement(statement))
    }

    /// Compiles `body` as a nested variable scope. `exits` are the instructions that close the
    /// scope if a `break` or `continue` leaves it.
    fn scope(&mut self, body: &[Stmt<'a>], exits: &[Instruction<'a>]) -> Result<(), TemplateError> {
        self.exits.extend(exits.iter().rev().cloned());
        self.depth += 1;
        self.statements(body)?;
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

    /// Compiles a `with` block. As in Jinja2, all values are computed before the first is assigned.
    fn with(&mut self, with: &WithBlock<'a>) -> Result<(), TemplateError> {
        let count = with.assignments.len();
        for (_, value) in &with.assignments {
            self.code.compile_expr(value);
        }
        self.add(hidden_list(count));
        self.add([Instruction::UnpackList(count), Instruction::PushWith]);
        for (name, _) in &with.assignments {
            self.code.compile_assignment(name);
        }
        self.scope(&with.body, &[Instruction::PopFrame])?;
        self.add([Instruction::PopFrame]);
        Ok(())
    }

    /// Compiles the body of a `{% set %}` or `{% filter %}` block. The emitted code captures the
    /// body's output instead of printing it, applies `filter`, and leaves the result on the VM's
    /// stack.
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

    fn for_loop(&mut self, for_loop: &ForLoop<'a>, span: Span) -> Result<(), TemplateError> {
        let has_else = !for_loop.else_body.is_empty();
        let body = compiled(|code| {
            for statement in &for_loop.body {
                code.compile_stmt(statement);
            }
        });
        self.code.compile_expr(&for_loop.iter);
        if for_loop.recursive
            || for_loop
                .filter_expr
                .as_ref()
                .is_some_and(|condition| reads_what_is_set(condition, &body))
        {
            return self.stepwise_loop(for_loop, &body, span);
        }
        if let Some(condition) = &for_loop.filter_expr {
            self.select(&for_loop.target, condition);
        }
        self.code.start_for_loop(true, false);
        self.iteration(for_loop, &body)?;
        self.code.end_for_loop(has_else);
        if has_else {
            self.code.start_if();
            self.framed(&for_loop.else_body)?;
            self.code.end_if();
        }
        Ok(())
    }

    /// Compiles one iteration of a loop, for the item on the stack.
    fn iteration(
        &mut self,
        for_loop: &ForLoop<'a>,
        body: &[Instruction<'a>],
    ) -> Result<(), TemplateError> {
        self.code.compile_assignment(&for_loop.target);
        let outer = mem::take(&mut self.exits);
        // If the loop's body defines a macro, give each iteration its own variable scope. In a
        // shared scope, the macro would also see variables that earlier iterations have set.
        if body.iter().any(|instruction| matches!(instruction, Instruction::BuildMacro(..))) {
            self.framed(&for_loop.body)?;
        } else {
            self.scope(&for_loop.body, &[])?;
        }
        self.exits = outer;
        Ok(())
    }

    /// Compiles a `for` loop so that its `if` condition is evaluated just before each iteration,
    /// rather than for all items first.
    ///
    /// That is needed if the body sets a field that the condition reads, because one iteration can
    /// then affect the next. Recursive loops are compiled this way too.
    fn stepwise_loop(
        &mut self,
        for_loop: &ForLoop<'a>,
        body: &[Instruction<'a>],
        span: Span,
    ) -> Result<(), TemplateError> {
        use Instruction::{DiscardTop, LoadConst, Lookup, PopFrame, PushWith, StoreLocal};
        let is_counted = reads_position(body);
        let early =
            for_loop.filter_expr.as_ref().and_then(|condition| unchanging_part(condition, body));
        if let Some(condition) = early.filter(|_| is_counted) {
            self.select(&for_loop.target, condition);
        }
        // Each level of a recursive loop must start with the variables' values from before the
        // loop. So save those values in a hidden template variable. Name that variable after the
        // loop's whole source text, which can't collide with a real name.
        let saved = &self.source[span.start_offset as usize..span.end_offset as usize];
        let mut names = assigned(body);
        names.extend(assigned(&compiled(|code| code.compile_assignment(&for_loop.target))));
        self.add(names.iter().copied().chain(["loop"]).map(Lookup));
        self.add(hidden_list(names.len() + 1));
        self.add([PushWith, StoreLocal(saved)]);
        let restore = |outer_loop| {
            let values = [Lookup(saved), Instruction::UnpackList(names.len() + 1)];
            values.into_iter().chain(names.iter().copied().map(StoreLocal)).chain([outer_loop])
        };
        let flags = HAS_VARIABLE | if for_loop.recursive { RECURSIVE } else { 0 };
        // A recursive call runs only the instructions from `PushLoop` to `PopLoopFrame`. So the
        // condition and the `else` branch must be emitted in between. The boolean stays on the
        // stack during the loop, and says whether `else` will run.
        self.add([Instruction::PushLoop(flags), LoadConst(true.into())]);
        self.unwanted.push(self.code.next_instruction());
        self.code.start_for_loop(true, false);
        if let Some(condition) = &for_loop.filter_expr {
            self.add([Instruction::DupTop, PushWith]);
            self.add(restore(StoreLocal("loop")));
            self.code.compile_assignment(&for_loop.target);
            self.code.compile_expr(condition);
            self.add([PopFrame]);
            self.code.start_if();
        }
        self.add([Instruction::Swap, DiscardTop, LoadConst(false.into()), Instruction::Swap]);
        self.add(restore(DiscardTop));
        self.iteration(for_loop, body)?;
        if for_loop.filter_expr.is_some() {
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
        let exit = if for_loop.recursive { Instruction::Return } else { PopFrame };
        self.scope(&for_loop.else_body, &[PopFrame, exit, PopFrame])?;
        self.add([PopFrame]);
        self.code.end_if();
        self.add([Instruction::PopLoopFrame, PopFrame]);
        Ok(())
    }

    /// Compiles the `if condition` of a `for` loop as a separate pass that filters the list on top
    /// of the VM's stack. During that pass, the stack holds the items kept so far, and above them
    /// their count.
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
            for statement in &block.body {
                code.compile_stmt(statement);
            }
        });
        // Refuse a nested `{% block %}` that reads a local variable of an enclosing statement. In
        // MiniJinja the block would see that variable, but in Jinja2 it would not.
        let local = variables(&body).into_iter().find(|name| self.locals.contains(name));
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
        self.blocks.insert(block.name, finish_without(code, &unwanted));
        self.add([Instruction::LoadConst(false.into()), Instruction::PushAutoEscape]);
        self.code.add_with_span(Instruction::CallBlock(block.name), span);
        self.add([Instruction::PopAutoEscape]);
        Ok(())
    }

    /// Compiles a `{% macro %}` definition. The emitted code creates the macro as a value, and
    /// pushes it onto the VM's stack.
    fn build_macro(&mut self, definition: &Macro<'a>, span: Span) -> Result<(), TemplateError> {
        let parameters = variables(&compiled(|code| {
            for parameter in &definition.args {
                code.compile_expr(parameter);
            }
        }));
        let inner = compiled(|code| {
            for default in &definition.defaults {
                code.compile_expr(default);
            }
            for statement in &definition.body {
                code.compile_stmt(statement);
            }
        });
        let mut used = BTreeSet::from_iter(variables(&inner));
        used.retain(|name| !parameters.contains(name));
        // Put the macro's body inside an `if false`, so that defining the macro does not run it. A
        // call jumps to `entry`, with the arguments on the stack.
        self.code.add_with_span(Instruction::LoadConst(false.into()), span);
        self.code.start_if();
        let entry = self.code.next_instruction();
        self.add(parameters.iter().rev().copied().map(Instruction::StoreLocal));
        // Jinja2 passes a macro's surplus arguments in `varargs` and `kwargs`. MiniJinja refuses
        // surplus arguments, so define both as empty if the macro uses them.
        let no_items = Instruction::LoadConst(Tuple::from(Vec::<Value>::new()).into());
        for (name, empty) in [("varargs", no_items), ("kwargs", Instruction::BuildMap(0))] {
            if used.remove(name) {
                self.add([empty, Instruction::StoreLocal(name)]);
            }
        }
        for (name, default) in parameters[definition.args.len() - definition.defaults.len()..]
            .iter()
            .zip(&definition.defaults)
        {
            self.add([Instruction::Lookup(name), Instruction::IsUndefined]);
            self.code.start_if();
            self.code.compile_expr(default);
            self.add([Instruction::StoreLocal(name)]);
            self.code.end_if();
        }
        self.scope(&definition.body, &[])?;
        self.add([Instruction::Return]);
        self.code.end_if();
        let flags = if used.remove("caller") { TAKES_CALLER } else { 0 };
        self.add(used.into_iter().map(Instruction::Enclose));
        self.add([Instruction::GetClosure, Instruction::LoadConst(Value::from_iter(parameters))]);
        self.add([Instruction::BuildMacro(definition.name, entry, flags)]);
        Ok(())
    }

    /// Compiles a `call` block. Its body becomes a macro, which the callee gets as the argument
    /// `caller`.
    fn call(&mut self, block: &CallBlock<'a>, span: Span) -> Result<(), TemplateError> {
        self.code.compile_expr(&block.call.expr);
        self.add(hidden_list(1));
        let mut lists = 1;
        let mut named = Vec::new();
        for argument in &block.call.args {
            match argument {
                CallArg::Pos(value) | CallArg::PosSplat(value) => {
                    self.code.compile_expr(value);
                    if matches!(argument, CallArg::Pos(_)) {
                        self.add(hidden_list(1));
                    }
                    lists += 1;
                }
                CallArg::Kwarg(name, value) => named.push((Some(*name), value)),
                CallArg::KwargSplat(value) => named.push((None, value)),
            }
        }
        for (name, value) in &named {
            self.add(name.map(|name| Instruction::LoadConst(name.into())));
            self.code.compile_expr(value);
            self.add(name.map(|_| Instruction::BuildKwargs(1)));
        }
        self.add([Instruction::LoadConst("caller".into())]);
        self.build_macro(&block.macro_decl, span)?;
        self.code.set_line_from_span(span);
        self.add([Instruction::BuildKwargs(1), Instruction::MergeKwargs(named.len() + 1)]);
        self.add(hidden_list(1));
        self.add([Instruction::UnpackLists(lists + 1)]);
        self.add([Instruction::CallObject(None), Instruction::Emit]);
        Ok(())
    }
}

/// Collects `count` values from the VM's stack into a list that the template can't reach. Unlike
/// the template's own lists, which have their length in the instruction, it gets no check of depth.
fn hidden_list<'a>(count: usize) -> [Instruction<'a>; 2] {
    [Instruction::LoadConst(count.into()), Instruction::BuildList(None)]
}

fn finish_without<'a>(code: CodeGenerator<'a>, unwanted: &[u32]) -> Instructions<'a> {
    let (mut code, _) = code.finish();
    for at in unwanted {
        *code.get_mut(*at).expect("it was added") = Instruction::Jump(at + 1);
    }
    code
}

/// Finds each read of Jinja's `loop` variable in a loop's `body`, and yields the instruction that
/// follows it, such as the read of `.index`. Skips the reads that refer to a nested loop.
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

/// Whether `body` may read its loop's position: `loop.index`, `loop.last` or the like.
fn reads_position(body: &[Instruction<'_>]) -> bool {
    uses_of_loop(body)
        .any(|instruction| !matches!(instruction, Instruction::GetAttr("depth" | "depth0")))
}

/// Returns the leading terms of a loop's condition `a and b and ...` that the loop's `body` can't
/// affect, so they can be evaluated before the loop. For `x > 0 and not ns.found`, that is `x > 0`
/// if the body sets `ns.found`.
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
            .any(|pair| matches!(*pair, [Lookup(name), GetAttr(field)] if (name, field) == set))
    };
    body.windows(2)
        .any(|pair| matches!(*pair, [Lookup(name), SetAttr(field)] if is_read((name, field))))
}

/// Compiles part of a template with MiniJinja's own compiler, so that its instructions can be
/// searched for names.
fn compiled<'a>(compile: impl FnOnce(&mut CodeGenerator<'a>)) -> Vec<Instruction<'a>> {
    let mut code = CodeGenerator::new("", "");
    compile(&mut code);
    let (code, _) = code.finish();
    (0..).map_while(|at| code.get(at).cloned()).collect()
}

/// The variables that `code` reads or calls, in order.
fn variables<'a>(code: &[Instruction<'a>]) -> Vec<&'a str> {
    let variable = |instruction: &Instruction<'a>| {
        if let Instruction::Lookup(name) | Instruction::CallFunction(name, _) = *instruction {
            Some(name)
        } else {
            None
        }
    };
    code.iter().filter_map(variable).collect()
}

/// The variables that `code` sets.
fn assigned<'a>(code: &[Instruction<'a>]) -> Vec<&'a str> {
    let variable = |instruction: &Instruction<'a>| {
        if let Instruction::StoreLocal(name) = *instruction { Some(name) } else { None }
    };
    code.iter().filter_map(variable).collect()
}

/// Returns the instruction that begins capturing output. It is taken from a compiled sample,
/// because the type of its operand is not public.
fn begin_capture<'a>() -> Instruction<'a> {
    let sample = parse("{% set a %}{% endset %}", "", SyntaxConfig::default());
    compiled(|code| code.compile_stmt(&sample.expect("it is well-formed"))).swap_remove(0)
}

fn unsupported(span: Span, what: &str) -> TemplateError {
    TemplateError { line: span.start_line.into(), why: format!("{what} is not supported") }
}
