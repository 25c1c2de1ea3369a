//! Human-readable tables. Columns fit their values, and long values are truncated. `--json` prints
//! full values.

use comfy_table::{
    CellAlignment, ColumnConstraint, ContentArrangement, Row, Table, Width, presets,
};

use crate::escape::plain;

/// Maximum displayed width of a value. Values come from peers, and can be 100 KB long.
const MAX_WIDTH: u16 = 100;

/// Maximum number of characters passed to the layout, with room for zero-width ones. The library
/// would otherwise lay out the whole value before truncating it.
const MAX_LAYOUT_CHARS: usize = 4 * MAX_WIDTH as usize;

/// The space between two columns.
const GAP: u16 = 2;

/// Formats rows as a table with a header row.
pub(crate) fn table<const N: usize>(
    heads: [&str; N],
    rows: impl Iterator<Item = [String; N]>,
) -> String {
    with_numbers(heads, &[], rows)
}

/// Like [`table`], with the columns in `numbers` right-aligned.
pub(crate) fn with_numbers<const N: usize>(
    heads: [&str; N],
    numbers: &[usize],
    rows: impl Iterator<Item = [String; N]>,
) -> String {
    let mut table = Table::new();
    table
        .load_style(presets::NOTHING)
        .set_content_arrangement(ContentArrangement::Disabled)
        .set_truncation_indicator("…")
        .set_header(heads);
    for row in rows {
        let mut row = Row::from(row.map(truncate));
        row.max_height(1);
        table.add_row(row);
    }
    for (at, column) in table.column_iter_mut().enumerate() {
        column.set_padding((0, GAP));
        column.set_constraint(ColumnConstraint::UpperBoundary(Width::Fixed(
            MAX_WIDTH + GAP,
        )));
        if numbers.contains(&at) {
            column.set_cell_alignment(CellAlignment::Right);
        }
    }
    table.trim_fmt()
}

fn truncate(mut value: String) -> String {
    if let Some((end, _)) = value.char_indices().nth(MAX_LAYOUT_CHARS) {
        value.truncate(end);
    }
    plain(&value).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows<const N: usize>(rows: &[[&str; N]]) -> impl Iterator<Item = [String; N]> {
        rows.iter().map(|row| row.map(str::to_owned))
    }

    #[test]
    fn columns_fit_their_content() {
        assert_eq!(table(["KEY", "VALUE"], rows(&[])), "KEY  VALUE");
        let cells = [["user:1", "7", "木 x"], ["n", "12", ""]];
        assert_eq!(
            with_numbers(["KEY", "COUNT", "VALUE"], &[1], rows(&cells)),
            "KEY     COUNT  VALUE\n\
             user:1      7  木 x\n\
             n          12"
        );
    }

    /// A name from another node must not control the terminal, or add a line to the table.
    #[test]
    fn untrusted_text_stays_in_its_cell() {
        let cells = [["a\u{1b}[2J\nb  alive", "1"]];
        assert_eq!(
            table(["NAME", "N"], rows(&cells)),
            "NAME                  N\na\\u{1b}[2J\\nb  alive  1"
        );
    }

    /// A width beyond 65,535 in a format string would panic.
    #[test]
    fn long_values_are_truncated() {
        for long in ["x".repeat(100_000), "two words ".repeat(10_000)] {
            let cells = [[long.as_str(), "1"], ["short", "2"]];
            let text = table(["VALUE", "N"], rows(&cells));
            let lines: Vec<&str> = text.lines().collect();
            let columns = |line: &str| line.chars().count();
            assert_eq!(lines.len(), 3, "{text}");
            assert!(lines[1].contains('…') && lines[1].ends_with('1'), "{text}");
            assert_eq!(
                columns(lines[1]),
                usize::from(MAX_WIDTH + GAP) + 1,
                "{text}"
            );
            assert_eq!(columns(lines[1]), columns(lines[2]), "{text}");
        }
    }
}
