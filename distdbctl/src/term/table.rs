//! The one style of tables on a terminal: aligned columns, two spaces apart, without borders.

use textwrap::core::display_width;

const GAP: u16 = 2;

/// A longer cell shifts the rest of its own row, rather than that of all rows.
const COLUMN_WIDTH_MAX: usize = 64;

/// A line for each row. Rows may differ in length.
pub(crate) fn aligned(rows: &[Vec<String>]) -> String {
    let mut widths = vec![0; rows.iter().map(Vec::len).max().unwrap_or(0)];
    for (_, padded) in rows.iter().filter_map(|row| row.split_last()) {
        let cells = widths.iter_mut().zip(padded.iter().map(|cell| display_width(cell)));
        for (all, own) in cells.filter(|(_, own)| *own <= COLUMN_WIDTH_MAX) {
            *all = own.max(*all);
        }
    }
    let mut text = String::new();
    for (last, padded) in rows.iter().filter_map(|row| row.split_last()) {
        for (cell, width) in padded.iter().zip(&widths) {
            let spaces = width.saturating_sub(display_width(cell)) + usize::from(GAP);
            text.extend([cell.as_str(), &" ".repeat(spaces)]);
        }
        text.extend([last.as_str(), "\n"]);
    }
    text
}

/// Rows below the names of their columns. If `width` is too small, each column becomes a line.
pub(super) fn with_header(header: &[&str], rows: &[Vec<String>], width: Option<u16>) -> String {
    let names = header.iter().map(|name| name.to_uppercase()).collect();
    let text = aligned(&[&[names], rows].concat());
    let longest = text.lines().map(display_width).max().unwrap_or(0);
    let Some(width) = width.filter(|width| longest > usize::from(*width)) else { return text };
    let column = |at: usize| {
        let cells = rows.iter().map(move |row| row[at].as_str());
        std::iter::once(header[at]).chain(cells)
    };
    let mut table = comfy_table::Table::new();
    table.load_style(comfy_table::presets::NOTHING).add_rows((0..header.len()).map(column));
    table.set_content_arrangement(comfy_table::ContentArrangement::Dynamic).set_width(width);
    for column in table.column_iter_mut() {
        column.set_padding((0, GAP));
    }
    table.trim_fmt() + "\n"
}
