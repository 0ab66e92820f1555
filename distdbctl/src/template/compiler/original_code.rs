//! Finds out from the neighbours of an instruction whether it needs a run-time check. Each check
//! counts against the template's limit on evaluation steps, so needless ones are left out.

use std::collections::BTreeSet;

use minijinja::Value;
use minijinja::machinery::Instruction::{
    self, Emit, GetAttr, Jump, JumpIfFalse, JumpIfFalseOrPop, JumpIfTrueOrPop, LoadConst, Lookup,
    Not, PerformTest, StoreLocal,
};
use minijinja::machinery::Instructions;

use crate::template::methods;

/// A copy of a program from before any of its instructions were replaced.
pub(super) struct OriginalCode<'a> {
    pub(super) instructions: Vec<Instruction<'a>>,
    /// The positions at which branches of an expression meet, as they do after `a or b`.
    joins: BTreeSet<u32>,
}

impl<'a> OriginalCode<'a> {
    pub(super) fn new(code: &Instructions<'a>) -> Self {
        let instructions = Vec::from_iter((0..).map_while(|at| code.get(at).cloned()));
        let mut joins = BTreeSet::new();
        for instruction in &instructions {
            if let Jump(to) | JumpIfFalseOrPop(to) | JumpIfTrueOrPop(to) = instruction {
                joins.insert(*to);
            }
        }
        Self { instructions, joins }
    }

    /// Whether the `a[b]` at `at` surely means the same in MiniJinja as in Jinja2.
    ///
    /// That holds if `b` is an integer or string literal, except for the name of a dict method. In
    /// Jinja2, `a["items"]` returns the method `items` if `a` has no such field.
    pub(super) fn has_plain_index(&self, at: u32) -> bool {
        let Some(LoadConst(index)) = self.operand(at) else { return false };
        index.as_str().map_or(index.is_integer(), |name| !methods::is_map_method(name))
    }

    /// Returns the last operand of the instruction `at` if it is a literal, and so not a list.
    pub(super) fn literal_operand(&self, at: u32) -> Option<&Value> {
        if let Some(LoadConst(literal)) = self.operand(at) { Some(literal) } else { None }
    }

    /// Whether the `a * b` at `at` surely repeats a string literal, and so gives no lazy list.
    pub(super) fn repeats_text(&self, at: u32) -> bool {
        matches!(self.operand(at), Some(LoadConst(_) | Lookup(_)))
            && matches!(self.operand(at - 1), Some(LoadConst(left)) if left.as_str().is_some())
    }

    /// Whether the assignment `ns.a = b` at `at` surely assigns the result of `+` or `~`, which is
    /// not a namespace.
    pub(super) fn assigns_sum(&self, at: u32) -> bool {
        matches!(self.operand(at - 1), Some(Instruction::Add | Instruction::StringConcat))
    }

    /// Whether the condition at `at` surely tests a boolean, such as the result of a comparison.
    pub(super) fn has_boolean_operand(&self, at: u32) -> bool {
        use Instruction::{Eq, Gt, Gte, In, Lt, Lte, Ne};
        matches!(self.operand(at), Some(Eq | Ne | Lt | Lte | Gt | Gte | In | Not | PerformTest(..)))
    }

    /// Whether a false operand of the instruction `at` becomes the left side of an `or`.
    pub(super) fn passes_false_to_or(&self, at: u32) -> bool {
        let instruction = &self.instructions[at as usize];
        matches!(instruction, JumpIfTrueOrPop(_))
            || matches!(instruction, JumpIfFalseOrPop(to) if self.passes_false_to_or(*to))
    }

    /// Whether the lookup `a.b` or `a[b]` at `at` must tolerate an undefined `a`. If the result is
    /// printed or used as a condition, that is an error in Ansible too.
    pub(super) fn may_chain(&self, at: u32) -> bool {
        let is_of_loop = matches!(self.instructions[at as usize], GetAttr(_))
            && matches!(self.operand(at), Some(Lookup("loop")));
        let is_printed = matches!(self.instructions[at as usize + 1], Emit);
        !is_of_loop && !is_printed && self.purpose(at) != Some("truthy")
    }

    /// Returns how the template uses the result of the instruction `at`:
    /// - the name of a Jinja test, such as `defined` for `x is defined`, or `truthy` for `if x`;
    /// - [`methods::STORED`] if it is assigned to a variable;
    /// - `None` for any other use.
    pub(super) fn purpose(&self, at: u32) -> Option<&'a str> {
        match self.instructions.get(at as usize + 1) {
            Some(PerformTest(name, Some(1), _)) => Some(name),
            Some(JumpIfFalse(_) | JumpIfFalseOrPop(_) | JumpIfTrueOrPop(_) | Not) => Some("truthy"),
            Some(StoreLocal(_)) => Some(methods::STORED),
            _ => None,
        }
    }

    /// Returns the instruction that computes the last operand of the instruction `at`, or `None` if
    /// that depends on a branch.
    fn operand(&self, at: u32) -> Option<&Instruction<'a>> {
        self.instructions.get(at as usize - 1).filter(|_| !self.joins.contains(&at))
    }
}
