//! Refuses a template that is too large or too deep for MiniJinja's parser and compiler.
//!
//! MiniJinja limits the nesting of brackets and statements. But each `elif`, and each operator of a
//! chain such as `a + b + c`, also adds a level to its syntax tree, which it visits by recursion.

use minijinja::machinery::{Token, tokenize};
use minijinja::syntax::SyntaxConfig;

use crate::template::TemplateError;

/// The most tokens in a template. Each takes about 200 bytes of memory during the compilation.
const TOKENS_MAX: usize = 400_000;

/// How many tokens an operator counts as, because it is compiled with checks of its operands.
const OPERATOR_TOKENS: usize = 3;

/// The most levels that `elif` and operators may add to the syntax tree, so that the recursion fits
/// into the stack.
const LEVELS_MAX: usize = 1_000;

/// An upper bound on the depth of the syntax tree inside one tag, or inside one pair of brackets.
#[derive(Default)]
struct ExpressionDepth {
    /// The levels outside the tag or brackets.
    outer: usize,
    /// The number of operators since the last comma.
    operators: usize,
    /// The levels of the deepest pair of brackets since the last comma.
    inner: usize,
    /// The levels of the deepest item so far, where commas separate the items.
    deepest: usize,
}

#[expect(clippy::wildcard_enum_match_arm, reason = "the other tokens add no level")]
pub(super) fn check(source: &str, syntax: &SyntaxConfig) -> Result<(), TemplateError> {
    // For each open `if` statement: the number of `elif` branches that were open at its start.
    let mut open_ifs = Vec::new();
    let mut branches = 0;
    let mut enclosing = Vec::new();
    let mut depth = ExpressionDepth::default();
    let mut begins_statement = false;
    let mut count = 0;
    for next in tokenize(source, false, syntax.clone()) {
        let (token, span) = next?;
        count += if is_operator(&token) || is_comparison(&token) { OPERATOR_TOKENS } else { 1 };
        match token {
            Token::Ident("if") if begins_statement => open_ifs.push(branches),
            Token::Ident("elif") if begins_statement => branches += 1,
            Token::Ident("endif") if begins_statement => branches = open_ifs.pop().unwrap_or(0),
            Token::BlockStart | Token::VariableStart => depth = ExpressionDepth::default(),
            Token::ParenOpen | Token::BracketOpen | Token::BraceOpen => {
                depth.operators += 1;
                let outer = depth.outer + depth.operators;
                enclosing.push(depth);
                depth = ExpressionDepth { outer, ..ExpressionDepth::default() };
            }
            Token::ParenClose | Token::BracketClose | Token::BraceClose => {
                let closed = depth.deepest;
                depth = enclosing.pop().unwrap_or_default();
                depth.inner = depth.inner.max(closed);
            }
            Token::Comma => depth = ExpressionDepth { operators: 0, inner: 0, ..depth },
            _ => depth.operators += usize::from(is_operator(&token)),
        }
        begins_statement = matches!(token, Token::BlockStart);
        depth.deepest = depth.deepest.max(depth.operators + depth.inner);
        let why = if branches + depth.outer + depth.deepest > LEVELS_MAX {
            format!("a chain has more than {LEVELS_MAX} operators or elifs; use a map or a loop")
        } else if count > TOKENS_MAX {
            format!("the template has more than {TOKENS_MAX} tokens; use a loop")
        } else {
            continue;
        };
        return Err(TemplateError { line: span.start_line.into(), why });
    }
    Ok(())
}

fn is_comparison(token: &Token<'_>) -> bool {
    use Token::{Eq, Gt, Gte, Ident, Lt, Lte, Ne};
    matches!(token, Eq | Ne | Lt | Lte | Gt | Gte | Ident("in"))
}

fn is_operator(token: &Token<'_>) -> bool {
    use Token::{Div, Dot, FloorDiv, Minus, Mod, Mul, Pipe, Plus, Pow, Tilde};
    matches!(token, Plus | Minus | Mul | Div | FloorDiv | Pow | Mod | Tilde | Dot | Pipe)
        || matches!(token, Token::Ident("and" | "or" | "not" | "if" | "is"))
}
