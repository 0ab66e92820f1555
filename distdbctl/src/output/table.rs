//! Lays out tables for a terminal: aligned columns, two spaces apart, without borders.

use textwrap::core::display_width;

const GAP: u16 = 2;

/// A table column is padded to at most this width. A longer cell overflows, and pushes the rest of
/// its own row to the right, instead of widening the column for all rows.
const COLUMN_WIDTH_MAX: usize = 64;

/// Formats the rows with aligned columns, one line each. Rows may have different numbers of cells.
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

/// The columns that may be dropped when a table is too wide for the terminal. The earlier a name is
/// listed, the higher its priority to stay. A table's first column is never dropped.
const MINOR_COLUMNS: [&str; 22] = [
    "address",
    "link",
    "member",
    "away_since",
    "reason",
    "peers_up",
    "leader",
    "revision",
    "keys",
    "zone",
    "lag",
    "last_contact_ms",
    "suspicion",
    "hears_us",
    "unacked",
    "expires",
    "uses_left",
    "seen",
    "client_urls",
    "id",
    "last_revision",
    "first_revision",
];

/// A table's column names and rows.
pub(super) struct Table<'a> {
    pub(super) header: &'a [&'a str],
    pub(super) rows: &'a [Vec<String>],
}

/// A table's text for a terminal.
pub(super) struct TableLayout {
    pub(super) text: String,
    /// Whether a non-empty column was omitted to fit the terminal.
    pub(super) omits_content: bool,
}

impl Table<'_> {
    /// Lays out the table for a terminal of `width`.
    ///
    /// If the table is too wide, the [`MINOR_COLUMNS`] that don't fit are normally omitted. But if
    /// it has only one row, or `needs_all_columns` is set, each row is printed vertically instead,
    /// with one line per column.
    pub(super) fn layout(&self, width: Option<u16>, needs_all_columns: bool) -> TableLayout {
        let all: Vec<_> = (0..self.header.len()).collect();
        let Some(width) = width.filter(|width| !self.fits(&all, *width)) else {
            return TableLayout { text: self.text_of(&all), omits_content: false };
        };
        if self.rows.len() == 1 || needs_all_columns {
            let blocks: Vec<_> = self.rows.iter().map(|row| self.block(row, width)).collect();
            return TableLayout { text: blocks.join("\n"), omits_content: false };
        }
        let shown = self.columns_within(width);
        let is_lost = |column: &usize| !shown.contains(column) && !self.is_blank(*column);
        TableLayout { text: self.text_of(&shown), omits_content: all.iter().any(is_lost) }
    }

    /// Returns the indexes of the essential columns, and of as many [`MINOR_COLUMNS`] as also fit.
    fn columns_within(&self, width: u16) -> Vec<usize> {
        let rank_of = |column: usize| {
            MINOR_COLUMNS.iter().position(|name| column > 0 && *name == self.header[column])
        };
        let (mut minor, mut shown): (Vec<_>, Vec<_>) =
            (0..self.header.len()).partition(|column| rank_of(*column).is_some());
        minor.sort_by_key(|column| (self.is_blank(*column), rank_of(*column)));
        for column in minor {
            let mut wider = shown.clone();
            wider.push(column);
            wider.sort_unstable();
            if self.fits(&wider, width) {
                shown = wider;
            }
        }
        shown
    }

    fn is_blank(&self, column: usize) -> bool {
        self.rows.iter().all(|row| row[column] == "-")
    }

    fn fits(&self, columns: &[usize], width: u16) -> bool {
        self.text_of(columns).lines().all(|line| display_width(line) <= usize::from(width))
    }

    fn text_of(&self, columns: &[usize]) -> String {
        let names = columns.iter().map(|column| self.header[*column].to_uppercase()).collect();
        let mut lines = vec![names];
        for row in self.rows {
            lines.push(columns.iter().map(|column| row[*column].clone()).collect());
        }
        aligned(&lines)
    }

    /// Formats `row` as a block with one line per cell, after its column's name. Long cells are
    /// wrapped.
    fn block(&self, row: &[String], width: u16) -> String {
        let lines = self.header.iter().zip(row).map(|(name, cell)| [*name, cell.as_str()]);
        let mut block = comfy_table::Table::new();
        block.load_style(comfy_table::presets::NOTHING).add_rows(lines);
        block.set_content_arrangement(comfy_table::ContentArrangement::Dynamic).set_width(width);
        for column in block.column_iter_mut() {
            column.set_padding((0, GAP));
        }
        block.trim_fmt() + "\n"
    }
}
