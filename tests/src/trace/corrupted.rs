//! Falsified traces. Each must be rejected, which shows that the check is not vacuous.

use super::Line;

/// A trace with one falsified line, which no correct node could have produced.
#[derive(Debug, Clone)]
pub struct Corrupted {
    /// A description of the falsification.
    pub what: String,
    /// The index of the corrupted line.
    pub at: usize,
    /// The lines of the falsified trace.
    pub lines: Vec<Line>,
}

/// Of each rule, so many lines of a trace are corrupted.
const LINES: usize = 2;

/// How far behind it a wrong line is still found: another node's commit may come between, and what
/// follows costs time.
pub(super) const LINES_AFTER: usize = 200;

/// A way to corrupt lines of an event: its name, what is wrong then, and how. That tells whether it
/// makes a difference for sure.
pub(super) type Rule = (&'static str, &'static str, fn(&mut Vec<Line>, usize) -> bool);

/// The trace with lines of a lab that are wrong, one each time.
pub(super) fn by(rules: &[Rule], lab: u64, lines: &[Line]) -> Vec<Corrupted> {
    let mut all = Vec::new();
    for (ev, what, corrupt) in rules {
        let positions = (0..lines.len()).filter(|at| lines[*at].lab == lab && lines[*at].ev == *ev);
        let corrupted = positions.filter_map(|at| {
            let mut lines = lines.to_vec();
            let is_wrong = corrupt(&mut lines, at);
            lines.truncate(at + LINES_AFTER);
            is_wrong.then(|| Corrupted { what: format!("{ev}: {what}"), at, lines })
        });
        all.extend(corrupted.take(LINES));
    }
    all
}

/// Leaves a line out.
pub(super) fn drop_line(lines: &mut Vec<Line>, at: usize) -> bool {
    lines.remove(at);
    true
}
