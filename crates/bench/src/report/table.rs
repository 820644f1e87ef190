//! Tables for people.

use comfy_table::presets::NOTHING;
use comfy_table::{CellAlignment, Table};

/// The cells of a row, each with the title of its column.
pub type Row<'a> = Vec<(&'a str, String)>;

/// A number with so many decimals, or a dash.
pub fn fixed(number: impl Into<Option<f64>>, digits: usize) -> String {
    let number: Option<f64> = number.into();
    number.map_or("-".to_owned(), |number| format!("{number:.digits$}"))
}

/// A table. The first `text_columns` columns are aligned to the left; the others are numbers, and
/// are aligned to the right.
pub fn table(text_columns: usize, rows: Vec<Row<'_>>) -> String {
    let mut table = Table::new();
    table.load_style(NOTHING);
    table.set_header(rows.iter().take(1).flatten().map(|(title, _)| *title));
    for row in rows {
        table.add_row(row.into_iter().map(|(_, cell)| cell));
    }
    for (index, column) in table.column_iter_mut().enumerate() {
        column.set_padding((0, 2));
        if index >= text_columns {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    let lines = table.lines().map(|line| line.trim_end().to_owned());
    lines.collect::<Vec<_>>().join("\n")
}
